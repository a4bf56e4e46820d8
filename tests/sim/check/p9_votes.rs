//! P9: a node votes once per term and remembers its vote across restarts, and a change acknowledged to an
//! operator stays in the log. The simulator's model of Raft should guarantee the first two by construction,
//! which this verifies. With the real Raft implementation, votes are inferred from nodes' responses and from
//! leaders' elections.

use std::collections::BTreeMap;

use super::Check;
use crate::{raft::EntryPayload, trace::Event, world::World};

#[derive(Default)]
pub struct Votes {
    /// The node that received each vote, by voter and term.
    votes: BTreeMap<(u64, u64), u64>,
    /// The latest term in which each incarnation (data directory) has voted.
    newest: BTreeMap<std::sync::Arc<str>, u64>,
    /// Requests that were acknowledged, with their index.
    acknowledged: BTreeMap<String, u64>,
}

impl Check for Votes {
    fn id(&self) -> &'static str {
        "P9 one vote, no acknowledged change lost"
    }

    fn on_event(&mut self, _: u64, event: &Event, world: &World) -> Result<(), String> {
        match event {
            Event::Voted { node, term, for_node } => {
                if let Some(voter) = world.nodes.get(node) {
                    let newest = self.newest.entry(voter.incarnation.clone()).or_default();
                    *newest = (*newest).max(*term);
                }
                match self.votes.insert((*node, *term), *for_node) {
                    Some(other) if other != *for_node => {
                        Err(format!("node {node} votes for {other} and {for_node} in term {term}"))
                    }
                    _ => Ok(()),
                }
            }
            Event::NodeOpened(node) => {
                let voter = &world.nodes[node];
                let (voted_term, stored_term) =
                    (self.newest.get(&voter.incarnation), voter.storage.term_on_disk());
                match voted_term {
                    Some(voted_term) if *voted_term > stored_term => Err(format!(
                        "node {node} has voted in term {voted_term} and remembers term {stored_term}"
                    )),
                    _ => Ok(()),
                }
            }
            Event::OperatorResponse { request, index: Some(index), .. } => {
                self.acknowledged.insert(request.clone(), *index);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn end(&mut self, world: &World) -> Result<(), String> {
        for (request, index) in &self.acknowledged {
            let entry = world.group.entry(*index);
            let holds = entry.is_some_and(|entry| match &entry.payload {
                EntryPayload::Command(command) => command.request_id.as_ref() == Some(request),
                _ => false,
            });
            if !holds {
                return Err(format!(
                    "request {request} was acknowledged at log index {index} and is not there"
                ));
            }
        }
        Ok(())
    }
}
