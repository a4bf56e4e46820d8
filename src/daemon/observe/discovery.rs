//! Discovers a whole replication topology from one server, by following its sources and replicas to any
//! depth.

mod history;
mod name;
mod topology;

use std::{
    collections::{BTreeSet, VecDeque},
    sync::{Arc, LazyLock},
    time::Duration,
};

use futures::future::join_all;
use tokio::sync::{Mutex, MutexGuard};

use crate::base::ports::Ports;
use quorate_api::WorkerThread;
use quorate_core::{
    replicated::State,
    structure::{Durability, Member, ownership},
};
use quorate_model::{
    access::Access,
    address::Address,
    facts::{Channel, ListedReplica, Receiver, ServerFacts},
    ownership::OwnershipMarker,
    server::{ClusterId, Flavor, ReplicationGroup, ServerId},
};
use quorate_session::{FileUsage, ReadError, SessionError, keyring::as_named};

pub use history::add_inherited_gtids;
pub use name::externally_reachable;
pub use topology::member_of;

/// Maximum number of servers that one discovery reads.
const SERVERS_MAX: usize = 1_000;
/// Maximum number of connections that all discoveries together hold at once.
const CONNECTIONS_MAX: usize = 128;
/// The reserved files for each of those connections: the three that it needs, and as many for other work.
const RESERVED_FILES_PER_CONNECTION: usize = 6;

/// Time within which this group's own sessions disappear from a server that the group has forgotten.
const SESSION_CLOSE_DELAY: Duration = Duration::from_secs(1);

/// The topology crawler.
pub struct Discovery {
    ports: Ports,
    thread: WorkerThread,
    /// One lock for each connection. An address always takes the same one, so a server gets one connection at a time.
    /// Sized on first use, when the node has raised its limit on open files.
    connections: LazyLock<Vec<Mutex<()>>>,
}

/// The result of a discovery.
#[derive(Debug, Clone)]
pub struct DiscoveredTopology {
    pub flavor: Flavor,
    /// The members, each with its source. A primary with a channel and without a source is fed from outside.
    pub members: Vec<Member>,
    /// The only member without a source, or the writable side of a master-master pair.
    pub primary: Option<ServerId>,
    /// The replication group (Group Replication, Galera) that the primary belongs to, if any.
    pub replication_group: Option<ReplicationGroup>,
    /// When the primary started, in Unix seconds, if it is writable.
    pub writable_primary_started_at_s: Option<u64>,
    /// The semi-sync protection observed on the primary and its replicas. Asynchronous if there is no
    /// primary.
    pub durability: Durability,
    /// The servers that could not be read, each with the reason.
    pub unread: Vec<(Address, String)>,
    /// Binlog dump clients that are not members.
    pub others: Vec<String>,
    /// Additional notes for the operator.
    pub remarks: Vec<String>,
    /// Ownership markers of other Quorate groups that manage these servers.
    pub claims: Vec<OwnershipMarker>,
}

/// A reason why this group cannot adopt the discovered servers as a cluster.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotAdoptable {
    /// A source cannot be read, so the topology above it is unknown.
    #[error(
        "{replica} replicates from {source_address}, which cannot be read ({why}), so the primary \
         and the other replicas are unknown. Fix that, or remove the replication channel on \
         {replica}, then discover again. If {replica} is to be the primary, add {source_address} to the policy key \
         `outside_sources`"
    )]
    SourceUnread {
        replica: Address,
        source_address: Address,
        /// The reason why the source cannot be read.
        why: String,
    },
    /// The address is a loopback address, which refers to a different machine on each node.
    #[error(
        "{0} is a loopback address and refers to a different machine on each node, and the server's \
         `report_host` offers no alternative. Use an address that all nodes can reach"
    )]
    Loopback(Address),
    /// The servers carry another group's ownership marker.
    #[error(
        "{address} is managed by another Quorate group: {says} (group {group}, cluster {cluster}). \
         It was not adopted, because two groups that fail over the same servers cause a split brain. \
         If that group no longer exists, or this server is a copy of its data, run `quorate take-over \
         {address}`"
    )]
    Claimed {
        /// The server on which the marker was found.
        address: Address,
        /// The human-readable names of the group and its cluster.
        says: String,
        /// The other group's id.
        group: String,
        /// The cluster's id in the other group.
        cluster: ClusterId,
    },
    /// Another group, from the first release, which writes no ownership markers, has sessions on the servers.
    #[error(
        "{address} is managed by another Quorate group that runs the first release: {says}. It was \
         not adopted, because two groups that fail over the same servers cause a split brain. Run \
         `quorate forget` in that group or stop its nodes, then discover again"
    )]
    Watched {
        /// The server on which the sessions were found.
        address: Address,
        /// A description of where the sessions come from.
        says: String,
    },
    /// A read-only server without a source or replicas is more likely a replica that is being built than a new primary.
    #[error(
        "{0} is read-only, and has no source and no replicas. To start a cluster with it, make it writable, then discover again"
    )]
    Alone(Address),
    #[error(
        "{replica} can be added only while its source {member} responds. Start that server. If it is gone, leave the channel of \
         {replica} as it is, because its relay log may have the only copy of confirmed writes"
    )]
    BelowSilentMember { replica: Address, member: Address },
}

/// A reason why a discovery failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DiscoverError {
    /// The seed cannot be read, or this node lacks the files or ports to read a server.
    #[error("{address} cannot be read")]
    Seed {
        address: Address,
        /// The cause, including the grant or setting to fix.
        #[source]
        why: ReadError,
    },
    /// The servers were read, but cannot be adopted as a cluster.
    #[error(transparent)]
    Alone(#[from] NotAdoptable),
    /// Two servers with one identity.
    #[error(
        "{what} is used by both {first} and {second}, but must be unique within a topology. Change \
         it on one of them, then discover again"
    )]
    Duplicate {
        /// `server_id 7` or `server_uuid ...`.
        what: String,
        first: Address,
        second: Address,
    },
    /// The servers form a replication loop.
    #[error(
        "the servers form a replication loop ({circle}). A loop is supported only between two \
         servers, of which exactly one is writable. Make all servers except the primary read-only, or \
         remove the primary's replication channel, then discover again"
    )]
    Loop {
        /// One server of the loop.
        first: Address,
        /// All servers of the loop, each a replica of the next.
        circle: String,
    },
    /// The topology has both MySQL and MariaDB servers.
    #[error("{0} and {1} are of different flavors; a topology that mixes MySQL and MariaDB is not supported")]
    Mixed(Address, Address),
    #[error("the topology has more than {SERVERS_MAX} servers, which is the limit for one discovery")]
    TooLarge,
}

/// A server that was read.
pub(crate) type ServerReading = (Address, ServerFacts);

/// The way in which the crawl reached a server.
#[derive(Clone)]
enum Via {
    /// The server is the seed, or the source of another server.
    Source {
        /// The server that replicates from it; `None` for the seed.
        replica: Option<Address>,
    },
    /// The server is listed as a replica by the server at index `lister` of the readings.
    Replica { lister: usize, listed: ListedReplica },
    /// The server is in the same replication group (Group Replication, Galera) as another server.
    GroupPeer,
}

/// A server that the crawl has yet to read.
struct Queued {
    address: Address,
    via: Via,
    /// An operator who discovers a new tree names all of it. One who adds a server to a cluster names nothing else that the
    /// members report.
    is_named: bool,
}

impl Discovery {
    pub fn new(ports: Ports) -> Self {
        let connections: fn() -> Vec<Mutex<()>> = || {
            let count =
                (FileUsage::now().reserve() / RESERVED_FILES_PER_CONNECTION).clamp(1, CONNECTIONS_MAX);
            (0..count).map(|_| Mutex::new(())).collect()
        };
        Self { ports, thread: WorkerThread::new("discovery"), connections: LazyLock::new(connections) }
    }

    /// Runs the reads of a discovery on a thread of their own, where they delay neither Raft nor the probes.
    pub(crate) async fn on_own_thread<T: Send + 'static>(
        &self,
        reads: impl Future<Output = T> + Send + 'static,
    ) -> T {
        self.thread.run(reads).await
    }

    async fn connection_for(&self, address: &Address) -> MutexGuard<'_, ()> {
        self.connections[address.scrambled() as usize % self.connections.len()].lock().await
    }

    /// Reads in full one server that an operator has named, or that belongs to a new tree.
    pub async fn read(&self, address: &Address) -> Result<ServerFacts, ReadError> {
        as_named(self.read_reported(address)).await
    }

    async fn read_reported(&self, address: &Address) -> Result<ServerFacts, ReadError> {
        let _connection = self.connection_for(address).await;
        self.ports.servers.read(address).await
    }

    /// Reads the grants and accounts of a server that has been read.
    pub(crate) async fn inspect(&self, address: &Address) -> Result<Option<Arc<Access>>, SessionError> {
        let _connection = self.connection_for(address).await;
        as_named(self.ports.servers.inspect(address)).await
    }

    /// Crawls the topology from `seed`. Fails if another group manages the servers.
    pub async fn crawl(&self, seed: &Address) -> Result<DiscoveredTopology, DiscoverError> {
        self.crawl_for(seed, false).await
    }

    /// Crawls the topology from `seed`. With `take_over`, servers that another group manages are accepted.
    pub async fn crawl_for(
        &self,
        seed: &Address,
        take_over: bool,
    ) -> Result<DiscoveredTopology, DiscoverError> {
        let facts = self.read(seed).await;
        let facts = facts.map_err(|why| DiscoverError::Seed { address: seed.clone(), why })?;
        let seed = self.resolve_seed(seed, &facts).await?;
        let mut crawl =
            Crawl::new(seed.clone(), self.ports.log.read(|state| recorded_cluster(state, &seed, &facts)));
        crawl.outside_sources = self.ports.log.read(|state| state.policy.outside_sources.clone());
        let member_above =
            |state: &State| Some(state.member_at(&preferred_channel(&facts)?.source)?.1.address.clone());
        if let Some(member) = self.ports.log.read(member_above).filter(|_| crawl.seed_cluster.is_none())
            && self.read(&member).await.is_err()
        {
            return Err(NotAdoptable::BelowSilentMember { replica: seed, member }.into());
        }
        let mut readings = vec![(seed.clone(), Via::Source { replica: None }, Ok(facts))];
        while !readings.is_empty() {
            for (address, via, reading) in readings {
                match reading {
                    Ok(facts) => {
                        let known_cluster =
                            self.ports.log.read(|state| recorded_cluster(state, &address, &facts));
                        crawl.visit(address, via, facts, known_cluster)?;
                    }
                    Err(why) => crawl.record_unreadable(address, &via, why)?,
                }
            }
            let reads: Vec<_> = crawl.queue.drain(..).map(|queued| self.read_queued(queued)).collect();
            readings = join_all(reads).await;
        }
        let group = self.ports.log.read(|state| state.group_id.clone()).unwrap_or_default();
        let Crawl { read, unread, remarks, seed_cluster, fed, .. } = crawl;
        if let Some(address) = self.find_member_under_other_name(&read).await {
            return Box::pin(self.crawl_for(&address, take_over)).await;
        }
        let mut claims = foreign_markers(&group, &read);
        if seed_cluster.is_none() && !take_over {
            if let Some((address, claim)) = claims.iter().find(|(_, claim)| claim.is_table()) {
                let OwnershipMarker { group, cluster, says } = claim.clone();
                return Err(NotAdoptable::Claimed { address: address.clone(), says, group, cluster }.into());
            }
            // A new replica leads to the members of its cluster, on which this group has sessions itself.
            claims.retain(|(address, _)| self.ports.log.read(|state| state.member_at(address).is_none()));
            if let Some((address, says)) = self.find_foreign_sessions(&claims).await {
                return Err(NotAdoptable::Watched { address, says }.into());
            }
        }
        claims.retain(|(_, claim)| claim.is_table());
        let mut discovered = topology::build_topology(&seed, read, unread, &|| self.ports.host.unique())?;
        let is_fed_primary = |member: &&mut Member| {
            fed.contains(&member.address) && discovered.primary.as_ref() == Some(&member.server)
        };
        discovered.members.iter_mut().filter(is_fed_primary).for_each(|primary| primary.channels = 1);
        let remarks = [remarks, std::mem::take(&mut discovered.remarks)].concat();
        Ok(DiscoveredTopology {
            remarks,
            claims: claims.into_iter().map(|(_, claim)| claim).collect(),
            ..discovered
        })
    }

    async fn read_queued(
        &self,
        Queued { address, via, is_named }: Queued,
    ) -> (Address, Via, Result<ServerFacts, ReadError>) {
        let reading = if is_named { self.read(&address).await } else { self.read_reported(&address).await };
        (address, via, reading)
    }

    /// Returns the recorded address of a member that was read under another one, unless the readings already lead to a
    /// cluster. MariaDB has no UUID that would show this, and two clusters of the same servers promote two primaries. A
    /// copy has the member's marker and `server_id` too, so the member is read to tell them apart.
    async fn find_member_under_other_name(&self, read: &[ServerReading]) -> Option<Address> {
        let namesakes: Vec<(Address, &ServerFacts)> = self.ports.log.read(|state| {
            let namesake = |facts: &ServerFacts| {
                let own =
                    facts.claims.iter().flatten().filter(|it| Some(&it.group) == state.group_id.as_ref());
                own.filter_map(|marker| state.clusters.get(&marker.cluster))
                    .flat_map(|cluster| cluster.members.values())
                    .find(|member| member.identity.matches_ignoring_uid(&facts.identity))
                    .map(|member| member.address.clone())
            };
            let is_new =
                read.iter().all(|(address, facts)| recorded_cluster(state, address, facts).is_none());
            read.iter().filter(|_| is_new).filter_map(|(_, facts)| Some((namesake(facts)?, facts))).collect()
        });
        for (address, facts) in namesakes {
            // If it cannot be read there, the crawl from that address says so.
            if self.read(&address).await.ok().is_none_or(|member| topology::is_same_process(&member, facts)) {
                return Some(address);
            }
        }
        None
    }

    /// Returns a server on which another group has sessions. Reads it again after a delay, because this
    /// group's own sessions linger briefly after it has forgotten a server.
    async fn find_foreign_sessions(
        &self,
        claims: &[(Address, OwnershipMarker)],
    ) -> Option<(Address, String)> {
        let (address, _) = claims.iter().find(|(_, claim)| !claim.is_table())?;
        self.ports.host.sleep(SESSION_CLOSE_DELAY).await;
        let remaining = self.read(address).await.ok()?.claims?.into_iter().find(|claim| !claim.is_table())?;
        Some((address.clone(), remaining.says))
    }

    /// Returns an address of the seed that refers to the same server on every node.
    async fn resolve_seed(&self, seed: &Address, facts: &ServerFacts) -> Result<Address, DiscoverError> {
        let nodes = self.ports.log.membership().nodes;
        let is_local =
            |address: &str| address.parse::<Address>().is_ok_and(|address| name::is_loopback(&address));
        if !name::is_loopback(seed) || nodes.values().all(|node| is_local(&node.node_addr)) {
            return Ok(seed.clone());
        }
        let reported = facts.reports_as.clone().filter(|address| !name::is_loopback(address));
        let reported = reported.ok_or_else(|| NotAdoptable::Loopback(seed.clone()))?;
        match self.read(&reported).await {
            Ok(there) if there.identity == facts.identity => Ok(reported),
            _ => Err(NotAdoptable::Loopback(seed.clone()).into()),
        }
    }
}

/// Returns the cluster that a server already belongs to.
fn recorded_cluster(state: &State, address: &Address, facts: &ServerFacts) -> Option<ClusterId> {
    let by_uuid = || state.cluster_of(&ServerId(facts.identity.server_uuid.clone()?));
    state.member_at(address).map(|(cluster, _)| cluster).or_else(by_uuid).map(|cluster| cluster.id.clone())
}

/// Returns the distinct ownership markers of other groups, each with the first server on which it was found.
fn foreign_markers(group: &str, read: &[ServerReading]) -> Vec<(Address, OwnershipMarker)> {
    let mut seen: Vec<(Address, OwnershipMarker)> = Vec::new();
    for (address, facts) in read {
        for claim in ownership::foreign_claims(group, facts.claims.as_deref().unwrap_or_default()) {
            if !seen.iter().any(|(_, known)| known.has_same_owner(claim)) {
                seen.push((address.clone(), claim.clone()));
            }
        }
    }
    seen
}

/// The state of a running discovery.
struct Crawl {
    queue: VecDeque<Queued>,
    /// Addresses that were read or are queued. A server may list any number of replicas, so this set is
    /// bounded.
    visited: BTreeSet<Address>,
    read: Vec<ServerReading>,
    unread: Vec<(Address, String)>,
    remarks: Vec<String>,
    /// The seed's cluster, if the seed is already a member.
    seed_cluster: Option<ClusterId>,
    /// The sources above which nothing is read.
    outside_sources: Vec<Address>,
    /// The servers that replicate from an outside source. Their readings lack that channel.
    fed: Vec<Address>,
}

impl Crawl {
    fn new(seed: Address, seed_cluster: Option<ClusterId>) -> Self {
        Self {
            visited: BTreeSet::from([seed]),
            queue: VecDeque::new(),
            read: Vec::new(),
            unread: Vec::new(),
            remarks: Vec::new(),
            seed_cluster,
            outside_sources: Vec::new(),
            fed: Vec::new(),
        }
    }

    /// Takes an unreadable source for an outside one if the server below it is at the top of a cluster. The source must be
    /// alive, because it could otherwise be the cluster's own primary. A read-only server could be any intermediate source,
    /// so an operator must have named it, and the source must have rejected the account.
    fn stop_below(&mut self, replica: &Address, why: &ReadError) -> Option<()> {
        let at = self.read.iter().position(|(address, _)| address == replica)?;
        let facts = &mut self.read[at].1;
        let is_top = matches!(&facts.channels[..], [channel] if channel.receiver == Receiver::Running)
            && topology::has_replicas(facts)
            && (facts.writable() || at == 0 && why.is_access_denied() && self.seed_cluster.is_none());
        is_top.then(|| self.remarks.push(outside_remark(replica, &facts.channels.remove(0))))?;
        self.fed.push(replica.clone());
        Some(())
    }

    fn record_unreadable(
        &mut self,
        address: Address,
        via: &Via,
        why: ReadError,
    ) -> Result<(), DiscoverError> {
        // Going on would adopt the cluster without a server that is healthy.
        if why.is_exhaustion() {
            return Err(DiscoverError::Seed { address, why });
        }
        if let Via::Source { replica: Some(replica) } = via
            && self.stop_below(replica, &why).is_some()
        {
            return Ok(());
        }
        let why = why.to_string();
        let is_left_over = |replica: &Address| {
            self.read.iter().any(|(at, facts)| at == replica && topology::has_leftover_channel(facts))
        };
        match via {
            // An unreadable source is fatal only when a new cluster would be created.
            Via::Source { replica: Some(replica) }
                if self.seed_cluster.is_none() && !is_left_over(replica) =>
            {
                Err(NotAdoptable::SourceUnread { replica: replica.clone(), source_address: address, why }
                    .into())
            }
            _ => {
                self.unread.push((address, why));
                Ok(())
            }
        }
    }

    /// Records a server that was read, and queues its source, replicas and replication group peers.
    /// `known_cluster` is the cluster that the server already belongs to.
    fn visit(
        &mut self,
        address: Address,
        via: Via,
        mut facts: ServerFacts,
        known_cluster: Option<ClusterId>,
    ) -> Result<(), DiscoverError> {
        if topology::is_already_read(&self.read, &address, &facts)? {
            return Ok(());
        }
        if matches!(&facts.channels[..], [channel] if self.outside_sources.contains(&channel.source)) {
            self.remarks.push(outside_remark(&address, &facts.channels.remove(0)));
            self.fed.push(address.clone());
        }
        let channel = match &via {
            Via::Replica { lister, listed } => {
                if !is_listed(listed, &facts) {
                    let why =
                        format!("the replica that reports this address has server_id {}", listed.server_id);
                    self.unread.push((
                        address,
                        format!("{why}, but the server at the address is {}", facts.identity),
                    ));
                    return Ok(());
                }
                let (at, source) = &self.read[*lister];
                facts.channel_from(&source.identity, at, "")
            }
            _ => None,
        };
        let channel = channel.or_else(|| preferred_channel(&facts)).cloned();
        let is_named = known_cluster.is_none();
        if let Some(cluster) =
            known_cluster.filter(|c| Some(c) != self.seed_cluster.as_ref() && facts.channels.len() > 1)
        {
            self.remarks
                .push(format!("{address} has several sources and already belongs to cluster {cluster}"));
            return Ok(());
        }
        for foreign in
            facts.channels.iter().filter(|c| channel.as_ref().is_some_and(|channel| channel.name != c.name))
        {
            self.remarks.push(format!(
                "{address} also replicates from {} (channel `{}`); that source is not a member and \
                 is not managed",
                foreign.source, foreign.name
            ));
        }
        if let Some((unsupported, _)) = facts.unsupported() {
            self.remarks.push(format!("{address}: {unsupported}, so a failover may fail"));
        }
        if let Some(channel) = &channel {
            let above = Via::Source { replica: Some(address.clone()) };
            self.enqueue(externally_reachable(&channel.source, &address), above, is_named)?;
        }
        for peer in facts.replication_group.iter().flat_map(|replication_group| &replication_group.members) {
            self.enqueue(externally_reachable(peer, &address), Via::GroupPeer, is_named)?;
        }
        let lister = self.read.len();
        for listed in facts.replicas.iter().flatten() {
            let Some(reported) = &listed.address else { continue };
            let below = Via::Replica { lister, listed: listed.clone() };
            self.enqueue(externally_reachable(reported, &address), below, is_named)?;
        }
        self.read.push((address, facts));
        Ok(())
    }

    fn enqueue(&mut self, address: Address, via: Via, is_named: bool) -> Result<(), DiscoverError> {
        if self.visited.insert(address.clone()) {
            self.queue.push_back(Queued { address, via, is_named });
        }
        match self.visited.len() > SERVERS_MAX {
            true => Err(DiscoverError::TooLarge),
            false => Ok(()),
        }
    }
}

fn outside_remark(address: &Address, channel: &Channel) -> String {
    format!("{address} replicates from {}, which is outside the cluster and is not managed", channel.source)
}

/// Returns whether `facts` come from the replica that a source lists. A replica that reports itself as
/// `localhost` could be on any machine.
pub fn is_listed(listed: &ListedReplica, facts: &ServerFacts) -> bool {
    let uuid = listed.server_uuid.as_ref().zip(facts.identity.server_uuid.as_ref());
    uuid.map_or(listed.server_id == facts.identity.server_id, |(listed, own)| listed == own)
}

/// Returns the channel to follow on a multi-source replica when nothing else ties it to a topology: the
/// default channel, or else the first.
fn preferred_channel(facts: &ServerFacts) -> Option<&Channel> {
    facts.channels.iter().min_by_key(|channel| !channel.name.is_empty())
}
