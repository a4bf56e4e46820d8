//! Finds servers that are not in their recorded role: a server that is writable in addition to the primary,
//! and a replica that a change of the primary left behind. Each gets a rejoin task, which fences and repoints
//! it. The log calls such a task an order (`Change::CreateRejoinTask`).

use crate::{
    replicated::{Change, Ending, JobKind, OperationStatus, Recovery, State},
    structure::{Cluster, Member, MemberState, Target, rejoin_tasks::RejoinCause, starts::WriteMode},
};
use quorate_model::{
    facts::{Receiver, ServerFacts},
    policy::OnWritableReplica,
    server::{ClusterId, ServerId},
};

/// How long a server without a source must have been writable alongside the primary before it is made
/// read-only, in milliseconds. Until then an operator may be in the middle of promoting it.
pub const DETACHED_FOR_MS: u64 = 2_000;

/// A server that is writable and is not the primary.
#[derive(Debug, Clone, PartialEq)]
pub struct WritableReplica {
    pub cluster: ClusterId,
    /// The primary epoch in which the server was found.
    pub epoch: u64,
    /// The recorded primary.
    pub primary: Target,
    /// Whether the server reports no running receiver.
    pub detached: bool,
}

/// Returns a finding if the server is writable and should be made read-only. Returns `None` if it is the primary,
/// the primary is unknown, or policy only reports writable replicas. Downtime and maintenance make no
/// exception: operators use them to announce a reboot, after which a server's configuration may leave it
/// writable.
pub fn writable_replica(state: &State, server: &ServerId, facts: &ServerFacts) -> Option<WritableReplica> {
    let cluster = state.cluster_of(server).filter(|cluster| cluster.active_recovery.is_none())?;
    let primary = cluster.primary_member().filter(|primary| primary.server != *server)?;
    // A server that is back at its address after another one ran there stays `Changed` until an operator
    // confirms it, and could take writes meanwhile.
    let is_managed = |state: &MemberState| matches!(state, MemberState::Normal | MemberState::Changed { .. });
    let member = cluster.members.get(server).filter(|member| is_managed(&member.state))?;
    let detached = facts.channels.iter().all(|channel| channel.receiver == Receiver::Stopped);
    // A replica that is out of service is not repointed in a change of the primary, and is not listed as left
    // behind.
    let was_placed_by_operator =
        |replica: &Member| replica.is_in_service() && !were_left_behind(state, server, &replica.server);
    let is_exempt = state.policy_of(&cluster.id).on_writable_replica == OnWritableReplica::Tell
        // The record of its role may be wrong: it could be another application's primary.
        || cluster.starts.servers.get(server).is_none_or(|start| start.found_writable)
        // Group Replication and Galera decide themselves which members are writable.
        || facts.replication_group.is_some()
        // A server that has replicas and no source was promoted by an operator, so the two primaries are only
        // reported. That is not assumed of a server whose identity is in doubt.
        || detached && member.is_in_service() && cluster.replicas_of(server).any(was_placed_by_operator);
    let needs_fence = facts.writable() && member.identity.matches(&facts.identity) && !is_exempt;
    (needs_fence && state.rejoin_task_of(server).is_none()).then(|| WritableReplica {
        cluster: cluster.id.clone(),
        epoch: cluster.epoch,
        primary: primary.target(),
        detached,
    })
}

/// Returns whether a switchover left behind both its `old` primary and this replica of it, so that no
/// operator arranged them this way.
fn were_left_behind(state: &State, old: &ServerId, replica: &ServerId) -> bool {
    let last = state.recoveries.values().rev().find(|recovery| recovery.old_primary.server == *old);
    last.is_some_and(|last| {
        [old, replica].iter().all(|server| last.left_behind.iter().any(|(left, _)| left == *server))
    })
}

/// Returns the servers that an unsuccessful recovery of this epoch took away from the primary, so that a later one
/// does not count them as replicas: those that a rollback left without a source or below its candidate, and the
/// ackers of a failed candidate that is out of service.
pub(crate) fn displaced(state: &State, id: &ClusterId, epoch: u64) -> Vec<ServerId> {
    let Some(cluster) = state.clusters.get(id) else { return Vec::new() };
    let is_displaced = |member: &&Member| {
        let by = |recovery: &Recovery| {
            let Some(decision) = &recovery.decision else { return false };
            let candidate = &decision.candidate.server;
            let is_below_candidate = member.source.as_ref() == Some(candidate);
            let is_away = match recovery.ending {
                Some(Ending::Failed) => {
                    is_below_candidate
                        && state.may_have_moved_early(recovery, &member.server)
                        && cluster.members.get(candidate).is_some_and(|m| !m.is_in_service())
                }
                _ => {
                    (is_below_candidate || member.channels == 0)
                        && state.left_behind_by(id, epoch, &member.server) == Some(recovery.id)
                }
            };
            is_away && !was_moved(state, &member.server, recovery.id)
        };
        member.is_in_service()
            && cluster.primary.as_ref() != Some(&member.server)
            && member.source != cluster.primary
            && state.recoveries_of(id).filter(|recovery| recovery.epoch == epoch).any(by)
    };
    cluster.members.values().filter(is_displaced).map(|member| member.server.clone()).collect()
}

/// Returns whether an operation moved or detached the server at or after log index `since`.
pub(crate) fn was_moved(state: &State, server: &ServerId, since: u64) -> bool {
    let done =
        state.operations.range(since..).filter(|(_, operation)| operation.status == OperationStatus::Done);
    let mut jobs = done.flat_map(|(_, operation)| operation.stages.iter().flatten());
    jobs.any(|job| job.server == *server && !matches!(job.kind, JobKind::Tend { .. }))
}

/// Returns the channel that a promotion has left on a MySQL server whose fence has got no further than
/// `offline_mode`. Its applier may be inside an incomplete transaction, which blocks read-only until it is removed.
pub fn channel_blocking_fence(state: &State, server: &ServerId, facts: &ServerFacts) -> Option<String> {
    let (cluster, [channel]) = (state.cluster_of(server)?, &facts.channels[..]) else { return None };
    let may_block = cluster.members.get(server)?.is_replaced()
        && facts.offline_mode == Some(true)
        && !facts.read_only
        && channel.receiver == Receiver::Stopped
        && channel.applier_running
        && cluster.source_of(channel).is_some();
    may_block.then(|| channel.name.clone())
}

impl WritableReplica {
    /// Returns the change that creates a rejoin task to fence the server, if the primary is writable too or only waits
    /// for this fence. The primary must have been read *after* the server: an operator who changes roles manually
    /// makes the old primary read-only before making the new one writable.
    pub fn task_in(
        &self,
        state: &State,
        (server, facts): (&ServerId, &ServerFacts),
        primary: &ServerFacts,
    ) -> Option<Change> {
        // A server that has writes of its own may be the primary of the applications by now.
        let has_nothing_more = facts.gtid_on && primary.executed.contains(&facts.executed);
        self.task_if(
            primary.writable() || has_nothing_more && self.blocks_reopening(state, server),
            server,
            primary,
        )
    }

    /// Returns whether restarts explain both the read-only primary and the writable replica, and nothing suggests that an
    /// operator is changing roles. The primary is not made writable while the replica is (`opening`).
    fn blocks_reopening(&self, state: &State, server: &ServerId) -> bool {
        let Some(cluster) = state.clusters.get(&self.cluster) else { return false };
        !self.detached
            && cluster.replicas_of(server).next().is_none()
            && cluster.starts.servers.get(server).is_some_and(|start| start.read_only == Some(false))
            && cluster.primary_run().is_some_and(|run| run.mode == WriteMode::LeftReadOnly)
            && !cluster.is_read_only_by_request()
            && state.policy_of(&cluster.id).reopen_restarted_primary
            && state.suspension_refusal(cluster).is_none()
    }

    fn task_if(&self, keeps_role: bool, server: &ServerId, primary: &ServerFacts) -> Option<Change> {
        (keeps_role && self.primary.identity.matches(&primary.identity)).then(|| Change::CreateRejoinTask {
            cluster: self.cluster.clone(),
            epoch: self.epoch,
            server: server.clone(),
            cause: RejoinCause::Writable,
            why: format!(
                "it is writable although {} is the primary; it will be made read-only and compared \
                 with the primary",
                self.primary.address
            ),
        })
    }
}

/// Returns the changes that create rejoin tasks for the replicas that the last change of the primary, or a
/// rollback since then, left behind, and that no operator has moved.
pub fn left_behind(state: &State) -> Vec<Change> {
    state.clusters.keys().flat_map(|cluster| left_behind_in(state, cluster)).collect()
}

/// Returns the changes that create rejoin tasks for the replicas that were left behind in one cluster.
pub fn left_behind_in(state: &State, cluster: &ClusterId) -> Vec<Change> {
    let Some(cluster) = state.clusters.get(cluster).filter(|cluster| cluster.active_recovery.is_none())
    else {
        return Vec::new();
    };
    let task = |member: &Member| {
        let why = why_left_behind(state, cluster, member)?;
        state.rejoin_task_of(&member.server).is_none().then(|| Change::CreateRejoinTask {
            cluster: cluster.id.clone(),
            epoch: cluster.epoch,
            server: member.server.clone(),
            cause: RejoinCause::LeftBehind,
            why: format!("left behind ({why}); it will be repointed to the primary once it can replicate"),
        })
    };
    cluster.members.values().filter_map(task).collect()
}

/// Returns why a replica should be pointed at the primary, if it should.
pub(crate) fn why_left_behind(state: &State, cluster: &Cluster, member: &Member) -> Option<String> {
    let server = &member.server;
    if !state.policy_of(&cluster.id).rejoin
        || !member.is_in_service()
        || member.channels > 1
        || cluster.primary.as_ref() == Some(server)
    {
        return None;
    }
    let by_last_recovery = || {
        let recovery = state.recoveries.get(&state.left_behind_by(&cluster.id, cluster.epoch, server)?)?;
        let has_stayed = member.source.as_ref().is_none_or(|source| *source == recovery.old_primary.server)
            || displaced(state, &cluster.id, recovery.epoch).contains(server);
        let (_, why) = recovery.left_behind.iter().find(|(listed, _)| listed == server)?;
        (has_stayed && !was_moved(state, server, recovery.id)).then(|| why.clone())
    };
    by_last_recovery().or_else(|| {
        let source = cluster.members.get(member.source.as_ref()?)?;
        // However many changes of the primary ago that was, the source's rejoin task still shows it.
        let was_replaced = state
            .rejoin_task_of(&source.server)
            .is_some_and(|task| task.cause == RejoinCause::Replaced && task.epoch < cluster.epoch);
        let is_below_failed_candidate = source.is_in_service()
            && state.was_acker_of_failed_promotion(cluster, member)
            && state.failed_promotions(cluster).all(|(failed, _)| !was_moved(state, server, failed.id));
        (was_replaced || is_below_failed_candidate)
            .then(|| format!("its source {} is not the primary", source.address))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        replicated::{Command, Outcome, Phase},
        samples,
        structure::{Cluster, Suspension, rejoin_tasks::RejoinTask, starts::PrimaryRun},
    };
    use quorate_model::{policy::Policy, server::Flavor};

    /// Returns a healthy cluster `c` of three servers whose primary is server 1. Each has been seen in its role.
    fn state() -> State {
        let mut cluster = samples::cluster(Flavor::MySql, 3);
        cluster.starts.servers = (1..=3).map(|n| (samples::id(n), Default::default())).collect();
        State { clusters: [(cluster.id.clone(), cluster)].into(), ..samples::state() }
    }

    /// Returns the facts of server 3 after a reboot: replicating, but writable.
    fn rebooted() -> ServerFacts {
        let facts = samples::facts(Flavor::MySql, 3);
        ServerFacts { read_only: false, super_read_only: Some(false), ..facts }
    }

    fn apply(state: &mut State, index: u64, change: Change) -> Outcome {
        let command =
            Command { at_ms: 1, wall_ms: 0, node: 1, term: 1, by: "t".into(), request_id: None, change };
        state.apply_entry(index, &command)
    }

    #[test]
    fn only_the_stopped_channel_of_a_half_fenced_former_primary_is_removed() {
        let blocks = |member_state, offline_mode, receiver| {
            let mut state = state();
            let (server, mut facts) = (samples::id(2), samples::facts(Flavor::MySql, 2));
            state.clusters.values_mut().next().unwrap().members.get_mut(&server).unwrap().state =
                member_state;
            facts.channels = vec![samples::channel(Flavor::MySql, 1)];
            (facts.read_only, facts.offline_mode, facts.channels[0].receiver) =
                (false, Some(offline_mode), receiver);
            channel_blocking_fence(&state, &server, &facts).is_some()
        };
        assert!(blocks(MemberState::Replaced, true, Receiver::Stopped));
        assert!(!blocks(MemberState::Normal, true, Receiver::Stopped));
        assert!(!blocks(MemberState::Replaced, false, Receiver::Stopped));
        assert!(!blocks(MemberState::Replaced, true, Receiver::Running));
    }

    #[test]
    fn a_writable_replica_gets_a_fence_task() {
        let mut state = state();
        let found =
            writable_replica(&state, &samples::id(3), &rebooted()).expect("a writable replica is found");
        assert!(!found.detached);
        let primary = samples::facts(Flavor::MySql, 1);
        let task = found.task_in(&state, (&samples::id(3), &rebooted()), &primary).expect("both take writes");
        assert!(matches!(apply(&mut state, 9, task.clone()), Outcome::Done { id: 9, .. }));
        let issued = &state.rejoin_tasks[&9];
        assert_eq!(
            (issued.cause, issued.stage.clone()),
            (RejoinCause::Writable, crate::structure::rejoin_tasks::RejoinTaskStage::Waiting)
        );
        assert_eq!(writable_replica(&state, &samples::id(3), &rebooted()), None, "an order already exists");
        assert!(matches!(apply(&mut state, 10, task), Outcome::Done { id: 9, .. }), "one order per server");
        // The old primary was made read-only first, so an operator is changing roles.
        let read_only_primary = ServerFacts { read_only: true, super_read_only: Some(true), ..primary };
        assert_eq!(found.task_in(&state, (&samples::id(3), &rebooted()), &read_only_primary), None);
    }

    #[test]
    fn a_replica_that_has_restarted_writable_is_fenced_for_a_primary_that_has_restarted_read_only() {
        let is_fenced = |change: fn(&mut State, &mut ServerFacts)| {
            let (mut state, mut facts, id) = (state(), rebooted(), samples::id(3));
            let run = PrimaryRun {
                epoch: cluster(&mut state).epoch,
                started_at_s: 1,
                mode: WriteMode::LeftReadOnly,
            };
            cluster(&mut state).starts.primary = Some(run);
            cluster(&mut state).starts.servers.get_mut(&id).unwrap().read_only = Some(false);
            change(&mut state, &mut facts);
            let primary = ServerFacts { read_only: true, ..samples::facts(Flavor::MySql, 1) };
            writable_replica(&state, &id, &facts).unwrap().task_in(&state, (&id, &facts), &primary).is_some()
        };
        assert!(is_fenced(|_, _| {}));
        assert!(!is_fenced(|_, facts| facts.executed.merge(&samples::set(&format!("{}:1", samples::id(3))))));
        assert!(!is_fenced(|_, facts| facts.gtid_on = false));
        assert!(!is_fenced(|state, _| {
            cluster(state).members.get_mut(&samples::id(2)).unwrap().source = Some(samples::id(3));
        }));
        assert!(!is_fenced(|_, facts| facts.channels[0].receiver = Receiver::Stopped));
        assert!(!is_fenced(|state, _| state.policy.reopen_restarted_primary = false));
        assert!(!is_fenced(|state, _| cluster(state).recoveries.enabled = false));
        assert!(!is_fenced(
            |state, _| cluster(state).starts.primary.as_mut().unwrap().mode = WriteMode::SetReadOnly
        ));
        assert!(!is_fenced(|state, _| {
            cluster(state).starts.servers.get_mut(&samples::id(3)).unwrap().read_only = Some(true);
        }));
    }

    #[test]
    fn a_source_whose_identity_is_in_doubt_is_no_second_primary() {
        let mut state = state();
        cluster(&mut state).members.get_mut(&samples::id(2)).unwrap().source = Some(samples::id(3));
        let mut facts = rebooted();
        facts.channels[0].receiver = Receiver::Stopped;
        assert_eq!(writable_replica(&state, &samples::id(3), &facts), None);
        cluster(&mut state).members.get_mut(&samples::id(3)).unwrap().state =
            MemberState::Changed { what: String::new() };
        assert!(writable_replica(&state, &samples::id(3), &facts).is_some());
    }

    #[test]
    fn only_the_listed_exceptions_prevent_a_fence() {
        let suspension = || Suspension { by: "anna".into(), why: "reboot".into(), until_ms: u64::MAX };
        let id = samples::id(3);
        type Case = (&'static str, fn(&mut State, &mut ServerFacts));
        let cases: [Case; 5] = [
            ("read-only", |_, facts| facts.read_only = true),
            ("the primary", |state, _| cluster(state).primary = Some(samples::id(3))),
            ("no known primary", |state, _| cluster(state).primary = None),
            ("a recovery runs", |state, _| cluster(state).active_recovery = Some(7)),
            ("policy only reports", |state, _| state.policy.on_writable_replica = OnWritableReplica::Tell),
        ];
        for (name, change) in cases {
            let (mut state, mut facts) = (state(), rebooted());
            change(&mut state, &mut facts);
            assert_eq!(writable_replica(&state, &id, &facts), None, "{name}");
        }
        let mut rebooting = state();
        rebooting.downtimes.insert(id.clone(), suspension());
        rebooting.maintenance.insert(ClusterId("c".into()), suspension());
        assert!(
            writable_replica(&rebooting, &id, &rebooted()).is_some(),
            "downtime and maintenance make no exception"
        );
        // Another server had run at its address. The original is back, but not confirmed yet.
        let mut changed = state();
        let what = "bound to a, now b".to_owned();
        cluster(&mut changed).members.get_mut(&id).unwrap().state = MemberState::Changed { what };
        let found =
            writable_replica(&changed, &id, &rebooted()).expect("an unconfirmed server is fenced too");
        let task = found.task_if(true, &id, &samples::facts(Flavor::MySql, 1)).expect("both take writes");
        assert!(matches!(apply(&mut changed, 9, task), Outcome::Done { id: 9, .. }));
        // A detached server that has a replica was promoted by an operator.
        let (mut state, mut facts) = (state(), rebooted());
        facts.channels.clear();
        assert!(writable_replica(&state, &id, &facts).expect("a replica that was detached").detached);
        cluster(&mut state).members.get_mut(&samples::id(2)).unwrap().source = Some(id.clone());
        assert_eq!(writable_replica(&state, &id, &facts), None);
    }

    fn cluster(state: &mut State) -> &mut Cluster {
        state.clusters.values_mut().next().expect("one")
    }

    /// Returns a state in which server 2 has replaced server 1, and server 3 was left behind because of a
    /// lock.
    fn state_after_failover() -> State {
        let mut state = state();
        let recovery = Recovery {
            id: 5,
            phase: Phase::Ended,
            ending: Some(Ending::Succeeded),
            left_behind: vec![(samples::id(3), "locked".into())],
            ..samples::recovery(Flavor::MySql)
        };
        state.recoveries.insert(5, recovery);
        let cluster = cluster(&mut state);
        (cluster.primary, cluster.epoch) = (Some(samples::id(2)), 2);
        state
    }

    #[test]
    fn a_replica_that_was_left_behind_gets_a_task_until_it_follows() {
        let mut state = state_after_failover();
        let [task] = &left_behind(&state)[..] else { panic!("one order") };
        apply(&mut state, 9, task.clone());
        let issued: &RejoinTask = &state.rejoin_tasks[&9];
        assert_eq!((issued.cause, issued.recovery), (RejoinCause::LeftBehind, 5));
        assert_eq!(left_behind(&state), [], "it has its order");
        for (index, stage) in [(10, "fenced"), (11, "rejoining"), (12, "rejoined")]
            .map(|(i, stage)| (i, format!(r#"{{"stage":"{stage}"}}"#)))
        {
            let stage = serde_json::from_str(&stage).unwrap();
            assert_eq!(state.recoveries[&5].left_behind.len(), 1, "the record names it until then");
            apply(&mut state, index, Change::AdvanceRejoinTask { task: 9, stage });
        }
        assert!(state.rejoin_tasks.is_empty() && state.recoveries[&5].left_behind.is_empty());
        let member = &cluster(&mut state).members[&samples::id(3)];
        assert_eq!((&member.source, &member.state), (&Some(samples::id(2)), &MemberState::Normal));
    }

    #[test]
    fn an_old_primary_that_was_left_behind_with_its_replica_is_fenced() {
        let (mut state, facts) = (state_after_failover(), samples::facts(Flavor::MySql, 1));
        cluster(&mut state).members.get_mut(&samples::id(2)).unwrap().source = None;
        assert_eq!(writable_replica(&state, &samples::id(1), &facts), None);
        state.recoveries.get_mut(&5).unwrap().left_behind.push((samples::id(1), "down".into()));
        assert!(writable_replica(&state, &samples::id(1), &facts).is_some());
    }

    #[test]
    fn a_replica_is_not_repointed_after_a_manual_move_or_against_policy() {
        let mut state = state_after_failover();
        cluster(&mut state).members.get_mut(&samples::id(3)).unwrap().source = Some(samples::id(2));
        assert_eq!(left_behind(&state), [], "it has another source by now");
        let state = State { policy: Policy { rejoin: false, ..Policy::default() }, ..state_after_failover() };
        assert_eq!(left_behind(&state), [], "policy leaves it to operators");
    }
}
