//! The trees between the one of now and the wished one: who is moved in which stage, and who follows whom by then.

use std::{
    collections::{BTreeMap, BTreeSet},
    iter,
};

use super::{Edges, fleet::Fleet};
use crate::model::{facts::Channel, server::ServerId};

/// The order of a wish's moves.
pub struct Way<'a> {
    /// Where it begins.
    pub fleet: &'a Fleet<'a>,
    /// Whom each that is moved follows in the end.
    moves: BTreeMap<&'a ServerId, &'a ServerId>,
    stages: BTreeMap<&'a ServerId, usize>,
    /// Through whom those of the first stage may replicate while it lasts.
    pub passed: BTreeSet<&'a ServerId>,
}

impl<'a> Way<'a> {
    /// A server is moved once all that stand above it in the wished tree are in their places; or in the first stage, together with
    /// them, where no order of those moves closes a ring.
    pub fn new(fleet: &'a Fleet<'a>, wish: &'a Edges) -> Self {
        let moves = wish.iter().filter(|(server, to)| fleet.source_of(server) != Some(to)).collect();
        let mut way = Self { fleet, moves, stages: BTreeMap::new(), passed: BTreeSet::new() };
        let mut from_above: Vec<_> =
            way.moves.keys().map(|server| (way.above(server).count(), *server)).collect();
        from_above.retain(|(depth, _)| *depth < fleet.len());
        from_above.sort_unstable();
        let flows = from_above.len() > 1 && way.all_flows();
        for (_, server) in from_above {
            let after = way.above(server).find_map(|source| way.stage_of(source));
            let stage = match after {
                Some(0) if flows && way.joins_the_first(server) => 0,
                after => after.map_or(0, |stage| stage + 1),
            };
            way.stages.insert(server, stage);
        }
        way
    }

    /// Whether each source gets what is new before it is moved, too, and no place rests on another server's.
    fn all_flows(&self) -> bool {
        let flows = |channel: &Channel| channel.by_gtid && channel.replicates() && channel.delay_s == 0;
        let mut seats = self.fleet.cluster.members.keys().filter_map(|server| self.fleet.seat(server).ok());
        seats.all(|seat| {
            self.fleet.cluster.primary.as_ref() == Some(&seat.member.server)
                || seat.receives().is_some_and(flows)
        })
    }

    /// Whether no way leads from its new source back to it, by old edges and those of the first stage. An acker waits for its turn: who
    /// takes its place may have to come first.
    fn joins_the_first(&mut self, server: &'a ServerId) -> bool {
        if self.fleet.acknowledges(server)
            && self.fleet.source_of(server) == self.fleet.cluster.primary.as_ref()
        {
            return false;
        }
        let (mut reached, mut next) = (BTreeSet::new(), vec![self.moves[server]]);
        while let Some(at) = next.pop() {
            if at == server {
                return false;
            }
            if reached.insert(at) {
                next.extend(self.fleet.source_of(at));
                next.extend(self.moves.get(at).filter(|_| self.stage_of(at) == Some(0)).copied());
            }
        }
        self.passed.extend(reached);
        true
    }

    /// Who stands above a server in the wished tree, the nearest first; as many as there are servers, where that is a ring.
    pub fn above(&self, server: &ServerId) -> impl Iterator<Item = &'a ServerId> {
        let wished =
            |server: &ServerId| self.moves.get(server).copied().or_else(|| self.fleet.source_of(server));
        iter::successors(wished(server), move |source| wished(source)).take(self.fleet.len())
    }

    /// `None`: it stays, or would stand in a ring or below one.
    pub fn stage_of(&self, server: &ServerId) -> Option<usize> {
        self.stages.get(server).copied()
    }

    /// Whom `other` follows all the while that `server` is moved.
    pub fn source_meanwhile(&self, other: &ServerId, server: &ServerId) -> Option<&'a ServerId> {
        match self.stage_of(other).zip(self.stage_of(server)) {
            Some((its, stage)) if its < stage => self.moves.get(other).copied(),
            Some((its, stage)) if its == stage => None,
            _ => self.fleet.source_of(other),
        }
    }
}
