//! Checks that what Quorate says about losses, replication and errant transactions is so.
//!
//! A claim is a sentence that an operator reads, so these checks look for its words.

use super::Violation;
use crate::shops::snapshot::{Ledger, ServerState, Snapshot};

/// Requires that the assessment agrees with the clients' ledger and with the problems, and shows a way out.
pub fn writes(now: &Snapshot, _: &Ledger) -> Vec<Violation> {
    let Some((status, said)) = now.status.as_ref().and_then(|it| Some((it, it.assessment.as_ref()?))) else {
        return Vec::new();
    };
    // A story can also stop the clients with a lock of its own, or cut only them off.
    let is_writable = now.primary().and_then(|it| it.facts.as_ref()).is_some_and(|facts| facts.is_writable);
    let can_be_seen = now.is_everything_back || !is_writable;
    let (is_down, why) = (said.writes == "down", said.why.as_deref().unwrap_or_default());
    let needs_operator = is_down && !said.ends_by_itself;
    let found = [
        ("writes-work", said.writes == "working" && !now.has_recent_write && can_be_seen),
        ("writes-down", is_down && now.writes_flow && now.has_quorum),
        ("no-way-out", needs_operator && said.ways_out.is_empty()),
        ("no-critical-problem", needs_operator && status.problems.iter().all(|it| it.severity != "critical")),
    ];
    let text = format!(
        "Quorate says that writes are {} ({why}); a recent commit: {}",
        said.writes, now.has_recent_write
    );
    found
        .into_iter()
        .filter(|(_, holds)| *holds)
        .map(|(kind, _)| Violation::new(format!("claims/{kind}"), &text))
        .collect()
}

/// The words with which an event says that a recovery lost nothing.
pub const NOTHING_LOST: [&str; 3] =
    ["no acknowledged writes were lost", "no data was lost", "no confirmed write was lost"];

pub fn nothing_lost(now: &Snapshot, ledger: &Ledger) -> Vec<Violation> {
    let claims =
        now.events.iter().filter(|event| NOTHING_LOST.iter().any(|words| event.text.contains(words)));
    let refuted = claims.filter_map(|event| {
        let lost = ledger.losses.get(&event.recovery?)?;
        let text = format!("{lost} acknowledged writes are lost, but Quorate said: {}", event.text);
        Some(Violation::new("claims/nothing-lost", text))
    });
    refuted.take(1).collect()
}

pub fn replicates(now: &Snapshot, _: &Ledger) -> Vec<Violation> {
    let refuted = |replica: &ServerState| {
        replica.facts.as_ref()?;
        let channel = replica.channel().filter(|channel| channel.runs());
        let source = channel.and_then(|channel| channel.source).map(|number| &now.server(number).address);
        let member = now.member(replica)?;
        let live = member.live.as_ref().filter(|live| live.fresh)?;
        let is_shown_running =
            live.receiver.as_deref() == Some("running") && live.applier_running == Some(true);
        // Without a quorum, the recorded source cannot be updated, and `status` says that it may be out of date.
        if !is_shown_running || source == member.source.as_ref() || source.is_some() && !now.has_quorum {
            return None;
        }
        let claim =
            format!("`status` shows it replicating from {}", member.source.as_deref().unwrap_or("nowhere"));
        let truth = source.map_or("does not replicate".into(), |source| format!("replicates from {source}"));
        Some(Violation::of(replica, "claims/replicates", format!("{truth}, but {claim}")))
    };
    now.replicas().filter_map(refuted).collect()
}

pub fn no_errant_transactions(now: &Snapshot, _: &Ledger) -> Vec<Violation> {
    let Some(primary) = now.primary().and_then(|primary| primary.facts.as_ref()) else { return Vec::new() };
    let refuted = |replica: &ServerState| {
        let facts = replica.facts.as_ref()?;
        // A server that does not log has no transaction that it could pass on.
        let has_own_rows = facts.logs_updates && !facts.local_writes_of.is_subset(&primary.local_writes_of);
        let is_multi_source = facts.channels.iter().any(|channel| channel.source.is_none());
        if is_multi_source || facts.has_only_heartbeats || !facts.has_errant_gtids.unwrap_or(has_own_rows) {
            return None;
        }
        // Without GTIDs, the command's answer is "unknown".
        let live = now.member(replica)?.live.as_ref().filter(|live| live.fresh && live.gtid_on)?;
        let text = "has errant transactions, but `quorate errant` says that it has none";
        live.gtid_ahead.is_none().then(|| Violation::of(replica, "claims/no-errant", text))
    };
    now.replicas().filter_map(refuted).collect()
}
