//! A move by GTID. The server receives from its old source until the new one holds what it holds; then it is stopped, the new one is
//! waited for once more, and it is pointed there.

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

/// First pause between two looks at the new source, milliseconds; doubles up to the second.
const LOOK_AFTER_MS: u64 = 2;
const LOOK_AFTER_MAX_MS: u64 = 100;

pub(super) struct ByGtid {
    way: Move,
    /// What the server said last.
    below: ServerFacts,
    pause_ms: u64,
    at: At,
}

/// What the last turn was.
enum At {
    Waited,
    SourceRead,
    /// After the new source had said this.
    Stopped(ServerFacts),
    Pointed,
}

impl Sequence for ByGtid {
    fn next(&mut self, last: Ended, now: &Now<'_>) -> Result<Turn, String> {
        let (at, turn) = match mem::replace(&mut self.at, At::Waited) {
            At::Waited => (At::SourceRead, Turn::read_briefly(&self.way.source)),
            At::SourceRead => self.compare(&facts(last)?, now)?,
            At::Stopped(above) => {
                (self.below, self.pause_ms) = (facts(last)?, LOOK_AFTER_MS);
                self.compare(&above, now)?
            }
            At::Pointed => last.map(|_| (At::Pointed, self.way.done()))?,
        };
        self.at = at;
        Ok(turn)
    }
}

impl ByGtid {
    pub fn new(way: Move, below: ServerFacts) -> Self {
        Self { way, below, pause_ms: LOOK_AFTER_MS, at: At::Waited }
    }

    fn compare(&mut self, above: &ServerFacts, now: &Now<'_>) -> Result<(At, Turn), String> {
        let Move { server, channel, source, until_ms } = &self.way;
        let found = self.below.channel(channel);
        if found.is_some_and(|found| found.source == source.address && found.replicates()) {
            return Ok((At::Pointed, self.way.done()));
        }
        if let Some(why) = found.and_then(|found| stop_would_strand(&self.below, found)) {
            return Err(why);
        }
        let cluster = now.state.cluster_of(&server.server).ok_or("it is no member any more")?;
        let needed = must_hold(cluster, &self.below, above);
        if !above.executed.contains(&needed) {
            if let [Channel { applier_running: false, applier_error: Some((code, _)), .. }] =
                above.channels[..]
            {
                return Err(format!(
                    "{} does not catch up: its applier stopped with error {code}",
                    source.address
                ));
            }
            if now.ms >= *until_ms {
                let (source, lacks, server) =
                    (&source.address, above.executed.lacks(&needed), &server.address);
                return Err(format!(
                    "{source} still lacks {lacks} transactions that {server} holds, after {CATCH_UP_S} s"
                ));
            }
            let pause = Turn::Pause(self.pause_ms);
            self.pause_ms = (self.pause_ms * 2).min(LOOK_AFTER_MAX_MS);
            return Ok((At::Waited, pause));
        }
        let channel = channel.clone();
        if found.is_some_and(|found| found.receiver != Receiver::Stopped) {
            return Ok((
                At::Stopped(above.clone()),
                Turn::run_briefly(server, Action::StopReceiver { channel }, STEP_MS),
            ));
        }
        let member = cluster.members.get(&source.server).ok_or("its source is no member any more")?;
        let options = SourceOptions::to(member, now.state.policy_of(&cluster.id));
        let point = Action::Point { channel, options, semi_sync_replica: None, wait: true };
        Ok((At::Pointed, Turn::run_briefly(server, point, POINT_MS)))
    }
}
