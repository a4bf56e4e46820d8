//! Compares the servers of a cluster with what a drill expects after a switchover.

use std::collections::BTreeMap;

use super::DrillView;
use crate::{
    replicated::drill::DrillPhase,
    structure::{Durability, Member},
};
use quorate_model::{
    address::Address,
    facts::{Channel, ServerFacts},
    gtid::GtidSet,
    server::ServerId,
};

/// The number of findings that a summary lists.
const FINDINGS_SHOWN: usize = 5;

/// One verification, which is repeated with new facts until it finds nothing or its time is up.
#[derive(Default)]
pub struct Verification {
    /// The primary's position when it first responded. Replicas must reach this position, not the primary's
    /// current one, which moves on under load.
    position: Option<GtidSet>,
}

impl Verification {
    /// Returns one sentence for each server that is not as expected in `phase`.
    pub fn findings(
        &mut self,
        view: &DrillView<'_>,
        phase: DrillPhase,
        facts: &BTreeMap<ServerId, ServerFacts>,
    ) -> Vec<String> {
        let primary = view.primary_during(phase);
        let Some(primary_facts) = facts.get(primary) else {
            return vec![format!("the primary {} does not respond", view.address(primary))];
        };
        let position = self.position.get_or_insert_with(|| primary_facts.executed.position());
        let expected = Expected { view, phase, position };
        let mut findings: Vec<String> = Vec::new();
        for member in view.cluster.members.values() {
            let result = match facts.get(&member.server) {
                _ if member.server == *primary => expected.check_primary(member, primary_facts),
                // The server joined the cluster during the drill.
                _ if expected.source_of(&member.server).is_none() => Ok(()),
                None => Err(Mismatch::Unreachable),
                Some(facts) => expected.check_replica(member, facts),
            };
            findings.extend(result.err().map(|why| format!("{} {why}", member.address)));
        }
        findings
    }
}

/// Joins the first findings into one sentence, and counts the others.
pub fn summarize(findings: &[String]) -> String {
    let shown = findings[..findings.len().min(FINDINGS_SHOWN)].join("; ");
    match findings.len().saturating_sub(FINDINGS_SHOWN) {
        0 => shown,
        more => format!("{shown}; and {more} more"),
    }
}

/// How a server differs from what the drill expects. The text follows the server's address.
#[derive(Debug, thiserror::Error)]
enum Mismatch {
    #[error("does not respond")]
    Unreachable,
    #[error("is not writable")]
    ReadOnly,
    #[error("is writable")]
    Writable,
    #[error("is not protected by semi-sync as it was before")]
    Unprotected,
    #[error("has a delay of {found_s} s instead of {expected_s} s")]
    Delay { found_s: u64, expected_s: u64 },
    #[error("has not received the primary's transactions {0}")]
    NotReceived(GtidSet),
    #[error("has not applied the primary's transactions {0}")]
    NotApplied(GtidSet),
    #[error("had a source that is no longer a member")]
    SourceForgotten,
    #[error("does not replicate from {0}")]
    OtherSource(Address),
    #[error("cannot replicate from {0}: error {1}, {2}")]
    Broken(Address, u32, String),
    #[error("has a replication thread from {0} that is not running")]
    Stopped(Address),
}

struct Expected<'a> {
    view: &'a DrillView<'a>,
    phase: DrillPhase,
    position: &'a GtidSet,
}

impl Expected<'_> {
    /// Returns the source that a member must have. Under the temporary primary, that server is the source of
    /// the original primary and of its direct replicas.
    fn source_of(&self, server: &ServerId) -> Option<&ServerId> {
        let drill = self.view.drill;
        let original = drill.sources.get(server);
        match self.phase {
            DrillPhase::Verify if *server == drill.start.temporary_primary => None,
            DrillPhase::Verify if *server == drill.primary || original == Some(&drill.primary) => {
                Some(&drill.start.temporary_primary)
            }
            _ => original,
        }
    }

    fn check_primary(&self, member: &Member, facts: &ServerFacts) -> Result<(), Mismatch> {
        if !facts.writable() {
            return Err(Mismatch::ReadOnly);
        }
        if let Durability::SemiSync { acks, .. } = &self.view.drill.durability {
            let is_recorded = matches!(&self.view.cluster.durability, Durability::SemiSync { acks: now, .. } if now == acks);
            let is_active = facts.semi_sync.source_status != Some(false)
                && facts.semi_sync.source_clients.is_none_or(|clients| clients >= *acks);
            if !is_recorded || !is_active {
                return Err(Mismatch::Unprotected);
            }
        }
        // A primary has a source only if it has a co-primary.
        match self.source_of(&member.server) {
            Some(_) => self.running_channel(member, facts).map(drop),
            None => Ok(()),
        }
    }

    fn check_replica(&self, member: &Member, facts: &ServerFacts) -> Result<(), Mismatch> {
        let channel = self.running_channel(member, facts)?;
        if member.is_binlog_server() {
            return Ok(());
        }
        if facts.writable() {
            return Err(Mismatch::Writable);
        }
        let delay_s = self.view.drill.start.delays.get(&member.server).copied().unwrap_or(0);
        if channel.delay_s != delay_s {
            return Err(Mismatch::Delay { found_s: channel.delay_s, expected_s: delay_s });
        }
        if !facts.gtid_on || self.is_below_delayed_replica(&member.server) {
            return Ok(());
        }
        let only_receives = delay_s > 0 || channel.filtered;
        let held = if only_receives { facts.executed_or_received() } else { facts.executed.clone() };
        match held.contains(self.position) {
            true => Ok(()),
            false if only_receives => Err(Mismatch::NotReceived(self.position.subtract(&held))),
            false => Err(Mismatch::NotApplied(self.position.subtract(&held))),
        }
    }

    /// Returns the member's channel from its expected source, if both of its threads are running.
    fn running_channel<'f>(&self, member: &Member, facts: &'f ServerFacts) -> Result<&'f Channel, Mismatch> {
        let source = self.source_of(&member.server).and_then(|source| self.view.cluster.members.get(source));
        let source = source.ok_or(Mismatch::SourceForgotten)?;
        let channel = facts.channel_from(&source.identity, &source.address, &member.channel);
        // The next switchover is planned from the recorded sources, so the record must be current as well.
        let is_recorded = member.channels > 1 || member.source.as_ref() == Some(&source.server);
        let Some(channel) = channel.filter(|_| is_recorded) else {
            return Err(Mismatch::OtherSource(source.address.clone()));
        };
        if channel.replicates() {
            return Ok(channel);
        }
        Err(match channel.receiver_error.as_ref().or(channel.applier_error.as_ref()) {
            Some((number, text)) => Mismatch::Broken(source.address.clone(), *number, text.clone()),
            None => Mismatch::Stopped(source.address.clone()),
        })
    }

    /// Returns whether the server replicates through a delayed replica, which has nothing recent to send it.
    fn is_below_delayed_replica(&self, server: &ServerId) -> bool {
        let drill = self.view.drill;
        let sources = std::iter::successors(drill.sources.get(server), |source| drill.sources.get(*source));
        // The limit ends the walk in a co-primary pair.
        sources.take(drill.sources.len()).any(|source| drill.start.delays.contains_key(source))
    }
}
