//! Answers the queries about binlogs and relay logs. A server that replicates by GTID has no model of its files, and
//! lists nothing.

use super::{
    Reply, SimServer,
    binlog::{Event, Position},
    execute::{Progress, fail},
    statement::code,
};

/// A query about a server's logs.
#[derive(Debug, Clone, PartialEq)]
pub enum LogQuery {
    /// `SHOW BINARY LOG STATUS`.
    End,
    /// `SHOW BINARY LOGS`.
    Files,
    /// The status of one channel, for its position in its relay log.
    RelayPosition(String),
    /// `SHOW BINLOG EVENTS`, or `SHOW RELAYLOG EVENTS` for a channel.
    Events { channel: Option<String>, from: Position, skip: usize, count: usize },
}

impl SimServer {
    /// Returns whether nothing can be missing from the binlogs. Without a model of the files, any loss counts.
    pub(super) fn has_intact_binlogs(&self) -> bool {
        self.log.purged().is_empty() && !self.may_have_lost_writes()
    }

    /// Returns whether the server has lost power without `sync_binlog=1`.
    pub fn may_have_lost_writes(&self) -> bool {
        self.power_failed_ms.is_some() && self.spec.sync_binlog != 1
    }

    pub(super) fn list(&self, query: &LogQuery) -> Progress {
        let (Some(binlogs), entries) = (self.log.binlogs(), self.log.entries()) else {
            return Progress::Done(Reply::Positions(Vec::new()));
        };
        let positions = |name: &str| self.channel(name)?.positions.as_ref();
        let reply = match query {
            LogQuery::End => Some(Reply::Positions(vec![binlogs.start_of(entries.len())])),
            LogQuery::Files => Some(Reply::Positions(binlogs.sizes(entries.len()))),
            LogQuery::RelayPosition(name) => Some(Reply::Positions(
                positions(name).iter().flat_map(|it| [it.in_relay_log(), it.executed]).collect(),
            )),
            LogQuery::Events { channel: None, from, skip, count } => {
                binlogs.events(*from, entries).and_then(|file| page(file, from.1, (*skip, *count)))
            }
            LogQuery::Events { channel: Some(name), from, skip, count } => {
                let has_part = self.channel(name).is_some_and(|channel| channel.incomplete.is_some());
                let file =
                    positions(name).and_then(|it| it.events(from.0, (self.spec.has_gtids(), has_part)));
                file.and_then(|file| page(file, from.1, (*skip, *count)))
            }
        };
        reply.map_or_else(
            || fail(code::CANNOT_LIST, "Could not find target log, or wrong offset"),
            Progress::Done,
        )
    }
}

/// Returns some events from an offset on, or `None` if neither an event nor the end of the file is there.
fn page(
    (events, size): (impl Iterator<Item = Event>, u64),
    from: u64,
    (skip, count): (usize, usize),
) -> Option<Reply> {
    let mut events = events.skip_while(|event| event.offset < from).peekable();
    let is_valid = events.peek().map_or(size, |event| event.offset) == from;
    is_valid.then(|| Reply::Events(events.skip(skip).take(count).collect()))
}
