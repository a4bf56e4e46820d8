//! Simulates the executor's server commands, which the reconciler sends to a single server.

use quorate::{
    core::{
        plan::applied::is_applied,
        step::{ServerCommand, StepEnd, StepReport},
    },
    model::{facts::Receiver, gtid::GtidSet, server::Flavor},
};

use super::super::statement::{Reply, Statement, Thread, code};
use super::{Run, Stopped, Wire, channel, done};

/// How long `ServerCommand::ReadOnly` waits for running statements, in seconds.
const LOCK_WAIT_S: u64 = 2;
/// Interval between two reads of threads that are starting, in milliseconds.
const POLL_INTERVAL_MS: u64 = 20;

impl<W: Wire> Run<'_, W> {
    pub(super) async fn run_server_command(&mut self, command: &ServerCommand) -> Result<StepEnd, StepEnd> {
        match command {
            ServerCommand::Replicate { channel, on: true } => self.start_replication(channel).await,
            ServerCommand::Replicate { channel, on: false } => self.stop_replication(channel).await,
            ServerCommand::ReadOnly { on: true } => self.make_read_only(LOCK_WAIT_S).await,
            ServerCommand::ReadOnly { on: false } => self.make_writable(&GtidSet::empty(self.flavor())).await,
            ServerCommand::Acknowledge { channel, on } => self.acknowledge(channel, *on).await,
            ServerCommand::WaitForAcks { acks: 0 } => self.stop_waiting_for_acks().await,
            ServerCommand::WaitForAcks { acks } => self.enable_semi_sync(*acks).await,
            ServerCommand::Unpair { channel } => self.unpair(channel).await,
            ServerCommand::WaitForAcksBestEffort { acks, timeout_ms } => {
                self.wait_with_timeout(*acks, *timeout_ms).await
            }
            ServerCommand::DisableSourceSide => Ok(done(
                self.change_all(&[Statement::GuardReadOnly, Statement::SemiSyncSource(false)]).await?,
            )),
            ServerCommand::ReleaseCommits { held } => self.release_commits(held).await,
            // The real write has a session of its own, and only serves to show a commit queue, which is not
            // simulated.
            ServerCommand::WriteProbe => Ok(StepEnd::Done(StepReport::default())),
            // The remaining commands need binlog coordinates, accounts, persisted settings or a pair of
            // primaries, which are not simulated.
            _ => Err(StepEnd::Refused { why: "not simulated".into() }),
        }
    }

    async fn start_replication(&mut self, name: &str) -> Result<StepEnd, StepEnd> {
        self.kill_stale_sessions().await?;
        let mut facts = self.change_all(&[Statement::Start(name.to_owned(), Thread::Both)]).await?;
        loop {
            let Some(found) = channel(&facts, name) else {
                return Err(self.refuse("the replication channel does not exist"));
            };
            if found.receiver == Receiver::Running && found.applier_running {
                return Ok(done(facts));
            }
            let has_error = found.receiver_error.is_some() || found.applier_error.is_some();
            let stopped = found.receiver == Receiver::Stopped || !found.applier_running;
            if stopped && has_error || self.wire.left_ms() <= POLL_INTERVAL_MS * 2 {
                return Err(self.unknown("replication was started, but is not running"));
            }
            self.wire.sleep(POLL_INTERVAL_MS).await;
            facts = self.facts().await?;
        }
    }

    async fn stop_replication(&mut self, name: &str) -> Result<StepEnd, StepEnd> {
        let facts = self.kill_stale_sessions().await?;
        let Some(found) = channel(&facts, name) else {
            return Err(self.refuse("the replication channel does not exist"));
        };
        if self.flavor() == Flavor::MariaDb && found.applier_running && !is_applied(&facts, found) {
            self.stop_receiver(name).await?;
            self.drain(name, &GtidSet::empty(self.flavor())).await?;
        }
        Ok(done(self.change_all(&[Statement::Stop(name.to_owned(), Thread::Both)]).await?))
    }

    async fn unpair(&mut self, name: &str) -> Result<StepEnd, StepEnd> {
        let facts = self.kill_stale_sessions().await?;
        if channel(&facts, name).is_none() {
            self.note("the replication channel does not exist");
            return Ok(done(facts));
        }
        let statements =
            [Statement::Stop(name.to_owned(), Thread::Both), Statement::ResetAll(name.to_owned())];
        Ok(done(self.change_all(&statements).await?))
    }

    /// Switches the replica side of semi-sync, and restarts a running receiver so that the setting takes
    /// effect.
    async fn acknowledge(&mut self, name: &str, on: bool) -> Result<StepEnd, StepEnd> {
        if !self.has_semi_sync().await? {
            if on {
                return Err(self.refuse("the semi-sync replica plugin is not loaded"));
            }
            self.note("the semi-sync replica plugin is not loaded");
            return Ok(done(self.facts().await?));
        }
        let facts = self.kill_stale_sessions().await?;
        let switch = [Statement::SemiSyncReplica(on)];
        if channel(&facts, name).is_none_or(|found| found.receiver == Receiver::Stopped) {
            return Ok(done(self.change_all(&switch).await?));
        }
        self.stop_receiver(name).await?;
        self.change_all(&switch).await?;
        self.start_receiver(name).await?;
        let mut facts = self.facts().await?;
        while channel(&facts, name).is_none_or(|found| found.receiver != Receiver::Running) {
            if self.wire.left_ms() <= POLL_INTERVAL_MS * 2 {
                return Err(
                    self.unknown("the setting was changed, but the IO thread has not reconnected yet")
                );
            }
            self.wire.sleep(POLL_INTERVAL_MS).await;
            facts = self.facts().await?;
        }
        Ok(done(facts))
    }

    async fn wait_with_timeout(&mut self, acks: u32, timeout_ms: u64) -> Result<StepEnd, StepEnd> {
        self.check_acks(acks)?;
        let mut statements = vec![Statement::SemiSyncTimeout(timeout_ms)];
        statements.extend((self.flavor() == Flavor::MySql).then_some(Statement::SemiSyncWaitFor(acks)));
        statements.push(Statement::SemiSyncSource(true));
        Ok(done(self.change_all(&statements).await?))
    }

    /// Releases waiting commits that enough replicas hold: by a further commit on MySQL, and by `KILL QUERY`
    /// on MariaDB.
    async fn release_commits(&mut self, held: &GtidSet) -> Result<StepEnd, StepEnd> {
        if self.flavor() == Flavor::MySql {
            return Ok(done(self.change_all(&[Statement::EmptyCommit]).await?));
        }
        loop {
            let Reply::Holders(waiting) = self.query(Statement::ListAckWaiters).await? else {
                return Err(self.unknown("no list of waiting commits"));
            };
            let facts = self.facts().await?;
            let is_held = held.contains(&facts.executed.position());
            if waiting.is_empty() || !is_held || self.wire.left_ms() <= POLL_INTERVAL_MS * 4 {
                return Ok(done(facts));
            }
            for id in waiting {
                match self.change(&[Statement::KillAckWait(id, facts.executed.clone())]).await {
                    Ok(_) => {}
                    Err(Stopped::At(_, error)) if error.code == code::NO_SUCH_THREAD => {}
                    Err(stopped) => return Err(self.ended(stopped)),
                }
            }
            self.wire.sleep(POLL_INTERVAL_MS).await;
        }
    }

    /// Switches the source side of semi-sync off, which reports success to every commit that waits.
    async fn stop_waiting_for_acks(&mut self) -> Result<StepEnd, StepEnd> {
        if !self.has_semi_sync().await? {
            self.note("the semi-sync source plugin is not loaded");
            return Ok(done(self.facts().await?));
        }
        Ok(done(self.change_all(&[Statement::SemiSyncSource(false)]).await?))
    }
}
