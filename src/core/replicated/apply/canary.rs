//! Starts and ends a canary check, in which one replica's IO thread is restarted to test an unresponsive
//! primary.

use super::{Applied, Context, members::unknown};
use crate::{
    agreement,
    analysis::Class,
    refusal::{EPOCH, Refusal},
    replicated::{audit::EventKind, command::StartCanaryCheck, recovery::RecoveryKind, state::State},
    structure::{CanaryCheck, Cluster},
};
use quorate_model::server::{ClusterId, ServerId};

impl State {
    /// Starts a canary check. It needs a quorum, and is refused whenever an automatic failover would be.
    pub(super) fn start_canary_check(
        &mut self,
        context: &mut Context<'_>,
        start: &StartCanaryCheck,
    ) -> Result<Applied, Refusal> {
        let cluster = self.cluster_at_generation(&start.cluster, start.generation)?;
        if cluster.epoch != start.epoch {
            return Err(Refusal::Outdated { what: EPOCH.into(), then: start.epoch, now: cluster.epoch });
        }
        if cluster.primary.as_ref() != Some(&start.subject) {
            return Err(unknown("primary", &start.subject.0));
        }
        self.canary_refusal(cluster, self.log_time_ms).map_or(Ok(()), Err)?;
        let vote_context = self.vote_context(&start.cluster, start.epoch, &start.subject);
        let nodes = agreement::agree_on_canary_check(&vote_context, &start.evidence)?;
        self.check_canary_replica(cluster, &start.replica, &start.candidate)
            .map_err(|why| Refusal::NoCanary { why })?;
        let member = &cluster.members[&start.replica];
        let check = CanaryCheck {
            id: context.index,
            target: member.target(),
            channel: member.channel.clone(),
            owner: (context.command.node, context.command.term),
            at_ms: self.log_time_ms,
            settled: false,
            answered: false,
        };
        let address = member.address.to_string();
        self.cluster_mut(&start.cluster)?.canary = Some(check);
        let text = format!(
            "{} voters cannot tell whether the unresponsive primary is alive; restarting the IO \
             thread of {address} as a canary",
            nodes.len()
        );
        self.audit(context, EventKind::Canary, Some(&start.cluster), Some(address), None, text);
        Ok(Applied { id: Some(context.index), ..Applied::default() })
    }

    pub(super) fn finish_canary_check(
        &mut self,
        context: &mut Context<'_>,
        id: &ClusterId,
        check_id: u64,
        result: &str,
    ) -> Result<Applied, Refusal> {
        let check = self.cluster_mut(id)?.canary.as_mut().filter(|w| w.id == check_id);
        let Some(check) = check else { return Err(unknown("witness", &check_id.to_string())) };
        if std::mem::replace(&mut check.settled, true) {
            return Ok(Applied::default());
        }
        let address = check.target.address.to_string();
        self.audit(context, EventKind::Canary, Some(id), Some(address), None, result.to_owned());
        Ok(Applied::default())
    }

    /// Returns the refusal if no canary check may start in this cluster at this log time. The evidence is not
    /// checked.
    pub fn canary_refusal(&self, cluster: &Cluster, log_now_ms: u64) -> Option<Refusal> {
        let refuse = |why: String| Some(Refusal::NoCanary { why });
        let min_interval_ms = self.policy_of(&cluster.id).witness_pause_ms;
        if min_interval_ms == 0 {
            return refuse("policy `witness_pause_ms` is 0".into());
        }
        let lock_refusal = self.recovery_lock_refusal(cluster, RecoveryKind::Switchover);
        let blocking_refusal = lock_refusal.or_else(|| self.suspension_refusal(cluster));
        if let Some(refusal) =
            blocking_refusal.or_else(|| self.automatic_rate_refusal(cluster, Class::Primary))
        {
            return Some(refusal);
        }
        let last = cluster.canary.as_ref()?;
        if !last.settled {
            return refuse(format!(
                "the IO thread of the previous canary, {}, has not been seen running again",
                last.target.address
            ));
        }
        if !last.answered {
            return refuse(format!(
                "{} was already restarted, and the primary has not responded since",
                last.target.address
            ));
        }
        let left_ms = last.at_ms.saturating_add(min_interval_ms).saturating_sub(log_now_ms);
        (left_ms > 0).then_some(())?;
        refuse(format!(
            "{} was restarted recently; the next check is allowed in {left_ms} ms",
            last.target.address
        ))
    }

    /// Checks that the recorded state allows this replica to be the canary.
    pub fn check_canary_replica(
        &self,
        cluster: &Cluster,
        replica: &ServerId,
        candidate: &ServerId,
    ) -> Result<(), String> {
        let member = cluster.members.get(replica).ok_or_else(|| format!("{replica} is not a member"))?;
        if !cluster.members.contains_key(candidate) {
            return Err(format!("{candidate} is not a member"));
        }
        if replica == candidate {
            return Err("it is the preferred candidate".into());
        }
        if member.source.is_none() || member.source != cluster.primary {
            return Err("it is not a direct replica of the primary".into());
        }
        if !member.is_in_service() || member.channels != 1 {
            return Err("it is not in service, or has several sources".into());
        }
        if self.downtimes.contains_key(replica) {
            return Err("it is in downtime".into());
        }
        if let crate::structure::Durability::SemiSync { acks, ackers } = &cluster.durability {
            let left = ackers.iter().filter(|acker| *acker != replica).count();
            if left < *acks as usize {
                return Err(format!(
                    "a commit waits for {acks} acknowledgements, and only {left} semi-sync replicas \
                     would be left"
                ));
            }
        }
        Ok(())
    }
}
