//! Moves a replica by GTID. It keeps replicating from its old source until the new source has all of its
//! transactions. Its receiver is then stopped, the new source is checked once more, and the replica is
//! pointed at it.

use std::mem;

use super::{Ended, Now, POINT_MS, STEP_MS, Sequence, Turn, facts, job::Move};
use crate::{
    core::{
        plan::{
            applied::stop_would_strand,
            arrange::rules::{CATCH_UP_S, must_hold},
        },
        step::{Action, SourceOptions},
    },
    model::facts::{Channel, Receiver, ServerFacts},
};

/// The first interval between polls of the new source. It doubles up to the maximum.
const LOOK_AFTER_MS: u64 = 2;
const LOOK_AFTER_MAX_MS: u64 = 100;

pub(super) struct ByGtid {
    way: Move,
    /// The last reading of the replica that is being moved.
    below: ServerFacts,
    pause_ms: u64,
    at: At,
}

/// The action that was requested last.
enum At {
    Waited,
    SourceRead,
    /// The receiver was stopped, after the new source had reported these facts.
    Stopped(ServerFacts),
    Pointed,
}

impl Sequence for ByGtid {
    fn next(&mut self, last: Ended, context: &Now<'_>) -> Result<Turn, String> {
        let (phase, action) = match mem::replace(&mut self.at, At::Waited) {
            At::Waited => (At::SourceRead, Turn::read_briefly(&self.way.source)),
            At::SourceRead => self.compare(&facts(last)?, context)?,
            At::Stopped(source_facts) => {
                (self.below, self.pause_ms) = (facts(last)?, LOOK_AFTER_MS);
                self.compare(&source_facts, context)?
            }
            At::Pointed => last.map(|_| (At::Pointed, self.way.done()))?,
        };
        self.at = phase;
        Ok(action)
    }
}

impl ByGtid {
    pub fn new(spec: Move, replica_facts: ServerFacts) -> Self {
        Self { way: spec, below: replica_facts, pause_ms: LOOK_AFTER_MS, at: At::Waited }
    }

    fn compare(&mut self, source_facts: &ServerFacts, context: &Now<'_>) -> Result<(At, Turn), String> {
        let Move { server, channel, source, until_ms } = &self.way;
        let found = self.below.channel(channel);
        if found.is_some_and(|found| found.source == source.address && found.replicates()) {
            return Ok((At::Pointed, self.way.done()));
        }
        if let Some(why) = found.and_then(|found| stop_would_strand(&self.below, found)) {
            return Err(why);
        }
        let cluster = context
            .state
            .cluster_of(&server.server)
            .ok_or("the server is no longer a member of the cluster")?;
        let needed = must_hold(cluster, &self.below, source_facts);
        if !source_facts.executed.contains(&needed) {
            if let [Channel { applier_running: false, applier_error: Some((code, _)), .. }] =
                source_facts.channels[..]
            {
                return Err(format!(
                    "{} cannot catch up: its SQL thread stopped with error {code}",
                    source.address
                ));
            }
            if context.ms >= *until_ms {
                let (source, lacks, server) =
                    (&source.address, source_facts.executed.lacks(&needed), &server.address);
                return Err(format!(
                    "{source} still lacks {lacks} transactions that {server} has, after {CATCH_UP_S} s"
                ));
            }
            let wait = Turn::Pause(self.pause_ms);
            self.pause_ms = (self.pause_ms * 2).min(LOOK_AFTER_MAX_MS);
            return Ok((At::Waited, wait));
        }
        let channel = channel.clone();
        if found.is_some_and(|found| found.receiver != Receiver::Stopped) {
            return Ok((
                At::Stopped(source_facts.clone()),
                Turn::run_briefly(server, Action::StopReceiver { channel }, STEP_MS),
            ));
        }
        let member = cluster
            .members
            .get(&source.server)
            .ok_or("the new source is no longer a member of the cluster")?;
        let options = SourceOptions::to(member, context.state.policy_of(&cluster.id));
        let point = Action::Point { channel, options, semi_sync_replica: None, wait: true };
        Ok((At::Pointed, Turn::run_briefly(server, point, POINT_MS)))
    }
}
