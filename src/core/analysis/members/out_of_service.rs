//! Problems of members that are out of service: quarantined, or replaced as primary and not yet rejoined.

use super::{
    MemberRow,
    reachability::unreachable_message,
    server::{ServerReachability, ServerView, format_duration},
};
use crate::{
    analysis::{Class, Code, Repair, Severity},
    structure::{MemberState, rejoin_tasks::quarantine_text},
};

pub(super) const ROWS: &[MemberRow] = &[
    MemberRow {
        code: Code::QuarantinedServer,
        class: Class::None,
        severity: Severity::Warning,
        repair: Repair::Nothing,
        describes: "a server has diverged from the primary; it is read-only and does not replicate",
        applies: |s| matches!(s.member.state, MemberState::Quarantined { .. }),
        says: quarantined,
    },
    MemberRow {
        code: Code::ReplacedPrimary,
        class: Class::None,
        severity: Severity::Warning,
        repair: Repair::Nothing,
        describes: "a former primary is still down, or is being fenced and rejoined",
        applies: |s| s.member.is_replaced(),
        says: replaced,
    },
];

fn quarantined(s: &ServerView<'_>) -> String {
    let MemberState::Quarantined { errant, why } = &s.member.state else { return s.title() };
    format!("server {} is quarantined: it {}", s.member.address, quarantine_text(errant, why))
}

fn replaced(s: &ServerView<'_>) -> String {
    let address = &s.member.address;
    match &s.presence {
        ServerReachability::Answers => {
            format!(
                "old primary {address} is back; it is being fenced, checked for errant transactions \
                 and rejoined"
            )
        }
        ServerReachability::Away { how, for_ms: Some(ms) } => {
            let ago = format_duration(*ms);
            format!(
                "old primary {address} is still down ({how}, last response {ago} ago); it will be \
                 fenced when it returns"
            )
        }
        ServerReachability::Away { .. } => {
            format!("old primary {address} is still down; {}", unreachable_message(s))
        }
        ServerReachability::Full => format!("old primary {address} cannot be fenced: too many connections"),
        ServerReachability::LoginFailed { why } => {
            format!("old primary {address} cannot be fenced because this node cannot log in: {why}")
        }
        ServerReachability::Stranger { seen } => {
            format!(
                "old primary {address} has not returned; a different server responds at its address: {seen}"
            )
        }
        ServerReachability::Unknown { why } => format!("old primary {address} has not returned: {why}"),
    }
}
