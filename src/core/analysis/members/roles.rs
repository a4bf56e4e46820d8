//! Servers whose role and state do not agree: writable, errant, left behind by a change of primary.

use super::{MemberRow, server::Server};
use crate::{
    core::{
        analysis::{Class, Code, Repair, Severity},
        structure::{Member, MemberState, orders::Cause},
    },
    model::{gtid::GtidSet, policy::OnWritableReplica},
};

pub(super) const ROWS: &[MemberRow] = &[
    MemberRow {
        code: Code::WritableReplica,
        class: Class::Settings,
        severity: Severity::Critical,
        repair: Repair::StandingOrder,
        describes: "a server that is not the primary takes clients' writes, which nobody else gets",
        applies: |s| is_beside(s) && s.facts.is_some_and(|facts| facts.writable()),
        says: writable,
    },
    MemberRow {
        code: Code::ErrantReplica,
        class: Class::None,
        severity: Severity::Warning,
        repair: Repair::Nothing,
        describes: "a replica holds transactions that the primary lacks",
        applies: |s| is_beside(s) && s.member.state == MemberState::Normal && !errant(s).is_empty(),
        says: |s| format!("{} holds transactions that the primary lacks: {}", s.title(), errant(s)),
    },
    MemberRow {
        code: Code::LeftBehindReplica,
        class: Class::None,
        severity: Severity::Warning,
        repair: Repair::StandingOrder,
        describes: "the last change of the primary left a replica behind",
        applies: |s| {
            is_beside(s)
                && s.member.state == MemberState::Normal
                && s.order.is_some_and(|order| order.cause == Cause::LeftBehind)
        },
        says: |s| {
            let order = s.order.map(|order| order.id).unwrap_or_default();
            format!(
                "{} was left behind by the last change of the primary: standing order {order} points it at {} as soon as that \
                 can be done",
                s.title(),
                primary(s)
            )
        },
    },
    MemberRow {
        code: Code::BrokenPair,
        class: Class::Settings,
        severity: Severity::Warning,
        repair: Repair::RestoreDesiredState,
        describes: "the primary should replicate from its co-primary and does not",
        applies: |s| missing_partner(s).is_some(),
        says: |s| {
            let partner = missing_partner(s).map(|partner| partner.address.to_string()).unwrap_or_default();
            format!(
                "{} does not replicate from its co-primary {partner}; the pair is restored once that one replicates",
                s.title()
            )
        },
    },
];

/// Returns the primary's desired co-primary, if the primary has no channel from it.
fn missing_partner<'a>(s: &Server<'a>) -> Option<&'a Member> {
    let facts = s.facts.filter(|_| s.is_primary && !s.recovery_runs)?;
    let partner = s.cluster.members.get(s.cluster.desired.partner_of(&s.member.server)?)?;
    facts.channel_from(&partner.identity, &partner.address, "").is_none().then_some(partner)
}

/// There is a primary, it is another, and nobody is changing that.
fn is_beside(s: &Server<'_>) -> bool {
    !s.is_primary && s.cluster.primary.is_some() && !s.recovery_runs
}

fn primary(s: &Server<'_>) -> String {
    s.cluster.primary_member().map(|primary| primary.address.to_string()).unwrap_or_default()
}

fn writable(s: &Server<'_>) -> String {
    let what = match (s.order, s.policy.on_writable_replica) {
        (Some(order), _) => format!("standing order {} closes it", order.id),
        (None, OnWritableReplica::Tell) => "policy leaves that to people: set its read_only".to_owned(),
        (None, OnWritableReplica::Close) => {
            "it is closed once the primary is seen to take writes as well".to_owned()
        }
    };
    format!("{} takes clients' writes, and {} is the primary; {what}", s.title(), primary(s))
}

/// What it has executed and the primary has not. What the primary itself wrote may only be on its way to this node's eyes.
fn errant(s: &Server<'_>) -> GtidSet {
    let nothing = GtidSet::empty(s.cluster.flavor);
    let (Some(facts), Some(primary)) = (s.facts, s.primary) else { return nothing };
    let ahead = facts.executed.subtract(&primary.in_hand());
    ahead.subtract(&ahead.written_by(&primary.identity))
}
