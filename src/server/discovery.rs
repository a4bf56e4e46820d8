//! From one server to its whole topology: up to its sources, down to its replicas, any depth.

mod found;
mod history;
mod name;

use std::{
    collections::{BTreeSet, VecDeque},
    time::Duration,
};

use crate::{
    core::{
        replicated::State,
        structure::{Durability, Member, care},
    },
    model::{
        address::Address,
        claim::Claim,
        facts::{Channel, ListedReplica, ServerFacts},
        server::{Alliance, ClusterId, Flavor, ServerId},
    },
    server::ports::Ports,
    session::ReadError,
};

pub use found::member_of;
pub use history::add_inherited_gtids;
pub use name::as_others_dial;

/// Servers one discovery reads at most.
const SERVERS_MAX: usize = 1_000;

/// Within this, sessions of this group's own nodes are gone from a server that it forgot.
const SESSIONS_END: Duration = Duration::from_secs(1);

/// How servers are read for discovery.
pub struct Discovery {
    ports: Ports,
}

/// What was found.
#[derive(Debug, Clone)]
pub struct Found {
    /// Dialect.
    pub flavor: Flavor,
    /// Members with their edges.
    pub members: Vec<Member>,
    /// The only member without a source, or the writable side of a master-master pair.
    pub primary: Option<ServerId>,
    /// The group of servers that the primary belongs to, where that elects by itself.
    pub alliance: Option<Alliance>,
    /// How safe an acknowledged write is, as the primary and its replicas were read; asynchronous without a primary.
    pub durability: Durability,
    /// What could not be read, with why.
    pub unread: Vec<(Address, String)>,
    /// Dump clients that are no members.
    pub others: Vec<String>,
    /// What a person should know besides, in sentences.
    pub remarks: Vec<String>,
    /// Marks of other groups of nodes on the servers: these are in their care.
    pub claims: Vec<Claim>,
}

/// Why servers that were read make no cluster for this group.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unfit {
    /// A source on the way up cannot be read: what is above it is not known.
    #[error(
        "{replica} replicates from {source_address}, which cannot be read ({why}): without it neither the primary nor the \
         other replicas are known. Mend that, or end the replication on {replica}, then discover again"
    )]
    SourceUnread {
        /// Who replicates.
        replica: Address,
        /// From whom.
        source_address: Address,
        /// Why it cannot be read.
        why: String,
    },
    /// An address that means another machine to each node.
    #[error(
        "{0} is another machine for each node: name the server as all nodes reach it (its own `report_host` is not \
         set to such a name either)"
    )]
    Loopback(Address),
    /// Another group of nodes has it in its care.
    #[error(
        "{address} is in the care of another group of nodes: {says} (group {group}, cluster {cluster}). Two groups that \
         fail the same servers over end with two primaries, so it is not adopted. Ask that group; where it is gone, or this \
         is a copy of its data: `quorate take-over {address}`"
    )]
    Claimed {
        /// Where it was seen.
        address: Address,
        /// What people call the group and its cluster.
        says: String,
        /// Id of the group.
        group: String,
        /// Id of the cluster there.
        cluster: ClusterId,
    },
    /// Another group of nodes, which leaves no marks, holds sessions there.
    #[error(
        "{address} is in the care of another group of nodes, of the first release: {says}. Two groups that fail the same servers \
         over end with two primaries, so it is not adopted. `quorate forget` it there, or end those nodes, then discover again"
    )]
    Watched {
        /// Where they were seen.
        address: Address,
        /// From where.
        says: String,
    },
    /// It stands alone.
    #[error(
        "{0} replicates from nobody and nobody replicates from it: there is no topology to adopt. Point a replica at it (with report_host and report_port set), then discover again"
    )]
    Alone(Address),
}

/// Why nothing was adopted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DiscoverError {
    /// The seed cannot be read.
    #[error("{address} cannot be read")]
    Seed {
        /// Which.
        address: Address,
        /// Why, with the grant or setting to mend.
        #[source]
        why: ReadError,
    },
    /// What hangs together there is no cluster for this group.
    #[error(transparent)]
    Alone(#[from] Unfit),
    /// Two servers with one identity.
    #[error(
        "{what} is used by both {first} and {second}: no two servers of a topology may share it. Give one of them another, then discover again"
    )]
    Duplicate {
        /// `server_id 7` or `server_uuid ...`.
        what: String,
        /// One.
        first: Address,
        /// The other.
        second: Address,
    },
    /// They replicate in a circle.
    #[error(
        "the servers replicate in a circle ({circle}). A circle is managed only if it has two servers, of which exactly one is \
         writable. Make all servers but the primary read-only, or end the replication into the primary, then discover again"
    )]
    Loop {
        /// One of them.
        first: Address,
        /// All of them, each a replica of the next.
        circle: String,
    },
    /// Two dialects in one topology.
    #[error("{0} and {1} are of different flavours; a topology of both is not managed")]
    Mixed(Address, Address),
    /// Too large.
    #[error("more than {SERVERS_MAX} servers hang together; that is more than one discovery takes")]
    TooLarge,
}

/// A server that was read.
pub(crate) type Read = (Address, ServerFacts);

/// How the crawl comes to a server.
#[derive(Clone)]
enum Via {
    /// By name, or as somebody's source.
    Above {
        /// Who replicates from it.
        replica: Option<Address>,
    },
    /// As a replica that this server lists.
    Below { lister: usize, listed: ListedReplica },
    /// As a member of the same group of servers.
    Beside,
}

impl Discovery {
    /// Reads through these ports.
    pub fn new(ports: Ports) -> Self {
        Self { ports }
    }

    /// Reads one server in full.
    pub async fn read(&self, address: &Address) -> Result<ServerFacts, ReadError> {
        self.ports.servers.read(address).await
    }

    /// Crawls from a seed. What is in another group's care is refused.
    pub async fn crawl(&self, seed: &Address) -> Result<Found, DiscoverError> {
        self.crawl_for(seed, false).await
    }

    /// The same; with `take_over` another group's care is no obstacle.
    pub async fn crawl_for(&self, seed: &Address, take_over: bool) -> Result<Found, DiscoverError> {
        let facts = self.read(seed).await;
        let facts = facts.map_err(|why| DiscoverError::Seed { address: seed.clone(), why })?;
        let seed = self.seed(seed, &facts).await?;
        let mut crawl = Crawl::new(seed.clone(), self.ports.log.read(|state| known_as(state, &seed, &facts)));
        let mut first = Some(facts);
        while let Some((address, via)) = crawl.queue.pop_front() {
            let facts = match first.take() {
                Some(facts) => facts,
                None => match self.read(&address).await {
                    Ok(facts) => facts,
                    Err(why) => {
                        crawl.unread(address, &via, why.to_string())?;
                        continue;
                    }
                },
            };
            let elsewhere = self.ports.log.read(|state| known_as(state, &address, &facts));
            crawl.take(address, via, facts, elsewhere)?;
        }
        let group = self.ports.log.read(|state| state.group_id.clone()).unwrap_or_default();
        let Crawl { read, unread, remarks, home, .. } = crawl;
        let mut claims = claims(&group, &read);
        if home.is_none() && !take_over {
            if let Some((address, claim)) = claims.iter().find(|(_, claim)| claim.is_mark()) {
                let Claim { group, cluster, says } = claim.clone();
                return Err(Unfit::Claimed { address: address.clone(), says, group, cluster }.into());
            }
            if let Some((address, says)) = self.watched(&claims).await {
                return Err(Unfit::Watched { address, says }.into());
            }
        }
        claims.retain(|(_, claim)| claim.is_mark());
        let mut found = found::found(&seed, read, unread, &|| self.ports.host.unique())?;
        let remarks = [remarks, std::mem::take(&mut found.remarks)].concat();
        Ok(Found { remarks, claims: claims.into_iter().map(|(_, claim)| claim).collect(), ..found })
    }

    /// Where another group holds sessions. Those of this one end a moment after it has forgotten a server.
    async fn watched(&self, claims: &[(Address, Claim)]) -> Option<(Address, String)> {
        let (address, _) = claims.iter().find(|(_, claim)| !claim.is_mark())?;
        self.ports.host.sleep(SESSIONS_END).await;
        let still = self.read(address).await.ok()?.claims?.into_iter().find(|claim| !claim.is_mark())?;
        Some((address.clone(), still.says))
    }

    /// The seed under a name that means the same to every node.
    async fn seed(&self, seed: &Address, facts: &ServerFacts) -> Result<Address, DiscoverError> {
        let nodes = self.ports.log.membership().nodes;
        let at_home =
            |address: &str| address.parse::<Address>().is_ok_and(|address| name::is_loopback(&address));
        if !name::is_loopback(seed) || nodes.values().all(|node| at_home(&node.node_addr)) {
            return Ok(seed.clone());
        }
        let reported = facts.reports_as.clone().filter(|address| !name::is_loopback(address));
        let reported = reported.ok_or_else(|| Unfit::Loopback(seed.clone()))?;
        match self.read(&reported).await {
            Ok(there) if there.identity == facts.identity => Ok(reported),
            _ => Err(Unfit::Loopback(seed.clone()).into()),
        }
    }
}

/// The cluster that a server belongs to already.
fn known_as(state: &State, address: &Address, facts: &ServerFacts) -> Option<ClusterId> {
    let by_uuid = || state.cluster_of(&ServerId(facts.identity.server_uuid.clone()?));
    state.member_at(address).map(|(cluster, _)| cluster).or_else(by_uuid).map(|cluster| cluster.id.clone())
}

/// Marks of other groups than this one, each once, with where they were seen.
fn claims(group: &str, read: &[Read]) -> Vec<(Address, Claim)> {
    let mut seen: Vec<(Address, Claim)> = Vec::new();
    for (address, facts) in read {
        for claim in care::others(group, facts.claims.as_deref().unwrap_or_default()) {
            if !seen.iter().any(|(_, known)| known.is(claim)) {
                seen.push((address.clone(), claim.clone()));
            }
        }
    }
    seen
}

/// One discovery under way.
struct Crawl {
    queue: VecDeque<(Address, Via)>,
    /// Asked already, or in the queue: a server may list any number.
    named: BTreeSet<Address>,
    read: Vec<Read>,
    unread: Vec<(Address, String)>,
    remarks: Vec<String>,
    /// The cluster of the seed, where it is a member already.
    home: Option<ClusterId>,
}

impl Crawl {
    fn new(seed: Address, home: Option<ClusterId>) -> Self {
        Self {
            named: BTreeSet::from([seed.clone()]),
            queue: VecDeque::from([(seed, Via::Above { replica: None })]),
            read: Vec::new(),
            unread: Vec::new(),
            remarks: Vec::new(),
            home,
        }
    }

    fn unread(&mut self, address: Address, via: &Via, why: String) -> Result<(), DiscoverError> {
        let is_left_over = |replica: &Address| {
            self.read.iter().any(|(at, facts)| at == replica && found::has_leftover_channel(facts))
        };
        match via {
            // Of a cluster that is known already, no new one is made.
            Via::Above { replica: Some(replica) } if self.home.is_none() && !is_left_over(replica) => {
                Err(Unfit::SourceUnread { replica: replica.clone(), source_address: address, why }.into())
            }
            _ => {
                self.unread.push((address, why));
                Ok(())
            }
        }
    }

    /// Takes in a server that was read, and puts whoever hangs together with it into the queue. `elsewhere`: the cluster that it
    /// belongs to already.
    fn take(
        &mut self,
        address: Address,
        via: Via,
        facts: ServerFacts,
        elsewhere: Option<ClusterId>,
    ) -> Result<(), DiscoverError> {
        if found::same_server(&self.read, &address, &facts)? {
            return Ok(());
        }
        let home = match &via {
            Via::Below { lister, listed } => {
                if !is_listed(listed, &facts) {
                    let why = format!("a replica that reports itself so has server_id {}", listed.server_id);
                    self.unread.push((address, format!("{why}; {} answers there", facts.identity)));
                    return Ok(());
                }
                let (at, source) = &self.read[*lister];
                facts.channel_from(&source.identity, at, "")
            }
            _ => None,
        };
        let home = home.or_else(|| home_channel(&facts)).cloned();
        if let Some(cluster) = elsewhere.filter(|c| Some(c) != self.home.as_ref() && facts.channels.len() > 1)
        {
            self.remarks
                .push(format!("{address} has several sources, and belongs to cluster {cluster} by another"));
            return Ok(());
        }
        for foreign in facts.channels.iter().filter(|c| home.as_ref().is_some_and(|home| home.name != c.name))
        {
            self.remarks.push(format!(
                "{address} replicates from {} too (channel `{}`): that one is no member, and is left alone",
                foreign.source, foreign.name
            ));
        }
        if let Some(home) = &home {
            let above = Via::Above { replica: Some(address.clone()) };
            self.queue_up(as_others_dial(&home.source, &address), above)?;
        }
        for ally in facts.alliance.iter().flat_map(|alliance| &alliance.members) {
            self.queue_up(as_others_dial(ally, &address), Via::Beside)?;
        }
        let lister = self.read.len();
        for listed in facts.replicas.iter().flatten() {
            let Some(told) = &listed.address else { continue };
            let below = Via::Below { lister, listed: listed.clone() };
            self.queue_up(as_others_dial(told, &address), below)?;
        }
        self.read.push((address, facts));
        Ok(())
    }

    fn queue_up(&mut self, address: Address, via: Via) -> Result<(), DiscoverError> {
        if self.named.insert(address.clone()) {
            self.queue.push_back((address, via));
        }
        match self.named.len() > SERVERS_MAX {
            true => Err(DiscoverError::TooLarge),
            false => Ok(()),
        }
    }
}

/// Whether who answers is the replica that a source lists: one that reports itself as `localhost` may be anywhere.
pub fn is_listed(listed: &ListedReplica, facts: &ServerFacts) -> bool {
    let uuid = listed.server_uuid.as_ref().zip(facts.identity.server_uuid.as_ref());
    uuid.map_or(listed.server_id == facts.identity.server_id, |(listed, own)| listed == own)
}

/// By which of its channels a server with several sources belongs to a topology that nothing else ties it to.
fn home_channel(facts: &ServerFacts) -> Option<&Channel> {
    facts.channels.iter().min_by_key(|channel| !channel.name.is_empty())
}
