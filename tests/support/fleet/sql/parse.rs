//! Recognizes the statements of the real executor.

use quorate_model::{
    address::Address,
    gtid::GtidSet,
    server::{Flavor, Identity},
};

use super::results::Shape;
use crate::fleet::{
    ChangeSource, Statement, Thread,
    binlog::{self, FIRST_EVENT, Position},
    listing::LogQuery,
    log::ProofPart,
    rewind::Rewind,
};

type Parsed = Option<(Vec<Statement>, Shape)>;

/// Parts of statements that find nothing on a simulated server, or that affect only their own session.
const WITHOUT_EFFECT: &[&str] = &[
    "@@admin_address",
    "AS donor_list",
    "AS own_id",
    "AS place",
    "AS receiver_id",
    "DATA DIRECTORY='/dev/null/",
    "FROM information_schema.COLLATIONS",
    "FROM information_schema.EVENTS",
    "FROM information_schema.TABLES",
    "FROM information_schema.INNODB_TEMP_TABLE_INFO",
    "FROM information_schema.INNODB_TRX",
    "FROM performance_schema.replication_applier_status_by_worker",
    "FROM performance_schema.session_connect_attrs",
    "INTO @quorate_",
    "Variable_name IN ('Innodb_redo_log_enabled'",
    "Variable_name IN ('innodb_page_size'",
    "XA END",
    "XA RECOVER",
    "XA ROLLBACK",
    "XA START",
];

/// Global variables that the executor sets and that the model does not have.
const UNMODELLED_VARIABLES: &[&str] = &[
    "clone_valid_donor_list",
    "event_scheduler",
    "rpl_semi_sync_replica_kill_conn_timeout",
    "rpl_semi_sync_source_wait_point",
    "transaction_read_only",
];

/// Returns what one SQL statement does, and the form of its result.
pub(super) fn statement(sql: &str) -> Parsed {
    let done = |statements| Some((statements, Shape::Empty));
    assert!(!takes_read_only_for_a_number(sql), "@@read_only is an enumeration on MariaDB 12: {sql}");
    // Apart from a rewind, the executor opens a transaction only to commit an empty one, which `gtid_next` stands for here.
    if ["BEGIN", "SET SESSION gtid_next='AUTOMATIC'"].contains(&sql) {
        return done(vec![Statement::Ping]);
    }
    if let Some((statement, shape)) = rewind(sql) {
        return Some((vec![statement], shape));
    }
    match sql.split_once(' ')? {
        // The model starts a replication thread in one step, so no kill can interrupt that.
        ("SELECT", _) if sql.ends_with("AS quorate_start_lock") => done(Vec::new()),
        // The model has no commit groups, so a kill confirms nothing.
        ("SELECT", _) if sql.contains("AS quorate_commit_group") => done(Vec::new()),
        // No simulated server has `init_rpl_role`.
        ("SELECT", _) if sql.contains(" AS trims,") => {
            Some((vec![Statement::Ping], Shape::Constant(&[("trims", "0")])))
        }
        ("SELECT", _) if sql.starts_with("SELECT ~0 + IF(") => done(guard(sql)?),
        ("SET", rest) if rest.starts_with("SESSION ") => done(session_settings(sql)?),
        ("SET", rest) if !rest.starts_with("STATEMENT ") => done(vec![set(rest)?]),
        _ => query(sql).or_else(|| done(vec![change(sql)?])),
    }
}

fn rewind(sql: &str) -> Option<(Statement, Shape)> {
    let (literal, starts) = (|| literals(sql).next(), |start| sql.starts_with(start));
    let (statement, shape) = match sql {
        "SELECT @@GLOBAL.gtid_executed" | "SELECT @@GLOBAL.gtid_binlog_state" => {
            (Rewind::AskState, Shape::Committed)
        }
        "SET SESSION sql_log_bin=0" => (Rewind::StopLogging, Shape::Empty),
        "COMMIT" => (Rewind::Commit, Shape::Empty),
        "ROLLBACK" => return Some((Statement::Rollback, Shape::Empty)),
        "DROP TABLE IF EXISTS quorate.rewound" => (Rewind::DropMarks, Shape::Empty),
        "RESET BINARY LOGS AND GTIDS" | "RESET MASTER" => (Rewind::ResetBinlogs, Shape::Empty),
        _ if starts("SHOW SESSION STATUS") || starts("CREATE TABLE IF NOT EXISTS quorate.rewound") => {
            return Some((Statement::Ping, Shape::Empty));
        }
        _ if starts("SELECT 1 FROM quorate.rewound") => (Rewind::AskMark(literal()?), Shape::Ids),
        _ if starts("INSERT INTO quorate.rewound") => (Rewind::Mark(literal()?), Shape::Empty),
        _ if starts("BINLOG '") => (Rewind::Undo(literal()?.parse().ok()?), Shape::Empty),
        _ if starts("SELECT ~0 + IF(@@GLOBAL.gtid_") && sql.contains("' AND NOT (") => {
            (Rewind::GuardState(literal()?), Shape::Empty)
        }
        _ if starts("SET GLOBAL gtid_purged=") || starts("SET GLOBAL gtid_binlog_state=") => {
            (Rewind::SetState(literal()?), Shape::Empty)
        }
        _ => return None,
    };
    Some((Statement::Rewind(statement), shape))
}

/// Returns whether a statement uses `@@read_only` other than as a column, as text, or in a comparison with text.
fn takes_read_only_for_a_number(sql: &str) -> bool {
    let uses = ["@@read_only", "@@global.read_only", "@@GLOBAL.read_only"];
    let mut following = uses.into_iter().flat_map(|name| sql.split(name).skip(1));
    following.any(|rest| !rest.starts_with(" AS ") && !rest.starts_with("='") && rest != ")")
}

/// Returns the text between `start` and the next `end`, or the end of the statement.
fn between<'a>(sql: &'a str, start: &str, end: char) -> Option<&'a str> {
    sql.split_once(start)?.1.split(end).next()
}

/// Returns the quoted literals.
fn literals(sql: &str) -> impl Iterator<Item = String> {
    sql.split('\'').skip(1).step_by(2).map(str::to_owned)
}

fn milliseconds(seconds: &str) -> Option<u64> {
    Some((seconds.parse::<f64>().ok()? * 1_000.0).round() as u64)
}

/// Returns the number that follows `start`.
fn number<'a>(sql: &'a str, start: &str) -> Option<&'a str> {
    sql.split_once(start)?.1.split(|c: char| !c.is_ascii_digit() && c != '.').next()
}

fn write_deadline(sql: &str) -> Option<u64> {
    number(sql, "UNIX_TIMESTAMP(NOW(6))<").and_then(milliseconds)
}

/// Returns one statement for each condition of a guard.
fn guard(sql: &str) -> Option<Vec<Statement>> {
    let identity = number(sql, "@@server_id=").and_then(|server_id| {
        let quoted = |name| between(sql, name, '\'').map(str::to_owned);
        let (server_uuid, server_uid) = (quoted("@@server_uuid='"), quoted("@@server_uid='"));
        let flavor = if server_uuid.is_some() { Flavor::MySql } else { Flavor::MariaDb };
        Some(Identity { flavor, server_uuid, server_id: server_id.parse().ok()?, server_uid })
    });
    let subset = between(sql, "GTID_SUBSET(@@GLOBAL.gtid_executed,'", '\'');
    let conditions = [
        identity.map(Statement::CheckIdentity),
        sql.contains("IF(TRUE,").then_some(Statement::Ping),
        sql.contains("_wait_sessions')=0").then_some(Statement::GuardNoWaiting),
        (sql.contains("IN ('0','OFF'),1,0)") || sql.contains("super_read_only AND"))
            .then_some(Statement::GuardReadOnly),
        sql.contains("SUM(USER<>'system user')=0").then_some(Statement::GuardApplierWaits),
        sql.contains("AS quorate_read_only").then_some(Statement::GuardWritableUntil(u64::MAX)),
        write_deadline(sql).map(Statement::GuardWritableUntil),
        between(sql, "GET_LOCK('", '\'').map(|name| Statement::GuardLock(name.to_owned())),
        lock_holder_guard(sql),
        subset.and_then(|set| GtidSet::parse(Flavor::MySql, set).ok()).map(Statement::GuardSubset),
    ];
    Some(conditions.into_iter().flatten().collect::<Vec<_>>()).filter(|all| !all.is_empty())
}

fn lock_holder_guard(sql: &str) -> Option<Statement> {
    let (before, locks) = sql.split_once(" IN (IS_USED_LOCK(")?;
    Some(Statement::GuardLockHolder(before.rsplit(' ').next()?.parse().ok()?, literals(locks).collect()))
}

fn session_settings(sql: &str) -> Option<Vec<Statement>> {
    let setting = |assignment: &str| match assignment.split_once('=')? {
        ("max_statement_time", seconds) => Some(Statement::MaxStatementTime(milliseconds(seconds)?)),
        ("long_query_time", _) => Some(Statement::SetUnmodelled("long_query_time".into())),
        ("lock_wait_timeout", seconds) => Some(Statement::LockWaitTimeout(seconds.parse().ok()?)),
        ("gtid_next", gtid) => {
            GtidSet::parse(Flavor::MySql, gtid.trim_matches('\'')).ok().map(Statement::SkipGtid)
        }
        ("wait_timeout", seconds) => Some(Statement::WaitTimeout(seconds.parse().ok()?)),
        _ => None,
    };
    sql.strip_prefix("SET SESSION ")?.split(", ").map(setting).collect()
}

/// Parses what follows `SET`.
fn set(sql: &str) -> Option<Statement> {
    let (scope, assignment) = sql.split_once(' ')?;
    let (name, value) = assignment.split_once('=')?;
    let (name, value) =
        (name.replace("master", "source").replace("slave", "replica"), value.trim_matches('\''));
    if scope != "GLOBAL" {
        let persist =
            Statement::Persist { name, value: Some(value.to_owned()), is_applied: scope == "PERSIST" };
        return scope.starts_with("PERSIST").then_some(persist);
    }
    let on = ["ON", "1"].contains(&value);
    Some(match name.as_str() {
        // The model has no privileged clients, so it does not tell MariaDB 12's read-only values apart.
        "read_only" => Statement::ReadOnly(!["OFF", "0"].contains(&value)),
        "super_read_only" => Statement::SuperReadOnly(on),
        "max_connections" => Statement::MaxConnections(value.parse().ok()?),
        "offline_mode" => Statement::OfflineMode(on),
        "rpl_semi_sync_source_enabled" => Statement::SemiSyncSource(on),
        "rpl_semi_sync_source_timeout" => Statement::SemiSyncTimeout(value.parse().ok()?),
        "rpl_semi_sync_source_wait_no_replica" => Statement::SemiSyncWaitNoReplica(on),
        "rpl_semi_sync_source_wait_for_replica_count" => Statement::SemiSyncWaitFor(value.parse().ok()?),
        "rpl_semi_sync_replica_enabled" => Statement::SemiSyncReplica(on),
        "rpl_stop_replica_timeout" => Statement::ShortStopTimeout(value == "2"),
        "gtid_replica_pos" if !value.starts_with('@') => Statement::GtidSlavePos(value.to_owned()),
        known if UNMODELLED_VARIABLES.contains(&known) => Statement::SetUnmodelled(name),
        _ => return None,
    })
}

fn query(sql: &str) -> Parsed {
    let has = |part: &str| sql.contains(part);
    let facts = |shape| (Statement::ReadFacts(false), shape);
    let wait = |flavor| {
        let seconds = sql.rsplit_once(',')?.1.trim_end_matches(')');
        let set = GtidSet::parse(flavor, &literals(sql).next()?).ok()?;
        Some((Statement::WaitForGtids(set, milliseconds(seconds)?), Shape::Empty))
    };
    let (statement, shape) = match sql {
        "SELECT 1" => (Statement::Ping, Shape::Empty),
        "SHOW REPLICA STATUS" | "SHOW ALL SLAVES STATUS" => facts(Shape::Channels),
        "SHOW REPLICAS" | "SHOW SLAVE HOSTS" => (Statement::ReadFacts(true), Shape::Replicas),
        "SHOW BINARY LOG STATUS" | "SHOW MASTER STATUS" => (Statement::ListLog(LogQuery::End), Shape::Files),
        "SHOW BINARY LOGS" => (Statement::ListLog(LogQuery::Files), Shape::Files),
        "SELECT @@GLOBAL.gtid_binlog_state AS state" => facts(Shape::BinlogState),
        _ if has("'BINLOG_SNAPSHOT_FILE'") => (Statement::NoteCommitted, Shape::Empty),
        _ if has("@quorate_offset) AS committed") => (Statement::AskCommitted, Shape::Committed),
        _ if has("AS at_start, BINLOG_GTID_POS(") => (Statement::AskBinlogsIntact, Shape::BinlogsIntact),
        _ if sql.starts_with("SHOW BINLOG EVENTS") || sql.starts_with("SHOW RELAYLOG") => {
            (Statement::ListLog(events(sql)?), Shape::Events)
        }
        _ if sql.starts_with("SHOW REPLICA STATUS FOR") || sql.starts_with("SHOW SLAVE '") => {
            (Statement::ListLog(LogQuery::RelayPosition(channel_name(sql)?)), Shape::RelayPosition)
        }
        _ if has("Variable_name IN ('require_secure_transport'") => {
            (Statement::ReadFacts(true), Shape::Settings)
        }
        "SHOW GRANTS" => (Statement::Ping, Shape::Constant(&[("grants", crate::fleet::spec::GRANTS)])),
        _ if has("@@server_id AS server_id") => facts(Shape::Variables),
        _ if has("VARIABLE_NAME IN ('Uptime'") => facts(Shape::Status),
        _ if has("COUNT_RECEIVED_HEARTBEATS") => facts(Shape::Heartbeats),
        _ if has("COMMAND LIKE 'Binlog Dump%'") => (Statement::ReadFacts(true), Shape::DumpThreads),
        _ if has("Variable_name IN ('rpl_semi_sync") => (Statement::AskProfile, Shape::Profile),
        _ if has("AS held_back") => (Statement::SampleCommits { has_sizes: false }, Shape::Commits),
        _ if has("AS quorate_owned") => (Statement::AskOpenTransaction, Shape::OpenTransaction),
        _ if has("AS quorate_opening") => (Statement::Ping, Shape::Constant(&[("quorate_opening", "0")])),
        _ if has("XA PREPARE") || has("LIMIT 0 FOR UPDATE") => (Statement::AskOpening, Shape::Empty),
        _ if has("SELECT GET_LOCK(") => (Statement::TakeSessionLock(literals(sql).next()?), Shape::Lock),
        _ if has("DO RELEASE_LOCK(") => (Statement::ReleaseLock(literals(sql).next()?), Shape::Empty),
        _ if has("SELECT IS_USED_LOCK(") => (Statement::MarkHolders(literals(sql).collect()), Shape::Ids),
        _ if has("WAIT_FOR_EXECUTED_GTID_SET(") => wait(Flavor::MySql)?,
        _ if has("MASTER_GTID_WAIT(") => wait(Flavor::MariaDb)?,
        _ if let Some(rest) =
            sql.strip_prefix("SELECT 1 FROM information_schema.PROCESSLIST WHERE ID IN (") =>
        {
            let ids = rest.split(')').next()?.split(',').map(|id| id.parse().ok());
            (Statement::ListClients, Shape::AnyOf(ids.collect::<Option<_>>()?))
        }
        _ if has("AS is_idle FROM information_schema.PROCESSLIST") => {
            (Statement::ListClients, Shape::Applications)
        }
        _ if has("AS in_state_ms") => (Statement::ListClients, Shape::Clients),
        // The model's clients run no long reads, so each one that is busy counts as writing.
        _ if has("'INTENTION_EXCLUSIVE'") => (Statement::ListClients, Shape::Clients),
        _ if has("performance_schema.metadata_locks") => (Statement::ListTableLocks, Shape::Clients),
        _ if has("SELECT QUERY_ID AS id") => (Statement::ListAckWaiters, Shape::Ids),
        _ if has("WHERE USER='system user'") => (Statement::ListAppliers, Shape::Ids),
        _ if has("SELECT CONNECTION_ID()") => (Statement::AskConnectionId, Shape::Ids),
        _ if has("STATE LIKE 'Waiting for%lock'") => {
            (Statement::AskWaitsForLock(number(sql, "WHERE ID=")?.parse().ok()?), Shape::Ids)
        }
        _ if has("UNIX_TIMESTAMP(NOW(6)) AS now_s") => (Statement::AskTime, Shape::Time),
        _ if has("PLUGIN_NAME='clone'") => {
            (Statement::Ping, Shape::Constant(&[("performance_schema", "1"), ("plugin", "1")]))
        }
        _ if has("LEFT JOIN information_schema.EVENTS") => {
            (Statement::Ping, Shape::Constant(&[("now_s", "0"), ("read_only", "0"), ("scheduler", "OFF")]))
        }
        _ if has("@@open_files_limit") => (Statement::Ping, Shape::Constant(&[("files", "5000")])),
        _ if has("AS read_only_level") => (Statement::Ping, Shape::Constant(&[("read_only_level", "ON")])),
        _ if has("AS runs_events") => (Statement::Ping, Shape::Constant(&[("scheduler", "0")])),
        _ if has("persisted_variables") => {
            (Statement::AskPersisted(literals(sql).collect()), Shape::Persisted)
        }
        _ if has("WHERE ID=IS_USED_LOCK(") => {
            (Statement::AskLockHolder(literals(sql).next()?), Shape::Clients)
        }
        _ if has("performance_schema.clone_status") => (Statement::AskClone, Shape::CloneStatus),
        _ if has("performance_schema.clone_progress") => (Statement::AskClone, Shape::CloneProgress),
        _ if WITHOUT_EFFECT.iter().any(|part| has(part)) => (Statement::Ping, Shape::Empty),
        _ => return None,
    };
    Some((vec![statement], shape))
}

fn channel_name(sql: &str) -> Option<String> {
    let starts = ["FOR CHANNEL '", "CHANGE MASTER '", "SLAVE '", "RELAYLOG '"];
    starts.into_iter().find_map(|start| between(sql, start, '\'')).map(str::to_owned)
}

/// Parses `SHOW BINLOG EVENTS` and `SHOW RELAYLOG EVENTS`.
fn events(sql: &str) -> Option<LogQuery> {
    let file = between(sql, " IN '", '\'').map_or(Some(0), binlog::file_number)?;
    let offset = number(sql, " FROM ").map_or(Some(FIRST_EVENT), |offset| offset.parse().ok())?;
    let limit = between(sql, " LIMIT ", ' ')?;
    let (skip, count) = limit.split_once(',').unwrap_or(("0", limit));
    let (skip, count) = (skip.parse().ok()?, count.parse().ok()?);
    Some(LogQuery::Events { channel: channel_name(sql), from: (file, offset), skip, count })
}

/// Returns the binlog position in a `CHANGE` or `START` statement.
fn position(sql: &str) -> Option<Position> {
    Some((binlog::file_number(between(sql, "_LOG_FILE='", '\'')?)?, number(sql, "_LOG_POS=")?.parse().ok()?))
}

fn change(sql: &str) -> Option<Statement> {
    let words: Vec<&str> = sql.split_whitespace().collect();
    let thread = match (words.contains(&"IO_THREAD"), words.contains(&"SQL_THREAD")) {
        (true, _) => Thread::Receiver,
        (_, true) => Thread::Applier,
        _ => Thread::Both,
    };
    Some(match words[..] {
        ["START", ..] if words.contains(&"UNTIL") => {
            Statement::StartUntil(channel_name(sql)?, position(sql)?)
        }
        ["START", ..] => Statement::Start(literals(sql).next()?, thread),
        ["STOP", ..] => Statement::Stop(literals(sql).next()?, thread),
        ["RESET", "PERSIST", "IF", "EXISTS", name] => {
            Statement::Persist { name: name.to_owned(), value: None, is_applied: false }
        }
        ["RESET", ..] if words.contains(&"ALL") => Statement::ResetAll(literals(sql).next()?),
        ["CHANGE", ..] => change_source(sql)?,
        ["KILL", "CONNECTION", id] => Statement::KillConnection(id.parse().ok()?),
        ["KILL", "QUERY", "ID", id] => Statement::KillAckWait(id.parse().ok()?),
        ["FLUSH", "TABLES", "WITH", "READ", "LOCK"] => Statement::ReadLock,
        ["DROP", "VIEW", ..] if sql.contains("`mark_") => Statement::WriteMarker(sql.to_owned()),
        ["DROP", "VIEW", ..] => Statement::EmptyCommit,
        ["CREATE", "DATABASE", ..] => Statement::CreateProof(ProofPart::Database),
        ["CREATE", "TABLE", _, _, _, "quorate.verified_write", ..] => {
            Statement::CreateProof(ProofPart::Table)
        }
        ["INSERT", "INTO", "quorate.verified_write", ..] => {
            Statement::WriteProof(literals(sql).next()?, number(sql, "primary_epoch=")?.parse().ok()?)
        }
        ["INSERT", "INTO", "quorate.write_probe", ..] => Statement::WriteProbe(write_deadline(sql)?),
        ["CLONE", "INSTANCE", ..] => {
            Statement::Clone(Address::new(literals(sql).nth(1)?, number(sql, "':")?.parse().ok()?))
        }
        _ => return None,
    })
}

fn change_source(sql: &str) -> Option<Statement> {
    let (channel, position) = (channel_name(sql)?, position(sql));
    if !sql.contains("_HOST=") {
        return Some(match position {
            Some(position) => Statement::ChangePosition(channel, position),
            None => Statement::ChangePort(channel, number(sql, "_PORT=")?.parse().ok()?),
        });
    }
    let change = ChangeSource {
        source: Address::new(between(sql, "_HOST='", '\'')?, number(sql, "_PORT=")?.parse().ok()?),
        heartbeat_ms: number(sql, "_HEARTBEAT_PERIOD=").and_then(milliseconds)?,
        connect_retry_s: number(sql, "_CONNECT_RETRY=")?.parse().ok()?,
        sets_auto_position: sql.contains("_AUTO_POSITION=1") || sql.contains("_USE_GTID=slave_pos"),
        position,
    };
    Some(Statement::ChangeSource(channel, change))
}
