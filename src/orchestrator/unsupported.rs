//! Endpoints that Quorate does not implement. Unnecessary ones succeed without effect; the others fail with a
//! hint at the alternative.

use super::{
    group::ApiError,
    request::ApiRequest,
    response::{ApiResponse, ApiResult},
};
use quorate_model::suggest::similar_names;

/// Endpoints that succeed without doing anything, each with the reason why it is unnecessary.
const NO_OPS: &[(&str, &str)] = &[
    ("hostname-resolve-cache", "each node looks host names up again for new connections"),
    ("reset-hostname-resolve-cache", "each node looks host names up again for new connections"),
    ("reload-cluster-alias", "aliases take effect immediately"),
];

/// Endpoints that always fail, each with what to do instead.
const ALTERNATIVES: &[(&str, &str)] = &[
    (
        "enable-gtid",
        "set SOURCE_AUTO_POSITION=1 (MariaDB: MASTER_USE_GTID=slave_pos) on the replica yourself, after it has applied \
         its relay log",
    ),
    ("disable-gtid", "Quorate needs GTID to promote a replica safely"),
    ("restart-replica-statements", "use `restart-replica`; Quorate does not run custom statements"),
    (
        "kill-query",
        "run KILL on the server, or use `quorate switchover --kill-writers` for sessions that block \
         a switchover",
    ),
    (
        "last-pseudo-gtid",
        "`relocate` finds the last Pseudo-GTID marker automatically (policy binlog_marks_ms)",
    ),
    ("master-equivalent", "equivalent coordinates are not stored; `relocate` finds them when needed"),
    ("register-hostname-unresolve", "set `report_host` on the server; Quorate connects to that name"),
    ("deregister-hostname-unresolve", "set `report_host` on the server; Quorate connects to that name"),
    ("raft-add-peer", "run `quorate nodes add ID=HOST:PORT`, then `quorate nodes make-voter ID`"),
    ("raft-remove-peer", "run `quorate nodes remove ID`"),
    ("raft-follower-health-report", "nodes monitor each other automatically; see `quorate nodes status`"),
    (
        "reload-configuration",
        "`quorate policy set` takes effect immediately, and a node reloads its hooks and roles on \
         SIGHUP",
    ),
    ("raft-snapshot", "nodes compact their logs automatically; `quorate nodes backup` saves the state"),
    ("snapshot-topologies", "no snapshots are kept: `quorate events` lists every change"),
    ("replication-analysis-changelog", "`quorate events --kind verdict` lists what each node saw and when"),
    ("headers", "request headers are not echoed"),
];

/// Prefixes of the unsupported agent and metrics endpoints, with what to do instead.
const ALTERNATIVES_BY_PREFIX: &[(&[&str], &str)] = &[
    (&["agent", "seed"], "there are no agents on database hosts: build replicas with your own backups"),
    (
        &["discovery-metrics", "discovery-queue", "backend-query", "write-buffer"],
        "use the Prometheus metrics at `/metrics` (docs/deploy/monitoring.md)",
    ),
];

/// Returns whether this is an orchestrator endpoint that is a no-op or unsupported in Quorate.
pub fn is_no_op_or_unsupported(endpoint: &str) -> bool {
    NO_OPS.iter().any(|(known, _)| *known == endpoint) || is_unsupported(endpoint)
}

/// Handles the no-op endpoints. Returns `None` for any other endpoint.
pub fn answer(request: &ApiRequest) -> Option<ApiResult> {
    let (_, hint) = NO_OPS.iter().find(|(known, _)| *known == request.word)?;
    Some(match request.parts.first() {
        Some(part) => {
            Err(ApiError::invalid(format!("{} takes no argument, but `{part}` was given", request.word)))
        }
        None => ApiResponse::done(format!("nothing to do: {hint}"), *hint),
    })
}

/// Returns whether an endpoint of orchestrator is always refused here.
pub fn is_unsupported(endpoint: &str) -> bool {
    unsupported(endpoint).is_some()
}

/// Returns the error for an unsupported endpoint, which says what to do instead.
pub fn unsupported(endpoint: &str) -> Option<ApiError> {
    let by_prefix = ALTERNATIVES_BY_PREFIX
        .iter()
        .filter(|(prefixes, _)| prefixes.iter().any(|prefix| endpoint.starts_with(prefix)));
    let known = ALTERNATIVES.iter().filter(|(known, _)| *known == endpoint);
    let hint = known.map(|(_, hint)| *hint).chain(by_prefix.map(|(_, hint)| *hint)).next()?;
    Some(ApiError::new("UNIMPLEMENTED", format!("{endpoint} is not supported by Quorate: {hint}")))
}

/// The usage of common endpoints, shown when a request has the wrong arguments or a misspelled name.
const USAGES: &[&str] = &[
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

/// The reason of the error for a path that is no endpoint.
pub(crate) const UNKNOWN_ENDPOINT: &str = "UNKNOWN_ENDPOINT";

/// Returns the error for a request that matches no endpoint, with the correct usage or similar names.
pub fn unknown(request: &ApiRequest) -> ApiError {
    let name = |usage: &&&str| usage.split(['/', '?']).next() == Some(&request.word);
    if let Some(usage) = USAGES.iter().find(name) {
        return ApiError::invalid(format!("wrong arguments; usage: /api/{usage}"));
    }
    let names = USAGES.iter().filter_map(|usage| usage.split(['/', '?']).next()).map(str::to_owned);
    let suggestions = match similar_names(&request.word, names) {
        suggestions if suggestions.is_empty() => String::new(),
        suggestions => format!("; did you mean {}?", suggestions.join(", ")),
    };
    ApiError::new(UNKNOWN_ENDPOINT, format!("unknown orchestrator endpoint `{}`{suggestions}", request.word))
}
