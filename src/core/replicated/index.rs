//! Indexes over the replicated state, so that the cost of a log entry or a lookup does not grow with the fleet.
//!
//! The indexes are derived data: they are never serialized, hashed or compared. Only a state on which
//! [`State::enable_indexes`] was called has them, and only `apply` may change such a state. Any other state
//! gives the same answers by scanning.

mod changes;
mod lookups;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, mem,
};

use self::changes::ChangeFeed;
pub use self::changes::Changed;
use super::State;
use quorate_model::{
    address::Address,
    server::{ClusterId, ServerId},
};

/// The indexes of a [`State`], if they are enabled.
#[derive(Clone, Default)]
pub struct Indexes(Option<Box<Enabled>>);

#[derive(Clone)]
struct Enabled {
    tables: Tables,
    feed: ChangeFeed,
    /// What the entry that is being applied has changed so far.
    touched: Changed,
    /// The recoveries that may have become removable since trimming last found them in use.
    trim_candidates: BTreeSet<u64>,
    /// A lower bound of the times at which the stored cooldowns were lifted.
    oldest_lift_ms: u64,
    /// Whether a lock may belong to a server that is no longer a member.
    has_stale_locks: bool,
    /// Whether a site may belong to an address that no member has.
    has_stale_sites: bool,
}

/// A kind of record that belongs to one cluster and is stored by id.
#[derive(Clone, Copy)]
pub(super) enum RecordKind {
    Recovery,
    Operation,
    RejoinTask,
    Cooldown,
    Observation,
}

/// The indexes that are a function of the state alone.
#[derive(Debug, Clone, Default, PartialEq)]
struct Tables {
    /// The keys under which each cluster is listed in the maps below.
    keys: BTreeMap<ClusterId, ClusterKeys>,
    by_server: BTreeMap<ServerId, ClusterId>,
    /// The clusters with a member at each address, sorted. A replaced server can leave two.
    by_address: BTreeMap<Address, Vec<ClusterId>>,
    by_alias: BTreeMap<String, ClusterId>,
    /// The ids of each cluster's records, by [`RecordKind`].
    records: [BTreeMap<ClusterId, BTreeSet<u64>>; 5],
    /// The clusters by the log time of their next expiry.
    expiries: BTreeSet<(u64, ClusterId)>,
    /// The clusters whose recovery lock is held.
    recovering: BTreeSet<ClusterId>,
    /// The clusters with a delivery failure.
    undelivered: BTreeSet<ClusterId>,
}

#[derive(Debug, Clone, Default, PartialEq)]
struct ClusterKeys {
    members: Vec<(ServerId, Address)>,
    alias: Option<String>,
    expiry_ms: Option<u64>,
}

impl PartialEq for Indexes {
    /// Derived data makes no difference between two states.
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl fmt::Debug for Indexes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Indexes")
    }
}

impl Indexes {
    fn tables(&self) -> Option<&Tables> {
        self.0.as_ref().map(|enabled| &enabled.tables)
    }

    /// Notes that the entry that is being applied changes a cluster.
    pub(super) fn touch(&mut self, cluster: &ClusterId) {
        if let Some(Enabled { touched: Changed::Clusters(touched), .. }) = self.0.as_deref_mut()
            && !touched.contains(cluster)
        {
            touched.insert(cluster.clone());
        }
    }

    /// Notes that the entry that is being applied may change every cluster.
    pub(super) fn touch_all(&mut self) {
        if let Some(enabled) = &mut self.0 {
            enabled.touched = Changed::All;
        }
    }

    /// Lists a new record under its cluster. Removed records need no call.
    pub(super) fn add(&mut self, kind: RecordKind, cluster: &ClusterId, id: u64) {
        self.touch(cluster);
        if let Some(enabled) = &mut self.0 {
            enabled.tables.add(kind, cluster, id);
        }
    }

    /// Returns whether a lock may have outlived its server since the last call.
    pub(super) fn take_stale_locks(&mut self) -> bool {
        self.0.as_mut().is_none_or(|enabled| mem::take(&mut enabled.has_stale_locks))
    }

    /// Returns whether a site may have outlived its server since the last call.
    pub(super) fn take_stale_sites(&mut self) -> bool {
        self.0.as_mut().is_none_or(|enabled| mem::take(&mut enabled.has_stale_sites))
    }

    /// Returns whether a stored cooldown may have been lifted before `horizon_ms`.
    pub(super) fn may_have_lift_before(&self, horizon_ms: u64) -> bool {
        self.0.as_ref().is_none_or(|enabled| enabled.oldest_lift_ms < horizon_ms)
    }

    pub(super) fn set_oldest_lift(&mut self, at_ms: u64) {
        if let Some(enabled) = &mut self.0 {
            enabled.oldest_lift_ms = at_ms;
        }
    }

    /// Notes that trimming has removed a recovery or found it in use. The next change of its cluster makes
    /// the recovery a candidate again.
    pub(super) fn drop_trim_candidate(&mut self, id: u64) {
        if let Some(enabled) = &mut self.0 {
            enabled.trim_candidates.remove(&id);
        }
    }
}

impl Tables {
    fn of(state: &State) -> Self {
        let mut tables = Self::default();
        for (id, recovery) in &state.recoveries {
            tables.add(RecordKind::Recovery, &recovery.cluster, *id);
        }
        for (id, operation) in &state.operations {
            tables.add(RecordKind::Operation, &operation.cluster, *id);
        }
        for (id, task) in &state.rejoin_tasks {
            tables.add(RecordKind::RejoinTask, &task.cluster, *id);
        }
        for (id, cooldown) in &state.cooldowns {
            tables.add(RecordKind::Cooldown, &cooldown.cluster, *id);
        }
        for (id, observation) in &state.observations {
            tables.add(RecordKind::Observation, &observation.seen.cluster, *id);
        }
        for id in state.clusters.keys() {
            tables.refresh(state, id);
        }
        tables
    }

    fn add(&mut self, kind: RecordKind, cluster: &ClusterId, id: u64) {
        self.records[kind as usize].entry(cluster.clone()).or_default().insert(id);
    }

    fn ids(&self, kind: RecordKind, cluster: &ClusterId) -> Option<&BTreeSet<u64>> {
        self.records[kind as usize].get(cluster)
    }

    fn drop_removed<T>(&mut self, kind: RecordKind, cluster: &ClusterId, stored: &BTreeMap<u64, T>) {
        let by_cluster = &mut self.records[kind as usize];
        let Some(ids) = by_cluster.get_mut(cluster) else { return };
        ids.retain(|id| stored.contains_key(id));
        if ids.is_empty() {
            by_cluster.remove(cluster);
        }
    }

    fn drop_removed_records(&mut self, state: &State, id: &ClusterId) {
        self.drop_removed(RecordKind::Recovery, id, &state.recoveries);
        self.drop_removed(RecordKind::Operation, id, &state.operations);
        self.drop_removed(RecordKind::RejoinTask, id, &state.rejoin_tasks);
        self.drop_removed(RecordKind::Cooldown, id, &state.cooldowns);
        self.drop_removed(RecordKind::Observation, id, &state.observations);
    }

    /// Brings the entries of one cluster up to date. Returns whether it has lost a member or an address.
    fn refresh(&mut self, state: &State, id: &ClusterId) -> bool {
        self.drop_removed_records(state, id);
        let cluster = state.clusters.get(id);
        let cooldowns = self.ids(RecordKind::Cooldown, id).into_iter().flatten();
        let cooldowns = cooldowns.filter_map(|id| state.cooldowns.get(id));
        let new = cluster.map_or_else(ClusterKeys::default, |cluster| ClusterKeys {
            members: cluster.members.values().map(|m| (m.server.clone(), m.address.clone())).collect(),
            alias: cluster.alias.clone(),
            expiry_ms: state.next_expiry_of(cluster, cooldowns),
        });
        let old = self.keys.remove(id).unwrap_or_default();
        let has_lost_member = new.members != old.members && self.relist_members(id, &old, &new);
        if new.alias != old.alias {
            if let Some(alias) = &old.alias {
                self.by_alias.remove(alias);
            }
            self.by_alias.extend(new.alias.clone().map(|alias| (alias, id.clone())));
        }
        if new.expiry_ms != old.expiry_ms {
            if let Some(at_ms) = old.expiry_ms {
                self.expiries.remove(&(at_ms, id.clone()));
            }
            self.expiries.extend(new.expiry_ms.map(|at_ms| (at_ms, id.clone())));
        }
        set_listed(
            &mut self.recovering,
            id,
            cluster.is_some_and(|cluster| cluster.active_recovery.is_some()),
        );
        set_listed(
            &mut self.undelivered,
            id,
            cluster.is_some_and(|cluster| !cluster.delivery_failures.is_empty()),
        );
        if cluster.is_some() {
            self.keys.insert(id.clone(), new);
        }
        has_lost_member
    }

    /// Replaces the listed members of a cluster. Returns whether one is gone or has another address.
    fn relist_members(&mut self, id: &ClusterId, old: &ClusterKeys, new: &ClusterKeys) -> bool {
        for (server, address) in &old.members {
            self.by_server.remove(server);
            let clusters = self.by_address.entry(address.clone()).or_default();
            clusters.retain(|cluster| cluster != id);
            if clusters.is_empty() {
                self.by_address.remove(address);
            }
        }
        for (server, address) in &new.members {
            self.by_server.insert(server.clone(), id.clone());
            let clusters = self.by_address.entry(address.clone()).or_insert_with(|| Vec::with_capacity(1));
            if let Err(position) = clusters.binary_search(id) {
                clusters.insert(position, id.clone());
            }
        }
        old.members.iter().any(|member| new.members.binary_search(member).is_err())
    }
}

fn set_listed(list: &mut BTreeSet<ClusterId>, id: &ClusterId, is_listed: bool) {
    if !is_listed {
        list.remove(id);
    } else if !list.contains(id) {
        list.insert(id.clone());
    }
}

impl Enabled {
    fn new(state: &State, feed: ChangeFeed, touched: Changed) -> Box<Self> {
        Box::new(Self {
            tables: Tables::of(state),
            feed,
            touched,
            trim_candidates: state.recoveries.keys().copied().collect(),
            oldest_lift_ms: 0,
            has_stale_locks: true,
            has_stale_sites: true,
        })
    }
}

impl State {
    /// Builds the indexes, and reports every cluster as changed at `log_index`. The owner of the applied state
    /// calls this at the start, and after each change that does not go through `apply`: a snapshot or a
    /// membership entry.
    pub fn enable_indexes(&mut self, log_index: u64) {
        let (feed, touched) = (ChangeFeed::starting_at(log_index), Changed::default());
        self.indexes.0 = Some(Enabled::new(self, feed, touched));
    }

    /// Returns the clusters that the entries after `log_index` have changed.
    pub fn changed_since(&self, log_index: u64) -> Changed {
        self.indexes.0.as_ref().map_or(Changed::All, |enabled| enabled.feed.since(log_index))
    }

    /// Returns the log index to pass to the next call of [`Self::changed_since`].
    pub fn last_change_index(&self) -> u64 {
        self.indexes.0.as_ref().map_or(0, |enabled| enabled.feed.last_index())
    }

    /// Brings the indexes up to date with what the entry that is being applied has changed so far.
    pub(super) fn refresh_indexes(&mut self) {
        let Some(mut enabled) = self.indexes.0.take() else { return };
        match &enabled.touched {
            Changed::All => enabled = Enabled::new(self, mem::take(&mut enabled.feed), Changed::All),
            Changed::Clusters(touched) => {
                for id in touched {
                    if enabled.tables.refresh(self, id) {
                        (enabled.has_stale_locks, enabled.has_stale_sites) = (true, true);
                    }
                    let recoveries = enabled.tables.ids(RecordKind::Recovery, id);
                    enabled.trim_candidates.extend(recoveries.into_iter().flatten());
                }
            }
        }
        self.indexes.0 = Some(enabled);
    }

    /// Reports what the entry `log_index` has changed to [`Self::changed_since`].
    pub(super) fn publish_changes(&mut self, log_index: u64) {
        if let Some(enabled) = &mut self.indexes.0 {
            enabled.feed.push(log_index, mem::take(&mut enabled.touched));
        }
    }

    /// Returns the oldest recovery after `id` that trimming has to check.
    pub(super) fn next_trim_candidate(&self, after: Option<u64>) -> Option<u64> {
        let from = after.map_or(Some(0), |id| id.checked_add(1))?;
        match &self.indexes.0 {
            Some(enabled) => enabled.trim_candidates.range(from..).next().copied(),
            None => self.recoveries.range(from..).next().map(|(id, _)| *id),
        }
    }

    /// Returns whether the indexes equal newly built ones. Tests call this after each entry.
    pub fn has_current_indexes(&self) -> bool {
        self.indexes.tables().is_some_and(|tables| *tables == Tables::of(self))
    }
}
