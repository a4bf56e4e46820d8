//! The sessions over which one server's logs are read, and the queries about those logs.

use std::time::Duration;

use tokio::time::Instant;

use super::{LogError, LogKind, checkpoints::Checkpoint, listing};
use crate::{ExecutorContext, actions::ReplicationSyntax};
use quorate_core::analysis::applier::{ApplierSettings, relay_log_reason};
use quorate_model::{address::Address, facts::ServerFacts, gtid::GtidSet, server::Flavor};
use quorate_session::{
    FactsReader, Link, Profile, Purpose, ReadError, ResultSet, Scope, SessionError, access,
    identity_condition,
};

/// Access to one server until a deadline. It logs in again whenever a read has ended its session.
pub(crate) struct Reader<'a> {
    context: &'a ExecutorContext,
    address: Address,
    until: Instant,
    session: Option<Box<dyn Link>>,
    profile: Profile,
    /// The facts at the first login.
    pub facts: ServerFacts,
    pub settings: ApplierSettings,
    /// Whether a restart discards the unapplied relay log (`relay_log_recovery`).
    pub(super) discards_relay_log: bool,
}

impl<'a> Reader<'a> {
    pub async fn open(
        context: &'a ExecutorContext,
        address: &Address,
        until: Instant,
    ) -> Result<Self, LogError> {
        let time_left = || until.saturating_duration_since(Instant::now());
        let mut session = context.connect(address, Purpose::Probe).await?;
        let mut facts_reader = FactsReader::default();
        let facts = match facts_reader.read_scope(&mut *session, Scope::default(), time_left()).await {
            Ok(reading) => reading.facts,
            Err(ReadError::Session(error)) => return Err(error.into()),
            Err(ReadError::Grant(missing)) => return Err(LogError::Permanent(missing.to_string())),
        };
        let profile = facts_reader.profile().cloned();
        let profile = profile.ok_or_else(|| LogError::Transient("its version is not known".into()))?;
        let variables = session.run(access::SETTINGS, time_left()).await?;
        let variables = variables.first().map(access::settings).unwrap_or_default();
        let settings = ApplierSettings::from_variables(&variables);
        Ok(Self {
            context,
            address: address.clone(),
            until,
            session: Some(session),
            profile,
            facts,
            settings,
            discards_relay_log: variables
                .iter()
                .any(|(name, value)| name == "relay_log_recovery" && value == "ON"),
        })
    }

    pub async fn close(self) {
        if let Some(session) = self.session {
            session.close().await;
        }
    }

    pub(super) fn flavor(&self) -> Flavor {
        self.profile.flavor
    }

    pub(super) fn time_left(&self) -> Result<Duration, LogError> {
        let left = self.until.saturating_duration_since(Instant::now());
        if left.is_zero() {
            Err(LogError::Transient("the time for reading them has run out".into()))
        } else {
            Ok(left)
        }
    }

    /// Removes the session, for a use that may end it.
    pub(super) async fn take_session(&mut self) -> Result<Box<dyn Link>, LogError> {
        if let Some(session) = self.session.take() {
            return Ok(session);
        }
        let mut session = self.context.connect(&self.address, Purpose::Probe).await?;
        let guard = format!("SELECT ~0 + IF({},0,1)", identity_condition(&self.facts.identity));
        session
            .run(&guard, self.time_left()?)
            .await
            .map_err(|error| LogError::Transient(error.to_string()))?;
        Ok(session)
    }

    /// Returns whether the binlogs can be read over the replication protocol.
    pub(super) async fn can_dump(&mut self) -> Result<bool, LogError> {
        let session = self.take_session().await?;
        Ok(self.session.insert(session).as_session().is_some())
    }

    /// Runs queries. The inner result is theirs, and the outer one is that of the login.
    pub(crate) async fn try_query(
        &mut self,
        sql: &str,
    ) -> Result<Result<Vec<ResultSet>, SessionError>, LogError> {
        let mut session = self.take_session().await?;
        let result = session.run(sql, self.time_left()?).await;
        self.session = result.as_ref().err().is_none_or(SessionError::keeps_session).then_some(session);
        Ok(result)
    }

    async fn query(&mut self, sql: &str) -> Result<Vec<ResultSet>, LogError> {
        Ok(self.try_query(sql).await??)
    }

    pub async fn has_binlog_filters(&mut self) -> Result<bool, LogError> {
        let sets = self.query(self.profile.binlog_status()).await?;
        let mut rows = sets.iter().flat_map(ResultSet::rows);
        Ok(rows.any(|row| row.non_empty("binlog_do_db").or(row.non_empty("binlog_ignore_db")).is_some()))
    }

    /// Returns the log that shows what the server has applied.
    pub(crate) async fn applied_log(&mut self) -> Result<LogKind, LogError> {
        let has_filters = self.facts.log_bin && self.has_binlog_filters().await?;
        let reason = relay_log_reason(&self.facts, self.settings, has_filters);
        Ok(match reason.and(self.facts.channels.first()) {
            Some(channel) => LogKind::Relay(channel.name.clone()),
            None => LogKind::Binlog,
        })
    }

    pub async fn binlog_end(&mut self) -> Result<Checkpoint, LogError> {
        let mut sql = self.profile.binlog_status().to_owned();
        if self.flavor() == Flavor::MariaDb {
            sql += "; SELECT @@GLOBAL.gtid_binlog_state AS state";
        }
        let sets = self.query(&sql).await?;
        let end = sets.first().and_then(ResultSet::first);
        let at = end.and_then(|row| Some((row.non_empty("file")?.to_owned(), row.number("position")?)));
        let state =
            sets.get(1).and_then(|set| GtidSet::parse(Flavor::MariaDb, set.first()?.get("state")?).ok());
        Ok(Checkpoint { at: at.ok_or_else(|| LogError::Permanent("it writes no binlog".into()))?, state })
    }

    pub(super) async fn binlogs(&mut self) -> Result<Vec<(String, Option<u64>)>, LogError> {
        let sets = self.query("SHOW BINARY LOGS").await?;
        let rows = sets.iter().flat_map(ResultSet::rows);
        Ok(rows.filter_map(|row| Some((row.get("log_name")?.to_owned(), row.number("file_size")))).collect())
    }

    /// Returns the position in the relay logs up to which the channel has applied them.
    pub(crate) async fn relay_log_position(&mut self, channel: &str) -> Result<Checkpoint, LogError> {
        let sets =
            self.query(&ReplicationSyntax::new(self.flavor(), &self.facts.version).status(channel)).await?;
        let status = sets.first().and_then(ResultSet::first);
        let at = status.and_then(|row| {
            Some((row.non_empty("relay_log_file")?.to_owned(), row.number("relay_log_pos")?))
        });
        Ok(Checkpoint {
            at: at.ok_or_else(|| LogError::Permanent("it has no relay log".into()))?,
            state: None,
        })
    }

    /// Returns at most `max` relay logs up to `newest`, oldest first. No statement lists them.
    pub(super) async fn relay_logs(
        &mut self,
        channel: &str,
        newest: &str,
        max: usize,
    ) -> Result<Vec<(String, Option<u64>)>, LogError> {
        let (kind, mut files) = (LogKind::Relay(channel.to_owned()), Vec::new());
        for name in std::iter::successors(Some(newest.to_owned()), |name| previous_name(name)).take(max) {
            let first_event = listing::statement(self.flavor(), &kind, (&name, super::FIRST_EVENT), (0, 1));
            match self.query(&first_event).await {
                Ok(_) => files.insert(0, (name, None)),
                Err(LogError::Permanent(_)) if !files.is_empty() => break,
                Err(error) => return Err(error),
            }
        }
        Ok(files)
    }

    /// Returns MariaDB's GTID state at the start of a binlog.
    pub(crate) async fn state_before(&mut self, file: &str) -> Result<GtidSet, LogError> {
        let (session, time_left) = (self.take_session().await?, self.time_left()?);
        Ok(self.session.insert(session).preceding_gtids(file, time_left).await?)
    }

    /// Returns the checkpoints that this node has taken in one of the server's logs.
    pub(super) fn checkpoints(&self, kind: &LogKind) -> Vec<Checkpoint> {
        self.context.checkpoints.of(&self.address, kind)
    }
}

/// Returns the name of the file before `file`.
pub(super) fn previous_name(file: &str) -> Option<String> {
    let (base, number) = file.rsplit_once('.')?;
    Some(format!("{base}.{:06}", number.parse::<u64>().ok()?.checked_sub(1)?))
}
