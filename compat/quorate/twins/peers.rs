//! The released port `Peers`.

use std::{sync::Arc, time::Duration};

use futures::future::{self, BoxFuture};
use quorate_core::{
    analysis::{Verdict, repairable::RepairableProblems},
    plan::watermarks::Watermarks,
    released::{Change, Step},
    replicated::{self, Outcome},
    step::StepEnd,
};
use quorate_daemon::base::ports::{
    self as living, BatchReceipt, LeaderTimestamp, VerdictBatch, VerdictTime, peers::GrpcPeers,
};
use quorate_model::server::ClusterId;

use super::{Lend, Outside};

/// A step of a committed recovery that the leader asks another node to run.
#[derive(Debug, Clone, PartialEq)]
pub struct Delegation {
    pub recovery: u64,
    pub term: u64,
    pub step: Step,
    pub within: Duration,
}

impl From<Delegation> for living::Delegation {
    fn from(Delegation { recovery, term, step, within }: Delegation) -> Self {
        Self { recovery, term, step: step.into(), within }
    }
}

impl From<living::Delegation> for Delegation {
    fn from(living::Delegation { recovery, term, step, within }: living::Delegation) -> Self {
        Self { recovery, term, step: step.into(), within }
    }
}

/// Requests to the other nodes.
pub trait Peers: Send + Sync + 'static {
    fn report(
        &self,
        node: u64,
        verdict: Verdict,
        verdict_time: Option<VerdictTime>,
    ) -> BoxFuture<'static, Result<Option<LeaderTimestamp>, String>>;
    fn report_batch(
        &self,
        node: u64,
        batch: VerdictBatch,
    ) -> BoxFuture<'static, Result<BatchReceipt, String>> {
        let reports = batch.verdicts.into_iter().map(|(verdict, time)| self.report(node, verdict, time));
        let reports = future::try_join_all(reports);
        Box::pin(async move {
            let stamp = reports.await?.pop().flatten();
            Ok(BatchReceipt { is_accepted: stamp.is_some(), stamp, accepts_renewals: false })
        })
    }
    fn urgent(
        &self,
        node: u64,
        cluster: ClusterId,
        bound_ms: u64,
    ) -> BoxFuture<'static, Result<Verdict, String>>;
    fn delegate(&self, node: u64, delegation: Delegation) -> BoxFuture<'static, Result<StepEnd, String>>;
    fn marks(&self, node: u64, cluster: ClusterId) -> BoxFuture<'static, Result<Watermarks, String>>;
    fn ailing(&self, node: u64, cluster: ClusterId)
    -> BoxFuture<'static, Result<RepairableProblems, String>>;
    fn level(&self, node: u64) -> BoxFuture<'static, Result<u32, String>>;
    fn submit(
        &self,
        node: u64,
        change: Change,
        by: String,
        request_id: Option<String>,
    ) -> BoxFuture<'static, Result<(u64, Outcome), String>>;
    fn hold_clients(
        &self,
        _node: u64,
        _cluster: ClusterId,
        _recovery: u64,
        _expires_in_ms: u64,
    ) -> BoxFuture<'static, Result<bool, String>> {
        Box::pin(future::ready(Ok(true)))
    }
    #[doc(hidden)]
    fn as_living(self: Arc<Self>) -> Option<Arc<dyn living::Peers>> {
        None
    }
}

impl<T: Lend<dyn living::Peers>> Peers for T {
    fn report(
        &self,
        node: u64,
        verdict: Verdict,
        verdict_time: Option<VerdictTime>,
    ) -> BoxFuture<'static, Result<Option<LeaderTimestamp>, String>> {
        self.lend().report(node, verdict, verdict_time)
    }

    fn report_batch(
        &self,
        node: u64,
        batch: VerdictBatch,
    ) -> BoxFuture<'static, Result<BatchReceipt, String>> {
        self.lend().report_batch(node, batch)
    }

    fn urgent(
        &self,
        node: u64,
        cluster: ClusterId,
        bound_ms: u64,
    ) -> BoxFuture<'static, Result<Verdict, String>> {
        self.lend().urgent(node, cluster, bound_ms)
    }

    fn delegate(&self, node: u64, delegation: Delegation) -> BoxFuture<'static, Result<StepEnd, String>> {
        self.lend().delegate(node, delegation.into())
    }

    fn marks(&self, node: u64, cluster: ClusterId) -> BoxFuture<'static, Result<Watermarks, String>> {
        self.lend().watermarks(node, cluster)
    }

    fn ailing(
        &self,
        node: u64,
        cluster: ClusterId,
    ) -> BoxFuture<'static, Result<RepairableProblems, String>> {
        self.lend().repairable_problems(node, cluster)
    }

    fn level(&self, node: u64) -> BoxFuture<'static, Result<u32, String>> {
        self.lend().level(node)
    }

    fn submit(
        &self,
        node: u64,
        change: Change,
        by: String,
        request_id: Option<String>,
    ) -> BoxFuture<'static, Result<(u64, Outcome), String>> {
        self.lend().submit(node, change.into(), by, request_id)
    }

    fn hold_clients(
        &self,
        node: u64,
        cluster: ClusterId,
        recovery: u64,
        expires_in_ms: u64,
    ) -> BoxFuture<'static, Result<bool, String>> {
        self.lend().hold_clients(node, cluster, recovery, expires_in_ms)
    }

    fn as_living(self: Arc<Self>) -> Option<Arc<dyn living::Peers>> {
        Some(self.share())
    }
}

impl living::Peers for Outside<dyn Peers> {
    fn report(
        &self,
        node: u64,
        verdict: Verdict,
        verdict_time: Option<VerdictTime>,
    ) -> BoxFuture<'static, Result<Option<LeaderTimestamp>, String>> {
        self.0.report(node, verdict, verdict_time)
    }

    fn report_batch(
        &self,
        node: u64,
        batch: VerdictBatch,
    ) -> BoxFuture<'static, Result<BatchReceipt, String>> {
        self.0.report_batch(node, batch)
    }

    fn urgent(
        &self,
        node: u64,
        cluster: ClusterId,
        bound_ms: u64,
    ) -> BoxFuture<'static, Result<Verdict, String>> {
        self.0.urgent(node, cluster, bound_ms)
    }

    fn delegate(
        &self,
        node: u64,
        delegation: living::Delegation,
    ) -> BoxFuture<'static, Result<StepEnd, String>> {
        self.0.delegate(node, delegation.into())
    }

    fn watermarks(&self, node: u64, cluster: ClusterId) -> BoxFuture<'static, Result<Watermarks, String>> {
        self.0.marks(node, cluster)
    }

    fn repairable_problems(
        &self,
        node: u64,
        cluster: ClusterId,
    ) -> BoxFuture<'static, Result<RepairableProblems, String>> {
        self.0.ailing(node, cluster)
    }

    fn level(&self, node: u64) -> BoxFuture<'static, Result<u32, String>> {
        self.0.level(node)
    }

    fn submit(
        &self,
        node: u64,
        change: replicated::Change,
        by: String,
        request_id: Option<String>,
    ) -> BoxFuture<'static, Result<(u64, Outcome), String>> {
        self.0.submit(node, change.into(), by, request_id)
    }

    fn hold_clients(
        &self,
        node: u64,
        cluster: ClusterId,
        recovery: u64,
        expires_in_ms: u64,
    ) -> BoxFuture<'static, Result<bool, String>> {
        self.0.hold_clients(node, cluster, recovery, expires_in_ms)
    }
}

pub(crate) fn living_peers(port: Arc<dyn Peers>) -> Arc<dyn living::Peers> {
    port.clone().as_living().unwrap_or_else(|| Arc::new(Outside(port)))
}

impl Lend<dyn living::Peers> for GrpcPeers {
    fn lend(&self) -> &dyn living::Peers {
        self
    }

    fn share(self: Arc<Self>) -> Arc<dyn living::Peers> {
        self
    }
}
