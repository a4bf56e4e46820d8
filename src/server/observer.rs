//! What this node sees: one prober a server, an observation each, and this node's verdict on every cluster.
//!
//! One task owns it all. It is told of probes, of changes in the replicated state, of the leader's urgent rounds and of
//! this node's own pauses; it tells the reporter whenever its verdict on a cluster changed.

mod follow;
mod handle;
mod life;
mod pause;
mod scene;
pub mod watch;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tokio::sync::{mpsc, oneshot, watch as telling};

pub use self::handle::{Input, ObserverHandle, SETTLED_MS, Seen, Shown, Sighting, Views};
use self::scene::{Scene, Weight};
use crate::{
    core::{
        analysis::{
            Code, Finding, Verdict, ailing,
            observation::AttemptEnd,
            problem::{self, View},
        },
        plan::events,
        replicated::{State, state::DESIRED_STATE_LEVEL},
        structure::Cluster,
    },
    mistake::{Mistake, planted},
    model::{
        commits::CommitQueue,
        facts::ServerFacts,
        server::{ClusterId, ServerId},
    },
    probe::{Outcome, ProbeEvent},
    server::{discovery::add_inherited_gtids, leader::gather::RESTART_GAP, tools::Tools},
};

/// Probe ends under way to the observer. Probers wait when it is full; they have nothing better to do.
const PROBES: usize = 4_096;
/// Requests under way to the observer.
const INPUTS: usize = 256;
/// How often the replicas of a gone primary are looked at again, milliseconds.
const HASTY_MS: u64 = 15;
/// How often the replicas of a silent primary are looked at again, milliseconds.
const BRISK_MS: u64 = 150;
/// How often time alone is let pass while a primary is suspected, milliseconds. Else nothing changes between two probes
/// but that the next answer of a primary becomes overdue.
const TICK_MS: u64 = 50;
/// How often what is seen of a cluster is published for readers at most, milliseconds.
const PUBLISH_MS: u64 = 200;
/// How long replicas of a gone primary are looked at hastily.
const HASTY_FOR_MS: u64 = 3_000;
/// A failure that holds is said again this often, milliseconds, so that it stays fresh at the leader; ...
const FAILURE_AGAIN_MS: u64 = 200;
/// ... and anything else this often.
const AGAIN_MS: u64 = 2_000;

struct Observer {
    tools: Tools,
    probes: mpsc::Sender<ProbeEvent>,
    inputs: mpsc::Sender<Input>,
    out: mpsc::Sender<Sighting>,
    scenes: BTreeMap<ClusterId, Scene>,
    /// The cluster of each watched server.
    homes: BTreeMap<ServerId, ClusterId>,
    sequence: u64,
    views: Views,
    ticked_ms: u64,
    /// As of the last thing that it dealt with.
    suspended_ms: u64,
    /// This node's own pauses, and how much of them was dealt with, milliseconds.
    pauses: telling::Receiver<u64>,
    stood_ms: u64,
    /// When something that was seen was last thrown away.
    discarded_ms: Option<u64>,
    /// When it began with that, milliseconds of CLOCK_BOOTTIME: what it concludes rests on nothing later.
    turn_ms: u64,
}

/// Starts observing.
pub fn observe(tools: Tools, out: mpsc::Sender<Sighting>) -> ObserverHandle {
    let (inputs, inbox) = mpsc::channel(INPUTS);
    let (probes, probe_ends) = mpsc::channel(PROBES);
    let views = Views::default();
    let spawner = tools.clone();
    let observer = Observer {
        tools,
        probes,
        inputs: inputs.clone(),
        out,
        scenes: BTreeMap::new(),
        homes: BTreeMap::new(),
        sequence: 0,
        views: views.clone(),
        ticked_ms: 0,
        suspended_ms: 0,
        pauses: spawner.ports.host.pauses(),
        stood_ms: 0,
        discarded_ms: None,
        turn_ms: 0,
    };
    spawner.start(observer.run(inbox, probe_ends));
    ObserverHandle { inputs, views }
}

impl Observer {
    async fn run(mut self, mut inbox: mpsc::Receiver<Input>, mut probe_ends: mpsc::Receiver<ProbeEvent>) {
        let mut applied = self.tools.ports.log.applied();
        let mut pauses = self.pauses.clone();
        self.sequence = self.first_sequence();
        (self.turn_ms, self.suspended_ms) = (self.tools.boottime_ms(), self.tools.suspended_ms());
        self.follow_state();
        // No tick is due before. A probe changes its own cluster only: the others are not gone through for each.
        let mut due_ms = None;
        loop {
            let wake = async {
                due_ms = due_ms.or_else(|| self.next_tick());
                match due_ms {
                    Some(at_ms) => {
                        self.tools
                            .sleep(Duration::from_millis(at_ms.saturating_sub(self.tools.now_ms())))
                            .await
                    }
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                Some(event) = probe_ends.recv() => {
                    self.woken();
                    let home = event.server.as_ref().and_then(|server| self.homes.get(server)).cloned();
                    self.probe_ended(event);
                    let own_ms = home.and_then(|id| self.next_tick_of(self.scenes.get(&id)?));
                    due_ms = due_ms.map(|at_ms| at_ms.min(own_ms.unwrap_or(at_ms)));
                    continue;
                }
                Some(input) = inbox.recv() => {
                    self.woken();
                    self.input(input)
                }
                Ok(()) = applied.changed() => {
                    self.woken();
                    self.follow_state()
                }
                Ok(()) = pauses.changed() => self.woken(),
                () = wake => {
                    self.woken();
                    if self.next_tick().is_some_and(|at_ms| at_ms <= self.tools.now_ms()) {
                        self.tick()
                    }
                }
            }
            due_ms = None;
        }
    }

    /// Beyond anything this node may have said before it restarted, reports still under way included.
    fn first_sequence(&self) -> u64 {
        let me = self.tools.node_id();
        let newest = |state: &State| {
            state.verdicts.values().filter_map(|of| of.get(&me)).map(|v| v.sequence).max().unwrap_or(0)
        };
        self.tools.read(newest).saturating_add(RESTART_GAP)
    }

    // ---- Probes.

    fn probe_ended(&mut self, mut event: ProbeEvent) {
        let Some(server) = event.server else { return };
        let Some(id) = self.homes.get(&server).cloned() else { return };
        if let Outcome::Inspected(access) = event.outcome {
            let seen = self.scenes.get_mut(&id).and_then(|scene| scene.observations.get_mut(&server));
            seen.into_iter().for_each(|seen| seen.access = Some(access.clone()));
            return self.publish(&id);
        }
        let at_ms = self.tools.now_ms().saturating_sub(event.ended.elapsed().as_millis() as u64);
        if let Outcome::Beats(said) = event.outcome {
            let Some(scene) = self.scenes.get_mut(&id) else { return };
            let is_primary = scene.primary.as_ref() == Some(&server);
            return scene.lags.hear(&server, is_primary, said, at_ms);
        }
        let began_ms = self.tools.now_ms().saturating_sub(event.began.elapsed().as_millis() as u64);
        let commits = match &mut event.outcome {
            Outcome::Answered { commits, .. } => commits.take(),
            _ => None,
        };
        // An answer over a new connection neither continues the earlier answers nor vouches for the later ones.
        let is_unbroken = !event.fresh && matches!(event.outcome, Outcome::Answered { .. });
        let interrupt = |this: &mut Self| {
            let scene = this.scenes.get_mut(&id).filter(|_| !is_unbroken);
            scene.into_iter().for_each(|scene| scene.interrupt_life(&server));
        };
        interrupt(self);
        self.take_in(&id, &server, (began_ms, at_ms), outcome(event.outcome, event.fresh), commits.as_ref());
        interrupt(self);
        let Some(scene) = self.scenes.get(&id) else { return };
        self.tell_answered(scene, &server);
        match scene.primary.as_ref() == Some(&server) {
            true => {
                self.ask_lost_sources(&id);
                self.look_after_replicas(&id);
            }
            false => self.ask_those_behind(&id, &server),
        }
        self.judge(&id);
        self.publish(&id);
    }

    fn take_in(
        &mut self,
        id: &ClusterId,
        server: &ServerId,
        (began_ms, at_ms): (u64, u64),
        (end, facts): (AttemptEnd, Option<Box<ServerFacts>>),
        commits: Option<&CommitQueue>,
    ) {
        let Some(scene) = self.scenes.get_mut(id) else { return };
        let facts = facts.map(|mut facts| {
            add_inherited_gtids(&self.tools, id, &scene.observations, server, &mut facts);
            facts
        });
        let (Some(watched), Some(seen)) = (scene.servers.get_mut(server), scene.observations.get_mut(server))
        else {
            return;
        };
        if seen.watched_since_ms.is_some_and(|since| began_ms < since) {
            // It came in before what this node knew was discarded, and was read behind that.
            return;
        }
        if facts.is_none() && watched.watch.was_away(began_ms) {
            return watched.probe.reprobe();
        }
        let facts = facts.map(|facts| {
            let mut facts = watch::complete(seen, *facts);
            if scene.policy.lag_by.is_some() {
                let channel = self.tools.read(|state| channel_at(state.clusters.get(id)?, server, &facts));
                let channel = channel.and_then(|at| facts.channels.get_mut(at));
                channel.into_iter().for_each(|channel| {
                    (channel.lag_s, channel.lag_by) = scene.lags.of(server, channel.lag_s, at_ms);
                });
            }
            Arc::new(facts)
        });
        let role = facts.as_ref().map(|facts| watch::role(facts));
        if role.is_some() && role != seen.facts.as_ref().map(|facts| watch::role(facts)) {
            // A fence, a promotion, another source: whoever looks is not shown for a while what was before.
            scene.published_ms = None;
        }
        let position_moved = facts.as_ref().map(|f| &f.executed) != seen.facts.as_ref().map(|f| &f.executed);
        let receiver = self.tools.read(|state| {
            let channel = facts.as_ref().and_then(|facts| {
                let cluster = state.clusters.get(id)?;
                cluster.channel_of(cluster.members.get(server)?, facts)
            });
            let expected = Some(&watched.target.identity).filter(|_| !planted(Mistake::StrangerBelieved));
            if let Some(facts) = &facts {
                watched.watch.note_confirmation(state.confirmed.get(server).copied(), facts);
            }
            watched.watch.attempt(seen, at_ms, end, facts.clone(), expected, channel);
            channel.map(|channel| channel.receiver)
        });
        if let (Some((_, AttemptEnd::Answered)), Some(facts)) = (&seen.last_attempt, facts) {
            (watched.watch.asked_ms, seen.asked_ms) = (Some(began_ms), Some(began_ms));
            if scene.primary.as_ref() == Some(server) && events::needs_inventory(&facts) {
                watched.probe.inventory_without_inspection();
            }
            seen.pending_commits.record(commits, position_moved, at_ms);
            scene.follow_life(server, &facts, receiver, (began_ms, at_ms));
            self.tools.read(|state| {
                state
                    .clusters
                    .get(id)
                    .into_iter()
                    .for_each(|c| scene.compare_with_upstream(c, server, at_ms));
            });
        }
    }

    /// Whoever an order is about, or who takes writes and is not the primary.
    fn tell_answered(&self, scene: &Scene, server: &ServerId) {
        let Some(seen) = scene.observations.get(server) else { return };
        let ordered = scene.servers.get(server).is_some_and(|watched| watched.standing.ordered());
        let is_primary = scene.primary.as_ref() == Some(server);
        let answered = matches!(seen.last_attempt, Some((_, AttemptEnd::Answered)));
        if let (true, Some(facts)) = (answered, &seen.facts)
            && (ordered || facts.writable() && !is_primary)
        {
            let sighting = Sighting::Answered { server: server.clone(), facts: facts.clone() };
            let _ = self.out.try_send(sighting);
        }
    }

    /// A primary that is gone or silent: its replicas are witnesses and are asked again at once.
    fn look_after_replicas(&mut self, id: &ClusterId) {
        let now = self.tools.now_ms();
        let Some(suspected) = self.with_view(id, now, problem::suspected) else { return };
        let Some(scene) = self.scenes.get_mut(id) else { return };
        if !suspected {
            scene.round.hasty_since_ms = None;
            return;
        }
        let since = *scene.round.hasty_since_ms.get_or_insert(now);
        let pace_ms = match scene.primary_gone() && now.saturating_sub(since) < HASTY_FOR_MS {
            true => HASTY_MS,
            false => BRISK_MS,
        };
        if now.saturating_sub(scene.round.reprobed_ms) >= pace_ms {
            scene.round.reprobed_ms = now;
            scene.reprobe_replicas();
        }
    }

    /// Sources that have just gone are asked at the primary's pace, and their replicas with them: MySQL's still say that they receive in
    /// the first moment, and the next look at them would be a second away.
    fn ask_lost_sources(&self, id: &ClusterId) {
        let Some(scene) = self.scenes.get(id) else { return };
        for (server, watched) in scene.just_gone(self.tools.now_ms()) {
            let is_source = self.tools.read(|state| {
                state.clusters.get(id).is_some_and(|cluster| cluster.replicas_of(server).next().is_some())
            });
            if is_source {
                watched.probe.reprobe();
            }
        }
    }

    /// Another source that is gone: whether its replicas have lost it is read at once.
    fn ask_those_behind(&self, id: &ClusterId, server: &ServerId) {
        let Some(scene) = self.scenes.get(id) else { return };
        let last = scene.observations.get(server).and_then(|seen| seen.last_attempt.as_ref());
        if !matches!(last, Some((_, AttemptEnd::Refused | AttemptEnd::ShuttingDown | AttemptEnd::Closed))) {
            return;
        }
        self.tools.read(|state| {
            let cluster = state.clusters.get(id);
            let behind = cluster.into_iter().flat_map(|cluster| cluster.replicas_of(server));
            // A co-primary's answer has the lost source asked again: the two would go in circles.
            let behind = behind.filter(|member| scene.primary.as_ref() != Some(&member.server));
            behind.filter_map(|member| scene.servers.get(&member.server)).for_each(|w| w.probe.reprobe());
        });
    }

    // ---- Judging.

    fn with_view<T>(&self, id: &ClusterId, now_ms: u64, look: impl FnOnce(&View<'_>) -> T) -> Option<T> {
        let scene = self.scenes.get(id)?;
        self.tools.read(|state| Some(look(&scene.view(state.clusters.get(id)?, state, now_ms))))
    }

    /// This node's word on a cluster's primary, with the epoch and the server it is about.
    fn finding(&self, id: &ClusterId) -> Option<(u64, ServerId, Finding)> {
        let level = self.tools.read(|state| state.feature_level);
        self.with_view(id, self.tools.now_ms(), |view| {
            let subject = view.cluster.primary.clone()?;
            let finding = match problem::finding(view) {
                // Nodes of the previous release cannot read this verdict. The problem is shown all the same.
                Finding::Failure { code: Code::PrimaryCannotCommit, .. } if level < DESIRED_STATE_LEVEL => {
                    Finding::Healthy
                }
                finding => finding,
            };
            Some((view.cluster.epoch, subject, finding))
        })?
    }

    fn verdict(&mut self, id: &ClusterId, (epoch, subject, finding): (u64, ServerId, Finding)) -> Verdict {
        self.sequence += 1;
        Verdict {
            node: self.tools.node_id(),
            incarnation: self.tools.ports.log.incarnation().to_owned(),
            sequence: self.sequence,
            cluster: id.clone(),
            epoch,
            subject,
            finding,
        }
    }

    /// Says what is new at once; what holds is repeated.
    fn judge(&mut self, id: &ClusterId) {
        let Some(found) = self.finding(id) else { return };
        let (now, weight) = (self.tools.now_ms(), Weight::of(found.0, &found.2));
        let again_ms = match found.2 {
            Finding::Failure { .. } => FAILURE_AGAIN_MS,
            _ => AGAIN_MS,
        };
        let was_healthy = Some(Weight::of(found.0, &Finding::Healthy));
        let looks_anew = self.looks_anew(&found.2, now);
        let Some(scene) = self.scenes.get_mut(id) else { return };
        if looks_anew && scene.said.map(|(said, _)| said) == was_healthy {
            return;
        }
        if scene.said.is_some_and(|(said, at)| said == weight && now.saturating_sub(at) < again_ms) {
            return;
        }
        scene.said = Some((weight, now));
        let verdict = self.verdict(id, found);
        if self.out.try_send(Sighting::Verdict { verdict, judged_ms: self.turn_ms }).is_err() {
            tracing::warn!(cluster = %id, "the reporter is behind; a verdict was dropped");
        }
    }

    // ---- Requests.

    fn input(&mut self, input: Input) {
        match input {
            Input::Urgent { cluster, bound_ms, reply } => self.start_urgent(cluster, bound_ms, reply),
            Input::UrgentEnded { cluster, of, began_ms, silent } => {
                self.urgent_ended(&cluster, &of, began_ms, silent)
            }
            Input::Look { cluster, reply } => {
                let now_ms = self.tools.now_ms();
                let _ = reply.send(self.scenes.get(&cluster).map(|scene| scene.seen(now_ms)));
            }
            Input::Ailing { cluster, reply } => {
                let _ = reply.send(self.with_view(&cluster, self.tools.now_ms(), ailing::seen));
            }
            Input::Reprobe(cluster) => self.scenes.get(&cluster).into_iter().for_each(Scene::reprobe),
            Input::Answers { cluster, since_ms, reply } => {
                let _ = reply
                    .send(self.scenes.get(&cluster).map(|scene| scene.answers(since_ms)).unwrap_or_default());
            }
            Input::Inventory(servers) => servers.iter().for_each(|server| self.inventory(server)),
        }
    }

    fn inventory(&self, server: &ServerId) {
        let scene = self.homes.get(server).and_then(|home| self.scenes.get(home));
        if let Some(watched) = scene.and_then(|scene| scene.servers.get(server)) {
            watched.probe.inventory_now();
        }
    }

    fn start_urgent(&mut self, id: ClusterId, bound_ms: u64, reply: oneshot::Sender<Option<Verdict>>) {
        let Some(scene) = self.scenes.get_mut(&id) else {
            let _ = reply.send(None);
            return;
        };
        let Some(of) = scene.primary.clone().filter(|_| scene.primary_probe().is_some()) else {
            let _ = reply.send(None);
            return;
        };
        scene.round.waiting.push(reply);
        if std::mem::replace(&mut scene.round.running, true) {
            return;
        }
        let began_ms = self.tools.now_ms();
        let Some(attempt) = scene.primary_probe().map(|probe| probe.urgent(Duration::from_millis(bound_ms)))
        else {
            return;
        };
        scene.reprobe_replicas();
        let inputs = self.inputs.clone();
        self.tools.start(async move {
            // Refused, unreachable and closed are no answers either: nothing living spoke within the bound.
            let silent = attempt.await.is_ok_and(|event| !event.outcome.spoke());
            let _ = inputs.send(Input::UrgentEnded { cluster: id, of, began_ms, silent }).await;
        });
    }

    /// One on a server that was the primary when it began, and is not any more, says nothing of its successor; nor does one that
    /// began before what this node knew was discarded say anything.
    fn urgent_ended(&mut self, id: &ClusterId, of: &ServerId, began_ms: u64, silent: bool) {
        let now_ms = self.tools.now_ms();
        let scene = self.scenes.get_mut(id).filter(|scene| scene.primary.as_ref() == Some(of));
        let Some(scene) = scene else { return };
        let since_ms = scene.of_primary().and_then(|seen| seen.watched_since_ms);
        if since_ms.is_some_and(|since| began_ms < since) {
            return;
        }
        let answered_ms = scene.of_primary().and_then(|seen| seen.answered_ms);
        let answered_since = answered_ms.is_some_and(|at| at >= began_ms);
        scene.round.running = false;
        scene.round.silent_ms = (silent && !answered_since).then_some(now_ms);
        let waiting = std::mem::take(&mut scene.round.waiting);
        let verdict = self.finding(id).map(|found| self.verdict(id, found));
        for reply in waiting {
            let _ = reply.send(verdict.clone());
        }
        self.judge(id);
    }

    fn clusters(&self) -> Vec<ClusterId> {
        self.scenes.keys().cloned().collect()
    }

    /// When time alone may change what this node says.
    fn next_tick(&self) -> Option<u64> {
        self.scenes.values().filter_map(|scene| self.next_tick_of(scene)).min()
    }

    fn next_tick_of(&self, scene: &Scene) -> Option<u64> {
        let primary = scene.of_primary()?;
        match scene.round.hasty_since_ms.is_some() {
            true => Some(self.ticked_ms + TICK_MS),
            false => problem::suspected_from_ms(primary, &scene.policy),
        }
    }

    fn tick(&mut self) {
        self.ticked_ms = self.tools.now_ms();
        for id in self.clusters() {
            self.look_after_replicas(&id);
            self.judge(&id);
            self.publish(&id);
        }
    }

    /// Shows what is seen of a cluster to readers who must not wait.
    fn publish(&mut self, id: &ClusterId) {
        let now_ms = self.tools.now_ms();
        let due = |scene: &Scene| scene.published_ms.is_none_or(|at| now_ms.saturating_sub(at) >= PUBLISH_MS);
        if !self.views.wanted() || !self.scenes.get(id).is_some_and(due) {
            return;
        }
        let Some(problems) = self.with_view(id, now_ms, problem::of_primary) else { return };
        let Some(scene) = self.scenes.get_mut(id) else { return };
        scene.published_ms = Some(now_ms);
        self.views.show(id.clone(), Shown { seen: scene.seen(now_ms), problems });
    }
}

/// Which of its channels is the one by which a member replicates in its cluster.
fn channel_at(cluster: &Cluster, server: &ServerId, facts: &ServerFacts) -> Option<usize> {
    let channel = cluster.channel_of(cluster.members.get(server)?, facts)?;
    facts.channels.iter().position(|other| other.name == channel.name)
}

/// The probe's outcome in the analysis' terms. Only a fresh attempt can tell a server that greets from one that is
/// frozen: on a held connection both are silent.
fn outcome(outcome: Outcome, fresh: bool) -> (AttemptEnd, Option<Box<ServerFacts>>) {
    let end = match outcome {
        Outcome::Answered { facts, .. } => return (AttemptEnd::Answered, Some(facts)),
        // No attempt; taken in before.
        Outcome::Inspected(_) | Outcome::Beats(_) => AttemptEnd::Answered,
        Outcome::Refused => AttemptEnd::Refused,
        Outcome::Silent(silence) => AttemptEnd::Silent { greeted: fresh && silence.greeted },
        Outcome::Closed(_) => AttemptEnd::Closed,
        Outcome::TooManyConnections(_) => AttemptEnd::TooManyConnections,
        Outcome::ShuttingDown(_) => AttemptEnd::ShuttingDown,
        Outcome::AccessDenied(why) | Outcome::OfflineMode(why) => AttemptEnd::LoginFailed { why },
        Outcome::MissingGrant(missing) => AttemptEnd::LoginFailed { why: missing.to_string() },
        Outcome::Unreachable(why) | Outcome::NotMySql(why) | Outcome::Tls(why) | Outcome::Failed(why) => {
            AttemptEnd::Failed { why }
        }
    };
    (end, None)
}
