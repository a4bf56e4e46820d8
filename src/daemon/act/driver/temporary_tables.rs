//! Ends the applications' sessions behind the fence of a switchover, if one may have a temporary table in the binlog.
//!
//! The server logs the end of such a table even while it is read-only. Before its final position is read, that reaches
//! the next primary like any other transaction. Any later, it would be errant.

use std::time::Duration;

use futures::future::select_ok;
use tokio::time::Instant;

use super::proxies::names_of;
use crate::base::context::NodeContext;
use quorate_core::{
    plan::sessions::Selection,
    replicated::{Phase, Recovery, RecoveryKind},
    step::StepEnd,
    structure::Target,
};
use quorate_executor::{Permit, may_log_temporary_tables, replicated_temporary_tables};
use quorate_model::address::Address;

const QUERY_TIMEOUT: Duration = Duration::from_millis(1_300);

/// What a switchover needs in order to check for such tables.
#[derive(Clone)]
pub(super) struct TemporaryTables {
    /// The replicas that are asked whether there is such a table. Their count misses one that is older than their last
    /// start or is not committed yet. So they are asked only if a proxy may be moving the sessions.
    replicas: Vec<Address>,
    spared: Vec<String>,
}

/// Returns whether a query yields 0. Anything else, including no response, leaves the question open.
async fn is_zero(context: &NodeContext, address: &Address, sql: &str) -> Result<bool, ()> {
    let row = context.within(QUERY_TIMEOUT, context.ports.servers.query(address, sql)).await;
    Ok(matches!(&row.ok_or(())?.map_err(drop)?[..], [Some(count)] if count == "0"))
}

impl TemporaryTables {
    /// Returns `None` if the recovery need not check. That is decided before writes pause.
    pub(super) async fn suspect(context: &NodeContext, recovery: &Recovery) -> Option<Self> {
        if recovery.kind != RecoveryKind::Switchover || recovery.phase != Phase::Started {
            return None;
        }
        let (old, policy) =
            (&recovery.old_primary, context.read(|state| state.policy_of(&recovery.cluster).clone()));
        if policy.end_sessions_after_ms == 0
            || is_zero(context, &old.address, &may_log_temporary_tables(old.identity.flavor)).await
                == Ok(true)
        {
            return None;
        }
        let has_proxy = context.proxies.serves(&names_of(context, &recovery.cluster));
        let replicas = recovery.revoked.iter().map(|replica| &replica.target).filter(|_| has_proxy);
        let eligible = replicas.filter(|replica| recovery.to.as_ref().is_none_or(|to| *to == replica.server));
        Some(Self {
            replicas: eligible.map(|replica| replica.address.clone()).collect(),
            spared: policy.spared_accounts,
        })
    }

    /// Completes the step that has made the old primary read-only, so that its facts include the end of the tables.
    pub(super) async fn end_behind(
        &self,
        context: &NodeContext,
        on: (&Permit, &Target),
        fence: StepEnd,
        until: Instant,
    ) -> StepEnd {
        let StepEnd::Done(mut report) = fence else { return fence };
        let Some(sql) = report.facts.as_ref().map(|facts| replicated_temporary_tables(&facts.executed))
        else {
            return StepEnd::Done(report);
        };
        let counts: Vec<_> =
            self.replicas.iter().map(|replica| Box::pin(is_zero(context, replica, &sql))).collect();
        if !counts.is_empty() && matches!(select_ok(counts).await, Ok((true, _))) {
            return StepEnd::Done(report);
        }
        let left = until.saturating_duration_since(Instant::now());
        match context
            .ports
            .servers
            .end_sessions(on, (&self.spared, &Selection::AllBeforeHandover), left)
            .await
        {
            Ok(Some(listing)) if listing.ended > 0 => {
                let separator = if report.note.is_empty() { "" } else { "; " };
                report.note +=
                    &format!("{separator}sessions ended because of temporary tables: {}", listing.ended);
                (report.facts, report.killed) = (Some(Box::new(listing.facts)), listing.ended);
                StepEnd::Done(report)
            }
            Ok(_) => StepEnd::Done(report),
            // The server is read-only, so this is no refusal.
            Err(end) => {
                StepEnd::Unknown { why: format!("sessions with temporary tables could not be ended ({end})") }
            }
        }
    }
}
