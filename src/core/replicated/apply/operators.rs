//! Applies operators' settings: acknowledgements, recovery switches, downtime, maintenance, promotion rules
//! and policy.

use super::{Applied, Context, members::unknown};
use crate::{
    refusal::{Refusal, format_seconds},
    replicated::{
        audit::EventKind,
        command::AckScope,
        recovery::Acknowledgement,
        state::{Rule, State},
    },
    structure::{Suspension, Switch},
};
use quorate_model::{
    policy::{Policy, PromotionRule},
    server::{ClusterId, ServerId},
};

/// The setting of a recovery switch.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RecoveryMode {
    Enabled,
    Disabled,
    /// Failovers are recorded but not run.
    Observe,
}

impl State {
    pub(super) fn acknowledge(
        &mut self,
        context: &mut Context<'_>,
        scope: &AckScope,
        comment: &str,
    ) -> Result<Applied, Refusal> {
        if comment.trim().is_empty() {
            return Err(Refusal::Invalid("an acknowledgement needs a comment".into()));
        }
        if let AckScope::Recovery(id) = scope
            && !self.recoveries.contains_key(id)
        {
            return Err(unknown("recovery", &id.to_string()));
        }
        if let AckScope::Cluster(id) = scope
            && !self.clusters.contains_key(id)
        {
            return Err(unknown("cluster", &id.0));
        }
        let now = self.log_time_ms;
        let by = context.command.by.clone();
        // A cooldown has the id of its recovery, whose record stays for as long as the cooldown does.
        let in_scope: Vec<u64> = match scope {
            AckScope::Recovery(id) => vec![*id],
            AckScope::Cluster(id) => self.recoveries_of(id).map(|recovery| recovery.id).collect(),
            AckScope::All => self.recoveries.keys().copied().collect(),
        };
        let (mut acknowledged, mut lifted) = (Vec::new(), Vec::new());
        for id in in_scope {
            if let Some(recovery) = self.recoveries.get_mut(&id)
                && !recovery.running()
                && recovery.acknowledged.is_none()
            {
                recovery.acknowledged =
                    Some(Acknowledgement { by: by.clone(), comment: comment.to_owned(), at_ms: now });
                acknowledged.push((id, recovery.cluster.clone()));
            }
            if let Some(cooldown) = self.cooldowns.get_mut(&id).filter(|cooldown| cooldown.lifted.is_none()) {
                cooldown.lifted = Some((by.clone(), comment.to_owned(), now));
                lifted.push((id, cooldown.cluster.clone()));
            }
        }
        for (id, cluster) in &acknowledged {
            if let Some(cluster) = self.clusters.get_mut(cluster) {
                cluster.failed_attempts = 0;
                cluster.retry_not_before_ms = 0;
            }
            let text = format!("recovery {id} acknowledged: {comment}");
            self.audit(context, EventKind::Acknowledged, Some(cluster), None, Some(*id), text);
        }
        for (id, cluster) in &lifted {
            let text = format!("the cooldown after recovery {id} is lifted: {comment}");
            self.audit(context, EventKind::Unblocked, Some(cluster), None, Some(*id), text);
        }
        if matches!(scope, AckScope::All) {
            self.starts.clear();
            self.outages.values_mut().for_each(|outage| outage.acknowledged = true);
        }
        Ok(Applied { id: None, acknowledged: acknowledged.into_iter().map(|(id, _)| id).collect() })
    }

    pub(super) fn set_recoveries(
        &mut self,
        context: &mut Context<'_>,
        id: Option<&ClusterId>,
        mode: RecoveryMode,
        why: &str,
    ) -> Result<Applied, Refusal> {
        let (enabled, observe) = (mode == RecoveryMode::Enabled, mode == RecoveryMode::Observe);
        if !enabled && why.trim().is_empty() {
            return Err(Refusal::Invalid("a reason is required to turn automatic recoveries off".into()));
        }
        let switch = Switch {
            enabled,
            by: context.command.by.clone(),
            why: why.to_owned(),
            at_ms: self.log_time_ms,
            observe,
        };
        let scope = match id {
            Some(id) => {
                self.cluster_mut(id)?.recoveries = switch;
                format!("cluster {id}")
            }
            None => {
                self.recoveries_switch = switch;
                "all clusters".to_owned()
            }
        };
        let change = match mode {
            RecoveryMode::Enabled => "enabled",
            RecoveryMode::Disabled => "disabled",
            RecoveryMode::Observe => "set to observe mode",
        };
        let reason = if why.trim().is_empty() { String::new() } else { format!(": {why}") };
        let text = format!("automatic recoveries {change} for {scope}{reason}");
        self.audit(context, EventKind::Switched, id, None, None, text);
        Ok(Applied::default())
    }

    pub(super) fn set_downtime(
        &mut self,
        context: &mut Context<'_>,
        server: &ServerId,
        for_ms: Option<u64>,
        why: &str,
    ) -> Result<Applied, Refusal> {
        let cluster = self.cluster_of(server).ok_or_else(|| unknown("server", &server.0))?;
        let (id, address) = (cluster.id.clone(), cluster.members[server].address.to_string());
        let text = match for_ms {
            Some(for_ms) => {
                let downtime = self.new_suspension(context, for_ms, why)?;
                self.downtimes.insert(server.clone(), downtime);
                format!("{address} is in downtime for {}: {why}", format_seconds(for_ms / 1_000))
            }
            None => {
                self.downtimes.remove(server);
                format!("the downtime of {address} ends")
            }
        };
        self.audit(context, EventKind::Maintenance, Some(&id), Some(address), None, text);
        Ok(Applied::default())
    }

    pub(super) fn set_maintenance(
        &mut self,
        context: &mut Context<'_>,
        id: &ClusterId,
        for_ms: Option<u64>,
        why: &str,
    ) -> Result<Applied, Refusal> {
        if !self.clusters.contains_key(id) {
            return Err(unknown("cluster", &id.0));
        }
        let text = match for_ms {
            Some(for_ms) => {
                let window = self.new_suspension(context, for_ms, why)?;
                self.maintenance.insert(id.clone(), window);
                format!("the cluster is in maintenance for {}: {why}", format_seconds(for_ms / 1_000))
            }
            None => {
                self.maintenance.remove(id);
                "the maintenance of the cluster ends".to_owned()
            }
        };
        self.audit(context, EventKind::Maintenance, Some(id), None, None, text);
        Ok(Applied::default())
    }

    pub(super) fn new_suspension(
        &self,
        context: &Context<'_>,
        for_ms: u64,
        why: &str,
    ) -> Result<Suspension, Refusal> {
        if for_ms == 0 || why.trim().is_empty() {
            return Err(Refusal::Invalid("a duration greater than zero and a reason are required".into()));
        }
        Ok(Suspension {
            by: context.command.by.clone(),
            why: why.to_owned(),
            until_ms: self.log_time_ms.saturating_add(for_ms),
        })
    }

    pub(super) fn set_promotion_rule(
        &mut self,
        context: &mut Context<'_>,
        server: &ServerId,
        rule: PromotionRule,
        for_ms: Option<u64>,
    ) -> Result<Applied, Refusal> {
        let cluster = self.cluster_of(server).ok_or_else(|| unknown("server", &server.0))?;
        let (id, address) = (cluster.id.clone(), cluster.members[server].address.to_string());
        match rule {
            PromotionRule::Neutral => {
                self.rules.remove(server);
            }
            rule => {
                let until_ms = for_ms.map(|f| self.log_time_ms.saturating_add(f));
                self.rules.insert(server.clone(), Rule { rule, by: context.command.by.clone(), until_ms });
            }
        }
        let text = format!("the promotion rule of {address} is set to {rule}");
        self.audit(context, EventKind::Policy, Some(&id), Some(address), None, text);
        Ok(Applied::default())
    }

    pub(super) fn set_policy(
        &mut self,
        context: &mut Context<'_>,
        version: u64,
        policy: &Policy,
    ) -> Result<Applied, Refusal> {
        if version != self.policy_version {
            return Err(Refusal::Outdated {
                what: "policy version".into(),
                then: version,
                now: self.policy_version,
            });
        }
        policy.check().map_err(Refusal::Invalid)?;
        self.cluster_policies = self.cluster_policies_over(policy)?;
        let before = std::mem::replace(&mut self.policy, policy.clone());
        if policy.datacenter_query.is_none() {
            self.sites.clear();
        }
        if before.datacenter_pattern != policy.datacenter_pattern {
            self.relocate_members();
        }
        self.policy_version += 1;
        for cluster in self.clusters.values_mut() {
            cluster.generation += 1;
        }
        let text = match before.changes(policy).join(", ").as_str() {
            "" => format!("policy version {}: no changes", self.policy_version),
            changes => format!("policy version {}: {changes}", self.policy_version),
        };
        self.audit(context, EventKind::Policy, None, None, None, text);
        self.update_cursors(context, &before.sinks);
        Ok(Applied::default())
    }
}
