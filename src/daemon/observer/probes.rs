//! Records probe results, and requests further probes when a result suggests a failure.

use std::sync::Arc;

use super::{
    FAST_PROBE_DURATION_MS, FAST_PROBE_INTERVAL_MS, MEDIUM_PROBE_INTERVAL_MS, Observer, ObserverEvent,
    cluster_channel_index, cluster_watch::ClusterWatch, outcome, watch,
};
use crate::{
    core::{
        analysis::{observation::ProbeResult, problem},
        plan::events,
    },
    daemon::discovery::add_inherited_gtids,
    model::{
        commits::CommitQueue,
        facts::ServerFacts,
        server::{ClusterId, ServerId},
    },
    mutant::{Mutant, is_injected},
    probe::{Outcome, ProbeEvent},
};

impl Observer {
    pub(super) fn on_probe_result(&mut self, mut event: ProbeEvent) {
        let Some(server) = event.server.filter(|_| !matches!(event.outcome, Outcome::Exhausted(_))) else {
            return;
        };
        let Some(id) = self.cluster_by_server.get(&server).cloned() else { return };
        if let Outcome::Inspected(access) = event.outcome {
            let observation = self
                .watches
                .get_mut(&id)
                .and_then(|cluster_watch| cluster_watch.observations.get_mut(&server));
            observation.into_iter().for_each(|observation| observation.access = Some(access.clone()));
            return self.publish(&id);
        }
        let at_ms = self.context.now_ms().saturating_sub(event.ended.elapsed().as_millis() as u64);
        if let Outcome::Beats(heartbeats) = event.outcome {
            let Some(cluster_watch) = self.watches.get_mut(&id) else { return };
            let is_primary = cluster_watch.primary.as_ref() == Some(&server);
            return cluster_watch.lags.record(&server, is_primary, heartbeats, at_ms);
        }
        let began_ms = self.context.now_ms().saturating_sub(event.began.elapsed().as_millis() as u64);
        let commits = match &mut event.outcome {
            Outcome::Answered { commits, .. } => commits.take(),
            _ => None,
        };
        // A response over a new connection does not prove that the server has kept running, so continuity is
        // broken before and after it.
        let is_unbroken = !event.fresh && matches!(event.outcome, Outcome::Answered { .. });
        let interrupt = |this: &mut Self| {
            let cluster_watch = this.watches.get_mut(&id).filter(|_| !is_unbroken);
            cluster_watch.into_iter().for_each(|cluster_watch| cluster_watch.interrupt_catch_up(&server));
        };
        interrupt(self);
        self.record_probe(
            &id,
            &server,
            (began_ms, at_ms),
            outcome(event.outcome, event.fresh),
            commits.as_ref(),
        );
        interrupt(self);
        let Some(cluster_watch) = self.watches.get(&id) else { return };
        self.notify_fencer(cluster_watch, &server);
        match cluster_watch.primary.as_ref() == Some(&server) {
            true => {
                self.reprobe_failed_sources(&id);
                self.reprobe_replicas_if_suspected(&id);
            }
            false => self.reprobe_replicas_of_failed_source(&id, &server),
        }
        self.report_verdict(&id);
        self.publish(&id);
    }

    fn record_probe(
        &mut self,
        id: &ClusterId,
        server: &ServerId,
        (began_ms, at_ms): (u64, u64),
        (end, facts): (ProbeResult, Option<Box<ServerFacts>>),
        commits: Option<&CommitQueue>,
    ) {
        let Some(cluster_watch) = self.watches.get_mut(id) else { return };
        let facts = facts.map(|mut facts| {
            add_inherited_gtids(&self.context, id, &cluster_watch.observations, server, &mut facts);
            facts
        });
        let (Some(watched), Some(observation)) =
            (cluster_watch.servers.get_mut(server), cluster_watch.observations.get_mut(server))
        else {
            return;
        };
        if observation.watched_since_ms.is_some_and(|since| began_ms < since) {
            // The probe began before the observations were discarded, so its result is stale.
            return;
        }
        if facts.is_none() && watched.watch.overlaps_stall(began_ms) {
            return watched.probe.reprobe();
        }
        let facts = facts.map(|facts| {
            let mut facts = watch::fill_from_last_inventory(observation, *facts);
            if cluster_watch.policy.lag_by.is_some() {
                let channel =
                    self.context.read(|state| cluster_channel_index(state.clusters.get(id)?, server, &facts));
                let channel = channel.and_then(|at| facts.channels.get_mut(at));
                channel.into_iter().for_each(|channel| {
                    (channel.lag_s, channel.lag_by) = cluster_watch.lags.lag_of(server, channel.lag_s, at_ms);
                });
            }
            Arc::new(facts)
        });
        let role = facts.as_ref().map(|facts| watch::role(facts));
        if role.is_some() && role != observation.facts.as_ref().map(|facts| watch::role(facts)) {
            // After a fence, a promotion or a change of source, publish at once so that readers do not see
            // the old role.
            cluster_watch.published_ms = None;
        }
        let position_moved =
            facts.as_ref().map(|f| &f.executed) != observation.facts.as_ref().map(|f| &f.executed);
        let receiver = self.context.read(|state| {
            let channel = facts.as_ref().and_then(|facts| {
                let cluster = state.clusters.get(id)?;
                cluster.channel_of(cluster.members.get(server)?, facts)
            });
            let expected = Some(&watched.target.identity).filter(|_| !is_injected(Mutant::StrangerBelieved));
            if let Some(facts) = &facts {
                watched.watch.note_confirmation(state.confirmed.get(server).copied(), facts);
            }
            watched.watch.attempt(observation, at_ms, end, facts.clone(), expected, channel);
            channel.map(|channel| channel.receiver)
        });
        if let (Some((_, ProbeResult::Answered)), Some(facts)) = (&observation.last_attempt, facts) {
            (watched.watch.asked_ms, observation.asked_ms) = (Some(began_ms), Some(began_ms));
            if cluster_watch.primary.as_ref() == Some(server) && events::needs_inventory(&facts) {
                watched.probe.inventory_without_inspection();
            }
            observation.pending_commits.record(commits, position_moved, at_ms);
            cluster_watch.track_catch_up(server, &facts, receiver, (began_ms, at_ms));
            self.context.read(|state| {
                state
                    .clusters
                    .get(id)
                    .into_iter()
                    .for_each(|c| cluster_watch.compare_with_upstream(c, server, at_ms));
            });
        }
    }

    /// Notifies the fencer of a response from a server that has a pending fence, or that is writable and not
    /// the primary.
    fn notify_fencer(&self, cluster_watch: &ClusterWatch, server: &ServerId) {
        let Some(observation) = cluster_watch.observations.get(server) else { return };
        let may_need_fence =
            cluster_watch.servers.get(server).is_some_and(|watched| watched.status.may_need_fence());
        let is_primary = cluster_watch.primary.as_ref() == Some(server);
        let answered = matches!(observation.last_attempt, Some((_, ProbeResult::Answered)));
        if let (true, Some(facts)) = (answered, &observation.facts)
            && (may_need_fence || facts.writable() && !is_primary)
        {
            let event = ObserverEvent::Answered { server: server.clone(), facts: facts.clone() };
            let _ = self.reporter.try_send(event);
        }
    }

    /// Probes the replicas of a suspected primary more often, because their receivers show whether it is
    /// alive.
    pub(super) fn reprobe_replicas_if_suspected(&mut self, id: &ClusterId) {
        let now = self.context.now_ms();
        let Some(suspected) = self.with_view(id, now, problem::suspected) else { return };
        let Some(cluster_watch) = self.watches.get_mut(id) else { return };
        if !suspected {
            cluster_watch.round.suspected_since_ms = None;
            return;
        }
        let since = *cluster_watch.round.suspected_since_ms.get_or_insert(now);
        let interval_ms =
            match cluster_watch.primary_gone() && now.saturating_sub(since) < FAST_PROBE_DURATION_MS {
                true => FAST_PROBE_INTERVAL_MS,
                false => MEDIUM_PROBE_INTERVAL_MS,
            };
        if now.saturating_sub(cluster_watch.round.reprobed_ms) >= interval_ms {
            cluster_watch.round.reprobed_ms = now;
            cluster_watch.reprobe_replicas();
        }
    }

    /// Reprobes intermediate sources that have just failed, at the primary's probe rate, which in turn
    /// reprobes their replicas. MySQL replicas still report a running receiver at first, and their next
    /// regular probe would be a second away.
    fn reprobe_failed_sources(&self, id: &ClusterId) {
        let Some(cluster_watch) = self.watches.get(id) else { return };
        for (server, watched) in cluster_watch.recently_failed(self.context.now_ms()) {
            let is_source = self.context.read(|state| {
                state.clusters.get(id).is_some_and(|cluster| cluster.replicas_of(server).next().is_some())
            });
            if is_source {
                watched.probe.reprobe();
            }
        }
    }

    /// If `server` refuses or closes connections, probes its replicas at once to see whether they have lost
    /// it too.
    fn reprobe_replicas_of_failed_source(&self, id: &ClusterId, server: &ServerId) {
        let Some(cluster_watch) = self.watches.get(id) else { return };
        let last =
            cluster_watch.observations.get(server).and_then(|observation| observation.last_attempt.as_ref());
        if !matches!(last, Some((_, ProbeResult::Refused | ProbeResult::ShuttingDown | ProbeResult::Closed)))
        {
            return;
        }
        self.context.read(|state| {
            let cluster = state.clusters.get(id);
            let replicas = cluster.into_iter().flat_map(|cluster| cluster.replicas_of(server));
            // Skip the primary: its response reprobes the failed source, so a master-master pair would loop
            // forever.
            let replicas = replicas.filter(|member| cluster_watch.primary.as_ref() != Some(&member.server));
            replicas
                .filter_map(|member| cluster_watch.servers.get(&member.server))
                .for_each(|w| w.probe.reprobe());
        });
    }
}
