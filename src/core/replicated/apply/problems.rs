//! Keeps the history of problems.

use super::Context;
use crate::replicated::{
    State,
    problems::{ProblemChange, ProblemEvent, RecordedProblem, Transition},
};
use quorate_model::server::ClusterId;

/// The most problems that a recovery's record begins with. Those of the primary come first.
const KEPT_WITH_RECOVERY: usize = 32;

impl State {
    /// Records a change, unless it is on record already.
    pub(super) fn record_problem(&mut self, context: &mut Context<'_>, change: &ProblemChange) {
        let ProblemChange { cluster: id, server, code, ago_ms, transition } = change;
        let member = self.clusters.get(id).and_then(|cluster| cluster.members.get(server));
        let position =
            self.open_problems(id).iter().position(|open| (&open.server, open.code) == (server, *code));
        let (at_ms, wall_ms) = (self.log_time_ms.saturating_sub(*ago_ms), context.command.wall_ms);
        let history = &mut self.problem_history;
        let (address, lasted_ms) = match (transition, position, member) {
            (Transition::Began { text }, None, Some(member)) => {
                history.open.entry(id.clone()).or_default().push(RecordedProblem {
                    code: *code,
                    server: server.clone(),
                    address: member.address.clone(),
                    text: text.clone(),
                    began_ms: at_ms,
                    began_wall_ms: wall_ms.saturating_sub(*ago_ms),
                });
                (member.address.clone(), 0)
            }
            (Transition::Ended { .. }, Some(position), _) => {
                let open = history.open.entry(id.clone()).or_default();
                let ended = open.remove(position);
                if open.is_empty() {
                    history.open.remove(id);
                }
                (ended.address, at_ms.saturating_sub(ended.began_ms))
            }
            _ => return,
        };
        history.events.push_back(ProblemEvent {
            index: context.index,
            part: context.part,
            at_ms: self.log_time_ms,
            wall_ms,
            node: context.command.node,
            cluster: id.clone(),
            address,
            code: *code,
            ago_ms: *ago_ms,
            lasted_ms,
            transition: transition.clone(),
        });
        context.part += 1;
    }

    pub(super) fn note_problems_at_start(&mut self, cluster: &ClusterId, recovery: u64) {
        let primary = self.clusters.get(cluster).and_then(|cluster| cluster.primary.as_ref());
        let mut problems: Vec<&RecordedProblem> = self.open_problems(cluster).iter().collect();
        problems.sort_by_key(|problem| Some(&problem.server) != primary);
        let mut problems: Vec<RecordedProblem> =
            problems.into_iter().take(KEPT_WITH_RECOVERY).cloned().collect();
        problems.sort_by_key(|problem| problem.began_ms);
        if !problems.is_empty() {
            self.recovery_notes.entry(recovery).or_default().problems = problems;
        }
    }
}
