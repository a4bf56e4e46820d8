//! The stages of a reseed after the copy: the copy is checked, replicates from the current primary, catches up
//! and returns to service. The recipient acknowledges no commit until then.

use super::{Decision, NextAction, ReseedMachine, ReseedStep, Turn, ensure_fenced, fail, has_reached, wait};
use crate::{
    plan::{arrange::rules, durability, rejoin::FATAL_SOURCE_ERRORS, torn_binlog},
    replicated::reseed::{ReseedEnding, ReseedUpdate},
    step::{Action, ServerCommand, SourceOptions},
    structure::Member,
};
use quorate_model::{
    facts::{Channel, Receiver, ServerFacts},
    gtid::GtidSet,
    server::Flavor,
};

/// The recipient has caught up when it reaches a position that the primary had at most this long ago.
const CAUGHT_UP_MS: u64 = 5_000;
/// How often a recipient is pointed again at one tear. A step can fail before it has restarted the receiver.
const TEAR_ATTEMPTS: usize = 3;

impl ReseedMachine {
    pub(super) fn check_copy(&mut self, turn: &Turn<'_>) -> Decision {
        let (facts, address) = (turn.recipient()?, &turn.member.address);
        ensure_fenced(facts)?;
        // CLONE also copies the donor's channel, which starts by itself.
        if !facts.channels.is_empty() {
            return Ok(NextAction::Change(ReseedStep::RemoveChannels));
        }
        // A copy of the primary has enabled events. On MariaDB, the fence disables them.
        self.once(match turn.cluster.flavor {
            _ if turn.reseed.rewind.is_some() => NextAction::Change(ReseedStep::DropRewindMark),
            Flavor::MySql => NextAction::Change(ReseedStep::DisableEvents),
            Flavor::MariaDb => NextAction::Run(Action::Fence),
        })?;
        if facts.semi_sync.source_enabled == Some(true) {
            return Ok(NextAction::Run(Action::DisableSemiSyncSource));
        }
        let position = turn.reseed.attempts.last().map(|attempt| &attempt.start.donor_position);
        if let Some(position) = position.filter(|position| !has_reached(&facts.executed, position)) {
            let executed = facts.executed.position();
            return Err(fail(format!(
                "the copy is at `{executed}`, but the donor had already reached `{position}`"
            )));
        }
        if turn.is_clone() {
            let access = turn.readings.access.get(address);
            let access =
                access.ok_or_else(|| wait(format!("waiting for the list of tables of {address}")))?;
            if !access.non_innodb_tables.is_empty() {
                let tables = access.non_innodb_tables.join(", ");
                return Err(fail(format!("{tables} arrived empty, because CLONE copies only InnoDB tables")));
            }
        }
        check_history(facts, turn.primary()?.1)?;
        Ok(NextAction::Commit(ReseedUpdate::CatchUp))
    }

    pub(super) fn catch_up(&mut self, turn: &Turn<'_>) -> Decision {
        let (facts, delay_s) = (turn.recipient()?, turn.reseed.options.delay_s);
        ensure_fenced(facts)?;
        let (primary, primary_facts) = turn.primary()?;
        if torn_binlog::has_backlog(facts) {
            self.wait_until_caught_up(turn, facts, primary_facts)?;
        }
        let channel = ensure_replicating(turn, facts, (primary, primary_facts), &mut self.tears)?;
        // The delay is set only after the recipient has caught up.
        if delay_s == 0 || channel.delay_s != delay_s {
            self.wait_until_caught_up(turn, facts, primary_facts)?;
        }
        // A marker that the replicas could not have applied is on the primary alone.
        let donor = turn.readings.members.get(&turn.reseed.donor.server);
        let is_expected = turn.has_marker(primary_facts) && donor.is_none_or(|donor| turn.has_marker(donor));
        if is_expected && !turn.has_marker(facts) && turn.reseed.rewind.is_none() {
            return Err(fail(
                "the copy lacks the cluster's ownership marker, so it is not the cluster's data",
            ));
        }
        if channel.delay_s != delay_s {
            let command = ServerCommand::Delay { channel: channel.name.clone(), seconds: delay_s };
            return Ok(NextAction::Run(Action::Tend(command)));
        }
        // Otherwise a probe from before the channel existed would record the server as detached again.
        if turn.member.source.as_ref() != Some(&primary.server) {
            return Err(wait(""));
        }
        if turn.is_clone() {
            self.once(NextAction::Change(ReseedStep::ResetPersisted))?;
        }
        Ok(NextAction::Commit(ReseedUpdate::End { ending: ReseedEnding::Done, why: String::new() }))
    }

    fn wait_until_caught_up(
        &mut self,
        turn: &Turn<'_>,
        facts: &ServerFacts,
        primary: &ServerFacts,
    ) -> Decision<()> {
        let (current, now_ms) = (primary.executed.position(), turn.now_ms);
        let recent = self.goal.take().filter(|(_, read_ms)| now_ms.saturating_sub(*read_ms) <= CAUGHT_UP_MS);
        let (goal, _) = self.goal.insert(recent.unwrap_or_else(|| (current.clone(), now_ms)));
        if has_reached(&facts.executed, goal) {
            return Ok(());
        }
        let position = facts.executed.position();
        self.note_progress(GtidSet::empty(position.flavor()).count_missing(&position), now_ms);
        let behind = match facts.channels.first().and_then(|channel| channel.lag_s) {
            Some(lag_s @ 1..) => format!(", {lag_s} s behind"),
            _ => String::new(),
        };
        Err(wait(format!("{} is catching up with the primary{behind}", turn.member.address)))
    }
}

/// Fails the reseed if replication cannot make the copy equal to the primary. After an asynchronous failover
/// the copy may hold transactions that the new primary never received. They are not destroyed automatically.
fn check_history(facts: &ServerFacts, primary: &ServerFacts) -> Decision<()> {
    let errant = rules::errant(facts, primary);
    let own = facts.executed.missing_own_writes(&facts.identity, &primary.executed);
    if !errant.is_empty() {
        return Err(fail(format!("the copy has transactions that the primary lacks ({errant})")));
    }
    match own.is_empty() {
        true => Ok(()),
        false => Err(fail(format!(
            "the copy lacks {own}, which a source never sends to the server that wrote them"
        ))),
    }
}

/// Returns the recipient's channel once it replicates from the current primary without acknowledging.
fn ensure_replicating<'a>(
    turn: &Turn<'_>,
    facts: &'a ServerFacts,
    (primary, primary_facts): (&Member, &ServerFacts),
    tears: &mut Vec<(String, u64)>,
) -> Decision<&'a Channel> {
    let is_from_primary = |channel: &Channel| channel.source == primary.address;
    // A former primary could send more transactions after the comparison.
    if facts.channels.iter().any(|channel| !is_from_primary(channel) && channel.receiver != Receiver::Stopped)
    {
        return Err(NextAction::Change(ReseedStep::StopReceiving));
    }
    check_history(facts, primary_facts)?;
    let point = || {
        NextAction::Run(Action::Point {
            channel: turn.member.channel.clone(),
            options: SourceOptions::for_member(primary, turn.state.policy_of(&turn.cluster.id)),
            semi_sync_replica: facts.semi_sync.replica_enabled.map(|_| false),
            wait: true,
        })
    };
    let channel = facts.channels.iter().find(|channel| is_from_primary(channel)).ok_or_else(point)?;
    // Stops at the same place show a damaged binlog, and not a crash.
    let may_pass = torn_binlog::may_pass(turn.state, turn.cluster, channel, primary_facts)
        && tears.iter().filter(|tear| **tear == channel.read_position).count() < TEAR_ATTEMPTS;
    tears.extend(may_pass.then(|| channel.read_position.clone()));
    let fatal =
        channel.receiver_error.as_ref().filter(|(code, _)| FATAL_SOURCE_ERRORS.contains(code) && !may_pass);
    if let Some((code, text)) = channel.applier_error.as_ref().filter(|_| !channel.applier_running).or(fatal)
    {
        return Err(fail(format!("replication from {} stopped with error {code}: {text}", primary.address)));
    }
    match channel.replicates() && !durability::has_replica_side(facts) && facts.offline_mode != Some(true) {
        true => Ok(channel),
        false => Err(point()),
    }
}
