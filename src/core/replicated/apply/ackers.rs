//! Applies the commands about servers that may acknowledge commits without being read: retired replicas,
//! duplicates of members, and replaced primaries.

use super::{Applied, Context, members::unknown};
use crate::{
    core::{
        refusal::{EPOCH, Refusal},
        replicated::{EventKind, State},
        structure::{Cluster, Durability, Member, duplicates::Duplicate, retirement::RetirementCause},
    },
    model::server::{ClusterId, ServerId},
};

impl State {
    /// Returns why a member cannot leave the record of ackers now, as far as the log shows.
    pub(crate) fn retirement_refusal(&self, cluster: &Cluster, member: &Member) -> Option<Refusal> {
        let (server, address) = (&member.server, &member.address);
        if let Some(id) = cluster.slot {
            return Some(Refusal::SlotHeld { what: "recovery".into(), id });
        }
        if !cluster.durability.ackers().contains(server) {
            let why =
                format!("{address} is not a recorded semi-sync replica, so it does not block a failover");
            return Some(Refusal::Invalid(why));
        }
        // Either of these may enable the replica side, and relies on the record.
        let operation = self
            .active_operations(&cluster.id)
            .find(|operation| operation.changed_servers().any(|changed| changed == server))
            .map(|operation| format!("operation {} ({})", operation.id, operation.wish));
        let rejoin = || self.rejoining(&cluster.id).contains(server).then(|| "its rejoin task".to_owned());
        operation.or_else(rejoin).map(|by| Refusal::Held { server: address.to_string(), by })
    }

    pub(super) fn retire_acker(
        &mut self,
        context: &mut Context<'_>,
        (id, epoch): (&ClusterId, u64),
        server: &ServerId,
        cause: RetirementCause,
    ) -> Result<Applied, Refusal> {
        let cluster = self.clusters.get(id).ok_or_else(|| unknown("cluster", &id.0))?;
        let member = cluster.members.get(server).ok_or_else(|| unknown("server", &server.0))?;
        if cluster.epoch != epoch {
            return Err(Refusal::Outdated { what: EPOCH.into(), then: epoch, now: cluster.epoch });
        }
        self.retirement_refusal(cluster, member).map_or(Ok(()), Err)?;
        let address = member.address.to_string();
        let cluster = self.cluster_mut(id)?;
        if let Durability::SemiSync { ackers, .. } = &mut cluster.durability {
            ackers.retain(|acker| acker != server);
        }
        cluster.retired.insert(server.clone(), cause);
        let text = match cause {
            RetirementCause::Stopped => {
                format!("{address} has stopped and no longer counts as a semi-sync replica")
            }
            RetirementCause::Silent => format!(
                "{address} is retired as a semi-sync replica until it responds again. If it is alive and \
                 still reaches the primary, a failover can lose writes that only it has acknowledged"
            ),
        };
        self.audit(context, EventKind::Durability, Some(id), Some(address), None, text);
        Ok(Applied::default())
    }

    pub(super) fn end_retirement(
        &mut self,
        context: &mut Context<'_>,
        id: &ClusterId,
        server: &ServerId,
    ) -> Result<Applied, Refusal> {
        let cluster = self.cluster_mut(id)?;
        let address = cluster.members.get(server).map(|member| member.address.to_string());
        if let (Some(_), Some(address)) = (cluster.retired.remove(server), address) {
            let text = format!("{address} responds again and is no longer retired");
            self.audit(context, EventKind::Durability, Some(id), Some(address), None, text);
        }
        Ok(Applied::default())
    }

    pub(super) fn record_duplicate(
        &mut self,
        context: &mut Context<'_>,
        id: &ClusterId,
        server: &ServerId,
        duplicate: Option<&Duplicate>,
    ) -> Result<Applied, Refusal> {
        let cluster = self.cluster_mut(id)?;
        let member = cluster.members.get(server).ok_or_else(|| unknown("server", &server.0))?;
        let address = member.address.to_string();
        let before = match duplicate {
            Some(duplicate) => cluster.duplicates.insert(server.clone(), duplicate.clone()),
            None => cluster.duplicates.remove(server),
        };
        let (kind, text) = match (before, duplicate) {
            (None, Some(duplicate)) => (EventKind::Alert, duplicate.describe(&address)),
            (Some(_), None) => {
                (EventKind::Discovered, format!("no other server uses the identity of {address} any more"))
            }
            _ => return Ok(Applied::default()),
        };
        self.audit(context, kind, Some(id), Some(address), None, text);
        Ok(Applied::default())
    }

    pub(super) fn record_unprotected_writes(
        &mut self,
        context: &mut Context<'_>,
        id: u64,
    ) -> Result<Applied, Refusal> {
        let task = self.orders.get_mut(&id).ok_or_else(|| unknown("rejoin task", &id.to_string()))?;
        if std::mem::replace(&mut task.semi_sync, false) {
            let (cluster, address, recovery) =
                (task.cluster.clone(), task.target.address.to_string(), task.recovery_id());
            let text = format!(
                "the old primary {address} was found writable without semi-sync; writes that it accepted \
                 before its fence are not on the primary"
            );
            self.audit(context, EventKind::Durability, Some(&cluster), Some(address), recovery, text);
        }
        Ok(Applied::default())
    }
}
