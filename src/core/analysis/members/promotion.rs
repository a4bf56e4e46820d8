//! Problems of the cluster as a whole: whether it has a primary, and whether it could fail over.

use super::{MemberRow, server::ServerView};
use crate::{
    analysis::{Class, Code, Repair, Severity},
    refusal::Refusal,
};

/// The message lists this many servers, and truncates each reason to `REASON_MAX` bytes. `quorate plan` shows
/// everything.
const SERVERS_LISTED: usize = 4;
const REASON_MAX: usize = 100;

pub(super) const ROWS: &[MemberRow] = &[
    MemberRow {
        code: Code::UnclearPrimary,
        class: Class::None,
        severity: Severity::Critical,
        repair: Repair::Nothing,
        describes: "the cluster has no primary or more than one; automatic recovery is off until there is \
             exactly one",
        applies: |s| s.cluster.primary.is_none() && s.source.is_none(),
        says: |s| {
            let address = &s.member.address;
            format!(
                "the cluster has no single primary; {address} could be one, because it replicates \
                 from no other member"
            )
        },
    },
    MemberRow {
        code: Code::NobodyToPromote,
        class: Class::None,
        severity: Severity::Critical,
        repair: Repair::Nothing,
        describes: "no replica could be promoted if the primary failed now",
        // `nobody` is the reason why a failover would be refused now.
        applies: |s| s.is_primary && s.replicas > 0 && !s.recovery_runs && s.nobody.is_some(),
        says: no_candidate_message,
    },
];

fn no_candidate_message(s: &ServerView<'_>) -> String {
    let considered = match s.nobody {
        Some(Refusal::NoSafeCandidate { considered }) if !considered.is_empty() => considered,
        other => {
            let why = other.map(ToString::to_string).unwrap_or_default();
            return format!("if {} failed now, the failover would be refused: {why}", s.title());
        }
    };
    let each = considered.iter().take(SERVERS_LISTED).map(|c| {
        let short = &c.why[..c.why.floor_char_boundary(REASON_MAX)];
        let more = if short.len() < c.why.len() { " ..." } else { "" };
        format!("{}: {short}{more}", c.address)
    });
    let rest = match considered.len().saturating_sub(SERVERS_LISTED) {
        0 => String::new(),
        more => format!("; and {more} more"),
    };
    let each: Vec<String> = each.collect();
    format!("if {} failed now, no replica could be promoted: {}{rest}", s.title(), each.join("; "))
}
