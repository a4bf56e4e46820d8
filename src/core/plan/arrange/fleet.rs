//! A cluster as its servers describe it now: who follows whom, and what each can do.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    core::{
        refusal::Refusal,
        replicated::{Operation, State},
        structure::{Cluster, Member},
    },
    model::{
        facts::{Channel, ServerFacts},
        policy::OnWritableReplica,
        server::ServerId,
    },
};

/// A server in its place.
#[derive(Debug)]
pub struct Seat<'a> {
    /// The record of it.
    pub member: &'a Member,
    /// What it says; `None` where it does not answer.
    pub facts: Option<&'a ServerFacts>,
    /// Whom it replicates from, where that is a member.
    pub source: Option<&'a ServerId>,
}

impl Seat<'_> {
    /// The channel by which it belongs to the cluster.
    pub fn receives(&self) -> Option<&Channel> {
        self.facts?.channels.iter().find(|channel| channel.name == self.member.channel)
    }
}

/// All of them.
#[derive(Debug)]
pub struct Fleet<'a> {
    /// The record.
    pub cluster: &'a Cluster,
    seats: BTreeMap<&'a ServerId, Seat<'a>>,
    /// The binlogs have marks, by which those without GTID find their place.
    pub marked: bool,
    /// A replica that takes writes is about to be closed, and may be set aside for them.
    pub closes_replicas: bool,
    /// Whom other operations change: nothing counts on their acknowledgements.
    pub in_work: BTreeSet<&'a ServerId>,
    /// Servers in downtime. They only become a new source if no other server will do.
    pub in_downtime: BTreeSet<&'a ServerId>,
}

impl<'a> Fleet<'a> {
    /// `facts`: of those that answer. Who follows whom is told by the record: what was read a moment ago may be older than the last
    /// move.
    pub fn new(cluster: &'a Cluster, facts: &'a BTreeMap<ServerId, ServerFacts>) -> Self {
        let seat = |member: &'a Member| {
            let source = member.source.as_ref().filter(|_| cluster.primary.as_ref() != Some(&member.server));
            (&member.server, Seat { member, facts: facts.get(&member.server), source })
        };
        Self {
            cluster,
            seats: cluster.members.values().map(seat).collect(),
            marked: false,
            closes_replicas: false,
            in_work: BTreeSet::new(),
            in_downtime: BTreeSet::new(),
        }
    }

    /// The same, where the facts were read for this very wish: the record learns a second later of a move by hand.
    pub fn as_they_say(mut self) -> Self {
        for seat in self.seats.values_mut().filter(|seat| seat.source.is_some()) {
            let source = seat.receives().and_then(|channel| self.cluster.source_of(channel));
            seat.source = source.map(|member| &member.server).or(seat.source);
        }
        self
    }

    /// The same, by policy and by what is under way.
    pub fn by(self, state: &'a State) -> Self {
        let open = state.operations.values().filter(|it| it.cluster == self.cluster.id && !it.course.ended());
        let policy = state.policy_of(&self.cluster.id);
        Self {
            in_downtime: state.downtimes.keys().collect(),
            marked: policy.binlog_marks_ms > 0,
            closes_replicas: policy.on_writable_replica == OnWritableReplica::Close,
            in_work: open.flat_map(Operation::holds).collect(),
            ..self
        }
    }

    /// How many there are.
    pub fn len(&self) -> usize {
        self.seats.len()
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.seats.is_empty()
    }

    /// A server.
    pub fn seat(&self, server: &ServerId) -> Result<&Seat<'a>, Refusal> {
        self.seats.get(server).ok_or_else(|| Refusal::Unknown {
            what: "server".into(),
            name: server.0.clone(),
            near: Vec::new(),
        })
    }

    /// Whom it follows.
    pub fn source_of(&self, server: &ServerId) -> Option<&'a ServerId> {
        self.seats.get(server)?.source
    }

    /// Who follows it.
    pub fn replicas_of<'b>(&'b self, server: &'b ServerId) -> impl Iterator<Item = &'b Seat<'a>> {
        self.seats.values().filter(move |seat| seat.source == Some(server))
    }

    /// Its address.
    pub fn name(&self, server: &ServerId) -> String {
        self.seats.get(server).map_or_else(|| server.0.clone(), |seat| seat.member.address.to_string())
    }

    /// What the primary says.
    pub fn primary(&self) -> Option<&'a ServerFacts> {
        self.seats.get(self.cluster.primary.as_ref()?)?.facts
    }

    /// Whether a commit that waits would be acknowledged by it.
    pub fn acknowledges(&self, server: &ServerId) -> bool {
        let facts = self.seats.get(server).and_then(|seat| seat.facts);
        facts.is_some_and(|facts| facts.semi_sync.replica_enabled == Some(true))
    }
}
