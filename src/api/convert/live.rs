//! Converts a server's latest facts to a protobuf message.

use quorate_model::facts::{Channel, Receiver, ServerFacts};
use quorate_proto::v1 as pb;

pub(super) fn live(
    facts: &ServerFacts,
    channel: Option<&Channel>,
    age_ms: u64,
    fresh: bool,
    gtid_ahead: String,
) -> pb::Live {
    let error = |e: Option<&(u32, String)>| e.map(|(n, text)| format!("{n}: {text}")).unwrap_or_default();
    pb::Live {
        age_ms,
        fresh,
        read_only: facts.read_only,
        super_read_only: facts.super_read_only,
        offline_mode: facts.offline_mode,
        writable: facts.writable(),
        lag_s: channel.and_then(|c| c.lag_s),
        receiver: channel.map(|c| receiver_name(c.receiver).to_owned()).unwrap_or_default(),
        receiver_error: error(channel.and_then(|c| c.receiver_error.as_ref())),
        applier_running: channel.map(|c| c.applier_running),
        applier_error: error(channel.and_then(|c| c.applier_error.as_ref())),
        gtid_executed: facts.executed.to_string(),
        gtid_ahead,
        gtid_on: facts.gtid_on,
        by_gtid: channel.is_some_and(|c| c.by_gtid),
        log_bin: facts.log_bin,
        log_replica_updates: facts.log_replica_updates,
        binlog_format: facts.binlog_format.clone().unwrap_or_default(),
        semi_sync_source: facts.semi_sync.source_status.or(facts.semi_sync.source_enabled),
        semi_sync_replica: facts.semi_sync.replica_status.or(facts.semi_sync.replica_enabled),
        connections: facts.connections.map(|(now, _)| now),
        max_connections: facts.connections.map(|(_, max)| max),
        sync_binlog: facts.durability.map(|(sync, _)| sync),
        flush_log_at_trx_commit: facts.durability.map(|(_, flush)| flush),
        filtered: facts.channels.iter().any(|c| c.filtered),
        dump_clients: Vec::new(),
        uptime_s: facts.uptime_s,
        gtid_purged: facts.purged.as_ref().map(ToString::to_string).unwrap_or_default(),
        delay_s: channel.map(|c| c.delay_s).unwrap_or_default(),
        received_up_to: position(channel.map(|c| &c.read_position)),
        applied_up_to: position(channel.map(|c| &c.executed_position)),
        semi_sync_acks: facts.semi_sync.source_wait_for,
        semi_sync_clients: facts.semi_sync.source_clients,
        semi_sync_timeout_ms: facts.semi_sync.source_timeout_ms,
        lag_by: channel.map(|c| c.lag_by.name().to_owned()).unwrap_or_default(),
        lag_by_why: channel.map(|c| c.lag_by.fallback_reason().to_owned()).unwrap_or_default(),
    }
}

fn position(at: Option<&(String, u64)>) -> String {
    at.filter(|(binlog, _)| !binlog.is_empty())
        .map(|(binlog, at)| format!("{binlog}:{at}"))
        .unwrap_or_default()
}

fn receiver_name(receiver: Receiver) -> &'static str {
    match receiver {
        Receiver::Running => "running",
        Receiver::Connecting => "connecting",
        Receiver::Stopped => "stopped",
    }
}
