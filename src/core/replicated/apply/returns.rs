//! Applies the commands that keep the records of `replicated::returns`.

use std::collections::BTreeMap;

use super::{Applied, Context, members::unknown};
use crate::{
    analysis::exposure::Exposure,
    refusal::{EPOCH, Refusal},
    replicated::{
        EventKind, State,
        lazy_redo::TableDoubt,
        returns::{RaisedLimit, ReplicaRecord, ReturnedPrimary, SyncedBinlogs},
    },
    structure::{Member, MemberState, rejoin_tasks::REBUILD_ADVICE},
};
use quorate_model::server::{ClusterId, ServerId};

impl State {
    pub(super) fn record_replicas(
        &mut self,
        cluster: &ClusterId,
        replicas: &BTreeMap<ServerId, ReplicaRecord>,
    ) -> Result<Applied, Refusal> {
        let (mut replicas, members) = (replicas.clone(), &self.cluster_mut(cluster)?.members);
        replicas.retain(|server, _| members.contains_key(server));
        self.replica_records.extend(replicas);
        Ok(Applied::default())
    }

    pub(super) fn record_raised_limit(
        &mut self,
        context: &mut Context<'_>,
        cluster: &ClusterId,
        server: &ServerId,
        raised: Option<RaisedLimit>,
    ) -> Result<Applied, Refusal> {
        let member = self.cluster_mut(cluster)?.members.get(server);
        let address = member.ok_or_else(|| unknown("server", &server.0))?.address.to_string();
        let limits = &mut self.raised_limits;
        let text = match raised {
            Some(raised) => {
                limits.insert(server.clone(), raised);
                format!(
                    "{address} has no room for a semi-sync replica, so its max_connections is raised from {} until \
                     commits continue",
                    raised.original
                )
            }
            None if limits.remove(server).is_some() => {
                format!("max_connections of {address} is no longer raised")
            }
            None => return Ok(Applied::default()),
        };
        self.audit(context, EventKind::Durability, Some(cluster), Some(address), None, text);
        Ok(Applied::default())
    }

    pub(super) fn record_run_end(
        &mut self,
        context: &mut Context<'_>,
        (id, server): (&ClusterId, &ServerId),
        started_at_s: u64,
        has_crashed: bool,
    ) -> Result<Applied, Refusal> {
        let cluster = self.cluster_mut(id)?;
        if let Some(recovery) = cluster.active_recovery {
            return Err(Refusal::RecoveryLockHeld { what: "recovery".into(), id: recovery });
        }
        let is_primary = cluster.primary.as_ref() == Some(server);
        let member = cluster.members.get(server).ok_or_else(|| unknown("server", &server.0))?.clone();
        let records = &mut self.replica_records;
        let Some(record) = records.get_mut(server).filter(|it| it.lazy_redo_in == Some(started_at_s)) else {
            return Ok(Applied::default());
        };
        (record.lazy_redo_in, record.has_crashed) = (has_crashed.then_some(started_at_s), has_crashed);
        record.lazy_binlog = record.lazy_binlog.filter(|_| has_crashed);
        let cluster = self.cluster_mut(id)?;
        if let Some(Member { state: MemberState::Quarantined { why, .. }, .. }) =
            cluster.members.get_mut(server).filter(|_| has_crashed)
        {
            *why = format!("{why}. Since then it {}", TableDoubt::Crashed);
            cluster.generation += 1;
        }
        // A rejoin task quarantines its server itself.
        if !has_crashed || !member.is_in_service() || self.rejoin_task_of(server).is_some() {
            return Ok(Applied::default());
        }
        let (address, why) = (member.address.to_string(), TableDoubt::Crashed);
        let (kind, text) = if is_primary {
            (EventKind::Alert, format!("primary {address} {why}"))
        } else {
            let why = format!("{why}; {REBUILD_ADVICE}");
            let text = format!("{address} is quarantined: it {why}");
            let cluster = self.cluster_mut(id)?;
            let state = MemberState::Quarantined { errant: String::new(), why };
            cluster.members.insert(server.clone(), Member { state, ..member });
            cluster.generation += 1;
            (EventKind::Quarantined, text)
        };
        self.audit(context, kind, Some(id), Some(address), None, text);
        Ok(Applied::default())
    }

    /// Ends the doubt about a server's tables, after a reseed or on an operator's word. Returns whether it had crashed.
    pub(super) fn trust_tables(&mut self, server: &ServerId) -> bool {
        self.baselines.remove(server);
        // A reset or a restore may have restarted the numbering of its binlogs, so they are listed again.
        if let Some(record) = self.replica_records.get_mut(server)
            && record.synced_binlogs.unsynced_run().is_none()
        {
            record.synced_binlogs = SyncedBinlogs::Unknown;
        }
        if self.replica_record(server).lazy_redo_in.is_none() {
            return false;
        }
        self.replica_records.get_mut(server).is_some_and(|record| {
            (record.lazy_redo_in, record.lazy_binlog) = (None, None);
            std::mem::take(&mut record.has_crashed)
        })
    }

    pub(super) fn record_exposure(
        &mut self,
        id: &ClusterId,
        exposure: Option<&Exposure>,
    ) -> Result<Applied, Refusal> {
        let now = self.cluster_mut(id)?.epoch;
        match exposure {
            Some(it) if it.epoch != now => {
                return Err(Refusal::Outdated { what: EPOCH.into(), then: it.epoch, now });
            }
            Some(exposure) => self.exposures.insert(id.clone(), exposure.clone()),
            None => self.exposures.remove(id),
        };
        Ok(Applied::default())
    }

    pub(super) fn record_returned_primary(
        &mut self,
        id: &ClusterId,
        returned: &ReturnedPrimary,
    ) -> Result<Applied, Refusal> {
        let now = self.cluster_mut(id)?.epoch;
        if returned.epoch != now {
            return Err(Refusal::Outdated { what: EPOCH.into(), then: returned.epoch, now });
        }
        self.returned_primaries.insert(id.clone(), returned.clone());
        Ok(Applied::default())
    }
}
