//! What the rows of servers look at: one member, what this node sees of it, and its place in the cluster. Derives;
//! decides nothing.

use crate::{
    core::{
        analysis::{
            derive::fresh_for_ms,
            observation::{AttemptEnd, Observation},
            orchestrator::Below,
            problem::View,
            receiver,
            replica_sign::is_connection_error,
        },
        refusal::Refusal,
        structure::{Cluster, Member, Pause, orders::StandingOrder},
    },
    model::{
        access::Access,
        facts::{Channel, Receiver, ServerFacts},
        policy::Policy,
    },
};

/// Whether a server answers this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Presence {
    /// It does.
    Answers,
    /// It does not, and that is no moment's lapse.
    Away {
        /// What was seen, in words.
        how: String,
        /// Milliseconds since its last answer; `None` where it never gave this node one.
        for_ms: Option<u64>,
    },
    /// It lives, and has no connection left.
    Full,
    /// It lives, and refuses our login, or a grant is missing.
    LoginFailed {
        /// The server's words.
        why: String,
    },
    /// Another server answers at its address.
    Stranger {
        /// Who.
        seen: String,
    },
    /// This node has no result that would say so.
    Unknown {
        /// Why not.
        why: String,
    },
}

/// One member of a cluster as this node sees it.
#[derive(Debug)]
pub struct Server<'a> {
    /// Its member entry.
    pub member: &'a Member,
    /// Its cluster.
    pub cluster: &'a Cluster,
    /// Whether it is the primary on record. What is wrong with reaching that stands in the other table.
    pub is_primary: bool,
    /// Whether it answers.
    pub presence: Presence,
    /// Its facts, where it answers.
    pub facts: Option<&'a ServerFacts>,
    /// What was found out of what a failover will use there, where it answers.
    pub access: Option<&'a Access>,
    /// The channel by which it belongs to the cluster, where it answers and has one.
    pub channel: Option<&'a Channel>,
    /// Whom it replicates from, on record.
    pub source: Option<&'a Member>,
    /// Whether that answers; `true` where it has none.
    pub source_answers: bool,
    /// Whether that offers TLS, as far as is known.
    pub source_offers_tls: bool,
    /// The primary's facts, where that answers.
    pub primary: Option<&'a ServerFacts>,
    /// Direct replicas on record.
    pub replicas: usize,
    /// Those of them that answer, with the channels by which they belong to the cluster.
    pub followers: Vec<(&'a ServerFacts, Option<&'a Channel>)>,
    /// The number of followers whose receiver reports that it runs, and is proven to receive nothing.
    pub silent_followers: usize,
    /// For how long the server's own receiver has got nothing, if something should have arrived, milliseconds.
    pub receiver_silent_ms: Option<u64>,
    /// For how long a commit had waited for a semi-sync acknowledgement at the server's last answer, while its GTID position stood
    /// still, milliseconds.
    pub ack_wait_ms: Option<u64>,
    /// How many of its replicas are in downtime.
    pub resting: usize,
    /// Its downtime, if it has one. The frame says so behind each sentence.
    pub downtime: Option<&'a Pause>,
    /// The standing order on it, if there is one.
    pub order: Option<&'a StandingOrder>,
    /// Why nobody could be promoted in the primary's place now, where that was looked at and is so.
    pub nobody: Option<&'a Refusal>,
    /// Whether a recovery or switchover of this cluster runs: what it changes is no problem.
    pub recovery_runs: bool,
    /// Policy.
    pub policy: &'a Policy,
}

impl<'a> Server<'a> {
    /// Derives.
    pub fn of(view: &View<'a>, nobody: Option<&'a Refusal>, member: &'a Member) -> Self {
        let cluster = view.cluster;
        let facts = answered(view, member);
        let source = member.source.as_ref().and_then(|source| cluster.members.get(source));
        let primary = cluster.primary_member();
        Self {
            member,
            cluster,
            is_primary: cluster.primary.as_ref() == Some(&member.server),
            presence: presence(view, member),
            facts,
            access: facts.and_then(|_| access(view, member)),
            channel: facts.and_then(|facts| cluster.channel_of(member, facts)),
            source,
            source_answers: source.is_none_or(|source| answered(view, source).is_some()),
            source_offers_tls: source.and_then(|source| access(view, source)).is_some_and(|a| a.offers_tls),
            primary: primary.and_then(|primary| answered(view, primary)),
            replicas: cluster.replicas_of(&member.server).count(),
            followers: followers(view, member),
            silent_followers: cluster
                .replicas_of(&member.server)
                .filter(|replica| receiver_silent_ms(view, replica).is_some())
                .count(),
            receiver_silent_ms: receiver_silent_ms(view, member),
            ack_wait_ms: facts.and_then(|_| {
                let seen = view.observations.get(&member.server)?;
                Some(seen.answered_ms?.saturating_sub(seen.ack_wait_since_ms?))
            }),
            resting: cluster
                .replicas_of(&member.server)
                .filter(|m| view.downtimes.contains_key(&m.server))
                .count(),
            downtime: view.downtimes.get(&member.server),
            order: view.orders.values().find(|order| order.target.server == member.server),
            nobody,
            recovery_runs: view.recoveries_running || view.moving.contains(&member.server),
            policy: view.policy,
        }
    }

    /// Whether it and the primary replicate from each other.
    pub fn is_co_primary(&self) -> bool {
        self.cluster.co_primary().is_some_and(|other| other.server == self.member.server)
    }

    /// Returns the number of followers whose receiver runs and is not proven to receive nothing.
    pub fn receiving(&self) -> usize {
        self.channels().filter(|channel| channel.receiver == Receiver::Running).count()
            - self.silent_followers
    }

    /// Followers both of whose threads run.
    pub fn replicating(&self) -> usize {
        let runs = |channel: &&Channel| channel.receiver == Receiver::Running && channel.applier_running;
        self.channels().filter(runs).count()
    }

    fn channels(&self) -> impl Iterator<Item = &'a Channel> {
        self.followers.iter().filter_map(|(_, channel)| *channel)
    }

    /// What its replicas say, as far as orchestrator's names tell that apart.
    pub fn below(&self) -> Below {
        let lost = |channel: &&Channel| {
            let number = channel.receiver_error.as_ref().map(|(number, _)| *number);
            channel.receiver != Receiver::Running && number.is_some_and(is_connection_error)
        };
        let lags = |channel: &&Channel| channel.lag_s.is_some_and(|lag| lag > self.policy.lag_s);
        Below {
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
            formats: super::unlike::formats(self),
        }
    }

    /// `replica db2:3306`, `primary db1:3306`: how its sentences begin.
    pub fn title(&self) -> String {
        let role = match (self.is_primary, self.source) {
            (true, _) => "primary",
            (_, Some(_)) => "replica",
            _ => "server",
        };
        format!("{role} {}", self.member.address)
    }
}

fn followers<'a>(view: &View<'a>, member: &Member) -> Vec<(&'a ServerFacts, Option<&'a Channel>)> {
    let replicas = view.cluster.replicas_of(&member.server);
    let answers = replicas.filter_map(|replica| Some((replica, answered(view, replica)?)));
    answers.map(|(replica, facts)| (facts, view.cluster.channel_of(replica, facts))).collect()
}

fn receiver_silent_ms(view: &View<'_>, member: &Member) -> Option<u64> {
    let channel = view.cluster.channel_of(member, answered(view, member)?)?;
    receiver::silent_for_ms(view.observations.get(&member.server)?, channel)
}

fn access<'a>(view: &View<'a>, member: &Member) -> Option<&'a Access> {
    view.observations.get(&member.server)?.access.as_deref()
}

/// The facts of a server that answers.
fn answered<'a>(view: &View<'a>, member: &Member) -> Option<&'a ServerFacts> {
    let seen = view.observations.get(&member.server)?;
    seen.facts.as_deref().filter(|_| presence(view, member) == Presence::Answers)
}

fn presence(view: &View<'_>, member: &Member) -> Presence {
    let Some(seen) = view.observations.get(&member.server) else {
        return Presence::Unknown { why: "this node does not watch it yet".into() };
    };
    let is_primary = view.cluster.primary.as_ref() == Some(&member.server);
    let interval_ms = match is_primary {
        true => view.policy.primary_probe_interval_ms,
        false => view.policy.replica_probe_interval_ms,
    };
    let since = seen.answered_ms.or(seen.watched_since_ms);
    let quiet_ms = since.map_or(0, |at| view.now_ms.saturating_sub(at));
    let away = |how: &str| Presence::Away {
        how: how.to_owned(),
        for_ms: seen.answered_ms.map(|at| view.now_ms.saturating_sub(at)),
    };
    // One answer that is late is no absence.
    let long = quiet_ms >= view.policy.silence_ms.max(interval_ms.saturating_add(view.policy.silence_ms));
    match ended_after_answer(seen) {
        Some(AttemptEnd::Refused) => away("connection refused"),
        Some(AttemptEnd::ShuttingDown) => away("shutting down"),
        Some(AttemptEnd::TooManyConnections) => Presence::Full,
        Some(AttemptEnd::LoginFailed { why }) => Presence::LoginFailed { why: why.clone() },
        Some(AttemptEnd::WrongIdentity { seen }) => Presence::Stranger { seen: seen.clone() },
        Some(AttemptEnd::Failed { why }) if long => away(why),
        Some(AttemptEnd::Silent { greeted: true }) if long => away("it greets and does not answer"),
        Some(AttemptEnd::Silent { .. } | AttemptEnd::Closed) if long => away("silent"),
        _ if seen.answered_ms.is_none() => {
            Presence::Unknown { why: "it has not answered this node yet".into() }
        }
        _ if seen.waiting_since_ms.is_some() && long => away("silent"),
        _ if quiet_ms > fresh_for_ms(interval_ms) => {
            Presence::Unknown { why: format!("its last answer is {quiet_ms} ms old") }
        }
        _ => Presence::Answers,
    }
}

/// How the last attempt ended, where no answer came after it.
fn ended_after_answer(seen: &Observation) -> Option<&AttemptEnd> {
    let (at, end) = seen.last_attempt.as_ref()?;
    let later = seen.answered_ms.is_none_or(|answered| *at >= answered);
    (later && *end != AttemptEnd::Answered).then_some(end)
}

/// A span of time as a sentence tells it: `900 ms`, `4 s`, `12 min`, `3 h`.
pub fn span(ms: u64) -> String {
    match ms {
        0..1_000 => format!("{ms} ms"),
        1_000..120_000 => format!("{} s", ms / 1_000),
        120_000..7_200_000 => format!("{} min", ms / 60_000),
        _ => format!("{} h", ms / 3_600_000),
    }
}
