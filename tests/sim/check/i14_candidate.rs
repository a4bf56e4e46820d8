//! The chosen candidate is eligible. It is in service, has one source, is not excluded by policy, and
//! has no errant row unless an operator has waived `loss`. No other replica that was reached has
//! received more.

use std::collections::BTreeMap;

use quorate_core::{
    replicated::{
        Change, Ending, Recovery, RecoveryKind,
        recovery::{Decision, Waiver},
    },
    step::{Action, StepEnd},
    structure::MemberState,
};
use quorate_model::{address::Address, gtid::GtidSet, policy::PromotionRule, server::ServerId};

use super::{
    Check,
    account::{applied_change, applied_command},
    i16_relay_log::executed_or_received,
    p20_exact::local_by_position,
};
use crate::{
    fleet::{ServerNo, log::Txn},
    trace::Event,
    world::World,
};

#[derive(Default)]
pub struct Candidate {
    /// Start time of each recovery. The product cannot see a write that arrives after it has read the
    /// server's GTID set.
    started: BTreeMap<u64, u64>,
    /// When the recovery's current owner saw each replica's receiver stopped, by recovery and server.
    stopped: BTreeMap<(u64, ServerId), u64>,
    /// When each server was last published as the primary. From then on its errant transactions replicate to
    /// the others.
    published: BTreeMap<ServerNo, u64>,
    /// By recovery, a wrong choice that only the candidate's drain can reveal. It must not reach the point of no return.
    unrevealed: BTreeMap<u64, String>,
}

impl Check for Candidate {
    fn id(&self) -> &'static str {
        "I14 the candidate may be promoted"
    }

    fn on_event(&mut self, at: u64, event: &Event, world: &World) -> Result<(), String> {
        if let Event::StepEnded { step, permit, end: StepEnd::Done(_), .. } = event
            && let (Action::StopReceiver { .. }, Ok(recovery)) = (&step.action, permit.recovery.parse())
        {
            self.stopped.insert((recovery, step.target.server.clone()), at);
        }
        if let Some((Change::StartRecovery(_), id)) = applied_change(event) {
            self.started.entry(id).or_insert(at);
        }
        if let Some((Change::TakeOver { recovery, .. }, _)) = applied_change(event) {
            // A new owner does not know what its predecessor read.
            self.stopped.retain(|(id, _), _| id != recovery);
        }
        if let (Some((Change::Publish { .. }, _)), Some(primary)) = (applied_change(event), world.primary()) {
            self.published.insert(primary, at);
        }
        let Some((_, command, _)) = applied_command(event) else { return Ok(()) };
        if let Change::RecordIntent { recovery, .. } = &command.change {
            return self.unrevealed.remove(recovery).map_or(Ok(()), Err);
        }
        let (Change::DecidePromotion { recovery, decision }
        | Change::NextCandidate { recovery, decision, .. }) = &command.change
        else {
            return Ok(());
        };
        // The commit may be late, and the decision cannot depend on anything observed after it was proposed.
        let proposed =
            world.proposed.get(&(command.node, command.term, command.at_ms)).copied().unwrap_or(at);
        let state = &world.group.state;
        let Some(record) = state.recoveries.get(recovery) else { return Ok(()) };
        let candidate = &decision.candidate;
        let violation = |why: &str| Err(format!("recovery {recovery} chose {}, {why}", candidate.address));
        let Some((_, member)) = state.find_server(&candidate.server.0).ok() else {
            return violation("which is not a member");
        };
        // A promotion that has failed under the same primary may be resumed.
        let resumed = state.recoveries.values().find(|earlier| {
            member.state == MemberState::Replaced
                && (earlier.epoch, earlier.ending) == (record.epoch, Some(Ending::Failed))
                && earlier.decision.as_ref().is_some_and(|failed| failed.candidate == *candidate)
        });
        if member.state != MemberState::Normal && resumed.is_none() || member.channels > 1 {
            return violation("which is not in service with one source");
        }
        if state.rule_of(&candidate.server) == PromotionRule::MustNot {
            return violation("which policy rules out");
        }
        let started = self.started.get(resumed.map_or(recovery, |failed| &failed.id)).copied().unwrap_or(at);
        let server_no = world.server_at(&candidate.address);
        let written = server_no.and_then(|server_no| world.errant.get(&server_no));
        let published = server_no.and_then(|server_no| self.published.get(&server_no));
        let is_errant = written.is_some_and(|written| *written < started && published <= Some(written));
        self.unrevealed.remove(recovery);
        let Some(server_no) = server_no else { return Ok(()) };
        if is_errant
            && !record.waived.contains(&Waiver::Loss)
            && has_row_of_its_own(world, server_no, started)
        {
            return violation("which holds an errant row");
        }
        let better = self.find_replica_ahead(world, (record, proposed), decision, server_no);
        let Some(better) = better.filter(|_| record.kind != RecoveryKind::Switchover) else { return Ok(()) };
        let why = format!("and {better} received all that it did, and more");
        let needs_drain = state.member_at(&better).is_some_and(|(_, other)| other.source != member.source);
        if needs_drain && decision.special.by_position.is_some() {
            self.unrevealed.extend(violation(&why).err().map(|text| (*recovery, text)));
            return Ok(());
        }
        violation(&why)
    }
}

/// Returns whether GTIDs show a row that a server wrote as a replica before `before_ms`, and that the primary lacks.
fn has_row_of_its_own(world: &World, server_no: ServerNo, before_ms: u64) -> bool {
    let server = world.fleet.server(server_no);
    let is_shared = |txn: &Txn| {
        world.primary().is_some_and(|primary| executed_or_received(world, primary).contains(&txn.gtid))
    };
    let mut logged = server.log.entries().iter().filter(|entry| entry.logged).map(|entry| &*entry.txn);
    server.spec.has_gtids()
        && logged.any(|txn| {
            txn.is_local && txn.server_id == server.spec.server_id && txn.at_ms < before_ms && !is_shared(txn)
        })
}

impl Candidate {
    /// Returns another stopped, eligible replica that has strictly more transactions than the candidate.
    fn find_replica_ahead(
        &self,
        world: &World,
        (record, proposed): (&Recovery, u64),
        decision: &Decision,
        candidate: ServerNo,
    ) -> Option<Address> {
        if world.impostors.since(candidate).is_some() {
            // A different server has taken over the address since it was read (P11).
            return None;
        }
        let restarted = |stopped: &u64| world.fleet.server(candidate).started_ms > *stopped;
        let candidate_stopped_at = self.stopped.get(&(record.id, decision.candidate.server.clone()));
        if candidate_stopped_at.is_some_and(restarted) {
            // The product cannot know what the restart lost. It checks the required GTID set before making
            // the candidate writable.
            return None;
        }
        // Include the transactions that the candidate will fetch from a donor. `p5_barriers` checks that it
        // has them before it becomes writable.
        let mut gtids = executed_or_received(world, candidate);
        decision.catch_up().into_iter().for_each(|catch_up| gtids.merge(&catch_up.missing));
        let donor = decision.special.by_position.as_ref().and_then(|found| found.donor.as_ref());
        let donor = donor.and_then(|donor| world.server_at(&donor.target.address));
        donor.into_iter().for_each(|donor| gtids.merge(&executed_or_received(world, donor)));
        let gtids = gtids.subtract(&local_by_position(world));
        // Nothing shows whether a candidate without GTIDs took writes before its promotion failed.
        let is_resumed = (world.group.state.find_server(&decision.candidate.server.0))
            .is_ok_and(|(_, member)| member.state == MemberState::Replaced);
        let may_lose = record.semi_sync.is_none() && world.group.state.policy.allow_known_loss;
        if is_resumed && may_lose && !world.fleet.server(candidate).spec.has_gtids() {
            return None;
        }
        // Without GTIDs, nothing relates the replicas of two sources.
        let source_of = |server: &ServerId| {
            let (_, member) = world.group.state.find_server(&server.0).ok()?;
            member.source.clone()
        };
        // Nor does anything show whether a restart has shortened the earlier of two files.
        let file_of = |server: &ServerId| {
            let (_, member) = world.group.state.find_server(&server.0).ok()?;
            let channel = world.fleet.server(world.server_at(&member.address)?).channels.first()?;
            Some(channel.positions.as_ref()?.read.0)
        };
        let may_be_shortened = world.server_at(&record.old_primary.address).is_some_and(|old| {
            world.restarted.contains(&old) && world.fleet.server(old).spec.sync_binlog != 1
        });
        // By position, the replica of another source is of use only as a candidate.
        let is_usable = |server: &ServerId| {
            decision.special.by_position.is_none()
                || world.group.state.rule_of(server) != PromotionRule::MustNot
        };
        let is_comparable = |server: &ServerId| {
            world.fleet.server(candidate).spec.has_gtids()
                && (is_usable(server) || source_of(server) == source_of(&decision.candidate.server))
                || source_of(server) == source_of(&decision.candidate.server)
                    && !(may_be_shortened
                        && file_of(server)
                            .zip(file_of(&decision.candidate.server))
                            .is_some_and(|(other, own)| other != own && other <= own + 1))
        };
        self.find_other_replica(world, (record, proposed), decision, |server, other_gtids| {
            is_comparable(server) && other_gtids.contains(&gtids) && !gtids.contains(other_gtids)
        })
    }

    /// Returns the first stopped, eligible replica whose GTID set satisfies `wanted`.
    fn find_other_replica(
        &self,
        world: &World,
        (record, proposed): (&Recovery, u64),
        decision: &Decision,
        wanted: impl Fn(&ServerId, &GtidSet) -> bool,
    ) -> Option<Address> {
        let was_passed_over = |server: &ServerId| {
            record.passed_over.iter().any(|was_passed_over| &was_passed_over.server == server)
        };
        let stopped_at = |server: &ServerId| self.stopped.get(&(record.id, server.clone()));
        let stopped = |server: &ServerId| stopped_at(server).is_some_and(|at| *at <= proposed);
        let others = decision.siblings.iter().map(|sibling| &sibling.target);
        // A donor whose catch-up was abandoned may be dead.
        let failed = |server: &ServerId| {
            decision.special.catch_ups.iter().any(|c| c.abandoned.is_some() && &c.donor.server == server)
        };
        let mut others = others.filter(|other| {
            stopped(&other.server) && !was_passed_over(&other.server) && !failed(&other.server)
        });
        // An abandoned candidate may have restarted writable or been written on, and have sent errant writes to its ackers.
        let without_errant = |gtids: GtidSet| {
            let recoveries = world.group.state.recoveries.values();
            let cancelled = recoveries
                .filter(|it| (it.epoch, it.ending) == (record.epoch, Some(Ending::Cancelled)))
                .filter_map(|it| Some(&it.decision.as_ref()?.candidate))
                .filter(|it| world.server_at(&it.address).is_some_and(|no| world.errant.contains_key(&no)));
            let abandoned = (record.passed_over.iter().map(|it| &it.server))
                .chain(cancelled.map(|it| &it.server))
                .filter_map(|server| world.group.state.find_server(&server.0).ok());
            abandoned.fold(gtids.subtract(&local_by_position(world)), |rest, (_, member)| {
                rest.subtract(&rest.written_by(&member.identity).subtract(&decision.must_hold))
            })
        };
        let better = others.find(|other| {
            let Some(server_no) = world.server_at(&other.address) else { return false };
            let applier_healthy =
                world.fleet.server(server_no).channels.iter().all(|channel| channel.applier_error.is_none());
            let sources =
                world.fleet.server(server_no).channels.iter().map(|channel| &channel.options.source);
            let mut sources = sources
                .filter(|source| **source != record.old_primary.address)
                .filter_map(|it| world.server_at(it));
            let has_errant_of_source = sources.any(|source| {
                let written = executed_or_received(world, server_no)
                    .written_by(&world.fleet.server(source).spec.identity());
                world.errant.contains_key(&source) && !decision.must_hold.contains(&written)
            });
            // A server that starts writable may take errant writes from clients.
            let server = world.fleet.server(server_no);
            let own = executed_or_received(world, server_no).written_by(&server.spec.identity());
            let is_changed_by_restart = world.restarted.contains(&server_no)
                && (stopped_at(&other.server) < Some(&server.started_ms)
                    || !decision.must_hold.contains(&own));
            applier_healthy
                && !has_errant_of_source
                && !world.errant.contains_key(&server_no)
                && !is_changed_by_restart
                && wanted(&other.server, &without_errant(executed_or_received(world, server_no)))
        });
        better.map(|other| other.address.clone())
    }
}
