//! The access check, which tests in advance what a failover will need on a server: grants, a login with the
//! replication account, and TLS. It changes nothing on the server. It uses its own connections, runs rarely,
//! and never runs during a failure.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use tokio::time::Instant;

use super::{
    Account, Purpose, ResultSet, Row, Session, SessionError, SessionOptions, Tls, channel_setups,
    dial::LOGIN_TIMEOUT,
    privileged,
    rows::{literal, normalize_name},
};
use quorate_model::{
    access::{Access, ExternalFailover, Login, LoginTls, PASSWORD_TOO_LONG, Privileged},
    address::Address,
    channel_setup::ChannelSetup,
    facts::ServerFacts,
    grants::Grants,
    server::Flavor,
    text::sanitize_text,
};

/// The longest account name, channel name or setting that is kept.
const TEXT_MAX: usize = 255;

/// The query for the settings that the checks use. `SHOW` does not fail on variables that a server lacks.
pub const SETTINGS: &str = "SHOW GLOBAL VARIABLES WHERE Variable_name IN ('require_secure_transport','replica_net_timeout',\
    'slave_net_timeout','skip_replica_start','skip_slave_start','sync_relay_log','relay_log_recovery','max_connections',\
    'rpl_semi_sync_source_timeout','rpl_semi_sync_master_timeout','event_scheduler','performance_schema','transaction_read_only','gtid_strict_mode',\
    'persisted_globals_load','replica_parallel_workers','slave_parallel_workers','slave_parallel_threads',\
    'replica_preserve_commit_order','slave_preserve_commit_order','replica_exec_mode','slave_exec_mode',\
    'replica_skip_errors','slave_skip_errors','sync_binlog','innodb_flush_log_at_trx_commit','binlog_format',\
    'max_statement_time','ssl_ca','clone_ssl_ca')";

/// Runs the access check on one server as `account`. If `replication` is given, also tests a login with that
/// account.
pub async fn check_access(
    address: &Address,
    account: &Account,
    replication: Option<&Account>,
    node: u64,
    timeout: Duration,
) -> Result<Access, SessionError> {
    // Each statement gets what is left of the time, which may be nothing.
    read_access(address, account, replication, node, timeout).await.map_err(|error| match error {
        SessionError::Silent { awaited: awaited @ "answer", .. } => {
            SessionError::Silent { awaited, after: timeout }
        }
        other => other,
    })
}

async fn read_access(
    address: &Address,
    account: &Account,
    replication: Option<&Account>,
    node: u64,
    timeout: Duration,
) -> Result<Access, SessionError> {
    let deadline = Instant::now() + timeout;
    let remaining = || deadline.saturating_duration_since(Instant::now());
    let options = SessionOptions { login_within: timeout, ..SessionOptions::new(Purpose::Probe, node) };
    let mut session = Session::open(address, account, &options).await?;
    if session.version().is_binlog_server() {
        return check_binlog_server(session, account, remaining()).await;
    }
    let sent_at = SystemTime::now();
    let sets = session.run(&format!("{CURRENT_USER_AND_TIME}; {SETTINGS}"), remaining()).await?;
    let user_row = sets.first().and_then(ResultSet::first);
    let mut settings: Vec<(String, String)> = sets.get(1).map(settings).unwrap_or_default();
    let is_old_name = |row: Row<'_>| row.get("variable_name") == Some("rpl_semi_sync_master_timeout");
    let boot = boot_settings(&mut session, remaining()).await?;
    settings.extend(boot.status);
    let channel_setups::Channels { setups, has_unused_relay_log } =
        channel_setups::read(&mut session, remaining()).await?;
    let too_long = replication.and_then(|replication| refuse_long_password(replication, session.flavor()));
    let mut access = Access {
        flavor: session.flavor(),
        version: session.version().clone(),
        account: quoted(user_row.and_then(|row| row.get("account")).unwrap_or(&account.user)),
        grants: grants(&mut session, remaining()).await?,
        offers_tls: session.offers_tls(),
        login_tls: session.login_tls(account),
        demands_tls: settings.iter().any(|(name, value)| name == "require_secure_transport" && value == "ON"),
        channels: setups,
        has_events: !names(&mut session, EVENTS, remaining()).await?.is_empty(),
        movers: external_failovers(&mut session, remaining()).await?,
        clock_off_ms: user_row.and_then(|row| clock_offset_ms(row.number("now_s")?, sent_at)),
        settings,
        persisted: boot.persisted,
        is_configured_read_only: boot.is_configured_read_only,
        is_configured_to_acknowledge: boot.is_configured_to_acknowledge,
        privileged: privileged::read(&mut session, remaining()).await?,
        has_old_semi_sync_names: sets.get(1).is_some_and(|set| set.rows().any(is_old_name)),
        has_unused_relay_log,
        // These two come from the binlogs, which the executor reads.
        has_marker: false,
        writes_beside_heartbeats: None,
        replication: Login::Unknown { why: "not tried".to_owned() },
    };
    session.close().await;
    if let Some(replication) = replication {
        access.replication = match too_long {
            Some(refusal) => refusal,
            None => login(address, replication, node, remaining()).await,
        };
    }
    Ok(access)
}

/// Refuses a password with which a client can log in, but which a replication channel cannot store.
fn refuse_long_password(replication: &Account, flavor: Flavor) -> Option<Login> {
    let max = match flavor {
        Flavor::MySql => 32,
        Flavor::MariaDb => 96,
    };
    let password = replication.password.expose();
    let has_wide_character = flavor == Flavor::MariaDb && password.chars().any(|c| c.len_utf8() == 4);
    (password.len() > max || has_wide_character).then(|| Login::Refused {
        user: replication.user.clone(),
        code: PASSWORD_TOO_LONG,
        why: format!(
            "a replication channel accepts a password of at most {max} characters (bytes, if it is not ASCII){}",
            if has_wide_character { ", and none of four bytes, such as an emoji" } else { "" }
        ),
        worked: false,
    })
}

/// Runs the access check on a binlog server, which has no grants or settings to read and is never a primary.
async fn check_binlog_server(
    mut session: Session,
    account: &Account,
    timeout: Duration,
) -> Result<Access, SessionError> {
    let access = Access {
        account: quoted(&account.user),
        offers_tls: session.offers_tls(),
        login_tls: session.login_tls(account),
        channels: channel_setups::read(&mut session, timeout).await?.setups,
        replication: Login::Unknown { why: "not tried on a binlog server".to_owned() },
        ..Access::new(session.flavor(), session.version().clone())
    };
    session.close().await;
    Ok(access)
}

/// Returns whether the server offers TLS, or `None` if a quick login fails.
pub async fn offers_tls(address: &Address, account: &Account, node: u64) -> Option<bool> {
    let session = Session::open(address, account, &SessionOptions::new(Purpose::Probe, node)).await.ok()?;
    let offers = session.offers_tls();
    session.close().await;
    Some(offers)
}

/// The query that finds an event scheduler with an event waiting to run. It works even for an account that
/// cannot see the events.
const EVENTS: &str = "SELECT STATE AS name FROM information_schema.PROCESSLIST \
    WHERE USER='event_scheduler' AND STATE='Waiting for next activation'";

const CURRENT_USER_AND_TIME: &str = "SELECT CURRENT_USER() AS account, UNIX_TIMESTAMP(NOW(6)) AS now_s";

/// Returns the result of [`SETTINGS`], with the newer names of the variables.
pub fn settings(set: &ResultSet) -> Vec<(String, String)> {
    let read =
        |row: Row<'_>| Some((normalize_name(row.get("variable_name")?), row.sanitized("value", TEXT_MAX)));
    set.rows().filter_map(read).collect()
}

/// What a server can report about the settings that it starts with.
#[derive(Default)]
struct BootSettings {
    persisted: Vec<(String, String)>,
    is_configured_read_only: bool,
    is_configured_to_acknowledge: bool,
    /// MariaDB's `Rpl_status`, which shows `init_rpl_role`.
    status: Vec<(String, String)>,
}

async fn boot_settings(session: &mut Session, timeout: Duration) -> Result<BootSettings, SessionError> {
    let flavor = session.flavor();
    let sql = match flavor {
        Flavor::MySql if flavor.is_before_mysql_8(session.version()) => return Ok(BootSettings::default()),
        Flavor::MySql => {
            "SELECT VARIABLE_NAME AS variable_name, VARIABLE_VALUE AS value FROM performance_schema.persisted_variables \
             WHERE VARIABLE_NAME LIKE '%read_only' OR VARIABLE_NAME LIKE 'rpl_semi_sync%'; \
             SELECT g.VARIABLE_VALUE AS value FROM performance_schema.variables_info i \
             JOIN performance_schema.global_variables g USING (VARIABLE_NAME) \
             WHERE VARIABLE_NAME IN ('rpl_semi_sync_replica_enabled','rpl_semi_sync_slave_enabled') \
             AND i.VARIABLE_SOURCE NOT IN ('COMPILED','DYNAMIC','PERSISTED')"
        }
        Flavor::MariaDb => {
            "SELECT GLOBAL_VALUE AS value FROM information_schema.SYSTEM_VARIABLES \
             WHERE VARIABLE_NAME='READ_ONLY' AND GLOBAL_VALUE_ORIGIN IN ('CONFIG','COMMAND-LINE'); \
             SELECT GLOBAL_VALUE AS value FROM information_schema.SYSTEM_VARIABLES \
             WHERE VARIABLE_NAME='RPL_SEMI_SYNC_SLAVE_ENABLED' AND GLOBAL_VALUE_ORIGIN IN ('CONFIG','COMMAND-LINE'); \
             SHOW GLOBAL STATUS WHERE Variable_name='Rpl_status'"
        }
    };
    let sets = match session.run(sql, timeout).await {
        Ok(sets) => sets,
        Err(error) if error.keeps_session() => Vec::new(),
        Err(error) => return Err(error),
    };
    let variables = |at: usize| sets.get(at).map(settings).unwrap_or_default();
    let is_configured_to_acknowledge = sets.get(1).and_then(|set| set.first()?.switch("value")) == Some(true);
    Ok(match flavor {
        Flavor::MySql => {
            BootSettings { persisted: variables(0), is_configured_to_acknowledge, ..BootSettings::default() }
        }
        Flavor::MariaDb => {
            let read_only = sets.first().and_then(|set| set.first()?.get("value"));
            BootSettings {
                is_configured_read_only: matches!(read_only, Some("ON" | "NO_LOCK" | "NO_LOCK_NO_ADMIN")),
                is_configured_to_acknowledge,
                status: variables(2),
                ..BootSettings::default()
            }
        }
    })
}

/// Returns how far the server's clock is ahead. The server read its clock after `sent_at`, so the result
/// includes the network delay.
fn clock_offset_ms(server_s: f64, sent_at: SystemTime) -> Option<i64> {
    let own_s = sent_at.duration_since(UNIX_EPOCH).ok()?.as_secs_f64();
    Some(((server_s - own_s) * 1_000.0) as i64)
}

/// Quotes `user@host` for use in a statement.
fn quoted(account: &str) -> String {
    let account = sanitize_text(account, TEXT_MAX);
    match account.rsplit_once('@') {
        Some((user, host)) => format!("{}@{}", literal(user), literal(host)),
        None => literal(&account),
    }
}

/// Reads the session's grants. `SHOW GRANTS` without an account name includes the active roles on both
/// flavors. Returns `None` if the result is unusable, which does not mean that a privilege is missing.
async fn grants(session: &mut Session, timeout: Duration) -> Result<Option<Grants>, SessionError> {
    let sets = match session.run("SHOW GRANTS", timeout).await {
        Ok(sets) => sets,
        Err(error) if error.keeps_session() => return Ok(None),
        Err(error) => return Err(error),
    };
    let Some(set) = sets.first() else { return Ok(None) };
    let lines: Vec<&str> = set.rows().filter_map(|row| row.only()).collect();
    Ok((!lines.is_empty()).then(|| Grants::parse(lines)))
}

/// Logs in the way a replica's receiver does. It uses TLS if the server offers it, without verifying the
/// certificate unless a CA is configured, because an account that requires TLS is otherwise refused with the
/// same error as a wrong password (1045). It stops after one refusal, because accounts may lock after a few
/// failed logins.
async fn login(address: &Address, replication: &Account, node: u64, timeout: Duration) -> Login {
    let tls = if replication.tls == Tls::Off { Tls::Preferred } else { replication.tls.clone() };
    let account = Account { tls, ..replication.clone() };
    let options = SessionOptions { login_within: timeout, ..SessionOptions::new(Purpose::Probe, node) };
    match Session::open(address, &account, &options).await {
        Ok(session) => {
            if let Some(refusal) = refuse_long_password(&account, session.flavor()) {
                session.close().await;
                return refusal;
            }
            let over_tls = session.login_tls(&account) != LoginTls::Unverified { is_encrypted: false };
            describe_login(session, &account.user, over_tls, timeout).await
        }
        Err(SessionError::AccessDenied { code, message }) => {
            Login::Refused { user: account.user, code, why: message, worked: false }
        }
        Err(error) => Login::Unknown { why: error.to_string() },
    }
}

/// Returns whether a replica could log in with this account and replicate, as far as this node can tell.
pub async fn accepts_replication_login(address: &Address, replication: &Account, node: u64) -> bool {
    login(address, replication, node, LOGIN_TIMEOUT).await.allows_replication()
}

async fn describe_login(mut session: Session, user: &str, over_tls: bool, timeout: Duration) -> Login {
    let current_user = session.run("SELECT CURRENT_USER() AS account", timeout).await;
    let account = current_user.ok().and_then(|sets| Some(quoted(sets.first()?.first()?.get("account")?)));
    let grants = grants(&mut session, timeout).await.ok().flatten();
    session.close().await;
    Login::Works {
        account: account.unwrap_or_else(|| quoted(user)),
        may_replicate: grants.map(|grants| grants.has("REPLICATION SLAVE")),
        over_tls,
    }
}

/// Finds mechanisms outside Quorate that can re-point this server.
async fn external_failovers(
    session: &mut Session,
    timeout: Duration,
) -> Result<Vec<ExternalFailover>, SessionError> {
    let mut found = Vec::new();
    if session.flavor() == Flavor::MySql && session.version().at_least((8, 0, 22)) {
        let sql = "SELECT CHANNEL_NAME AS name FROM performance_schema.replication_connection_configuration \
                   WHERE SOURCE_CONNECTION_AUTO_FAILOVER='1'";
        for name in names(session, sql, timeout).await? {
            found.push(ExternalFailover {
                what: format!("channel '{name}' has SOURCE_CONNECTION_AUTO_FAILOVER=1, so it switches to \
                     another source automatically"),
                mend: format!(
                    "STOP REPLICA FOR CHANNEL {channel}; CHANGE REPLICATION SOURCE TO SOURCE_CONNECTION_AUTO_FAILOVER=0 \
                     FOR CHANNEL {channel}; START REPLICA FOR CHANNEL {channel}",
                    channel = literal(&name)
                ),
            });
        }
    }
    // With cooperative monitoring, the active MaxScale monitor holds this lock.
    let sql = "SELECT 'MaxScale' AS name FROM DUAL WHERE IS_USED_LOCK('maxscale_mariadbmonitor') IS NOT NULL";
    for _ in names(session, sql, timeout).await? {
        found.push(ExternalFailover {
            what: "a MaxScale monitor holds its lock on this server and may promote and re-point servers"
                .to_owned(),
            mend: "set auto_failover=false, auto_rejoin=false and enforce_read_only_slaves=false in \
                 the MaxScale monitor"
                .to_owned(),
        });
    }
    let sql = "SELECT DISTINCT USER AS name FROM information_schema.PROCESSLIST \
               WHERE USER IN ('orchestrator','orc_client_user','orchestrator_srv','replication-manager','mha','mhauser')";
    for name in names(session, sql, timeout).await? {
        found.push(ExternalFailover {
            what: format!(
                "account '{name}' is connected, which suggests that another failover manager is running"
            ),
            mend: "stop that manager, or disable its automatic recoveries".to_owned(),
        });
    }
    Ok(found)
}

/// Returns the column `name` of a query's result. An SQL error, such as an unknown table or a missing
/// privilege, gives an empty list.
async fn names(session: &mut Session, sql: &str, timeout: Duration) -> Result<Vec<String>, SessionError> {
    match session.run(sql, timeout).await {
        Ok(sets) => Ok(sets
            .iter()
            .flat_map(|set| set.rows().map(|row| row.sanitized("name", TEXT_MAX)).collect::<Vec<_>>())
            .collect()),
        Err(error) if error.keeps_session() => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

/// The backoff after the first refused login. It doubles with each refusal, because some accounts lock after
/// a few.
const REFUSED_BACKOFF: Duration = Duration::from_secs(50);
/// The same for an account that has worked before. It is probably being rotated, and will soon work again.
const ROTATION_BACKOFF: Duration = Duration::from_secs(4);
const REFUSED_BACKOFF_MAX: Duration = Duration::from_secs(1_600);

/// The most users that are remembered from earlier checks of a server.
const USERS_KEPT: usize = 100;

/// The latest access check result of each server, shared between the tasks that check and those that change
/// servers.
#[derive(Debug, Clone, Default)]
pub struct AccessCache(Arc<Mutex<BTreeMap<Address, Entry>>>);

#[derive(Debug, Clone)]
struct Entry {
    access: Arc<Access>,
    /// The number of consecutive refusals of the replication account, and when to try it again.
    refused: Option<(u32, Instant)>,
}

impl AccessCache {
    fn all(&self) -> MutexGuard<'_, BTreeMap<Address, Entry>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the latest result for the server at `address`.
    pub fn get(&self, address: &Address) -> Option<Arc<Access>> {
        self.all().get(address).map(|entry| entry.access.clone())
    }

    /// Returns whether the server at `address` is known to offer TLS.
    pub fn offers_tls(&self, address: &Address) -> bool {
        self.all().get(address).is_some_and(|entry| entry.access.offers_tls)
    }

    /// Marks the channels that are encrypted although they would also connect without TLS.
    pub fn mark_encrypted(&self, facts: &mut ServerFacts) {
        for channel in facts.channels.iter_mut().filter(|channel| channel.tls) {
            channel.needs_tls |= self.offers_tls(&channel.source);
        }
    }

    /// Returns whether the backoff after a refused replication login has expired.
    pub fn may_try(&self, address: &Address) -> bool {
        let refused = self.all().get(address).and_then(|entry| entry.refused);
        refused.is_none_or(|(_, retry_at)| Instant::now() >= retry_at)
    }

    /// Stores a new result. If the replication login was not `tried`, the previous login result is kept. If
    /// the server has no channel, as on a primary, its previous channels are kept.
    pub fn record(&self, address: &Address, mut access: Access, tried: bool) -> Arc<Access> {
        let mut all = self.all();
        let before = all.remove(address);
        if let Some(before) = &before {
            // A demoted primary no longer runs its events, and without the grant nothing shows that they run elsewhere.
            let is_blind = access.grants.as_ref().is_some_and(|grants| !grants.has("EVENT"));
            access.has_events |= before.access.has_events && is_blind && !access.channels.is_empty();
            // A client may connect only now and then.
            if let (Privileged::Hidden { connected }, Privileged::Hidden { connected: earlier }) =
                (&mut access.privileged, &before.access.privileged)
            {
                connected.extend(earlier.iter().take(USERS_KEPT).cloned());
            }
            if access.channels.is_empty() {
                access.channels = before.access.channels.clone();
            }
            match &mut access.replication {
                last if !tried => *last = before.access.replication.clone(),
                Login::Refused { worked, .. } => {
                    let before = &before.access.replication;
                    *worked = matches!(before, Login::Works { .. } | Login::Refused { worked: true, .. });
                }
                _ => {}
            }
        }
        let refused = match (&access.replication, before.and_then(|entry| entry.refused)) {
            (_, refused) if !tried => refused,
            (Login::Refused { worked, .. }, refused) => {
                let first = if *worked { ROTATION_BACKOFF } else { REFUSED_BACKOFF };
                let refusals = refused.map_or(0, |(refusals, _)| refusals);
                let backoff = (first * 2_u32.pow(refusals.min(5))).min(REFUSED_BACKOFF_MAX);
                Some((refusals.saturating_add(1), Instant::now() + backoff))
            }
            _ => None,
        };
        let access = Arc::new(access);
        all.insert(address.clone(), Entry { access: access.clone(), refused });
        access
    }

    /// Returns the last channel of `server`. If it never had one, returns that of another replica that replicates from
    /// `server` or from `source`.
    pub fn similar_channel(&self, server: &Address, source: &Address) -> Option<ChannelSetup> {
        let all = self.all();
        let mut channels = all.values().flat_map(|entry| &entry.access.channels);
        let own = all.get(server).and_then(|entry| entry.access.channels.first());
        own.or_else(|| channels.find(|channel| channel.source == *source || channel.source == *server))
            .cloned()
    }
}
