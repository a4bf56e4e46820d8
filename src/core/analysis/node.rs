//! The problems that no row of a table finds. They are never evidence against a server.

use super::{Class, Code, Repair, Severity, rows::CodeInfo};

/// The properties of the codes that describe a node.
pub const CODES: [CodeInfo; 2] = [
    CodeInfo {
        code: Code::NodeOverloaded,
        class: Class::None,
        severity: Severity::Warning,
        repair: Repair::Nothing,
        describes: "a node lacks CPU time, and probes replicas less often",
    },
    CodeInfo {
        code: Code::NodeOutOfResources,
        class: Class::None,
        severity: Severity::Critical,
        repair: Repair::Nothing,
        describes: "a node has run out of open files, local ports or socket memory",
    },
];

/// The properties of the codes that each node finds when it lists problems. They are never stored.
pub const LISTED: [CodeInfo; 12] = [
    listed(Code::NodeLacksLog, Severity::Critical, "a node responds, but does not hold the Raft log"),
    listed(
        Code::OutsideChannelDown,
        Severity::Critical,
        "the primary does not replicate from the source outside its cluster",
    ),
    listed(
        Code::OwnWritesSuspended,
        Severity::Warning,
        "Quorate writes nothing to the cluster, because a replica might fail to apply it",
    ),
    listed(
        Code::ConditionalProtection,
        Severity::Info,
        "a setting, an account or a version makes the protection of semi-sync conditional",
    ),
    listed(
        Code::WritesDown,
        Severity::Critical,
        "the cluster takes no writes, and no other critical problem says so",
    ),
    listed(
        Code::LagNotMeasured,
        Severity::Warning,
        "the lag query or heartbeat of policy `lag_by` works on no replica",
    ),
    listed(Code::NodeDown, Severity::Warning, "a node does not respond to the leader"),
    listed(Code::NoQuorum, Severity::Critical, "a node hears no leader that has a quorum"),
    listed(
        Code::CertificateExpires,
        Severity::Warning,
        "a certificate expires within two weeks, or has expired",
    ),
    listed(
        Code::UpgradeAwaitsChoice,
        Severity::Warning,
        "an upgrade waits for an operator, because clusters would lose their failover",
    ),
    listed(
        Code::UnnamedReplica,
        Severity::Warning,
        "a replica is not managed, because no operator has named it and the nodes cannot verify it",
    ),
    listed(
        Code::OfflineReplica,
        Severity::Warning,
        "a replica in service turns clients away, because `offline_mode` is on",
    ),
];

const fn listed(code: Code, severity: Severity, describes: &'static str) -> CodeInfo {
    CodeInfo { code, class: Class::None, severity, repair: Repair::Nothing, describes }
}
