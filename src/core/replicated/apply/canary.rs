//! Starts and ends a canary check, in which one replica's IO thread is restarted to test an unresponsive
//! primary.

use super::{Applied, Context, members::unknown};
use crate::{
    core::{
        agreement,
        analysis::Class,
        refusal::Refusal,
        replicated::{audit::EventKind, command::StartCanaryCheck, recovery::RecoveryKind, state::State},
        structure::{CanaryCheck, Cluster, MemberState},
    },
    model::server::{ClusterId, ServerId},
};

impl State {
    /// Starts a canary check. It needs a quorum, and is refused whenever an automatic failover would be.
    pub(super) fn start_canary_check(
        &mut self,
        context: &mut Context<'_>,
        call: &StartCanaryCheck,
    ) -> Result<Applied, Refusal> {
        let cluster = self.cluster_at_generation(&call.cluster, call.generation)?;
        if cluster.epoch != call.epoch {
            return Err(Refusal::Outdated {
                what: "primary epoch".into(),
                then: call.epoch,
                now: cluster.epoch,
            });
        }
        if cluster.primary.as_ref() != Some(&call.subject) {
            return Err(unknown("primary", &call.subject.0));
        }
        self.canary_refusal(cluster, self.log_time_ms).map_or(Ok(()), Err)?;
        let question = self.vote_context(&call.cluster, call.epoch, &call.subject);
        let nodes = agreement::agree_on_canary_check(&question, &call.evidence)?;
        self.check_canary_replica(cluster, &call.replica, &call.candidate)
            .map_err(|why| Refusal::NoWitness { why })?;
        let member = &cluster.members[&call.replica];
        let witness = CanaryCheck {
            id: context.index,
            target: member.target(),
            channel: member.channel.clone(),
            owner: (context.command.node, context.command.term),
            at_ms: self.log_time_ms,
            settled: false,
            answered: false,
        };
        let address = member.address.to_string();
        self.cluster_mut(&call.cluster)?.witness = Some(witness);
        let text = format!(
            "{} voters cannot tell whether the unresponsive primary is alive; restarting the IO \
             thread of {address} as a canary",
            nodes.len()
        );
        self.audit(context, EventKind::Witness, Some(&call.cluster), Some(address), None, text);
        Ok(Applied { id: Some(context.index), ..Applied::default() })
    }

    pub(super) fn finish_canary_check(
        &mut self,
        context: &mut Context<'_>,
        id: &ClusterId,
        call: u64,
        result: &str,
    ) -> Result<Applied, Refusal> {
        let witness = self.cluster_mut(id)?.witness.as_mut().filter(|w| w.id == call);
        let Some(witness) = witness else { return Err(unknown("witness", &call.to_string())) };
        if std::mem::replace(&mut witness.settled, true) {
            return Ok(Applied::default());
        }
        let address = witness.target.address.to_string();
        self.audit(context, EventKind::Witness, Some(id), Some(address), None, result.to_owned());
        Ok(Applied::default())
    }

    /// Returns the refusal if no canary check may start in this cluster at this log time. The evidence is not
    /// checked.
    pub fn canary_refusal(&self, cluster: &Cluster, log_now_ms: u64) -> Option<Refusal> {
        let refuse = |why: String| Some(Refusal::NoWitness { why });
        let pause_ms = self.policy_of(&cluster.id).witness_pause_ms;
        if pause_ms == 0 {
            return refuse("policy `witness_pause_ms` is 0".into());
        }
        let held = self.recovery_lock_refusal(cluster, RecoveryKind::Switchover);
        let paused = held.or_else(|| self.suspension_refusal(cluster));
        if let Some(refusal) = paused.or_else(|| self.automatic_rate_refusal(cluster, Class::Primary)) {
            return Some(refusal);
        }
        let last = cluster.witness.as_ref()?;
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
        let left_ms = last.at_ms.saturating_add(pause_ms).saturating_sub(log_now_ms);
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
        if member.state != MemberState::Normal || member.channels != 1 {
            return Err("it is not in service, or has several sources".into());
        }
        if self.downtimes.contains_key(replica) {
            return Err("it is in downtime".into());
        }
        if let crate::core::structure::Durability::SemiSync { acks, ackers } = &cluster.durability {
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
