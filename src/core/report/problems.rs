//! Builds the problems that one node reports about a cluster.

use crate::{
    analysis::{
        Class, Code, Repair, Severity, members,
        problem::{Problem, View},
        repairable,
    },
    plan::{
        arrange::rules,
        readiness::{Answer, Cause, Nature},
    },
    reconcile::problem_history,
    refusal::Refusal,
    replicated::{State, problems::RecordedProblem},
    structure::Cluster,
};
use quorate_model::{
    policy::{Ackers, Policy},
    server::{ClusterId, ServerId},
};

/// The problems that already say that a cluster cannot fail over.
const SPECIFIC_CODES: [Code; 3] = [Code::UnclearPrimary, Code::PrimaryWithoutReplicas, Code::NobodyToPromote];

/// A problem of a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProblemView {
    pub code: Code,
    pub class: Class,
    pub severity: Severity,
    /// The automatic repair: `replace_primary`, `move_replicas`, `adjust_ackers`, `open_primary` or
    /// `nothing`.
    pub repair: &'static str,
    /// Orchestrator's name for the problem, if it has one.
    pub orchestrator: Option<&'static str>,
    /// The affected server.
    pub server: Option<ServerId>,
    /// A one-sentence description.
    pub text: String,
    /// The nodes that observe the problem.
    pub nodes: Vec<u64>,
}

impl ProblemView {
    /// Returns a problem of a server that nothing repairs.
    fn of(node: u64, server: &ServerId, (code, severity): (Code, Severity), text: String) -> Self {
        let (server, nodes) = (Some(server.clone()), vec![node]);
        Self {
            code,
            class: Class::None,
            severity,
            repair: "nothing",
            orchestrator: None,
            server,
            text,
            nodes,
        }
    }
}

/// Returns the problems of a cluster's primary. That of a standby is meant to be read-only.
pub fn of_primary<'a>(
    node: u64,
    state: &'a State,
    id: &'a ClusterId,
    problems: &'a [Problem],
) -> impl Iterator<Item = ProblemView> + 'a {
    let is_standby = state.outside_channel(id).is_some()
        && state.clusters.get(id).is_some_and(Cluster::is_read_only_by_request);
    let shown = problems.iter().filter(move |problem| !is_standby || problem.code != Code::ReadOnlyPrimary);
    shown.map(move |problem| problem_view(node, state.policy_of(id), problem))
}

/// Evaluates the problem table for every member. `answer` is the cluster's readiness, once its topology has settled.
pub fn of_members(
    node: u64,
    state: &State,
    view: &View<'_>,
    answer: Option<&Answer>,
    of_primary: &[Problem],
) -> Vec<ProblemView> {
    let (cluster, policy) = (view.cluster, view.policy);
    let mut obstacles = answer.into_iter().flat_map(|answer| &answer.obstacles);
    let no_candidate = obstacles.find_map(|obstacle| match &obstacle.cause {
        Cause::Refused(refusal @ (Refusal::NoSafeCandidate { .. } | Refusal::TooFewAckers { .. })) => {
            Some(refusal)
        }
        _ => None,
    });
    let mut problems = members::problems(view, no_candidate);
    problems
        .retain(|problem| problem.code != Code::ErrantReplica || !is_only_fed(state, view, &problem.subject));
    let unverifiable = problem_history::unverifiable(state, view).filter(|recorded| {
        problems.iter().all(|problem| (&problem.subject, problem.code) != (&recorded.server, recorded.code))
    });
    let as_recorded = |recorded: &RecordedProblem| {
        let text = format!("{} (seen earlier; it cannot be checked now)", recorded.text);
        ProblemView::of(node, &recorded.server, (recorded.code, Severity::Warning), text)
    };
    let observed = problems.iter().map(|problem| problem_view(node, policy, problem));
    let mut all: Vec<_> =
        observed.chain(unverifiable.map(as_recorded)).chain(crashed_primary(node, state, cluster)).collect();
    let others =
        of_primary.iter().map(|it| (it.code, it.severity)).chain(all.iter().map(|it| (it.code, it.severity)));
    let of_readiness = answer.and_then(|answer| readiness_problem(node, cluster, answer, others));
    all.extend(of_readiness);
    all
}

/// Returns the problem of a primary whose tables may lack commits that its replicas have.
fn crashed_primary(node: u64, state: &State, cluster: &Cluster) -> Option<ProblemView> {
    let primary = cluster.primary_member()?;
    let doubt = state.table_doubt(&primary.server, None)?;
    let text = format!(
        "primary {0} {doubt}. Promote a replica and reseed this server, or compare the tables and run `quorate confirm {0}`",
        primary.address
    );
    Some(ProblemView::of(node, &primary.server, (Code::HistoryRewritten, Severity::Critical), text))
}

/// Returns whether a replica is ahead of the primary's last probe only in the primary's own transactions, and in those
/// from the outside source.
fn is_only_fed(state: &State, view: &View<'_>, server: &ServerId) -> bool {
    let facts = |server: &ServerId| view.observations.get(server)?.facts.as_deref();
    let both = facts(server).zip(view.cluster.primary.as_ref().and_then(facts));
    let both = both.filter(|_| {
        view.cluster.history_losses.is_empty() && state.outside_channel(&view.cluster.id).is_some()
    });
    both.is_some_and(|(replica, primary)| {
        let ahead = rules::errant(replica, primary);
        state.from_outside(view.cluster, primary, &ahead) == ahead
    })
}

fn problem_view(node: u64, policy: &Policy, problem: &Problem) -> ProblemView {
    ProblemView {
        code: problem.code,
        orchestrator: problem.orchestrator,
        class: problem.class,
        severity: problem.severity,
        repair: match problem.repair {
            Repair::ReplacePrimary => "replace_primary",
            Repair::MoveReplicas => "move_replicas",
            Repair::AdjustAckers if policy.semi_sync_ackers != Ackers::AsTheyAre => "adjust_ackers",
            Repair::OpenPrimary if repairable::makes_primary_writable(policy) => "open_primary",
            Repair::RestoreDesiredState => "restore_desired_state",
            Repair::AdjustAckers | Repair::OpenPrimary | Repair::RejoinTask | Repair::Nothing => "nothing",
        },
        server: Some(problem.subject.clone()),
        text: problem.text.clone(),
        nodes: vec![node],
    }
}

/// Returns the problem that reports a cluster which cannot fail over, unless one of the `others` says so already.
/// A cooldown and a switch that is off are no problems: they have their own place in every view, and own alerts.
fn readiness_problem(
    node: u64,
    cluster: &Cluster,
    answer: &Answer,
    mut others: impl Iterator<Item = (Code, Severity)>,
) -> Option<ProblemView> {
    let obstacle = answer.obstacles.first()?;
    let is_reported = matches!(obstacle.cause.nature(), Nature::Fault | Nature::Suspended)
        && !others.any(|(code, severity)| SPECIFIC_CODES.contains(&code) && severity != Severity::Info);
    let primary = cluster.primary_member().filter(|_| is_reported)?;
    let text = format!("primary {} would not be replaced: {}", primary.address, obstacle.text());
    Some(ProblemView::of(node, &primary.server, (Code::CannotFailOver, answer.severity(obstacle)), text))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{plan::readiness::fixture::Fixture, samples::id, structure::Suspension};

    fn severity(change: impl FnOnce(&mut Fixture), others: &[(Code, Severity)]) -> Option<Severity> {
        let mut fixture = Fixture::semi_sync(3);
        change(&mut fixture);
        let answer = fixture.readiness().primary_loss;
        assert!(!answer.is_ready());
        Some(readiness_problem(1, fixture.cluster(), &answer, others.iter().copied())?.severity)
    }

    #[test]
    fn only_a_fault_is_a_warning_and_no_downtime_hides_it() {
        let downtime = |fixture: &mut Fixture, n| {
            let suspension = Suspension { by: "anna".into(), why: "patch".into(), until_ms: u64::MAX };
            fixture.state.downtimes.insert(id(n), suspension);
        };
        for server in [1, 3] {
            let down = |fixture: &mut Fixture| {
                downtime(fixture, server);
                fixture.kill(3);
            };
            assert_eq!(severity(down, &[]), Some(Severity::Warning));
        }
        assert_eq!(severity(|fixture| downtime(fixture, 1), &[]), Some(Severity::Info));
        assert_eq!(severity(|fixture| fixture.state.recoveries_switch.enabled = false, &[]), None);
        let off_and_down = |fixture: &mut Fixture| {
            fixture.state.recoveries_switch.enabled = false;
            fixture.kill(3);
        };
        assert_eq!(severity(off_and_down, &[]), Some(Severity::Info));
    }

    #[test]
    fn a_more_specific_problem_replaces_it_unless_a_downtime_hides_that() {
        let with = |other| severity(|fixture| fixture.kill(3), &[(Code::NobodyToPromote, other)]);
        assert_eq!((with(Severity::Critical), with(Severity::Info)), (None, Some(Severity::Warning)));
    }
}
