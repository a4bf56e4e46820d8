//! Simulates the executor's actions that fence a server and make it read-only or writable.

use std::sync::Arc;

use quorate::{
    core::{
        analysis::commit_stall::FENCE_WAS_BLOCKED,
        plan::watermarks,
        step::{StepEnd, StepReport},
    },
    model::{facts::ServerFacts, gtid::GtidSet, server::Flavor},
};

use super::super::statement::{Client, Statement, code};
use super::{Run, Stopped, Wire, done};

/// `lock_wait_timeout` of the first attempt, which kills no sessions.
const LOCK_WAIT_S: u64 = 1;
/// Polling interval for sessions that are being killed.
const POLL_INTERVAL_MS: u64 = 5;

fn read_only_on(flavor: Flavor, lock_wait_s: u64) -> Vec<Statement> {
    let switch = match flavor {
        Flavor::MySql => Statement::SuperReadOnly(true),
        Flavor::MariaDb => Statement::ReadOnly(true),
    };
    vec![Statement::LockWaitTimeout(lock_wait_s.max(1)), switch]
}

fn is_fenced(facts: &ServerFacts) -> bool {
    facts.read_only && facts.super_read_only != Some(false)
}

fn fenced(facts: Arc<ServerFacts>, killed: u32) -> StepEnd {
    match done(facts) {
        StepEnd::Done(report) => StepEnd::Done(StepReport { killed, ..report }),
        other => other,
    }
}

impl<W: Wire> Run<'_, W> {
    fn still_writable(&self) -> StepEnd {
        self.unknown("read-only was set, but the server still reports that it is writable")
    }

    pub(super) async fn make_read_only(&mut self, lock_wait_s: u64) -> Result<StepEnd, StepEnd> {
        match self.change(&read_only_on(self.flavor(), lock_wait_s)).await {
            Ok(after) if is_fenced(&after) => Ok(done(after)),
            Ok(_) => Err(self.still_writable()),
            Err(Stopped::At(1, error)) if error.code == code::LOCK_WAIT_OVER => {
                let facts = self.facts().await?;
                match is_fenced(&facts) || facts.read_only {
                    true => Err(self.unknown(format!("the server is only partly read-only: {error}"))),
                    false => Err(StepEnd::Refused {
                        why: format!(
                            "running statements or commits did not finish within {lock_wait_s} s: \
                             {error}"
                        ),
                    }),
                }
            }
            Err(stopped) => Err(self.ended(stopped)),
        }
    }

    pub(super) async fn make_writable(&mut self, must_hold: &GtidSet) -> Result<StepEnd, StepEnd> {
        if !self.state.executed.as_ref().is_some_and(|seen| seen.contains(must_hold)) {
            let lost = must_hold.subtract(&self.facts().await?.executed);
            if !lost.is_empty() {
                let why =
                    format!("it has lost the required transactions {lost} since it applied its relay log");
                return Err(self.refuse(why));
            }
        }
        let after = self.change_all(&[Statement::ReadOnly(false)]).await?;
        match after.writable() {
            true => Ok(done(after)),
            false => Err(self.unknown("read_only is off, but offline_mode still rejects clients")),
        }
    }

    pub(super) async fn fence(&mut self) -> Result<StepEnd, StepEnd> {
        let mut statements = read_only_on(self.flavor(), LOCK_WAIT_S);
        if self.state.profile.semi_sync {
            statements.insert(0, Statement::GuardNoWaiting);
        }
        let waiting = match self.change(&statements).await {
            Ok(after) if is_fenced(&after) => return self.disconnect_clients(after, 0).await,
            Ok(_) => return Err(self.still_writable()),
            Err(Stopped::At(0, error)) if error.code == code::GUARD => {
                self.note("commits were waiting for a semi-sync acknowledgement");
                true
            }
            Err(Stopped::At(_, error)) if error.code == code::LOCK_WAIT_OVER => {
                self.note(format!("{FENCE_WAS_BLOCKED}: {error}"));
                false
            }
            Err(stopped) => return Err(self.ended(stopped)),
        };
        match self.flavor() {
            Flavor::MySql => self.cut_off_mysql().await,
            Flavor::MariaDb => self.cut_off_mariadb(!waiting).await,
        }
    }

    async fn disconnect_clients(
        &mut self,
        facts: Arc<ServerFacts>,
        mut killed: u32,
    ) -> Result<StepEnd, StepEnd> {
        if self.flavor() == Flavor::MariaDb {
            let clients = self.clients().await?;
            killed += self.kill(&ids(&clients, |client| !client.killed)).await?.done;
        }
        Ok(fenced(facts, killed))
    }

    async fn cut_off_mysql(&mut self) -> Result<StepEnd, StepEnd> {
        self.change_all(&[Statement::OfflineMode(true)]).await?;
        self.note("offline_mode is on until the server is rejoined or unfenced");
        let killed = self.kill_all_clients().await?;
        let mut statements = Vec::new();
        if self.state.profile.semi_sync {
            statements.push(Statement::SemiSyncSource(false));
        }
        statements.extend(read_only_on(Flavor::MySql, LOCK_WAIT_S));
        loop {
            match self.change(&statements).await {
                Ok(after) if is_fenced(&after) => return Ok(fenced(after, killed)),
                Ok(_) => return Err(self.still_writable()),
                Err(Stopped::At(_, error))
                    if error.code == code::LOCK_WAIT_OVER && self.wire.left_ms() > 0 => {}
                Err(stopped) => return Err(self.ended(stopped)),
            }
        }
    }

    async fn cut_off_mariadb(&mut self, mut kill_all: bool) -> Result<StepEnd, StepEnd> {
        let mut killed = 0;
        loop {
            let clients = self.clients().await?;
            let chosen = |client: &Client| !client.killed && (kill_all || is_writer(client));
            killed += self.kill(&ids(&clients, chosen)).await?.done;
            match self.change(&read_only_on(Flavor::MariaDb, LOCK_WAIT_S)).await {
                Ok(after) if is_fenced(&after) => return self.disconnect_clients(after, killed).await,
                Ok(_) => return Err(self.still_writable()),
                Err(Stopped::At(_, error))
                    if error.code == code::LOCK_WAIT_OVER && self.wire.left_ms() > 0 =>
                {
                    kill_all = true;
                }
                Err(stopped) => return Err(self.ended(stopped)),
            }
        }
    }

    async fn kill_all_clients(&mut self) -> Result<u32, StepEnd> {
        let mut killed = 0;
        let mut not_ours: Vec<u64> = Vec::new();
        loop {
            let clients = self.clients().await?;
            let spared = |client: &Client| not_ours.contains(&client.id) && client.idle;
            let alive = ids(&clients, |client| !client.killed && !spared(client));
            if alive.is_empty() {
                if !not_ours.is_empty() {
                    self.note(format!("these idle connections may not be killed and remain: {not_ours:?}"));
                }
                return Ok(killed);
            }
            let round = self.kill(&alive).await?;
            killed += round.done;
            not_ours.extend(round.not_ours);
            not_ours.dedup();
            if self.wire.left_ms() <= POLL_INTERVAL_MS {
                return Err(
                    self.unknown(format!("{} client sessions could not be confirmed killed", alive.len()))
                );
            }
            self.wire.sleep(POLL_INTERVAL_MS).await;
        }
    }

    pub(super) async fn unfence(
        &mut self,
        acks: Option<u32>,
        must_hold: &GtidSet,
    ) -> Result<StepEnd, StepEnd> {
        let before = self.facts().await?;
        if let Some(why) = watermarks::reason_to_stay_read_only(&before, must_hold) {
            return Err(StepEnd::Refused { why });
        }
        let mut statements = Vec::new();
        if let Some(acks) = acks {
            self.check_acks(acks)?;
            if !self.has_semi_sync().await? {
                return Err(self.refuse("the semi-sync source plugin is not loaded"));
            }
            statements.extend(self.enable_statements(acks));
        }
        statements.push(Statement::ReadOnly(false));
        if self.flavor() == Flavor::MySql {
            statements.push(Statement::OfflineMode(false));
        }
        let after = self.change_all(&statements).await?;
        match after.writable() {
            true => Ok(done(after)),
            false => {
                Err(self
                    .unknown("the fence was removed, but the server reports that clients still cannot write"))
            }
        }
    }
}

/// Returns whether the client runs a statement or has an open transaction.
pub(super) fn is_writer(client: &Client) -> bool {
    !client.killed && (client.transaction.is_some() || !client.idle)
}

/// Returns the connection ids of the clients that satisfy `chosen`.
pub(super) fn ids(clients: &[Client], chosen: impl Fn(&Client) -> bool) -> Vec<u64> {
    clients.iter().filter(|client| chosen(client)).map(|client| client.id).collect()
}
