//! Simulates the executor's semi-sync actions and its test write.

use super::super::log::ProofPart;
use quorate::{
    core::step::StepEnd,
    model::{facts::SemiSync, server::Flavor},
};

use super::super::statement::{Reply, Statement, code};
use super::{Run, Stopped, Wire, done};

/// The longest semi-sync timeout that both flavors accept.
const TIMEOUT_MAX_MS: u64 = 4_294_967_295;

impl<W: Wire> Run<'_, W> {
    /// Returns whether the plugins are loaded, asking the server again if they were not before.
    pub(super) async fn has_semi_sync(&mut self) -> Result<bool, StepEnd> {
        if !self.state.profile.semi_sync
            && let Reply::Profile(profile) = self.query(Statement::AskProfile).await?
        {
            self.state.profile = profile;
        }
        Ok(self.state.profile.semi_sync)
    }

    /// Returns the statements that enable the source side as P6 requires.
    pub(super) fn enable_statements(&self, acks: u32) -> Vec<Statement> {
        let mut statements =
            vec![Statement::SemiSyncTimeout(TIMEOUT_MAX_MS), Statement::SemiSyncWaitNoReplica(true)];
        if self.flavor() == Flavor::MySql {
            statements.push(Statement::SemiSyncWaitFor(acks));
        }
        statements.push(Statement::SemiSyncSource(true));
        statements
    }

    pub(super) fn check_acks(&self, acks: u32) -> Result<(), StepEnd> {
        match (self.flavor(), acks) {
            (_, 0) => Err(self.refuse("semi-sync needs at least one acknowledgement")),
            (Flavor::MariaDb, 2..) => {
                Err(self.refuse(format!("MariaDB waits for one acknowledgement and cannot wait for {acks}")))
            }
            _ => Ok(()),
        }
    }

    pub(super) async fn enable_semi_sync(&mut self, acks: u32) -> Result<StepEnd, StepEnd> {
        self.check_acks(acks)?;
        if !self.has_semi_sync().await? {
            return Err(self.refuse("the semi-sync source plugin is not loaded"));
        }
        let after = self.change_all(&self.enable_statements(acks)).await?;
        match after.semi_sync.source_status {
            Some(true) => Ok(done(after)),
            _ => Err(self.unknown("semi-sync was enabled, but the server reports that it is not active")),
        }
    }

    pub(super) async fn disable_semi_sync(&mut self) -> Result<StepEnd, StepEnd> {
        if !self.has_semi_sync().await? {
            self.note("the semi-sync source plugin is not loaded");
            return Ok(done(self.facts().await?));
        }
        match self.change(&[Statement::GuardNoWaiting, Statement::SemiSyncSource(false)]).await {
            Ok(after) => Ok(done(after)),
            Err(Stopped::At(0, error)) if error.code == code::GUARD => Err(self.refuse(
                "commits are waiting for an acknowledgement, and disabling semi-sync would \
                     report them as successful",
            )),
            Err(stopped) => Err(self.ended(stopped)),
        }
    }

    /// Verifies writability from the server's settings, for when a lock blocks creating the test table but
    /// not client writes.
    async fn verify_by_settings(&mut self) -> Result<StepEnd, StepEnd> {
        let facts = self.facts().await?;
        match facts.writable() {
            true => Ok(done(facts)),
            false => Err(self.refuse("clients cannot write, and neither can this account")),
        }
    }

    pub(super) async fn restore_semi_sync(&mut self, before: &SemiSync) -> Result<StepEnd, StepEnd> {
        if !self.has_semi_sync().await? {
            self.note("the semi-sync source plugin is not loaded");
            return Ok(done(self.facts().await?));
        }
        if self.facts().await?.writable() {
            return Err(
                self.refuse("it is writable, so clients' commits may be waiting for an acknowledgement")
            );
        }
        let mut statements = vec![Statement::SemiSyncSource(false)];
        statements.extend(before.source_timeout_ms.map(Statement::SemiSyncTimeout));
        statements.extend(before.source_wait_no_replica.map(Statement::SemiSyncWaitNoReplica));
        if self.flavor() == Flavor::MySql {
            statements.extend(before.source_wait_for.map(Statement::SemiSyncWaitFor));
        }
        if before.source_enabled == Some(true) {
            statements.push(Statement::SemiSyncSource(true));
        }
        Ok(done(self.change_all(&statements).await?))
    }

    pub(super) async fn verify_write(&mut self, recovery: &str, epoch: u64) -> Result<StepEnd, StepEnd> {
        let insert = Statement::WriteProof(recovery.to_owned(), epoch);
        let written = match self.change(std::slice::from_ref(&insert)).await {
            Err(Stopped::At(_, error)) if error.code == code::NO_SUCH_TABLE => {
                match self.change(&[ProofPart::Database, ProofPart::Table].map(Statement::CreateProof)).await
                {
                    Err(Stopped::At(_, error)) if error.code == code::LOCK_WAIT_OVER => {
                        return self.verify_by_settings().await;
                    }
                    Err(stopped) => Err(stopped),
                    Ok(_) => {
                        self.note("created the schema `quorate`");
                        self.change(&[insert]).await
                    }
                }
            }
            other => other,
        };
        match written {
            Ok(facts) if facts.writable() => Ok(done(facts)),
            Ok(_) => {
                Err(self.unknown("the row was written, but clients cannot write: the server is read-only"))
            }
            Err(stopped) => Err(self.ended(stopped)),
        }
    }
}
