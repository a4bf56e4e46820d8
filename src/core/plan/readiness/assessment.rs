//! The one assessment of whether a cluster takes writes. Every view renders it, and none judges for itself.
//!
//! Like readiness, it decides nothing. It asks the functions of a real failover or reopening what they would do.

#[cfg(test)]
mod tests;
mod unreachable;

use super::{Probes, decide_return};
use crate::{
    analysis::{
        derive::{PrimaryView, Reachability},
        observation::Observation,
        problem::{NO_SERVERS, View},
        repairable,
        replica_evidence::is_source_unavailable,
    },
    plan::{
        applied::{KEEPING_RISK, how_to_keep_relay_log},
        obstacles::obstacles,
        opening::{Obstacle, returned::Opening},
        view::ClusterView,
    },
    replicated::{Recovery, RecoveryKind, State, recovery::Phase},
    structure::{Cluster, Durability, Member},
};
use quorate_model::{
    address::Address,
    facts::{Channel, Receiver, ServerFacts},
    policy::Policy,
};

/// How long a commit must wait for an acknowledgement or a lock before writes count as down.
const HANGS_AFTER_MS: u64 = 2_000;
/// The delay from which a response no longer shows the present, as when a partition has held it back.
const OUTDATED_AFTER_MS: u64 = 2_000;
/// How long Quorate may wait for something that usually takes seconds, before an operator is told to act.
const PATIENCE_MS: u64 = 20_000;

/// Whether a cluster takes writes, as far as one node can tell.
#[derive(Debug, Clone, PartialEq)]
pub enum Writes {
    /// The primary responds, is writable, and has no commit that hangs.
    Working,
    /// The node lacks the evidence, for this reason.
    Unknown(String),
    /// An operator has made the primary read-only.
    ReadOnlyByRequest(Outage),
    Down(Outage),
}

/// A period without writes.
#[derive(Debug, Clone, PartialEq)]
pub struct Outage {
    /// The beginning in Unix milliseconds. `None` until that is on record, which takes about a second.
    pub since_wall_ms: Option<u64>,
    pub reason: Reason,
    /// The cause, with the server that it concerns.
    pub why: String,
    /// What Quorate is waiting for. `None` if the outage will not end without an operator.
    pub waiting_for: Option<String>,
    /// What an operator can do, safest first. Empty while Quorate is expected to end the outage.
    pub ways_out: Vec<WayOut>,
    /// The server on which a lock may hold everything up. [`Outage::explain`] takes what it shows.
    pub locked: Option<Address>,
    /// Whether the outage may have begun earlier, because this node has never seen the primary respond.
    pub may_be_longer: bool,
    /// A replica that takes over if the candidate stays held up.
    pub stand_in: Option<Address>,
}

/// What a server shows about the sessions that hold its SQL thread or its commits up.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Holdup {
    /// Whether an SQL thread waits for a lock. `None` if that could not be read.
    pub applier_waits: Option<bool>,
    /// A sentence about the sessions that hold a lock, or may.
    pub holders: Option<String>,
}

/// The kind of an outage. docs/operate/on-call.md has a section for each.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    NoPrimary,
    /// The primary does not respond, and nothing is known to stop its failover.
    PrimaryDown,
    FailoverRefused,
    FailoverWaits,
    Switchover,
    ReadOnly,
    CommitsHang,
}

impl Reason {
    /// Returns the stable name that clients see.
    pub fn name(self) -> &'static str {
        match self {
            Self::NoPrimary => "NO_PRIMARY",
            Self::PrimaryDown => "PRIMARY_DOWN",
            Self::FailoverRefused => "FAILOVER_REFUSED",
            Self::FailoverWaits => "FAILOVER_WAITS",
            Self::Switchover => "SWITCHOVER",
            Self::ReadOnly => "READ_ONLY",
            Self::CommitsHang => "COMMITS_HANG",
        }
    }
}

/// One thing that ends an outage.
#[derive(Debug, Clone, PartialEq)]
pub struct WayOut {
    pub action: String,
    /// The command that does it, if Quorate has one.
    pub command: Option<String>,
    pub cost: String,
}

impl WayOut {
    fn free(action: String) -> Self {
        Self { action, command: None, cost: "nothing".into() }
    }

    fn run(action: &str, command: String, cost: &str) -> Self {
        Self { action: action.into(), command: Some(command), cost: cost.into() }
    }
}

impl Outage {
    fn new(reason: Reason, why: String, ways_out: Vec<WayOut>) -> Self {
        Self {
            since_wall_ms: None,
            reason,
            why,
            waiting_for: None,
            ways_out,
            locked: None,
            may_be_longer: false,
            stand_in: None,
        }
    }

    /// Adds what the server `locked` shows. A failover's wait is blamed on a lock only if its SQL thread waits for one.
    pub fn explain(&mut self, holdup: Holdup) {
        if let (Reason::FailoverWaits, Some(server)) = (self.reason, &self.locked) {
            match holdup.applier_waits {
                None => return,
                Some(false) => return self.why += ". It is not held up by another session",
                Some(true) => {
                    self.why += ". It waits for a lock";
                    self.ways_out = vec![end_the_lock(server)];
                    self.waiting_for =
                        self.stand_in.as_ref().map(|other| format!("the lock, or for {other} to take over"));
                }
            }
        }
        self.why.extend(holdup.holders.map(|holders| format!(". {holders}")));
    }

    fn waiting_for(self, what: impl Into<Option<String>>) -> Self {
        Self { waiting_for: what.into(), ..self }
    }
}

impl Writes {
    /// Returns the stable name that clients see.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Working => "working",
            Self::Unknown(_) => "unknown",
            Self::ReadOnlyByRequest(_) => "read_only",
            Self::Down(_) => "down",
        }
    }
}

/// One node's evidence about a cluster.
#[derive(Clone, Copy)]
pub struct Assessor<'a> {
    pub state: &'a State,
    pub cluster: &'a Cluster,
    pub probes: &'a Probes,
    /// The node whose probes these are.
    pub node: u64,
    pub has_leader: bool,
    /// The present time in Unix milliseconds.
    pub wall_ms: u64,
}

impl<'a> Assessor<'a> {
    pub fn writes(&self) -> Writes {
        let writes = self.as_seen();
        let Some(doubt) = self.doubt_about_primary(&writes) else { return writes };
        Writes::Unknown(format!(
            "node {} sees no leader, and {doubt}, so the other nodes may have replaced the primary. Ask one of them",
            self.node
        ))
    }

    /// Returns why a node that does not follow the log cannot tell whether its record still names the primary.
    fn doubt_about_primary(&self, writes: &Writes) -> Option<String> {
        if self.has_leader || matches!(writes, Writes::Unknown(_)) {
            return None;
        }
        if let Some(writer) = self.other_writer() {
            return Some(format!("{} is writable", writer.address));
        }
        let mut others =
            self.cluster.members.values().filter(|it| self.cluster.primary.as_ref() != Some(&it.server));
        let unread = others.find(|it| it.is_in_service() && self.facts(it).is_none());
        unread.filter(|_| *writes != Writes::Working).map(|it| format!("cannot read {}", it.address))
    }

    fn as_seen(&self) -> Writes {
        let view = self.view();
        let Some(primary) = PrimaryView::new(&view) else { return self.without_primary() };
        let address = &primary.primary.address;
        let seen = self.probes.observations.get(&primary.primary.server);
        let reading = seen.and_then(|seen| Some((seen, seen.facts.as_deref()?)));
        match (&primary.reach, reading) {
            (Reachability::Answering | Reachability::Pausing, Some((seen, facts))) if facts.writable() => {
                self.while_writable(primary.primary, seen, facts)
            }
            (Reachability::Answering | Reachability::Pausing, Some(_)) => {
                self.while_read_only(primary.primary)
            }
            (Reachability::Answering | Reachability::Pausing, None) => {
                Writes::Unknown(format!("primary {address} has not been read yet"))
            }
            (Reachability::Unknown { why }, _) => Writes::Unknown(why.clone()),
            (Reachability::Saturated, _) => Writes::Unknown(format!(
                "primary {address} has too many connections: it refuses new ones, and cannot be read"
            )),
            (Reachability::LoginFailed { why }, _) => {
                Writes::Unknown(format!("this node cannot read primary {address}: {why}"))
            }
            _ => self.while_unreachable(&view, &primary),
        }
    }

    fn policy(&self) -> &'a Policy {
        self.state.policy_of(&self.cluster.id)
    }

    fn view(&self) -> View<'a> {
        View {
            cluster: self.cluster,
            observations: &self.probes.observations,
            policy: self.policy(),
            downtimes: &self.state.downtimes,
            rejoin_tasks: &self.state.rejoin_tasks,
            now_ms: self.probes.now_ms,
            urgent_round_done_ms: None,
            recoveries_running: self.cluster.active_recovery.is_some(),
            moving: &NO_SERVERS,
        }
    }

    fn facts(&self, member: &Member) -> Option<&'a ServerFacts> {
        self.cluster_view().facts(member)
    }

    fn cluster_view(&self) -> ClusterView<'a> {
        ClusterView { state: self.state, cluster: self.cluster, probes: self.probes }
    }

    fn recovery(&self) -> Option<&'a Recovery> {
        self.state.recoveries.get(&self.cluster.active_recovery?)
    }

    /// Returns a member other than the primary that takes writes.
    fn other_writer(&self) -> Option<&'a Member> {
        let mut others =
            self.cluster.members.values().filter(|it| self.cluster.primary.as_ref() != Some(&it.server));
        others.find(|member| self.facts(member).is_some_and(ServerFacts::writable))
    }

    /// Dates an outage that this node has seen for `seen_for_ms`, and checks whether it can still end by itself.
    fn down(&self, mut outage: Outage, seen_for_ms: Option<u64>) -> Writes {
        let seen_since = seen_for_ms.map(|ms| self.wall_ms.saturating_sub(ms));
        outage.since_wall_ms = self.state.writes_down_since_wall_ms(self.cluster, seen_since);
        let for_ms = outage.since_wall_ms.map_or(0, |since| self.wall_ms.saturating_sub(since));
        outage.may_be_longer =
            self.cluster.primary_member().is_none_or(|it| self.cluster_view().last_facts(it).is_none());
        if !self.has_leader {
            outage.why += &format!(". Node {} sees no leader, without which nothing is repaired", self.node);
            outage.waiting_for = None;
            let action = "Start or reconnect a majority of the Quorate nodes. This lists them";
            outage.ways_out.insert(0, WayOut::run(action, "quorate nodes status".into(), "nothing"));
        } else if outage.waiting_for.is_some() && for_ms < PATIENCE_MS {
            outage.ways_out.clear();
        }
        Writes::Down(outage)
    }

    fn without_primary(&self) -> Writes {
        if let Some(writer) = self.other_writer() {
            return Writes::Unknown(format!(
                "the cluster has no single primary, but {} is writable",
                writer.address
            ));
        }
        let way = WayOut {
            action: "With SQL, make the most advanced server writable and the others its replicas".into(),
            command: None,
            cost: "writes that only another server has".into(),
        };
        self.down(Outage::new(Reason::NoPrimary, "the cluster has no primary".into(), vec![way]), None)
    }

    fn while_writable(&self, primary: &Member, seen: &Observation, facts: &ServerFacts) -> Writes {
        let (address, name, semi_sync) = (&primary.address, self.cluster.name(), &facts.semi_sync);
        if let Some(stall) = seen.pending_commits.stall() {
            let cause = if stall.disk_is_full { "its disk is full" } else { "its disks may have stalled" };
            let ways = [
                Some(WayOut::free(format!(
                    "Free or repair the disks of {address}, which retries a full disk once a minute"
                ))),
                self.end_of_cooldown(),
                Some(self.forced_failover(true)),
            ];
            let outage = Outage::new(
                Reason::CommitsHang,
                format!("commits on {address} do not complete: {cause}"),
                ways.into_iter().flatten().collect(),
            );
            return self.down(outage.waiting_for(self.failover_of_live_primary()), Some(stall.for_ms));
        }
        let waited_ms =
            seen.answered_ms.zip(seen.ack_wait_since_ms).map(|(now, since)| now.saturating_sub(since));
        if crate::analysis::cut_off::for_ms(self.cluster, &self.probes.observations).is_some() {
            let why = format!("commits on {address} wait for replicas that cannot connect to it");
            let outage = Outage::new(Reason::CommitsHang, why, self.ways_to_an_acker());
            return self.down(outage.waiting_for(self.failover_of_live_primary()), waited_ms);
        }
        let lacks_ackers = matches!(self.cluster.durability, Durability::SemiSync { .. })
            && semi_sync.source_status == Some(true)
            && semi_sync
                .source_clients
                .is_some_and(|clients| clients < semi_sync.source_wait_for.unwrap_or(1));
        if lacks_ackers && !self.probes.is_settling || waited_ms >= Some(HANGS_AFTER_MS) {
            let why =
                format!("commits on {address} wait for a semi-sync replica, and none acknowledges them");
            let outage = Outage::new(Reason::CommitsHang, why, self.ways_to_an_acker());
            return self.down(outage.waiting_for(self.acker_on_its_way()), waited_ms);
        }
        if let Some(held_ms) = seen.pending_commits.held_back_ms().filter(|ms| *ms >= HANGS_AFTER_MS) {
            let why = format!("commits on {address} wait for a lock, such as a backup's");
            let outage = Outage::new(Reason::CommitsHang, why, vec![end_the_lock(address)]);
            return self.down(Outage { locked: Some(address.clone()), ..outage }, Some(held_ms));
        }
        if lacks_ackers {
            return Writes::Unknown(format!(
                "primary {address} lacked a semi-sync replica, and has not been read since the last change"
            ));
        }
        if facts.connections.is_some_and(|(used, max)| max > 0 && used >= max) {
            return Writes::Unknown(format!(
                "primary {address} has too many connections: only clients that are already connected can write"
            ));
        }
        let took_ms =
            seen.answered_ms.zip(seen.asked_ms).map(|(answered, asked)| answered.saturating_sub(asked));
        match self.recovery().filter(|recovery| recovery.fence_unknown()) {
            Some(recovery) => Writes::Unknown(format!(
                "recovery {} of {name} is being rolled back, and its fence of {address} may still take effect",
                recovery.id
            )),
            None if took_ms >= Some(OUTDATED_AFTER_MS) => Writes::Unknown(format!(
                "the last response of primary {address} was delayed, and may be out of date"
            )),
            None => Writes::Working,
        }
    }

    /// Names the failover of a primary that cannot commit, if one runs or nothing would refuse it.
    fn failover_of_live_primary(&self) -> Option<String> {
        let is_due = self.policy().failover_stalled_commits_ms > 0
            && obstacles(self.cluster_view(), RecoveryKind::Failover, &[]).is_empty()
            && crate::plan::live_primary::refusal(self.cluster_view()).is_none();
        (is_due || self.recovery().is_some()).then(|| "the failover".to_owned())
    }

    /// Returns the acknowledgement that lets the failover start, if a cooldown holds it back.
    fn end_of_cooldown(&self) -> Option<WayOut> {
        let crate::refusal::Refusal::ClusterBlocked { recovery, .. } =
            self.state.block_refusal(self.cluster, crate::analysis::Class::Primary)?
        else {
            return None;
        };
        let command = format!("quorate ack {recovery} --comment reviewed");
        Some(WayOut::run(
            "Acknowledge the last failover",
            command,
            "a second failover follows, whatever caused the first",
        ))
    }

    fn has_no_suspension(&self) -> bool {
        !self.probes.only_observes && self.state.suspension_refusal(self.cluster).is_none()
    }

    /// Returns the replicas of the primary that are in service, each with its facts if it responds.
    fn replicas(&self) -> impl Iterator<Item = (&'a Member, Option<&'a ServerFacts>)> {
        let cluster = self.cluster;
        let is_direct =
            move |it: &&Member| it.is_in_service() && it.source.is_some() && it.source == cluster.primary;
        cluster.members.values().filter(is_direct).map(|member| (member, self.facts(member)))
    }

    fn receiver_of(&self, member: &Member, facts: Option<&ServerFacts>) -> Option<Receiver> {
        Some(self.cluster.channel_of(member, facts?)?.receiver)
    }

    /// Names a replica that responds and tries to receive, so that it will acknowledge without an operator.
    fn acker_on_its_way(&self) -> Option<String> {
        let will_connect = |channel: &Channel| {
            channel.receiver != Receiver::Stopped
                && channel.receiver_error.as_ref().is_none_or(|(number, _)| is_source_unavailable(*number))
        };
        let (member, _) = self.replicas().find(|(member, facts)| {
            facts.and_then(|facts| self.cluster.channel_of(member, facts)).is_some_and(will_connect)
        })?;
        Some(format!("{} to acknowledge", member.address))
    }

    fn ways_to_an_acker(&self) -> Vec<WayOut> {
        let repair = |(member, facts): (&Member, Option<&ServerFacts>)| match self.receiver_of(member, facts)
        {
            None => WayOut::free(format!("Start {}, or make it reachable", member.address)),
            Some(Receiver::Stopped) => WayOut::run(
                "Start replication",
                format!("quorate replica start {}", member.address),
                "nothing",
            ),
            Some(_) => WayOut::free(format!("Repair the connection from {} to the primary", member.address)),
        };
        let give_up = WayOut::run(
            "Go on without semi-sync",
            format!("quorate semi-sync off {}", self.cluster.name()),
            "the waiting commits are confirmed with no copy, and a failover can lose writes until semi-sync is on again",
        );
        self.replicas().take(2).map(repair).chain([give_up]).collect()
    }

    fn while_read_only(&self, primary: &Member) -> Writes {
        let address = &primary.address;
        let make_writable =
            |cost| WayOut::run("Make it writable", format!("quorate read-only off {address}"), cost);
        let outage = |why: String, ways| Outage::new(Reason::ReadOnly, why, ways);
        if self.cluster.is_read_only_by_request() {
            let why = format!("an operator has made primary {address} read-only");
            return Writes::ReadOnlyByRequest(outage(why, vec![make_writable("nothing")]));
        }
        if let Some(recovery) = self.recovery() {
            return self.during(recovery, format!("primary {address} is read-only"), None);
        }
        if self.probes.is_settling {
            return Writes::Unknown(format!(
                "primary {address} was read-only, and has not been read since the last change"
            ));
        }
        if let Some(writer) = self.other_writer() {
            let why = format!("primary {address} is read-only, and {} is writable", writer.address);
            let demote = format!("quorate read-only on {}", writer.address);
            let ways = vec![
                accept_as_primary(writer, "nothing; a known loss is refused"),
                WayOut::run(
                    "Or make that server read-only",
                    demote,
                    "the writes that it has taken stay only there",
                ),
            ];
            return self.down(outage(why, ways), None);
        }
        let reopens = self.policy().reopen_restarted_primary && self.has_no_suspension();
        let back = format!("primary {address} is back, but read-only");
        let outage = match decide_return(self.cluster_view(), primary) {
            None => {
                let repairs = repairable::makes_primary_writable(self.policy()) && self.has_no_suspension();
                let cost = "nothing, unless somebody made it read-only on purpose";
                outage(format!("primary {address} is read-only"), vec![make_writable(cost)])
                    .waiting_for(repairs.then(|| "the nodes to agree on making it writable".to_owned()))
            }
            Some(Ok(Opening::Reopen)) => outage(back, vec![make_writable("nothing")])
                .waiting_for(reopens.then(|| "the nodes to agree on making it writable".to_owned())),
            Some(Ok(Opening::Replace { .. })) => outage(back, vec![self.forced_failover(true)])
                .waiting_for(reopens.then(|| "the failover to a replica that has all its writes".to_owned())),
            Some(Err(obstacle)) => {
                let why = format!("{back}: {obstacle}").replace("CLUSTER", self.cluster.name());
                let start = |server: &dyn std::fmt::Display| {
                    let start = WayOut::free(format!("Start {server}, or make it reachable"));
                    vec![start, make_writable("confirmed writes that only the unreachable server has")]
                };
                let (ways, waiting_for) = match &obstacle {
                    Obstacle::TooFewAckers { .. } => (self.ways_to_an_acker(), self.acker_on_its_way()),
                    Obstacle::SemiSyncOff => {
                        let command = format!("quorate semi-sync on {}", self.cluster.name());
                        (
                            vec![WayOut::run("Switch it on", command, "nothing")],
                            Some("semi-sync to be restored".into()),
                        )
                    }
                    Obstacle::UnreadReplica(server) => (start(server), None),
                    Obstacle::UnreadAcker(server)
                    | Obstacle::UnconfirmedPosition(server)
                    | Obstacle::UnsettledCandidate { candidate: server, .. } => (start(server), None),
                    Obstacle::Tables(_) => (
                        vec![self.forced_failover(true), make_writable("rows that its tables may lack")],
                        None,
                    ),
                    _ => (vec![self.forced_failover(true)], None),
                };
                outage(why, ways).waiting_for(waiting_for.filter(|_| reopens))
            }
        };
        self.down(outage, None)
    }

    /// Assesses a cluster whose primary takes no writes while a recovery runs.
    fn during(&self, recovery: &Recovery, why: String, seen_for_ms: Option<u64>) -> Writes {
        let (id, is_switchover) = (recovery.id, recovery.kind == RecoveryKind::Switchover);
        let (reason, kind) = match is_switchover {
            true => (Reason::Switchover, "switchover"),
            false => (Reason::PrimaryDown, "failover"),
        };
        let seen_for_ms = seen_for_ms.max(Some(self.wall_ms.saturating_sub(recovery.started_wall_ms)));
        let outage = match self.blocked_candidate(recovery) {
            Some(candidate) if super::cannot_start(self.cluster, self.probes, candidate) => {
                let why = format!(
                    "{why}. Its {kind} waits for {candidate}, whose replication threads are both stopped. MariaDB \
                     would delete its relay log when they start"
                );
                let old = &recovery.old_primary;
                let is_down = self.cluster.members.get(&old.server).is_none_or(|it| self.facts(it).is_none());
                let start =
                    is_down.then(|| WayOut::free(format!("Start {}, or make it reachable", old.address)));
                let keep = WayOut {
                    action: how_to_keep_relay_log(candidate),
                    command: None,
                    cost: KEEPING_RISK.into(),
                };
                Outage::new(Reason::FailoverWaits, why, start.into_iter().chain([keep]).collect())
            }
            Some(candidate) => {
                let why = format!(
                    "{why}. Its {kind} waits for {candidate}, whose SQL thread has not finished its transaction"
                );
                let look = WayOut::free(format!(
                    "On {candidate}, see what the SQL thread does (SHOW FULL PROCESSLIST)"
                ));
                let outage = Outage::new(Reason::FailoverWaits, why, vec![look])
                    .waiting_for(format!("{candidate} to apply its relay log"));
                Outage { locked: Some(candidate.clone()), stand_in: self.stand_in(recovery), ..outage }
            }
            None => {
                let look = WayOut::run("See which step is slow", format!("quorate recovery {id}"), "nothing");
                let what = if recovery.is_rolling_back() { "the rollback of " } else { "" };
                Outage::new(reason, why, vec![look]).waiting_for(format!("{what}{kind} {id}"))
            }
        };
        self.down(outage, seen_for_ms)
    }

    /// Returns the candidate of a recovery if it has a backlog and applies nothing.
    fn blocked_candidate<'r>(&self, recovery: &'r Recovery) -> Option<&'r Address> {
        let decision = recovery.decision.as_ref().filter(|_| recovery.phase == Phase::Decided)?;
        let is_blocked = !recovery.is_rolling_back() && super::awaits_applier(decision, self.probes);
        is_blocked.then_some(&decision.candidate.address)
    }
}

fn end_the_lock(server: &Address) -> WayOut {
    WayOut {
        action: format!(
            "On {server}, find the session that holds the lock (SHOW FULL PROCESSLIST), and KILL it or let it finish"
        ),
        command: None,
        cost: "that session's work, such as a backup".into(),
    }
}

fn accept_as_primary(writer: &Member, cost: &str) -> WayOut {
    let command = format!("quorate set-primary {}", writer.address);
    WayOut::run("If that server is the primary now, say so", command, cost)
}
