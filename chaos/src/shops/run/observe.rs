//! Takes a snapshot: reads every server as root, and asks Quorate for its status and events.

use super::{Run, extra};
use crate::{
    check::evidence::Event,
    flavor::Flavor,
    gather,
    server::Server,
    shops::{
        applications::{FILTERED_TABLE, LOCAL_WRITES_TABLE},
        snapshot::{Channel, Facts, Options, ServerState, Snapshot, Status},
        story::CLUSTER,
    },
    sql::{Db, NamedRow, dialect::ReplicaStatus},
    wall,
};
use anyhow::{Result, ensure};
use futures::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// Writes flow if one was acknowledged this recently.
const RECENT: Duration = Duration::from_millis(1_500);
/// The columns of the replica status that are options, without the prefix `Source_` or `Master_`.
const OPTION_COLUMNS: [&str; 12] = [
    "User",
    "Bind",
    "Connect_Retry",
    "Retry_Count",
    "SSL_Allowed",
    "SQL_Delay",
    "Auto_Position",
    "Using_Gtid",
    "Channel_Name",
    "Connection_name",
    "Replicate_Ignore_Table",
    "Parallel_Mode",
];
/// The options that MySQL 8 shows only in `performance_schema`.
const FURTHER_OPTIONS: &str = "SELECT CHANNEL_NAME, COMPRESSION_ALGORITHM, GTID_ONLY, PRIVILEGE_CHECKS_USER, \
    REQUIRE_ROW_FORMAT FROM performance_schema.replication_connection_configuration \
    JOIN performance_schema.replication_applier_configuration USING (CHANNEL_NAME)";

/// How much a snapshot reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Depth {
    UnderLoad,
    /// Also the tables' checksums and the variables.
    AtRest,
}

impl Run<'_> {
    pub(super) async fn snapshot(&mut self, depth: Depth) -> Snapshot {
        let (status, events) = tokio::join!(self.status(), self.events());
        let servers = self.env.topology.servers.clone();
        let addresses: Vec<String> = servers.iter().map(|server| server.address()).collect();
        let primary =
            status.as_ref().and_then(|it| addresses.iter().position(|a| Some(a) == it.primary.as_ref()));
        let acks = self.env.client.as_ref().map(|client| client.acks()).unwrap_or_default();
        let since = self.last_action.max(Instant::now() - RECENT);
        let is_down: Vec<bool> = servers.iter().map(|server| self.is_down(server)).collect();
        let writes_flow = primary.is_some_and(|at| {
            !is_down[at] && acks.iter().any(|ack| ack.server == at + 1 && ack.sent >= since)
        });
        let pool_writes =
            self.applications.as_ref().and_then(|it| it.last_pool_write()).map(|at| at >= since);
        let required = (!writes_flow && depth == Depth::UnderLoad).then(|| self.required_writes());

        let last_writer = acks.iter().max_by_key(|ack| ack.at).map(|ack| ack.server);
        let reader = Reader { addresses: &addresses, depth, required: required.as_ref(), last_writer };
        let read = async |(server, db): (&std::sync::Arc<Server>, &mut Db)| {
            let is_down = is_down[server.number - 1];
            let facts = if is_down { None } else { reader.facts(server, db).await.ok() };
            ServerState { number: server.number, address: server.address(), is_down, facts }
        };
        let mut states = join_all(servers.iter().zip(&mut self.sessions).map(read)).await;
        if let Some(at) = primary.filter(|at| states[*at].facts.is_some()) {
            // The primary is read again, so that what a replica has just received from it is not errant.
            let of_primary =
                logged_gtids(self.env.topology.flavor, &mut self.sessions[at]).await.ok().flatten();
            let unlogged = self.injected.borrow().logging.get(&(at + 1)).cloned().unwrap_or_default();
            let of_primary = of_primary.map(|logged| format!("{logged},{unlogged}"));
            for facts in states.iter_mut().filter_map(|state| state.facts.as_mut()) {
                let sets = facts.gtids.as_ref().zip(of_primary.as_ref());
                facts.has_errant_gtids = sets.map(|(own, primary)| !is_subset(own, primary));
                facts.has_received_more = of_primary.as_ref().is_some_and(|primary| {
                    facts.channels.iter().any(|it| !is_subset(&it.received_gtids, primary))
                });
                let writer =
                    self.ledger.heartbeat_writer.filter(|writer| !facts.local_writes_of.contains(writer));
                facts.has_only_heartbeats = sets.zip(writer).is_some_and(|((own, primary), writer)| {
                    let heartbeats = format!("{writer}-{}-", servers[writer - 1].server_id());
                    let rest: Vec<&str> =
                        own.split(',').filter(|gtid| !gtid.starts_with(&heartbeats)).collect();
                    !is_subset(own, primary) && is_subset(&rest.join(","), primary)
                });
            }
            for (state, db) in states.iter_mut().zip(&mut self.sessions) {
                let is_diverged =
                    |it: &&mut Facts| it.has_errant_gtids == Some(true) && it.channels.is_empty();
                if let Some((facts, of_primary)) =
                    state.facts.as_mut().filter(is_diverged).zip(of_primary.as_ref())
                {
                    facts.has_only_extra_rows = extra::is_only_rows(db, of_primary).await.unwrap_or(false);
                }
            }
        }
        Snapshot {
            servers: states,
            status,
            events,
            has_quorum: self.has_quorum(),
            writes_flow,
            has_recent_write: acks.iter().any(|ack| ack.sent >= since),
            is_everything_back: !self.is_anything_down() && !self.injected.borrow().has_step_faults(),
            pool_writes,
            last_write_ms: acks.iter().map(|ack| ack.sent).max().map_or(0.0, wall::unix_ms),
            requests: self.ledger.requests.clone(),
        }
    }

    async fn status(&self) -> Option<Status> {
        // Without a leader, the command fails and still prints what the node knows.
        let (_, stdout, _) = self.run_quorate(&["--timeout", "3s", "status", CLUSTER]).await.ok()?;
        let mut status: serde_json::Value = serde_json::from_str(&stdout).ok()?;
        serde_json::from_value(status.pointer_mut("/clusters/0")?.take()).ok()
    }

    async fn events(&self) -> Vec<Event> {
        let args = ["--timeout", "3s", "--stale", "events", "--from", "0", "--limit", "10000"];
        let stdout = self.run_quorate(&args).await.map(|(_, stdout, _)| stdout).unwrap_or_default();
        stdout.lines().filter_map(|line| Event::read(&serde_json::from_str(line).ok()?)).collect()
    }

    /// Returns the ids of the acknowledged writes that no earlier failover has lost.
    fn required_writes(&self) -> BTreeSet<i64> {
        self.acknowledged().iter().map(|ack| ack.id).filter(|id| !self.lost.contains(id)).collect()
    }
}

/// Returns the ids of the clients' rows and DDL statements on a server.
///
/// A full server has one connection left for administrators, which Quorate may need. So this uses an existing session,
/// and gives up on a locked table before that session would time out.
pub async fn held_writes(db: &mut Db) -> Result<BTreeSet<i64>> {
    const LOCK_WAIT_TIMEOUT: &str = "1205";
    let rows = gather::ids_through(db).await?;
    db.exec("SET SESSION lock_wait_timeout=2").await?;
    let (statements, warnings) = (gather::ddl_ids_through(db).await, db.named_rows("SHOW WARNINGS").await?);
    db.exec("SET SESSION lock_wait_timeout=DEFAULT").await?;
    // `information_schema` leaves out a table that stays locked, and only warns.
    ensure!(warnings.iter().all(|it| cell(it, "Code") != LOCK_WAIT_TIMEOUT), "a table is locked");
    Ok(&rows | &statements?)
}

struct Reader<'a> {
    addresses: &'a [String],
    depth: Depth,
    /// The writes to look for.
    required: Option<&'a BTreeSet<i64>>,
    /// The server that acknowledged the last write.
    last_writer: Option<usize>,
}

impl Reader<'_> {
    async fn facts(&self, server: &Server, db: &mut Db) -> Result<Facts> {
        let flavor = server.flavor();
        let wanted = match self.depth {
            Depth::AtRest => "",
            Depth::UnderLoad => {
                " WHERE Variable_name RLIKE '^(binlog_format|log_bin|log_slave_updates|event_scheduler|rpl_semi_sync_.*)$'"
            }
        };
        let rows = db.named_rows(&format!("SHOW GLOBAL VARIABLES{wanted}")).await?;
        let variables: Options =
            rows.iter().map(|row| (cell(row, "Variable_name"), cell(row, "Value"))).collect();
        let is_on = |name: &str| variables.get(name).is_some_and(|value| value == "ON");
        let count =
            variables.iter().find(|(name, _)| name.starts_with("rpl_semi_sync_") && name.ends_with("_count"));
        let waits = is_on("rpl_semi_sync_source_enabled") || is_on("rpl_semi_sync_master_enabled");
        let events =
            db.column("SELECT EVENT_NAME FROM information_schema.EVENTS WHERE STATUS='ENABLED'").await?;
        let origins = db.column(&format!("SELECT server FROM {LOCAL_WRITES_TABLE}")).await?;
        let changed = db.value(&format!("SELECT 1 FROM {FILTERED_TABLE} WHERE n>0")).await?;
        let logs_updates = is_on("log_bin") && is_on("log_slave_updates");
        Ok(Facts {
            is_writable: db.value(flavor.read_only_query()).await?.is_some_and(|value| value == "0"),
            logs_updates,
            logs_only_statements: variables.get("binlog_format").is_some_and(|it| it == "STATEMENT"),
            acks_needed: if waits { count.and_then(|(_, value)| value.parse().ok()).unwrap_or(1) } else { 0 },
            acknowledges: is_on("rpl_semi_sync_replica_enabled") || is_on("rpl_semi_sync_slave_enabled"),
            gtids: gtids(flavor, db).await?,
            has_errant_gtids: None,
            has_only_heartbeats: false,
            has_only_extra_rows: false,
            has_received_more: false,
            channels: self.channels(flavor, db).await?,
            running_events: if is_on("event_scheduler") { events.len() } else { 0 },
            has_filtered_changes: changed.is_some(),
            local_writes_of: origins.iter().filter_map(|number| number.parse().ok()).collect(),
            has_every_write: match self.required {
                Some(required) => match held_writes(db).await {
                    Ok(held) => required.is_subset(&held),
                    // A DDL statement that waits for an acknowledgement locks the table.
                    Err(_) if self.last_writer == Some(server.number) => true,
                    Err(error) => return Err(error),
                },
                None => false,
            },
            checksums: if self.depth == Depth::AtRest { checksums(db).await? } else { BTreeMap::new() },
            variables: match self.depth {
                Depth::AtRest => with_next_start(flavor, variables, db).await,
                Depth::UnderLoad => Options::new(),
            },
        })
    }

    async fn channels(&self, flavor: Flavor, db: &mut Db) -> Result<Vec<Channel>> {
        let further = match flavor {
            // MySQL 5.7 lacks these options.
            Flavor::Mysql => db.named_rows(FURTHER_OPTIONS).await.unwrap_or_default(),
            Flavor::Mariadb => Vec::new(),
        };
        let channel = |row: &NamedRow| {
            let status = ReplicaStatus::read(row);
            let short =
                |name: &str| name.trim_start_matches("Source_").trim_start_matches("Master_").to_owned();
            let shown = row.keys().filter(|name| OPTION_COLUMNS.contains(&short(name).as_str()));
            let mut options: Options = shown.map(|name| (short(name), cell(row, name))).collect();
            for own in further.iter().filter(|it| cell(it, "CHANNEL_NAME") == status.channel) {
                options.extend(
                    own.keys().filter(|it| *it != "CHANNEL_NAME").map(|it| (it.clone(), cell(own, it))),
                );
            }
            Channel {
                source: self.addresses.iter().position(|address| *address == status.source).map(|at| at + 1),
                receiver_runs: status.receiver == "Yes",
                receiver_failed: status.receiver == "No" && cell(row, "Last_IO_Errno") != "0",
                applier_runs: status.applier == "Yes",
                applier_failed: status.applier != "Yes" && cell(row, "Last_SQL_Errno") != "0",
                error: status.error,
                received: (
                    cell(row, "Source_Log_File") + &cell(row, "Master_Log_File"),
                    (cell(row, "Read_Source_Log_Pos") + &cell(row, "Read_Master_Log_Pos"))
                        .parse()
                        .unwrap_or(0),
                ),
                received_gtids: cell(row, "Gtid_IO_Pos"),
                is_delayed: cell(row, "SQL_Delay") != "0",
                ignored_tables: cell(row, "Replicate_Ignore_Table")
                    .split_terminator(',')
                    .map(Into::into)
                    .collect(),
                options,
            }
        };
        Ok(db.named_rows(flavor.replica_status()).await?.iter().map(channel).collect())
    }
}

pub(super) fn cell(row: &NamedRow, name: &str) -> String {
    row.get(name).cloned().flatten().unwrap_or_default()
}

/// Replaces `skip_replica_start`, which says how the server was started, with what is persisted for its next start.
async fn with_next_start(flavor: Flavor, mut variables: Options, db: &mut Db) -> Options {
    const PERSISTED: &str = "SELECT VARIABLE_VALUE FROM performance_schema.persisted_variables \
        WHERE VARIABLE_NAME='skip_replica_start'";
    // MySQL 5.7 persists nothing.
    if flavor == Flavor::Mysql
        && let Ok(persisted) = db.value(PERSISTED).await
    {
        variables.remove("skip_slave_start");
        variables.insert("skip_replica_start".into(), persisted.unwrap_or_else(|| "not persisted".into()));
    }
    variables
}

async fn checksums(db: &mut Db) -> Result<BTreeMap<String, String>> {
    let query = "SELECT CONCAT(TABLE_SCHEMA, '.', TABLE_NAME) FROM information_schema.TABLES \
        WHERE TABLE_SCHEMA IN ('app', 'west')";
    let tables = db.column(query).await?.join(", ");
    let rows = db.named_rows(&format!("CHECKSUM TABLE {tables}")).await?;
    Ok(rows.iter().map(|row| (cell(row, "Table"), cell(row, "Checksum"))).collect())
}

async fn gtids(flavor: Flavor, db: &mut Db) -> Result<Option<String>> {
    let query = match flavor {
        Flavor::Mysql => "SELECT IF(@@global.gtid_mode='ON', @@global.gtid_executed, NULL)",
        Flavor::Mariadb => "SELECT @@global.gtid_binlog_state",
    };
    Ok(db.value(query).await?)
}

/// Like [`gtids`], with the commits that wait for an acknowledgement. MySQL has sent those, but does not list them as executed.
/// MariaDB's binlog state lacks what the server applied without logging it.
async fn logged_gtids(flavor: Flavor, db: &mut Db) -> Result<Option<String>> {
    if flavor == Flavor::Mariadb {
        return Ok(db
            .value("SELECT CONCAT(@@global.gtid_binlog_state, ',', @@global.gtid_slave_pos)")
            .await?);
    }
    let owned = db.value("SELECT @@global.gtid_owned").await?.unwrap_or_default();
    // Each number is followed by `#` and the id of its session.
    let owned = owned.split_inclusive([':', ',']).map(|part| match part.split_once('#') {
        Some((number, rest)) => format!("{number}{}", rest.trim_start_matches(|c: char| c.is_ascii_digit())),
        None => part.to_owned(),
    });
    let all = format!("CONCAT(@@global.gtid_executed, ',{}')", owned.collect::<String>());
    Ok(db.value(&format!("SELECT IF(@@global.gtid_mode='ON', GTID_SUBTRACT({all}, ''), NULL)")).await?)
}

/// Returns whether `other` has every GTID of `own`. Both are MySQL's GTID sets or MariaDB's binlog states.
pub(super) fn is_subset(own: &str, other: &str) -> bool {
    let other = intervals(other);
    let is_held = |(origin, first, last): &(&str, u64, u64)| {
        other.iter().any(|(its_origin, from, to)| its_origin == origin && from <= first && last <= to)
    };
    intervals(own).iter().all(is_held)
}

fn intervals(gtids: &str) -> Vec<(&str, u64, u64)> {
    let mut intervals = Vec::new();
    for part in gtids.split(',').map(str::trim) {
        if let Some((uuid, ranges)) = part.split_once(':') {
            let bounds = ranges.split(':').map(|range| range.split_once('-').unwrap_or((range, range)));
            intervals.extend(
                bounds.filter_map(|(first, last)| Some((uuid, first.parse().ok()?, last.parse().ok()?))),
            );
        } else if let Some((origin, last)) = part.rsplit_once('-') {
            intervals.extend(last.parse().ok().map(|last| (origin, 1, last)));
        }
    }
    intervals
}

#[cfg(test)]
mod tests {
    use super::is_subset;

    #[test]
    fn gtids_of_both_flavours_are_compared() {
        assert!(is_subset("a-1:1-5,\nb-2:3", "a-1:1-9,\nb-2:1:3-4") && is_subset("", "a-1:1"));
        assert!(!is_subset("a-1:1-5", "a-1:1-2:4-9") && !is_subset("b-2:1", "a-1:1"));
        assert!(is_subset("0-101-7", "0-101-9,0-102-12") && !is_subset("0-101-10", "0-101-9,0-102-12"));
    }
}
