//! The problems of a node itself. They belong to no cluster, and are never evidence against a server.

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

/// The codes of problems that are derived when they are listed, and never stored. [`Code`] is part of the stored records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum UnstoredCode {
    NodeLacksLog,
    OutsideChannelDown,
    OwnWritesSuspended,
    WritesDown,
    LagNotMeasured,
    NodeDown,
    NoQuorum,
    CertificateExpires,
}

impl UnstoredCode {
    pub const ALL: &[Self] = &[
        Self::NodeLacksLog,
        Self::OutsideChannelDown,
        Self::OwnWritesSuspended,
        Self::WritesDown,
        Self::LagNotMeasured,
        Self::NodeDown,
        Self::NoQuorum,
        Self::CertificateExpires,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::NodeLacksLog => "NodeLacksLog",
            Self::OutsideChannelDown => "OutsideChannelDown",
            Self::OwnWritesSuspended => "OwnWritesSuspended",
            Self::WritesDown => "WritesDown",
            Self::LagNotMeasured => "LagNotMeasured",
            Self::NodeDown => "NodeDown",
            Self::NoQuorum => "NoQuorum",
            Self::CertificateExpires => "CertificateExpires",
        }
    }

    pub fn severity(self) -> Severity {
        match self {
            Self::NodeLacksLog | Self::OutsideChannelDown | Self::WritesDown | Self::NoQuorum => {
                Severity::Critical
            }
            Self::OwnWritesSuspended | Self::LagNotMeasured | Self::NodeDown | Self::CertificateExpires => {
                Severity::Warning
            }
        }
    }

    pub fn describes(self) -> &'static str {
        match self {
            Self::NodeLacksLog => "a node responds, but does not hold the Raft log",
            Self::OutsideChannelDown => "the primary does not replicate from the source outside its cluster",
            Self::WritesDown => "the cluster takes no writes, and no other critical problem says so",
            Self::LagNotMeasured => "the lag query or heartbeat of policy `lag_by` works on no replica",
            Self::NodeDown => "a node does not respond to the leader",
            Self::NoQuorum => "a node hears no leader that has a quorum",
            Self::CertificateExpires => "a certificate expires within two weeks, or has expired",
            Self::OwnWritesSuspended => {
                "Quorate writes nothing to the cluster, because a replica might fail to apply it"
            }
        }
    }
}
