//! Derives the facts that the problem table for servers uses: one member, this node's probe results for it,
//! and its position in the topology. It makes no decisions.

use crate::{
    analysis::{
        derive::fresh_for_ms,
        observation::{Observation, ProbeResult},
        orchestrator::ReplicaSummary,
        problem::View,
        receiver,
        replica_evidence::is_connection_error,
    },
    refusal::Refusal,
    structure::{Cluster, Member, Suspension, rejoin_tasks::RejoinTask},
};
use quorate_model::{
    access::Access,
    facts::{Channel, Receiver, ServerFacts},
    policy::Policy,
};

/// A server's reachability from this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ServerReachability {
    /// The server responds.
    Answers,
    /// The server refuses connections, or has not responded for longer than a brief hiccup.
    Away {
        /// A description of the failure.
        how: String,
        /// Milliseconds since the last response; `None` if the server has never responded to this node.
        for_ms: Option<u64>,
    },
    /// The server is alive but has too many connections.
    Full,
    /// The server is alive but rejects the login, or a grant is missing.
    LoginFailed {
        /// The server's error message.
        why: String,
    },
    /// A different server responds at the member's address.
    Stranger {
        /// The identity of that server.
        seen: String,
    },
    /// This node has no recent probe result.
    Unknown { why: String },
}

/// One member of a cluster as this node sees it.
#[derive(Debug)]
pub struct ServerView<'a> {
    pub member: &'a Member,
    pub cluster: &'a Cluster,
    /// Whether the server is the recorded primary.
    pub is_primary: bool,
    /// Whether this node can reach the server.
    pub presence: ServerReachability,
    /// The server's facts, if it responds.
    pub facts: Option<&'a ServerFacts>,
    /// The server's grants, accounts and settings, if it responds.
    pub access: Option<&'a Access>,
    /// The channel that connects the server to the cluster, if it responds and has one.
    pub channel: Option<&'a Channel>,
    /// The recorded source.
    pub source: Option<&'a Member>,
    /// Whether the source responds; `true` if there is no source.
    pub source_answers: bool,
    /// Whether the source is known to offer TLS.
    pub source_offers_tls: bool,
    /// Whether it is known not to.
    pub source_lacks_tls: bool,
    /// The primary's facts, if it responds.
    pub primary: Option<&'a ServerFacts>,
    /// The number of recorded direct replicas.
    pub replicas: usize,
    /// The direct replicas that respond, each with the channel that connects it to the cluster.
    pub followers: Vec<(&'a ServerFacts, Option<&'a Channel>)>,
    /// The number of `followers` whose IO thread reports that it runs but is known to receive nothing.
    pub silent_followers: usize,
    /// How long the server's own IO thread has received nothing although something was due.
    pub receiver_silent_ms: Option<u64>,
    /// How long a commit had waited for a semi-sync acknowledgement at the last probe, with no change of the
    /// GTID position.
    pub ack_wait_ms: Option<u64>,
    /// The number of direct replicas that are in downtime ("resting").
    pub resting: usize,
    /// The server's downtime. It is appended to each of its problems.
    pub downtime: Option<&'a Suspension>,
    /// The server's rejoin task.
    pub task: Option<&'a RejoinTask>,
    /// The reason why a failover would be refused now, if that was evaluated.
    pub nobody: Option<&'a Refusal>,
    /// Whether a recovery is running in the cluster, the probe results are still settling after one, or an
    /// operation is changing this server. The changes that these make are not reported as problems.
    pub recovery_runs: bool,
    /// Whether a recovery is running or has just ended, so that the primary's facts may be outdated.
    pub primary_may_change: bool,
    pub policy: &'a Policy,
}

impl<'a> ServerView<'a> {
    /// Derives the facts for a member. `failover_refusal` is the reason why a failover would be refused now,
    /// if any.
    pub fn new(view: &View<'a>, failover_refusal: Option<&'a Refusal>, member: &'a Member) -> Self {
        let cluster = view.cluster;
        let facts = current_facts(view, member);
        let source = member.source.as_ref().and_then(|source| cluster.members.get(source));
        let primary = cluster.primary_member();
        Self {
            member,
            cluster,
            is_primary: cluster.primary.as_ref() == Some(&member.server),
            presence: reachability(view, member),
            facts,
            access: facts.and_then(|_| access(view, member)),
            channel: facts.and_then(|facts| cluster.channel_of(member, facts)),
            source,
            source_answers: source.is_none_or(|source| current_facts(view, source).is_some()),
            source_offers_tls: source.and_then(|source| access(view, source)).is_some_and(|a| a.offers_tls),
            source_lacks_tls: source
                .and_then(|source| current_facts(view, source))
                .is_some_and(|it| it.offers_tls == Some(false)),
            primary: primary.and_then(|primary| current_facts(view, primary)),
            replicas: cluster.replicas_of(&member.server).count(),
            followers: responding_replicas(view, member),
            silent_followers: cluster
                .replicas_of(&member.server)
                .filter(|replica| receiver_silent_ms(view, replica).is_some())
                .count(),
            receiver_silent_ms: receiver_silent_ms(view, member).or_else(|| connecting_ms(view, member)),
            ack_wait_ms: facts.and_then(|_| {
                let observation = view.observations.get(&member.server)?;
                Some(observation.answered_ms?.saturating_sub(observation.ack_wait_since_ms?))
            }),
            resting: cluster
                .replicas_of(&member.server)
                .filter(|m| view.downtimes.contains_key(&m.server))
                .count(),
            downtime: view.downtimes.get(&member.server),
            task: view.rejoin_tasks.values().find(|task| task.target.server == member.server),
            nobody: failover_refusal,
            recovery_runs: view.recoveries_running || view.moving.contains(&member.server),
            primary_may_change: view.recoveries_running,
            policy: view.policy,
        }
    }

    /// Returns whether this server and the primary replicate from each other.
    pub fn is_co_primary(&self) -> bool {
        self.cluster.co_primary().is_some_and(|other| other.server == self.member.server)
    }

    /// Returns the number of direct replicas whose IO thread runs and is not known to receive nothing.
    pub fn receiving(&self) -> usize {
        self.channels().filter(|channel| channel.receiver == Receiver::Running).count()
            - self.silent_followers
    }

    /// Returns the number of direct replicas whose IO and SQL threads both run.
    pub fn replicating(&self) -> usize {
        let runs = |channel: &&Channel| channel.receiver == Receiver::Running && channel.applier_running;
        self.channels().filter(runs).count()
    }

    fn channels(&self) -> impl Iterator<Item = &'a Channel> {
        self.followers.iter().filter_map(|(_, channel)| *channel)
    }

    /// Returns the counts from which orchestrator's problem name is chosen.
    pub fn replica_summary(&self) -> ReplicaSummary {
        let lost = |channel: &&Channel| {
            let number = channel.receiver_error.as_ref().map(|(number, _)| *number);
            channel.receiver != Receiver::Running && number.is_some_and(is_connection_error)
        };
        let lags = |channel: &&Channel| channel.lag_s.is_some_and(|lag| lag > self.policy.lag_s);
        ReplicaSummary {
            all: self.replicas,
            answer: self.followers.len(),
            replicate: self.replicating(),
            cannot_connect: self.channels().filter(lost).count(),
            lag: self.channels().filter(lags).count(),
            co_primary: self.is_co_primary(),
            lost_primary: self
                .source
                .is_some_and(|source| self.cluster.primary.as_ref() == Some(&source.server))
                && self.channel.as_ref().is_some_and(lost),
            binlog_server_lost: self.member.is_binlog_server() && self.channel.as_ref().is_some_and(lost),
            formats: super::compatibility::formats(self),
        }
    }

    /// Returns the role and the address that start a message, such as `replica db2:3306`.
    pub fn title(&self) -> String {
        let role = match (self.is_primary, self.source) {
            (true, _) => "primary",
            (_, Some(_)) => "replica",
            _ => "server",
        };
        format!("{role} {}", self.member.address)
    }
}

fn responding_replicas<'a>(view: &View<'a>, member: &Member) -> Vec<(&'a ServerFacts, Option<&'a Channel>)> {
    let replicas = view.cluster.replicas_of(&member.server);
    let answers = replicas.filter_map(|replica| Some((replica, current_facts(view, replica)?)));
    answers.map(|(replica, facts)| (facts, view.cluster.channel_of(replica, facts))).collect()
}

fn receiver_silent_ms(view: &View<'_>, member: &Member) -> Option<u64> {
    let channel = view.cluster.channel_of(member, current_facts(view, member)?)?;
    receiver::silent_for_ms(view.observations.get(&member.server)?, channel)
}

/// Returns how long an IO thread has been connecting without an error, once that is too long. If its packets are dropped,
/// the first error can take minutes.
fn connecting_ms(view: &View<'_>, member: &Member) -> Option<u64> {
    let channel = view.cluster.channel_of(member, current_facts(view, member)?)?;
    let seen = view.observations.get(&member.server)?;
    let for_ms = seen.answered_ms?.saturating_sub(seen.source_lost_ms?);
    let is_waiting = channel.receiver == Receiver::Connecting && channel.receiver_error.is_none();
    (is_waiting && for_ms >= receiver::STALLED_AFTER_MS).then_some(for_ms)
}

fn access<'a>(view: &View<'a>, member: &Member) -> Option<&'a Access> {
    view.observations.get(&member.server)?.access.as_deref()
}

/// Returns a server's facts if it currently responds.
fn current_facts<'a>(view: &View<'a>, member: &Member) -> Option<&'a ServerFacts> {
    let observation = view.observations.get(&member.server)?;
    observation.facts.as_deref().filter(|_| reachability(view, member) == ServerReachability::Answers)
}

fn reachability(view: &View<'_>, member: &Member) -> ServerReachability {
    let Some(seen) = view.observations.get(&member.server) else {
        return ServerReachability::Unknown { why: "this node has not probed it yet".into() };
    };
    let is_primary = view.cluster.primary.as_ref() == Some(&member.server);
    let interval_ms = match is_primary {
        true => view.policy.primary_probe_interval_ms,
        false => view.policy.replica_probe_interval_ms,
    };
    let since = seen.answered_ms.or(seen.watched_since_ms);
    let quiet_ms = since.map_or(0, |at| view.now_ms.saturating_sub(at));
    let away = |how: &str| ServerReachability::Away {
        how: how.to_owned(),
        for_ms: seen.answered_ms.map(|at| view.now_ms.saturating_sub(at)),
    };
    // A single late response does not make a server unreachable.
    let is_overdue =
        quiet_ms >= view.policy.silence_ms.max(interval_ms.saturating_add(view.policy.silence_ms));
    match last_failure(seen) {
        Some(ProbeResult::Refused) => away("connection refused"),
        Some(ProbeResult::ShuttingDown) => away("shutting down"),
        Some(ProbeResult::TooManyConnections) => ServerReachability::Full,
        Some(ProbeResult::LoginFailed { why }) => ServerReachability::LoginFailed { why: why.clone() },
        Some(ProbeResult::WrongIdentity { seen }) => ServerReachability::Stranger { seen: seen.clone() },
        Some(ProbeResult::Failed { why }) if is_overdue => away(why),
        Some(ProbeResult::Silent { greeted: true }) if is_overdue => away("no response after the handshake"),
        Some(ProbeResult::Silent { .. } | ProbeResult::Closed) if is_overdue => away("timed out"),
        _ if seen.answered_ms.is_none() => {
            ServerReachability::Unknown { why: "it has not responded to this node yet".into() }
        }
        _ if seen.waiting_since_ms.is_some() && is_overdue => away("timed out"),
        _ if quiet_ms > fresh_for_ms(interval_ms) => {
            ServerReachability::Unknown { why: format!("its last response was {quiet_ms} ms ago") }
        }
        _ => ServerReachability::Answers,
    }
}

/// Returns the failure of the last probe, unless a response has arrived since.
fn last_failure(observation: &Observation) -> Option<&ProbeResult> {
    let (at, result) = observation.last_attempt.as_ref()?;
    let is_latest = observation.answered_ms.is_none_or(|answered| *at >= answered);
    (is_latest && *result != ProbeResult::Answered).then_some(result)
}

/// Formats a duration, rounded down: in milliseconds below 1 s, in seconds below 2 min, in minutes below 2 h,
/// and in hours from then on.
pub fn format_duration(ms: u64) -> String {
    match ms {
        0..1_000 => format!("{ms} ms"),
        1_000..120_000 => format!("{} s", ms / 1_000),
        120_000..7_200_000 => format!("{} min", ms / 60_000),
        _ => format!("{} h", ms / 3_600_000),
    }
}
