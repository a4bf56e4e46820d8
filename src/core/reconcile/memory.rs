//! Everything that the reconciler remembers during one term. It is dropped when leadership changes.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    ClusterView,
    datacenters::Datacenters,
    duplicates::Disconnects,
    intent::{Key, Outcome, Response, Task},
    rules::{Finding, Pacing, Report, WRITE_PROBE},
    stuck_appliers::StuckAppliers,
};
use crate::{
    analysis::{observation::ProbeResult, repairable::is_unreachable},
    plan::{durability, starved::StarvationTracker},
    replicated::State,
    structure::{Durability, starts::WriteMode},
};
use quorate_model::{
    gtid::GtidSet,
    server::{ClusterId, ServerId},
};

/// The delay before a postponed task is tried again.
const POSTPONE_MS: u64 = 200;
/// The attempts for a subject are forgotten when the rule has not applied to it for this long after its
/// backoff ended.
const FORGET_AFTER_MS: u64 = 5_000;
/// The maximum number of causes that are reported for one subject, in case the text of a failure keeps
/// changing.
const CAUSES_MAX: usize = 5;

/// The reconciler's memory.
#[derive(Debug, Default)]
pub struct Memory {
    clusters: BTreeMap<ClusterId, ClusterMemory>,
    datacenters: Datacenters,
    group: Attempts,
}

#[derive(Debug, Default)]
pub(super) struct ClusterMemory {
    pub history: History,
    pub attempts: Attempts,
}

/// A failure that has not been reported yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// Where to report it.
    pub report: Report,
    /// What was tried, and why it failed.
    pub text: String,
}

impl Memory {
    pub(super) fn of_cluster(&mut self, id: &ClusterId) -> &mut ClusterMemory {
        self.clusters.entry(id.clone()).or_default()
    }

    /// Notes which members of a cluster have closed their connection in order, and have not responded since.
    pub fn note_hung_up(&mut self, id: &ClusterId, servers: Vec<ServerId>) {
        self.of_cluster(id).history.hung_up = servers;
    }

    /// Adds the current observations to a cluster's history, and returns the cluster's memory.
    pub(super) fn observe(&mut self, state: &State, view: &ClusterView<'_>) -> &mut ClusterMemory {
        let known = self.clusters.entry(view.cluster.id.clone()).or_default();
        known.history.update(view);
        self.datacenters.update(state, view.cluster, &known.history.unreachable);
        known
    }

    /// Returns what the leader reaches in each datacenter, and the attempts of the group's rules.
    pub(super) fn of_group(&mut self) -> (&Datacenters, &mut Attempts) {
        (&self.datacenters, &mut self.group)
    }

    /// Returns when a rule that applied at the cluster's last pass can next act.
    pub(super) fn next_attempt_ms(&self, id: &ClusterId) -> Option<u64> {
        self.clusters.get(id)?.attempts.next_ms
    }

    /// Forgets a cluster that no longer exists.
    pub fn forget(&mut self, id: &ClusterId) {
        self.clusters.remove(id);
        self.datacenters.forget(id);
    }

    /// Records how an intent ended. Returns the failure if it is the first one for this subject, or if the
    /// situation has changed and the failure has a cause that was not reported yet.
    pub fn record_outcome(&mut self, key: &Key, outcome: Outcome, now_ms: u64) -> Option<Failure> {
        let (attempts, history) = match &key.cluster {
            Some(id) => self.clusters.get_mut(id).map(|it| (&mut it.attempts, Some(&mut it.history)))?,
            None => (&mut self.group, None),
        };
        let (pacing, subjects) = attempts.by_rule.get_mut(key.rule)?;
        if let (Some(history), Outcome::Failed(_), true) = (history, &outcome, pacing.restarts_receiver) {
            history.failed_restarts.insert(key.subject.clone(), now_ms);
        }
        let attempt = subjects.get_mut(&key.subject)?;
        attempt.is_running = false;
        if !matches!(outcome, Outcome::Answered(_)) {
            attempt.responses.clear();
        }
        match outcome {
            Outcome::Answered(response) => attempt.responses.push(response),
            Outcome::Postponed => attempt.not_before_ms = now_ms + POSTPONE_MS,
            Outcome::Done => match attempt.period_ms {
                Some(period_ms) => {
                    (attempt.count, attempt.not_before_ms) = (0, now_ms.saturating_add(period_ms))
                }
                // If the rule still applies afterwards, the task did not help, so success backs off too.
                None => attempt.back_off(pacing, now_ms),
            },
            Outcome::Failed(why) => {
                attempt.back_off(pacing, now_ms);
                let is_first = !std::mem::replace(&mut attempt.has_failed, true);
                let is_new =
                    is_first && attempt.reported.len() < CAUSES_MAX && attempt.reported.insert(why.clone());
                return is_new.then(|| Failure {
                    report: pacing.report,
                    text: format!("cannot {}: {why}", pacing.name),
                });
            }
        }
        None
    }
}

/// The attempts of each rule, by subject.
#[derive(Debug, Default)]
pub(super) struct Attempts {
    by_rule: BTreeMap<&'static str, (Pacing, BTreeMap<String, Attempt>)>,
    /// The earliest time at which a finding that is waiting may start its task. The probe write is left out.
    pub next_ms: Option<u64>,
}

#[derive(Debug, Default)]
struct Attempt {
    /// The [`Finding::version`] that the attempts were made for.
    version: String,
    /// Since when the rule has applied without interruption.
    since_ms: Option<u64>,
    /// The interval of a periodic task.
    period_ms: Option<u64>,
    is_running: bool,
    /// The results of the present attempt's read tasks, oldest first.
    responses: Vec<Response>,
    /// The number of attempts so far, which determines the backoff.
    count: u32,
    not_before_ms: u64,
    /// Whether an attempt for this version has failed.
    has_failed: bool,
    /// The causes that were reported, for any version.
    reported: BTreeSet<String>,
}

impl Attempt {
    fn back_off(&mut self, pacing: &Pacing, now_ms: u64) {
        let (first_ms, longest_ms) = pacing.backoff_ms;
        let delay_ms = first_ms.saturating_mul(1 << self.count.min(16)).min(longest_ms);
        self.count += 1;
        self.not_before_ms = now_ms.saturating_add(delay_ms);
    }
}

impl Attempts {
    /// Returns the subjects of one rule whose tasks should start now. `resume` returns the next task for a
    /// subject whose read task has been answered.
    pub(super) fn due(
        &mut self,
        pacing: &Pacing,
        findings: Vec<Finding>,
        resume: impl Fn(&str, &[Response]) -> Option<Task>,
        now_ms: u64,
    ) -> Vec<(String, Task)> {
        if findings.is_empty() && !self.by_rule.contains_key(pacing.name) {
            return Vec::new();
        }
        let (_, subjects) = self.by_rule.entry(pacing.name).or_insert_with(|| (*pacing, BTreeMap::new()));
        let found: BTreeSet<&String> = findings.iter().map(|finding| &finding.subject).collect();
        subjects.retain(|subject, attempt| {
            if found.contains(subject) {
                return true;
            }
            (attempt.since_ms, attempt.responses) = (None, Vec::new());
            attempt.is_running || now_ms < attempt.not_before_ms.saturating_add(FORGET_AFTER_MS)
        });
        let mut running =
            subjects.values().filter(|attempt| attempt.is_running || !attempt.responses.is_empty()).count();
        let mut due = Vec::new();
        for Finding { subject, version, period_ms, task } in findings {
            let attempt = subjects.entry(subject.clone()).or_default();
            if attempt.is_running {
                continue;
            }
            if attempt.version != version {
                // A repair that was refused for a cause that remains is not reported again.
                let reported = std::mem::take(&mut attempt.reported);
                *attempt = Attempt { version, reported, ..Attempt::default() };
            }
            attempt.period_ms = period_ms;
            let has_lasted =
                now_ms.saturating_sub(*attempt.since_ms.get_or_insert(now_ms)) >= pacing.debounce_ms;
            let task = if !attempt.responses.is_empty() {
                resume(&subject, &attempt.responses).or_else(|| {
                    attempt.responses.clear();
                    attempt.not_before_ms = now_ms.saturating_add(period_ms.unwrap_or(pacing.recheck_ms));
                    None
                })
            } else if has_lasted && now_ms >= attempt.not_before_ms && running < pacing.max_concurrent {
                running += 1;
                Some(task)
            } else {
                None
            };
            attempt.is_running = task.is_some();
            if !attempt.is_running && pacing.name != WRITE_PROBE.pacing.name {
                // A condition that must last is checked all along.
                let at_ms = if has_lasted { attempt.not_before_ms } else { now_ms };
                self.next_ms = Some(self.next_ms.map_or(at_ms, |next_ms| next_ms.min(at_ms)));
            }
            due.extend(task.map(|task| (subject, task)));
        }
        if subjects.is_empty() {
            self.by_rule.remove(pacing.name);
        }
        due
    }
}

/// What the rules need to know about a cluster's earlier observations.
#[derive(Debug, Default)]
pub(super) struct History {
    /// The members that did not answer at the last pass.
    pub unreachable: BTreeSet<ServerId>,
    /// See [`Memory::note_hung_up`].
    pub hung_up: Vec<ServerId>,
    /// When a rule has last failed to restart a receiver, by the address of its server.
    pub failed_restarts: BTreeMap<String, u64>,
    /// The members that were seen down during this term.
    pub seen_down: BTreeSet<ServerId>,
    /// The members that were already down when the primary was last seen writable.
    pub down_before_primary: BTreeSet<ServerId>,
    /// Whether the primary was seen down, or with a lower uptime, since it was last seen writable.
    pub was_primary_down: bool,
    /// When a probe last showed that the primary had restarted.
    restart_noticed_ms: Option<u64>,
    /// When the primary came back writable from being down, although the record has it read-only.
    pub primary_returned_ms: Option<u64>,
    /// The replicas that no longer receive transactions from their binlog server, each with that server.
    pub starved: Vec<(ServerId, ServerId)>,
    /// The replicas that recently lost the connection to a source that kept responding.
    pub disconnects: Disconnects,
    /// The start time of each member's latest run in which its replica side of semi-sync was seen enabled.
    pub acknowledging_runs: BTreeMap<ServerId, u64>,
    /// The primary's position when semi-sync was first seen in effect, while the record does not say so yet.
    pub unprotected_writes: Option<GtidSet>,
    pub stuck_appliers: StuckAppliers,
    starvation: StarvationTracker,
}

impl History {
    pub(super) fn update(&mut self, view: &ClusterView<'_>) {
        let cluster = view.cluster;
        let last_attempt = |server: &ServerId| view.observations.get(server)?.last_attempt.as_ref();
        let is_down = |server: &&ServerId| last_attempt(server).is_some_and(|(_, end)| is_unreachable(end));
        let unreachable: BTreeSet<ServerId> = cluster.members.keys().filter(is_down).cloned().collect();
        let primary = cluster.primary.as_ref().and_then(|primary| view.observations.get(primary));
        let is_writable = primary.is_some_and(|observation| {
            matches!(observation.last_attempt, Some((_, ProbeResult::Answered)))
                && observation.facts.as_ref().is_some_and(|facts| facts.writable())
        });
        if is_writable {
            // Down at two passes in a row: the primary has answered in between.
            self.down_before_primary = &unreachable & &self.unreachable;
            let is_recorded_read_only =
                cluster.primary_run().is_some_and(|run| run.mode == WriteMode::LeftReadOnly);
            if is_recorded_read_only
                && cluster.primary.as_ref().is_some_and(|primary| self.unreachable.contains(primary))
            {
                self.primary_returned_ms = Some(view.now_ms);
            }
        }
        let is_primary_down = cluster.primary.as_ref().is_some_and(|primary| unreachable.contains(primary));
        // A restart can be over before any probe has failed.
        let restart = primary
            .and_then(|seen| seen.discontinuity.as_ref())
            .filter(|it| it.has_restarted && it.epoch == cluster.epoch);
        let noticed_ms = restart.and_then(|restart| restart.noticed_ms);
        let has_restarted = std::mem::replace(&mut self.restart_noticed_ms, noticed_ms) < noticed_ms;
        self.was_primary_down = !is_writable && (self.was_primary_down || is_primary_down || has_restarted);
        let is_recorded = matches!(cluster.durability, Durability::SemiSync { .. });
        let facts = primary.and_then(|observation| observation.facts.as_ref());
        let facts = facts.filter(|facts| !is_recorded && durability::weakness(&facts.semi_sync).is_none());
        self.unprotected_writes = facts.map(|facts| {
            let earlier = self.unprotected_writes.take().filter(|written| facts.executed.contains(written));
            earlier.unwrap_or_else(|| facts.executed.position())
        });
        self.seen_down.retain(|server| cluster.members.contains_key(server));
        self.seen_down.extend(unreachable.iter().cloned());
        self.unreachable = unreachable;
        self.disconnects.update(view);
        self.stuck_appliers.update(view);
        self.acknowledging_runs.retain(|server, _| cluster.members.contains_key(server));
        self.acknowledging_runs.extend(cluster.members.keys().filter_map(|server| {
            let observation = view.observations.get(server)?;
            let is_enabled = observation.facts.as_ref()?.semi_sync.replica_enabled == Some(true);
            let boot = observation.boot.filter(|_| is_enabled)?;
            Some((server.clone(), boot.started_at_s))
        }));
        self.starved = match cluster.members.values().any(|member| member.is_binlog_server()) {
            true => self.starvation.starved(cluster, &view.answering(), view.now_ms),
            false => Vec::new(),
        };
    }
}
