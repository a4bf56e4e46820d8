//! Adds, changes and removes clusters and members.

use super::{Applied, Context};
use crate::{
    migrate::ApplyRule,
    refusal::{EPOCH, GENERATION, Refusal},
    replicated::{audit::EventKind, state::State},
    structure::{
        Cluster, Durability, Member, MemberState,
        desired::Desired,
        rejoin_tasks::{RejoinCause, RejoinTask, RejoinTaskStage},
    },
};
use quorate_model::server::{ClusterId, Flavor, ServerId};

/// The discovered cluster that `Change::AdoptCluster` adds.
pub(super) struct Adoption<'a> {
    pub(super) alias: &'a Option<String>,
    pub(super) flavor: Flavor,
    pub(super) primary: &'a Option<ServerId>,
    pub(super) members: &'a [Member],
    pub(super) durability: &'a Durability,
}

impl State {
    pub(super) fn adopt_cluster(
        &mut self,
        context: &mut Context<'_>,
        id: &ClusterId,
        adoption: &Adoption<'_>,
    ) -> Result<Applied, Refusal> {
        let &Adoption { alias, flavor, primary, members, durability } = adoption;
        if self.clusters.contains_key(id) {
            return Err(exists("cluster", &id.0, None));
        }
        if let Some(other) = self.cluster_named(&id.0) {
            return Err(exists("alias", &id.0, Some(other.id.clone())));
        }
        if members.is_empty() {
            return Err(Refusal::Invalid("a cluster needs at least one member".into()));
        }
        self.check_alias(alias, None)?;
        for member in members {
            if let Some(other) = self.cluster_of(&member.server) {
                return Err(exists("server", &member.server.0, Some(other.id.clone())));
            }
            check_id(&member.server)?;
        }
        let listed = |server: &ServerId| members.iter().any(|m| &m.server == server);
        if primary.as_ref().is_some_and(|p| !listed(p)) {
            return Err(Refusal::Invalid("the primary is not among the members".into()));
        }
        let cluster = Cluster {
            alias: alias.clone(),
            primary: primary.clone(),
            members: members.iter().map(|m| (m.server.clone(), m.clone())).collect(),
            durability: durability.clone(),
            desired: match ApplyRule::DesiredState.holds_at(self.feature_level) {
                true => Desired::from_recorded(durability),
                false => Desired::default(),
            },
            ..Cluster::new(id.clone(), flavor)
        };
        let text = format!(
            "discovered cluster {} with {} members, primary {}, {durability}",
            cluster.name(),
            members.len(),
            cluster.primary_member().map(|m| m.address.to_string()).unwrap_or_else(|| "unknown".into())
        );
        self.clusters.insert(id.clone(), cluster);
        self.assign_group_id(context.index, context.command.wall_ms);
        self.audit(context, EventKind::Discovered, Some(id), None, None, text);
        Ok(Applied::default())
    }

    pub(super) fn update_members(
        &mut self,
        context: &mut Context<'_>,
        id: &ClusterId,
        generation: u64,
        members: &[Member],
        why: &str,
    ) -> Result<Applied, Refusal> {
        let cluster = self.cluster_at_generation(id, generation)?;
        if let Some(recovery_id) = cluster.active_recovery {
            return Err(Refusal::RecoveryLockHeld { what: "recovery".into(), id: recovery_id });
        }
        for member in members {
            check_id(&member.server)?;
            if let Some(other) = self.cluster_of(&member.server).filter(|other| &other.id != id) {
                return Err(exists("server", &member.server.0, Some(other.id.clone())));
            }
        }
        let cluster = self.cluster_mut(id)?;
        for member in members {
            let mut member = member.clone();
            if let Some(known) = cluster.members.get(&member.server)
                && keeps_recorded_state(&known.state, &member.state)
            {
                member.state = known.state.clone();
            }
            cluster.members.insert(member.server.clone(), member);
        }
        cluster.generation += 1;
        self.retarget_rejoin_tasks(id, members);
        self.assign_group_id(context.index, context.command.wall_ms);
        self.audit(context, EventKind::Discovered, Some(id), None, None, why.to_owned());
        Ok(Applied::default())
    }

    /// Updates the rejoin tasks of these members to their new identity and address.
    fn retarget_rejoin_tasks(&mut self, id: &ClusterId, members: &[Member]) {
        if !ApplyRule::TasksFollowMembers.holds_at(self.feature_level) {
            return;
        }
        self.update_rejoin_tasks(id, |task| {
            if let Some(member) = members.iter().find(|member| member.server == task.target.server) {
                task.target = member.target();
            }
        });
    }

    pub(super) fn set_primary(
        &mut self,
        context: &mut Context<'_>,
        id: &ClusterId,
        generation: u64,
        primary: &ServerId,
        durability: &Durability,
    ) -> Result<Applied, Refusal> {
        let cluster = self.cluster_at_generation(id, generation)?;
        if cluster.primary.is_some() {
            return Err(Refusal::Invalid(
                "the cluster already has a primary; only a failover or a switchover can change it".into(),
            ));
        }
        let Some(member) = cluster.members.get(primary) else {
            return Err(unknown("server", &primary.0));
        };
        let address = member.address.to_string();
        let cluster = self.cluster_mut(id)?;
        cluster.primary = Some(primary.clone());
        cluster.durability = durability.clone();
        cluster.epoch += 1;
        cluster.generation += 1;
        let text = format!("{address} is the primary, {durability}");
        self.audit(context, EventKind::Discovered, Some(id), Some(address), None, text);
        Ok(Applied::default())
    }

    /// Records a primary that was promoted outside Quorate. The cluster must have a primary and no running
    /// recovery, and the new primary must be in service. The new epoch invalidates all verdicts on the old
    /// primary.
    pub(super) fn record_external_promotion(
        &mut self,
        context: &mut Context<'_>,
        id: &ClusterId,
        generation: u64,
        primary: &ServerId,
        why: &str,
    ) -> Result<Applied, Refusal> {
        let cluster = self.cluster_at_generation(id, generation)?;
        if let Some(recovery_id) = cluster.active_recovery {
            return Err(Refusal::RecoveryLockHeld { what: "recovery".into(), id: recovery_id });
        }
        if cluster.primary.is_none() || cluster.primary.as_ref() == Some(primary) {
            return Err(Refusal::Invalid(
                "the cluster has no recorded primary, or this server is already the primary".into(),
            ));
        }
        let Some(member) = cluster.members.get(primary) else {
            return Err(unknown("server", &primary.0));
        };
        if !member.is_in_service() {
            return Err(Refusal::Invalid(format!("{} is not in service", member.address)));
        }
        let address = member.address.to_string();
        self.restart_rejoins(id);
        let cluster = self.cluster_mut(id)?;
        cluster.primary = Some(primary.clone());
        cluster.epoch += 1;
        cluster.generation += 1;
        cluster.canary = None;
        if let Some(member) = cluster.members.get_mut(primary) {
            member.source = None;
            member.channels = 0;
        }
        // The primary must never have a rejoin task, which would fence it.
        self.remove_rejoin_tasks(id, primary);
        self.audit(context, EventKind::Alert, Some(id), Some(address), None, why.to_owned());
        Ok(Applied::default())
    }

    /// Returns a cluster in which a manual promotion may be recorded. The generation would not do as a guard, because
    /// that promotion has just changed the topology.
    pub(super) fn cluster_to_replace_primary_of(
        &self,
        id: &ClusterId,
        epoch: u64,
    ) -> Result<&Cluster, Refusal> {
        let cluster = self.clusters.get(id).ok_or_else(|| unknown("cluster", &id.0))?;
        if cluster.epoch != epoch {
            return Err(Refusal::Outdated { what: EPOCH.into(), then: epoch, now: cluster.epoch });
        }
        self.suspension_refusal(cluster).filter(|_| self.is_observed(cluster)).map_or(Ok(cluster), Err)
    }

    /// Records a primary that was promoted outside Quorate, and a rejoin task that fences the old one.
    pub(super) fn replace_primary(
        &mut self,
        context: &mut Context<'_>,
        id: &ClusterId,
        epoch: u64,
        primary: &ServerId,
        why: &str,
    ) -> Result<Applied, Refusal> {
        let cluster = self.cluster_to_replace_primary_of(id, epoch)?;
        let (old, generation) = (cluster.primary_member().map(Member::target), cluster.generation);
        self.record_external_promotion(context, id, generation, primary, why)?;
        let Some(target) = old else { return Ok(Applied::default()) };
        self.record_demotion(id, &target.server);
        let members = &mut self.cluster_mut(id)?.members;
        members.entry(target.server.clone()).and_modify(|old| old.state = MemberState::Replaced);
        self.add_rejoin_task(RejoinTask {
            id: context.index,
            cluster: id.clone(),
            target,
            epoch,
            recovery: 0,
            // Nothing shows that the new primary has every acknowledged write.
            semi_sync: false,
            stage: RejoinTaskStage::Waiting,
            since_ms: self.log_time_ms,
            cause: RejoinCause::Replaced,
        });
        Ok(Applied::default())
    }

    pub(super) fn forget_server(
        &mut self,
        context: &mut Context<'_>,
        id: &ClusterId,
        server: &ServerId,
    ) -> Result<Applied, Refusal> {
        let cluster = self.clusters.get(id).ok_or_else(|| unknown("cluster", &id.0))?;
        if let Some(recovery_id) = cluster.active_recovery {
            return Err(Refusal::RecoveryLockHeld { what: "recovery".into(), id: recovery_id });
        }
        if cluster.primary.as_ref() == Some(server) {
            return Err(Refusal::Invalid(
                "the primary cannot be forgotten; forget the cluster, or switch over first".into(),
            ));
        }
        self.forget_reseeded(id, Some(server))?;
        // The primary counts the dead connection of a silent acker for many minutes.
        let may_be_counted = ApplyRule::ForgottenAckerStaysRetired.holds_at(self.feature_level)
            && self.cluster_mut(id)?.silent_retired().any(|member| member.server == *server);
        let cluster = self.cluster_mut(id)?;
        let Some(member) = cluster.members.remove(server) else {
            return Err(unknown("server", &server.0));
        };
        cluster.generation += 1;
        cluster.desired.forget(server);
        cluster.starts.servers.remove(server);
        cluster.retired.retain(|retired, _| retired != server || may_be_counted);
        cluster.duplicates.remove(server);
        cluster.forget_history_losses_of(server);
        if cluster.canary.as_ref().is_some_and(|check| check.target.server == *server) {
            cluster.canary = None;
        }
        self.remove_rejoin_tasks(id, server);
        self.downtimes.remove(server);
        self.rules.remove(server);
        self.tags.remove(server);
        self.confirmed.remove(server);
        self.forget_records_of(server);
        let address = member.address.to_string();
        let text = format!("{address} is removed from the cluster");
        self.audit(context, EventKind::Forgotten, Some(id), Some(address), None, text);
        Ok(Applied::default())
    }

    pub(super) fn forget_cluster(
        &mut self,
        context: &mut Context<'_>,
        id: &ClusterId,
    ) -> Result<Applied, Refusal> {
        let cluster = self.clusters.get(id).ok_or_else(|| unknown("cluster", &id.0))?;
        if let Some(recovery_id) = cluster.active_recovery {
            return Err(Refusal::RecoveryLockHeld { what: "recovery".into(), id: recovery_id });
        }
        let text =
            format!("cluster {} and its {} members are removed", cluster.name(), cluster.members.len());
        let servers: Vec<ServerId> = cluster.members.keys().cloned().collect();
        self.forget_reseeded(id, None)?;
        self.clusters.remove(id);
        self.remove_records(id);
        self.verdicts.remove(id);
        self.maintenance.remove(id);
        self.cluster_tags.remove(id);
        self.cluster_policies.remove(id);
        self.drills.forget(id);
        self.problem_history.open.remove(id);
        self.outside_channels.remove(id);
        self.returned_primaries.remove(id);
        self.divergences.remove(id);
        self.exposures.remove(id);
        for server in servers {
            self.downtimes.remove(&server);
            self.rules.remove(&server);
            self.tags.remove(&server);
            self.confirmed.remove(&server);
            self.forget_records_of(&server);
        }
        self.audit(context, EventKind::Forgotten, Some(id), None, None, text);
        Ok(Applied::default())
    }

    /// Removes the records of a forgotten cluster. Its recoveries stay in the history.
    fn remove_records(&mut self, cluster: &ClusterId) {
        for id in self.rejoin_tasks_of(cluster).map(|task| task.id).collect::<Vec<_>>() {
            self.rejoin_tasks.remove(&id);
        }
        for id in self.cooldowns_of(cluster).map(|cooldown| cooldown.recovery).collect::<Vec<_>>() {
            self.cooldowns.remove(&id);
        }
        for id in self.observations_of(cluster).map(|observation| observation.id).collect::<Vec<_>>() {
            self.observations.remove(&id);
        }
        for id in self.operations_of(cluster).map(|operation| operation.id).collect::<Vec<_>>() {
            self.operations.remove(&id);
        }
    }

    pub(super) fn set_alias(
        &mut self,
        context: &mut Context<'_>,
        id: &ClusterId,
        alias: &Option<String>,
    ) -> Result<Applied, Refusal> {
        self.check_alias(alias, Some(id))?;
        self.cluster_mut(id)?.alias = alias.clone();
        let text = match alias {
            Some(alias) => format!("cluster {id} now has the alias {alias}"),
            None => format!("the alias of cluster {id} is removed"),
        };
        self.audit(context, EventKind::Policy, Some(id), None, None, text);
        Ok(Applied::default())
    }

    pub(super) fn set_credentials(
        &mut self,
        context: &mut Context<'_>,
        id: &ClusterId,
        credentials: Option<&String>,
    ) -> Result<Applied, Refusal> {
        let cluster = self.cluster_mut(id)?;
        cluster.credentials = credentials.cloned();
        let text = match credentials {
            Some(name) => format!("cluster {} now uses the credentials {name}", cluster.name()),
            None => format!("cluster {} now uses the default credentials", cluster.name()),
        };
        self.audit(context, EventKind::Policy, Some(id), None, None, text);
        Ok(Applied::default())
    }

    pub(super) fn set_durability(
        &mut self,
        context: &mut Context<'_>,
        id: &ClusterId,
        durability: &Durability,
    ) -> Result<Applied, Refusal> {
        let cluster = self.cluster_mut(id)?;
        if &cluster.durability == durability {
            return Ok(Applied::default());
        }
        cluster.durability = durability.clone();
        self.audit(context, EventKind::Durability, Some(id), None, None, durability.to_string());
        Ok(Applied::default())
    }

    pub(super) fn confirm_member(
        &mut self,
        context: &mut Context<'_>,
        id: &ClusterId,
        server: &ServerId,
    ) -> Result<Applied, Refusal> {
        self.confirm_refusal(server).map_or(Ok(()), Err)?;
        let cluster = self.cluster_mut(id)?;
        let Some(member) = cluster.members.get_mut(server) else {
            return Err(unknown("server", &server.0));
        };
        member.state = MemberState::Normal;
        let address = member.address.to_string();
        cluster.generation += 1;
        let holders = cluster.confirm_history(server);
        let names: Vec<String> =
            holders.iter().map(|holder| cluster.members[holder].address.to_string()).collect();
        self.remove_rejoin_tasks(id, server);
        for (holder, name) in holders.iter().zip(names) {
            self.remove_rejoin_tasks(id, holder);
            let text = format!("{name} is quarantined: it may hold the transactions that {address} has lost");
            self.audit(context, EventKind::Quarantined, Some(id), Some(name), None, text);
        }
        if ApplyRule::ConfirmationsRecorded.holds_at(self.feature_level) {
            self.confirmed.insert(server.clone(), context.index);
        }
        let accepted =
            if self.trust_tables(server) { ", and its tables are trusted despite its crash" } else { "" };
        let text = format!("{address} is confirmed as a member{accepted}");
        self.audit(context, EventKind::Discovered, Some(id), Some(address), None, text);
        Ok(Applied::default())
    }

    pub(super) fn cluster_at_generation(&self, id: &ClusterId, generation: u64) -> Result<&Cluster, Refusal> {
        let cluster = self.clusters.get(id).ok_or_else(|| unknown("cluster", &id.0))?;
        if cluster.generation != generation {
            return Err(Refusal::Outdated {
                what: GENERATION.into(),
                then: generation,
                now: cluster.generation,
            });
        }
        Ok(cluster)
    }

    pub(super) fn cluster_mut(&mut self, id: &ClusterId) -> Result<&mut Cluster, Refusal> {
        self.clusters.get_mut(id).ok_or_else(|| unknown("cluster", &id.0))
    }

    fn check_alias(&self, alias: &Option<String>, own: Option<&ClusterId>) -> Result<(), Refusal> {
        let Some(alias) = alias else { return Ok(()) };
        let is_valid = !alias.is_empty()
            && alias.len() <= 64
            && alias.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.'));
        if !is_valid {
            return Err(Refusal::Invalid(format!(
                "`{alias}` is not a valid alias: use 1 to 64 letters, digits, `-`, `_` or `.`"
            )));
        }
        let taken = self.cluster_named(alias).filter(|other| Some(&other.id) != own);
        match taken {
            Some(other) => Err(exists("alias", alias, Some(other.id.clone()))),
            None => Ok(()),
        }
    }
}

/// Returns whether a member's recorded state takes precedence over the state from a discovery. A discovery
/// can take a member out of service, but only an operator, a rejoin or a promotion returns it to service.
fn keeps_recorded_state(recorded: &MemberState, discovered: &MemberState) -> bool {
    match recorded {
        MemberState::Normal => false,
        MemberState::Changed { .. } => *discovered == MemberState::Normal,
        MemberState::Quarantined { .. } | MemberState::Replaced => true,
    }
}

fn check_id(server: &ServerId) -> Result<(), Refusal> {
    match server.0.is_empty() || server.0.len() > 64 {
        true => Err(Refusal::Invalid(format!("`{server}` is not a valid server id"))),
        false => Ok(()),
    }
}

fn exists(what: &str, name: &str, cluster: Option<ClusterId>) -> Refusal {
    Refusal::Exists { what: what.into(), name: name.into(), cluster }
}

pub(super) fn unknown(what: &str, name: &str) -> Refusal {
    Refusal::Unknown { what: what.into(), name: name.into(), near: Vec::new() }
}

#[cfg(test)]
mod tests {
    use crate::{
        replicated::{Change, Command, State},
        samples,
        structure::rejoin_tasks::{RejoinTask, RejoinTaskStage},
    };
    use quorate_model::server::Flavor;

    /// Returns the state after replaced member 1 was recorded with a new `server_uid`, as after a change of
    /// network card.
    fn after_identity_change(feature_level: u32) -> State {
        let cluster = samples::cluster(Flavor::MariaDb, 2);
        let (id, mut member) = (cluster.id.clone(), samples::member(Flavor::MariaDb, 1));
        // The task is in the format of the first release, which had fewer fields.
        let task = serde_json::json!({
            "id": 7, "cluster": id, "target": member.target(), "epoch": 1, "recovery": 6, "semi_sync": false,
            "stage": RejoinTaskStage::Waiting, "since_ms": 0,
        });
        let task: RejoinTask = serde_json::from_value(task).expect("a valid rejoin task");
        let mut state = State { feature_level, ..samples::state() };
        state.clusters.insert(id.clone(), cluster);
        state.rejoin_tasks.insert(7, task);
        member.identity.server_uid = Some("another".into());
        let change =
            Change::UpdateMembers { cluster: id, generation: 1, members: vec![member], why: "t".into() };
        let command =
            Command { at_ms: 1, wall_ms: 0, node: 1, term: 1, by: "t".into(), request_id: None, change };
        state.apply_entry(9, &command);
        state
    }

    #[test]
    fn a_rejoin_task_follows_an_identity_change() {
        let state = after_identity_change(crate::replicated::state::FEATURE_LEVEL);
        assert_eq!(state.rejoin_tasks[&7].target.identity.server_uid.as_deref(), Some("another"));
        assert!(state.group_id.is_some());
        // At level 1 the result must match that of the first release.
        let state = after_identity_change(1);
        assert_eq!((state.rejoin_tasks[&7].target.identity.server_uid.clone(), state.group_id), (None, None));
    }
}
