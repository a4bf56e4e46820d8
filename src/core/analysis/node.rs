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
