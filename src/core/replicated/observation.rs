//! Failures that were seen in observe mode: what Quorate would have done, and what happened instead.
//! Operators use these records to compare Quorate with another tool before they let it act.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{analysis::Code, refusal::Considered, structure::Cluster};
use quorate_model::{
    facts::{Receiver, ServerFacts},
    server::{ClusterId, ServerId},
};

/// A failure that the leader saw in observe mode, and the failover that it would have run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ObservedFailure {
    pub cluster: ClusterId,
    /// The primary epoch at the time of the failure.
    pub epoch: u64,
    /// The problem that a majority of the voters agreed on.
    pub code: Code,
    /// The address of the failed primary.
    pub old_primary: String,
    /// The address of the server that would have been promoted, if any.
    pub candidate: Option<String>,
    /// The reason why there was no candidate, or other remarks on the plan.
    pub why: String,
    /// Transactions that would have been lost.
    pub lost: String,
    /// Each server, with the reason why it was or was not chosen.
    pub considered: Vec<Considered>,
}

/// How an observed failure ended without Quorate's intervention.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    /// The address of the new primary; `None` if the old primary came back.
    pub primary: Option<String>,
    /// A description of what happened.
    pub what: String,
    /// The log time at which the outcome was recorded.
    pub at_ms: u64,
}

/// The record of one observed failure.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Observation {
    /// The index of the log entry that recorded the failure.
    pub id: u64,
    pub seen: ObservedFailure,
    /// The log time at which the failure was recorded.
    pub at_ms: u64,
    /// Wall time, for display.
    pub wall_ms: u64,
    /// `None` while the failure lasts.
    pub outcome: Option<Outcome>,
}

/// Returns the server that an operator or another tool has promoted while the recorded primary is dead.
///
/// That is the only writable server without a source. It counts once another server replicates from it, or if
/// no other server is reachable. `facts` holds the reachable servers.
pub fn successor<'a>(cluster: &'a Cluster, facts: &BTreeMap<ServerId, ServerFacts>) -> Option<&'a ServerId> {
    let old = cluster.primary.as_ref()?;
    if facts.contains_key(old) {
        return None;
    }
    let is_root = |server: &&ServerId| {
        facts.get(*server).is_some_and(|facts| facts.channels.is_empty() && facts.writable())
    };
    let mut roots = cluster.members.keys().filter(is_root);
    let root = roots.next().filter(|_| roots.next().is_none())?;
    let follows = |facts: &ServerFacts| {
        let from_root = |source: &crate::structure::Member| source.server == *root;
        let running = facts.channels.iter().filter(|channel| channel.receiver == Receiver::Running);
        running.filter_map(|channel| cluster.source_of(channel)).any(from_root)
    };
    let mut others = facts.iter().filter(|(server, _)| *server != root).peekable();
    (others.peek().is_none() || others.any(|(_, facts)| follows(facts))).then_some(root)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples;
    use quorate_model::server::Flavor;

    #[test]
    fn a_successor_is_writable_and_has_a_replica() {
        let cluster = samples::cluster(Flavor::MySql, 3);
        let read = |n: u32, writable: bool, source: Option<u32>| {
            let mut facts = samples::facts(Flavor::MySql, n);
            facts.read_only = !writable;
            facts.super_read_only = Some(!writable);
            match source {
                None => facts.channels.clear(),
                Some(source) => {
                    for channel in &mut facts.channels {
                        channel.source = cluster.members[&samples::id(source)].address.clone();
                        channel.source_uuid =
                            cluster.members[&samples::id(source)].identity.server_uuid.clone();
                        channel.receiver = Receiver::Running;
                    }
                }
            }
            (samples::id(n), facts)
        };
        let find_successor =
            |facts: Vec<(ServerId, ServerFacts)>| successor(&cluster, &facts.into_iter().collect()).cloned();
        let follower = || read(3, false, Some(2));
        assert_eq!(find_successor(vec![read(2, true, None), follower()]), Some(samples::id(2)));
        assert_eq!(find_successor(vec![read(2, true, None)]), Some(samples::id(2)));
        // No successor: it is still read-only, it has no replica yet, two servers are writable, or the
        // recorded primary is alive.
        assert_eq!(find_successor(vec![read(2, false, None), follower()]), None);
        assert_eq!(find_successor(vec![read(2, true, None), read(3, false, Some(1))]), None);
        assert_eq!(find_successor(vec![read(2, true, None), read(3, true, None)]), None);
        assert_eq!(find_successor(vec![read(1, true, None), read(2, true, None), follower()]), None);
    }
}
