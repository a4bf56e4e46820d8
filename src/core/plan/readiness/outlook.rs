//! Warns that a planned change will leave a cluster unable to fail over. The change is made on a copy of the
//! cluster's state and probe results, and readiness is evaluated on that copy.

use std::sync::Arc;

use super::{Answer, Nature, Obstacle, Probes, Readiness, evaluate};
use crate::{
    analysis::observation::ProbeResult,
    plan::{
        durability,
        preview::{self, PreviewRequest},
        view::ClusterView,
    },
    replicated::{Change, Command, Decision, Job, JobKind, State},
    step::ServerCommand,
    structure::{Cluster, Durability, desired::SemiSyncGoal},
};
use quorate_model::{
    facts::{Channel, Receiver, ServerFacts},
    gtid::GtidSet,
    policy::PromotionRule,
    server::{ClusterId, ServerId},
};

/// A cluster as it will be after some changes.
pub struct Outlook {
    /// The part of the replicated state that concerns the cluster.
    state: State,
    id: ClusterId,
    probes: Probes,
    /// The readiness before the changes.
    before: Readiness,
    /// The servers that the changes prepare for a shutdown.
    leaving: Vec<ServerId>,
}

impl Outlook {
    /// Starts from the present. Returns `None` if the cluster has no primary.
    pub fn new(state: &State, id: &ClusterId, probes: Probes) -> Option<Self> {
        let primary = state.clusters.get(id)?.primary_member()?;
        let (state, id, before) = (state.excerpt(id), id.clone(), Readiness::default());
        let mut outlook = Self { state, id, probes, before, leaving: Vec::new() };
        // Clients go on writing, so a replica that the plan stops will lack transactions.
        if let Some(facts) = outlook.facts_mut(&primary.server)
            && let Some(next) = next_transaction(&facts.executed.written_by(&primary.identity))
        {
            facts.executed.merge(&next);
        }
        outlook.before = outlook.readiness();
        Some(outlook)
    }

    /// Applies a change of the replicated state.
    pub fn apply(&mut self, change: Change) {
        if let Change::SetDowntime { server, for_ms: Some(_), .. } = &change
            && self.cluster().primary.as_ref() != Some(server)
        {
            self.take_out_of_service(server);
        }
        let (at_ms, by) = (self.state.log_time_ms, "this request".to_owned());
        let command = Command { at_ms, wall_ms: 0, node: 0, term: 0, by, request_id: None, change };
        self.state.apply_entry(u64::MAX, &command);
    }

    /// Bars servers from promotion, as a drain does, and notes that they will be shut down.
    pub fn drain<'a>(&mut self, servers: impl IntoIterator<Item = &'a ServerId>) {
        for server in servers {
            if !self.state.rules.contains_key(server) {
                let (server, rule) = (server.clone(), PromotionRule::MustNot);
                self.apply(Change::SetPromotionRule { server, rule, for_ms: None });
            }
            self.leaving.push(server.clone());
        }
    }

    /// Notes that a server will be shut down, if it is a member in service.
    pub fn take_out_of_service(&mut self, server: &ServerId) {
        if self.cluster().members.get(server).is_some_and(|member| member.is_in_service()) {
            self.leaving.push(server.clone());
        }
    }

    /// Carries out the jobs of an operation.
    pub fn run(&mut self, stages: &[Vec<Job>]) {
        for Job { server, kind } in stages.iter().flatten() {
            match kind {
                JobKind::Follow { to, .. } => self.set_source(server, Some(to)),
                JobKind::Leave { .. } => self.set_source(server, None),
                JobKind::Tend { command, .. } => self.run_command(server, command),
            }
        }
        self.update_ackers();
    }

    /// Switches over to the replica that would be chosen, if there is one.
    pub fn switch_over_to_best(&mut self) {
        let (cluster, mut inputs) = (self.cluster(), self.probes.known.clone());
        let replicas = cluster.members.values().filter(|m| cluster.primary.as_ref() != Some(&m.server));
        inputs.facts =
            replicas.filter_map(|m| Some((m.server.clone(), self.present().facts(m)?.clone()))).collect();
        let request = PreviewRequest::switchover(cluster);
        if let Ok(decision) = preview::decide(&self.state, cluster, &request, &inputs) {
            self.switch_over(&decision);
        }
    }

    /// Carries out the decision of a switchover.
    pub fn switch_over(&mut self, decision: &Decision) {
        let (new, old) = (&decision.candidate.server, self.cluster().primary.clone());
        for sibling in &decision.siblings {
            self.set_source(&sibling.target.server, Some(new));
        }
        self.set_source(new, None);
        let written = old.as_ref().and_then(|old| Some(self.facts_mut(old)?.executed.clone()));
        if let (Some(facts), Some(written)) = (self.facts_mut(new), written) {
            facts.executed.merge(&written);
        }
        let siblings = decision.siblings.iter().map(|sibling| &sibling.target.server);
        for (server, on) in siblings.filter_map(|server| Some((server, decision.replica_side_of(server)?))) {
            self.run_command(server, &ServerCommand::Acknowledge { channel: String::new(), on });
        }
        let old = old.filter(|old| decision.replica_side_of(old) == Some(true));
        let ackers = decision.ackers.iter().map(|acker| acker.target.server.clone()).chain(old);
        let cluster = self.cluster_mut();
        cluster.primary = Some(new.clone());
        cluster.durability = match decision.semi_sync_acks {
            Some(acks) => Durability::SemiSync { acks, ackers: Vec::new() }.with_ackers(ackers),
            None => Durability::Async,
        };
    }

    /// Returns the warnings about the changes so far. A plan that prepares a shutdown also warns about faults
    /// that exist already, because it is the start of work that relies on failovers.
    pub fn warnings(mut self) -> Vec<String> {
        let after = self.readiness();
        let leaving = std::mem::take(&mut self.leaving);
        let at_once = self.warning("after this change", &after, !leaving.is_empty());
        if leaving.is_empty() || at_once.is_some() && !after.primary_loss.is_ready() {
            return at_once.into_iter().collect();
        }
        self.shut_down(&leaving);
        let members = leaving.iter().filter_map(|server| self.cluster().members.get(server));
        let names: Vec<String> = members.map(|member| member.address.to_string()).collect();
        let when =
            format!("while {} {} shut down", names.join(", "), if names.len() == 1 { "is" } else { "are" });
        let after = self.readiness();
        self.warning(&when, &after, true).or(at_once).into_iter().collect()
    }

    fn warning(&self, when: &str, after: &Readiness, repeats_faults: bool) -> Option<String> {
        let name = self.cluster().name();
        let is_new = |obstacle: &Obstacle, before: &Answer| {
            obstacle.cause.nature() != Nature::Temporary
                && before.obstacles.iter().all(|old| old.cause.reason() != obstacle.cause.reason())
        };
        let is_worth_telling = |obstacle: &&Obstacle| {
            is_new(obstacle, &self.before.primary_loss)
                || repeats_faults && obstacle.cause.nature() == Nature::Fault
        };
        if let Some(obstacle) = after.primary_loss.obstacles.iter().find(is_worth_telling) {
            return Some(format!("{when}, cluster {name} cannot fail over: {}", obstacle.text()));
        }
        let ((datacenter, answer), (_, before)) =
            (after.datacenter_loss.as_ref()?, self.before.datacenter_loss.as_ref()?);
        let obstacle = answer.obstacles.iter().find(|obstacle| is_new(obstacle, before))?;
        Some(format!("{when}, cluster {name} cannot fail over if {datacenter} is lost: {}", obstacle.text()))
    }

    /// Evaluates readiness for the time when every connected replica has caught up.
    fn readiness(&mut self) -> Readiness {
        let (cluster, present) = (self.cluster(), self.present());
        let connected = cluster.members.values().filter(|member| present.receives_everything(member));
        let starts: Vec<(ServerId, u64)> =
            connected.filter_map(|m| Some((m.server.clone(), present.facts(m)?.started_at_s?))).collect();
        for (server, started_at_s) in starts {
            if let Some(watermark) = self.probes.known.marks.get_mut(&server) {
                watermark.caught_up.insert(started_at_s);
            }
        }
        evaluate(self.present())
    }

    /// Shuts replicas down. Their own replicas have been moved away, or stop receiving.
    fn shut_down(&mut self, servers: &[ServerId]) {
        let (now_ms, primary) = (self.probes.now_ms, self.cluster().primary.clone());
        for server in servers.iter().filter(|server| primary.as_ref() != Some(server)) {
            if let Some(observation) = self.probes.observations.get_mut(server) {
                observation.last_attempt = Some((now_ms, ProbeResult::Refused));
            }
        }
        self.update_ackers();
    }

    fn set_source(&mut self, server: &ServerId, source: Option<&ServerId>) {
        let source = source.and_then(|source| self.cluster().members.get(source)).cloned();
        let all = self.probes.observations.values().filter_map(|observation| observation.facts.as_deref());
        let typical = all.flat_map(|facts| &facts.channels).find(|channel| channel.replicates()).cloned();
        let Some(member) = self.cluster_mut().members.get_mut(server) else { return };
        member.source = source.as_ref().map(|source| source.server.clone());
        member.channels =
            if source.is_some() { member.channels.max(1) } else { member.channels.saturating_sub(1) };
        let name = member.channel.clone();
        let Some(facts) = self.facts_mut(server) else { return };
        let own = facts
            .channels
            .iter()
            .position(|channel| channel.name == name)
            .map(|at| facts.channels.remove(at));
        let received = GtidSet::empty(facts.identity.flavor);
        let new = typical.map(|typical| Channel { name, received, delay_s: 0, filtered: false, ..typical });
        facts.channels.extend(own.or(new).zip(source).map(|(channel, source)| Channel {
            source: source.address,
            source_uuid: source.identity.server_uuid,
            source_server_id: Some(source.identity.server_id),
            receiver: Receiver::Running,
            receiver_error: None,
            applier_running: channel.applier_error.is_none(),
            ..channel
        }));
    }

    fn run_command(&mut self, server: &ServerId, command: &ServerCommand) {
        if let ServerCommand::WaitForAcks { acks } = *command {
            let cluster = self.cluster_mut();
            cluster.desired.semi_sync = if acks == 0 { SemiSyncGoal::Off } else { SemiSyncGoal::On { acks } };
            cluster.durability = match acks {
                0 => Durability::Async,
                _ => Durability::SemiSync { acks, ackers: cluster.durability.ackers().to_vec() },
            };
        }
        let Some(facts) = self.facts_mut(server) else { return };
        if let ServerCommand::Acknowledge { on, .. } = *command {
            (facts.semi_sync.replica_enabled, facts.semi_sync.replica_status) = (Some(on), Some(on));
        }
        for channel in &mut facts.channels {
            match command {
                ServerCommand::Replicate { channel: name, on } if *name == channel.name => {
                    channel.receiver = if *on { Receiver::Running } else { Receiver::Stopped };
                    channel.applier_running = *on;
                }
                ServerCommand::Delay { channel: name, seconds } if *name == channel.name => {
                    channel.delay_s = *seconds;
                }
                _ => {}
            }
        }
    }

    /// Changes the record of the ackers as the reconciler will.
    fn update_ackers(&mut self) {
        let (cluster, present) = (self.cluster(), self.present());
        let Durability::SemiSync { acks, ackers } = &cluster.durability else { return };
        let responding = ackers.iter().filter_map(|acker| present.facts(cluster.members.get(acker)?)).count();
        let is_retired = |server: &ServerId| {
            let last_attempt =
                self.probes.observations.get(server).and_then(|seen| seen.last_attempt.as_ref());
            matches!(last_attempt, Some((_, ProbeResult::Refused)))
                && cluster.starts_without_acknowledging(server)
                && responding >= *acks as usize
        };
        let may_acknowledge = |server: &&ServerId| {
            let Some(member) = cluster.members.get(*server) else { return true };
            match present.facts(member) {
                Some(facts) => member.source == cluster.primary && durability::has_replica_side(facts),
                None => ackers.contains(server) && !is_retired(server),
            }
        };
        let replicas = cluster.members.keys().filter(|server| cluster.primary.as_ref() != Some(server));
        let remaining = ackers.iter().chain(replicas).filter(may_acknowledge).cloned();
        let durability = Durability::SemiSync { acks: *acks, ackers: Vec::new() }.with_ackers(remaining);
        self.cluster_mut().durability = durability;
    }

    fn cluster(&self) -> &Cluster {
        &self.state.clusters[&self.id]
    }

    fn cluster_mut(&mut self) -> &mut Cluster {
        self.state.clusters.get_mut(&self.id).expect("an outlook never forgets its cluster")
    }

    fn present(&self) -> ClusterView<'_> {
        ClusterView { state: &self.state, cluster: self.cluster(), probes: &self.probes }
    }

    fn facts_mut(&mut self, server: &ServerId) -> Option<&mut ServerFacts> {
        self.probes.observations.get_mut(server)?.facts.as_mut().map(Arc::make_mut)
    }
}

/// Returns a server's own transactions with one more at their end. On both flavours, the text of a GTID set ends
/// with a sequence number.
fn next_transaction(own: &GtidSet) -> Option<GtidSet> {
    let text = own.to_string();
    let prefix = text.trim_end_matches(|c: char| c.is_ascii_digit());
    let last: u64 = text[prefix.len()..].parse().ok()?;
    GtidSet::parse(own.flavor(), &format!("{prefix}{}", last.checked_add(1)?)).ok()
}
