//! Checks the server settings that determine how soon a failure is detected and which data survives it.

use super::advice::{Advice, SHORT_HEARTBEAT};
use crate::{
    analysis::{checks::Issues, members::server::ServerView},
    structure::{Durability, boot_settings::TIMEOUT_MAX_MS, starts::has_lazy_redo},
};
use quorate_model::{access::Access, server::Flavor};

/// The longest recommended heartbeat period. A replica notices an unresponsive source within two periods.
const HEARTBEAT_MAX_MS: u64 = 1_000;
/// The longest recommended network timeout, which is the servers' default.
const NET_TIMEOUT_MAX_S: u64 = 60;
/// The longest recommended network timeout on a server whose connecting IO thread cannot be stopped earlier.
const UNSTOPPABLE_NET_TIMEOUT_MAX_S: u64 = 3;
/// The largest accepted clock difference. A larger one makes records and logs hard to correlate.
const CLOCK_MAX_MS: u64 = 2_000;

fn single_issue(what: impl Into<String>, fix: impl Into<String>) -> Issues {
    vec![(what.into(), fix.into())]
}

pub(super) fn heartbeat(server: &ServerView<'_>) -> Issues {
    let Some(channel) = server.channel else { return Vec::new() };
    // MySQL 5.7 shows heartbeats only in performance_schema.
    let are_hidden = server.access.is_some_and(|access| {
        access.is_before_mysql_8() && access.setting("performance_schema") == Some("OFF")
    });
    if are_hidden {
        return single_issue(
            "performance_schema is off and hides its heartbeats, so it cannot quickly confirm whether an \
             unresponsive primary is alive",
            "set performance_schema=ON in my.cnf, then restart the server",
        );
    }
    let Some(period_ms) = channel.heartbeat_period_ms.filter(|ms| *ms == 0 || *ms > HEARTBEAT_MAX_MS) else {
        return Vec::new();
    };
    let fix = Advice::of(server).change_receiver(&channel.name, SHORT_HEARTBEAT);
    let heartbeat = match period_ms {
        0 => "replication heartbeats are off".to_owned(),
        ms => format!("its heartbeat period is {} s", ms as f64 / 1000.0),
    };
    single_issue(
        format!("{heartbeat}, so it cannot quickly confirm whether an unresponsive primary is alive"),
        fix,
    )
}

pub(super) fn timeouts(server: &ServerView<'_>) -> Issues {
    let Some(access) = server.access else { return Vec::new() };
    let seconds = access.setting("replica_net_timeout").and_then(|seconds| seconds.parse().ok());
    let is_unstoppable = access.version.waits_for_connection_attempts(server.member.identity.flavor);
    match seconds.and_then(|seconds| long_net_timeout(seconds, is_unstoppable)) {
        Some((what, limit)) => single_issue(what, Advice::of(server).set("replica_net_timeout", limit)),
        None => Vec::new(),
    }
}

/// Returns the consequence of a network timeout that is too long, and the recommended value.
fn long_net_timeout(seconds: u64, is_unstoppable: bool) -> Option<(String, u64)> {
    let (what, limit) = match is_unstoppable {
        true => (
            format!(
                "its IO thread cannot be stopped for up to {seconds} s while it reconnects to a silent source, which \
                 delays a failover. Shorten the timeout once its heartbeat period is at most a second"
            ),
            UNSTOPPABLE_NET_TIMEOUT_MAX_S,
        ),
        false => (format!("its IO thread needs {seconds} s to notice a dead connection"), NET_TIMEOUT_MAX_S),
    };
    (seconds > limit).then_some((what, limit))
}

pub(super) fn durability(server: &ServerView<'_>) -> Issues {
    let mut found = flush_settings(server);
    if let (true, Durability::Unprotected { why }) = (server.is_primary, &server.cluster.durability) {
        let is_off = server.facts.is_some_and(|facts| facts.semi_sync.source_enabled != Some(true));
        let enable = format!("quorate semi-sync on {}", server.cluster.name());
        let advice = Advice::of(server);
        let timeout = format!("{}={TIMEOUT_MAX_MS}", advice.variable("rpl_semi_sync_source_timeout"));
        let wait = format!("{}=ON", advice.variable("rpl_semi_sync_source_wait_no_replica"));
        let fix = match server.member.identity.flavor {
            _ if is_off => enable,
            Flavor::MySql if advice.can_persist() => format!("SET PERSIST {timeout}, PERSIST {wait}"),
            Flavor::MySql => format!("SET GLOBAL {timeout}, GLOBAL {wait}; and the same in my.cnf"),
            Flavor::MariaDb => format!("SET GLOBAL {timeout}; and the same in my.cnf"),
        };
        found.push((format!("semi-sync does not protect acknowledged writes: {why}"), fix));
    }
    found
}

fn flush_settings(server: &ServerView<'_>) -> Issues {
    let Some((sync_binlog, flush)) = server.facts.and_then(|facts| facts.durability) else {
        return Vec::new();
    };
    let mut found = Vec::new();
    if sync_binlog != 1 {
        let what =
            format!("sync_binlog is {sync_binlog}, so a power failure may lose acknowledged transactions");
        found.push((what, Advice::of(server).set("sync_binlog", 1)));
    }
    if flush != 1 {
        let what = format!(
            "innodb_flush_log_at_trx_commit is {flush}, so a power failure may lose acknowledged \
             transactions{}",
            if has_lazy_redo((sync_binlog, flush)) {
                ". After any crash it stays out of service until it is reseeded"
            } else {
                ""
            }
        );
        found.push((what, Advice::of(server).set("innodb_flush_log_at_trx_commit", 1)));
    }
    found
}

pub(super) fn filters(server: &ServerView<'_>) -> Issues {
    match server.channel.is_some_and(|channel| channel.filtered) {
        true => single_issue(
            "it has replication filters, so as a primary it would lack the filtered data",
            format!(
                "remove replicate_* from my.cnf and restart the server, or exclude it from promotion: quorate promotion-rule {} must-not",
                server.member.address
            ),
        ),
        false => Vec::new(),
    }
}

pub(super) fn logging(server: &ServerView<'_>) -> Issues {
    let Some(facts) = server.facts else { return Vec::new() };
    let updates = Advice::of(server).variable("log_replica_updates");
    let in_file = |line: &str| format!("set {line} in my.cnf, then restart the server");
    let mut found = Vec::new();
    if server.access.and_then(|access| access.setting("gtid_strict_mode")) == Some("OFF") {
        let what =
            "gtid_strict_mode is off, so a transaction written on a replica would go unnoticed".to_owned();
        found.push((what, Advice::of(server).set("gtid_strict_mode", "ON")));
    }
    if !facts.log_bin {
        found.push(("the binary log is off, so it cannot be a source".to_owned(), in_file("log_bin=binlog")));
    }
    if !facts.log_replica_updates {
        let what = "it does not log replicated transactions, so it cannot be a source".to_owned();
        found.push((what, in_file(&format!("{updates}=ON"))));
    }
    if let Some(inventory) = facts.routine.as_ref().filter(|inventory| !inventory.unlogged.is_empty()) {
        let what = format!(
            "its binary log excludes databases ({}), which its replicas would lack",
            inventory.unlogged
        );
        found.push((
            what,
            "remove binlog_do_db and binlog_ignore_db from my.cnf, then restart the server".to_owned(),
        ));
    }
    if server.policy.failover_by_position && server.channel.is_some_and(|channel| !channel.by_gtid) {
        let has_system_users =
            |access: &&Access| access.flavor == Flavor::MySql && access.version.at_least((8, 0, 16));
        if let Some(access) = server.access.filter(has_system_users)
            && access.grants.as_ref().is_some_and(|grants| !grants.has("SYSTEM_USER"))
        {
            let what = "a failover waits 60 s if it has received only a part of a transaction";
            found.push((what.to_owned(), format!("GRANT SYSTEM_USER ON *.* TO {}", access.account)));
        }
    }
    if !facts.gtid_on && !server.policy.failover_by_position {
        found.push((
            "gtid_mode is not ON".to_owned(),
            in_file("gtid_mode=ON and enforce_gtid_consistency=ON"),
        ));
    }
    found
}

pub(super) fn clock(server: &ServerView<'_>) -> Issues {
    let offset_ms =
        server.access.and_then(|access| access.clock_off_ms).filter(|ms| ms.unsigned_abs() > CLOCK_MAX_MS);
    let Some(offset_ms) = offset_ms else { return Vec::new() };
    let side = if offset_ms > 0 { "ahead of" } else { "behind" };
    let what = format!("its clock is {:.1} s {side} this node's", offset_ms.unsigned_abs() as f64 / 1000.0);
    single_issue(what, "synchronize the clocks of both machines with chrony or ntpd")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_network_timeout_is_too_long_only_if_it_can_block_a_stop() {
        let recommended =
            |seconds, is_unstoppable| long_net_timeout(seconds, is_unstoppable).map(|(_, limit)| limit);
        assert_eq!([recommended(60, false), recommended(3_600, false)], [None, Some(60)]);
        assert_eq!([recommended(60, true), recommended(3, true)], [Some(3), None]);
    }
}
