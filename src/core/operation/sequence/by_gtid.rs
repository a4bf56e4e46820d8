//! Moves a replica by GTID. It keeps replicating from its old source until the new source has all of its
//! transactions. Its receiver is then stopped, the new source is checked once more, and the replica is
//! pointed at it.

use std::{iter, mem};

use super::{
    ActionResult, NextAction, POINT_TIMEOUT_MS, STEP_TIMEOUT_MS, Sequence, SequenceContext, facts,
    job::MoveSpec,
};
use crate::{
    plan::{
        applied::stop_would_strand,
        arrange::rules::{CATCH_UP_S, required_on_source},
    },
    step::{Action, SourceOptions},
};
use quorate_model::facts::{Channel, Receiver, ServerFacts};

/// The first interval between polls of the new source. It doubles up to the maximum.
const POLL_INTERVAL_MS: u64 = 2;
const MAX_POLL_INTERVAL_MS: u64 = 100;

pub(super) struct GtidMove {
    spec: MoveSpec,
    /// The last reading of the replica that is being moved.
    replica_facts: ServerFacts,
    poll_interval_ms: u64,
    phase: Phase,
}

/// The action that was requested last.
enum Phase {
    Waited,
    SourceRead,
    /// The receiver was stopped, after the new source had reported these facts.
    Stopped(ServerFacts),
    Pointed,
}

/// The age of the new source's reading compared with the replica's. Only a newer one shows what the source lacks.
#[derive(PartialEq)]
enum SourceReading {
    Older,
    Newer,
}

impl Sequence for GtidMove {
    fn next(&mut self, last: ActionResult, context: &SequenceContext<'_>) -> Result<NextAction, String> {
        let (phase, action) = match mem::replace(&mut self.phase, Phase::Waited) {
            Phase::Waited => (Phase::SourceRead, NextAction::read_briefly(&self.spec.source)),
            Phase::SourceRead => self.compare(&facts(last)?, SourceReading::Newer, context)?,
            Phase::Stopped(source_facts) => {
                (self.replica_facts, self.poll_interval_ms) = (facts(last)?, POLL_INTERVAL_MS);
                self.compare(&source_facts, SourceReading::Older, context)?
            }
            Phase::Pointed => last.map(|_| (Phase::Pointed, self.spec.done()))?,
        };
        self.phase = phase;
        Ok(action)
    }
}

impl GtidMove {
    pub fn new(spec: MoveSpec, replica_facts: ServerFacts) -> Self {
        Self { spec, replica_facts, poll_interval_ms: POLL_INTERVAL_MS, phase: Phase::Waited }
    }

    fn compare(
        &mut self,
        source_facts: &ServerFacts,
        reading: SourceReading,
        context: &SequenceContext<'_>,
    ) -> Result<(Phase, NextAction), String> {
        let MoveSpec { server, channel, source, until_ms } = &self.spec;
        let found = self.replica_facts.channel(channel);
        if found.is_some_and(|found| found.source == source.address && found.replicates()) {
            return Ok((Phase::Pointed, self.spec.done()));
        }
        if let Some(why) = found.and_then(|found| stop_would_strand(&self.replica_facts, found)) {
            return Err(why);
        }
        let cluster = context
            .state
            .cluster_of(&server.server)
            .ok_or("the server is no longer a member of the cluster")?;
        let needed = required_on_source(cluster, &self.replica_facts, source_facts);
        if !source_facts.executed.contains(&needed) {
            if let [Channel { applier_running: false, applier_error: Some((code, _)), .. }] =
                source_facts.channels[..]
            {
                return Err(format!(
                    "{} cannot catch up: its SQL thread stopped with error {code}",
                    source.address
                ));
            }
            let lost = source_facts.executed.missing_own_writes(&source_facts.identity, &needed);
            if source_facts.read_only && !source_facts.channels.is_empty() && !lost.is_empty() {
                return Err(format!(
                    "{} cannot catch up: it has lost {lost}, and a source never sends a server its own \
                     transactions",
                    source.address
                ));
            }
            // A rejoin waits for the operation that this move belongs to.
            let upstream = iter::successors(cluster.members.get(&source.server), |member| {
                cluster.members.get(member.source.as_ref()?)
            });
            let detached = upstream.take(cluster.members.len()).skip(1).find(|member| {
                member.source.is_none() && context.state.rejoin_task_of(&member.server).is_some()
            });
            if let Some(detached) =
                detached.filter(|_| !source_facts.executed_or_received().contains(&needed))
            {
                return Err(format!(
                    "{} cannot catch up: it replicates from {}, which has not rejoined",
                    source.address, detached.address
                ));
            }
            let missing = needed.subtract(&source_facts.executed);
            let errant = missing.subtract(&missing.written_by(&source_facts.identity));
            let is_primary = cluster.primary.as_ref() == Some(&source.server);
            let receives_nothing = is_primary && source_facts.channels.is_empty();
            if receives_nothing && reading == SourceReading::Newer && !errant.is_empty() {
                let server = &server.address;
                return Err(format!(
                    "{server} has errant transactions {errant}, which the primary lacks (see `quorate errant \
                     {server}`)"
                ));
            }
            if context.ms >= *until_ms {
                let (source, lacks, server) =
                    (&source.address, source_facts.executed.count_missing(&needed), &server.address);
                return Err(format!(
                    "{source} still lacks {lacks} transactions that {server} has, after {CATCH_UP_S} s"
                ));
            }
            let wait = NextAction::Pause(self.poll_interval_ms);
            self.poll_interval_ms = (self.poll_interval_ms * 2).min(MAX_POLL_INTERVAL_MS);
            return Ok((Phase::Waited, wait));
        }
        let channel = channel.clone();
        if found.is_some_and(|found| found.receiver != Receiver::Stopped) {
            return Ok((
                Phase::Stopped(source_facts.clone()),
                NextAction::run_briefly(server, Action::StopReceiver { channel }, STEP_TIMEOUT_MS),
            ));
        }
        let member = cluster
            .members
            .get(&source.server)
            .ok_or("the new source is no longer a member of the cluster")?;
        let options = SourceOptions::for_member(member, context.state.policy_of(&cluster.id));
        let point = Action::Point { channel, options, semi_sync_replica: None, wait: true };
        Ok((Phase::Pointed, NextAction::run_briefly(server, point, POINT_TIMEOUT_MS)))
    }
}
