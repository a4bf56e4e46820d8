//! The assessment of a cluster whose primary this node cannot reach.

use super::{Assessor, HANGS_AFTER_MS, Outage, PATIENCE_MS, Reason, WayOut, Writes, accept_as_primary};
use crate::{
    analysis::{
        Class, Code,
        derive::PrimaryView,
        problem::{self, View},
    },
    plan::{
        obstacles::obstacles,
        proof,
        readiness::{Cause, Voter, predicted_decision},
    },
    refusal::Refusal,
    replicated::RecoveryKind,
    structure::Member,
};
use quorate_model::{facts::Receiver, server::Flavor};

/// The most unreachable replicas that a way out names.
const NAMES_MAX: usize = 3;
use crate::plan::guard;

impl Assessor<'_> {
    pub(super) fn while_unreachable(&self, view: &View<'_>, primary: &PrimaryView<'_>) -> Writes {
        let address = &primary.primary.address;
        if let Some(doubt) = self.doubt_about_failure(primary) {
            return Writes::Unknown(format!("node {} cannot reach primary {address}, {doubt}", self.node));
        }
        let failure = problem::primary_problems(view).into_iter().next();
        let is_proven = failure.as_ref().is_some_and(|problem| problem.class == Class::Primary);
        let why = match failure.map(|problem| problem.code) {
            Some(Code::PrimaryIdentityChanged) => {
                format!("another server responds at the address of primary {address}")
            }
            Some(Code::StalledPrimary) => {
                format!("primary {address} accepts connections, but answers no query")
            }
            _ => format!("primary {address} does not respond"),
        };
        // An automatic failover without a candidate may be about to be refused.
        let running = self.recovery().filter(|it| !it.is_rolling_back());
        if let Some(recovery) =
            running.filter(|it| it.decision.is_some() || it.kind != RecoveryKind::Failover)
        {
            return self.during(recovery, why, primary.silent_ms);
        }
        let bring_back = WayOut::free(format!("Start {address}, or make it reachable"));
        // A writable replica that still replicates can be promoted, but not be declared the primary.
        let is_detached = |writer: &&Member| match self.receiver_of(writer, self.facts(writer)) {
            None => true,
            Some(receiver) => receiver == Receiver::Stopped && running.is_none(),
        };
        if let Some(writer) = self.other_writer().filter(is_detached) {
            let why = format!("{why}, and {} is writable", writer.address);
            let compare =
                WayOut::free(format!("Start {address} read-only, so that Quorate can compare the two"));
            let accept =
                accept_as_primary(writer, "confirmed writes that only unreachable servers have are lost");
            return self
                .down(Outage::new(Reason::PrimaryDown, why, vec![compare, accept]), primary.silent_ms);
        }
        let ways = [bring_back]
            .into_iter()
            .chain(self.end_of_cooldown())
            .chain(self.ways_to_a_candidate(!is_proven))
            .collect();
        let outage = match self.refusal(primary, running.is_some()) {
            Some(refusal) => Outage::new(
                Reason::FailoverRefused,
                format!("{why}. Its failover is refused: {refusal}"),
                ways,
            ),
            None if is_proven || primary.silent_ms < Some(PATIENCE_MS) => {
                let what = running.map_or("the nodes to agree on a failover".to_owned(), |it| {
                    format!("failover {}", it.id)
                });
                Outage::new(Reason::PrimaryDown, why, ways).waiting_for(what)
            }
            None => {
                let why =
                    format!("{why}. Its replicas do not confirm that it is dead, so no failover starts");
                Outage::new(Reason::FailoverRefused, why, ways)
            }
        };
        self.down(outage, primary.silent_ms)
    }

    /// Returns the evidence that the fault lies with this node.
    fn doubt_about_failure(&self, primary: &PrimaryView<'_>) -> Option<&'static str> {
        if primary.has_hard_evidence() || self.recovery().is_some_and(|it| !it.is_rolling_back()) {
            return None;
        }
        let others = self.probes.voters.iter().filter(|(node, _)| **node != self.node);
        let reaches = others.filter_map(|(_, voter)| match voter {
            Voter::Responding { unread, .. } => Some(!unread.contains(&primary.primary.server)),
            _ => None,
        });
        let reaches: Vec<bool> = reaches.collect();
        let has_advanced = self.replicas().any(|(member, _)| {
            let advance =
                self.probes.observations.get(&member.server).and_then(|it| it.last_advance.as_ref());
            advance.is_some_and(|it| self.probes.now_ms.saturating_sub(it.at_ms) < HANGS_AFTER_MS)
        });
        if reaches.contains(&true) {
            Some("but another node can")
        } else if primary.heard_by_any && has_advanced {
            Some("but its replicas still receive writes")
        } else if reaches.is_empty() && !self.has_leader && primary.reached() == 0 {
            Some("its replicas or the other nodes")
        } else {
            None
        }
    }

    /// Returns why no automatic failover replaces the primary.
    fn refusal(&self, primary: &PrimaryView<'_>, is_running: bool) -> Option<String> {
        let (state, cluster) = (self.state, self.cluster);
        let is_shown = |refusal: &Refusal| match refusal {
            Refusal::BackOff { .. } | Refusal::RecoveryLockHeld { .. } => false,
            Refusal::PossibleDataLoss { .. } => true,
            _ => !is_running,
        };
        let mut refusals = obstacles(self.cluster_view(), RecoveryKind::Failover, &[]);
        refusals.retain(is_shown);
        // Until every replica has been probed since the failure, a prediction may be wrong.
        let is_settled = primary.unseen.is_empty() && primary.silent_ms >= Some(HANGS_AFTER_MS);
        let predicted = predicted_decision(self.cluster_view()).and_then(Result::err);
        if let Some(refusal) = predicted.filter(|_| is_settled && proof::refusal(state, cluster).is_none()) {
            refusals.insert(0, refusal);
        }
        let all: Vec<String> = refusals.into_iter().map(|it| Cause::Refused(it).to_string()).collect();
        if !all.is_empty() {
            return Some(all.join(". Also, "));
        }
        // Only the leader knows of a hook's veto, and records it.
        let since_wall_ms = self.wall_ms.saturating_sub(primary.silent_ms?);
        let (wall_ms, reason, why) = state.last_refusal(&cluster.id)?;
        let is_veto = reason == Refusal::Vetoed { by: String::new(), why: String::new() }.reason();
        (is_veto && wall_ms >= since_wall_ms).then_some(why)
    }

    fn ways_to_a_candidate(&self, waives_verdict: bool) -> Vec<WayOut> {
        let unreachable = self.replicas().filter(|(_, facts)| facts.is_none()).take(NAMES_MAX);
        let names: Vec<String> = unreachable.map(|(member, _)| member.address.to_string()).collect();
        let refusal = predicted_decision(self.cluster_view()).and_then(Result::err);
        let cost = match self.cluster.flavor {
            Flavor::MySql => "nothing, but a replica that has restarted may not end the refusal",
            Flavor::MariaDb => {
                "nothing if it has kept running. A restart deletes its relay log, which may have the only copy of \
                 confirmed writes, so save that first. It may not end the refusal either"
            }
        };
        let would_help = refusal.is_some() && proof::refusal(self.state, self.cluster).is_none();
        let start = (would_help && !names.is_empty()).then(|| WayOut {
            action: format!("Make {} reachable, so that the failover can read it", names.join(" or ")),
            command: None,
            cost: cost.into(),
        });
        let name = self.cluster.name();
        let last = match refusal {
            Some(Refusal::NoSafeCandidate { .. }) if self.replicas().all(|(_, facts)| facts.is_none()) => {
                None
            }
            Some(Refusal::NoSafeCandidate { .. }) if !self.needs_doubtful_candidate(refusal.as_ref()) => {
                let action = "Make a replica eligible. This shows what rules each one out";
                Some(WayOut::run(action, format!("quorate plan {name}"), "nothing"))
            }
            Some(Refusal::TooFewAckers { .. }) => Some(WayOut::run(
                "Allow a primary without semi-sync",
                format!("quorate policy set --cluster {name} on_too_few_ackers=promote_unprotected"),
                "a further failover can lose writes until semi-sync is on again",
            )),
            _ => Some(self.forced_failover(waives_verdict)),
        };
        start.into_iter().chain(last).collect()
    }

    /// Returns whether the only candidates have errant transactions or have lost some, which an operator can accept.
    fn needs_doubtful_candidate(&self, refusal: Option<&Refusal>) -> bool {
        matches!(refusal, Some(Refusal::NoSafeCandidate { .. }))
            && crate::plan::readiness::has_candidate_with_waiver(self.cluster_view())
    }

    /// Returns a replica that has applied everything that the candidate of a failover is waiting to apply.
    pub(super) fn stand_in(
        &self,
        recovery: &crate::replicated::Recovery,
    ) -> Option<quorate_model::address::Address> {
        let decision = recovery.decision.as_ref().filter(|_| recovery.to.is_none())?;
        let is_ready = |member: &&Member| {
            let may = |facts| {
                guard::may(
                    self.state,
                    self.cluster,
                    (member, Some(facts)),
                    guard::Use::Promote,
                    guard::Chosen::Automatically,
                )
            };
            self.facts(member)
                .is_some_and(|facts| facts.executed.contains(&decision.must_hold) && may(facts).is_ok())
        };
        let others = recovery.revoked.iter().filter_map(|it| self.cluster.members.get(&it.target.server));
        others.into_iter().find(is_ready).map(|member| member.address.clone())
    }

    /// Returns the command that forces a failover, with every waiver that it needs now.
    pub(super) fn forced_failover(&self, waives_verdict: bool) -> WayOut {
        let (state, cluster) = (self.state, self.cluster);
        let decision = predicted_decision(self.cluster_view());
        let refusal = decision.and_then(Result::err);
        let is_doubtful = self.needs_doubtful_candidate(refusal.as_ref());
        let waives_loss = is_doubtful || matches!(refusal, Some(Refusal::PossibleDataLoss { .. }));
        let needed = [
            (" --waive disabled", state.suspension_refusal(cluster).is_some()),
            (" --waive block", state.block_refusal(cluster, Class::Primary).is_some()),
            (" --waive verdict", waives_verdict),
            (" --waive loss", waives_loss),
        ];
        let flags: String =
            needed.into_iter().filter(|(_, is_needed)| *is_needed).map(|(flag, _)| flag).collect();
        let cost = if is_doubtful {
            "the promoted replica's data becomes the cluster's: its errant transactions run on the other replicas, and \
             confirmed writes that it lacks are lost"
        } else if waives_loss && cluster.durability.ackers().is_empty() {
            "confirmed writes that the promoted replica lacks are lost, as are any that the primary takes until it is fenced"
        } else if waives_loss {
            "confirmed writes that the promoted replica lacks are lost, and semi-sync is off while it has no replica"
        } else if cluster.durability.ackers().is_empty() {
            "writes that no replica has received are lost"
        } else {
            "nothing beyond an automatic failover: it is refused if a replica with confirmed writes cannot be read"
        };
        WayOut::run("Promote the best replica", format!("quorate failover {}{flags}", cluster.name()), cost)
    }
}
