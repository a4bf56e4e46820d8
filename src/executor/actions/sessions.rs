//! Lists the sessions on a server, finds those that block a switchover, kills sessions and confirms that they
//! are gone.

mod readers;

use std::{collections::BTreeSet, time::Duration};

use tokio::time::Instant;

use super::{events, semi_sync::WAITS_FOR_ACK, write_barrier};
use crate::{
    batch::{BatchError, StepRun},
    start_lock,
};
use quorate_core::{
    mutant::{Mutant, is_injected},
    step::{Blocker, BlockerKind, SESSIONLESS_TRANSACTIONS, StepEnd, StepReport},
};
use quorate_model::{access::PROXY_USER, facts::ServerFacts, server::Flavor};
use quorate_session::{ResultSet, Row};

/// Polling interval for sessions that are being killed.
pub(crate) const KILL_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// InnoDB refreshes its transaction list only after it has not been read for 100 ms.
const TRX_LIST_REFRESH: Duration = Duration::from_millis(110);
/// Unknown thread id: the session has already ended.
pub(crate) const NO_SUCH_THREAD: u16 = 1094;
/// Not the owner of the thread: its account has SYSTEM_USER and Quorate's does not (MySQL 8.4 manual,
/// 8.2.11).
const NOT_OWNER: u16 = 1095;
/// Session locks are checked for all node ids up to this one, in addition to the known nodes.
const MAX_GUESSED_NODE_ID: u64 = 32;
/// The maximum number of kills per round trip.
const KILLS_MAX: usize = 200;
/// The explanation for sessions that this account may not kill.
pub(super) const NOT_KILLED: &str =
    "Quorate's account is not allowed to kill sessions of accounts with SYSTEM_USER";
/// A statement shown to an operator is cut to this many characters.
const STATEMENT_MAX: usize = 200;
/// A user or host name shown to an operator is cut to this many characters.
const NAME_MAX: usize = 255;

/// The maximum number of prepared XA transactions that a message lists.
const MAX_XA_LISTED: usize = 5;
/// How often a transaction without a session is read again before it counts as a prepared XA transaction.
const XA_READINGS: usize = 4;
const XA_RECOVER: &str = "XA RECOVER";

/// A client session or an executing scheduled event. Excludes server threads, replication, and sessions of
/// Quorate's account.
pub(super) struct Client {
    id: u64,
    user: String,
    host: String,
    command: String,
    /// Whether its client can no longer receive a response. MariaDB also shows a session as `Killed` when only its
    /// statement has been interrupted or has timed out, so there it is never known.
    is_disconnected: bool,
    statement: String,
    /// How long the session has been running its statement, or has been idle.
    in_state: Age,
    /// The id and age of its open transaction, if any.
    transaction: Option<(String, Age)>,
    usage: readers::Usage,
}

/// Bounds on an age in milliseconds. Servers report some ages only in whole seconds.
#[derive(Debug, Clone, Copy)]
struct Age {
    at_least: u64,
    at_most: u64,
}

impl Age {
    fn between(at_least: i64, at_most: i64) -> Self {
        let positive = |ms: i64| u64::try_from(ms).unwrap_or(0);
        Self { at_least: positive(at_least), at_most: positive(at_most) }
    }
}

impl Client {
    pub(super) fn is_disconnected(&self) -> bool {
        self.is_disconnected
    }

    pub(super) fn id(&self) -> u64 {
        self.id
    }

    pub(super) fn is_idle(&self) -> bool {
        self.command.eq_ignore_ascii_case("Sleep")
    }

    /// Returns whether the session is requesting locks, as a backup does, and has no transaction that this would commit.
    pub(super) fn only_locks(&self) -> bool {
        let verb = self.statement.split_whitespace().next().unwrap_or_default();
        self.transaction.is_none() && ["FLUSH", "LOCK"].iter().any(|it| verb.eq_ignore_ascii_case(it))
    }

    /// Returns whether this is an executing scheduled event rather than a login.
    pub(super) fn is_event(&self) -> bool {
        self.command.eq_ignore_ascii_case("Connect")
    }

    /// Returns whether the session is running a statement or has an open transaction.
    pub(super) fn is_writer(&self) -> bool {
        self.current_work().is_some()
    }
}

/// Lists client sessions. Transactions may be missing if InnoDB's list was read less than 100 ms ago.
///
/// The list is in the order in which the sessions can be killed safely. A session that waits for a semi-sync
/// acknowledgement comes last, because on MariaDB its end reports its whole commit group as successful.
pub(super) async fn clients(run: &mut StepRun<'_>) -> Result<Vec<Client>, StepEnd> {
    let own = run.own_users()?;
    let in_state = match run.flavor() {
        Flavor::MySql => "p.TIME*1000",
        Flavor::MariaDb => "CAST(p.TIME_MS AS SIGNED)",
    };
    // InnoDB reports a transaction's start in the system time zone, regardless of the session's.
    let sql = format!(
        "SELECT p.ID AS id, p.USER AS user, p.HOST AS host, p.COMMAND AS command, {in_state} AS in_state_ms, \
         LEFT(p.INFO,{STATEMENT_MAX}) AS statement, t.trx_id AS transaction_id, TIMESTAMPDIFF(MICROSECOND, \
         t.trx_started, CONVERT_TZ(UTC_TIMESTAMP(6),'+00:00','SYSTEM')) DIV 1000 AS in_transaction_ms, \
         t.trx_rows_modified+t.trx_lock_structs AS changes_and_locks, t.trx_autocommit_non_locking AS non_locking \
         FROM information_schema.PROCESSLIST p \
         LEFT JOIN information_schema.INNODB_TRX t ON t.trx_mysql_thread_id=p.ID \
         WHERE p.ID<>CONNECTION_ID() AND p.USER NOT IN ('system user','event_scheduler','unauthenticated user',{own}) \
         AND p.COMMAND NOT IN ('Daemon','Binlog Dump','Binlog Dump GTID','Slave_IO','Slave_SQL','Slave_worker') \
         ORDER BY p.{WAITS_FOR_ACK}"
    );
    let sets = run.query(&sql).await?;
    let flavor = run.flavor();
    Ok(sets
        .first()
        .map(|set| set.rows().filter_map(|row| client(flavor, &row)).collect())
        .unwrap_or_default())
}

fn client(flavor: Flavor, row: &Row<'_>) -> Option<Client> {
    let text = |name: &str| row.sanitized(name, STATEMENT_MAX.max(NAME_MAX));
    let in_state: i64 = row.number("in_state_ms").unwrap_or(0);
    let in_state = match flavor {
        // The value is the difference of two times in whole seconds.
        Flavor::MySql => Age::between(in_state.saturating_sub(1000), in_state.saturating_add(1000)),
        Flavor::MariaDb => Age::between(in_state, in_state),
    };
    // The start time is rounded down to a whole second.
    let in_transaction =
        row.number::<i64>("in_transaction_ms").map(|ms| Age::between(ms.saturating_sub(1000), ms));
    Some(Client {
        id: row.number("id")?,
        user: text("user"),
        host: text("host"),
        command: text("command"),
        is_disconnected: text("command").eq_ignore_ascii_case("Killed")
            && (flavor == Flavor::MySql || is_injected(Mutant::InterruptedSessionSpared)),
        statement: row.redacted("statement", STATEMENT_MAX),
        in_state,
        transaction: row.get("transaction_id").map(str::to_owned).zip(in_transaction),
        usage: readers::Usage::from_row(row),
    })
}

/// Returns the query for prepared XA transactions. On MySQL `XA RECOVER` fails without XA_RECOVER_ADMIN, so the
/// query lists all transactions that have no session, which includes InnoDB's own.
pub(super) fn xa_query(flavor: Flavor) -> &'static str {
    match flavor {
        Flavor::MySql => SESSIONLESS_TRANSACTIONS,
        Flavor::MariaDb => XA_RECOVER,
    }
}

/// Returns a warning about prepared XA transactions, given the result of [`xa_query`]. No fence stops
/// them: `XA COMMIT` succeeds despite `super_read_only`, and despite `read_only` on MariaDB without the fix
/// for MDEV-30978.
pub(super) async fn prepared_xa(run: &mut StepRun<'_>, result: &ResultSet) -> Option<String> {
    if run.flavor() == Flavor::MariaDb {
        return describe_recovered(result);
    }
    result.first()?;
    match run.query(XA_RECOVER).await.unwrap_or_default().first() {
        Some(recovered) => describe_recovered(recovered),
        None => describe_xa(count_lasting(run, result).await, &[]),
    }
}

fn describe_recovered(recovered: &ResultSet) -> Option<String> {
    let names: Vec<String> =
        recovered.rows().map(|row| format!("'{}'", row.sanitized("data", STATEMENT_MAX))).collect();
    describe_xa(names.len(), &names)
}

/// Returns how many of the transactions without a session are in every further reading that there is time for. InnoDB's
/// own, such as an update of statistics, are brief.
async fn count_lasting(run: &mut StepRun<'_>, result: &ResultSet) -> usize {
    let ids_in = |set: &ResultSet| -> BTreeSet<String> {
        set.rows().filter_map(|row| row.get("id").map(str::to_owned)).collect()
    };
    let mut lasting = ids_in(result);
    for _ in 0..XA_READINGS {
        if lasting.is_empty() || run.time_left() <= 2 * TRX_LIST_REFRESH {
            break;
        }
        run.sleep(TRX_LIST_REFRESH).await;
        let later = run.query(xa_query(Flavor::MySql)).await.unwrap_or_default();
        let Some(later) = later.first().map(ids_in) else { break };
        lasting.retain(|id| later.contains(id));
    }
    lasting.len()
}

fn describe_xa(count: usize, names: &[String]) -> Option<String> {
    let list = match names {
        [] => "grant XA_RECOVER_ADMIN to Quorate's account to list them".to_owned(),
        some if some.len() > MAX_XA_LISTED => format!("{}, ...", some[..MAX_XA_LISTED].join(", ")),
        all => all.join(", "),
    };
    (count > 0).then(|| {
        format!(
            "{count} prepared XA transaction{} ({list}). XA COMMIT succeeds despite read-only, so \
             no fence stops it. The transaction manager must commit or roll back only on the primary",
            if count == 1 { "" } else { "s" }
        )
    })
}

/// The result of killing a list of connections.
#[derive(Debug, Default)]
pub(super) struct Killed {
    /// The number of connections that existed and were killed.
    pub(super) count: u32,
    /// Connections that Quorate's account is not allowed to kill.
    pub(super) not_allowed: Vec<u64>,
}

/// Kills connections in as few round trips as possible. Each error ends a batch, so the rest is sent again.
pub(super) async fn kill(run: &mut StepRun<'_>, ids: &[u64]) -> Result<Killed, StepEnd> {
    let mut killed = Killed::default();
    let mut from = 0;
    while from < ids.len() {
        let until = ids.len().min(from + KILLS_MAX);
        let batch: Vec<String> = ids[from..until].iter().map(|id| kill_connection(*id)).collect();
        let done = match run.change(&batch).await {
            Ok(_) => batch.len(),
            Err(BatchError::Statement(done, error)) if error.code() == Some(NO_SUCH_THREAD) => {
                from += 1;
                done
            }
            Err(BatchError::Statement(done, error)) if error.code() == Some(NOT_OWNER) => {
                killed.not_allowed.push(ids[from + done]);
                from += 1;
                done
            }
            Err(failure) => return Err(run.fail(failure)),
        };
        from += done;
        killed.count += u32::try_from(done).unwrap_or(u32::MAX);
    }
    Ok(killed)
}

pub(crate) fn kill_connection(id: u64) -> String {
    format!("KILL CONNECTION {id}")
}

/// Returns the statements that kill a session of Quorate's own. On MariaDB that session may be waiting on behalf of a
/// commit group, so they fail while commits wait and any client is busy. A fence disconnects the clients first.
pub(crate) fn kill_own(flavor: Flavor, id: u64) -> Vec<String> {
    let guard = format!(
        "SELECT ~0 + IF(SUM(ID={id} AND COMMAND<>'Sleep')>0 AND SUM({WAITS_FOR_ACK})>0 AND SUM(COMMAND IN \
         ('Query','Execute','Bulk_execute','Killed') AND USER<>SUBSTRING_INDEX(CURRENT_USER(),'@',1))>0,1,0) \
         AS quorate_commit_group FROM information_schema.PROCESSLIST"
    );
    (flavor == Flavor::MariaDb).then_some(guard).into_iter().chain([kill_connection(id)]).collect()
}

/// Kills the sessions of Quorate's account that wait for an acknowledgement. Every client must be disconnected.
pub(super) async fn kill_own_waiting(run: &mut StepRun<'_>) -> Result<(), StepEnd> {
    let ids = own_sessions(run, WAITS_FOR_ACK).await?;
    kill(run, &ids).await.map(drop)
}

/// Returns the connection ids of the sessions of Quorate's account that meet a condition.
pub(super) async fn own_sessions(run: &mut StepRun<'_>, condition: &str) -> Result<Vec<u64>, StepEnd> {
    let own = run.own_users()?;
    let sql = format!(
        "SELECT ID AS own_id FROM information_schema.PROCESSLIST WHERE USER IN ({own}) AND {condition}"
    );
    let sets = run.query(&sql).await?;
    Ok(sets.iter().flat_map(|set| set.rows().filter_map(|row| row.number("own_id"))).collect())
}

/// Returns the connection ids of the clients that `chosen` selects.
pub(super) fn ids<'a>(clients: &'a [Client], chosen: impl Fn(&Client) -> bool + 'a) -> Vec<u64> {
    clients.iter().filter(|client| chosen(client)).map(|client| client.id).collect()
}

/// Kills the client sessions that have an open transaction, a running statement or a visible table lock.
pub(super) async fn kill_writers(run: &mut StepRun<'_>) -> Result<StepEnd, StepEnd> {
    if run.flavor() == Flavor::MariaDb && run.facts().await?.semi_sync.source_status == Some(true) {
        return write_barrier::around(run, kill_writers_twice).await;
    }
    kill_writers_twice(run).await
}

/// Makes two passes, because InnoDB's transaction list may be stale in the first.
async fn kill_writers_twice(run: &mut StepRun<'_>) -> Result<StepEnd, StepEnd> {
    let mut killed = kill_listed_writers(run).await?;
    if run.time_left() > TRX_LIST_REFRESH {
        run.sleep(TRX_LIST_REFRESH).await;
        let more = kill_listed_writers(run).await?;
        killed.count += more.count;
        killed.not_allowed = more.not_allowed;
    }
    if !killed.not_allowed.is_empty() {
        return Err(run.unknown(format!("{NOT_KILLED}: connections {:?}", killed.not_allowed)));
    }
    Ok(StepEnd::Done(StepReport { killed: killed.count, ..StepReport::default() }))
}

async fn kill_listed_writers(run: &mut StepRun<'_>) -> Result<Killed, StepEnd> {
    let clients = clients(run).await?;
    let writers = ids(&clients, Client::is_writer);
    let holders = table_locks(run).await?.into_iter().map(|holder| holder.id);
    let idle_holders: Vec<u64> = holders.filter(|id| !writers.contains(id)).collect();
    kill(run, &[idle_holders, writers].concat()).await
}

impl Client {
    /// Returns the kind of the session's current work and its age, or `None` if it has none.
    fn current_work(&self) -> Option<(BlockerKind, Age)> {
        match &self.transaction {
            _ if self.is_disconnected => None,
            Some((_, age)) => Some((BlockerKind::Transaction, *age)),
            // A proxy reads the semi-sync counters all the time, and its clients wait while it cannot.
            None if self.is_idle() || self.user == PROXY_USER => None,
            None => Some((BlockerKind::Statement, self.in_state)),
        }
    }

    /// Returns whether `later` shows this session still in the same transaction or statement.
    fn has_same_work_as(&self, later: &Client) -> bool {
        self.id == later.id
            && match (&self.transaction, &later.transaction) {
                (Some((one, _)), Some((other, _))) => one == other,
                (None, None) => !later.is_idle() && self.statement == later.statement,
                _ => false,
            }
    }

    fn blocker(self, kind: BlockerKind, for_ms: u64) -> Blocker {
        let Client { id, user, host, statement, .. } = self;
        Blocker { id, user, host, for_ms, statement, kind }
    }
}

/// Lists client sessions whose statement or transaction is older than `older_than_ms`, and explicit table
/// locks. Sessions that only read are left out.
///
/// Reported ages can be wrong by a second. A session that may be old enough is therefore watched for
/// `older_than_ms`, and counts if it is still doing the same work.
pub(super) async fn list_blockers(run: &mut StepRun<'_>, older_than_ms: u64) -> Result<StepEnd, StepEnd> {
    let mut blockers = Vec::new();
    let mut uncertain = Vec::new();
    let mut old = clients(run).await?;
    old.retain(|client| client.current_work().is_some_and(|(_, age)| age.at_most >= older_than_ms));
    readers::remove(run, &mut old).await;
    for client in old {
        match client.current_work() {
            Some((kind, age)) if age.at_least >= older_than_ms => {
                blockers.push(client.blocker(kind, age.at_least))
            }
            _ => uncertain.push(client),
        }
    }
    let (began, watch_for) = (Instant::now(), Duration::from_millis(older_than_ms).min(run.time_left()));
    while !uncertain.is_empty() {
        // Almost all of these finish before the next poll, so a switchover rarely waits for the whole period.
        run.sleep(TRX_LIST_REFRESH.min(watch_for.saturating_sub(began.elapsed()))).await;
        let later = clients(run).await?;
        uncertain.retain(|earlier| later.iter().any(|later| earlier.has_same_work_as(later)));
        if began.elapsed() < watch_for {
            continue;
        }
        for later in later {
            let same = uncertain.iter().any(|earlier| earlier.has_same_work_as(&later));
            if let Some((kind, age)) = later.current_work().filter(|_| same) {
                blockers.push(later.blocker(kind, age.at_least.max(older_than_ms)));
            }
        }
        break;
    }
    blockers.extend(table_locks(run).await?);
    // InnoDB's list is only the fallback, because a monitor that polls it keeps it from being refreshed.
    let prepared = match run.query(XA_RECOVER).await {
        Ok(sets) => sets.first().and_then(describe_recovered),
        Err(_) => match run.query(xa_query(run.flavor())).await?.first() {
            Some(result) => prepared_xa(run, result).await,
            None => None,
        },
    };
    let unfenceable = [
        (BlockerKind::PreparedXa, prepared),
        (BlockerKind::UnseenEvents, events::check_invisible_events(run).await?),
    ];
    let found = unfenceable.into_iter().filter_map(|(kind, statement)| Some((kind, statement?)));
    blockers.extend(found.map(|(kind, statement)| Blocker {
        id: 0,
        user: String::new(),
        host: String::new(),
        for_ms: 0,
        statement,
        kind,
    }));
    Ok(StepEnd::Done(StepReport { blockers, ..StepReport::default() }))
}

/// Returns whether `performance_schema` records metadata locks. On MySQL 5.7 it does not by default.
async fn records_metadata_locks(run: &mut StepRun<'_>) -> Result<bool, StepEnd> {
    let sql = "SELECT ENABLED AS enabled FROM performance_schema.setup_instruments \
               WHERE NAME='wait/lock/metadata/sql/mdl'";
    Ok(run.query(sql).await?.first().and_then(|set| set.first()?.switch("enabled")) == Some(true))
}

/// Lists the sessions that hold `LOCK TABLES` locks, if the server exposes metadata locks. The locks of a running
/// DDL statement are left out, because its age decides whether it blocks a switchover.
async fn table_locks(run: &mut StepRun<'_>) -> Result<Vec<Blocker>, StepEnd> {
    let profile = run.profile()?;
    let is_exposed = profile.flavor == Flavor::MySql
        && profile.performance_schema
        && (!profile.is_before_mysql_8() || records_metadata_locks(run).await?);
    if !is_exposed {
        run.note("table locks could not be listed, because the server does not expose metadata locks");
        return Ok(Vec::new());
    }
    let own = run.own_users()?;
    let sql = format!(
        "SELECT t.PROCESSLIST_ID AS id, t.PROCESSLIST_USER AS user, t.PROCESSLIST_HOST AS host, \
         t.PROCESSLIST_TIME*1000 AS for_ms, CONCAT(MIN(m.OBJECT_SCHEMA),'.',MIN(m.OBJECT_NAME)) AS object \
         FROM performance_schema.metadata_locks m JOIN performance_schema.threads t ON t.THREAD_ID=m.OWNER_THREAD_ID \
         WHERE m.OBJECT_TYPE='TABLE' AND m.LOCK_STATUS='GRANTED' AND t.PROCESSLIST_USER NOT IN ({own}) \
         AND (m.LOCK_TYPE IN ('SHARED_READ_ONLY','SHARED_NO_READ_WRITE') \
         OR m.LOCK_TYPE='SHARED_NO_WRITE' AND t.PROCESSLIST_COMMAND='Sleep') \
         GROUP BY 1,2,3,4"
    );
    let sets = run.query(&sql).await?;
    let rows = sets.first().map(|set| set.rows().collect::<Vec<_>>()).unwrap_or_default();
    Ok(rows
        .iter()
        .filter_map(|row| {
            Some(Blocker {
                id: row.number("id")?,
                user: row.sanitized("user", NAME_MAX),
                host: row.sanitized("host", NAME_MAX),
                for_ms: row.number("for_ms").unwrap_or(0),
                statement: format!("holds a lock on {}", row.sanitized("object", STATEMENT_MAX)),
                kind: BlockerKind::TableLock,
            })
        })
        .collect())
}

/// Kills the other nodes' executor sessions and waits until they are gone.
pub(super) async fn kill_predecessors(run: &mut StepRun<'_>) -> Result<StepEnd, StepEnd> {
    let others = OtherNodeSessions::all(run);
    let (facts, sessions) = others.list(run).await?;
    let (facts, killed) = others.kill_and_wait(run, facts, sessions).await?;
    Ok(StepEnd::Done(StepReport { killed, facts: Some(Box::new(facts)), ..StepReport::default() }))
}

/// Kills the other nodes' executor sessions, unless that was already done in this term. A late statement from
/// one of them could undo this step. Returns the facts read afterwards.
pub(super) async fn kill_stale_sessions(run: &mut StepRun<'_>) -> Result<ServerFacts, StepEnd> {
    let others = OtherNodeSessions::unless_gone(run);
    let (facts, sessions) = others.list(run).await?;
    Ok(others.kill_and_wait(run, facts, sessions).await?.0)
}

/// Finds and kills the other nodes' executor sessions on this server, by their session locks.
pub(super) struct OtherNodeSessions {
    /// The query for the lock holders. `None` if the sessions are known to be gone.
    query: Option<String>,
}

impl OtherNodeSessions {
    /// Creates a search for all other nodes. A removed or still unknown node may have left a session too, so
    /// all small node ids are included.
    pub(super) fn all(run: &StepRun<'_>) -> Self {
        let (locks, own) = (run.options.session_locks(), run.options.node);
        let nodes: BTreeSet<u64> = run.options.nodes.iter().copied().chain(1..=MAX_GUESSED_NODE_ID).collect();
        let is_mysql_5_7 = run.profile().is_ok_and(|profile| profile.is_before_mysql_8());
        Self { query: Some(locks.holders_query(nodes.into_iter().filter(|node| *node != own), is_mysql_5_7)) }
    }

    /// Creates a search that is skipped if the sessions were already confirmed gone in this term.
    pub(super) fn unless_gone(run: &StepRun<'_>) -> Self {
        let gone = run.stale_sessions_are_gone() || is_injected(Mutant::OthersLeftAtStop);
        if gone { Self { query: None } } else { Self::all(run) }
    }

    /// Runs `statements`, then returns the facts and the connection ids of the other nodes' sessions.
    pub(super) async fn list_after(
        &self,
        run: &mut StepRun<'_>,
        statements: &[String],
    ) -> Result<(ServerFacts, Vec<u64>), BatchError> {
        let Some(query) = &self.query else { return Ok((run.change(statements).await?, Vec::new())) };
        let (facts, holders) = run.change_and_query(statements, query).await?;
        Ok((facts, holders.rows().filter_map(|row| row.number("id")).collect()))
    }

    /// Returns the facts and the connection ids of the other nodes' sessions.
    pub(super) async fn list(&self, run: &mut StepRun<'_>) -> Result<(ServerFacts, Vec<u64>), StepEnd> {
        let sessions = self.list_after(run, &[]).await;
        sessions.map_err(|failure| run.fail(failure))
    }

    /// Kills `sessions` and waits until they are gone. By then their statements have either run or never
    /// will. A node may reconnect at once, but its earlier permits do not cover the new session.
    ///
    /// Returns the latest facts and the number of sessions killed.
    pub(super) async fn kill_and_wait(
        &self,
        run: &mut StepRun<'_>,
        facts: ServerFacts,
        sessions: Vec<u64>,
    ) -> Result<(ServerFacts, u32), StepEnd> {
        let killed = u32::try_from(sessions.len()).unwrap_or(u32::MAX);
        let (mut facts, mut remaining) = (facts, sessions);
        while !remaining.is_empty() {
            let (after, current) = self.kill(run, &remaining).await?;
            facts = after;
            remaining.retain(|id| current.contains(id));
            if !remaining.is_empty() && run.time_left() <= KILL_POLL_INTERVAL {
                return Err(run.unknown(format!(
                    "{} executor session(s) of other nodes could not be confirmed gone",
                    remaining.len()
                )));
            }
            if !remaining.is_empty() {
                run.sleep(KILL_POLL_INTERVAL).await;
            }
        }
        run.set_stale_sessions_gone();
        Ok((facts, killed))
    }

    /// Kills the sessions and lists those that remain. This takes one round trip unless one has already
    /// ended.
    async fn kill(&self, run: &mut StepRun<'_>, ids: &[u64]) -> Result<(ServerFacts, Vec<u64>), StepEnd> {
        let (flavor, release) = (run.flavor(), [start_lock::RELEASE.to_owned()]);
        let mut statements = vec![start_lock::ACQUIRE.to_owned()];
        statements.extend(ids.iter().flat_map(|id| kill_own(flavor, *id)).chain(release.clone()));
        match self.list_after(run, &statements).await {
            Err(BatchError::Statement(..)) => {}
            all_killed => return all_killed.map_err(|failure| run.fail(failure)),
        }
        // A session that cannot be killed now is listed again.
        for id in ids {
            if let Err(BatchError::StepEnded(end)) = run.change(&kill_own(flavor, *id)).await {
                return Err(end);
            }
        }
        let remaining = self.list_after(run, &release).await;
        remaining.map_err(|failure| run.fail(failure))
    }
}
