//! The checks that every promotion decision and every takeover must pass.

use super::members::unknown;
use crate::{
    agreement::{self, DatedVerdict, VoteContext},
    mutant::{Mutant, is_injected},
    refusal::Refusal,
    replicated::{
        recovery::{Decision, Recovery, RecoveryKind},
        state::State,
    },
    structure::MemberState,
};
use quorate_model::server::{ClusterId, ServerId};

impl State {
    /// Checks that every server in a decision is a member, and that the candidate is in service and is not
    /// the old primary.
    pub(super) fn check_decision(
        &self,
        cluster: &ClusterId,
        old_primary: &ServerId,
        decision: &Decision,
    ) -> Result<(), Refusal> {
        let cluster = self.clusters.get(cluster).ok_or_else(|| unknown("cluster", &cluster.0))?;
        let others = decision.ackers.iter().chain(&decision.siblings).map(|other| &other.target.server);
        let non_member =
            others.chain([&decision.candidate.server]).find(|s| !cluster.members.contains_key(*s));
        if let Some(non_member) = non_member {
            return Err(Refusal::Invalid(format!("{non_member} is not a member of this cluster")));
        }
        if &decision.candidate.server == old_primary {
            return Err(Refusal::Invalid("the candidate is the old primary".into()));
        }
        // P11: a server whose identity changed is not a candidate until an operator confirms it. Nor is a
        // quarantined or replaced one, unless its own promotion is resumed.
        let candidate = &cluster.members[&decision.candidate.server];
        match candidate.state {
            MemberState::Normal => Ok(()),
            _ if self.unfinished_promotion(cluster, candidate).is_some() => Ok(()),
            _ if is_injected(Mutant::ChangedServerPromoted) => Ok(()),
            ref state => Err(Refusal::Invalid(format!("the candidate is not in service: {state:?}"))),
        }
    }

    /// Checks the evidence of a takeover. Until its first side effect is recorded, a failover continues only
    /// with fresh verdicts from a majority. A takeover without any evidence is allowed, so that the new
    /// leader can cancel the failover (P4).
    pub(super) fn check_takeover(
        &self,
        recovery: &Recovery,
        evidence: &[DatedVerdict],
    ) -> Result<(), Refusal> {
        if recovery.side_effects || recovery.kind != RecoveryKind::Failover || evidence.is_empty() {
            return Ok(());
        }
        let vote_context = VoteContext {
            newest: None,
            ..self.vote_context(&recovery.cluster, recovery.epoch, &recovery.old_primary.server)
        };
        let agreed = agreement::agree(&vote_context, evidence)?;
        match agreed.class == recovery.class {
            true => Ok(()),
            false => Err(Refusal::Invalid(format!(
                "the voters agree on a different problem class: {}",
                agreed.class
            ))),
        }
    }
}
