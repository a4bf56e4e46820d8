//! The invariants of a cluster and its records, which debug builds check after every command about that cluster.
//!
//! The claim is inductive: no command, however malformed, makes a consistent cluster inconsistent. A cluster that is
//! inconsistent already, as in a corrupt snapshot, is not checked.

use std::collections::BTreeSet;

use crate::{
    CHECKS_INVARIANTS,
    replicated::{Change, Outcome, Phase, Recovery, State},
    structure::Cluster,
};
use quorate_model::server::ClusterId;

/// A consistent cluster, before a command is applied to it.
pub(super) struct ClusterBefore {
    cluster: Cluster,
    recovery: Option<RecoveryProgress>,
    rejoin_tasks: Vec<u64>,
}

/// The fields of a recovery that only move forwards.
#[derive(Debug, Clone, Copy, PartialEq)]
struct RecoveryProgress {
    phase: Phase,
    term: u64,
    is_aborted: bool,
}

impl RecoveryProgress {
    fn of(recovery: &Recovery) -> Self {
        Self { phase: recovery.phase, term: recovery.owner.1, is_aborted: recovery.undo.is_some() }
    }
}

/// The statement of the invariant that is violated.
type Violation = &'static str;

fn require(holds: bool, invariant: Violation) -> Result<(), Violation> {
    holds.then_some(()).ok_or(invariant)
}

impl State {
    /// Returns the cluster that a command is about, if it is to be checked afterwards.
    pub(super) fn cluster_before(
        &self,
        subject: Option<ClusterId>,
        change: &Change,
    ) -> Option<ClusterBefore> {
        if !CHECKS_INVARIANTS {
            return None;
        }
        let id = match change {
            Change::UpdateReseed { reseed, .. } => &self.reseeds.get(reseed)?.cluster,
            _ => subject.as_ref()?,
        };
        let cluster = self.clusters.get(id).filter(|cluster| cluster.id == *id)?;
        self.check_consistency(cluster).is_ok().then(|| ClusterBefore {
            cluster: cluster.clone(),
            recovery: cluster.active_recovery.map(|id| RecoveryProgress::of(&self.recoveries[&id])),
            rejoin_tasks: self.rejoin_tasks_of(id).map(|task| task.id).collect(),
        })
    }

    /// Checks that a command has left its cluster consistent, and has changed it in a legal way.
    pub(super) fn check_transition(&self, before: &ClusterBefore, change: &Change, outcome: &Outcome) {
        let (old, id, name) = (&before.cluster, &before.cluster.id, change.name());
        let Some(new) = self.clusters.get(id) else {
            invariant!(old.active_recovery.is_none(), "{name} removed cluster {id} during a recovery");
            invariant!(self.rejoin_tasks_of(id).next().is_none(), "{name} left rejoin tasks of cluster {id}");
            return;
        };
        let consistency = self.check_consistency(new);
        invariant!(consistency.is_ok(), "after {name}, cluster {id} violates {consistency:?}");
        invariant!(
            new.epoch == old.epoch.wrapping_add(u64::from(new.primary != old.primary)),
            "{name} changed the epoch or the primary of cluster {id} without the other"
        );
        invariant!(
            new.generation > old.generation
                || (new.generation, &new.primary, &new.members)
                    == (old.generation, &old.primary, &old.members),
            "{name} changed the topology of cluster {id} without raising its generation"
        );
        let recovery = old.active_recovery.and_then(|id| self.recoveries.get(&id)).map(RecoveryProgress::of);
        if let Some(was) = before.recovery {
            invariant!(
                recovery.is_some_and(|is| is_legal_progress(was, is, change)),
                "{name} moved the recovery of cluster {id} from {was:?} to {recovery:?} (P4, P5)"
            );
        }
        invariant!(
            !matches!(outcome, Outcome::Refused(_))
                || (new, recovery) == (old, before.recovery)
                    && self.rejoin_tasks_of(id).map(|task| task.id).eq(before.rejoin_tasks.iter().copied()),
            "{name} was refused, but changed cluster {id} (P7)"
        );
    }

    fn check_consistency(&self, cluster: &Cluster) -> Result<(), Violation> {
        // No recovery starts without a primary, and `SetPrimary` may choose any member.
        let primary = cluster.primary_member().ok_or("the cluster has a primary, which is a member")?;
        require(
            cluster.members.iter().all(|(server, member)| *server == member.server),
            "each member is stored under its id",
        )?;
        let mut fenced = BTreeSet::new();
        for task in self.rejoin_tasks_of(&cluster.id) {
            require(
                self.rejoin_tasks.get(&task.id) == Some(task),
                "each rejoin task is stored under its id",
            )?;
            require(cluster.members.contains_key(&task.target.server), "only members have rejoin tasks")?;
            fenced.insert(&task.target.server);
        }
        require(!fenced.contains(&primary.server), "no rejoin task fences the primary")?;
        let mut running = self.recoveries_of(&cluster.id).filter(|recovery| recovery.running());
        let holder = running.next();
        require(
            holder.map(|recovery| recovery.id) == cluster.active_recovery && running.next().is_none(),
            "the only running recovery holds the recovery lock (P3)",
        )?;
        let Some(recovery) = holder else { return Ok(()) };
        require(
            self.recoveries.get(&recovery.id).is_some_and(|stored| std::ptr::eq(stored, recovery)),
            "the recovery is stored under its id",
        )?;
        require(recovery.ending.is_none(), "a running recovery has no result (P4)")?;
        let candidate = recovery.decision.as_ref().map(|decision| &decision.candidate.server);
        require(
            candidate.is_some() == (recovery.phase >= Phase::Decided),
            "a recovery has a decision exactly from the phase `Decided` on",
        )?;
        require(
            recovery.undo.is_none() || recovery.phase < Phase::Intent,
            "an aborted recovery is before its point of no return (P4)",
        )?;
        if let Some(candidate) = candidate {
            require(
                cluster.members.contains_key(candidate) && *candidate != recovery.old_primary.server,
                "the candidate is a member other than the old primary",
            )?;
            require(!fenced.contains(candidate), "no rejoin task fences the candidate")?;
        }
        let (server, epoch) = match recovery.phase {
            Phase::Published => (candidate, recovery.epoch.wrapping_add(1)),
            _ => (Some(&recovery.old_primary.server), recovery.epoch),
        };
        require(
            (server, epoch) == (Some(&primary.server), cluster.epoch),
            "during a recovery, only its publication changes the primary (P3)",
        )
    }
}

fn is_legal_progress(was: RecoveryProgress, is: RecoveryProgress, change: &Change) -> bool {
    use Phase::{Decided, Ended, Intent, Published, Started};
    let is_legal_phase = match (was.phase, is.phase) {
        (_, Ended) => true,
        (Started, Decided) | (Decided, Intent) | (Intent, Published) => !was.is_aborted,
        (Intent, Decided) => matches!(change, Change::TakeBack { .. }),
        (from, to) => from == to,
    };
    is_legal_phase && is.term >= was.term && (is.is_aborted || !was.is_aborted)
}

#[cfg(test)]
#[cfg(all(debug_assertions, not(feature = "planted-mistakes")))]
mod tests {
    use super::*;
    use crate::{
        refusal::Refusal,
        samples::{self, id},
    };
    use quorate_model::server::Flavor;

    /// Checks a faulty implementation of a command during a failover, and returns the message of the panic.
    fn violation_of(outcome: &Outcome, apply: fn(&mut State, &mut Cluster)) -> Option<String> {
        let mut cluster = Cluster { active_recovery: Some(0), ..samples::cluster(Flavor::MySql, 3) };
        let mut state = samples::state();
        state.recoveries.insert(0, samples::recovery(Flavor::MySql));
        state.clusters.insert(cluster.id.clone(), cluster.clone());
        let before =
            state.cluster_before(Some(cluster.id.clone()), &Change::Tick).expect("a consistent cluster");
        apply(&mut state, &mut cluster);
        state.clusters.insert(cluster.id.clone(), cluster);
        let checked = std::panic::catch_unwind(|| state.check_transition(&before, &Change::Tick, outcome));
        checked.err().map(|panic| *panic.downcast::<String>().expect("a formatted message"))
    }

    #[test]
    fn faulty_commands_violate_an_invariant() {
        type Row = (fn(&mut State, &mut Cluster), &'static str);
        let rows: [Row; 6] = [
            (|_, cluster| cluster.active_recovery = None, "holds the recovery lock"),
            (|_, cluster| cluster.primary = Some(id(2)), "only its publication"),
            (|_, cluster| drop(cluster.members.remove(&id(3))), "without raising its generation"),
            (|state, _| drop(state.rejoin_tasks.insert(7, samples::rejoin_task(1))), "fences the primary"),
            (|state, _| state.recoveries.values_mut().for_each(|r| r.owner.1 = 0), "moved the recovery"),
            (|_, cluster| cluster.failed_attempts = 1, "was refused, but changed"),
        ];
        let refused = Outcome::Refused(Refusal::OnlyObserves);
        assert_eq!(violation_of(&refused, |_, _| {}), None);
        for (apply, expected) in rows {
            let message = violation_of(&refused, apply).unwrap_or_default();
            assert!(message.contains(expected), "{expected}: {message}");
        }
    }
}
