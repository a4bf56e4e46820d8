//! Keeps a former primary offline for as long as it holds prepared XA transactions (`replicated::prepared_xa`).

use super::{
    context::Context,
    intent::{AfterStep, Response, Task},
    rules::Finding,
};
use crate::{
    mutant::{Mutant, is_injected},
    replicated::{Change, prepared_xa::XaCheck},
    step::Action,
    structure::Member,
};
use quorate_model::{facts::ServerFacts, server::ServerId};

/// The columns for the oldest and the newest transaction that has changed rows, or 0. Without XA_RECOVER_ADMIN nothing
/// shows which are prepared, but a read-only server can commit no others.
const RANGE: &str = "COALESCE(MIN(trx_id+0),0), COALESCE(MAX(trx_id+0),0)";
const UNFINISHED: &str =
    "FROM information_schema.INNODB_TRX WHERE trx_rows_modified>0 AND trx_state<>'ROLLING BACK'";
const IS_PERSISTED: &str = "(SELECT COUNT(*) FROM performance_schema.persisted_variables \
    WHERE VARIABLE_NAME='offline_mode' AND VARIABLE_VALUE='ON')";

fn propose(cx: &Context<'_>, server: &ServerId, check: XaCheck) -> Change {
    Change::RecordXaCheck { cluster: cx.cluster.id.clone(), server: server.clone(), check }
}

/// Returns the demotion after which a member is still to be checked. Its rejoin waits for that, because it ends the
/// protection of semi-sync and brings the new primary's transactions.
pub(super) fn due_check(cx: &Context<'_>, server: &ServerId) -> Option<u64> {
    let demotion = cx.state.unchecked_demotion(cx.cluster, server)?;
    // An account without the privilege PROCESS sees neither dump threads nor transactions.
    let is_possible = cx.observation(server)?.facts.as_ref()?.dump_clients.is_some()
        && propose(cx, server, XaCheck { demotion, held_up_to: None, was_fenced_offline: false }).level()
            <= cx.state.feature_level;
    (is_possible && !is_injected(Mutant::PreparedXaLeftOpen)).then_some(demotion)
}

/// Finds fenced former primaries that are unchecked or kept offline, and reads their transactions.
pub(super) fn find(cx: &Context<'_>) -> Vec<Finding> {
    let finding = |(member, facts): (&Member, &ServerFacts)| {
        let server = &member.server;
        let sql = if facts.read_only && due_check(cx, server).is_some() {
            format!("SELECT {RANGE} {UNFINISHED}")
        } else if cx.state.is_offline_for_xa(server) {
            let can_persist = !facts.identity.flavor.is_before_mysql_8(&facts.version);
            let persisted = if can_persist { IS_PERSISTED } else { "@@offline_mode" };
            format!("SELECT {RANGE}, @@offline_mode, {persisted} {UNFINISHED}")
        } else {
            return None;
        };
        let version = (cx.state.xa_checks.get(server), facts.offline_mode, cx.reachability_version());
        let task = Task::Query { addresses: vec![member.address.clone()], sql };
        Some(Finding::new(task).about(server).version(version))
    };
    cx.members().filter_map(finding).collect()
}

/// Records what a check has found, and then switches `offline_mode` on or off as those transactions require.
pub(super) fn decide(cx: &Context<'_>, subject: &str, response: Response) -> Option<Task> {
    let member = cx.cluster.members.get(&ServerId(subject.to_owned()))?;
    let (server, recorded) = (&member.server, cx.state.xa_checks.get(&member.server));
    let Response::Rows(mut rows) = response else { return None };
    let row = match rows.remove(&member.address)? {
        Ok(row) => row,
        Err(why) => return Some(Task::Fail(why)),
    };
    let numbers: Vec<u64> = row.iter().map(|value| value.as_ref()?.parse().ok()).collect::<Option<_>>()?;
    let held_up_to = recorded.and_then(|check| check.held_up_to);
    let check = match numbers[..] {
        [_, newest] => XaCheck {
            demotion: due_check(cx, server)?,
            held_up_to: Some(newest).filter(|id| *id > 0).or(held_up_to),
            was_fenced_offline: held_up_to.is_none() && cx.fresh.get(server)?.offline_mode == Some(true),
        },
        [oldest, _, is_offline, is_persisted] => {
            let on = (1..=held_up_to?).contains(&oldest) && !cx.is_primary(server);
            if [is_offline, is_persisted] != [u64::from(on); 2] {
                return Some(cx.run(member, Action::SetOfflineMode { on }, AfterStep::Refresh));
            }
            XaCheck { held_up_to: None, ..*recorded.filter(|_| !on)? }
        }
        _ => return None,
    };
    Some(Task::Propose(propose(cx, server, check)))
}
