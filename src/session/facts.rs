//! Reads a server's facts in one round trip.

mod binlog_clients;
mod binlog_lock;
mod binlog_server;
mod channels;
mod commits;
pub mod inventory;
mod parse;
mod recorded;
mod replication_group;
mod reserved_connection;
mod statements;
mod worker_errors;

use std::{sync::Arc, time::Duration};

use tokio::time::Instant;

use self::statements::Statements;
use super::{
    Link, MissingGrant, ResultSet, Session, SessionError,
    dialect::{PROFILE_QUERY, Part, Profile},
    grants::lacks_privilege,
};
use quorate_model::{commits::CommitQueue, facts::ServerFacts};

pub use self::recorded::parse_recorded;

/// The result of reading a server's facts once.
#[derive(Debug, Clone, PartialEq)]
pub struct Reading {
    pub facts: ServerFacts,
    /// The parts that could not be read because a privilege is missing. Their fields in `facts` are `None`.
    pub lacking: Vec<MissingGrant>,
    /// The sessions that were committing, if the reading sampled them.
    pub commits: Option<CommitQueue>,
}

/// The optional parts of a reading.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Scope {
    /// The replicas, dump threads and the rest of an inventory.
    pub inventory: bool,
    /// The sessions that are committing.
    pub commits: bool,
    /// The sizes of their transactions.
    pub transaction_sizes: bool,
}

/// Why a reading failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// The session failed, or the server refused a statement.
    #[error(transparent)]
    Session(#[from] SessionError),
    /// The account lacks the privilege for an essential part.
    #[error(transparent)]
    Grant(#[from] MissingGrant),
}

impl ReadError {
    /// Returns whether nothing listens on the server's port.
    pub fn is_refusal(&self) -> bool {
        matches!(self, Self::Session(SessionError::Refused))
    }

    /// Returns whether the server has rejected the account.
    pub fn is_access_denied(&self) -> bool {
        matches!(self, Self::Session(SessionError::AccessDenied { .. }))
    }

    /// Returns whether this node lacked the files or ports to connect.
    pub fn is_exhaustion(&self) -> bool {
        matches!(self, Self::Session(SessionError::Exhausted(_)))
    }
}

/// Reads the facts of one server. It caches the server's `Profile` across sessions, so that a new session
/// needs only one round trip after its login.
#[derive(Debug, Clone, Default)]
pub struct FactsReader {
    statements: Option<Arc<Statements>>,
    lacking: Vec<MissingGrant>,
    user: Arc<str>,
    /// What the greeting of the last session said.
    offers_tls: Option<bool>,
    /// The number of semi-sync clients at the last reading.
    semi_sync_clients: Option<u32>,
}

/// Returns whether the error (an unknown system variable or table) shows that the cached profile is outdated.
fn profile_is_stale(error: &SessionError) -> bool {
    matches!(error.code(), Some(1193 | 1146 | 1109))
}

impl FactsReader {
    /// Creates a reader for sessions of `user`, whose name appears in suggested `GRANT` statements.
    pub fn new(user: impl Into<String>) -> Self {
        Self { user: user.into().into(), ..Self::default() }
    }

    pub fn set_user(&mut self, user: &str) {
        self.user = user.into();
    }

    /// Returns the server's profile, if it has been read.
    pub fn profile(&self) -> Option<&Profile> {
        self.statements.as_ref().map(|statements| &statements.profile)
    }

    /// Reads the server's profile, unless one is cached for its version.
    pub async fn prepare(
        &mut self,
        session: &mut (dyn Link + 'static),
        timeout: Duration,
    ) -> Result<(), SessionError> {
        self.offers_tls = Some(session.offers_tls());
        let is_current = |p: &Profile| p.flavor == session.flavor() && &p.version == session.version();
        if session.version().is_binlog_server() {
            let profile = Profile::new(session.flavor(), session.version().clone(), &ResultSet::default());
            self.statements = Some(Statements::shared(profile));
        } else if !self.profile().is_some_and(is_current) {
            let sets = session.run(PROFILE_QUERY, timeout).await?;
            let no_result = || SessionError::Protocol("the server returned no result".to_owned());
            let result = sets.into_iter().next().ok_or_else(no_result)?;
            let profile = Profile::new(session.flavor(), session.version().clone(), &result);
            self.statements = Some(Statements::shared(profile));
            self.lacking.clear();
        }
        Ok(())
    }

    /// Discards the cached profile, so that the next reading fetches it again.
    pub fn forget(&mut self) {
        self.statements = None;
    }

    /// Returns the statements of a light reading, to append to other statements in one round trip. Empty
    /// before [`Self::prepare`].
    pub fn sql(&self, brief: bool) -> String {
        self.statements.as_ref().map(|all| all.after_step(brief).sql.clone()).unwrap_or_default()
    }

    /// Parses the results of [`Self::sql`].
    pub fn parse(&self, sets: &[ResultSet], brief: bool) -> Result<ServerFacts, SessionError> {
        let Some(statements) = &self.statements else {
            return Err(SessionError::Protocol(
                "the server's capabilities have not been read yet".to_owned(),
            ));
        };
        let facts = parse::facts(&statements.profile, &statements.after_step(brief).parts, sets)?;
        Ok(ServerFacts { offers_tls: self.offers_tls, ..facts })
    }

    /// Reads the facts, including a full inventory if requested. This takes one round trip if the profile is
    /// cached. Parts that the account may not read are skipped and listed in the result.
    pub async fn read(
        &mut self,
        session: &mut Session,
        inventory: bool,
        timeout: Duration,
    ) -> Result<Reading, ReadError> {
        self.read_scope(session, Scope { inventory, ..Scope::default() }, timeout).await
    }

    /// Reads the facts and the optional parts in `scope`.
    pub async fn read_scope(
        &mut self,
        session: &mut (dyn Link + 'static),
        scope: Scope,
        timeout: Duration,
    ) -> Result<Reading, ReadError> {
        if session.version().is_binlog_server() {
            let facts = Box::pin(binlog_server::read(session, timeout)).await?;
            return Ok(Reading { facts, lacking: Vec::new(), commits: None });
        }
        let deadline = Instant::now() + timeout;
        let remaining = || deadline.saturating_duration_since(Instant::now());
        let mut renewed = false;
        if scope.inventory {
            // A plug-in may have been loaded or a privilege granted since the last inventory.
            self.forget();
            self.prepare(session, remaining()).await?;
            if Box::pin(self.may_find_binlog_locked(session, deadline)).await? {
                self.statements = self.statements.take().map(|all| all.without(&binlog_lock::MAY_HANG));
            }
        }
        loop {
            self.prepare(session, remaining()).await?;
            let Some(all) = self.statements.clone() else { continue };
            let (profile, batch) = (&all.profile, all.probe(scope));
            let statements = &batch.parts;
            let response = session.run_all(&batch.sql, remaining()).await?;
            let Some(error) = response.error else {
                let mut facts = parse::facts(profile, statements, &response.sets)?;
                facts.offers_tls = self.offers_tls;
                Box::pin(worker_errors::add(session, &mut facts, remaining())).await?;
                let clients = facts.semi_sync.source_clients;
                let before = std::mem::replace(&mut self.semi_sync_clients, clients);
                if !scope.inventory && before.is_some() && before < clients {
                    Box::pin(binlog_clients::list(session, profile, &mut facts, remaining())).await?;
                }
                if facts.dump_clients.is_some() {
                    Box::pin(binlog_clients::identify(session, profile, &mut facts, remaining())).await?;
                }
                let results = parse::PartResults::new(profile.flavor, statements, &response.sets);
                let commits = commits::read(&results);
                return Ok(Reading { facts, lacking: self.lacking.clone(), commits });
            };
            let Some((part, sql)) = statements.get(response.sets.len()) else { return Err(error.into()) };
            if matches!(part, Part::Purged | Part::Events) {
                // These failures do not mean that the server is unhealthy. An operator may have deleted the
                // oldest binlog file manually, and MariaDB cannot list events if its event tables are
                // outdated.
                self.statements = Some(all.without(&[*part]));
            } else if matches!(part, Part::Commits | Part::Transactions | Part::BinlogBytes) {
                // The facts do not depend on these, and the inventory reports a missing PROCESS privilege.
                self.statements = Some(all.without(&[*part]));
            } else if lacks_privilege(&error) {
                let missing = MissingGrant::new(profile.flavor, *part, sql, &error, &self.user);
                if matches!(part, Part::Variables | Part::Status | Part::Channels) {
                    // An unsupported version may not know the privilege.
                    return Err(session.unsupported().map_or(missing.into(), ReadError::from));
                }
                self.statements = Some(match part {
                    Part::MayProcess => all.without(&[*part, Part::DumpThreads]),
                    _ => all.without(&[*part]),
                });
                self.lacking.push(missing);
            } else if profile_is_stale(&error) && !renewed {
                renewed = true;
                self.forget();
            } else {
                return Err(session.unsupported().unwrap_or(error).into());
            }
        }
    }
}
