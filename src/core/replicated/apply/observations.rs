//! Observe mode, in which failures are recorded but not repaired.

use super::{Applied, Context, members::unknown, operators::RecoveryMode};
use crate::{
    refusal::{EPOCH, Refusal},
    replicated::{
        audit::EventKind,
        index::RecordKind,
        observation::{Observation, ObservedFailure, Outcome},
        state::State,
    },
    structure::{Cluster, Switch},
};
use quorate_model::server::{ClusterId, ServerId};

impl State {
    /// Returns whether a cluster is in observe mode.
    pub fn is_observed(&self, cluster: &Cluster) -> bool {
        let observes = |switch: &Switch| !switch.enabled && switch.observe;
        observes(&self.recoveries_switch) || observes(&cluster.recoveries)
    }

    /// Returns the cluster's observed failure that has no outcome yet, if there is one.
    pub fn open_observation(&self, cluster: &ClusterId) -> Option<&Observation> {
        self.observations_of(cluster).find(|known| known.outcome.is_none())
    }

    pub(super) fn observe_recoveries(
        &mut self,
        context: &mut Context<'_>,
        id: Option<&ClusterId>,
        why: &str,
    ) -> Result<Applied, Refusal> {
        let done = self.set_recoveries(context, id, RecoveryMode::Observe, why)?;
        let text = "failovers are recorded but not run; list them with `quorate observations`".to_owned();
        self.audit(context, EventKind::Switched, id, None, None, text);
        Ok(done)
    }

    pub(super) fn record_observation(
        &mut self,
        context: &mut Context<'_>,
        failure: &ObservedFailure,
    ) -> Result<Applied, Refusal> {
        let cluster =
            self.clusters.get(&failure.cluster).ok_or_else(|| unknown("cluster", &failure.cluster.0))?;
        if cluster.epoch != failure.epoch {
            let what = EPOCH.into();
            return Err(Refusal::Outdated { what, then: failure.epoch, now: cluster.epoch });
        }
        if let Some(existing) = self.open_observation(&failure.cluster) {
            return Ok(Applied { id: Some(existing.id), ..Applied::default() });
        }
        let plan = match &failure.candidate {
            Some(candidate) => format!("would have promoted {candidate}"),
            None => format!("no server could have been promoted: {}", failure.why),
        };
        let text =
            format!("{} on {} (observe mode, no action taken); {plan}", failure.code, failure.old_primary);
        let (id, server) = (context.index, Some(failure.old_primary.clone()));
        self.observations.insert(
            id,
            Observation {
                id,
                seen: failure.clone(),
                at_ms: self.log_time_ms,
                wall_ms: context.command.wall_ms,
                outcome: None,
            },
        );
        self.indexes.add(RecordKind::Observation, &failure.cluster, id);
        while self.observations.len() as u64 > self.policy.recoveries_keep.max(1)
            && let Some((_, oldest)) = self.observations.pop_first()
        {
            self.indexes.touch(&oldest.seen.cluster);
        }
        self.audit(context, EventKind::Alert, Some(&failure.cluster), server, None, text);
        Ok(Applied { id: Some(id), ..Applied::default() })
    }

    pub(super) fn end_observation(
        &mut self,
        context: &mut Context<'_>,
        id: u64,
        primary: Option<&ServerId>,
        what: &str,
    ) -> Result<Applied, Refusal> {
        let address = |server: &ServerId| {
            let member = self.cluster_of(server).and_then(|cluster| cluster.members.get(server));
            member.map_or_else(|| server.0.clone(), |member| member.address.to_string())
        };
        let primary = primary.map(address);
        let at_ms = self.log_time_ms;
        let observation =
            self.observations.get_mut(&id).ok_or_else(|| unknown("observation", &id.to_string()))?;
        if observation.outcome.is_none() {
            observation.outcome = Some(Outcome { primary: primary.clone(), what: what.to_owned(), at_ms });
            let cluster = observation.seen.cluster.clone();
            self.audit(context, EventKind::Alert, Some(&cluster), primary, None, what.to_owned());
        }
        Ok(Applied { id: Some(id), ..Applied::default() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        analysis::Code,
        replicated::{Change, Command, Outcome as Answer},
        samples,
        structure::rejoin_tasks::RejoinCause,
    };
    use quorate_model::server::Flavor;

    fn apply(state: &mut State, index: u64, change: Change) -> Answer {
        let by = "anna".to_owned();
        state.apply_entry(
            index,
            &Command { at_ms: index * 1_000, wall_ms: 0, node: 1, term: 1, by, request_id: None, change },
        )
    }

    #[test]
    fn observe_mode_records_a_failure_once_and_changes_no_server() {
        let cluster = samples::cluster(Flavor::MySql, 3);
        let (id, epoch) = (cluster.id.clone(), cluster.epoch);
        let mut state = samples::state();
        state.clusters.insert(id.clone(), cluster);
        apply(&mut state, 1, Change::ObserveRecoveries { cluster: Some(id.clone()), why: "trial".into() });
        assert!(
            state.is_observed(&state.clusters[&id])
                && state.suspension_refusal(&state.clusters[&id]).is_some()
        );
        let refusal = state.suspension_refusal(&state.clusters[&id]).unwrap().to_string();
        for text in [&refusal, &state.audit[0].text] {
            assert!(text.contains("observe mode") && !text.contains("disabled"), "{text}");
        }
        // Another tool may be promoting this server, so it must not be made read-only.
        let (server, why) = (samples::id(2), "takes writes".to_owned());
        let task = Change::CreateRejoinTask {
            cluster: id.clone(),
            epoch,
            server,
            cause: RejoinCause::Writable,
            why,
        };
        assert!(matches!(apply(&mut state, 2, task), Answer::Refused(_)));

        let failure = ObservedFailure {
            cluster: id.clone(),
            epoch,
            code: Code::DeadPrimary,
            old_primary: "db1:3306".into(),
            candidate: Some("db2:3306".into()),
            why: String::new(),
            lost: String::new(),
            considered: vec![],
        };
        let record = || Change::RecordObservation(Box::new(failure.clone()));
        for index in [3, 4] {
            assert_eq!(apply(&mut state, index, record()), Answer::Done { id: 3, acknowledged: vec![] });
        }
        let end = Change::EndObservation {
            observation: 3,
            primary: Some(samples::id(3)),
            what: "db3 was promoted".into(),
        };
        apply(&mut state, 9, end);
        let outcome = state.observations[&3].outcome.clone().unwrap();
        assert_eq!(outcome.primary, Some(samples::address(3).to_string()));
        assert_eq!(outcome.at_ms - state.observations[&3].at_ms, 6_000);

        apply(
            &mut state,
            10,
            Change::SetRecoveries { cluster: Some(id.clone()), enabled: true, why: String::new() },
        );
        assert!(!state.is_observed(&state.clusters[&id]));
    }
}
