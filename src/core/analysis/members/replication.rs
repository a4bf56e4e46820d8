//! Whether a replica that answers receives and applies, and how far behind it is.

use super::{
    MemberRow,
    server::{Server, span},
};
use crate::{
    core::{
        analysis::{Class, Code, Repair, Severity, replica_sign::is_connection_error},
        structure::MemberState,
    },
    model::facts::{Channel, Receiver},
};

const TOO_MANY_CONNECTIONS: u32 = 1040;
/// A receiver that is silent for less than this may only be behind a busy source or network, milliseconds.
const STALLED_AFTER_MS: u64 = 5_000;

pub(super) const ROWS: &[MemberRow] = &[
    MemberRow {
        code: Code::BrokenReplica,
        class: Class::None,
        severity: Severity::Warning,
        repair: Repair::Nothing,
        describes: "receiver or applier of a replica stopped with an error",
        applies: |s| !s.recovery_runs && !errors(s).is_empty(),
        says: |s| format!("{} does not replicate: {}", s.title(), errors(s).join("; ")),
    },
    // Stopped without an error: somebody did it. One whose thread broke is told of above.
    MemberRow {
        code: Code::StoppedReplica,
        class: Class::None,
        severity: Severity::Warning,
        repair: Repair::Nothing,
        describes: "receiver or applier of a replica is stopped, or it follows nobody",
        applies: |s| !s.recovery_runs && errors(s).is_empty() && stopped(s).is_some(),
        says: |s| format!("{} does not replicate: {}", s.title(), stopped(s).unwrap_or_default()),
    },
    MemberRow {
        code: Code::LaggingReplica,
        class: Class::None,
        severity: Severity::Warning,
        repair: Repair::Nothing,
        describes: "a replica is further behind than policy `lag_s` allows, a delay on purpose not counted",
        applies: |s| lag(s).is_some(),
        says: |s| {
            let (behind_s, delay_s) = lag(s).unwrap_or_default();
            let delay = match delay_s {
                0 => String::new(),
                delay_s => format!(", {} of it on purpose", span(delay_s * 1_000)),
            };
            format!("{} is {} behind{delay}", s.title(), span(behind_s * 1_000))
        },
    },
    // If the source does not answer, the silence is the source's problem.
    MemberRow {
        code: Code::StalledReplica,
        class: Class::None,
        severity: Severity::Warning,
        repair: Repair::Nothing,
        describes: "a replica reports that replication runs, but receives nothing from a source that answers",
        applies: |s| {
            let is_replica = !s.is_primary && !s.recovery_runs && s.source.is_some();
            is_replica && s.source_answers && s.receiver_silent_ms >= Some(STALLED_AFTER_MS)
        },
        says: |s| {
            format!(
                "{} reports a running IO thread, but has received nothing for {}: check its relay log disk, \
                 relay_log_space_limit and the network to its source",
                s.title(),
                span(s.receiver_silent_ms.unwrap_or(0))
            )
        },
    },
];

/// The errors of its threads. That it cannot reach a source that answers nobody is that source's problem.
fn errors(s: &Server<'_>) -> Vec<String> {
    let Some(channel) = s.channel else { return Vec::new() };
    let receiver = channel.receiver_error.as_ref().filter(|(number, _)| {
        let of_source = is_connection_error(*number) || *number == TOO_MANY_CONNECTIONS;
        channel.receiver != Receiver::Running && (s.source_answers || !of_source)
    });
    let applier = channel.applier_error.as_ref().filter(|_| !channel.applier_running);
    let one = |part: &str, (number, text): &(u32, String)| {
        let class = class(*number).map(|class| format!("{class}: ")).unwrap_or_default();
        format!("{class}{part} error {number}: {text}")
    };
    let receiver = receiver.map(|error| one("receiver", error));
    receiver.into_iter().chain(applier.map(|error| one("applier", error))).collect()
}

/// What kind of trouble an error is, where that is known: each asks for something else.
fn class(number: u32) -> Option<&'static str> {
    Some(match number {
        1045 | 1130 | 1698 | 3118 | 3159 | 4151 => "its source refuses it",
        1236 | 13114 => "its source no longer has what it needs",
        1032 | 1062 | 1451 | 1452 => "its data differ from the source's",
        1049 | 1050 | 1051 | 1054 | 1060 | 1061 | 1091 | 1146 => "its tables differ from the source's",
        1950 => "it has written transactions of its own",
        1205 | 1213 => "a lock held it up for too long",
        1021 | 1114 | 1037 | 1038 => "it has no room left",
        _ if is_connection_error(number) => "it cannot connect to its source",
        _ => return None,
    })
}

/// What is stopped of one that should replicate. Members set aside, and those a standing order is about, stand still for a
/// reason that has its own row.
fn stopped(s: &Server<'_>) -> Option<String> {
    let in_service = s.member.state == MemberState::Normal && s.order.is_none();
    let expected = !s.is_primary && in_service && s.cluster.primary.is_some();
    let facts = s.facts.filter(|_| expected)?;
    let Some(channel) = s.channel else {
        let nobody = "it replicates from nobody".to_owned();
        return facts.channels.is_empty().then_some(nobody);
    };
    let receiver = (channel.receiver == Receiver::Stopped).then_some("its receiver");
    let applier = (!channel.applier_running).then_some("its applier");
    match (receiver, applier) {
        (Some(_), Some(_)) => Some("its receiver and its applier are stopped".into()),
        (Some(one), None) | (None, Some(one)) => Some(format!("{one} is stopped")),
        (None, None) => None,
    }
}

/// Seconds behind and configured delay, where that is too much.
fn lag(s: &Server<'_>) -> Option<(u64, u64)> {
    let runs = |channel: &&Channel| channel.applier_running && !s.is_primary;
    let channel = s.channel.filter(runs)?;
    let behind_s = channel.lag_s?;
    (behind_s.saturating_sub(channel.delay_s) > s.policy.lag_s).then_some((behind_s, channel.delay_s))
}
