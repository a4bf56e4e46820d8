//! The simulated twin of `src/executor/actions/tend.rs`: the commands that the reconciler sends to a single server.

use quorate::{
    core::{
        plan::applied::is_applied,
        step::{Chore, StepEnd},
    },
    model::{facts::Receiver, gtid::GtidSet, server::Flavor},
};

use super::super::statement::{Statement, Thread};
use super::{Run, Wire, channel, done};

/// How long `Chore::ReadOnly` waits for running statements, in seconds.
const LOCK_WAIT_S: u64 = 2;
/// Interval between two reads of threads that are starting, in milliseconds.
const POLL_INTERVAL_MS: u64 = 20;

impl<W: Wire> Run<'_, W> {
    pub(super) async fn tend(&mut self, chore: &Chore) -> Result<StepEnd, StepEnd> {
        match chore {
            Chore::Replicate { channel, on: true } => self.start_replication(channel).await,
            Chore::Replicate { channel, on: false } => self.stop_replication(channel).await,
            Chore::ReadOnly { on: true } => self.make_read_only(LOCK_WAIT_S).await,
            Chore::ReadOnly { on: false } => self.make_writable(&GtidSet::empty(self.flavor())).await,
            Chore::Acknowledge { channel, on } => self.acknowledge(channel, *on).await,
            Chore::WaitForAcks { acks: 0 } => self.stop_waiting_for_acks().await,
            Chore::WaitForAcks { acks } => self.enable_semi_sync(*acks).await,
            Chore::Unpair { channel } => self.unpair(channel).await,
            Chore::WriteProbe => Ok(done(self.change_all(&[Statement::WriteProbe]).await?)),
            // The remaining commands need binlog coordinates, accounts or a pair of primaries, which are not simulated.
            _ => Err(StepEnd::Refused { why: "not simulated".into() }),
        }
    }

    async fn start_replication(&mut self, name: &str) -> Result<StepEnd, StepEnd> {
        self.alone().await?;
        let mut facts = self.change_all(&[Statement::Start(name.to_owned(), Thread::Both)]).await?;
        loop {
            let Some(found) = channel(&facts, name) else {
                return Err(self.refuse("there is no such channel"));
            };
            if found.receiver == Receiver::Running && found.applier_running {
                return Ok(done(facts));
            }
            let has_error = found.receiver_error.is_some() || found.applier_error.is_some();
            let stopped = found.receiver == Receiver::Stopped || !found.applier_running;
            if stopped && has_error || self.wire.left_ms() <= POLL_INTERVAL_MS * 2 {
                return Err(self.unknown("started, but it does not replicate"));
            }
            self.wire.sleep(POLL_INTERVAL_MS).await;
            facts = self.facts().await?;
        }
    }

    async fn stop_replication(&mut self, name: &str) -> Result<StepEnd, StepEnd> {
        let facts = self.alone().await?;
        let Some(found) = channel(&facts, name) else { return Err(self.refuse("there is no such channel")) };
        if self.flavor() == Flavor::MariaDb && found.applier_running && !is_applied(&facts, found) {
            self.stop_receiver(name).await?;
            self.drain(name, &GtidSet::empty(self.flavor())).await?;
        }
        Ok(done(self.change_all(&[Statement::Stop(name.to_owned(), Thread::Both)]).await?))
    }

    async fn unpair(&mut self, name: &str) -> Result<StepEnd, StepEnd> {
        let facts = self.alone().await?;
        if channel(&facts, name).is_none() {
            self.note("there is no such channel");
            return Ok(done(facts));
        }
        let statements =
            [Statement::Stop(name.to_owned(), Thread::Both), Statement::ResetAll(name.to_owned())];
        Ok(done(self.change_all(&statements).await?))
    }

    /// Switches the replica side of semi-sync, and restarts a running receiver so that the setting takes effect.
    async fn acknowledge(&mut self, name: &str, on: bool) -> Result<StepEnd, StepEnd> {
        if !self.has_semi_sync().await? {
            if on {
                return Err(self.refuse("the semi-sync replica plug-in is not loaded"));
            }
            self.note("no semi-sync replica plug-in is loaded");
            return Ok(done(self.facts().await?));
        }
        let facts = self.alone().await?;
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
                return Err(self.unknown("switched, but its receiver is not connected yet"));
            }
            self.wire.sleep(POLL_INTERVAL_MS).await;
            facts = self.facts().await?;
        }
        Ok(done(facts))
    }

    /// Switches the source side of semi-sync off, which reports success to every commit that waits.
    async fn stop_waiting_for_acks(&mut self) -> Result<StepEnd, StepEnd> {
        if !self.has_semi_sync().await? {
            self.note("no semi-sync source plug-in is loaded");
            return Ok(done(self.facts().await?));
        }
        Ok(done(self.change_all(&[Statement::SemiSyncSource(false)]).await?))
    }
}
