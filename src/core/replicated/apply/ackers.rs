//! Applies the commands about servers that may acknowledge commits without being read: retired replicas,
//! duplicates of members, and replaced primaries.

use super::{Applied, Context, members::unknown};
use crate::{
    migrate::ApplyRule,
    refusal::{EPOCH, Refusal},
    replicated::{EventKind, State},
    structure::{Cluster, Durability, Member, duplicates::Duplicate, retirement::RetirementCause},
};
use quorate_model::server::{ClusterId, ServerId};

impl State {
    /// Returns why a member cannot leave the record of ackers now, as far as the log shows.
    pub fn retirement_refusal(&self, cluster: &Cluster, member: &Member) -> Option<Refusal> {
        let (server, address) = (&member.server, &member.address);
        if let Some(id) = cluster.active_recovery {
            return Some(Refusal::RecoveryLockHeld { what: "recovery".into(), id });
        }
        let blocks_after_restart = ApplyRule::StartingAckerRetired.holds_at(self.feature_level)
            && cluster.starts_acknowledging(server)
            && member.source == cluster.primary
            && !cluster.retired.contains_key(server);
        if !cluster.durability.ackers().contains(server) && !blocks_after_restart {
            let why =
                format!("{address} is not a recorded semi-sync replica, so it does not block a failover");
            return Some(Refusal::Invalid(why));
        }
        // Either of these may enable the replica side, and relies on the record.
        let operation = self
            .active_operations(&cluster.id)
            .find(|operation| operation.changed_servers().any(|changed| changed == server))
            .map(|operation| format!("operation {} ({})", operation.id, operation.description));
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
        if let Durability::SemiSync { acks, ackers } = &mut cluster.durability {
            // The replicas that the proposal relied on may have left the record since.
            let others =
                ackers.iter().filter(|acker| *acker != server && !Durability::is_unknown_acker(acker));
            if others.count() < *acks as usize {
                let why = format!("too few semi-sync replicas would be left without {address}");
                return Err(Refusal::PossibleDataLoss { why });
            }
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
        if let Some(id) = cluster.active_recovery {
            return Err(Refusal::RecoveryLockHeld { what: "recovery".into(), id });
        }
        let (Some(cause), Some(member)) = (cluster.retired.remove(server), cluster.members.get(server))
        else {
            return Ok(Applied::default());
        };
        let address = member.address.to_string();
        // It may have acknowledged while it was retired, even if a restart has since switched that off.
        if cause == RetirementCause::Silent && member.source == cluster.primary {
            cluster.durability = cluster.durability.clone().with_ackers([server.clone()]);
        }
        let text = format!("{address} responds again and is no longer retired");
        self.audit(context, EventKind::Durability, Some(id), Some(address), None, text);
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
        let task = self.rejoin_tasks.get_mut(&id).ok_or_else(|| unknown("rejoin task", &id.to_string()))?;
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

#[cfg(test)]
mod tests {
    use crate::{
        replicated::{Change, Command, Outcome, State},
        samples::{self, id},
        structure::{Durability, retirement::RetirementCause},
    };
    use quorate_model::server::Flavor;

    fn apply(state: &mut State, change: Change) -> Outcome {
        let command =
            Command { at_ms: 1, wall_ms: 0, node: 1, term: 1, by: "t".into(), request_id: None, change };
        state.apply_entry(1, &command)
    }

    #[test]
    fn the_last_acker_is_not_retired_and_a_silent_one_counts_again_when_it_returns() {
        let mut cluster = samples::cluster(Flavor::MySql, 3);
        cluster.durability = Durability::SemiSync { acks: 1, ackers: vec![id(2), id(3)] };
        let (name, epoch) = (cluster.id.clone(), cluster.epoch);
        let clusters = [(name.clone(), cluster)].into();
        let mut state = State { clusters, ..samples::state() };
        let retire = |n| Change::RetireAcker {
            cluster: name.clone(),
            epoch,
            server: id(n),
            cause: RetirementCause::Silent,
        };
        assert!(matches!(apply(&mut state, retire(3)), Outcome::Done { .. }));
        assert!(matches!(apply(&mut state, retire(2)), Outcome::Refused(_)));
        assert_eq!(state.clusters[&name].durability.ackers(), [id(2)]);
        apply(&mut state, Change::EndRetirement { cluster: name.clone(), server: id(3) });
        assert_eq!(state.clusters[&name].durability.ackers(), [id(2), id(3)]);
    }
}
