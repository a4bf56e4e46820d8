//! Collects the evidence that ackers hold everything that the primary had at some moment (P6).
//!
//! With GTIDs, one reading of the primary and then of the ackers is enough. Without them, the primary's facts do not show
//! how far it has got. The end of its binlogs is then queried, and the servers are read a second time.

use super::{
    context::Context,
    history_losses::{binlog_end, binlog_status},
    intent::{Response, Task},
};
use crate::{
    plan::durability::{self, Progress},
    step::Coordinates,
    structure::Member,
};
use quorate_model::{facts::ServerFacts, server::ServerId};

/// The evidence, once it is complete.
pub(super) struct Evidence<'a> {
    pub primary: &'a Member,
    /// The reading from before the moment. With GTIDs it is the only one.
    first: &'a Response,
    last: &'a Response,
    binlog_end: Option<Coordinates>,
}

/// Returns the task that reads the servers in `before`, then the primary, and then the `ackers`. Servers that do not
/// respond are left out.
pub(super) fn read(cx: &Context<'_>, before: &[ServerId], ackers: &[ServerId]) -> Task {
    let addresses = |servers: &[ServerId]| {
        let responding = servers.iter().filter(|server| cx.fresh.contains_key(*server));
        responding.filter_map(|server| Some(cx.cluster.members.get(server)?.address.clone())).collect()
    };
    Task::Read(vec![addresses(before), addresses(cx.cluster.primary.as_slice()), addresses(ackers)])
}

/// Continues after the `responses` to [`read`] and the tasks that have followed it. Calls `decide` once the evidence is
/// complete.
pub(super) fn then(
    cx: &Context<'_>,
    responses: &[Response],
    read_again: Task,
    decide: impl FnOnce(&Evidence<'_>) -> Option<Task>,
) -> Option<Task> {
    let primary = cx.cluster.primary_member()?;
    match responses {
        [first] => match facts_of(first, primary)? {
            facts if facts.gtid_on => decide(&Evidence { primary, first, last: first, binlog_end: None }),
            facts => Some(binlog_status(primary, facts)),
        },
        [_, _] => Some(read_again),
        [first, status, last] => {
            decide(&Evidence { primary, first, last, binlog_end: Some(binlog_end(status, primary)?) })
        }
        _ => None,
    }
}

fn facts_of<'a>(response: &'a Response, member: &Member) -> Option<&'a ServerFacts> {
    let facts = response.facts_at(&member.address)?.as_ref().ok();
    facts.filter(|facts| member.identity.matches(&facts.identity))
}

impl<'a> Evidence<'a> {
    /// Returns the latest facts of a member.
    pub(crate) fn facts_of(&self, member: &Member) -> Option<&'a ServerFacts> {
        facts_of(self.last, member)
    }

    /// Returns how far the primary had got, if it responded to the last reading too.
    pub fn progress(&self) -> Option<Progress<'_>> {
        Some(Progress { facts: self.facts_of(self.primary)?, binlog_end: self.binlog_end.as_ref() })
    }

    /// Returns whether every reading shows that a member does not acknowledge.
    pub(crate) fn has_stopped_acknowledging(&self, member: &Member) -> bool {
        [self.first, self.last].into_iter().all(|reading| {
            facts_of(reading, member).is_some_and(|facts| !durability::acknowledges(facts, self.primary))
        })
    }

    /// Returns how many of the `ackers` hold all that the primary had.
    pub fn holders(&self, cx: &Context<'_>, ackers: &[ServerId]) -> usize {
        let Some(progress) = self.progress() else { return 0 };
        let read = ackers.iter().filter_map(|server| self.facts_of(cx.cluster.members.get(server)?));
        read.filter(|facts| durability::can_stand_in(facts, self.primary, progress)).count()
    }
}
