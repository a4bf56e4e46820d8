//! The handle of a running Raft node.

mod background;
#[cfg(test)]
mod byzantine_tests;
mod change;
#[cfg(test)]
mod durability_tests;
#[cfg(test)]
mod edge_case_tests;
mod handover;
mod health;
mod init;
mod moves;
mod pacing;
#[cfg(test)]
mod pipeline_tests;
mod propose;
mod read;
mod status;
#[cfg(test)]
mod test_env;
mod warm;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, SystemTime};

use openraft::async_runtime::WatchReceiver;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

pub use self::init::{IdentifiedNode, identify};
pub use self::propose::Committed;
pub use self::status::{PeerStatus, Status};
use super::election::LeaderFinding;
use super::error::{OpenError, PeerError};
use super::gate::{Gate, LocalIdentity, Wiped};
use super::machine::{Applied, AppliedState, Pinned, StateMachine};
use super::network::Factory;
use super::options::{Options, raft_config};
use super::pace::Pace;
use super::peers::{PeerChannel, Peers, TrafficClass};
use super::ports::{Directory, Disk, Ports, Process};
use super::read_index::ReadIndex;
use super::runtime;
use super::service::{self, GrpcService, Shared};
use super::store::Store;
use super::store::dir::{LocalDisk, to_open_error};
use super::store::log::LogStore;
use super::store::sync::SyncStats;
use super::tcp::Tcp;
use super::tls::Tls;
use super::types::{NodeInfo, Types};
use quorate_core::replicated::State;
use quorate_wire::ReloadableTls;

/// How long a shutdown waits for the database to be closed.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// One node of a group. Clones share the same node.
#[derive(Clone)]
pub struct Raft {
    inner: Arc<Inner>,
}

struct Inner {
    options: Options,
    me: Arc<LocalIdentity>,
    process: Option<Arc<dyn Process>>,
    tls: Option<Tls>,
    peers: Arc<Peers>,
    applied: Arc<AppliedState>,
    shared: Arc<Shared>,
    leadership: watch::Receiver<Leadership>,
    stopped: Arc<watch::Sender<Option<String>>>,
    background_tasks: Mutex<Option<JoinSet<()>>>,
    eligibility: Arc<background::LeaderEligibility>,
    closed: tokio::sync::Mutex<Option<oneshot::Receiver<()>>>,
    /// The last log index at which the state was hashed, and that hash. Locked while a hash is computed.
    state_hash: Arc<tokio::sync::Mutex<Option<(u64, String)>>>,
    /// Held from the check of a change of voters until its end.
    changing: tokio::sync::Mutex<()>,
    /// The time from which peers could call this node.
    started_at: Instant,
}

/// This node's view of who the leader is. Use it for routing and for starting or stopping leader-only tasks,
/// but never as proof: a partitioned leader still thinks that it leads. Only a committed entry or a read
/// barrier proves leadership.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Leadership {
    /// The latest term that this node has seen.
    pub term: u64,
    /// The leader of that term, if known.
    pub leader: Option<u64>,
    /// Whether this node is that leader.
    pub is_leader: bool,
}

/// The group's members, according to the last membership entry in this node's log, committed or not.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Membership {
    pub voters: BTreeSet<u64>,
    /// Members that replicate the log but do not vote.
    pub learners: BTreeSet<u64>,
    /// Voters and learners.
    pub nodes: BTreeMap<u64, NodeInfo>,
    /// Whether a change of voters is in its joint-consensus phase. The leader completes it.
    pub changing: bool,
}

impl Raft {
    /// Opens and verifies the data directory, creating it if necessary, and starts Raft. A restarted node
    /// resumes from its stored state. A new node waits to be made a member, by [`Raft::init`] or by the
    /// leader of a group.
    ///
    /// Peers can reach the node once [`Raft::grpc_service`] is served.
    pub async fn open(options: Options) -> Result<Raft, OpenError> {
        options.check()?;
        let tls = options.tls.as_ref().map(|files| Tls::read(&options, files)).transpose()?;
        let disk = Arc::new(LocalDisk { folder: options.data_dir.clone() });
        let net = Tcp::network(&options.group, options.profile, tls.clone());
        Raft::start(options, Ports { disk, net, process: None }, tls).await
    }

    /// Opens a node like [`Raft::open`], but on the given disk, network and process, and without TLS.
    pub async fn open_over(options: Options, ports: Ports) -> Result<Raft, OpenError> {
        options.check()?;
        runtime::within(ports.process.clone(), Raft::start(options, ports, None)).await
    }

    async fn start(options: Options, ports: Ports, tls: Option<Tls>) -> Result<Raft, OpenError> {
        let config = raft_config(&options)?;
        let Ports { disk, net, process } = ports;
        let opened = {
            let (options, disk) = (options.clone(), disk.clone());
            runtime::run_blocking(move || open_store(&options, &*disk)).await
        };
        let (incarnation, store, closed) = opened.map_err(start_error)??;
        let folder = store.folder().to_owned();
        let damaged =
            |error: std::io::Error| OpenError::Corrupt { path: folder.clone(), what: error.to_string() };
        let me = Arc::new(LocalIdentity {
            node_id: options.node_id,
            group: options.group.clone(),
            incarnation,
            generation: AtomicU64::new(store.generation().map_err(damaged)?),
            tls: tls.is_some(),
            wiped: OnceLock::new(),
            is_restored: store.is_restored().map_err(damaged)?.into(),
        });
        let pace = Arc::new(Pace::new(options.profile));
        let peers = Peers::new(me.clone(), net, pace.clone());
        let applied = AppliedState::new();
        let machine = StateMachine::restore(store.clone(), applied.clone()).map_err(start_error)?;
        let log = {
            let store = store.clone();
            runtime::run_blocking(move || LogStore::new(store))
                .await
                .map_err(start_error)?
                .map_err(damaged)?
                .reporting_to(pace.clone())
        };
        let factory = Factory::new(peers.clone(), options.profile.election_timeout_max());
        let raft = openraft::Raft::<Types, StateMachine>::new(
            options.node_id,
            Arc::new(config),
            factory.clone(),
            log,
            machine,
        );
        let raft = raft.await.map_err(start_error)?;

        let stopped = Arc::new(watch::channel(None).0);
        let leader_finding = Arc::new(LeaderFinding::new(options.profile.heartbeat_interval()));
        let (leadership, mut tasks, eligibility) = {
            let disk = (disk.clone(), Arc::downgrade(&store));
            background::start(&raft, peers.clone(), leader_finding.clone(), &options, disk, stopped.clone())
        };
        let (read_index, confirmer) = ReadIndex::new(raft.clone(), factory, pace);
        tasks.spawn(runtime::task(confirmer));
        let shared = Arc::new(Shared {
            gate: Gate::new(me.clone(), applied.clone(), raft.clone()),
            me: me.clone(),
            raft,
            store: Mutex::new(Some(store)),
            options: options.clone(),
            read_index,
            peers: peers.clone(),
            applied: applied.clone(),
            catch_up: Mutex::default(),
            acknowledged: AtomicU64::new(0),
            leader_finding,
            refusing: Mutex::default(),
            receiving: Default::default(),
        });
        let (tasks, closed) = (Mutex::new(Some(tasks)), tokio::sync::Mutex::new(Some(closed)));
        let inner = Inner {
            options,
            me,
            process,
            tls,
            peers,
            applied,
            shared,
            leadership,
            stopped,
            background_tasks: tasks,
            eligibility,
            closed,
            state_hash: Default::default(),
            changing: Default::default(),
            started_at: Instant::now(),
        };
        Ok(Raft { inner: Arc::new(inner) })
    }

    /// Returns the service for peers' calls, to be added to the node port's router.
    pub fn grpc_service(&self) -> GrpcService {
        service::grpc(self.inner.shared.clone())
    }

    /// Returns the node port's TLS configuration, or `None` if the node runs without TLS.
    pub fn server_tls(&self) -> Option<ReloadableTls> {
        self.inner.tls.as_ref().map(Tls::server)
    }

    /// Reloads the node port's certificates and returns whether they changed. Blocks on file I/O.
    pub fn renew_certificates(&self) -> Result<bool, OpenError> {
        let renewed = self.inner.tls.as_ref().map_or(Ok(false), Tls::renew)?;
        if renewed {
            self.inner.peers.reset_connections();
        }
        Ok(renewed)
    }

    /// Returns the earliest expiry in this node's certificate chain, or `None` if the node runs without TLS.
    pub fn certificate_expires(&self) -> Option<SystemTime> {
        self.inner.tls.as_ref().map(Tls::expires)
    }

    /// Returns an interceptor for other services on the node port. It admits only members, and adds a
    /// [`Peer`](super::Peer) that identifies the caller to the request's extensions.
    pub fn gate(&self) -> Gate {
        self.inner.shared.gate.clone()
    }

    /// Runs `reader` on the state as applied on this node. A slow reader delays `apply` only while an
    /// earlier one is still running.
    pub fn read<T>(&self, reader: impl FnOnce(&State) -> T) -> T {
        self.inner.applied.read(reader)
    }

    /// Returns a watch of the last applied log index.
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.inner.applied.index()
    }

    /// Returns a watch of this node's view of the leader.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.inner.leadership.clone()
    }

    pub fn membership(&self) -> Membership {
        let metrics = self.openraft().server_metrics();
        let stored = metrics.borrow_watched().membership_config.clone();
        let membership = stored.membership();
        Membership {
            voters: membership.voter_ids().collect(),
            learners: membership.non_write_voter_ids().collect(),
            nodes: membership.nodes().map(|(id, node)| (*id, node.clone())).collect(),
            changing: membership.get_joint_config().len() > 1,
        }
    }

    /// Returns the connection and the interceptor of [`Raft::peer_channel`] separately.
    pub fn peer_parts(
        &self,
        node_id: u64,
    ) -> Result<(tonic::transport::Channel, super::gate::IdentityInterceptor), PeerError> {
        let metrics = self.openraft().server_metrics();
        let stored = metrics.borrow_watched().membership_config.clone();
        let node = stored.get_node(&node_id).ok_or(PeerError::Unknown { node: node_id })?;
        self.inner.peers.parts(node_id, node, TrafficClass::Other)
    }

    /// Returns a persistent connection to a member, for other services on the node port. It connects on first
    /// use and adds this node's identity to each call, which the receiver checks with [`Raft::gate`].
    pub fn peer_channel(&self, node_id: u64) -> Result<PeerChannel, PeerError> {
        let metrics = self.openraft().server_metrics();
        let stored = metrics.borrow_watched().membership_config.clone();
        let node = stored.get_node(&node_id).ok_or(PeerError::Unknown { node: node_id })?;
        self.inner.peers.channel(node_id, node, TrafficClass::Other)
    }

    pub fn node_id(&self) -> u64 {
        self.inner.me.node_id
    }

    /// Returns the random id of this node's data directory.
    pub fn incarnation(&self) -> &str {
        &self.inner.me.incarnation
    }

    /// Returns `Some` once a member of the group has addressed this node by a different incarnation.
    pub fn wiped(&self) -> Option<&Wiped> {
        self.inner.me.wiped.get()
    }

    /// Returns the group's name.
    pub fn group(&self) -> &str {
        &self.inner.me.group
    }

    /// Returns the number and duration of disk syncs, or `None` after shutdown.
    pub fn sync_stats(&self) -> Option<SyncStats> {
        let store = self.inner.shared.store.lock().unwrap_or_else(PoisonError::into_inner);
        store.as_ref().map(|store| store.flusher().stats())
    }

    /// Returns the directory of the database, which a disaster recovery replaces, or `None` after shutdown.
    pub fn database_folder(&self) -> Option<std::path::PathBuf> {
        let store = self.inner.shared.store.lock().unwrap_or_else(PoisonError::into_inner);
        store.as_ref().map(|store| store.folder().to_owned())
    }

    /// Returns the median duration of the last disk syncs, in microseconds.
    pub fn typical_sync_us(&self) -> Option<u64> {
        let store = self.inner.shared.store.lock().unwrap_or_else(PoisonError::into_inner);
        store.as_ref().map(|store| store.flusher().typical_us())
    }

    /// Returns whether this node's disk has the space and the speed that a leader should have.
    pub fn is_fit_to_lead(&self) -> bool {
        self.inner.eligibility.is_fit()
    }

    /// Returns whether this node's disk lets it lead, if only because no other node is fit.
    pub fn can_lead(&self) -> bool {
        self.inner.eligibility.can_lead()
    }

    /// Records which other voters are fit to lead, and whether the group has long been without a leader.
    pub fn set_alternatives(&self, fit_voters: Vec<u64>, is_leaderless: bool) {
        self.inner.eligibility.set_alternatives(fit_voters, is_leaderless);
    }

    /// Stops Raft and waits until the data directory is closed and unlocked. Clones of this handle can still
    /// read the applied state.
    pub async fn shutdown(&self) {
        if let Err(error) = self.openraft().shutdown().await {
            tracing::warn!(%error, "raft did not shut down cleanly");
        }
        let tasks = self.inner.background_tasks.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(mut tasks) = tasks {
            tasks.shutdown().await;
        }
        self.inner
            .stopped
            .send_if_modified(|reason| reason.is_none() && reason.replace("shut down".to_owned()).is_none());
        self.inner.shared.store.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(closed) = self.inner.closed.lock().await.take()
            && tokio::time::timeout(CLOSE_TIMEOUT, closed).await.is_err()
        {
            tracing::warn!("timed out waiting for the data directory to close");
        }
    }

    pub(super) fn pin_applied(&self) -> Pinned<Applied> {
        self.inner.applied.pin()
    }

    /// Returns the group's generation, which each disaster recovery increments; 0 until this node joins a
    /// group.
    pub fn generation(&self) -> u64 {
        self.inner.me.generation.load(Ordering::Relaxed)
    }

    fn openraft(&self) -> &openraft::Raft<Types, StateMachine> {
        &self.inner.shared.raft
    }
}

type OpenStore = (String, Arc<Store>, oneshot::Receiver<()>);

/// Locks the data directory, then opens and verifies its database. The first value returned is the
/// incarnation.
fn open_store(options: &Options, disk: &dyn Disk) -> Result<OpenStore, OpenError> {
    let Directory { incarnation, found } = disk.open(options)?;
    let folder = found.folder.clone();
    let (store, closed) =
        Store::with_backend(found).map_err(|error| to_open_error(disk, options, &folder, error))?;
    Ok((incarnation, store, closed))
}

fn start_error(error: impl std::fmt::Display) -> OpenError {
    OpenError::Start { what: error.to_string() }
}
