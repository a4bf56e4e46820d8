//! Problems with the replication threads and the lag of a reachable replica.

use super::{
    MemberRow,
    server::{ServerView, format_duration},
};
use crate::analysis::{
    Class, Code, Repair, Severity,
    receiver::STALLED_AFTER_MS,
    replica_evidence::{is_at_torn_binlog, is_connection_error, is_source_unavailable},
};
use quorate_model::facts::{Channel, Receiver};

pub(super) const ROWS: &[MemberRow] = &[
    MemberRow {
        code: Code::BrokenReplica,
        class: Class::None,
        severity: Severity::Warning,
        repair: Repair::Nothing,
        describes: "a replica's IO or SQL thread stopped with an error",
        applies: |s| !s.recovery_runs && !errors(s).is_empty(),
        says: |s| format!("{} is not replicating: {}", s.title(), errors(s).join("; ")),
    },
    // A thread that stopped without an error was stopped on purpose. Errors are covered by `BrokenReplica`.
    MemberRow {
        code: Code::StoppedReplica,
        class: Class::None,
        severity: Severity::Warning,
        repair: Repair::Nothing,
        describes: "a replica's IO or SQL thread is stopped, or it has no source",
        applies: |s| !s.recovery_runs && errors(s).is_empty() && stopped(s).is_some(),
        says: |s| format!("{} is not replicating: {}", s.title(), stopped(s).unwrap_or_default()),
    },
    MemberRow {
        code: Code::LaggingReplica,
        class: Class::None,
        severity: Severity::Warning,
        repair: Repair::Nothing,
        describes: "a replica lags by more than policy `lag_s`, not counting its configured delay",
        applies: |s| lag(s).is_some(),
        says: |s| {
            let (behind_s, delay_s) = lag(s).unwrap_or_default();
            let delay = match delay_s {
                0 => String::new(),
                delay_s => format!(", of which {} is configured delay", format_duration(delay_s * 1_000)),
            };
            format!("{} is {} behind{delay}", s.title(), format_duration(behind_s * 1_000))
        },
    },
    // If the source does not respond, the problem is reported for the source.
    MemberRow {
        code: Code::StalledReplica,
        class: Class::None,
        severity: Severity::Warning,
        repair: Repair::Nothing,
        describes: "a replica reports no error, but gets no new writes",
        applies: is_stalled,
        says: |s| {
            let (replica, time) = (s.title(), format_duration(s.receiver_silent_ms.unwrap_or(0)));
            match is_connecting(s) {
                true => format!(
                    "{replica} has been connecting to its source for {time}: check the network between them"
                ),
                false => format!(
                    "{replica} reports a running IO thread, but has received nothing for {time}: check its relay log disk, \
                     relay_log_space_limit and the network to its source"
                ),
            }
        },
    },
];

fn is_stalled(s: &ServerView<'_>) -> bool {
    // An operation that restarts the IO thread waits for the same connection.
    let is_being_changed = if is_connecting(s) { s.primary_may_change } else { s.recovery_runs };
    let is_replica = !s.is_primary && !is_being_changed && s.source.is_some();
    is_replica && s.source_answers && s.receiver_silent_ms >= Some(STALLED_AFTER_MS)
}

fn is_connecting(s: &ServerView<'_>) -> bool {
    s.channel.is_some_and(|channel| channel.receiver == Receiver::Connecting)
}

/// Returns whether the server has one of the problems `BrokenReplica`, `StoppedReplica` and `StalledReplica`.
pub(super) fn is_halted(s: &ServerView<'_>) -> bool {
    !s.recovery_runs && (!errors(s).is_empty() || stopped(s).is_some() || is_stalled(s))
}

/// Returns the errors of the replication threads. A connection error is omitted if the source is unreachable,
/// because that is reported for the source.
fn errors(s: &ServerView<'_>) -> Vec<String> {
    let Some(channel) = s.channel else { return Vec::new() };
    let receiver = channel.receiver_error.as_ref().filter(|(number, _)| {
        channel.receiver != Receiver::Running && (s.source_answers || !is_source_unavailable(*number))
    });
    let applier = channel.applier_error.as_ref().filter(|_| !channel.applier_running);
    let describe = |thread: &str, (number, text): &(u32, String)| {
        let class = error_cause(*number)
            .filter(|_| !is_at_torn_binlog(channel))
            .map(|class| format!("{class}: "))
            .unwrap_or_default();
        format!("{class}{thread} error {number}: {text}")
    };
    let receiver = receiver.map(|error| describe("IO thread", error));
    receiver.into_iter().chain(applier.map(|error| describe("SQL thread", error))).collect()
}

/// Returns the likely cause of a replication error, if it is known.
fn error_cause(number: u32) -> Option<&'static str> {
    Some(match number {
        1045 | 1130 | 1524 | 1698 | 3118 | 3159 | 4151 => "its source rejects the login",
        1236 | 13114 => "its source no longer has the binlogs that it needs",
        1032 | 1062 | 1451 | 1452 => "its data differs from the source's",
        1049 | 1050 | 1051 | 1054 | 1060 | 1061 | 1091 => "its schema differs from the source's",
        1146 => "its schema differs from the source's, or a restart has cost it a temporary table",
        1594 | 13121 => "its relay log is damaged",
        1950 => "transactions were written directly on it",
        1205 | 1213 => "lock wait timeout or deadlock",
        1021 | 1114 | 1037 | 1038 => "it is out of disk space or memory",
        _ if is_connection_error(number) => "it cannot connect to its source",
        _ => return None,
    })
}

/// Describes what is stopped on a server that should replicate. Members that are out of service or have a
/// rejoin task are covered by other rows.
fn stopped(s: &ServerView<'_>) -> Option<String> {
    let in_service = s.member.is_in_service() && s.task.is_none();
    let expected = !s.is_primary && in_service && s.cluster.primary.is_some();
    let facts = s.facts.filter(|_| expected)?;
    let Some(channel) = s.channel else {
        let no_source = "it has no source configured".to_owned();
        return facts.channels.is_empty().then_some(no_source);
    };
    let receiver = (channel.receiver == Receiver::Stopped).then_some("its IO thread");
    let applier = (!channel.applier_running).then_some("its SQL thread");
    match (receiver, applier) {
        (Some(_), Some(_)) => Some("its IO and SQL threads are stopped".into()),
        (Some(thread), None) | (None, Some(thread)) => Some(format!("{thread} is stopped")),
        (None, None) => None,
    }
}

/// Returns the lag and the configured delay in seconds, if the lag exceeds what policy allows.
fn lag(s: &ServerView<'_>) -> Option<(u64, u64)> {
    let runs = |channel: &&Channel| channel.applier_running && !s.is_primary;
    let channel = s.channel.filter(runs)?;
    let behind_s = channel.lag_s?;
    (behind_s.saturating_sub(channel.delay_s) > s.policy.lag_s).then_some((behind_s, channel.delay_s))
}
