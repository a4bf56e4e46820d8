//! Stops and starts the receiver, and builds the statements that refer to a channel.

use super::{
    reset,
    sessions::{self, OtherNodeSessions},
    silent_source,
};
use crate::batch::{BatchError, StepRun, done};
use quorate_core::{
    plan::applied::{is_applied, restart_may_repeat, start_would_lose},
    step::StepEnd,
};
use quorate_model::{
    facts::{Channel, Receiver, ServerFacts},
    server::{Flavor, Version},
};
use quorate_session::literal;

/// The channel does not exist (MySQL).
const NO_SUCH_CHANNEL: u16 = 3074;
/// The named connection does not exist (MariaDB), or the server is not a replica.
const NO_CONNECTION: [u16; 2] = [1617, 1200];

/// Builds replication statements for one flavor and version. Every statement names its channel.
pub(crate) struct ReplicationSyntax {
    flavor: Flavor,
    /// `REPLICA` since MySQL 8.0.22, otherwise `SLAVE`. MySQL 8.4 removed `START SLAVE` and the related
    /// statements.
    noun: &'static str,
}

impl ReplicationSyntax {
    pub(crate) fn new(flavor: Flavor, version: &Version) -> Self {
        let new = flavor == Flavor::MySql && version.at_least((8, 0, 22));
        Self { flavor, noun: if new { "REPLICA" } else { "SLAVE" } }
    }

    /// Returns the `START` or `STOP` statement for `thread`: `IO_THREAD`, `SQL_THREAD`, or empty for both.
    pub(super) fn control(&self, verb: &str, thread: &str, channel: &str) -> String {
        let (noun, name) = (self.noun, literal(channel));
        match self.flavor {
            Flavor::MySql => format!("{verb} {noun} {thread} FOR CHANNEL {name}"),
            Flavor::MariaDb => format!("{verb} SLAVE {name} {thread}"),
        }
    }

    /// Returns the statement that shows the channel's status.
    pub(crate) fn status(&self, channel: &str) -> String {
        let (noun, name) = (self.noun, literal(channel));
        match self.flavor {
            Flavor::MySql => format!("SHOW {noun} STATUS FOR CHANNEL {name}"),
            Flavor::MariaDb => format!("SHOW SLAVE {name} STATUS"),
        }
    }

    /// Returns the statement that discards the relay log but keeps the source.
    pub(super) fn reset(&self, channel: &str) -> String {
        let (noun, name) = (self.noun, literal(channel));
        match self.flavor {
            Flavor::MySql => format!("RESET {noun} FOR CHANNEL {name}"),
            Flavor::MariaDb => format!("RESET SLAVE {name}"),
        }
    }

    /// Returns the statement that removes the channel.
    pub(super) fn reset_all(&self, channel: &str) -> String {
        let (noun, name) = (self.noun, literal(channel));
        match self.flavor {
            Flavor::MySql => format!("RESET {noun} ALL FOR CHANNEL {name}"),
            Flavor::MariaDb => format!("RESET SLAVE {name} ALL"),
        }
    }
}

impl StepRun<'_> {
    pub(super) fn syntax(&self) -> Result<ReplicationSyntax, StepEnd> {
        Ok(ReplicationSyntax::new(self.flavor(), &self.profile()?.version))
    }
}

pub(super) fn channel<'a>(facts: &'a ServerFacts, name: &str) -> Option<&'a Channel> {
    facts.channel(name)
}

/// Returns whether the error says that the channel does not exist.
pub(super) fn is_no_channel(failure: &BatchError) -> bool {
    let BatchError::Statement(_, error) = failure else { return false };
    error.code().is_some_and(|code| code == NO_SUCH_CHANNEL || NO_CONNECTION.contains(&code))
}

/// Stops the receiver and makes sure that it stays stopped: any START that another node sent earlier has
/// either run or never will. Returns the facts read after that.
pub(super) async fn stop(run: &mut StepRun<'_>, name: &str) -> Result<StepEnd, StepEnd> {
    let others = OtherNodeSessions::unless_gone(run);
    let (facts, sessions) = stop_once(run, name, &others).await?;
    let (facts, killed) = others.kill_and_wait(run, facts, sessions).await?;
    match channel(&facts, name).is_none_or(|channel| channel.receiver == Receiver::Stopped) {
        true => Ok(done(facts)),
        // MySQL only warns if the stop takes longer than `rpl_stop_replica_timeout`.
        false if killed == 0 => Err(run.unknown("the IO thread has not stopped yet".to_owned())),
        false => {
            run.note("one of them had restarted the IO thread");
            Ok(done(stop_once(run, name, &others).await?.0))
        }
    }
}

/// Stops the receiver. Returns the facts after the stop and the connection ids of other nodes' sessions.
async fn stop_once(
    run: &mut StepRun<'_>,
    name: &str,
    others: &OtherNodeSessions,
) -> Result<(ServerFacts, Vec<u64>), StepEnd> {
    let syntax = run.syntax()?;
    let mut statements = vec![syntax.control("STOP", "IO_THREAD", name)];
    if run.flavor() == Flavor::MariaDb {
        let (facts, sessions) = others.list(run).await?;
        let Some(channel) = channel(&facts, name) else { return Ok(nothing_received(run, facts, sessions)) };
        if channel.receiver == Receiver::Stopped {
            run.note("the IO thread was already stopped");
            return Ok((facts, sessions));
        }
        if !channel.applier_running && !is_applied(&facts, channel) && !run.keeps_manual_state {
            // Starting the applier while the receiver runs keeps the relay log. Starting it after the
            // receiver was stopped would delete the relay log.
            run.change_all(&[syntax.control("START", "SQL_THREAD", name)]).await?;
            run.note("started the SQL thread first, because the relay log was not applied");
        }
        silent_source::prepare_stop(run, &facts, channel).await?;
        statements = silent_source::stop_statements(run, &facts, name)?;
    }
    match others.list_after(run, &statements).await {
        Ok(after) => Ok(after),
        Err(failure) if is_no_channel(&failure) => {
            let (facts, sessions) = others.list(run).await?;
            Ok(nothing_received(run, facts, sessions))
        }
        Err(failure) => Err(run.fail(failure)),
    }
}

fn nothing_received(
    run: &mut StepRun<'_>,
    facts: ServerFacts,
    sessions: Vec<u64>,
) -> (ServerFacts, Vec<u64>) {
    run.note("the replication channel does not exist, so nothing is being received");
    (facts, sessions)
}

/// Starts the receiver and makes sure that no earlier STOP from another node can run afterwards.
pub(super) async fn start(run: &mut StepRun<'_>, name: &str) -> Result<StepEnd, StepEnd> {
    prepare_start(run, name).await?;
    Ok(done(run.change_all(&[run.syntax()?.control("START", "IO_THREAD", name)]).await?))
}

/// Like [`start`], for a source that may have failed.
pub(super) async fn resume(run: &mut StepRun<'_>, name: &str) -> Result<StepEnd, StepEnd> {
    prepare_start(run, name).await?;
    let statement = run.syntax()?.control("START", "IO_THREAD", name);
    Ok(done(silent_source::start(run, vec![statement]).await?))
}

/// Checks that the receiver may be started, and returns the facts that show it.
async fn prepare_start(run: &mut StepRun<'_>, name: &str) -> Result<ServerFacts, StepEnd> {
    let facts = sessions::kill_stale_sessions(run).await?;
    let Some(channel) = channel(&facts, name) else {
        return Err(run.refuse("the replication channel does not exist"));
    };
    if start_would_lose(run.flavor(), &facts, channel) {
        return Err(run.refuse(
            "both replication threads are stopped with unapplied relay log, which MariaDB would \
             delete when they start",
        ));
    }
    Ok(facts)
}

/// Stops and starts the receiver in one round trip, so that the start runs even if this node dies.
///
/// On MariaDB the relay log must be fully applied. The applier could fail between the two statements, and
/// starting the receiver would then delete the relay log.
pub(super) async fn restart(
    run: &mut StepRun<'_>,
    name: &str,
    is_idle: fn(&ServerFacts, &Channel) -> bool,
) -> Result<StepEnd, StepEnd> {
    let facts = run.facts().await?;
    let Some(channel) = channel(&facts, name) else {
        return Err(run.refuse("the replication channel does not exist"));
    };
    if channel.receiver == Receiver::Stopped {
        return Err(run.refuse("its IO thread is not running"));
    }
    if !channel.applier_running {
        return Err(run.refuse("its SQL thread is not running"));
    }
    if !is_idle(&facts, channel) {
        return Err(run.refuse("it is no longer idle"));
    }
    if run.flavor() == Flavor::MariaDb && !is_applied(&facts, channel) {
        return Err(run.refuse("it has unapplied relay log"));
    }
    stop_and_start(run, &facts, name).await
}

/// Restarts a receiver that is waiting for its next attempt to connect. The running applier keeps the relay log.
pub(super) async fn retry_now(run: &mut StepRun<'_>, name: &str) -> Result<StepEnd, StepEnd> {
    let facts = run.facts().await?;
    if !channel(&facts, name).is_some_and(|it| it.receiver == Receiver::Connecting && it.applier_running) {
        run.note("the IO thread is no longer waiting");
        return Ok(done(facts));
    }
    if channel(&facts, name).is_some_and(restart_may_repeat) {
        return Err(run.refuse("it may have received part of a change of a non-transactional table"));
    }
    stop_and_start(run, &facts, name).await
}

async fn stop_and_start(run: &mut StepRun<'_>, facts: &ServerFacts, name: &str) -> Result<StepEnd, StepEnd> {
    let mut statements = silent_source::stop_statements(run, facts, name)?;
    statements.push(run.syntax()?.control("START", "IO_THREAD", name));
    Ok(done(silent_source::start(run, statements).await?))
}

/// Starts both threads, under the conditions for starting the receiver.
pub(super) async fn start_both(run: &mut StepRun<'_>, name: &str) -> Result<StepEnd, StepEnd> {
    let before = prepare_start(run, name).await?;
    let start = vec![run.syntax()?.control("START", "", name)];
    match silent_source::try_start(run, start.clone()).await {
        Ok(facts) => Ok(done(facts)),
        Err(failure) => {
            reset::after_failed_start(run, &before, name, failure).await?;
            Ok(done(silent_source::start(run, start).await?))
        }
    }
}
