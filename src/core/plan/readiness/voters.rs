//! The group's part of readiness: which voters would report a failure, and whether one of them could lead.

use std::collections::{BTreeMap, BTreeSet};

use super::{Cause, Probes};
use crate::{
    agreement::majority,
    analysis::problem::View,
    plan::view::current_facts,
    refusal::Refusal,
    replicated::State,
    structure::{Cluster, Member},
};
use quorate_model::server::ServerId;

/// What a node knows about one voter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Voter {
    /// The voter has not been asked recently.
    Unknown,
    /// The voter does not respond.
    Silent,
    /// The voter responds, but does not hold the log.
    LacksLog,
    Responding {
        /// The cluster's servers that the voter cannot read.
        unread: BTreeSet<ServerId>,
        /// Whether its disk allows it to be the leader.
        can_lead: bool,
    },
}

/// Returns the members that a node has tried to read and cannot.
pub fn unread_servers(view: &View<'_>) -> Vec<ServerId> {
    let is_unread = |member: &&Member| {
        let seen = view.observations.get(&member.server).filter(|seen| seen.last_attempt.is_some());
        let is_primary = view.cluster.primary.as_ref() == Some(&member.server);
        seen.is_some_and(|seen| current_facts(seen, is_primary, view.policy, view.now_ms).is_none())
    };
    view.cluster.members.values().filter(is_unread).map(|member| member.server.clone()).collect()
}

/// The voters that are left after the assumed failure. One without an entry in [`Probes::voters`] is taken to see what
/// this node sees.
pub(super) struct Survivors<'a> {
    voters: BTreeMap<u64, Option<&'a Voter>>,
    /// The number of voters before the failure.
    total: usize,
}

impl<'a> Survivors<'a> {
    /// Returns the voters outside `datacenter`.
    pub(super) fn new(state: &State, probes: &'a Probes, datacenter: Option<&str>) -> Self {
        let survives = |node: &&u64| {
            datacenter.is_none() || probes.node_datacenters.get(node).map(String::as_str) != datacenter
        };
        let voters = state.voters.keys().filter(survives).map(|node| (*node, probes.voters.get(node)));
        Self { voters: voters.collect(), total: state.voters.len() }
    }

    /// Returns the servers that a voter cannot read, or `None` if it would give no verdict.
    pub(super) fn unread_by(&self, node: u64) -> Option<&'a BTreeSet<ServerId>> {
        static NONE: BTreeSet<ServerId> = BTreeSet::new();
        match self.voters.get(&node)? {
            None => Some(&NONE),
            Some(Voter::Responding { unread, .. }) => Some(unread),
            Some(Voter::Unknown | Voter::Silent | Voter::LacksLog) => None,
        }
    }

    fn all(&self, kind: &Voter) -> Vec<u64> {
        self.voters.iter().filter(|(_, voter)| **voter == Some(kind)).map(|(node, _)| *node).collect()
    }

    /// Returns the obstacle for a refused start. If too few voters would agree, it says what keeps each of them.
    pub(super) fn explain(&self, cluster: &Cluster, mut refusal: Refusal) -> Cause {
        let Refusal::NoMajority { missing, .. } = &mut refusal else { return Cause::Refused(refusal) };
        let silent = self.all(&Voter::Silent);
        if !self.all(&Voter::Unknown).is_empty() {
            return Cause::VotersNotAsked;
        } else if self.total - silent.len() < majority(self.total) {
            return Cause::NoQuorum { silent };
        }
        for (node, why) in missing {
            let unread = self.unread_by(*node).into_iter().flatten();
            let unread: Vec<String> =
                unread.filter_map(|server| Some(cluster.members.get(server)?.address.to_string())).collect();
            if silent.contains(node) {
                "does not respond".clone_into(why);
            } else if self.all(&Voter::LacksLog).contains(node) {
                "does not hold the Raft log".clone_into(why);
            } else if !unread.is_empty() {
                *why = format!("cannot read {}", unread.join(", "));
            }
        }
        Cause::Refused(refusal)
    }

    /// Returns the obstacle if voters respond, but none of them could be elected.
    pub(super) fn without_electable(&self) -> Option<Cause> {
        let mut nodes = Vec::new();
        for (node, voter) in &self.voters {
            match voter {
                None | Some(Voter::Responding { can_lead: true, .. }) => return None,
                Some(Voter::Responding { .. }) => nodes.push(*node),
                Some(Voter::Unknown | Voter::Silent | Voter::LacksLog) => {}
            }
        }
        (!nodes.is_empty()).then_some(Cause::NoElectableNode { nodes })
    }
}
