//! Problems of servers whose state does not match their role: writable, errant, or left behind by a recovery.

use super::{MemberRow, server::ServerView};
use crate::{
    analysis::{Class, Code, Repair, Severity, heartbeats, problem::View, unsent},
    structure::{Member, rejoin_tasks::RejoinCause},
};
use quorate_model::{facts::Receiver, gtid::GtidSet, policy::OnWritableReplica};

pub(super) const ROWS: &[MemberRow] = &[
    MemberRow {
        code: Code::WritableReplica,
        class: Class::Settings,
        severity: Severity::Critical,
        repair: Repair::RejoinTask,
        describes: "a server other than the primary is writable (risk of split brain)",
        applies: |s| is_settled_non_primary(s) && s.facts.is_some_and(|facts| facts.writable()),
        says: writable,
    },
    MemberRow {
        code: Code::HistoryRewritten,
        class: Class::None,
        severity: Severity::Critical,
        repair: Repair::Nothing,
        describes: "a primary has lost transactions, and may have reused their GTIDs",
        applies: |s| s.cluster.history_losses.get(&s.member.server).is_some_and(|loss| !loss.is_accepted),
        says: rewritten,
    },
    MemberRow {
        code: Code::ErrantReplica,
        class: Class::None,
        severity: Severity::Warning,
        repair: Repair::Nothing,
        describes: "a replica has errant transactions, which the primary lacks",
        // An operation can wait for minutes, so it must not hide that the data has diverged.
        applies: |s| {
            !s.is_primary && !s.primary_may_change && s.member.is_in_service() && !errant(s).is_empty()
        },
        says: |s| format!("{} has errant transactions, which the primary lacks: {}", s.title(), errant(s)),
    },
    MemberRow {
        code: Code::IncompleteReplica,
        class: Class::None,
        severity: Severity::Warning,
        repair: Repair::Nothing,
        describes: "a replica lacks transactions that the primary has in no binlog",
        applies: |s| never_sent(s).is_some(),
        says: |s| {
            format!(
                "{} lacks {}, which the primary has executed but has in no binlog, so it can never get them and \
                 will be refused at its next connection; run `quorate reseed {}`",
                s.title(),
                never_sent(s).map(|gone| gone.to_string()).unwrap_or_default(),
                s.member.address
            )
        },
    },
    MemberRow {
        code: Code::LeftBehindReplica,
        class: Class::None,
        severity: Severity::Warning,
        repair: Repair::RejoinTask,
        describes: "the last failover or switchover did not point a replica at the new primary",
        applies: |s| {
            is_settled_non_primary(s)
                && s.member.is_in_service()
                && (s.task.is_some_and(|task| task.cause == RejoinCause::LeftBehind) || dead_end(s).is_some())
        },
        says: |s| {
            if let Some(end) = dead_end(s) {
                return format!(
                    "{} may miss writes from {}, because it is below {}, which is out of service; move it or reseed it",
                    s.title(),
                    primary(s),
                    end.address
                );
            }
            let task = s.task.map(|task| task.id).unwrap_or_default();
            format!(
                "{} was left behind by the last failover or switchover; rejoin task {task} will \
                 point it at {} {}",
                s.title(),
                primary(s),
                match s
                    .channel
                    .is_some_and(|channel| channel.applier_error.is_some() && !channel.applier_running)
                {
                    true => "once its SQL thread is repaired",
                    false => "as soon as possible",
                }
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
                "{} does not replicate from its co-primary {partner}; this is restored once the \
                 co-primary is replicating",
                s.title()
            )
        },
    },
];

/// Returns what a direct replica will never get. One that the primary has refused is a `BrokenReplica` instead.
fn never_sent(s: &ServerView<'_>) -> Option<GtidSet> {
    let is_direct =
        is_settled_non_primary(s) && s.member.is_in_service() && s.member.source == s.cluster.primary;
    let is_refused = s.channel?.receiver == Receiver::Stopped && s.channel?.receiver_error.is_some();
    unsent::never_reaching(s.primary.filter(|_| is_direct && !is_refused)?, s.facts?)
}

/// Returns an out-of-service server in a replica's chain of sources, unless a rejoin task will change that.
fn dead_end<'a>(s: &ServerView<'a>) -> Option<&'a Member> {
    let members = &s.cluster.members;
    let sources = std::iter::successors(s.source.filter(|_| s.task.is_none()), |member| {
        members.get(member.source.as_ref()?)
    });
    // A ring has no end, so the walk is limited.
    sources
        .take(members.len())
        .take_while(|member| s.cluster.primary.as_ref() != Some(&member.server))
        .find(|member| member.is_quarantined() || member.is_replaced() && !s.policy.rejoin)
}

/// Returns the primary's desired co-primary, if the primary has no channel from it.
fn missing_partner<'a>(s: &ServerView<'a>) -> Option<&'a Member> {
    let facts = s.facts.filter(|_| s.is_primary && !s.recovery_runs)?;
    let partner = s.cluster.members.get(s.cluster.desired.partner_of(&s.member.server)?)?;
    facts.channel_from(&partner.identity, &partner.address, "").is_none().then_some(partner)
}

/// Returns whether another server is the primary and no recovery or operation is changing this one.
fn is_settled_non_primary(s: &ServerView<'_>) -> bool {
    !s.is_primary && s.cluster.primary.is_some() && !s.recovery_runs
}

fn primary(s: &ServerView<'_>) -> String {
    s.cluster.primary_member().map(|primary| primary.address.to_string()).unwrap_or_default()
}

fn writable(s: &ServerView<'_>) -> String {
    let what = match (s.task, s.policy.on_writable_replica) {
        (Some(task), _) => format!("rejoin task {} is making it read-only", task.id),
        (None, _) if s.cluster.was_found_writable(&s.member.server) => format!(
            "it was so when it was discovered, so Quorate leaves it alone. If it takes writes of its own, a failover \
             may leave it and its replicas behind, and lose what only they have received. If it is a replica, run \
             `quorate read-only on {}`; otherwise put it in downtime",
            s.member.address
        ),
        (None, OnWritableReplica::Tell) => {
            "policy only reports this, so set read_only on it yourself".to_owned()
        }
        (None, OnWritableReplica::Close) if s.primary.is_some_and(|primary| !primary.writable()) => format!(
            "the primary is read-only, so you may have to choose. To keep the primary, run `quorate read-only on {}`",
            s.member.address
        ),
        (None, OnWritableReplica::Close) => {
            "it will be made read-only once the primary is confirmed to keep its role".to_owned()
        }
    };
    format!("{} is writable although {} is the primary; {what}", s.title(), primary(s))
}

fn rewritten(s: &ServerView<'_>) -> String {
    let Some(loss) = s.cluster.history_losses.get(&s.member.server) else { return s.title() };
    let holders = loss.holders.iter().filter_map(|holder| s.cluster.members.get(holder));
    let holders: Vec<String> = holders.map(|holder| holder.address.to_string()).collect();
    let copies = match holders.is_empty() {
        true => "no other server has them".to_owned(),
        false => format!("do not rebuild {}, which may hold the only copy", holders.join(" or ")),
    };
    format!("{} has lost {}, and may reuse these GTIDs; {copies}", s.title(), loss.lost)
}

/// Returns the transactions that the server has executed and the primary lacks. Those that originate on the
/// primary count only after a history loss, because the primary's probe result may simply be older.
fn errant(s: &ServerView<'_>) -> GtidSet {
    let nothing = GtidSet::empty(s.cluster.flavor);
    let (Some(facts), Some(primary)) = (s.facts, s.primary) else { return nothing };
    let ahead = facts.executed.subtract(&primary.executed_or_received());
    let mut errant = ahead.subtract(&ahead.written_by(&primary.identity));
    let disputed = s.cluster.primary.as_ref().and_then(|id| s.cluster.disputed(&s.member.server, facts, id));
    disputed.iter().for_each(|disputed| errant.merge(disputed));
    errant
}

/// Returns whether all of the server's errant transactions are heartbeats.
pub(super) fn has_only_heartbeats(view: &View<'_>, s: &ServerView<'_>) -> bool {
    let inspected = s.cluster.members.values().filter_map(|member| {
        Some((&member.identity, view.observations.get(&member.server)?.access.as_deref()?))
    });
    s.primary.is_some_and(|primary| heartbeats::explain(&errant(s), primary, inspected))
}
