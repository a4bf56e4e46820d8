//! The persistent state of a model log node: term, vote, log, snapshot and membership.

use std::{collections::BTreeMap, sync::Arc};

use quorate_core::replicated::Command;

/// Voters with the incarnation each is bound to.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Config {
    pub voters: BTreeMap<u64, Arc<str>>,
}

impl Config {
    /// Returns the voters in the product's representation.
    pub fn named(&self) -> BTreeMap<u64, String> {
        self.voters.iter().map(|(id, incarnation)| (*id, incarnation.to_string())).collect()
    }
}

/// The payload of a log entry.
#[derive(Debug, Clone, PartialEq)]
pub enum EntryPayload {
    /// A new leader's first entry.
    Blank,
    /// A membership change.
    Config(Config),
    Command(Command),
}

/// A log entry.
#[derive(Debug, PartialEq)]
pub struct Entry {
    /// Term of the leader that made it.
    pub term: u64,
    pub payload: EntryPayload,
}

/// A state as of an index.
#[derive(Debug)]
pub struct Snapshot {
    /// The last included index.
    pub index: u64,
    /// The term of that entry.
    pub term: u64,
    /// The membership at that index.
    pub config: Config,
    /// The state, as the product encodes it.
    pub bytes: Vec<u8>,
}

/// The log entries after `base`. Earlier ones are in the snapshot.
#[derive(Debug, Default)]
pub struct EntryLog {
    base: u64,
    base_term: u64,
    entries: Vec<Arc<Entry>>,
}

impl EntryLog {
    /// Returns the index and the term of the last entry.
    pub fn last(&self) -> (u64, u64) {
        let index = self.base + self.entries.len() as u64;
        (index, self.entries.last().map_or(self.base_term, |entry| entry.term))
    }

    /// Returns the last compacted index.
    pub fn base(&self) -> u64 {
        self.base
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns the term of an index, if known.
    pub fn term_at(&self, index: u64) -> Option<u64> {
        match index {
            _ if index == self.base => Some(self.base_term),
            _ => self.get(index).map(|entry| entry.term),
        }
    }

    pub fn get(&self, index: u64) -> Option<&Arc<Entry>> {
        self.entries.get(index.checked_sub(self.base + 1)? as usize)
    }

    /// Returns up to `max` entries starting at `index`.
    pub fn from(&self, index: u64, max: usize) -> Vec<Arc<Entry>> {
        let skip = (index - self.base - 1) as usize;
        self.entries.iter().skip(skip).take(max).cloned().collect()
    }

    /// Appends an entry and returns its index.
    pub fn push(&mut self, entry: Arc<Entry>) -> u64 {
        self.entries.push(entry);
        self.last().0
    }

    /// Drops `index` and all after it.
    pub fn truncate(&mut self, index: u64) {
        self.entries.truncate((index - self.base - 1) as usize);
    }

    /// Drops everything up to `index`.
    pub fn compact(&mut self, index: u64) {
        let term = self.term_at(index).expect("compacted where it is held");
        self.entries.drain(..(index - self.base) as usize);
        (self.base, self.base_term) = (index, term);
    }

    /// Empties the log so that it continues after a snapshot.
    pub fn reset(&mut self, index: u64, term: u64) {
        (self.base, self.base_term) = (index, term);
        self.entries.clear();
    }
}

/// A node's persistent Raft state.
#[derive(Debug, Default)]
pub struct Disk {
    /// Newest term seen.
    pub term: u64,
    /// The candidate that the node voted for in that term.
    pub voted: Option<u64>,
    pub log: EntryLog,
    /// The newest snapshot.
    pub snapshot: Option<Arc<Snapshot>>,
    /// Memberships in the log and the snapshot, by index.
    pub configs: Vec<(u64, Config)>,
}

impl Disk {
    /// Returns the latest membership in the log, committed or not.
    pub fn config(&self) -> &Config {
        static NOBODY: Config = Config { voters: BTreeMap::new() };
        self.configs.last().map_or(&NOBODY, |(_, config)| config)
    }

    /// Returns the membership at an index.
    pub fn config_at(&self, index: u64) -> Config {
        self.configs.iter().rev().find(|(at, _)| *at <= index).map(|(_, c)| c.clone()).unwrap_or_default()
    }

    /// Adds an entry.
    pub fn push(&mut self, entry: Arc<Entry>) -> u64 {
        let index = self.log.push(entry.clone());
        if let EntryPayload::Config(config) = &entry.payload {
            self.configs.push((index, config.clone()));
        }
        index
    }

    /// Drops `index` and all after it.
    pub fn truncate(&mut self, index: u64) {
        self.log.truncate(index);
        self.configs.retain(|(at, _)| *at < index);
    }

    /// Installs a snapshot. If the log contains its last entry, the later entries are kept: the node has
    /// acknowledged them, so the leader will not send them again.
    pub fn install_snapshot(&mut self, snapshot: Arc<Snapshot>) {
        let index = snapshot.index;
        match self.log.term_at(index) == Some(snapshot.term) {
            true => self.log.compact(index),
            false => self.log.reset(index, snapshot.term),
        }
        let last = self.log.last().0;
        self.configs.retain(|(at, _)| *at > index && *at <= last);
        self.configs.insert(0, (index, snapshot.config.clone()));
        self.snapshot = Some(snapshot);
    }
}
