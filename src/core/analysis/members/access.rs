//! Problems with the grants and accounts that a failover needs. Each message ends with the statement that
//! fixes it. The checks themselves are in `core::analysis::checks`.

use super::{MemberRow, server::ServerView};
use crate::analysis::{Class, Code, Repair, Severity, checks::Check};

pub(super) const ROWS: &[MemberRow] = &[
    MemberRow {
        code: Code::MissingGrant,
        class: Class::None,
        severity: Severity::Warning,
        repair: Repair::Nothing,
        describes: "Quorate's account lacks a grant, so a failover step would fail",
        applies: |s| has_findings(s, Check::Grants),
        says: |s| message(s, Check::Grants),
    },
    MemberRow {
        code: Code::ReplicationAccountRefused,
        class: Class::None,
        severity: Severity::Warning,
        repair: Repair::Nothing,
        describes: "a server rejects the replication account, so it cannot be a source",
        applies: |s| has_findings(s, Check::ReplicationAccount),
        says: |s| message(s, Check::ReplicationAccount),
    },
    MemberRow {
        code: Code::MovedByOthers,
        class: Class::None,
        severity: Severity::Warning,
        repair: Repair::Nothing,
        describes: "something other than Quorate can change a server's source",
        applies: |s| has_findings(s, Check::Movers),
        says: |s| message(s, Check::Movers),
    },
];

fn has_findings(server: &ServerView<'_>, check: Check) -> bool {
    server.access.is_some() && !check.run(server).is_empty()
}

fn message(server: &ServerView<'_>, check: Check) -> String {
    let found: Vec<String> = check.run(server).iter().map(ToString::to_string).collect();
    format!("{}: {}", server.title(), found.join("; "))
}
