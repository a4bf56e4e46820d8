//! Formats observations so that they are equal on simulated and real servers: without addresses, UUIDs, times
//! or messages.

use quorate_core::step::StepEnd;
use quorate_model::{
    address::Address,
    facts::{Receiver, ServerFacts},
};

/// Maps UUIDs and addresses to server numbers.
#[derive(Debug, Default, Clone)]
pub struct ServerNumbers {
    /// Each `server_uuid` with its server's number.
    pub uuids: Vec<(String, usize)>,
    /// Each address with its server's number.
    pub addresses: Vec<(Address, usize)>,
}

impl ServerNumbers {
    fn replace_uuids(&self, text: &str) -> String {
        let replaced =
            |text: String, (uuid, number): &(String, usize)| text.replace(uuid, &format!("s{number}"));
        self.uuids.iter().fold(text.to_owned(), replaced)
    }

    fn number(&self, address: &Address) -> String {
        let found = self.addresses.iter().find(|(known, _)| known == address);
        found.map_or_else(|| "?".to_owned(), |(_, number)| number.to_string())
    }

    /// Formats a GTID set with server numbers instead of UUIDs. The parts are sorted again, because UUIDs
    /// sort differently.
    pub fn set(&self, set: &impl ToString) -> String {
        let text = self.replace_uuids(&set.to_string());
        let mut parts: Vec<&str> = text.split(',').collect();
        parts.sort_unstable();
        parts.join(",")
    }

    /// Formats the facts that are compared.
    pub fn facts(&self, facts: &ServerFacts) -> String {
        let switches = [
            (facts.read_only, "read_only"),
            (facts.super_read_only == Some(true), "super_read_only"),
            (facts.offline_mode == Some(true), "offline"),
        ];
        let on: Vec<&str> = switches.iter().filter(|(on, _)| *on).map(|(_, name)| *name).collect();
        let semi = &facts.semi_sync;
        let mut text = format!(
            "executed [{}] switches {on:?} semi-sync source {:?}/{:?} for {:?} alone {:?} replica {:?}/{:?}",
            self.set(&facts.executed),
            semi.source_enabled,
            semi.source_status,
            semi.source_wait_for,
            semi.source_wait_no_replica,
            semi.replica_enabled,
            semi.replica_status,
        );
        for channel in &facts.channels {
            let code = |error: &Option<(u32, String)>| error.as_ref().map_or(0, |(code, _)| *code);
            // 2003 (cannot connect) and 2013 (lost connection) are merged, because a dying process may or may
            // not still accept a connection.
            let receiver_error = match code(&channel.receiver_error) {
                2003 | 2013 => "connection".to_owned(),
                other => other.to_string(),
            };
            // While the receiver is disconnected, MySQL's lag depends on whether the last event was a
            // heartbeat, so it is not compared.
            let lag = match (channel.receiver, channel.lag_s) {
                (Receiver::Running, Some(_)) => "known",
                (Receiver::Running, None) => "unknown",
                _ => "-",
            };
            text += &format!(
                "; from {}{} receiver {:?} error {receiver_error} applier {} error {} received [{}] lag {lag}",
                self.number(&channel.source),
                if channel.by_gtid { "" } else { " by position" },
                channel.receiver,
                channel.applier_running,
                code(&channel.applier_error),
                self.set(&channel.received),
            );
        }
        text
    }

    /// Formats a step's outcome and its report.
    pub fn end(&self, end: &StepEnd) -> String {
        match end {
            StepEnd::Done(report) => {
                let facts = report.facts.as_deref().map_or_else(String::new, |facts| self.facts(facts));
                let mut kinds: Vec<&str> =
                    report.blockers.iter().map(|blocker| blocker.kind.as_str()).collect();
                kinds.sort_unstable();
                let held_off = if report.held_off.is_some() { " (writes held off)" } else { "" };
                format!("done{held_off}, killed {}, blockers {kinds:?}: {facts}", report.killed)
            }
            StepEnd::Refused { .. } => "refused".to_owned(),
            StepEnd::Unknown { .. } => "unknown".to_owned(),
        }
    }
}

/// Returns only the kind of a step's outcome.
pub fn kind(end: &StepEnd) -> &'static str {
    match end {
        StepEnd::Done(_) => "done",
        StepEnd::Refused { .. } => "refused",
        StepEnd::Unknown { .. } => "unknown",
    }
}
