//! The backend as the client thread uses it. Slow calls run on the node's main runtime, identical concurrent
//! calls are merged into one, and reads of the state run directly on the client thread.

use std::{
    collections::BTreeMap,
    future::{Future, poll_fn},
    sync::{Arc, Mutex, PoisonError},
};

use futures::{
    FutureExt as _,
    future::{BoxFuture, Shared},
    stream::BoxStream,
};
use tokio::{
    runtime::Handle,
    sync::{Semaphore, watch},
};

use super::{
    backend::{
        Backend, Backup, CheckFinding, CheckReport, DiscoveryRequest, DiscoveryResult, Failure, GroupChange,
        GroupView, LeaderChannel, LiveServer, PlanView, ProblemView, RequestState, RoleChange,
    },
    worker_thread::run_on,
};
use quorate_core::{
    agreement::DatedVerdict,
    analysis::Code,
    plan::{
        declared_primary::LastSeen,
        proxies::ProxyFault,
        readiness::{Probes, Readiness, assessment::Writes},
        reseed::Readings,
    },
    replicated::{Change, Outcome, State},
};
use quorate_model::{
    address::Address,
    binlog_export::{ExportPart, ExportSelection},
    binlog_transaction::BinlogTransaction,
    facts::ServerFacts,
    gtid::GtidSet,
    server::{ClusterId, ServerId},
};
use quorate_proto::v1 as pb;

/// The maximum number of concurrent calls of one merged kind. Further callers share the next call.
const MAX_CONCURRENT_CALLS: usize = 4;

/// A backend that runs on a different runtime than its caller.
pub struct NodeClient {
    node: Arc<dyn Backend>,
    runtime: Handle,
    barriers: Coalescer<Result<(), Failure>>,
    groups: Coalescer<GroupView>,
    groups_without_hashes: Coalescer<GroupView>,
}

impl NodeClient {
    /// Wraps `node`, whose work runs on the given runtime.
    pub fn new(node: Arc<dyn Backend>, runtime: Handle) -> Self {
        Self {
            node,
            runtime,
            barriers: Coalescer::new(MAX_CONCURRENT_CALLS),
            groups: Coalescer::new(MAX_CONCURRENT_CALLS),
            groups_without_hashes: Coalescer::new(MAX_CONCURRENT_CALLS),
        }
    }

    /// Runs `work` on the node's runtime. Dropping the returned future cancels it.
    fn run_on_node<T, F>(&self, work: impl FnOnce(Arc<dyn Backend>) -> F) -> BoxFuture<'static, T>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let (work, runtime) = (work(self.node.clone()), self.runtime.clone());
        async move { run_on(&runtime, work).await }.boxed()
    }
}

#[tonic::async_trait]
impl Backend for NodeClient {
    fn node_id(&self) -> u64 {
        self.node.node_id()
    }

    fn request_state(&self) -> Arc<RequestState> {
        self.node.request_state()
    }

    fn with_state(&self, see: &mut dyn FnMut(&State)) {
        self.node.with_state(see);
    }

    fn log_now_ms(&self) -> Option<u64> {
        self.node.log_now_ms()
    }

    fn applied(&self) -> watch::Receiver<u64> {
        self.node.applied()
    }

    fn leader(&self) -> watch::Receiver<Option<u64>> {
        self.node.leader()
    }

    fn watch_holds(&self, clusters: Vec<String>, faults: Vec<ProxyFault>) -> BoxStream<'static, pb::Hold> {
        self.node.watch_holds(clusters, faults)
    }

    fn proxy_faults(&self) -> Vec<ProxyFault> {
        self.node.proxy_faults()
    }

    fn confirm_hold(&self, ticket: u64) {
        self.node.confirm_hold(ticket);
    }

    fn leader_channel(&self) -> Option<LeaderChannel> {
        // The first caller opens the shared channel, which must belong to the node's runtime.
        let _runtime = self.runtime.enter();
        self.node.leader_channel()
    }

    fn export_transactions(
        &self,
        address: &Address,
        selection: ExportSelection,
    ) -> BoxStream<'static, Result<ExportPart, String>> {
        self.node.export_transactions(address, selection)
    }

    async fn binlog_position(&self, address: &Address) -> Option<String> {
        let address = address.clone();
        self.run_on_node(|node| async move { node.binlog_position(&address).await }).await
    }

    async fn check_warnings(
        &self,
        cluster: &ClusterId,
        server: Option<&ServerId>,
    ) -> Result<Vec<CheckFinding>, Failure> {
        let (cluster, server) = (cluster.clone(), server.cloned());
        self.run_on_node(|node| async move { node.check_warnings(&cluster, server.as_ref()).await }).await
    }

    async fn unready_replicas(&self, cluster: &ClusterId) -> Result<Vec<String>, Failure> {
        let cluster = cluster.clone();
        self.run_on_node(|node| async move { node.unready_replicas(&cluster).await }).await
    }

    async fn barrier(&self) -> Result<(), Failure> {
        let call = self.run_on_node(|node| async move { node.barrier().await });
        self.barriers.call(call).await
    }

    async fn submit(
        &self,
        change: Change,
        by: &str,
        request_id: Option<&str>,
    ) -> Result<(u64, Outcome), Failure> {
        let (by, id) = (by.to_owned(), request_id.map(str::to_owned));
        self.run_on_node(|node| async move { node.submit(change, &by, id.as_deref()).await }).await
    }

    fn live(&self, cluster: &ClusterId) -> BTreeMap<ServerId, LiveServer> {
        self.node.live(cluster)
    }

    async fn facts(&self, cluster: &ClusterId) -> BTreeMap<ServerId, ServerFacts> {
        self.node.facts(cluster).await
    }

    async fn read_transactions(
        &self,
        address: &Address,
        executed: GtidSet,
        wanted: GtidSet,
    ) -> Result<Vec<BinlogTransaction>, String> {
        let address = address.clone();
        self.run_on_node(|node| async move { node.read_transactions(&address, executed, wanted).await }).await
    }

    async fn read_for_reseed(&self, cluster: &ClusterId, recipient: &Address) -> Result<Readings, Failure> {
        let (cluster, recipient) = (cluster.clone(), recipient.clone());
        self.run_on_node(|node| async move { node.read_for_reseed(&cluster, &recipient).await }).await
    }

    async fn read_for_rewind(&self, cluster: &ClusterId, server: &Address) -> Result<Readings, Failure> {
        let (cluster, server) = (cluster.clone(), server.clone());
        self.run_on_node(|node| async move { node.read_for_rewind(&cluster, &server).await }).await
    }

    fn problems(&self, cluster: &ClusterId) -> Vec<ProblemView> {
        self.node.problems(cluster)
    }

    fn recent_problems(&self, cluster: &ClusterId) -> Vec<ProblemView> {
        self.node.recent_problems(cluster)
    }

    fn unnamed_replicas(&self, cluster: &ClusterId) -> Vec<(Address, Address)> {
        self.node.unnamed_replicas(cluster)
    }

    fn readiness(&self, cluster: &ClusterId) -> Option<Readiness> {
        self.node.readiness(cluster)
    }

    fn writes(&self, cluster: &ClusterId) -> (Writes, u64) {
        self.node.writes(cluster)
    }

    async fn holdup(&self, server: &Address) -> quorate_core::plan::readiness::assessment::Holdup {
        let server = server.clone();
        self.run_on_node(|node| async move { node.holdup(&server).await }).await
    }

    async fn group_problems(&self) -> Vec<(Code, String)> {
        self.node.group_problems().await
    }

    async fn last_seen(&self, cluster: &ClusterId) -> LastSeen {
        self.node.last_seen(cluster).await
    }

    fn probes(&self, cluster: &ClusterId) -> Option<Probes> {
        self.node.probes(cluster)
    }

    fn log_health(&self) -> super::backend::LogHealth {
        self.node.log_health()
    }

    fn node_problems(&self) -> Vec<ProblemView> {
        self.node.node_problems()
    }

    async fn problems_elsewhere(&self, cluster: &str) -> BTreeMap<u64, Vec<pb::Problem>> {
        // The responses grow with the fleet and are decoded on the caller's thread. The connections to the
        // other nodes are shared, and must belong to the node's runtime.
        let mut call = self.node.problems_elsewhere(cluster);
        poll_fn(|context| {
            let _runtime = self.runtime.enter();
            call.as_mut().poll(context)
        })
        .await
    }

    async fn members_elsewhere(&self, cluster: &ClusterId) -> BTreeMap<u64, Vec<pb::Member>> {
        let cluster = cluster.clone();
        self.run_on_node(|node| async move { node.members_elsewhere(&cluster).await }).await
    }

    async fn dated_verdicts(&self, cluster: &ClusterId) -> Vec<DatedVerdict> {
        let cluster = cluster.clone();
        self.run_on_node(|node| async move { node.dated_verdicts(&cluster).await }).await
    }

    async fn discover(
        &self,
        request: DiscoveryRequest,
        credentials: Option<String>,
    ) -> Result<DiscoveryResult, Failure> {
        self.run_on_node(|node| async move { node.discover(request, credentials).await }).await
    }

    async fn node_report(&self) -> pb::NodeReport {
        self.node.node_report().await
    }

    async fn test_credentials(&self, cluster: ClusterId, name: String) -> Result<(), Failure> {
        self.run_on_node(|node| async move { node.test_credentials(cluster, name).await }).await
    }

    async fn check(
        &self,
        cluster: &ClusterId,
        server: Option<&ServerId>,
        own: bool,
    ) -> Result<CheckReport, Failure> {
        let (cluster, server) = (cluster.clone(), server.cloned());
        self.run_on_node(|node| async move { node.check(&cluster, server.as_ref(), own).await }).await
    }

    async fn plan(&self, request: &RoleChange) -> Result<PlanView, Failure> {
        let request = request.clone();
        self.run_on_node(|node| async move { node.plan(&request).await }).await
    }

    async fn plan_in(&self, state: Arc<State>, request: &RoleChange) -> Result<PlanView, Failure> {
        let request = request.clone();
        self.run_on_node(|node| async move { node.plan_in(state, &request).await }).await
    }

    async fn start(
        &self,
        request: &RoleChange,
        epoch: u64,
        by: &str,
        request_id: Option<&str>,
    ) -> Result<u64, Failure> {
        let (request, by, id) = (request.clone(), by.to_owned(), request_id.map(str::to_owned));
        self.run_on_node(|node| async move { node.start(&request, epoch, &by, id.as_deref()).await }).await
    }

    async fn init_group(&self, nodes: Vec<(u64, Address)>) -> Result<GroupView, Failure> {
        self.run_on_node(|node| async move { node.init_group(nodes).await }).await
    }

    async fn group(&self) -> GroupView {
        let call = self.run_on_node(|node| async move { node.group().await });
        self.groups.call(call).await
    }

    async fn group_without_hashes(&self) -> GroupView {
        let call = self.run_on_node(|node| async move { node.group_without_hashes().await });
        self.groups_without_hashes.call(call).await
    }

    async fn change_group(&self, change: GroupChange, by: &str) -> Result<String, Failure> {
        let by = by.to_owned();
        self.run_on_node(|node| async move { node.change_group(change, &by).await }).await
    }

    async fn backup(&self) -> Result<Backup, Failure> {
        self.run_on_node(|node| async move { node.backup().await }).await
    }
}

/// Merges identical concurrent calls. A caller never gets the result of a call that started before its own
/// request.
struct Coalescer<T: Clone> {
    permits: Arc<Semaphore>,
    /// The call that is waiting for a permit.
    next: Arc<Mutex<Option<SharedCall<T>>>>,
}

type SharedCall<T> = Shared<BoxFuture<'static, T>>;

impl<T: Clone + Send + Sync + 'static> Coalescer<T> {
    fn new(at_once: usize) -> Self {
        Self { permits: Arc::new(Semaphore::new(at_once)), next: Arc::default() }
    }

    /// Returns the result of `call`, or of an earlier call that has not started yet.
    fn call(&self, call: BoxFuture<'static, T>) -> SharedCall<T> {
        let mut next = lock(&self.next);
        if let Some(shared) = &*next {
            return shared.clone();
        }
        let (turns, waiting) = (self.permits.clone(), self.next.clone());
        let shared = async move {
            let _permit = turns.acquire().await;
            lock(&waiting).take();
            call.await
        };
        next.insert(shared.boxed().shared()).clone()
    }
}

fn lock<T: Clone>(next: &Mutex<Option<SharedCall<T>>>) -> std::sync::MutexGuard<'_, Option<SharedCall<T>>> {
    next.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use futures::future::join_all;

    use super::*;

    #[tokio::test]
    async fn concurrent_callers_share_a_call_that_starts_after_their_request() {
        let (started, gate) = (Arc::new(AtomicU32::new(0)), Arc::new(Semaphore::new(0)));
        let ask = || {
            let (started, gate) = (started.clone(), gate.clone());
            async move {
                let number = started.fetch_add(1, Ordering::SeqCst) + 1;
                gate.acquire().await.expect("open").forget();
                number
            }
            .boxed()
        };
        let coalescer = Coalescer::new(2);
        let (mut first, mut second) = (coalescer.call(ask()), None);
        assert!((&mut first).now_or_never().is_none());
        assert!(second.insert(coalescer.call(ask())).now_or_never().is_none());
        let crowd: Vec<_> = (0..100).map(|_| tokio::spawn(coalescer.call(ask()))).collect();
        tokio::task::yield_now().await;
        assert_eq!(started.load(Ordering::SeqCst), 2);
        // A caller that goes away does not cancel the call for the others.
        crowd[0].abort();
        gate.add_permits(3);
        assert_eq!(first.await, 1);
        let answers = join_all(crowd.into_iter().skip(1)).await;
        assert!(answers.into_iter().all(|answer| answer.expect("answered") == 3));
        gate.add_permits(1);
        assert_eq!(coalescer.call(ask()).await, 4);
    }
}
