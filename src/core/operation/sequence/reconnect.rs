//! Restarts a receiver that is not getting through to its source. If the session is lost between the stop and the start, the start is
//! repeated, because the replica would otherwise stay stopped. A start after the server's restart is recorded as an event.

use super::{ActionFailure, ActionResult, NextAction, Sequence, SequenceContext, canary::RESTART_TIMEOUT_MS};
use crate::{
    plan::guard::{self, Chosen, Use},
    replicated::{Change, EventKind, Operation, State},
    step::{Action, Step},
    structure::Target,
};
use quorate_model::server::ClusterId;

const MAX_STARTS: u32 = 3;
const RETRY_DELAY_MS: u64 = 1_000;

/// Returns the sequence that carries out `step`, if that restarts a receiver or starts replication.
pub fn of(state: &State, cluster: &ClusterId, step: &Step) -> Option<impl Sequence + use<>> {
    let restart = step.action.clone();
    let (Action::Reconnect { channel, only_start: false }
    | Action::RetryNow { channel }
    | Action::StartReplication { channel }) = restart.clone()
    else {
        return None;
    };
    let (cluster, target) = (cluster.clone(), step.target.clone());
    let earlier = last_change(state, &cluster, &target);
    Some(Reconnection { cluster, target, restart, channel, earlier, starts: 0, phase: Phase::Due })
}

/// Returns the newest recovery or operation that may have stopped the replica on purpose.
fn last_change(state: &State, cluster: &ClusterId, replica: &Target) -> Option<u64> {
    let has_job = |it: &&Operation| it.stages.iter().flatten().any(|job| job.server == replica.server);
    let operations = state.operations_of(cluster).filter(has_job).map(|it| it.id);
    operations.chain(state.recoveries_of(cluster).map(|it| it.id)).max()
}

struct Reconnection {
    cluster: ClusterId,
    target: Target,
    restart: Action,
    channel: String,
    earlier: Option<u64>,
    /// How often the start has been repeated.
    starts: u32,
    phase: Phase,
}

enum Phase {
    Due,
    Sent,
    Recorded,
    Reported(String),
}

impl Reconnection {
    fn is_still_wanted(&self, state: &State) -> bool {
        let server = &self.target.server;
        let may_attach = || {
            let cluster = state.clusters.get(&self.cluster)?;
            let member = cluster.members.get(server)?;
            let attach = Use::Attach { source: member.source.as_ref()? };
            guard::may(state, cluster, (member, None), attach, Chosen::Automatically).ok()
        };
        last_change(state, &self.cluster, &self.target) <= self.earlier
            && !state.is_left_alone(server)
            && may_attach().is_some()
    }

    fn record_start(&mut self, note: &str) -> NextAction {
        let address = &self.target.address;
        let started = format!("started replication on {address}, which its restart had left stopped");
        let text = if note.is_empty() { started } else { format!("{started}; {note}") };
        self.phase = Phase::Recorded;
        let (cluster, server) = (Some(self.cluster.clone()), Some(address.to_string()));
        NextAction::Commit(Change::Note { kind: EventKind::Maintenance, cluster, server, text })
    }

    fn report(&mut self, why: String) -> NextAction {
        let address = &self.target.address;
        let text = format!(
            "the IO thread of {address} may be stopped, because its automatic restart was interrupted: {why}"
        );
        self.phase = Phase::Reported(why);
        let (cluster, server) = (Some(self.cluster.clone()), Some(address.to_string()));
        NextAction::Commit(Change::Note { kind: EventKind::Alert, cluster, server, text })
    }
}

impl Sequence for Reconnection {
    fn next(&mut self, last: ActionResult, now: &SequenceContext<'_>) -> Result<NextAction, String> {
        let only_start = self.starts > 0;
        let was_stopped = matches!(self.restart, Action::StartReplication { .. });
        Ok(match (&self.phase, last) {
            (Phase::Due, _) if only_start && !self.is_still_wanted(now.state) => {
                self.report("the cluster has changed since".into())
            }
            (Phase::Due, _) => {
                self.phase = Phase::Sent;
                let action = match only_start {
                    true => Action::Reconnect { channel: self.channel.clone(), only_start },
                    false => self.restart.clone(),
                };
                NextAction::run(&self.target, action, RESTART_TIMEOUT_MS)
            }
            (Phase::Sent, Ok(report)) if was_stopped => self.record_start(&report.note),
            (Phase::Sent, Err(failure)) if was_stopped => return Err(failure.why),
            (Phase::Sent, Ok(_)) | (Phase::Recorded, _) => NextAction::Done(String::new()),
            (Phase::Sent, Err(ActionFailure { why, may_land: false })) if !only_start => return Err(why),
            (Phase::Sent, Err(failure)) if self.starts == MAX_STARTS => self.report(failure.why),
            (Phase::Sent, Err(_)) => {
                (self.starts, self.phase) = (self.starts + 1, Phase::Due);
                NextAction::Pause(RETRY_DELAY_MS)
            }
            (Phase::Reported(why), _) => return Err(why.clone()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{samples, step::StepReport};
    use quorate_model::server::Flavor;

    /// Returns what the sequence does if its first steps fail. Each failure says whether it may have changed the server.
    fn actions(failures: &[bool], fails_over: bool) -> String {
        actions_of(Action::Reconnect { channel: String::new(), only_start: false }, failures, fails_over)
    }

    fn actions_of(first: Action, failures: &[bool], fails_over: bool) -> String {
        let (mut state, recovery) = (samples::state(), samples::recovery(Flavor::MySql));
        state.clusters.insert(recovery.cluster.clone(), samples::cluster(Flavor::MySql, 2));
        let step = Step::new(samples::member(Flavor::MySql, 2).target(), first);
        let mut sequence = of(&state, &recovery.cluster, &step).unwrap();
        if fails_over {
            state.recoveries.insert(recovery.id, recovery);
        }
        let (mut failures, mut failure, mut done) = (failures.iter(), None, Vec::new());
        loop {
            let last = failure.take().map_or_else(|| Ok(StepReport::default()), Err);
            match sequence.next(last, &SequenceContext { state: &state, ms: 0 }) {
                Ok(NextAction::Run(next, _)) => {
                    done.push(if next == step { "restart" } else { "start" });
                    failure = failures.next().map(|&may_land| ActionFailure { why: String::new(), may_land });
                }
                Ok(NextAction::Commit(Change::Note { kind: EventKind::Alert, .. })) => done.push("alert"),
                Ok(NextAction::Commit(_)) => done.push("event"),
                Ok(NextAction::Pause(_)) => {}
                Ok(NextAction::Done(_)) | Err(_) => return done.join(" "),
            }
        }
    }

    #[test]
    fn only_an_interrupted_restart_is_followed_by_a_start() {
        assert_eq!(actions(&[], false), "restart");
        assert_eq!(actions(&[false], false), "restart");
        assert_eq!(actions(&[true], false), "restart start");
        assert_eq!(actions(&[true, false, false, true], false), "restart start start start alert");
    }

    #[test]
    fn a_start_after_a_restart_leaves_an_event_only_if_it_has_succeeded() {
        let start = || Action::StartReplication { channel: String::new() };
        assert_eq!(actions_of(start(), &[], false), "restart event");
        assert_eq!(actions_of(start(), &[true], false), "restart");
    }

    #[test]
    fn a_receiver_that_a_failover_may_have_stopped_is_not_started() {
        assert_eq!(actions(&[true], true), "restart alert");
    }
}
