//! Trying beforehand what a failover will use on a server: grants, the replication account by a login of its own, TLS. Changes
//! nothing there. Over connections of its own, seldom, and never while something is wrong.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use tokio::time::Instant;

use super::{
    Account, Purpose, ResultSet, Row, Session, SessionError, SessionOptions, Tls,
    line::LOGIN_WITHIN,
    rows::{literal, spelling},
};
use crate::model::{
    access::{Access, CONFIGURED_READ_ONLY, Follows, Login, Mover, PERSISTED},
    address::Address,
    grants::Grants,
    replication_tls::TlsOptions,
    server::Flavor,
    words::{is_plain, tame},
};

/// Longest text of an account, a channel or a setting that is kept.
const TEXT_MAX: usize = 255;
/// Longest path or list of ciphers (MySQL keeps 511 characters).
const PATH_MAX: usize = 1_024;

/// Settings that a check looks at. `SHOW` gives no error for those that a server does not have.
const SETTINGS: &str = "SHOW GLOBAL VARIABLES WHERE Variable_name IN ('require_secure_transport','replica_net_timeout',\
    'slave_net_timeout','skip_replica_start','skip_slave_start','sync_relay_log','relay_log_recovery','max_connections',\
    'rpl_semi_sync_source_timeout','rpl_semi_sync_master_timeout','event_scheduler','performance_schema','transaction_read_only','gtid_strict_mode',\
    'persisted_globals_load')";

/// Looks at one server as `account`, and logs in as `replication` where that is given.
pub async fn look(
    address: &Address,
    account: &Account,
    replication: Option<&Account>,
    node: u64,
    within: Duration,
) -> Result<Access, SessionError> {
    let until = Instant::now() + within;
    let left = || until.saturating_duration_since(Instant::now());
    let options = SessionOptions { login_within: within, ..SessionOptions::new(Purpose::Probe, node) };
    let mut session = Session::open(address, account, &options).await?;
    if session.version().is_binlog_server() {
        return of_binlog_server(session, account, left()).await;
    }
    let asked = SystemTime::now();
    let sets = session.run(&format!("{WHO}; {SETTINGS}"), left()).await?;
    let who = sets.first().and_then(ResultSet::first);
    let mut settings: Vec<(String, String)> = sets.get(1).map(settings).unwrap_or_default();
    settings.extend(boot_settings(&mut session, left()).await?);
    let access = Access {
        flavor: session.flavor(),
        version: session.version().clone(),
        account: quoted(who.and_then(|row| row.get("account")).unwrap_or(&account.user)),
        grants: grants(&mut session, left()).await?,
        offers_tls: session.offers_tls(),
        demands_tls: settings.iter().any(|(name, value)| name == "require_secure_transport" && value == "ON"),
        channels: channels(&mut session, left()).await?,
        has_events: !names(&mut session, EVENTS, left()).await?.is_empty(),
        movers: movers(&mut session, left()).await?,
        clock_off_ms: who.and_then(|row| clock_off_ms(row.number("now_s")?, asked)),
        settings,
        replication: match replication {
            Some(replication) => login(address, replication, session.offers_tls(), node, left()).await,
            None => Login::Unknown { why: "not tried".to_owned() },
        },
    };
    session.close().await;
    Ok(access)
}

/// It has neither grants nor settings to tell of, and is never a primary.
async fn of_binlog_server(
    mut session: Session,
    account: &Account,
    within: Duration,
) -> Result<Access, SessionError> {
    let access = Access {
        flavor: session.flavor(),
        version: session.version().clone(),
        account: quoted(&account.user),
        grants: None,
        offers_tls: session.offers_tls(),
        demands_tls: false,
        channels: channels(&mut session, within).await?,
        has_events: false,
        movers: Vec::new(),
        clock_off_ms: None,
        settings: Vec::new(),
        replication: Login::Unknown { why: "not tried at a binlog server".to_owned() },
    };
    session.close().await;
    Ok(access)
}

/// Whether the server at that address offers TLS; `None` where it does not say at once.
pub async fn offers_tls(address: &Address, account: &Account, node: u64) -> Option<bool> {
    let session = Session::open(address, account, &SessionOptions::new(Purpose::Probe, node)).await.ok()?;
    let offers = session.offers_tls();
    session.close().await;
    Some(offers)
}

/// The scheduler waits for the next one. Whoever may not see the events themselves sees that.
const EVENTS: &str = "SELECT STATE AS name FROM information_schema.PROCESSLIST \
    WHERE USER='event_scheduler' AND STATE='Waiting for next activation'";

const WHO: &str = "SELECT CURRENT_USER() AS account, UNIX_TIMESTAMP(NOW(6)) AS now_s";

fn settings(set: &ResultSet) -> Vec<(String, String)> {
    let read = |row: Row<'_>| Some((spelling(row.get("variable_name")?), row.words("value", TEXT_MAX)));
    set.rows().filter_map(read).collect()
}

/// Reads what the server can tell about the settings that it starts with.
async fn boot_settings(
    session: &mut Session,
    within: Duration,
) -> Result<Vec<(String, String)>, SessionError> {
    let sql = match session.flavor() {
        Flavor::MySql => format!(
            "SELECT CONCAT('{PERSISTED}',VARIABLE_NAME) AS variable_name, VARIABLE_VALUE AS value FROM \
             performance_schema.persisted_variables WHERE VARIABLE_NAME LIKE '%read_only' OR VARIABLE_NAME LIKE 'rpl_semi_sync%'"
        ),
        Flavor::MariaDb => format!(
            "SELECT '{CONFIGURED_READ_ONLY}' AS variable_name, GLOBAL_VALUE AS value FROM information_schema.SYSTEM_VARIABLES \
             WHERE VARIABLE_NAME='READ_ONLY' AND GLOBAL_VALUE_ORIGIN IN ('CONFIG','COMMAND-LINE')"
        ),
    };
    match session.run(&sql, within).await {
        Ok(sets) => Ok(sets.first().map(settings).unwrap_or_default()),
        Err(error) if error.keeps_session() => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

/// The server read its clock after `asked`: it may be ahead by what the way took.
fn clock_off_ms(server_s: f64, asked: SystemTime) -> Option<i64> {
    let own_s = asked.duration_since(UNIX_EPOCH).ok()?.as_secs_f64();
    Some(((server_s - own_s) * 1_000.0) as i64)
}

/// Columns of a channel's status that a new channel is told again, and the option each is (both flavours).
const TLS_OPTIONS: [(&str, &str); 10] = [
    ("source_ssl_ca_file", "SSL_CA"),
    ("source_ssl_ca_path", "SSL_CAPATH"),
    ("source_ssl_cert", "SSL_CERT"),
    ("source_ssl_key", "SSL_KEY"),
    ("source_ssl_cipher", "SSL_CIPHER"),
    ("source_ssl_verify_server_cert", "SSL_VERIFY_SERVER_CERT"),
    ("source_ssl_crl", "SSL_CRL"),
    ("source_ssl_crlpath", "SSL_CRLPATH"),
    ("source_tls_version", "TLS_VERSION"),
    ("source_public_key_path", "PUBLIC_KEY_PATH"),
];

/// `RESET REPLICA ALL` forgets all of it: it is remembered here for the day on which this server is a replica again.
async fn channels(session: &mut Session, within: Duration) -> Result<Vec<Follows>, SessionError> {
    let sql = match session.flavor() {
        Flavor::MySql if session.version().at_least((8, 0, 22)) => "SHOW REPLICA STATUS",
        Flavor::MySql => "SHOW SLAVE STATUS",
        Flavor::MariaDb => "SHOW ALL SLAVES STATUS",
    };
    let sets = match session.run(sql, within).await {
        Ok(sets) => sets,
        Err(error) if error.keeps_session() => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    let channel = |row: Row<'_>| {
        let source = Address::told(row.filled("source_host")?, row.number("source_port")?)?;
        let encrypts = row.switch("source_ssl_allowed") == Some(true);
        let user = row.words("source_user", TEXT_MAX);
        Some(Follows { source, user, tls: encrypts.then(|| tls_options(&row)) })
    };
    Ok(sets.iter().flat_map(|set| set.rows().filter_map(channel).collect::<Vec<_>>()).collect())
}

fn tls_options(row: &Row<'_>) -> TlsOptions {
    let told = TLS_OPTIONS.iter().filter_map(|(column, option)| {
        let value = row.filled(column)?;
        let value = match *option {
            "SSL_VERIFY_SERVER_CERT" => u8::from(row.switch(column)?).to_string(),
            _ => value.to_owned(),
        };
        // A path that steers a terminal is none.
        (value.chars().count() <= PATH_MAX && value.chars().all(is_plain))
            .then(|| ((*option).to_owned(), value))
    });
    told.collect()
}

/// `user@host` as a statement names it.
fn quoted(account: &str) -> String {
    let account = tame(account, TEXT_MAX);
    match account.rsplit_once('@') {
        Some((user, host)) => format!("{}@{}", literal(user), literal(host)),
        None => literal(&account),
    }
}

/// Without a name it tells of the roles that are switched on, too (both flavours). `None`: the server says nothing that is
/// understood, which proves nothing.
async fn grants(session: &mut Session, within: Duration) -> Result<Option<Grants>, SessionError> {
    let sets = match session.run("SHOW GRANTS", within).await {
        Ok(sets) => sets,
        Err(error) if error.keeps_session() => return Ok(None),
        Err(error) => return Err(error),
    };
    let Some(set) = sets.first() else { return Ok(None) };
    let lines: Vec<&str> = set.rows().filter_map(|row| row.only()).collect();
    Ok((!lines.is_empty()).then(|| Grants::parse(lines)))
}

/// A login as a replica's receiver does it: over TLS where the server offers that, with whoever answers where no authority is
/// named, since an account that demands TLS is refused without it like one with another password (1045). One refusal is enough:
/// accounts may lock themselves after a few.
async fn login(
    address: &Address,
    replication: &Account,
    offers_tls: bool,
    node: u64,
    within: Duration,
) -> Login {
    let plain = replication.tls == Tls::Off;
    let ways: &[bool] = if plain && offers_tls { &[true, false] } else { &[false] };
    let mut why = String::new();
    for any_tls in ways.iter().copied() {
        let options =
            SessionOptions { login_within: within, any_tls, ..SessionOptions::new(Purpose::Probe, node) };
        match Session::open(address, replication, &options).await {
            Ok(session) => return let_in(session, &replication.user, any_tls || !plain, within).await,
            Err(SessionError::AccessDenied { code, message }) => {
                return Login::Refused { user: replication.user.clone(), code, why: message, worked: false };
            }
            // Perhaps one of TLS: without it there may be a way.
            Err(error) => why = error.to_string(),
        }
    }
    Login::Unknown { why }
}

/// Whether a replica that is given this account would be let in there, and served, as far as this node can tell.
pub async fn lets_in(address: &Address, replication: &Account, node: u64) -> bool {
    login(address, replication, true, node, LOGIN_WITHIN).await.serves()
}

async fn let_in(mut session: Session, user: &str, over_tls: bool, within: Duration) -> Login {
    let known = session.run("SELECT CURRENT_USER() AS account", within).await;
    let account = known.ok().and_then(|sets| Some(quoted(sets.first()?.first()?.get("account")?)));
    let grants = grants(&mut session, within).await.ok().flatten();
    session.close().await;
    Login::Works {
        account: account.unwrap_or_else(|| quoted(user)),
        may_replicate: grants.map(|grants| grants.has("REPLICATION SLAVE")),
        over_tls,
    }
}

/// What points this server elsewhere without asking.
async fn movers(session: &mut Session, within: Duration) -> Result<Vec<Mover>, SessionError> {
    let mut found = Vec::new();
    if session.flavor() == Flavor::MySql && session.version().at_least((8, 0, 22)) {
        let sql = "SELECT CHANNEL_NAME AS name FROM performance_schema.replication_connection_configuration \
                   WHERE SOURCE_CONNECTION_AUTO_FAILOVER='1'";
        for name in names(session, sql, within).await? {
            found.push(Mover {
                what: format!("channel '{name}' has SOURCE_CONNECTION_AUTO_FAILOVER=1: its receiver goes to another source by itself"),
                mend: format!(
                    "STOP REPLICA FOR CHANNEL {channel}; CHANGE REPLICATION SOURCE TO SOURCE_CONNECTION_AUTO_FAILOVER=0 \
                     FOR CHANNEL {channel}; START REPLICA FOR CHANNEL {channel}",
                    channel = literal(&name)
                ),
            });
        }
    }
    // MaxScale's monitors hold it while they may act, where they cooperate.
    let sql = "SELECT 'MaxScale' AS name FROM DUAL WHERE IS_USED_LOCK('maxscale_mariadbmonitor') IS NOT NULL";
    for _ in names(session, sql, within).await? {
        found.push(Mover {
            what: "a monitor of MaxScale holds its lock here: it may promote and re-point servers".to_owned(),
            mend:
                "set auto_failover=false, auto_rejoin=false and enforce_read_only_slaves=false in its monitor"
                    .to_owned(),
        });
    }
    let sql = "SELECT DISTINCT USER AS name FROM information_schema.PROCESSLIST \
               WHERE USER IN ('orchestrator','orc_client_user','orchestrator_srv','replication-manager','mha','mhauser')";
    for name in names(session, sql, within).await? {
        found.push(Mover {
            what: format!("account '{name}' is connected, as another failover manager's would be"),
            mend: "stop that manager, or its automatic recoveries".to_owned(),
        });
    }
    Ok(found)
}

/// What the server does not know, or does not show to this account, is not there.
async fn names(session: &mut Session, sql: &str, within: Duration) -> Result<Vec<String>, SessionError> {
    match session.run(sql, within).await {
        Ok(sets) => Ok(sets
            .iter()
            .flat_map(|set| set.rows().map(|row| row.words("name", TEXT_MAX)).collect::<Vec<_>>())
            .collect()),
        Err(error) if error.keeps_session() => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

/// Pause after the first refused login; doubles with each. Some accounts lock themselves after a few.
const REFUSED_PAUSE: Duration = Duration::from_secs(50);
const REFUSED_PAUSE_MAX: Duration = Duration::from_secs(1_600);

/// What was found out about each server, as it was last looked at; shared by whoever looks and whoever acts.
#[derive(Debug, Clone, Default)]
pub struct Accesses(Arc<Mutex<BTreeMap<Address, Entry>>>);

#[derive(Debug, Clone)]
struct Entry {
    access: Arc<Access>,
    /// How often in a row the replication account was refused, and when it is tried again.
    refused: Option<(u32, Instant)>,
}

impl Accesses {
    fn all(&self) -> MutexGuard<'_, BTreeMap<Address, Entry>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What is known of the server at that address.
    pub fn of(&self, address: &Address) -> Option<Arc<Access>> {
        self.all().get(address).map(|entry| entry.access.clone())
    }

    /// Whether the replication account may be tried there again.
    pub fn may_try(&self, address: &Address) -> bool {
        let refused = self.all().get(address).and_then(|entry| entry.refused);
        refused.is_none_or(|(_, again)| Instant::now() >= again)
    }

    /// Takes in what was found. Of a login that was not `tried` the last one counts; and a primary has no channel: what its last one
    /// had stays on record.
    pub fn note(&self, address: &Address, mut access: Access, tried: bool) -> Arc<Access> {
        let mut all = self.all();
        let before = all.remove(address);
        if let Some(before) = &before {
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
            (Login::Refused { .. }, refused) => {
                let times = refused.map_or(0, |(times, _)| times);
                let pause = (REFUSED_PAUSE * 2_u32.pow(times.min(5))).min(REFUSED_PAUSE_MAX);
                Some((times.saturating_add(1), Instant::now() + pause))
            }
            _ => None,
        };
        let access = Arc::new(access);
        all.insert(address.clone(), Entry { access: access.clone(), refused });
        access
    }

    /// What encrypted the last channel of `server`; where it never had one, that of a fellow which replicates from it or from
    /// `source`.
    pub fn tls_options(&self, server: &Address, source: &Address) -> Option<TlsOptions> {
        let all = self.all();
        if let Some(own) = all.get(server).and_then(|entry| entry.access.channels.first()) {
            return own.tls.clone();
        }
        let mut channels = all.values().flat_map(|entry| &entry.access.channels);
        channels.find(|fellow| fellow.source == *source || fellow.source == *server)?.tls.clone()
    }
}
