//! Words that have no meaning here: what is needless is said to be done, and of the others it is said what to do instead.

use super::{
    asked::Asked,
    done::{Answer, Told},
    group::Failed,
};
use crate::model::near::near;

/// The result of these always holds here, so they succeed.
const NEEDLESS: &[(&str, &str)] = &[
    ("hostname-resolve-cache", "names are resolved anew on each dial: there is no cache"),
    ("reset-hostname-resolve-cache", "names are resolved anew on each dial: there is no cache"),
    ("reload-cluster-alias", "an alias holds at once"),
];

/// These do nothing, and their callers learn it.
const INSTEAD: &[(&str, &str)] = &[
    (
        "enable-gtid",
        "a replica keeps its way: set SOURCE_AUTO_POSITION=1 (MariaDB: MASTER_USE_GTID=slave_pos) on it",
    ),
    ("disable-gtid", "replicas stay with GTID: without it nobody can be promoted safely"),
    ("restart-replica-statements", "`restart-replica` does it; Quorate runs no statements of others"),
    (
        "kill-query",
        "`quorate switchover --kill-writers` ends what stands in its way; else KILL on the server",
    ),
    ("last-pseudo-gtid", "`relocate` looks for the last mark by itself (policy binlog_marks_ms)"),
    ("master-equivalent", "no coordinates are kept: `relocate` finds them when it needs them"),
    ("register-hostname-unresolve", "set `report_host` on the server: it is dialled there"),
    ("deregister-hostname-unresolve", "set `report_host` on the server: it is dialled there"),
    ("raft-add-peer", "`quorate nodes add ID=HOST:PORT`, then `quorate nodes make-voter ID`"),
    ("raft-remove-peer", "`quorate nodes remove ID`"),
    ("raft-follower-health-report", "nodes hear of each other by themselves: `quorate nodes status`"),
    (
        "reload-configuration",
        "policy holds at once (`quorate policy set`); a node reloads its hooks and roles on SIGHUP",
    ),
    ("raft-snapshot", "nodes compact their logs automatically; `quorate nodes backup` saves the state"),
    ("snapshot-topologies", "no snapshots are kept: `quorate events` lists every change"),
    ("replication-analysis-changelog", "`quorate events --kind verdict` lists what each node saw and when"),
    ("headers", "this port does not repeat what it is sent"),
];

/// Words of agents on database hosts, and of measurements: by how they begin.
const KINDS: &[(&[&str], &str)] = &[
    (&["agent", "seed"], "there are no agents on database hosts: build replicas with your own backups"),
    (
        &["discovery-metrics", "discovery-queue", "backend-query", "write-buffer"],
        "`/metrics` has what nodes measure (docs/monitoring.md)",
    ),
];

/// Whether orchestrator had this word, and it has no meaning here.
pub fn is_word(word: &str) -> bool {
    NEEDLESS.iter().any(|(known, _)| *known == word) || is_unsupported(word)
}

/// Answers the endpoints whose result always holds; returns `None` for others.
pub fn answer(asked: &Asked) -> Option<Told> {
    let (_, why) = NEEDLESS.iter().find(|(known, _)| *known == asked.word)?;
    Some(match asked.parts.first() {
        Some(part) => {
            Err(Failed::invalid(format!("{} takes no argument, but `{part}` was given", asked.word)))
        }
        None => Answer::done(format!("needless: {why}"), *why),
    })
}

/// Returns whether an endpoint of orchestrator is always refused here.
pub fn is_unsupported(word: &str) -> bool {
    unsupported(word).is_some()
}

/// Returns the refusal of such an endpoint, which says what to do instead.
pub fn unsupported(word: &str) -> Option<Failed> {
    let kinds = KINDS.iter().filter(|(begins, _)| begins.iter().any(|begin| word.starts_with(begin)));
    let known = INSTEAD.iter().filter(|(known, _)| *known == word);
    let why = known.map(|(_, why)| *why).chain(kinds.map(|(_, why)| *why)).next()?;
    Some(Failed::new("UNIMPLEMENTED", format!("{word} has no meaning here: {why}")))
}

/// Words with their parts, as they are written: for those who write them otherwise.
const FORMS: &[&str] = &[
    "ack-all-recoveries?comment=",
    "ack-recovery/cluster/CLUSTER?comment=",
    "all-instances",
    "begin-downtime/HOST/PORT/OWNER/REASON/DURATION",
    "begin-maintenance/HOST/PORT/OWNER/REASON",
    "can-replicate-from/HOST/PORT/BELOW/PORT",
    "cluster/CLUSTER",
    "cluster-info/CLUSTER",
    "cluster-osc-replicas/CLUSTER",
    "clusters",
    "clusters-info",
    "delay-replication/HOST/PORT/SECONDS",
    "detach-replica/HOST/PORT",
    "discover/HOST/PORT",
    "end-downtime/HOST/PORT",
    "end-maintenance/HOST/PORT",
    "force-master-failover/CLUSTER",
    "force-master-takeover/CLUSTER/HOST/PORT",
    "forget/HOST/PORT",
    "forget-cluster/CLUSTER",
    "graceful-master-takeover/CLUSTER/HOST/PORT",
    "graceful-master-takeover-auto/CLUSTER/HOST/PORT",
    "instance/HOST/PORT",
    "instance-replicas/HOST/PORT",
    "make-master/HOST/PORT",
    "master/CLUSTER",
    "masters",
    "move-up/HOST/PORT",
    "purge-binary-logs/HOST/PORT/BINLOG",
    "recover/HOST/PORT",
    "register-candidate/HOST/PORT/RULE",
    "relocate/HOST/PORT/BELOW/PORT",
    "relocate-replicas/HOST/PORT/BELOW/PORT",
    "replication-analysis",
    "search?s=",
    "set-read-only/HOST/PORT",
    "set-writeable/HOST/PORT",
    "start-replica/HOST/PORT",
    "stop-replica/HOST/PORT",
    "topology/CLUSTER",
];

/// Why there is no answer at all.
pub fn unknown(asked: &Asked) -> Failed {
    let name = |form: &&&str| form.split(['/', '?']).next() == Some(&asked.word);
    if let Some(form) = FORMS.iter().find(name) {
        return Failed::invalid(format!("ask for /api/{form}"));
    }
    let names = FORMS.iter().filter_map(|form| form.split(['/', '?']).next()).map(str::to_owned);
    let meant = match near(&asked.word, names) {
        meant if meant.is_empty() => String::new(),
        meant => format!("; there is {}", meant.join(", ")),
    };
    Failed::unknown(format!("orchestrator has no `{}`{meant}", asked.word))
}
