//! The evidence collected from a run, as plain values. Times are wall-clock milliseconds of this machine, on
//! which all processes run.

use serde::Serialize;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// One acknowledged write.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Write {
    /// Unique row id.
    pub id: i64,
    /// Number of the server that acknowledged it.
    pub server: usize,
    /// When the client sent the write.
    pub sent_ms: f64,
    /// When the acknowledgement came.
    pub at_ms: f64,
}

/// A transaction of several statements, or a DDL statement, that the mixed workload began.
#[derive(Clone, Debug, PartialEq)]
pub struct Transaction {
    /// The id of its rows, or of the column that the DDL statement creates.
    pub id: i64,
    /// Number of rows that it inserts.
    pub rows: usize,
    /// Its commit, if that was acknowledged.
    pub ack: Option<Write>,
}

/// A client's transaction in the binlog of the server that first ran it.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Commit {
    /// Number of the server that committed it.
    pub server: usize,
    /// Row id.
    pub id: i64,
    /// MySQL: when it was committed, to the microsecond. MariaDB, whose binlog has whole seconds: when the
    /// server wrote the row, to the millisecond.
    pub at_ms: f64,
}

/// One statement of Quorate's account, from a server's general log.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Statement {
    /// Number of the server that logged it.
    pub server: usize,
    /// Connection id on that server.
    pub thread: u64,
    /// The node whose executor session sent it; `None` if the session held no session lock.
    pub node: Option<u64>,
    /// Earliest time at which it can have run.
    pub from_ms: f64,
    /// Latest time at which it can have run.
    pub to_ms: f64,
    /// The SQL text, cut off before any password.
    pub sql: String,
}

/// One event of the group's audit log.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Event {
    /// Log index.
    pub index: u64,
    /// Wall time at which its command was stamped, before it was committed.
    pub time_ms: f64,
    /// Log time.
    pub log_ms: u64,
    /// E.g. `recovery_started`.
    pub kind: String,
    /// Address of the server that the event is about.
    pub server: Option<String>,
    /// Recovery it belongs to.
    pub recovery: Option<u64>,
    /// Human-readable description.
    pub text: String,
}

/// The replicated state that a node reports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct NodeState {
    pub id: u64,
    /// Log index of the state.
    pub index: u64,
    /// Hash of the state.
    pub hash: String,
}

/// The peak resource usage of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Usage {
    /// Resident memory, KiB.
    pub rss_kib: u64,
    /// The part of it that is mapped from files, which is mostly the executable.
    pub mapped_kib: u64,
    /// The part of it that the node has allocated.
    pub allocated_kib: u64,
    /// Data directory, KiB.
    pub disk_kib: u64,
}

/// The moment at which a frozen node was resumed. Its earlier permits are void unless it still owns the
/// recovery.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Thawed {
    pub node: u64,
    pub at_ms: f64,
}

/// All evidence collected from a run.
#[derive(Clone, Debug, PartialEq)]
pub struct Evidence {
    /// Addresses of the servers; the first is number 1.
    pub servers: Vec<String>,
    /// Number of the server that is primary at the end.
    pub primary: usize,
    /// Whether semi-sync is enabled.
    pub semi_sync: bool,
    /// Whether no write may be lost in any durability mode, because the change was planned or the primary was
    /// not replaced.
    pub lossless: bool,
    /// Whether the old primary may accept writes alongside the new one, because it was partitioned or came
    /// back. The overlap is then only measured, unless semi-sync is enabled.
    pub may_overlap: bool,
    /// Servers that were partitioned together with the old primary, so that no node could query them.
    pub cut_off: Vec<usize>,
    /// The single rows that were acknowledged to clients.
    pub acks: Vec<Write>,
    /// The other transactions of the mixed workload.
    pub transactions: Vec<Transaction>,
    /// For each server that could be queried at the end, the number of rows with each id.
    pub row_counts_by_server: BTreeMap<usize, BTreeMap<i64, usize>>,
    /// The ids of rows and of DDL statements on each server that could be queried at the end.
    pub rows_by_server: BTreeMap<usize, BTreeSet<i64>>,
    /// Servers that run, but whose rows could not be read.
    pub unreadable: Vec<usize>,
    /// The client transactions in the servers' binlogs.
    pub commits: Vec<Commit>,
    /// The statements of Quorate's account that changed a server; `None` if general logs were off.
    pub statements: Option<Vec<Statement>>,
    /// The output of `recoveries --json`; `None` if no node responded.
    pub recoveries: Option<Vec<Value>>,
    /// All events; `None` if no node responded.
    pub events: Option<Vec<Event>>,
    /// The state that each running node reports; `None` if no node responded.
    pub states: Option<Vec<NodeState>>,
    /// Peaks by node.
    pub usage: BTreeMap<u64, Usage>,
    /// Nodes that were frozen and resumed.
    pub thawed: Vec<Thawed>,
    /// Number of voting nodes.
    pub voters: usize,
    /// Policy `verdict_fresh_for_ms`.
    pub fresh_for_ms: u64,
    /// Policy `block_for_ms`.
    pub block_for_ms: u64,
}

impl Evidence {
    /// Returns the acknowledgements of single rows, transactions and DDL statements.
    pub fn all_acks(&self) -> impl Iterator<Item = &Write> {
        self.acks.iter().chain(self.transactions.iter().filter_map(|transaction| transaction.ack.as_ref()))
    }

    /// Returns the number of the server at `address`.
    pub fn number(&self, address: &str) -> Option<usize> {
        self.servers.iter().position(|a| a == address).map(|index| index + 1)
    }
}

impl Event {
    /// Parses an object that `events --json` prints.
    pub fn read(value: &Value) -> Option<Event> {
        Some(Event {
            index: value["index"].as_u64()?,
            time_ms: value["time_ms"].as_f64()?,
            log_ms: value["log_ms"].as_u64()?,
            kind: value["kind"].as_str()?.to_owned(),
            server: value["server"].as_str().map(str::to_owned),
            recovery: value["recovery"].as_u64(),
            text: value["text"].as_str().unwrap_or_default().to_owned(),
        })
    }
}

#[cfg(test)]
pub mod samples {
    //! Sample evidence for the tests of the checks.

    use super::*;
    use serde_json::json;

    /// The addresses of three servers.
    pub const A: &str = "10.0.0.1:3306";
    pub const B: &str = "10.0.0.2:3306";
    pub const C: &str = "10.0.0.3:3306";

    impl Evidence {
        /// Returns a run with three servers and three nodes in which nothing happened.
        pub fn quiet() -> Evidence {
            let state = |id| NodeState { id, index: 9, hash: "ab".into() };
            Evidence {
                servers: [A, B, C].map(str::to_owned).to_vec(),
                primary: 1,
                semi_sync: false,
                lossless: false,
                may_overlap: false,
                cut_off: Vec::new(),
                acks: Vec::new(),
                transactions: Vec::new(),
                row_counts_by_server: BTreeMap::new(),
                rows_by_server: BTreeMap::from([(1, BTreeSet::new())]),
                unreadable: Vec::new(),
                commits: Vec::new(),
                statements: Some(Vec::new()),
                recoveries: Some(Vec::new()),
                events: Some(Vec::new()),
                states: Some([1, 2, 3].map(state).to_vec()),
                usage: BTreeMap::from([(
                    1,
                    Usage { allocated_kib: 17 * 1024, disk_kib: 1024, ..Usage::default() },
                )]),
                thawed: Vec::new(),
                voters: 3,
                fresh_for_ms: 2_000,
                block_for_ms: 1_800_000,
            }
        }

        /// Returns a run with one automatic failover from A to B: recovery 10, by node 1, from 1000 ms to
        /// 1200 ms.
        pub fn failover() -> Evidence {
            let verdict = |node: u64| {
                json!({"node": node, "voter": true, "finding": "DeadPrimary", "class": "primary", "age_ms": 20,
                       "primary_epoch": 1})
            };
            let recovery = json!({
                "id": 10, "kind": "failover", "class": "primary", "state": "succeeded", "old_primary": A,
                "new_primary": B, "primary_epoch": 1, "owner_node": 1, "waived": [],
                "evidence": [verdict(1), verdict(2)],
            });
            Evidence {
                primary: 2,
                recoveries: Some(vec![recovery]),
                events: Some(vec![
                    event(10, 1000.0, "recovery_started", Some(A), Some(10)),
                    event(11, 1050.0, "decided", Some(B), Some(10)),
                    event(12, 1060.0, "intent", Some(B), Some(10)),
                    event(13, 1100.0, "published", Some(B), Some(10)),
                    event(14, 1200.0, "recovery_ended", None, Some(10)),
                    event(14, 1200.0, "blocked", None, Some(10)),
                ]),
                ..Evidence::quiet()
            }
        }
    }

    /// Returns an event whose log time equals its wall time.
    pub fn event(index: u64, time_ms: f64, kind: &str, server: Option<&str>, recovery: Option<u64>) -> Event {
        Event {
            index,
            time_ms,
            log_ms: time_ms as u64,
            kind: kind.into(),
            server: server.map(str::to_owned),
            recovery,
            text: String::new(),
        }
    }

    /// Returns a write that is acknowledged after 2 ms.
    pub fn write(id: i64, server: usize, sent_ms: f64) -> Write {
        Write { id, server, sent_ms, at_ms: sent_ms + 2.0 }
    }

    /// Returns a statement that `node` sent to `server`, logged at `at_ms`.
    pub fn statement(server: usize, node: u64, at_ms: f64, sql: &str) -> Statement {
        Statement { server, thread: 7, node: Some(node), from_ms: at_ms, to_ms: at_ms, sql: sql.into() }
    }
}
