//! What replicas inherit from their sources: ignored tables and a delay. Only the operator may take that away.

use super::{
    applications::FILTERED_TABLE,
    snapshot::{Channel, Snapshot},
};
use std::collections::{BTreeMap, BTreeSet};

/// What the sources between a replica and the primary do for it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Inheritance {
    /// Tables that a source ignores, and the replica itself does not.
    pub tables: BTreeSet<String>,
    pub is_delayed: bool,
}

#[derive(Clone, Debug, Default)]
pub struct Inheritances {
    /// The last known channel of each replica, including those that are down.
    channels: BTreeMap<usize, Channel>,
    /// The replicas whose source was the primary when they were last seen.
    direct: BTreeSet<usize>,
    /// What each replica inherited when the operator last arranged the servers.
    pub expected: BTreeMap<usize, Inheritance>,
    /// Every replica that has inherited something.
    pub heirs: BTreeSet<usize>,
    /// Tables that the operator has let through to a replica, which lacks their earlier changes.
    pub released_tables: BTreeSet<String>,
}

impl Inheritances {
    /// Records the channels of a snapshot.
    pub fn observe(&mut self, now: &Snapshot) {
        self.channels.extend(now.servers.iter().filter_map(|it| Some((it.number, it.channel()?.clone()))));
        if let Some(primary) = now.primary() {
            self.channels.remove(&primary.number);
            for (number, channel) in now.servers.iter().filter_map(|it| Some((it.number, it.channel()?))) {
                match channel.source == Some(primary.number) {
                    true => self.direct.insert(number),
                    false => self.direct.remove(&number),
                };
            }
        }
    }

    /// Takes the observed topology as the operator's choice. `primaries` inherit nothing, because they are repointed
    /// when they rejoin. Nor does a direct replica that has been down since its source was the primary.
    pub fn accept(&mut self, now: &Snapshot, primaries: &[usize]) {
        let replicas = self
            .channels
            .keys()
            .filter(|number| !primaries.contains(number) && !self.direct.contains(number));
        let found = replicas.map(|number| (*number, self.of(*number)));
        let found = found.filter(|(_, it)| *it != Inheritance::default()).collect();
        for (number, earlier) in std::mem::replace(&mut self.expected, found) {
            let lost = &earlier.tables - &self.of(number).tables;
            self.released_tables.extend(lost);
            // A reseed copies the table, and so does a move that is rolled back.
            let has_changes = now.server(number).facts.as_ref().is_some_and(|it| it.has_filtered_changes);
            if has_changes && earlier.tables.contains(FILTERED_TABLE) {
                self.released_tables.insert(FILTERED_TABLE.into());
            }
        }
        self.heirs.extend(self.expected.keys());
    }

    /// Returns what a server inherits through its last known sources.
    pub fn of(&self, number: usize) -> Inheritance {
        let Some(own) = self.channels.get(&number) else { return Inheritance::default() };
        let above = |channel: &&Channel| self.channels.get(&channel.source?);
        let sources = || std::iter::successors(above(&own), above).take(self.channels.len());
        let ignored = sources().flat_map(|channel| &channel.ignored_tables);
        Inheritance {
            tables: ignored.filter(|table| !own.ignored_tables.contains(table)).cloned().collect(),
            is_delayed: sources().any(|channel| channel.is_delayed),
        }
    }

    /// Returns whether a filter above a replica is, or was, a reason for a table to differ from the primary's.
    pub fn explains(&self, number: usize, table: &str) -> bool {
        self.released_tables.contains(table)
            || self.expected.get(&number).is_some_and(|it| it.tables.contains(table))
    }
}
