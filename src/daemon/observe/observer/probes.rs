//! Records probe results, and requests further probes when a result suggests a failure.

use std::{mem::discriminant, sync::Arc};

use tokio::time::Instant;

use super::{
    Observer, ObserverEvent,
    cluster_watch::{ClusterWatch, WatchedServer},
    inherited::add_inherited_gtids,
    suspicion::{has_answered, is_gone},
    watch,
};
use quorate_core::{
    analysis::observation::{Observation, ProbeResult},
    mutant::{Mutant, is_injected},
    plan::events,
    plan::exposure,
    reconcile::{affects_rules, probe_affects_rules},
    structure::Cluster,
};
use quorate_model::{
    commits::CommitQueue,
    facts::{Channel, Receiver, ServerFacts, is_same_start},
    gtid::GtidSet,
    server::ServerId,
};
use quorate_probe::{Outcome, ProbeEvent};

/// A timeout counts only if this node was able to read a response for at least this long.
const MIN_ATTENTIVE_MS: u64 = 250;

/// A finished probe. Times are monotonic milliseconds.
struct Attempt {
    began_ms: u64,
    /// When the probe ended, shifted by any stall since.
    at_ms: u64,
    result: ProbeResult,
    facts: Option<Box<ServerFacts>>,
    commits: Option<CommitQueue>,
}
/// The least time between two requests for an inventory that is outdated.
const INVENTORY_RETRY_MS: u64 = 2_000;

impl Observer {
    pub(super) fn on_probe_result(&mut self, mut event: ProbeEvent) {
        let Some(server) = event.server.take() else { return };
        let Some(shared) = self.watch_by_server.get(&server).cloned() else { return };
        self.update(&shared, |this, watch| this.on_result_in(watch, &server, event));
    }

    fn on_result_in(&mut self, watch: &mut ClusterWatch, server: &ServerId, event: ProbeEvent) {
        let (began_ms, ended_ms) = (self.monotonic_ms(event.began), self.monotonic_ms(event.ended));
        let at_ms = (ended_ms + self.stalls.since(ended_ms)).min(self.now_ms);
        let is_primary = watch.primary.as_ref() == Some(server);
        if let Some(watched) = watch.servers.get_mut(server)
            && let Some(has_hung_up) = event.has_hung_up()
        {
            watched.watch.has_hung_up = has_hung_up;
            if !has_hung_up {
                watched.watch.alive_ms = watched.watch.alive_ms.max(Some(began_ms));
            }
        }
        let (result, facts, commits) = match event.outcome {
            Outcome::Inspected(access) => {
                let Some(observation) = watch.observations.get_mut(server) else { return };
                // The new account is known to work now, so the sessions of the previous one can end.
                if observation.access.as_ref().is_some_and(|before| before.account != access.account)
                    && let Some(watched) = watch.servers.get_mut(server)
                {
                    watched.probe.log_in_again();
                    watched.probe.measure(watch.record.policy.lag_by.as_ref());
                }
                if observation.access.replace(access) != observation.access {
                    self.views.announce_change(&watch.record.cluster.id);
                }
                return;
            }
            Outcome::Beats(heartbeats) => return watch.lags.record(server, is_primary, heartbeats, at_ms),
            Outcome::Exhausted(_) => {
                watch.forget_silence(server);
                return self.evaluate(watch);
            }
            Outcome::Answered { facts, commits, .. } => (ProbeResult::Answered, Some(facts), commits),
            Outcome::Refused => (ProbeResult::Refused, None, None),
            // Only a new connection can distinguish a server that still sends its handshake from a frozen
            // one; on an existing connection both are silent.
            Outcome::Silent(silence) => {
                (ProbeResult::Silent { greeted: event.fresh && silence.greeted }, None, None)
            }
            Outcome::Closed { .. } => (ProbeResult::Closed, None, None),
            Outcome::TooManyConnections(_) => (ProbeResult::TooManyConnections, None, None),
            Outcome::ShuttingDown(_) => (ProbeResult::ShuttingDown, None, None),
            Outcome::AccessDenied(why) | Outcome::OfflineMode(why) => {
                (ProbeResult::LoginFailed { why }, None, None)
            }
            Outcome::MissingGrant(missing) => {
                (ProbeResult::LoginFailed { why: missing.to_string() }, None, None)
            }
            Outcome::Unreachable(why) | Outcome::NotMySql(why) | Outcome::Tls(why) | Outcome::Failed(why) => {
                (ProbeResult::Failed { why }, None, None)
            }
        };
        // A response over a new connection does not prove that the server has kept running, so continuity is
        // broken before and after it. A timeout leaves the connection open, and the next response tells.
        let is_broken = event.fresh || facts.is_none();
        let may_have_restarted = is_broken && !matches!(result, ProbeResult::Silent { .. });
        let uptime = facts.as_ref().and_then(|facts| Some((facts.uptime_s?, at_ms)));
        if may_have_restarted {
            watch.interrupt_catch_up(server, uptime);
        }
        self.record_probe(watch, server, Attempt { began_ms, at_ms, result, facts, commits });
        if may_have_restarted {
            watch.interrupt_catch_up(server, uptime);
        }
        if is_broken || watch.is_alert {
            watch.update_priorities();
        }
        self.notify_fencer(watch, server);
        match is_primary {
            true => watch.reprobe_failed_sources(self.now_ms),
            false if is_broken => watch.reprobe_replicas_of_failed_source(server),
            false => {}
        }
        self.evaluate(watch);
    }

    fn monotonic_ms(&self, at: Instant) -> u64 {
        self.now_ms.saturating_sub(self.instant.saturating_duration_since(at).as_millis() as u64)
    }

    /// Returns whether a probe says nothing about the server as it is now.
    fn is_obsolete(
        &self,
        (watched, observation): (&WatchedServer, &Observation),
        began_ms: u64,
        result: &ProbeResult,
        facts: Option<&ServerFacts>,
    ) -> bool {
        let is_discarded = began_ms < watched.valid_from_ms;
        let is_own_stall = || {
            matches!(result, ProbeResult::Silent { .. })
                && watched.watch.overlaps_stall(began_ms)
                && self.now_ms.saturating_sub(began_ms + self.stalls.since(began_ms)) < MIN_ATTENTIVE_MS
        };
        // Two probes can be under way at once. The older reading must not pass for a restart or for lost transactions.
        let is_overtaken = || {
            Some(began_ms) < observation.answered_ms
                && facts.zip(observation.facts.as_deref()).is_some_and(|(now, last)| {
                    now.uptime_s < last.uptime_s || !now.executed.contains(&last.executed)
                })
        };
        is_discarded || is_own_stall() || is_overtaken()
    }

    fn record_probe(&mut self, watch: &mut ClusterWatch, server: &ServerId, attempt: Attempt) {
        let Attempt { began_ms, at_ms, result, mut facts, commits } = attempt;
        let record = watch.record.clone();
        let cluster = &record.cluster;
        if let Some(facts) = &mut facts {
            if let Some(outside) = &record.outside {
                outside.take_from(cluster, server, facts);
            }
            add_inherited_gtids(&*self.context.ports.servers, cluster, &watch.observations, server, facts);
        }
        let (Some(watched), Some(observation)) =
            (watch.servers.get_mut(server), watch.observations.get_mut(server))
        else {
            return;
        };
        // A dying process resets the connection on which a probe has just arrived, but closes the idle one in order.
        if result == ProbeResult::Refused
            && let Some((ago, alive_ms)) = watched.probe.hung_up_ago().zip(watched.watch.alive_ms)
        {
            watched.watch.has_hung_up |= self.now_ms.saturating_sub(ago.as_millis() as u64) >= alive_ms;
        }
        // Such a probe has also kept the next one from starting.
        if self.is_obsolete((watched, observation), began_ms, &result, facts.as_deref()) {
            return match facts.is_some_and(|facts| facts.routine.is_some()) {
                true => watched.probe.inventory_without_inspection(),
                false => watched.probe.reprobe(),
            };
        }
        // The previous facts may give up their lists only if the new facts are certain to replace them.
        let has_same_lists = facts.as_mut().is_some_and(|facts| {
            watched.watch.recognizes(&watched.target.identity, watched.confirmed, facts)
                && watch::move_last_inventory(observation, facts)
        });
        let facts = facts.map(|facts| {
            let mut facts = watch::fill_from_last_inventory(observation, *facts);
            if record.policy.lag_by.is_some()
                && let Some(at) = cluster_channel_index(cluster, server, &facts)
            {
                let channel = &mut facts.channels[at];
                (channel.lag_s, channel.lag_by) = watch.lags.lag_of(server, channel.lag_s, at_ms);
            }
            Arc::new(facts)
        });
        let position_moved =
            facts.as_ref().map(|f| &f.executed) != observation.facts.as_ref().map(|f| &f.executed);
        let kind_before = observation.last_attempt.as_ref().map(|(_, result)| discriminant(result));
        let facts_before = observation.facts.clone().filter(|_| has_answered(observation));
        let last_facts = observation.facts.clone();
        let channel =
            facts.as_ref().and_then(|facts| cluster.channel_of(cluster.members.get(server)?, facts));
        let receiver = channel.map(|channel| channel.receiver);
        let expected = (!is_injected(Mutant::StrangerBelieved)).then_some(&watched.target.identity);
        if let Some(facts) = &facts {
            // A rebuilt server may have other settings than at its last inspection.
            if watched.watch.confirmed != watched.confirmed && last_facts.is_some() {
                watched.probe.inventory_now();
            }
            if cluster.active_recovery.is_none()
                && last_facts.as_ref().is_some_and(|last| may_be_reconfigured(last, facts))
            {
                watched.probe.inspect_now();
            }
            watched.watch.note_confirmation(watched.confirmed, watched.is_rebuilt, facts);
        }
        watched.watch.attempt(observation, at_ms, result, facts.clone(), expected, channel);
        // A restart may change the binlog filters, which only an inventory reads. The accepted facts are compared, because
        // another server at this address would look restarted at every probe.
        let readings = last_facts.as_ref().zip(observation.facts.as_ref());
        let has_restarted = readings.is_some_and(|(before, now)| is_new_run(before, now));
        if has_restarted {
            watched.probe.inventory_without_inspection();
        }
        let is_primary = watch.primary.as_ref() == Some(server);
        if has_restarted || is_primary && facts.is_some() {
            self.context.ports.servers.note_response(server, has_restarted);
        }
        if is_primary {
            watch.primary_probed_ms = watch.primary_probed_ms.max(began_ms);
        }
        watched.watch.replaced_ms = (!is_primary).then(|| watched.watch.replaced_ms.unwrap_or(at_ms));
        let is_changed = match has_answered(observation) {
            true if has_same_lists => probe_affects_rules(facts_before.as_deref(), observation),
            true => affects_rules(facts_before.as_deref(), observation),
            false => kind_before != observation.last_attempt.as_ref().map(|(_, result)| discriminant(result)),
        };
        if is_changed {
            self.views.announce_change(&cluster.id);
        }
        if let Some(facts) = facts.filter(|_| has_answered(observation)) {
            let asked_before_ms = watched.watch.asked_ms;
            (watched.watch.asked_ms, observation.asked_ms) = (Some(began_ms), Some(began_ms));
            // After the server's clock was set back, even a new inventory looks old.
            let is_too_soon = watched
                .watch
                .inventory_requested_ms
                .is_some_and(|last_ms| at_ms < last_ms + INVENTORY_RETRY_MS);
            if !is_too_soon
                && (has_earlier_inventory(&facts) || is_primary && events::needs_inventory(&facts))
            {
                watched.watch.inventory_requested_ms = Some(at_ms);
                watched.probe.inventory_without_inspection();
            }
            let was_primary_in =
                std::mem::replace(&mut watched.watch.primary_in, is_primary.then_some(cluster.epoch));
            if is_primary
                && last_facts.is_none()
                && let Some(run) = cluster.primary_run()
            {
                observation.note_unseen_restart(run.started_at_s, (cluster.epoch, watched.confirmed));
            }
            if is_primary {
                observation.track_exposure(cluster, last_facts.as_deref());
            }
            if let Some(epoch) = watched.watch.primary_in.or(was_primary_in)
                && let Some(last) = last_facts.filter(|last| last.identity.matches(&facts.identity))
            {
                observation.note_discontinuity(&last, (epoch, watched.confirmed));
            }
            observation.pending_commits.record(commits.as_ref(), position_moved, at_ms);
            let is_protected = is_primary && cluster.desired.semi_sync.acks().is_some();
            let count = facts.unacknowledged_commits.filter(|_| is_protected);
            observation.pending_commits.record_unacknowledged(count, at_ms);
            if let Some(replaced_ms) = was_primary_in.and(watched.watch.replaced_ms) {
                watch.note_inherited_transactions(server, at_ms.saturating_sub(replaced_ms));
            }
            watch.track_catch_up(server, &facts, receiver, (began_ms, at_ms));
            watch.compare_with_upstream(cluster, server, at_ms);
            watch.note_received_around_restart(cluster, asked_before_ms);
        } else if is_primary && matches!(observation.last_attempt, Some((_, ProbeResult::Refused))) {
            watch.note_sent_transactions(server);
        }
        exposure::note_crash(cluster, &mut watch.observations);
    }

    /// Notifies the fencer of a response from a server that has a pending fence, or that is writable and not
    /// the primary.
    fn notify_fencer(&mut self, watch: &ClusterWatch, server: &ServerId) {
        let observation = watch.observations.get(server).filter(|observation| has_answered(observation));
        let Some(facts) = observation.and_then(|observation| observation.facts.as_ref()) else { return };
        let may_need_fence = watch.servers.get(server).is_some_and(|watched| watched.status.may_need_fence());
        if may_need_fence || facts.writable() && watch.primary.as_ref() != Some(server) {
            self.send(ObserverEvent::Answered { server: server.clone(), facts: facts.clone() });
        }
    }
}

impl ClusterWatch {
    /// Notes what the replicas have from a restarted primary, until each server has been read since the restart.
    /// `asked_before_ms` is the start of the previous probe of the server that has just responded.
    fn note_received_around_restart(
        &mut self,
        cluster: &Cluster,
        asked_before_ms: Option<u64>,
    ) -> Option<()> {
        let observation = self.primary_observation()?;
        let seen = observation.discontinuity.as_deref();
        let mut seen = seen.filter(|seen| seen.has_restarted && asked_before_ms <= seen.noticed_ms)?.clone();
        let (primary, facts) = (cluster.primary_member()?, observation.facts.as_ref()?);
        for replica in self.observations.values().flat_map(|observation| &observation.facts) {
            seen.note_received(facts, &primary.address, replica);
        }
        self.observations.get_mut(&primary.server)?.discontinuity = Some(Arc::new(seen));
        Some(())
    }

    /// Handles the first response of a primary that was replaced `replaced_for_ms` ago. If it has restarted since,
    /// everything that its successor has from it was written before that restart.
    fn note_inherited_transactions(&mut self, server: &ServerId, replaced_for_ms: u64) -> Option<()> {
        let successor = self.primary_observation()?.facts.clone()?;
        let observation = self.observations.get_mut(server)?;
        let facts = observation.facts.as_ref()?;
        let seen = observation.discontinuity.as_mut().filter(|seen| seen.has_restarted)?;
        (facts.uptime_s? < replaced_for_ms / 1_000)
            .then(|| Arc::make_mut(seen).before.merge(&successor.executed.written_by(&facts.identity)))
    }

    /// Notes what the disconnected replicas have from a primary that is down. Its last probe missed the latest commits.
    fn note_sent_transactions(&mut self, primary: &ServerId) {
        let Some(identity) = self.servers.get(primary).map(|watched| &watched.target.identity) else {
            return;
        };
        let mut sent = GtidSet::empty(identity.flavor);
        for facts in self.observations.values().filter(|seen| has_answered(seen)).flat_map(|seen| &seen.facts)
        {
            if matches!(&facts.channels[..], [channel] if channel.receiver == Receiver::Connecting) {
                sent.merge(&facts.executed_or_received().written_by(identity));
            }
        }
        self.observations
            .entry(primary.clone())
            .and_modify(|seen| seen.sent_before_outage = Some(Box::new(sent)));
    }

    /// Handles a probe that this node could not send for lack of files or ports. An earlier timeout or closed
    /// connection must not grow into a long silence while the server is not being asked.
    fn forget_silence(&mut self, server: &ServerId) {
        self.interrupt_catch_up(server, None);
        if let Some(observation) = self.observations.get_mut(server) {
            observation.last_attempt.take_if(|(_, result)| {
                matches!(
                    result,
                    ProbeResult::Closed | ProbeResult::Silent { .. } | ProbeResult::Failed { .. }
                )
            });
        }
    }

    /// Reprobes intermediate sources that have just failed, at the primary's probe rate, which in turn
    /// reprobes their replicas. MySQL replicas still report a running receiver at first, and their next
    /// regular probe would be a second away.
    fn reprobe_failed_sources(&self, now_ms: u64) {
        for (server, watched) in self.recently_failed(now_ms) {
            if self.record.cluster.replicas_of(server).next().is_some() {
                watched.probe.reprobe();
            }
        }
    }

    /// If `server` refuses or closes connections, probes its replicas at once to see whether they have lost
    /// it too.
    fn reprobe_replicas_of_failed_source(&self, server: &ServerId) {
        if !self.observations.get(server).is_some_and(is_gone) {
            return;
        }
        // Skip the primary: its response reprobes the failed source, so a master-master pair would loop
        // forever.
        let replicas = self.record.cluster.replicas_of(server).map(|member| &member.server);
        let replicas = replicas.filter(|replica| self.primary.as_ref() != Some(replica));
        replicas.filter_map(|replica| self.servers.get(replica)).for_each(|watched| watched.probe.reprobe());
    }
}

/// Returns the index of the channel through which a member replicates within its cluster.
fn cluster_channel_index(cluster: &Cluster, server: &ServerId, facts: &ServerFacts) -> Option<usize> {
    let channel = cluster.channel_of(cluster.members.get(server)?, facts)?;
    facts.channels.iter().position(|other| other.name == channel.name)
}

/// Returns whether the last inventory is from before a restart. A rejoin waits for a new one.
fn has_earlier_inventory(facts: &ServerFacts) -> bool {
    let starts = facts.routine.as_ref().and_then(|inventory| inventory.started_at_s).zip(facts.started_at_s);
    starts.is_some_and(|(then, now)| !is_same_start(then, now))
}

/// Returns whether the server has restarted between two readings.
fn is_new_run(before: &ServerFacts, now: &ServerFacts) -> bool {
    let starts = before.started_at_s.zip(now.started_at_s);
    now.uptime_s < before.uptime_s || starts.is_some_and(|(before, now)| !is_same_start(before, now))
}

/// Returns whether the server or a thread of a channel has restarted. Their options change only with a restart.
fn may_be_reconfigured(before: &ServerFacts, now: &ServerFacts) -> bool {
    let has_restarted = |(before, now): (&Channel, &Channel)| {
        let was_stopped = before.receiver == Receiver::Stopped || !before.applier_running;
        let runs = now.receiver != Receiver::Stopped && now.applier_running;
        before.source == now.source && runs && (was_stopped || now.heartbeats < before.heartbeats)
    };
    now.uptime_s < before.uptime_s || before.channels.iter().zip(&now.channels).any(has_restarted)
}
