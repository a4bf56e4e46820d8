//! The record of how a cluster's replicas differ from their primary. A failover needs it when the primary can no longer
//! be read, and has no time to read a replica's binlogs.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::State;
use crate::structure::Cluster;
use quorate_model::{
    errant::{Effect, Examination, HarmlessRun},
    gtid::GtidSet,
    server::{ClusterId, Flavor, ServerId},
};

/// The feature level from which this record is kept.
pub const LEVEL: u32 = 14;

/// What the leader has seen of one cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Divergence {
    /// The transactions of the other members that a primary was seen to have. They wrote those as earlier primaries.
    pub shared: Option<GtidSet>,
    pub errant: BTreeMap<ServerId, ErrantRecord>,
    pub unsent: Option<Unsent>,
}

/// What is known about one replica's errant transactions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErrantRecord {
    /// Transactions that it had while a working primary lacked them. Later ones of the same origins are not added.
    pub seen: GtidSet,
    /// The transactions that its binlogs show to change no rows or tables.
    pub harmless: GtidSet,
    /// Those among them that change accounts.
    pub accounts: GtidSet,
    /// On MariaDB, the latest run of them in each domain.
    pub runs: Vec<HarmlessRun>,
    /// What has ended the examination.
    pub harm: Option<Harm>,
}

/// Errant transactions that are not harmless.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Harm {
    /// The first one that may change rows or tables.
    Data(GtidSet),
    /// They are in none of the replica's binlogs.
    Unreadable(GtidSet),
}

/// Transactions that a replica lacks, and that are in none of the primary's binlogs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unsent {
    /// The epoch of that primary.
    pub epoch: u64,
    pub gtids: GtidSet,
}

/// A new value for one part of a [`Divergence`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Update {
    Shared(Option<GtidSet>),
    Errant(ServerId, Option<Box<ErrantRecord>>),
    Unsent(Option<Unsent>),
}

impl Harm {
    pub(crate) fn gtids(&self) -> &GtidSet {
        let (Self::Data(gtids) | Self::Unreadable(gtids)) = self;
        gtids
    }
}

impl ErrantRecord {
    pub fn new(flavor: Flavor) -> Self {
        let none = GtidSet::empty(flavor);
        Self { seen: none.clone(), harmless: none.clone(), accounts: none, runs: Vec::new(), harm: None }
    }

    /// Adds what has been read from the replica's binlogs.
    pub(crate) fn add(&mut self, Examination { transactions, missing }: Examination) {
        // A MariaDB GTID stands for the earlier ones of its writer too, so it must not vouch for those that are missing.
        if !missing.is_empty() {
            self.harm = Some(Harm::Unreadable(missing));
            return;
        }
        for transaction in transactions {
            let (last, after) = (transaction.gtid, transaction.after);
            match transaction.effect {
                Effect::Data => return self.harm = Some(Harm::Data(last)),
                Effect::Accounts => self.accounts.merge(&last),
                Effect::Nothing => {}
            }
            self.harmless.merge(&last);
            match self.runs.iter_mut().find(|run| !run.last.in_domains_of(&last).is_empty()) {
                Some(run) if run.last == after => run.last = last,
                Some(run) => *run = HarmlessRun { after, last },
                None if last.flavor() == Flavor::MariaDb => self.runs.push(HarmlessRun { after, last }),
                None => {}
            }
        }
    }
}

impl State {
    pub(crate) fn errant_record(&self, cluster: &ClusterId, server: &ServerId) -> Option<&ErrantRecord> {
        self.divergences.get(cluster)?.errant.get(server)
    }

    /// Returns whether a replica is on record with errant transactions that are not harmless.
    pub(crate) fn has_diverged(&self, cluster: &ClusterId, server: &ServerId) -> bool {
        self.errant_record(cluster, server).is_some_and(|record| record.harm.is_some())
    }

    pub(crate) fn shared_writes(&self, cluster: &ClusterId) -> Option<&GtidSet> {
        self.divergences.get(cluster)?.shared.as_ref()
    }

    /// Returns the transactions that the present primary is on record as unable to send to a replica that lacks them.
    pub(crate) fn unsent(&self, cluster: &Cluster) -> Option<&GtidSet> {
        let unsent = self.divergences.get(&cluster.id)?.unsent.as_ref()?;
        (unsent.epoch == cluster.epoch).then_some(&unsent.gtids)
    }

    pub(crate) fn update_divergence(&mut self, cluster: &ClusterId, update: Update) {
        let record = self.divergences.entry(cluster.clone()).or_default();
        match update {
            Update::Shared(shared) => record.shared = shared,
            Update::Errant(server, Some(errant)) => drop(record.errant.insert(server, *errant)),
            Update::Errant(server, None) => drop(record.errant.remove(&server)),
            Update::Unsent(unsent) => record.unsent = unsent,
        }
        if *record == Divergence::default() {
            self.divergences.remove(cluster);
        }
    }
}
