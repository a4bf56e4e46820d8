//! Applies the commands that start, advance, roll back and finish an operation.

mod conflicts;

use super::{Applied, Context, members::unknown};
use crate::replicated::audit::EventSubject;
use crate::{
    agreement::majority,
    migrate::ApplyRule,
    refusal::{EPOCH, Refusal},
    replicated::{
        audit::EventKind,
        command::StartOperation,
        index::RecordKind,
        operation::{Agreement, Job, JobKind, Operation, OperationStatus},
        recovery::{Revoked, StepRecord},
        state::State,
    },
    step::ServerCommand,
    structure::{Cluster, Durability},
};
use quorate_model::server::{ClusterId, ServerId};

/// The maximum number of jobs in one operation.
const JOBS_MAX: usize = 2_000;
/// The maximum number of step records that are kept for one operation.
const STEPS_KEPT: usize = 4_000;

/// The reason in `Durability::Unprotected` during an operation. It is part of the state's hash, so it cannot be reworded.
const SWITCHING_SEMI_SYNC: &str = "semi-sync is being switched on or off";

impl State {
    pub(super) fn start_operation(
        &mut self,
        context: &mut Context<'_>,
        start: &StartOperation,
    ) -> Result<Applied, Refusal> {
        let cluster =
            self.clusters.get(&start.cluster).ok_or_else(|| unknown("cluster", &start.cluster.0))?;
        if let Some(recovery_id) = cluster.active_recovery {
            return Err(Refusal::RecoveryLockHeld { what: "recovery".into(), id: recovery_id });
        }
        if cluster.epoch != start.epoch {
            let (then, now) = (start.epoch, cluster.epoch);
            return Err(Refusal::Outdated { what: EPOCH.into(), then, now });
        }
        let operation = Operation {
            id: context.index,
            cluster: start.cluster.clone(),
            description: start.description.clone(),
            stages: start.stages.clone(),
            through: start.through.clone(),
            drained: start.drained.clone(),
            each: start.each,
            agreed: start.agreed.clone(),
            across_datacenters: start.across_datacenters,
            stage: 0,
            status: OperationStatus::Running,
            by: context.command.by.clone(),
            owner: (context.command.node, context.command.term),
            steps: Vec::new(),
            started_ms: self.log_time_ms,
            started_wall_ms: context.command.wall_ms,
            ended_ms: None,
        };
        self.check_jobs(cluster, &operation)?;
        self.check_locks(cluster, &operation)?;
        let agreed = start.agreed.iter().map(|agreed| self.check_agreement(cluster, agreed));
        let agreed = agreed.collect::<Result<String, Refusal>>()?;
        let (id, cluster_id) = (operation.id, operation.cluster.clone());
        let text = format!("operation {id} started: {}{agreed}", operation.description);
        self.operations.insert(id, operation);
        self.indexes.add(RecordKind::Operation, &cluster_id, id);
        self.audit(context, EventKind::OperationStarted, Some(&cluster_id), None, None, text);
        self.set_event_subject(EventSubject::Operation(id));
        let durability =
            self.durability_during_operations(&cluster_id, self.clusters[&cluster_id].durability.clone());
        self.set_durability(context, &cluster_id, &durability)?;
        Ok(Applied { id: Some(id), ..Applied::default() })
    }

    /// Checks that a majority of the voters saw the problem (P2). Returns a description to append to the
    /// event text.
    fn check_agreement(&self, cluster: &Cluster, agreed: &Agreement) -> Result<String, Refusal> {
        let Agreement { code, subject, nodes } = agreed;
        let member = cluster.members.get(subject).ok_or_else(|| unknown("server", &subject.0))?;
        let (saw, others): (Vec<u64>, Vec<u64>) = self.voters.keys().partition(|node| nodes.contains(node));
        let need = majority(self.voters.len());
        if saw.len() < need {
            let missing = others.into_iter().map(|node| (node, format!("does not see {code}"))).collect();
            let (have, voters) = (saw.len() as u32, self.voters.len() as u32);
            return Err(Refusal::NoMajority { have, need: need as u32, voters, missing });
        }
        let saw: Vec<String> = saw.iter().map(u64::to_string).collect();
        Ok(format!("; {code} on {}, seen by nodes {}", member.address, saw.join(", ")))
    }

    fn check_jobs(&self, cluster: &Cluster, operation: &Operation) -> Result<(), Refusal> {
        let jobs = operation.stages.iter().map(Vec::len).sum::<usize>();
        if !(1..=JOBS_MAX).contains(&jobs) || operation.stages.iter().any(Vec::is_empty) {
            return Err(Refusal::Invalid(format!(
                "an operation must have 1 to {JOBS_MAX} jobs, but this one has {jobs}"
            )));
        }
        for job in operation.stages.iter().flatten() {
            let others = job.source().into_iter();
            for server in others.chain([&job.server]) {
                let member = cluster.members.get(server).ok_or_else(|| unknown("server", &server.0))?;
                if let Some(task) = self.rejoin_task_of(server) {
                    let (server, by) = (member.address.to_string(), format!("rejoin task {}", task.id));
                    return Err(Refusal::Held { server, by });
                }
            }
            if cluster.primary.as_ref() == Some(&job.server) && job.source().is_some() {
                return Err(Refusal::Invalid(
                    "the primary cannot be made a replica; switch over first".into(),
                ));
            }
        }
        self.check_conflicts(cluster, operation)
    }

    /// Records finished jobs. `stage` is the number of stages that are complete.
    pub(super) fn advance_operation(
        &mut self,
        context: &mut Context<'_>,
        id: u64,
        stage: usize,
        steps: &[StepRecord],
    ) -> Result<Applied, Refusal> {
        let operation = self.active_operation_mut(context, id)?;
        let is_next = stage == operation.stage || stage == operation.stage + 1;
        if is_next && operation.status == OperationStatus::Running && stage <= operation.stages.len() {
            operation.stage = stage;
        }
        append_steps(operation, steps);
        Ok(Applied { id: Some(id), ..Applied::default() })
    }

    /// Aborts an operation. From now on every leader only rolls it back.
    pub(super) fn undo_operation(
        &mut self,
        context: &mut Context<'_>,
        id: u64,
        why: &str,
        steps: &[StepRecord],
    ) -> Result<Applied, Refusal> {
        let operation = self.active_operation_mut(context, id)?;
        append_steps(operation, steps);
        if operation.status == OperationStatus::Running {
            operation.status = OperationStatus::Undoing { why: why.to_owned() };
            let (cluster, text) =
                (operation.cluster.clone(), format!("operation {id} is being rolled back: {why}"));
            self.audit(context, EventKind::OperationUndoing, Some(&cluster), None, None, text);
            self.set_event_subject(EventSubject::Operation(id));
        }
        Ok(Applied { id: Some(id), ..Applied::default() })
    }

    /// Ends an operation. `left` lists the servers that could not be changed or rolled back.
    pub(super) fn finish_operation(
        &mut self,
        context: &mut Context<'_>,
        id: u64,
        left: &[(ServerId, String)],
        steps: &[StepRecord],
    ) -> Result<Applied, Refusal> {
        let now_ms = self.log_time_ms;
        let operation = self.active_operation(context, id)?;
        let was_undone = operation.status != OperationStatus::Running;
        let status = match operation.status.clone() {
            OperationStatus::Running if operation.stage == operation.stages.len() && left.is_empty() => {
                OperationStatus::Done
            }
            OperationStatus::Running if operation.stage == operation.stages.len() && operation.each => {
                OperationStatus::Unfinished {
                    why: "not every server could be moved".into(),
                    left: left.to_vec(),
                }
            }
            OperationStatus::Undoing { why } if left.is_empty() => OperationStatus::Undone { why },
            OperationStatus::Undoing { why } => OperationStatus::Unfinished { why, left: left.to_vec() },
            _ => return Err(Refusal::Invalid(format!("operation {id} still has unfinished jobs"))),
        };
        let operation = self.active_operation_mut(context, id)?;
        operation.status = status;
        append_steps(operation, steps);
        operation.ended_ms = Some(now_ms);
        let operation = operation.clone();
        if !was_undone {
            self.record_new_sources(&operation, left);
        }
        self.adopt_operation_result(&operation);
        let text = self.end_text(&operation);
        self.audit(context, EventKind::OperationEnded, Some(&operation.cluster), None, None, text);
        self.set_event_subject(EventSubject::Operation(id));
        Ok(Applied { id: Some(id), ..Applied::default() })
    }

    fn end_text(&self, operation: &Operation) -> String {
        let (id, description) = (operation.id, &operation.description);
        match &operation.status {
            OperationStatus::Unfinished { why, left } => {
                let members = self.clusters.get(&operation.cluster).map(|cluster| &cluster.members);
                let name = |server: &ServerId| {
                    let member = members.and_then(|members| members.get(server));
                    member.map_or_else(|| server.0.clone(), |member| member.address.to_string())
                };
                let left: Vec<String> =
                    left.iter().map(|(s, state)| format!("{}: {state}", name(s))).collect();
                match operation.each && operation.stage == operation.stages.len() {
                    true => {
                        format!("operation {id} ({description}) finished except for {}", left.join("; "))
                    }
                    false => format!(
                        "operation {id} ({description}) was aborted ({why}); not rolled back: {}",
                        left.join("; ")
                    ),
                }
            }
            OperationStatus::Undone { why } => {
                format!("operation {id} ({description}) was rolled back: {why}")
            }
            _ => format!("operation {id} finished: {description}"),
        }
    }

    /// Records the new source of each server that the operation moved.
    fn record_new_sources(&mut self, operation: &Operation, left: &[(ServerId, String)]) {
        let Some(cluster) = self.clusters.get_mut(&operation.cluster) else { return };
        let mut changed = false;
        let moved = |job: &&Job| left.iter().all(|(server, _)| *server != job.server);
        for Job { server, kind } in operation.stages.iter().flatten().filter(moved) {
            let (channel, source) = match kind {
                JobKind::Follow { channel, to, .. } => (channel, Some(to.clone())),
                JobKind::Leave { channel, .. } => (channel, None),
                JobKind::Tend { .. } => continue,
            };
            let Some(member) = cluster.members.get_mut(server) else { continue };
            let channels = if source.is_some() { member.channels.max(1) } else { 0 };
            if (&member.source, &member.channel, member.channels) != (&source, channel, channels) {
                (member.source, member.channel, member.channels) = (source, channel.clone(), channels);
                changed = true;
            }
        }
        cluster.generation += u64::from(changed);
    }

    /// Aborts the cluster's operations because the recovery `recovery_id` has started.
    ///
    /// A server that was being moved to or from the primary may have acknowledged writes that no other server
    /// has. It is therefore added to the replicas that the recovery stops and reads (P6).
    pub(super) fn interrupt_operations(
        &mut self,
        context: &mut Context<'_>,
        cluster: &ClusterId,
        recovery_id: u64,
    ) {
        let (mut texts, mut revoked) = (Vec::new(), Vec::new());
        let old_primary =
            self.recoveries.get(&recovery_id).map(|recovery| recovery.old_primary.server.clone());
        for id in self.active_operations(cluster).map(|operation| operation.id).collect::<Vec<_>>() {
            let Some(operation) = self.operations.get_mut(&id) else { continue };
            let description = operation.description.clone();
            if operation.status == OperationStatus::Running {
                operation.status =
                    OperationStatus::Undoing { why: format!("interrupted by recovery {recovery_id}") };
            }
            texts.push((id, format!(
                "operation {id} ({description}) was interrupted and will be rolled back after the recovery"
            )));
            let jobs = operation.stages.iter().flatten();
            let of_primary =
                jobs.filter(|job| old_primary.as_ref().is_some_and(|old| job.involves_source(old)));
            revoked.extend(of_primary.map(|job| job.server.clone()));
        }
        for (id, text) in texts {
            self.audit(context, EventKind::OperationUndoing, Some(cluster), None, Some(recovery_id), text);
            self.set_event_subject(EventSubject::Operation(id));
        }
        let (Some(cluster), Some(recovery)) =
            (self.clusters.get(cluster), self.recoveries.get_mut(&recovery_id))
        else {
            return;
        };
        for member in revoked.iter().filter_map(|server| cluster.members.get(server)) {
            let is_listed = recovery.revoked.iter().any(|listed| listed.target.server == member.server);
            if !is_listed && member.is_in_service() && member.channels <= 1 {
                recovery.revoked.push(Revoked { target: member.target(), channel: member.channel.clone() });
            }
        }
    }

    /// Adjusts `durability` for the cluster's active operations (P6). A server that is being pointed at the
    /// primary is recorded as a semi-sync replica before it can acknowledge. If an operation lowers the
    /// number of acknowledgements, the lower number is recorded first.
    pub(super) fn durability_during_operations(
        &self,
        cluster: &ClusterId,
        durability: Durability,
    ) -> Durability {
        let Some(primary) = self.clusters.get(cluster).and_then(|c| c.primary.as_ref()) else {
            return durability;
        };
        let jobs = || self.active_operations(cluster).flat_map(|operation| operation.stages.iter().flatten());
        let acknowledges = |job: &Job| {
            let on = |command: &ServerCommand| matches!(command, ServerCommand::Acknowledge { on: true, .. });
            let JobKind::Tend { command, back: rollback } = &job.kind else { return false };
            ApplyRule::AckersRecordedFirst.holds_at(self.feature_level)
                && (on(command) || rollback.as_ref().is_some_and(on))
        };
        let new_ackers = jobs().filter(|job| job.involves_source(primary) || acknowledges(job));
        let new_ackers = new_ackers.map(|job| job.server.clone());
        let required_acks = |command: &ServerCommand| match command {
            ServerCommand::WaitForAcks { acks } => Some(*acks),
            _ => None,
        };
        // A rollback can restore the previous value at any time, so both values count.
        let fewest = jobs().filter_map(|job| match &job.kind {
            JobKind::Tend { command, back: rollback } => {
                required_acks(command).into_iter().chain(rollback.as_ref().and_then(required_acks)).min()
            }
            _ => None,
        });
        match (durability.with_ackers(new_ackers), fewest.min()) {
            (Durability::SemiSync { .. }, Some(0)) => {
                Durability::Unprotected { why: SWITCHING_SEMI_SYNC.into() }
            }
            (Durability::SemiSync { acks, ackers }, Some(fewest)) => {
                Durability::SemiSync { acks: acks.min(fewest), ackers }
            }
            (durability, _) => durability,
        }
    }

    fn active_operation_mut(&mut self, context: &Context<'_>, id: u64) -> Result<&mut Operation, Refusal> {
        self.active_operation(context, id)?;
        let operation = self.operations.get_mut(&id).ok_or_else(|| unknown("operation", &id.to_string()))?;
        operation.owner = (context.command.node, context.command.term);
        Ok(operation)
    }

    fn active_operation(&self, context: &Context<'_>, id: u64) -> Result<&Operation, Refusal> {
        match self.operations.get(&id) {
            None => Err(unknown("operation", &id.to_string())),
            Some(operation) if operation.status.ended() => Err(Refusal::Invalid(format!(
                "operation {id} has already ended: {}",
                operation.status.name()
            ))),
            Some(operation) if operation.owner.1 > context.command.term => {
                Err(Refusal::Invalid(format!("operation {id} belongs to the leader of a newer term")))
            }
            Some(operation) => Ok(operation),
        }
    }
}

fn append_steps(operation: &mut Operation, steps: &[StepRecord]) {
    let room = STEPS_KEPT.saturating_sub(operation.steps.len());
    operation.steps.extend(steps.iter().take(room).cloned());
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::{
        analysis::Code,
        replicated::{Change, Command, Outcome, Recovery},
        samples,
    };
    use quorate_model::server::Flavor;

    /// Returns a state with cluster `c`: primary 1 and four direct replicas.
    fn state() -> State {
        let cluster = samples::cluster(Flavor::MySql, 5);
        State { clusters: [(cluster.id.clone(), cluster)].into(), ..samples::state() }
    }

    fn apply(state: &mut State, index: u64, change: Change) -> Outcome {
        let command =
            Command { at_ms: index, wall_ms: 0, node: 1, term: 1, by: "t".into(), request_id: None, change };
        state.apply_entry(index, &command)
    }

    /// Returns the command that moves `server` below `to`, which replicates through `through`.
    fn start(server: u32, to: u32, through: &[u32]) -> Change {
        let kind =
            JobKind::Follow { channel: String::new(), from: Some(samples::id(1)), to: samples::id(to) };
        Change::StartOperation(Box::new(StartOperation {
            cluster: ClusterId("c".into()),
            epoch: 1,
            description: format!("move {server}"),
            stages: vec![vec![Job { server: samples::id(server), kind }]],
            through: through.iter().map(|n| samples::id(*n)).collect(),
            drained: BTreeSet::new(),
            each: false,
            agreed: Vec::new(),
            across_datacenters: None,
        }))
    }

    fn is_done(outcome: &Outcome) -> bool {
        matches!(outcome, Outcome::Done { .. })
    }

    #[test]
    fn a_move_does_not_delay_the_repair_of_a_restarted_primary() {
        let writable = || ServerCommand::ReadOnly { on: false };
        for (feature_level, server, command, each, starts) in [
            (10, 1, writable(), true, true),
            (9, 1, writable(), true, false),
            (10, 1, writable(), false, false),
            (10, 2, writable(), true, false),
            (10, 1, ServerCommand::WaitForAcks { acks: 1 }, true, false),
        ] {
            let mut state = State { feature_level, ..state() };
            assert!(is_done(&apply(&mut state, 1, start(3, 2, &[1, 2]))));
            let Change::StartOperation(mut repair) = start(server, 2, &[]) else { unreachable!() };
            (repair.stages[0][0].kind, repair.each) = (JobKind::Tend { command, back: None }, each);
            let repair = Change::StartOperation(repair);
            assert_eq!(is_done(&apply(&mut state, 2, repair.clone())), starts, "{feature_level} {repair:?}");
            assert!(!is_done(&apply(&mut state, 3, repair)), "only one operation may change the primary");
        }
    }

    fn status_name(state: &State, id: u64) -> &'static str {
        state.operations[&id].status.name()
    }

    #[test]
    fn operations_run_in_parallel_unless_they_conflict() {
        let mut state = state();
        assert!(is_done(&apply(&mut state, 10, start(3, 2, &[1, 2]))));
        assert!(
            is_done(&apply(&mut state, 11, start(4, 2, &[1, 2]))),
            "different servers may move below the same source"
        );
        for (index, server, to) in [(12, 3, 5), (13, 2, 5)] {
            match apply(&mut state, index, start(server, to, &[1, to])) {
                Outcome::Refused(Refusal::Held { by, .. }) => assert!(by.starts_with("operation 1"), "{by}"),
                other => panic!("{server}: {other:?}"),
            }
        }
    }

    #[test]
    fn a_repair_needs_a_majority_of_the_voters_and_names_it() {
        for (nodes, started) in [(vec![1], false), (vec![1, 9], false), (vec![1, 3], true)] {
            let voters = (1..=3).map(|node| (node, String::new())).collect();
            let mut state = State { voters, ..state() };
            let Change::StartOperation(mut repair) = start(3, 2, &[]) else {
                panic!("expected StartOperation")
            };
            let (code, subject) = (Code::DeadIntermediateSource, samples::id(4));
            repair.agreed = vec![Agreement { code, subject, nodes: nodes.iter().copied().collect() }];
            let change = Change::StartOperation(repair);
            assert_eq!(is_done(&apply(&mut state, 10, change)), started, "{nodes:?}");
            let expected = "DeadIntermediateSource on db4:3306, seen by nodes 1, 3";
            assert_eq!(state.audit.iter().any(|entry| entry.text.ends_with(expected)), started);
        }
    }

    #[test]
    fn an_operation_finishes_after_its_last_stage_and_updates_the_topology() {
        let mut state = state();
        apply(&mut state, 10, start(3, 2, &[1, 2]));
        let finish = || Change::FinishOperation { operation: 10, left: vec![], steps: vec![] };
        assert!(!is_done(&apply(&mut state, 11, finish())));
        apply(&mut state, 12, Change::AdvanceOperation { operation: 10, stage: 1, steps: vec![] });
        assert!(is_done(&apply(&mut state, 13, finish())));
        assert_eq!(status_name(&state, 10), "done");
        let cluster = &state.clusters[&ClusterId("c".into())];
        assert_eq!(
            (cluster.members[&samples::id(3)].source.clone(), cluster.generation),
            (Some(samples::id(2)), 2)
        );
        assert!(!is_done(&apply(&mut state, 14, finish())), "an operation ends only once");
    }

    #[test]
    fn an_aborted_operation_names_the_servers_that_were_not_rolled_back() {
        for (left, name) in [(vec![], "undone"), (vec![(samples::id(3), "gone".to_owned())], "unfinished")] {
            let mut state = state();
            apply(&mut state, 10, start(3, 2, &[1, 2]));
            let why = "it refused".to_owned();
            apply(&mut state, 11, Change::UndoOperation { operation: 10, why, steps: vec![] });
            assert!(is_done(&apply(
                &mut state,
                12,
                Change::FinishOperation { operation: 10, left, steps: vec![] }
            )));
            assert_eq!(status_name(&state, 10), name);
            let text = &state.audit.back().unwrap().text;
            assert!(
                text.contains("it refused") && (name == "undone" || text.contains("db3:3306: gone")),
                "{text}"
            );
        }
    }

    /// Otherwise the recorded topology would show moves that never happened.
    #[test]
    fn a_rollback_of_independent_jobs_leaves_the_topology_unchanged() {
        let mut state = state();
        let Change::StartOperation(mut operation) = start(3, 2, &[1, 2]) else {
            panic!("expected StartOperation")
        };
        operation.each = true;
        apply(&mut state, 10, Change::StartOperation(operation));
        let why = "interrupted by recovery 11".to_owned();
        apply(&mut state, 11, Change::UndoOperation { operation: 10, why, steps: vec![] });
        apply(&mut state, 12, Change::FinishOperation { operation: 10, left: vec![], steps: vec![] });
        assert_eq!(status_name(&state, 10), "undone");
        let cluster = &state.clusters[&ClusterId("c".into())];
        assert_eq!(cluster.members[&samples::id(3)].source, Some(samples::id(1)));
    }

    #[test]
    fn a_replica_moved_below_the_primary_is_recorded_before_it_can_acknowledge() {
        let mut state = state();
        let semi = |ackers: &[u32]| Durability::SemiSync {
            acks: 1,
            ackers: ackers.iter().map(|n| samples::id(*n)).collect(),
        };
        let id = ClusterId("c".into());
        state.clusters.get_mut(&id).unwrap().durability = semi(&[2]);
        apply(&mut state, 10, start(4, 1, &[1]));
        assert_eq!(state.clusters[&id].durability, semi(&[2, 4]));
        // An observation made during the operation must not remove the replica from the list.
        apply(&mut state, 11, Change::SetDurability { cluster: id.clone(), durability: semi(&[2]) });
        assert_eq!(state.clusters[&id].durability, semi(&[2, 4]));
    }

    #[test]
    fn a_failover_interrupts_an_operation_and_stops_the_replicas_it_was_moving() {
        let mut state = state();
        let id = ClusterId("c".into());
        let members = &mut state.clusters.get_mut(&id).unwrap().members;
        members.get_mut(&samples::id(4)).unwrap().source = Some(samples::id(2));
        apply(&mut state, 10, start(4, 1, &[1]));
        let recovery = Recovery { id: 11, ..samples::recovery(Flavor::MySql) };
        state.recoveries.insert(11, recovery);
        let change = Change::Tick;
        let command =
            Command { at_ms: 11, wall_ms: 0, node: 1, term: 1, by: "t".into(), request_id: None, change };
        state.interrupt_operations(&mut Context { index: 11, command: &command, part: 0 }, &id, 11);
        assert_eq!(status_name(&state, 10), "undoing");
        let revoked: Vec<&ServerId> =
            state.recoveries[&11].revoked.iter().map(|r| &r.target.server).collect();
        assert_eq!(revoked, [&samples::id(4)], "the replica may have writes that no other server has");
    }

    #[test]
    fn durability_is_lowered_before_semi_sync_is_weakened() {
        let mut state = state();
        let id = ClusterId("c".into());
        let ackers = vec![samples::id(2), samples::id(3)];
        for (acks, expected) in [(1, "a commit waits for 1 of 2"), (0, "unprotected")] {
            let before = Durability::SemiSync { acks: 2, ackers: ackers.clone() };
            state.clusters.get_mut(&id).unwrap().durability = before;
            state.operations.clear();
            let kind = JobKind::Tend {
                command: ServerCommand::WaitForAcks { acks },
                back: Some(ServerCommand::WaitForAcks { acks: 2 }),
            };
            let Change::StartOperation(mut start) = start(3, 2, &[]) else {
                panic!("expected StartOperation")
            };
            start.stages = vec![vec![Job { server: samples::id(1), kind }]];
            assert!(is_done(&apply(&mut state, 20 + u64::from(acks), Change::StartOperation(start))));
            let now = state.clusters[&id].durability.to_string();
            assert!(now.contains(expected), "{now}");
        }
    }
}
