//! The probe write that shows whether an idle primary can commit.
//!
//! The write may hang for as long as the disk is full or an acknowledgement is missing, and nothing can
//! safely end it then. So it has its own session: in the executor's session it would keep this node from
//! fencing or repairing that server. No caller depends on the result. Every node's probes detect a hung probe
//! write in the same way as a client's.
//!
//! On MySQL, not even `KILL` ends a commit that waits, so the other writes that recur on a primary are sent here too.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use tokio::time::Instant;

use super::{
    ExecutorContext, NOT_POISONED, Permit, StallDetector, batch::GUARD_ERROR, binlog::marker, session_cache,
};
use quorate_core::{
    step::{Action, ServerCommand, Step, StepEnd, StepReport},
    structure::Target,
};
use quorate_model::{address::Address, server::Flavor};
use quorate_session::{FactsReader, Link, Purpose, SessionError, identity_condition};

/// The user-level lock that a session holds while its probe write runs. At most one can hang on a server,
/// whichever node sent it.
const LOCK: &str = "quorate/write_probe";
/// The lock that a session holds while it writes a Pseudo-GTID marker.
const MARKER_LOCK: &str = "quorate/marker";
/// The locks of the writes that release commits. They take turns, because one may have to release another.
const RELEASE_LOCKS: [&str; 3] = ["quorate/release_0", "quorate/release_1", "quorate/release_2"];

/// How long after the server's previous response the write may start, by the server's clock. A frozen server
/// runs what it was sent when it resumes, and may have been replaced by then.
const DEADLINE_S: f64 = 0.5;
/// A session that was not used for this long is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);
/// The server closes a session after this many idle seconds, which releases the lock if this node was cut off
/// while it held it.
const WAIT_TIMEOUT_S: u64 = 60;
/// Bytes of padding in the row. A full file system still accepts writes into the last 4 KiB page of the
/// binlog. The binlog gets the row before and after the change, so every probe write needs a new page.
const PADDING: usize = 1_950;

/// Creates the table. It normally comes with the ownership marker, because later DDL would stop a replica
/// that a backup has locked.
pub(super) const CREATE_TABLE: &str = "CREATE TABLE IF NOT EXISTS quorate.write_probe \
    (id TINYINT NOT NULL PRIMARY KEY, at DATETIME(6) NOT NULL, padding VARBINARY(2000) NOT NULL) ENGINE=InnoDB";

const TOO_MANY_CONNECTIONS: u16 = 1040;
/// Unknown database, and unknown table.
const NO_TABLE: [u16; 2] = [1049, 1146];
/// Errors that only postpone the write: the guard's, a lock wait timeout (a backup), and a server that was
/// made read-only.
const POSTPONED: [u16; 3] = [GUARD_ERROR, 1205, 1290];

/// Idle sessions by server and user name, each with the time of its last use.
type Sessions = BTreeMap<(Address, String), (Box<dyn Link>, Instant)>;

/// Runs probe writes, and keeps their sessions between them.
#[derive(Debug, Default)]
pub(super) struct WriteProbes {
    idle: Arc<Mutex<Sessions>>,
    releases: AtomicUsize,
}

/// A write that must not run in the executor's session.
pub(super) enum Write {
    Probe,
    /// The statement of a Pseudo-GTID marker.
    Marker(String),
    /// An empty transaction, whose acknowledgement covers the earlier ones. Holds an index into `RELEASE_LOCKS`.
    Release(usize),
}

impl Write {
    fn lock(&self) -> &'static str {
        match self {
            Self::Probe => LOCK,
            Self::Marker(_) => MARKER_LOCK,
            Self::Release(turn) => RELEASE_LOCKS[*turn],
        }
    }
}

/// Returns the query for the connections whose writes are running, in the column `id`.
pub(super) fn writers_query() -> String {
    let locks = [LOCK, MARKER_LOCK].into_iter().chain(RELEASE_LOCKS);
    locks.map(|lock| format!("SELECT IS_USED_LOCK('{lock}') AS id")).collect::<Vec<_>>().join(" UNION ALL ")
}

/// Returns whether a step releases waiting commits with a write, which needs no session of the executor.
pub fn is_releasing_write(step: &Step) -> bool {
    matches!(step.action, Action::Tend(ServerCommand::ReleaseCommits { .. }))
        && step.target.identity.flavor == Flavor::MySql
}

/// One running probe write.
pub(super) struct WriteProbe<'a> {
    pub(super) write: Write,
    pub(super) options: &'a ExecutorContext,
    pub(super) target: &'a Target,
    pub(super) permit: &'a Permit,
    pub(super) stall_detector: &'a StallDetector,
    pub(super) until: Instant,
}

impl WriteProbes {
    /// Returns the write that a step consists of. MariaDB's DDL stays in the executor's session, where it cannot overtake
    /// a fence: `read_only` would not stop this account.
    pub(super) fn write_of(&self, step: &Step) -> Option<Write> {
        let Action::Tend(command) = &step.action else { return None };
        match (command, step.target.identity.flavor) {
            (ServerCommand::WriteProbe, _) => Some(Write::Probe),
            (ServerCommand::Mark { name }, Flavor::MySql) => marker::statement(name).map(Write::Marker),
            _ if is_releasing_write(step) => {
                Some(Write::Release(self.releases.fetch_add(1, Ordering::Relaxed) % RELEASE_LOCKS.len()))
            }
            _ => None,
        }
    }

    /// Runs one probe write. A write that was postponed counts as done, with a note: the next one follows soon.
    pub(super) async fn run(&self, probe: WriteProbe<'_>) -> StepEnd {
        let address = &probe.target.address;
        let user = probe.options.keyring.for_server(address).map(|set| set.account.user.clone());
        let key = (address.clone(), user.unwrap_or_default());
        let kept = self.idle.lock().expect(NOT_POISONED).remove(&key);
        let mut session = match kept.map(|(session, _)| session).filter(|session| session.is_open()) {
            Some(session) => session,
            None => match probe.connect().await {
                Ok(session) => session,
                Err(error) => {
                    return StepEnd::Refused { why: format!("cannot connect to {address}: {error}") };
                }
            },
        };
        let end = probe.write(&mut *session).await.unwrap_or_else(|error| match error.code() {
            Some(code) if POSTPONED.contains(&code) && !matches!(probe.write, Write::Release(_)) => {
                postponed(&error.to_string())
            }
            Some(GUARD_ERROR) => StepEnd::Refused {
                why: "an earlier attempt still waits, or the server is slow or no longer the primary"
                    .to_owned(),
            },
            _ if error.keeps_session() => StepEnd::Refused { why: error.to_string() },
            _ => StepEnd::Unknown { why: error.to_string() },
        });
        match end.is_done() {
            true => self.keep(probe.options, key, session),
            // A grant that is added later only applies to a new session.
            false => session.close().await,
        }
        end
    }

    fn keep(&self, options: &ExecutorContext, key: (Address, String), session: Box<dyn Link>) {
        let used = Instant::now();
        self.idle.lock().expect(NOT_POISONED).insert(key.clone(), (session, used));
        let idle = Arc::downgrade(&self.idle);
        let timeout = options.sleep(IDLE_TIMEOUT);
        options.environment.spawn(Box::pin(async move {
            timeout.await;
            let unused = idle.upgrade().and_then(|idle| {
                let mut idle = idle.lock().expect(NOT_POISONED);
                idle.get(&key).filter(|(_, last)| *last == used)?;
                idle.remove(&key)
            });
            if let Some((session, _)) = unused {
                session.close().await;
            }
        }));
    }
}

impl WriteProbe<'_> {
    fn time_left(&self) -> Duration {
        self.until.saturating_duration_since(Instant::now())
    }

    async fn connect(&self) -> Result<Box<dyn Link>, SessionError> {
        let mut session = self.options.connect(&self.target.address, Purpose::Executor).await?;
        // The write may hang, and would keep every node out of a full server.
        if FactsReader::default().is_beyond_limit(&mut *session, self.time_left()).await? {
            session.close().await;
            return Err(SessionError::TooManyConnections {
                code: TOO_MANY_CONNECTIONS,
                message: "only the reserved connection is left".into(),
            });
        }
        session.run(&format!("SET SESSION wait_timeout={WAIT_TIMEOUT_S}"), self.time_left()).await?;
        Ok(session)
    }

    async fn write(&self, session: &mut (dyn Link + 'static)) -> Result<StepEnd, SessionError> {
        let clock = session.run("SELECT UNIX_TIMESTAMP(NOW(6)) AS now_s", self.time_left()).await?;
        let now_s: Option<f64> = clock.first().and_then(|set| set.first()?.number("now_s"));
        let now_s =
            now_s.ok_or_else(|| SessionError::Protocol("the server did not report its time".to_owned()))?;
        // An administrative account can write despite `read_only`. The condition is part of the write itself,
        // which blocks `SET GLOBAL read_only` until it has committed.
        let allowed = format!(
            "CAST(@@global.read_only AS CHAR) IN ('0','OFF') AND UNIX_TIMESTAMP(NOW(6))<{:.6}",
            now_s + DEADLINE_S
        );
        match &self.write {
            Write::Probe => {}
            Write::Marker(statement) => return self.send(session, &allowed, statement).await,
            Write::Release(turn) => {
                // An attempt that waits also keeps the metadata lock on its view's name.
                let statement = format!("DROP VIEW IF EXISTS quorate.release_commits_{turn}");
                return self.send(session, &allowed, &statement).await;
            }
        }
        let insert = format!(
            "INSERT INTO quorate.write_probe (id, at, padding) SELECT 1, NOW(6), REPEAT('.',{PADDING}) FROM DUAL \
             WHERE {allowed} ON DUPLICATE KEY UPDATE at=NOW(6)"
        );
        match self.send(session, &allowed, &insert).await {
            Err(error) if error.code().is_some_and(|code| NO_TABLE.contains(&code)) => {
                let create = format!("CREATE DATABASE IF NOT EXISTS quorate; {CREATE_TABLE}");
                self.send(session, &allowed, &create).await
            }
            other => other,
        }
    }

    /// Sends `statements` under the lock, if this is the right server and `allowed` holds.
    async fn send(
        &self,
        session: &mut (dyn Link + 'static),
        allowed: &str,
        statements: &str,
    ) -> Result<StepEnd, SessionError> {
        if let Some(why) = session_cache::invalid_permit_reason(self.permit, self.stall_detector) {
            return Ok(postponed(why));
        }
        let identity = identity_condition(&self.target.identity);
        let lock = self.write.lock();
        let release = format!("DO RELEASE_LOCK('{lock}')");
        let guard = format!(
            "SELECT ~0 + IF(({identity}) AND {allowed} AND GET_LOCK('{lock}',0)=1,0,1) AS quorate_write_probe"
        );
        let answer = session.run_all(&format!("{guard}; {statements}; {release}"), self.time_left()).await?;
        let Some(error) = answer.error else { return Ok(StepEnd::Done(StepReport::default())) };
        session.run(&release, self.time_left()).await?;
        Err(error)
    }
}

fn postponed(why: &str) -> StepEnd {
    StepEnd::Done(StepReport { note: format!("nothing was written: {why}"), ..StepReport::default() })
}
