//! Orders the moves from the current topology to the requested one: which server moves in which stage, and
//! what its source is at each point.

use std::{
    collections::{BTreeMap, BTreeSet},
    iter,
};

use super::{Edges, topology::ClusterTopology};
use quorate_model::{facts::Channel, server::ServerId};

/// The order in which the moves of one request run.
pub struct MoveOrder<'a> {
    /// The topology before the first move.
    pub topology: &'a ClusterTopology<'a>,
    /// The final source of each moved server.
    moves: BTreeMap<&'a ServerId, &'a ServerId>,
    stages: BTreeMap<&'a ServerId, usize>,
    /// Servers through which the servers of the first stage may replicate while that stage runs.
    pub passed: BTreeSet<&'a ServerId>,
}

impl<'a> MoveOrder<'a> {
    /// Assigns each move to a stage. A server moves after all servers that are upstream of it in the
    /// requested topology. It may instead move together with them in the first stage, if no order of those
    /// moves can create a replication loop.
    pub fn new(current: &'a ClusterTopology<'a>, requested: &'a Edges) -> Self {
        let moves = requested.iter().filter(|(server, to)| current.source_of(server) != Some(to)).collect();
        let mut order = Self { topology: current, moves, stages: BTreeMap::new(), passed: BTreeSet::new() };
        let mut by_depth: Vec<_> =
            order.moves.keys().map(|server| (order.ancestors(server).count(), *server)).collect();
        by_depth.retain(|(depth, _)| *depth < current.len());
        by_depth.sort_unstable();
        let may_move_together = by_depth.len() > 1 && order.all_replicate_by_gtid();
        for (_, server) in by_depth {
            let upstream_stage = order.ancestors(server).find_map(|source| order.stage_of(source));
            let stage = match upstream_stage {
                Some(0) if may_move_together && order.try_join_first_stage(server) => 0,
                upstream_stage => upstream_stage.map_or(0, |stage| stage + 1),
            };
            order.stages.insert(server, stage);
        }
        order
    }

    /// Returns whether every replica replicates by GTID without a delay. Then each new source receives
    /// transactions even before its own move, and no move depends on another server's coordinates.
    fn all_replicate_by_gtid(&self) -> bool {
        let is_streaming =
            |channel: &Channel| channel.by_gtid && channel.replicates() && channel.delay_s == 0;
        let mut entries =
            self.topology.cluster.members.keys().filter_map(|server| self.topology.entry(server).ok());
        entries.all(|entry| {
            self.topology.cluster.primary.as_ref() == Some(&entry.member.server)
                || entry.cluster_channel().is_some_and(is_streaming)
        })
    }

    /// Returns whether the server can move in the first stage: no path of current and first-stage edges leads
    /// from its new source back to it. An acker never can, because the replica that replaces it may have to
    /// arrive first.
    fn try_join_first_stage(&mut self, server: &'a ServerId) -> bool {
        if self.topology.acknowledges(server)
            && self.topology.source_of(server) == self.topology.cluster.primary.as_ref()
        {
            return false;
        }
        let (mut reached, mut next) = (BTreeSet::new(), vec![self.moves[server]]);
        while let Some(at) = next.pop() {
            if at == server {
                return false;
            }
            if reached.insert(at) {
                next.extend(self.topology.source_of(at));
                next.extend(self.moves.get(at).filter(|_| self.stage_of(at) == Some(0)).copied());
            }
        }
        self.passed.extend(reached);
        true
    }

    /// Returns the servers upstream of `server` in the requested topology, nearest first. In a loop, stops
    /// after as many servers as the cluster has.
    pub fn ancestors(&self, server: &ServerId) -> impl Iterator<Item = &'a ServerId> {
        let final_source =
            |server: &ServerId| self.moves.get(server).copied().or_else(|| self.topology.source_of(server));
        iter::successors(final_source(server), move |source| final_source(source)).take(self.topology.len())
    }

    /// Returns the stage in which the server moves, or `None` if it does not move or would be in or
    /// downstream of a loop.
    pub(crate) fn stage_of(&self, server: &ServerId) -> Option<usize> {
        self.stages.get(server).copied()
    }

    /// Returns the source that `other` has throughout the move of `server`, or `None` if both move in the
    /// same stage.
    pub(crate) fn source_meanwhile(&self, other: &ServerId, server: &ServerId) -> Option<&'a ServerId> {
        match self.stage_of(other).zip(self.stage_of(server)) {
            Some((other_stage, stage)) if other_stage < stage => self.moves.get(other).copied(),
            Some((other_stage, stage)) if other_stage == stage => None,
            _ => self.topology.source_of(other),
        }
    }
}
