//! Puts the calls that read database servers into their lines.

use std::time::Duration;

use futures::{StreamExt as _, TryFutureExt as _, stream::BoxStream};

use super::NodeBackend;
use crate::serve::readings::Line;
use quorate_api::backend::{Failure, RoleChange};
use quorate_core::replicated::{Outcome, RecoveryKind, State};
use quorate_model::{
    address::Address,
    binlog_export::{ExportPart, ExportSelection},
};

/// For this long after its start, a recovery has the cluster to itself. One that takes longer is waiting for something, and
/// operators must be able to see what.
const RECOVERY_HEAD_START_MS: u64 = 1_000;

impl NodeBackend {
    /// Runs `read` when it is its turn in `line`, unless an equal request does. `what` tells the requests of a line apart.
    pub(super) async fn shared<T, F>(
        &self,
        line: Line,
        what: String,
        read: impl FnOnce(Self) -> F,
    ) -> Result<T, Failure>
    where
        T: Clone + Send + Sync + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let pause = self.clone().give_way_to_recovery(line.clone());
        self.readings.share((line, what), pause, read(self.clone())).await
    }

    async fn give_way_to_recovery(self, line: Line) {
        let started_ms = |state: &State| {
            let cluster = match &line {
                Line::Plans(id) | Line::Checks(id) | Line::Probes(id) => state.clusters.get(id)?,
                Line::Queries(address) => state.member_at(address)?.0,
                Line::Changes { .. } | Line::Backups => return None,
            };
            Some(state.recoveries.get(&cluster.active_recovery?)?.started_ms)
        };
        let Some((started, logged_ms)) =
            self.context.read(|state| Some((started_ms(state)?, state.log_time_ms)))
        else {
            return;
        };
        let now_ms = self.context.group.log_now_ms(self.context.leadership().term).unwrap_or(logged_ms);
        let left =
            Duration::from_millis(RECOVERY_HEAD_START_MS.saturating_sub(now_ms.saturating_sub(started)));
        self.context.within(left, self.context.wait_until(|state| started_ms(state).is_none())).await;
    }

    /// Starts a requested change of the primary. It waits only for other such requests, and is about the primary that the
    /// cluster had when it arrived.
    pub(super) async fn start_in_turn(
        &self,
        request: &RoleChange,
        epoch: u64,
        by: &str,
        id: Option<&str>,
    ) -> Result<u64, Failure> {
        let (cluster, is_failover) =
            (self.cluster(&request.cluster)?, request.kind != RecoveryKind::Switchover);
        let _turn = self.readings.turn(Line::Changes { cluster: cluster.id, is_failover }).await?;
        match self.context.read(|state| state.requests.get(id?).cloned()) {
            Some(Outcome::Done { id, .. }) => Ok(id),
            _ => self.role_changes().start(request, Some(epoch), by, id).await,
        }
    }

    /// Returns an export that holds the server's turn until it is dropped.
    pub(super) fn export_in_turn(
        &self,
        address: &Address,
        selection: ExportSelection,
    ) -> BoxStream<'static, Result<ExportPart, String>> {
        let parts = self.context.ports.servers.export_transactions(address, selection);
        let turn = self.readings.turn(Line::Queries(address.clone())).map_err(|error| error.to_string());
        let held = turn.map_ok(|turn| {
            parts.map(move |part| {
                let _held = &turn;
                part.map_err(|error| error.to_string())
            })
        });
        held.try_flatten_stream().boxed()
    }
}
