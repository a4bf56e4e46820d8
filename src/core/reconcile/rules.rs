//! The table of rules. Each has a function that finds where it applies, and the pacing of its attempts.

use super::{
    ackers_record, aliases, connection_limit,
    context::{Context, FRESH_MS, GroupContext},
    dead_connections, divergence, duplicates, exposure, group, history_losses, housekeeping,
    intent::{Response, Task},
    lazy_redo, members, prepared_xa, primary, repairs, replacements, replica_records, retirement,
    returned_primary, semi_sync, starts, stopped, stopping_primary, synced_binlogs,
};

/// One place where a rule applies.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Finding {
    /// What the finding is about; attempts are counted by rule and subject.
    pub subject: String,
    /// A summary of what the task depends on. When it changes, the waiting time and the backoff start over.
    pub version: String,
    /// The interval at which a periodic task repeats while it succeeds.
    pub period_ms: Option<u64>,
    pub task: Task,
}

impl Finding {
    pub fn new(task: Task) -> Self {
        Self { subject: String::new(), version: String::new(), period_ms: None, task }
    }

    /// Sets the subject.
    pub fn about(self, subject: impl ToString) -> Self {
        Self { subject: subject.to_string(), ..self }
    }

    /// Sets the version to the `Debug` text of the values that the task depends on.
    pub fn version(self, version: impl std::fmt::Debug) -> Self {
        Self { version: format!("{version:?}"), ..self }
    }

    /// Makes the task periodic.
    pub fn every(self, period_ms: u64) -> Self {
        Self { period_ms: Some(period_ms), ..self }
    }
}

/// Where the failure of a rule is reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Report {
    /// In the node's log, as information.
    Info,
    /// In the node's log, as a warning.
    Warning,
    /// As a warning, and as an alert among the cluster's events.
    Alert,
}

/// When a rule that applies may act.
#[derive(Debug, Clone, Copy)]
pub(super) struct Pacing {
    /// What the rule does. It completes the sentence "cannot ...".
    pub name: &'static str,
    /// How long the rule's condition must have persisted before the rule acts.
    pub debounce_ms: u64,
    /// The delay after the first attempt, which doubles with each further one, and the longest delay.
    pub backoff_ms: (u64, u64),
    /// The delay after a read task whose result showed that there is nothing to do yet.
    pub recheck_ms: u64,
    /// How many subjects of one cluster are worked on at a time.
    pub max_concurrent: usize,
    pub report: Report,
    /// Whether its task stops a connected receiver and starts it again.
    pub restarts_receiver: bool,
}

impl Pacing {
    /// Returns the pacing of a rule that updates the group's records.
    const fn record(name: &'static str) -> Self {
        Self {
            name,
            debounce_ms: 0,
            backoff_ms: (200, 5_000),
            recheck_ms: 500,
            max_concurrent: usize::MAX,
            report: Report::Info,
            restarts_receiver: false,
        }
    }

    /// Returns the pacing of a rule that repairs servers.
    const fn repair(name: &'static str) -> Self {
        Self { backoff_ms: (2_000, 60_000), recheck_ms: 100, report: Report::Alert, ..Self::record(name) }
    }

    /// Makes the rule act only after its condition has persisted for this long.
    const fn after(self, persisted_ms: u64) -> Self {
        Self { debounce_ms: persisted_ms, ..self }
    }

    const fn backoff(self, first_ms: u64, longest_ms: u64) -> Self {
        Self { backoff_ms: (first_ms, longest_ms), ..self }
    }

    /// Makes the rule act only once for each version of a finding.
    const fn once(self) -> Self {
        self.backoff(u64::MAX, u64::MAX)
    }
}

/// Whether a rule obeys the switches for automatic recoveries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Gate {
    Always,
    /// The rule does not run while recoveries are disabled or the cluster is in maintenance.
    Repairs,
    /// The rule runs except in observe mode. While repairs are not allowed, it only undoes what a restart did to
    /// semi-sync.
    Restarts,
}

impl Gate {
    pub fn is_open(self, cx: &Context<'_>) -> bool {
        match self {
            Self::Always => true,
            Self::Repairs => cx.may_repair(),
            Self::Restarts => cx.may_complete_restarts(),
        }
    }
}

/// How a rule continues after a task that read servers or asked the other nodes for their agreement.
#[derive(Clone, Copy)]
enum Resume {
    Never,
    WithLast(fn(&Context<'_>, &str, Response) -> Option<Task>),
    /// With all responses of the attempt, oldest first.
    WithAll(fn(&Context<'_>, &str, &[Response]) -> Option<Task>),
}

type GroupResume = fn(&GroupContext<'_>, &str, Response) -> Option<Task>;

/// A rule about one cluster.
pub(super) struct Rule {
    pub pacing: Pacing,
    pub gate: Gate,
    /// Whether the rule also runs while a recovery is being rolled back. Such a rule changes no server.
    pub runs_in_rollback: bool,
    /// Returns the places where the rule applies now.
    pub find: fn(&Context<'_>) -> Vec<Finding>,
    resume: Resume,
}

impl Rule {
    const fn always(pacing: Pacing, find: fn(&Context<'_>) -> Vec<Finding>) -> Self {
        Self { pacing, gate: Gate::Always, runs_in_rollback: false, find, resume: Resume::Never }
    }

    const fn repairs(pacing: Pacing, find: fn(&Context<'_>) -> Vec<Finding>) -> Self {
        Self { gate: Gate::Repairs, ..Self::always(pacing, find) }
    }

    const fn restarts(pacing: Pacing, find: fn(&Context<'_>) -> Vec<Finding>) -> Self {
        Self { gate: Gate::Restarts, ..Self::always(pacing, find) }
    }

    const fn also_in_rollback(self) -> Self {
        Self { runs_in_rollback: true, ..self }
    }

    /// Sets the function that continues with the response to a read task.
    const fn then(self, resume: fn(&Context<'_>, &str, Response) -> Option<Task>) -> Self {
        Self { resume: Resume::WithLast(resume), ..self }
    }

    /// Like [`Self::then`], for a rule that reads several times before it decides.
    const fn then_with_all(self, resume: fn(&Context<'_>, &str, &[Response]) -> Option<Task>) -> Self {
        Self { resume: Resume::WithAll(resume), ..self }
    }

    /// Returns the task that follows these responses of one attempt.
    pub fn resume(&self, cx: &Context<'_>, subject: &str, responses: &[Response]) -> Option<Task> {
        match self.resume {
            Resume::Never => None,
            Resume::WithLast(resume) => resume(cx, subject, responses.last()?.clone()),
            Resume::WithAll(resume) => resume(cx, subject, responses),
        }
    }
}

/// A rule about the group.
pub(super) struct GroupRule {
    pub pacing: Pacing,
    pub find: fn(&GroupContext<'_>) -> Vec<Finding>,
    pub resume: Option<GroupResume>,
}

/// A primary that is alive gets this long to recover by itself, for example through a replica that reconnects.
const GRACE_MS: u64 = 1_000;

/// The rule that also has passes of its own.
pub(super) const WRITE_PROBE: Rule =
    Rule::repairs(Pacing::record("commit a probe write").backoff(1_000, 30_000), housekeeping::write_probe);

pub(super) const CLUSTER_RULES: &[Rule] = &[
    // The record of the replicas that may have acknowledged a commit.
    Rule::always(Pacing::record("record the semi-sync replicas").backoff(200, 2_000), ackers_record::record)
        .then_with_all(ackers_record::record_if_covered),
    Rule::always(
        Pacing::record("record an unknown semi-sync replica").after(2_000),
        ackers_record::record_hidden,
    ),
    Rule::always(Pacing::record("retire a former semi-sync replica"), ackers_record::retire)
        .then_with_all(ackers_record::retire_if_safe),
    Rule::always(
        Pacing::record("look for an unknown semi-sync replica").backoff(500, 30_000),
        ackers_record::uncounted_clients,
    ),
    Rule::always(
        Pacing::record("list the replicas after a new connection").once(),
        duplicates::new_connections,
    ),
    Rule::always(
        Pacing { recheck_ms: 1_000, ..Pacing::record("look for a server with a member's identity") },
        duplicates::suspect,
    )
    .then(duplicates::record),
    Rule::always(Pacing::record("record commits that may lack an acknowledgement"), exposure::record)
        .also_in_rollback(),
    // Ackers that cannot be reached.
    Rule::always(Pacing::record("retire a semi-sync replica that has stopped"), retirement::stopped)
        .then_with_all(retirement::retire_stopped),
    Rule::repairs(
        Pacing { recheck_ms: 1_000, ..Pacing::record("retire a silent semi-sync replica") },
        retirement::silent,
    )
    .then_with_all(retirement::retire_silent),
    Rule::always(Pacing::record("end the retirement of a replica"), retirement::returned),
    Rule::always(
        Pacing::record("count a forgotten replica that stays connected")
            .after(retirement::DEAD_CONNECTION_MS),
        retirement::forgotten,
    ),
    // Transactions that the primary has lost. Their loss holds up a rollback, and a second crash would erase the evidence.
    Rule::always(Pacing::record("record the primary's lost transactions"), history_losses::shrunk)
        .also_in_rollback(),
    Rule::always(
        Pacing { recheck_ms: u64::MAX, ..Pacing::record("check the binlog of a restarted primary") },
        history_losses::restarted,
    )
    .then(history_losses::compare_binlog_start)
    .also_in_rollback(),
    Rule::always(
        Pacing::record("compare the primary with a replica that is ahead"),
        history_losses::replica_ahead,
    )
    .then(history_losses::record_if_ahead),
    Rule::always(
        Pacing::record("record which replicas hold lost transactions"),
        history_losses::changed_holders,
    ),
    Rule::always(
        Pacing::record("record the binlog of a server with a lazy redo log"),
        lazy_redo::unknown_binlog,
    )
    .then(lazy_redo::record_binlog),
    Rule::always(Pacing::record("record a server's first synced binlog"), synced_binlogs::unknown)
        .then(synced_binlogs::record),
    // The wait lets a replica connect, which may then show that it has fetched its lost transactions again.
    Rule::always(
        Pacing::record("look for a crash with a lazy redo log").after(GRACE_MS).backoff(1_000, 5_000),
        lazy_redo::restarted,
    ),
    // Servers whose data was replaced.
    Rule::always(Pacing::record("record what the servers' data looks like"), replacements::record),
    Rule::always(Pacing::record("quarantine a server whose data was replaced"), replacements::quarantine),
    // What a failover must know about differences between the replicas and the primary.
    Rule::always(Pacing::record("record the writes of earlier primaries"), divergence::shared),
    Rule::always(Pacing::record("record what the primary cannot send"), divergence::unsent),
    Rule::always(
        Pacing {
            report: Report::Warning,
            ..Pacing::record("examine errant transactions").backoff(200, 30_000)
        },
        divergence::errant,
    )
    .then(divergence::record_examination)
    .also_in_rollback(),
    // Servers that a recovery left behind or fenced.
    Rule::always(Pacing::record("record the replication that operators have stopped"), stopped::record),
    Rule::always(
        Pacing {
            report: Report::Warning,
            ..Pacing::record("keep applications from a former primary's XA transactions")
        },
        prepared_xa::find,
    )
    .then(prepared_xa::decide),
    Rule::always(Pacing::record("order a replica to follow the new primary"), repairs::left_behind),
    Rule::always(
        Pacing { report: Report::Warning, ..Pacing::repair("rejoin a server").backoff(2_000, 8_000) },
        repairs::rejoin,
    ),
    Rule::repairs(
        // The wait lets a history loss of the returned primary be recorded first.
        Pacing::repair("start a receiver that a recovery left stopped").after(GRACE_MS),
        repairs::stopped_by_recovery,
    ),
    Rule::repairs(
        Pacing::repair("start a receiver that is out of retries").after(GRACE_MS).backoff(2_000, 8_000),
        dead_connections::out_of_retries,
    ),
    // The pauses keep growing, because a damaged binlog stops the receiver at the same place again.
    Rule::repairs(
        Pacing::repair("pass the torn end of a binlog").after(GRACE_MS).backoff(15_000, u64::MAX),
        dead_connections::torn,
    ),
    Rule::repairs(
        Pacing::repair("finish the restart of a receiver").after(GRACE_MS).backoff(2_000, 8_000),
        dead_connections::half_restarted,
    ),
    Rule::repairs(
        Pacing::repair("renew a replica's denied password").after(GRACE_MS).backoff(2_000, 60_000),
        dead_connections::denied,
    ),
    // Replicas that are back.
    Rule::restarts(
        Pacing::repair("start replication after a restart").backoff(2_000, 8_000),
        dead_connections::stopped_by_restart,
    ),
    Rule::restarts(
        Pacing {
            report: Report::Warning,
            ..Pacing::repair("wake a receiver that waits to retry").backoff(1_000, 15_000)
        },
        dead_connections::sleeping,
    ),
    // The pauses keep growing, because a very large event looks the same until it has arrived.
    Rule::restarts(
        Pacing {
            report: Report::Warning,
            restarts_receiver: true,
            ..Pacing::repair("restart a receiver that commits wait for").backoff(5_000, u64::MAX)
        },
        dead_connections::awaited,
    ),
    // The pauses leave time for an attempt that is only slow, as with a silent name server.
    Rule::restarts(
        Pacing {
            report: Report::Warning,
            ..Pacing::repair("end an attempt to connect that hangs").after(2_000).backoff(12_000, 60_000)
        },
        dead_connections::hanging,
    ),
    Rule::restarts(
        Pacing::repair("make room for a semi-sync replica").backoff(500, 8_000),
        connection_limit::raise,
    ),
    Rule::always(Pacing::repair("restore max_connections").after(2_000), connection_limit::restore),
    // Failures that a majority of the nodes must see.
    Rule::repairs(Pacing::repair("move the replicas of a dead source"), repairs::dead_source)
        .then(repairs::move_replicas),
    Rule::repairs(
        Pacing::repair("adjust the number of semi-sync replicas").after(GRACE_MS),
        repairs::acker_count,
    )
    .then(repairs::adjust_ackers),
    Rule::repairs(Pacing::repair("make the primary writable").after(GRACE_MS), returned_primary::read_only)
        .then_with_all(returned_primary::reopen),
    Rule::repairs(
        Pacing::repair("give the primary its replicas back").after(10_000),
        returned_primary::awaits_replicas,
    ),
    Rule::repairs(Pacing::repair("resume a promotion that has failed"), repairs::resume_promotion),
    Rule::repairs(
        Pacing::repair("replace a primary that has lost transactions").backoff(2_000, 15_000),
        returned_primary::replace,
    ),
    // Differences from the desired state.
    Rule::always(Pacing::record("adopt the observed settings").after(GRACE_MS), semi_sync::adopt),
    Rule::restarts(Pacing::repair("restore semi-sync on the primary"), semi_sync::source_side),
    Rule::restarts(Pacing::repair("restore semi-sync on replicas"), semi_sync::replica_side),
    // A running `drain` or `return` changes the replica side itself, and must have time for that.
    Rule::repairs(
        Pacing::repair("release a drained semi-sync replica").after(10_000),
        semi_sync::drained_ackers,
    ),
    Rule::restarts(
        Pacing::repair("disable the source side of semi-sync on a replica"),
        semi_sync::source_side_on_replica,
    ),
    Rule::restarts(
        Pacing::repair("release waiting commits").after(500).backoff(1_000, 30_000),
        semi_sync::waiting_commits,
    ),
    Rule::repairs(Pacing::repair("keep the primary read-only"), primary::keep_read_only),
    Rule::repairs(Pacing::repair("restore the co-primary pair"), repairs::pair),
    Rule::repairs(Pacing::repair("persist the settings for the next start"), starts::persist),
    // Other repairs.
    Rule::repairs(
        // InnoDB refreshes its list of transactions only after it has not been read for 100 ms.
        Pacing {
            recheck_ms: 110,
            ..Pacing::record("fence a primary that is shutting down").backoff(2_000, 8_000)
        },
        stopping_primary::find,
    )
    .then_with_all(stopping_primary::fence),
    Rule::repairs(
        Pacing::record("list the replicas of a silent replica's source").backoff(5_000, 15_000),
        dead_connections::suspect,
    ),
    Rule::repairs(
        Pacing {
            recheck_ms: 15_000,
            restarts_receiver: true,
            ..Pacing::repair("reconnect a replica").backoff(15_000, 60_000)
        },
        dead_connections::find,
    )
    .then(dead_connections::confirm),
    Rule::repairs(
        Pacing::repair("restart a replica of a binlog server").backoff(15_000, 60_000),
        repairs::starved,
    ),
    Rule::always(
        Pacing { report: Report::Info, ..Pacing::repair("switch over to the preferred server") },
        repairs::second_step,
    ),
    // The records of the primary and the members.
    Rule::always(Pacing::record("record the primary's run"), primary::record_run),
    Rule::always(Pacing::record("record how servers start"), starts::record),
    Rule::always(Pacing::record("record the state of the replicas"), replica_records::changed)
        .also_in_rollback(),
    // Replicas that go down just before their primary still show whether it was restored from a backup.
    Rule::always(
        Pacing::record("record a replica that has fallen behind").after(10_000),
        replica_records::fallen_behind,
    ),
    Rule::always(Pacing::record("adopt a primary"), primary::adopt),
    // After this long, all facts behind the finding were read since it first appeared.
    Rule::always(
        Pacing::record("follow a primary that was changed by hand").after(FRESH_MS),
        primary::follow,
    ),
    Rule::always(
        Pacing::record("follow a primary that replaced an unreachable one by hand").after(FRESH_MS),
        primary::follow_replacement,
    ),
    Rule::always(Pacing::record("report an unclear primary").after(FRESH_MS).once(), primary::unclear),
    Rule::always(Pacing::record("record changed members"), members::changed),
    Rule::always(Pacing::record("record the options of the channels"), members::channel_options),
    Rule::always(Pacing::record("record a gap in a server's binlogs"), members::binlog_gaps),
    Rule::always(Pacing::record("record replicas without a source").after(2_000), members::detached),
    Rule::always(Pacing::record("recognise a server").backoff(60_000, 60_000), members::other_identity)
        .then(members::recognise),
    Rule::always(
        Pacing { max_concurrent: 4, ..Pacing::record("adopt a listed replica").backoff(60_000, 60_000) },
        members::listed,
    )
    .then(members::adopt),
    Rule::always(Pacing::record("ask servers for their datacenter"), members::datacenters)
        .then(members::record_datacenters),
    Rule::always(
        Pacing {
            report: Report::Alert,
            ..Pacing::record("give the cluster an alias").backoff(2_000, 60_000)
        },
        aliases::unnamed_cluster,
    )
    .then(aliases::name_cluster),
    Rule::always(
        Pacing {
            max_concurrent: 4,
            report: Report::Warning,
            ..Pacing::record("ask a server for its alias").backoff(2_000, 60_000)
        },
        aliases::servers,
    )
    .then(aliases::tag_server),
    // Housekeeping on the servers.
    Rule::always(Pacing::record("kill the sessions of earlier leaders").once(), housekeeping::stale_sessions),
    Rule::always(Pacing::record("enable the scheduled events"), housekeeping::events)
        .then(housekeeping::events_of_old_primary),
    Rule::always(Pacing::record("remove the primary's leftover channel"), housekeeping::leftover_channel),
    Rule::always(
        Pacing::record("write the ownership marker").backoff(30_000, 30_000),
        housekeeping::unmarked,
    ),
    // The rule waits, because the write of this group's own marker may not be visible yet.
    Rule::always(Pacing::record("yield to another group").after(5_000), housekeeping::foreign_marker)
        .then(housekeeping::yield_cluster),
    Rule::always(
        Pacing::record("leave the cluster to its replication group"),
        housekeeping::replication_group,
    ),
    Rule::always(
        Pacing::record("write a Pseudo-GTID marker").backoff(1_000, 5_000),
        housekeeping::pseudo_gtid,
    ),
    WRITE_PROBE,
];

pub(super) const GROUP_RULES: &[GroupRule] = &[
    GroupRule {
        pacing: Pacing { recheck_ms: 200, ..Pacing::record("raise the feature level").backoff(100, 2_000) },
        find: group::old_level,
        resume: Some(group::raise_level),
    },
    GroupRule { pacing: Pacing::record("give the group an id"), find: group::no_id, resume: None },
    GroupRule { pacing: Pacing::record("let expiries take effect"), find: group::expiry, resume: None },
    GroupRule {
        pacing: Pacing::record("report a datacenter's reachability").after(3_000),
        find: group::datacenters,
        resume: Some(group::confirm_outage),
    },
];
