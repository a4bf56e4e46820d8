//! Changes of a cluster's desired state and of the record of its servers' starts.

use std::collections::BTreeMap;

use super::{Applied, Context};
use crate::{
    migrate::ApplyRule,
    refusal::{EPOCH, Refusal},
    replicated::{Decision, EventKind, Job, JobKind, Operation, OperationStatus, State},
    step::ServerCommand,
    structure::{
        Cluster,
        desired::{Desired, SemiSyncGoal, StoppedThreads},
        starts::{PrimaryRun, ServerStart, WriteMode},
    },
};
use quorate_model::server::{ClusterId, ServerId};

impl State {
    /// Lists a primary that is being replaced among the desired ackers, which the reconciler may not have done yet.
    pub(super) fn list_old_primary(&mut self, id: &ClusterId, server: &ServerId) {
        let (policy, level) = (self.policy_of(id).semi_sync_ackers, self.feature_level);
        let Some(cluster) = self.clusters.get_mut(id) else { return };
        let has_semi_sync =
            cluster.desired.semi_sync.acks().is_some() || !cluster.durability.ackers().is_empty();
        if has_semi_sync
            && cluster.desired.lists_primaries(policy)
            && ApplyRule::OldPrimaryListed.holds_at(level)
        {
            cluster.desired.ackers.entry(server.clone()).or_insert(true);
        }
    }

    /// Makes the result of an operator's finished operation the desired state.
    pub(super) fn adopt_operation_result(&mut self, operation: &Operation) {
        if !ApplyRule::DesiredState.holds_at(self.feature_level) || operation.status != OperationStatus::Done
        {
            return;
        }
        if let Some(cluster) = self.clusters.get_mut(&operation.cluster) {
            let mut desired = cluster.desired.clone();
            apply_operation_to_desired(&mut desired, cluster, operation);
            if ApplyRule::ManualStateRecorded.holds_at(self.feature_level) {
                record_stopped_threads(&mut desired, operation);
                record_ordinary_replicas(cluster, operation);
            }
            cluster.desired = desired;
            let makes_writable = |job: &Job| {
                cluster.primary.as_ref() == Some(&job.server)
                    && matches!(
                        job.kind,
                        JobKind::Tend { command: ServerCommand::ReadOnly { on: false }, .. }
                    )
            };
            // The operation may have failed on that server, if it was an automatic repair.
            let has_failed = operation.steps.iter().any(|step| !step.is_done());
            if let Some(run) = cluster
                .primary_run()
                .filter(|_| operation.stages.iter().flatten().any(makes_writable) && !has_failed)
            {
                cluster.starts.primary = Some(PrimaryRun { mode: WriteMode::Writable, ..run });
                self.record_reopening(&operation.cluster);
            }
        }
    }

    /// Records that the server which a recovery has published is writable, in case it crashes before the
    /// reconciler sees that.
    pub(super) fn record_promotion(&mut self, recovery: u64) {
        let Some(recovery) = self.recoveries.get(&recovery) else { return };
        let Some(cluster) = self.clusters.get_mut(&recovery.cluster) else { return };
        for sibling in recovery.decision.iter().flat_map(|decision| &decision.siblings) {
            cluster.join_primary_side(&sibling.target.server);
        }
        if ApplyRule::PrimaryRunRecorded.holds_at(self.feature_level) {
            cluster.starts.primary = Some(promoted_run(cluster));
        }
        if let Some(run) =
            cluster.starts.primary.as_mut().filter(|_| ApplyRule::OpensLate.holds_at(self.feature_level))
            && recovery.decision.as_ref().is_some_and(Decision::lacks_ackers)
        {
            run.mode = WriteMode::LeftReadOnly;
        }
        let epoch = cluster.epoch;
        if ApplyRule::ReadOnlyInherited.holds_at(self.feature_level)
            && cluster.desired.read_only_in_epoch == epoch.checked_sub(1)
        {
            // The promotion counts as a restart that has undone `quorate read-only on`.
            cluster.desired.read_only_in_epoch = Some(epoch);
            cluster.starts.primary =
                Some(PrimaryRun { epoch, started_at_s: 0, mode: WriteMode::SetReadOnly });
        }
    }

    /// Replaces the desired state, unless it changed since the proposer read it.
    pub(super) fn set_desired(
        &mut self,
        context: &mut Context<'_>,
        id: &ClusterId,
        (before, after): (&Desired, &Desired),
        why: &str,
    ) -> Result<Applied, Refusal> {
        let cluster = self.cluster_mut(id)?;
        if cluster.desired != *before {
            return Err(Refusal::Invalid("the desired state was changed concurrently; try again".into()));
        }
        cluster.desired = after.clone();
        if !why.is_empty() {
            self.audit(context, EventKind::Durability, Some(id), None, None, why.to_owned());
        }
        Ok(Applied::default())
    }

    pub(super) fn record_starts(
        &mut self,
        id: &ClusterId,
        starts: &BTreeMap<ServerId, ServerStart>,
    ) -> Result<Applied, Refusal> {
        let Cluster { members, starts: recorded, .. } = self.cluster_mut(id)?;
        let of_members = starts.iter().filter(|(server, _)| members.contains_key(*server));
        recorded.servers.extend(of_members.map(|(server, start)| (server.clone(), *start)));
        Ok(Applied::default())
    }

    pub(super) fn record_primary_run(&mut self, id: &ClusterId, run: PrimaryRun) -> Result<Applied, Refusal> {
        let cluster = self.cluster_mut(id)?;
        if run.epoch != cluster.epoch {
            return Err(Refusal::Outdated { what: EPOCH.into(), then: run.epoch, now: cluster.epoch });
        }
        // Before the first record, the flag can come from an old command that an upgrade has replayed.
        let was_read_only = cluster.primary_run().is_none_or(|before| before.mode == WriteMode::SetReadOnly);
        if was_read_only && run.mode == WriteMode::Writable {
            // An operator made it writable by hand, which ends `quorate read-only on`.
            cluster.desired.read_only_in_epoch = None;
        }
        cluster.starts.primary = Some(run);
        if run.mode == WriteMode::Writable {
            self.record_reopening(id);
        }
        Ok(Applied::default())
    }
}

/// Returns the run of a primary that was just promoted. If its start is not on record yet, the next one that
/// is seen counts as a restart.
fn promoted_run(cluster: &Cluster) -> PrimaryRun {
    let start = cluster.primary.as_ref().and_then(|primary| cluster.starts.servers.get(primary));
    let started_at_s = start.map_or(0, |start| start.started_at_s);
    PrimaryRun { epoch: cluster.epoch, started_at_s, mode: WriteMode::Writable }
}

/// Records that the servers which an operator has made read-only are not other applications' primaries.
fn record_ordinary_replicas(cluster: &mut Cluster, operation: &Operation) {
    for Job { server, kind } in operation.stages.iter().flatten() {
        if let JobKind::Tend { command: ServerCommand::ReadOnly { on: true }, .. } = kind
            && let Some(start) = cluster.starts.servers.get_mut(server)
        {
            (start.found_writable, start.has_own_writes) = (false, false);
        }
    }
}

/// Records which replicas an operation has stopped, and which it has started.
fn record_stopped_threads(desired: &mut Desired, operation: &Operation) {
    for Job { server, kind } in operation.stages.iter().flatten() {
        match kind {
            JobKind::Tend { command: ServerCommand::Replicate { on: false, .. }, .. } => {
                desired.stopped.insert(server.clone(), StoppedThreads { receiver: true, applier: true })
            }
            JobKind::Tend {
                command: ServerCommand::Replicate { .. } | ServerCommand::StartApplier { .. },
                ..
            }
            | JobKind::Follow { .. }
            | JobKind::Leave { .. } => desired.stopped.remove(server),
            JobKind::Tend { .. } => None,
        };
    }
}

/// Applies to `desired` what an operation requested. Automatic repairs, whose jobs are independent (`each`),
/// request nothing.
pub(crate) fn apply_operation_to_desired(desired: &mut Desired, cluster: &Cluster, operation: &Operation) {
    let jobs = || operation.stages.iter().flatten().filter(|_| !operation.each);
    for Job { server, kind } in jobs() {
        let JobKind::Tend { command, .. } = kind else { continue };
        match command {
            ServerCommand::WaitForAcks { acks: 0 } => desired.semi_sync = SemiSyncGoal::Off,
            ServerCommand::WaitForAcks { acks } => desired.semi_sync = SemiSyncGoal::On { acks: *acks },
            // These replicas are off only while they are drained, or are in the primary's datacenter.
            ServerCommand::Acknowledge { on: false, .. }
                if operation.drained.contains(server) || operation.across_datacenters == Some(true) => {}
            ServerCommand::Acknowledge { on, .. } => drop(desired.ackers.insert(server.clone(), *on)),
            ServerCommand::ReadOnly { on } if cluster.primary.as_ref() == Some(server) => {
                desired.read_only_in_epoch = on.then_some(cluster.epoch);
            }
            ServerCommand::Pair { options, .. } => {
                let other = cluster.member_at(&options.source);
                desired.pair = other.map(|other| [server.clone(), other.server.clone()]);
            }
            ServerCommand::Unpair { .. } => desired.pair = None,
            _ => {}
        }
    }
    if jobs()
        .any(|job| matches!(job.kind, JobKind::Tend { command: ServerCommand::WaitForAcks { acks: 0 }, .. }))
    {
        desired.ackers.clear();
        desired.across_datacenters = false;
    }
    if let Some(across_datacenters) = operation.across_datacenters {
        desired.across_datacenters = across_datacenters;
        // A replica that is beside the primary now acknowledges once the primary is elsewhere.
        for replica in cluster.primary.iter().flat_map(|primary| cluster.replicas_of(primary)) {
            desired.ackers.insert(replica.server.clone(), true);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replicated::state::FEATURE_LEVEL;
    use crate::{
        plan::arrange::Plan,
        replicated::{Change, Command, Outcome},
        replicated::{Recovery, recovery::Phase},
        samples::{self, id},
        structure::Durability,
    };
    use quorate_model::server::Flavor;

    fn state(feature_level: u32, durability: Durability) -> State {
        let cluster = Cluster { durability, ..samples::cluster(Flavor::MySql, 3) };
        State { feature_level, clusters: [(cluster.id.clone(), cluster)].into(), ..samples::state() }
    }

    fn cluster(state: &State) -> &Cluster {
        state.clusters.values().next().unwrap()
    }

    fn apply(state: &mut State, wall_ms: u64, change: Change) -> Outcome {
        let index = state.log_time_ms + 1;
        let command =
            Command { at_ms: index, wall_ms, node: 1, term: 1, by: "t".into(), request_id: None, change };
        state.apply_entry(index, &command)
    }

    /// Runs an operation of one job to its end. `is_repair` marks it as the reconciler's.
    fn run(state: &mut State, server: u32, command: ServerCommand, is_repair: bool) {
        let job = Job { server: id(server), kind: JobKind::Tend { command, back: None } };
        let mut start =
            Plan { stages: vec![vec![job]], ..Plan::default() }.into_operation(cluster(state), "t".into());
        start.each = is_repair;
        let Outcome::Done { id: operation, .. } = apply(state, 0, Change::StartOperation(Box::new(start)))
        else {
            panic!("the operation was refused")
        };
        apply(state, 0, Change::AdvanceOperation { operation, stage: 1, steps: vec![] });
        apply(state, 0, Change::FinishOperation { operation, left: vec![], steps: vec![] });
    }

    fn acknowledge(on: bool) -> ServerCommand {
        ServerCommand::Acknowledge { channel: String::new(), on }
    }

    #[test]
    fn commands_change_the_desired_state_and_repairs_do_not() {
        let mut state = state(FEATURE_LEVEL, Durability::Async);
        run(&mut state, 2, acknowledge(true), false);
        run(&mut state, 3, acknowledge(false), false);
        run(&mut state, 1, ServerCommand::WaitForAcks { acks: 1 }, false);
        run(&mut state, 1, ServerCommand::ReadOnly { on: true }, false);
        let asked = Desired {
            semi_sync: SemiSyncGoal::On { acks: 1 },
            ackers: [(id(2), true), (id(3), false)].into(),
            read_only_in_epoch: Some(1),
            ..Desired::default()
        };
        assert_eq!(cluster(&state).desired, asked);
        run(&mut state, 3, acknowledge(true), true);
        assert_eq!(cluster(&state).desired, asked);
        run(&mut state, 1, ServerCommand::WaitForAcks { acks: 0 }, false);
        let desired = &cluster(&state).desired;
        assert_eq!((desired.semi_sync, desired.ackers.len()), (SemiSyncGoal::Off, 0));
    }

    #[test]
    fn a_primary_that_is_replaced_right_after_semi_sync_on_will_acknowledge() {
        let mut state = state(FEATURE_LEVEL, Durability::Async);
        run(&mut state, 2, acknowledge(true), false);
        run(&mut state, 1, ServerCommand::WaitForAcks { acks: 1 }, false);
        let (phase, decision) = (Phase::Intent, Some(samples::decision(2)));
        state.recoveries.insert(0, Recovery { phase, decision, ..samples::recovery(Flavor::MySql) });
        assert!(matches!(apply(&mut state, 0, Change::Publish { recovery: 0 }), Outcome::Done { .. }));
        assert_eq!(cluster(&state).desired.ackers.get(&id(1)), Some(&true));
    }

    #[test]
    fn an_upgraded_group_takes_its_desired_state_from_its_records() {
        let protected = Durability::SemiSync { acks: 2, ackers: vec![id(2), id(3)] };
        let lost = Durability::Unprotected { why: "the primary restarted".into() };
        for (durability, goal, ackers) in [
            (protected, SemiSyncGoal::On { acks: 2 }, 2),
            (lost, SemiSyncGoal::On { acks: 1 }, 0),
            (Durability::Async, SemiSyncGoal::Unset, 0),
        ] {
            let mut state = state(7, Durability::Async);
            run(&mut state, 1, ServerCommand::WaitForAcks { acks: 1 }, false);
            assert!(cluster(&state).desired.is_default(), "level 7 nodes must compute the same state");
            state.clusters.values_mut().for_each(|cluster| cluster.durability = durability.clone());
            apply(
                &mut state,
                0,
                Change::RaiseLevel { level: 8, defaults: Vec::new(), asynchronous: Vec::new() },
            );
            let desired = &cluster(&state).desired;
            assert_eq!((desired.semi_sync, desired.ackers.len()), (goal, ackers), "{durability}");
        }
    }

    #[test]
    fn an_old_read_only_command_does_not_bind_a_primary_that_is_writable_after_the_upgrade() {
        let mut state = state(7, Durability::Async);
        run(&mut state, 1, ServerCommand::ReadOnly { on: true }, false);
        apply(&mut state, 0, Change::RaiseLevel { level: 8, defaults: Vec::new(), asynchronous: Vec::new() });
        let run = PrimaryRun { epoch: 1, started_at_s: 1, mode: WriteMode::Writable };
        state.record_primary_run(&cluster(&state).id.clone(), run).unwrap();
        assert_eq!(cluster(&state).desired.read_only_in_epoch, None);
    }

    #[test]
    fn an_upgraded_group_gets_its_id_without_a_change_of_a_cluster() {
        let mut state = state(1, Durability::Async);
        let generation = cluster(&state).generation;
        apply(&mut state, 0, Change::RaiseLevel { level: 8, defaults: Vec::new(), asynchronous: Vec::new() });
        assert!(state.group_id.is_some());
        assert_eq!(cluster(&state).generation, generation);
    }

    #[test]
    fn a_promoted_primary_is_recorded_as_writable_before_its_start_is() {
        let state = state(FEATURE_LEVEL, Durability::Async);
        assert!(cluster(&state).starts.servers.is_empty());
        let run = promoted_run(cluster(&state));
        assert_eq!((run.started_at_s, run.mode), (0, WriteMode::Writable));
    }

    #[test]
    fn an_old_log_switches_the_failover_of_stalled_commits_off_unless_its_group_was_new() {
        for (level, age_ms, enabled) in [(1, 100, true), (1, 86_400_000, false), (7, 100, false)] {
            let mut state = state(level, Durability::Async);
            let first =
                Change::Note { kind: EventKind::Group, cluster: None, server: None, text: "t".into() };
            apply(&mut state, 1_000, first);
            apply(
                &mut state,
                1_000 + age_ms,
                Change::RaiseLevel { level: 8, defaults: Vec::new(), asynchronous: Vec::new() },
            );
            assert_eq!(
                state.policy.failover_stalled_commits_ms > 0,
                enabled,
                "level {level}, {age_ms} ms old"
            );
        }
    }
}
