//! The sentences that say why one candidate was chosen and the others were not.

use super::{Candidate, not_chosen};
use crate::{
    refusal::Considered,
    replicated::recovery::{Recovery, RecoveryKind},
};
use quorate_model::gtid::GtidSet;

/// Adds one sentence for each candidate to `considered`.
pub(super) fn explain(
    recovery: &Recovery,
    chosen: &Candidate<'_>,
    others: &[Candidate<'_>],
    held: &GtidSet,
    considered: &mut Vec<Considered>,
) {
    let lacks = held.subtract(&chosen.will_hold());
    let holds = match (lacks.is_empty(), recovery.kind) {
        (true, _) if chosen.catch_up.is_some() => {
            "will have everything that the replicas received".to_owned()
        }
        (true, _) => "has everything that the replicas received".to_owned(),
        (false, RecoveryKind::Switchover) => {
            format!("will catch up before it is promoted (now lacks {lacks})")
        }
        (false, _) => format!(
            "is the most up to date, but received transactions are lost (it lacks {lacks}{})",
            chosen.unusable_donors_text()
        ),
    };
    let to_apply = chosen.facts.executed.count_missing(&chosen.reported);
    let catch_up = chosen.catch_up.as_ref().map(|catch_up| format!("; {catch_up}")).unwrap_or_default();
    let reservations_text = chosen.warnings_text();
    considered.push(Considered {
        server: chosen.member.server.clone(),
        address: chosen.member.address.to_string(),
        chosen: true,
        why: format!(
            "{holds}, {to_apply} still to apply, promotion rule {}{catch_up}{reservations_text}",
            chosen.rule
        ),
    });
    for other in others {
        considered.push(not_chosen(other.member, why_ranked_lower(recovery, chosen, other, held)));
    }
}

/// Returns why `other` is ranked after the chosen candidate: the first criterion in which they differ.
fn why_ranked_lower(
    recovery: &Recovery,
    chosen: &Candidate<'_>,
    other: &Candidate<'_>,
    held: &GtidSet,
) -> String {
    let lacks = held.subtract(&other.will_hold());
    if recovery.kind == RecoveryKind::Switchover {
        if other.lags() && !chosen.lags() {
            return match other.lag_s {
                Some(lag) => format!("it lags by {lag} s"),
                None => "its lag is unknown".into(),
            };
        }
        if chosen.lags() && other.held.count_missing(held) > chosen.facts.executed.count_missing(held) {
            return format!("it lacks {lacks}");
        }
    } else if !lacks.is_empty() && !held.subtract(&chosen.will_hold()).contains(&lacks) {
        return format!("it lacks {lacks}");
    }
    if let Some(reason) =
        other.drawbacks.text().filter(|_| other.drawbacks.weight() > chosen.drawbacks.weight())
    {
        return reason;
    }
    if let Some(warning) = other.purge_warning().filter(|_| other.stranded.len() > chosen.stranded.len()) {
        return warning;
    }
    if let Some(reason) =
        other.compatibility_warning().filter(|_| other.incompatibility() > chosen.incompatibility())
    {
        return reason;
    }
    if recovery.shown.as_ref() == Some(&chosen.member.server) {
        return format!("the plan that was confirmed names {}", chosen.member.address);
    }
    if let (None, Some(catch_up)) = (&chosen.catch_up, &other.catch_up) {
        return format!("it lacks {}", catch_up.missing);
    }
    if let Some(lag) = other.lag_s.filter(|_| other.has_backlog() && !chosen.has_backlog()) {
        return format!("it lags by {lag} s");
    }
    if other.rule != chosen.rule {
        return format!("its promotion rule is {}, and the chosen server's is {}", other.rule, chosen.rule);
    }
    if let (None, Some(source)) = (chosen.intermediate_source, other.intermediate_source) {
        return format!(
            "it is no more up to date than the chosen server, and replicates through {}",
            source.address
        );
    }
    if recovery.to.is_some() {
        return format!("{} was requested", chosen.member.address);
    }
    format!("it has received as much; {} was preferred by datacenter, lag or address", chosen.member.address)
}
