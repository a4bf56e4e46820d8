//! One node's probe results for one server: the last facts, their time, and the result of the last probe.

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};

use super::{commit_stall::PendingCommits, exposure::Tracker, receiver::ReceiverIdle};
use quorate_model::{
    access::Access,
    address::Address,
    boot::BootObservation,
    facts::{ServerFacts, is_same_start},
    gtid::GtidSet,
    server::Flavor,
};

/// The result of a probe.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProbeResult {
    /// The server responded.
    Answered,
    /// The connection was refused.
    Refused,
    /// The server reported that it is shutting down.
    ShuttingDown,
    /// The server has too many connections.
    TooManyConnections,
    /// The probe timed out.
    Silent {
        /// Whether the server had sent its handshake, or had responded earlier on the same connection.
        greeted: bool,
    },
    /// The persistent connection was closed and a new probe is running. This raises suspicion but is not
    /// evidence of a failure.
    Closed,
    /// The server is alive but rejects the login, or a grant is missing.
    LoginFailed {
        /// The server's error message, or the missing grant.
        why: String,
    },
    /// A server with a different identity responded.
    WrongIdentity {
        /// The identity of that server.
        seen: String,
    },
    /// A routing, DNS or TLS error, or the port does not speak the MySQL protocol. The fault may be on this
    /// node, so it counts as a failure only if a replica has lost the server too.
    Failed {
        /// The error message.
        why: String,
    },
}

/// The probe results for one server. All times are this node's monotonic milliseconds.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Observation {
    /// When this node started to watch the server. For a server that never responded, the silence is measured
    /// from here.
    pub watched_since_ms: Option<u64>,
    /// When the last response arrived.
    pub answered_ms: Option<u64>,
    /// Since when the server has responded without an absence of several seconds.
    pub responsive_since_ms: Option<u64>,
    /// When the probe that got this response started. The facts may be that old.
    pub asked_ms: Option<u64>,
    /// The facts from the last response.
    pub facts: Option<Arc<ServerFacts>>,
    /// The end time and the result of the last finished probe.
    pub last_attempt: Option<(u64, ProbeResult)>,
    /// When the running probe started.
    pub waiting_since_ms: Option<u64>,
    /// The latest time at which the replica's source is known to have been alive. It comes from the age of
    /// the last heartbeat, or is the earlier of two probes between which the position or the heartbeat count
    /// advanced.
    pub source_heard_ms: Option<u64>,
    /// The time of the probe that first showed the current position and heartbeat count. If it is `None`,
    /// `source_heard_ms` is used.
    pub source_noticed_ms: Option<u64>,
    /// When the IO thread was first seen with a connection error since it was last connected.
    pub source_lost_ms: Option<u64>,
    /// The length of the longest period without a response that ended in the last 10 s.
    pub recent_pause_ms: Option<u64>,
    /// The server's grants, accounts and settings, which are read before any failure.
    pub access: Option<Arc<Access>>,
    /// The first reading of the server's current run.
    pub boot: Option<BootObservation>,
    /// The last change of the server's GTID position that this node saw.
    pub last_advance: Option<Advance>,
    /// The commits that were under way at the last probe.
    pub pending_commits: PendingCommits,
    /// Since when every probe has found a commit waiting for a semi-sync acknowledgement, at the same GTID
    /// position.
    pub ack_wait_since_ms: Option<u64>,
    /// When the server's count of replicas' connections was last seen to change (MariaDB).
    pub replica_connected_ms: Option<u64>,
    /// Whether the server, as the primary, may have confirmed commits without an acknowledgement.
    pub exposure: Tracker,
    /// The period in which the running IO thread has received nothing.
    pub receiver_idle: Option<ReceiverIdle>,
    /// The last time that the server, as the primary, restarted or lost transactions.
    pub discontinuity: Option<Arc<Discontinuity>>,
    /// The primary's transactions that its replicas had while it refused connections.
    pub sent_before_outage: Option<Box<GtidSet>>,
}

/// Two consecutive readings of a primary, between which it restarted or lost transactions.
#[derive(Debug, Clone, PartialEq)]
pub struct Discontinuity {
    /// The primary epoch.
    pub epoch: u64,
    /// The log index of the server's last `quorate confirm`. A later one settles the matter.
    pub confirmed: Option<u64>,
    /// The executed set of the first reading, with what the server sent to its replicas afterwards.
    pub before: GtidSet,
    /// Whether this node has that reading. Otherwise `before` comes from the replicas alone.
    pub was_read_before: bool,
    /// The executed set of the second reading.
    pub after: GtidSet,
    pub has_restarted: bool,
    /// Whether a crash after the first reading can have cost it only uncommitted transactions: it synced every
    /// commit to disk, or its commits were stalled.
    pub was_durable: bool,
    /// When the second reading arrived.
    pub noticed_ms: Option<u64>,
    /// The server's own transactions that its replicas had received around that time, by the binlog that they were
    /// reading. A restart begins a new binlog, so the name tells which run of the server sent them.
    pub received: BTreeMap<String, GtidSet>,
}

impl Discontinuity {
    /// Notes what a replica has received from the restarted `primary`. A replica that has restarted too is ignored,
    /// because it may show an outdated binlog name.
    pub fn note_received(&mut self, primary: &ServerFacts, address: &Address, replica: &ServerFacts) {
        let channels = replica.channels.iter().filter(|channel| channel.is_from(&primary.identity, address));
        for channel in channels.filter(|_| replica.uptime_s > primary.uptime_s) {
            let own = channel.received.written_by(&primary.identity);
            self.received
                .entry(channel.read_position.0.clone())
                .and_modify(|all| all.merge(&own))
                .or_insert(own);
        }
    }

    /// Returns the transactions that the server is known to have sent from the binlogs before `file`.
    pub(crate) fn sent_before(&self, file: &str) -> GtidSet {
        let mut sent = GtidSet::empty(self.before.flavor());
        self.received
            .iter()
            .filter(|(name, _)| is_earlier_binlog(name, file))
            .for_each(|(_, set)| sent.merge(set));
        sent
    }
}

pub(crate) fn is_earlier_binlog(name: &str, than: &str) -> bool {
    let parts = name.rsplit_once('.').zip(than.rsplit_once('.'));
    parts.is_some_and(|((stem, number), (other_stem, other))| {
        stem == other_stem && (number.len(), number) < (other.len(), other)
    })
}

impl Observation {
    /// Returns whether commits are stalled, or the same ones have waited for an acknowledgement in two probes.
    pub fn commits_may_hang(&self) -> bool {
        self.pending_commits.stall().is_some()
            || self.ack_wait_since_ms.is_some_and(|since_ms| Some(since_ms) < self.answered_ms)
    }

    /// Compares this node's first reading of the primary with its recorded start. After a restart, only the replicas can
    /// tell what it had before.
    pub fn note_unseen_restart(&mut self, recorded_start_s: u64, (epoch, confirmed): (u64, Option<u64>)) {
        let (Some(now), sent) = (&self.facts, self.sent_before_outage.take()) else { return };
        if now.started_at_s.is_some_and(|start_s| !is_same_start(start_s, recorded_start_s)) {
            self.discontinuity = Some(Arc::new(Discontinuity {
                epoch,
                confirmed,
                before: sent.map_or_else(|| GtidSet::empty(now.identity.flavor), |sent| *sent),
                was_read_before: false,
                after: now.executed.clone(),
                has_restarted: true,
                noticed_ms: self.answered_ms,
                received: BTreeMap::new(),
                was_durable: false,
            }));
        }
    }

    /// Compares the primary's new facts with those `before`. An earlier loss is not forgotten.
    pub fn note_discontinuity(&mut self, before: &ServerFacts, (epoch, confirmed): (u64, Option<u64>)) {
        let (Some(now), sent) = (&self.facts, self.sent_before_outage.take()) else { return };
        let starts = before.started_at_s.zip(now.started_at_s);
        let has_restarted =
            now.uptime_s < before.uptime_s || starts.is_some_and(|(one, other)| !is_same_start(one, other));
        let shows_loss = |seen: &Arc<Discontinuity>| {
            (seen.epoch, seen.confirmed) == (epoch, confirmed)
                && !seen.after.lost_since(&seen.before).is_empty()
        };
        let has_shrunk = || {
            let lost = now.executed.lost_since(&before.executed);
            // `FLUSH BINARY LOGS DELETE_DOMAIN_ID` removes a whole domain, and leaves the others.
            let is_domain_deleted = now.identity.flavor == Flavor::MariaDb
                && !has_restarted
                && now.executed.at_or_before(&lost).is_empty()
                && !now.executed.intersection(&before.executed).is_empty();
            // While MariaDB runs, only `gtid_slave_pos` can step back within another server's transactions, as it does
            // after a receiver has connected by position. The binlog has lost nothing then.
            let is_position_corrected = now.identity.flavor == Flavor::MariaDb
                && !has_restarted
                && lost.written_by(&now.identity).is_empty()
                && lost.of_origins_in(&now.executed) == lost;
            !lost.is_empty() && !is_domain_deleted && !is_position_corrected
        };
        let has_shrunk = !now.executed.contains(&before.executed) && has_shrunk();
        if has_shrunk || has_restarted && !self.discontinuity.as_ref().is_some_and(shows_loss) {
            let mut reached = before.executed.clone();
            sent.iter().for_each(|sent| reached.merge(sent));
            self.discontinuity = Some(Arc::new(Discontinuity {
                epoch,
                confirmed,
                before: reached,
                was_read_before: true,
                after: now.executed.clone(),
                has_restarted,
                noticed_ms: self.answered_ms,
                received: BTreeMap::new(),
                was_durable: before.syncs_every_commit() || self.pending_commits.stall().is_some(),
            }));
        }
    }
}

/// A change of a server's GTID position between two probes.
#[derive(Debug, Clone, PartialEq)]
pub struct Advance {
    /// When the second probe ended.
    pub at_ms: u64,
    /// The transactions that were added. On MariaDB, the last one of each domain.
    pub added: GtidSet,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples;

    #[test]
    fn a_primarys_position_in_its_source_may_step_back() {
        let server = samples::facts(Flavor::MariaDb, 1);
        let reading = |text: &str| {
            let text = text.replace("own", &server.identity.server_id.to_string());
            ServerFacts { executed: GtidSet::parse(Flavor::MariaDb, &text).unwrap(), ..server.clone() }
        };
        for (now, is_loss) in [("0-own-5,7-900-3", false), ("0-own-4,7-900-3", true), ("", true)] {
            let mut observation = Observation { facts: Some(reading(now).into()), ..Observation::default() };
            observation.note_discontinuity(&reading("0-own-5,7-900-12"), (1, None));
            assert_eq!(observation.discontinuity.is_some(), is_loss, "{now}");
        }
    }
}
