//! Simulates the executor's actions that list and kill sessions.

use std::{collections::BTreeSet, sync::Arc};

use quorate::{
    core::step::{Blocker, StepEnd, StepReport},
    model::{facts::ServerFacts, server::Flavor},
};

use super::super::statement::{Client, Reply, Statement, code};
use super::{
    Run, Stopped, Wire,
    fence::{ids, is_writer},
    session_lock_name,
};

/// Polling interval for sessions that are being killed.
pub(super) const POLL_INTERVAL_MS: u64 = 5;
/// InnoDB renews its list of transactions when nobody has read it for 100 ms.
const LIST_RENEWED_AFTER_MS: u64 = 110;
/// Sessions of node ids up to this are searched for, in addition to those of known nodes.
const NODES_TRIED: u64 = 32;
/// Maximum number of kills per round trip.
const KILLS_MAX: usize = 200;

/// The result of a round of kills.
#[derive(Debug, Default)]
pub(super) struct Killed {
    /// Number of connections killed.
    pub(super) done: u32,
    /// Connections that Quorate's account may not kill.
    pub(super) not_ours: Vec<u64>,
}

/// Returns what a client is doing, with lower and upper bounds on its age, because the server rounds times.
fn activity(flavor: Flavor, client: &Client) -> Option<(&'static str, u64, u64)> {
    let for_ms = client.in_state_ms;
    match &client.transaction {
        _ if client.killed => None,
        Some((_, age)) => Some(("transaction", age.saturating_sub(1_000), *age)),
        None if client.idle => None,
        None if flavor == Flavor::MySql => Some(("statement", for_ms.saturating_sub(1_000), for_ms + 1_000)),
        None => Some(("statement", for_ms, for_ms)),
    }
}

/// Returns whether `later` is still in the same transaction or statement.
fn is_same_activity(earlier: &Client, later: &Client) -> bool {
    earlier.id == later.id
        && match (&earlier.transaction, &later.transaction) {
            (Some((one, _)), Some((other, _))) => one == other,
            (None, None) => !later.idle && earlier.statement == later.statement,
            _ => false,
        }
}

fn blocker(client: Client, kind: &str, for_ms: u64) -> Blocker {
    let Client { id, user, host, statement, .. } = client;
    Blocker { id, user, host, for_ms, statement, kind: kind.to_owned() }
}

impl<W: Wire> Run<'_, W> {
    pub(super) async fn clients(&mut self) -> Result<Vec<Client>, StepEnd> {
        match self.query(Statement::ListClients).await? {
            Reply::Clients(clients) => Ok(clients),
            _ => Ok(Vec::new()),
        }
    }

    pub(super) async fn kill(&mut self, ids: &[u64]) -> Result<Killed, StepEnd> {
        let mut killed = Killed::default();
        let mut from = 0;
        while from < ids.len() {
            let until = ids.len().min(from + KILLS_MAX);
            let batch: Vec<Statement> =
                ids[from..until].iter().map(|id| Statement::KillConnection(*id)).collect();
            let done = match self.change(&batch).await {
                Ok(_) => batch.len(),
                Err(Stopped::At(done, error)) if error.code == code::NO_SUCH_THREAD => {
                    from += 1;
                    done
                }
                Err(Stopped::At(done, error)) if error.code == code::NOT_OWNER => {
                    killed.not_ours.push(ids[from + done]);
                    from += 1;
                    done
                }
                Err(stopped) => return Err(self.ended(stopped)),
            };
            from += done;
            killed.done += done as u32;
        }
        Ok(killed)
    }

    pub(super) async fn kill_writers(&mut self) -> Result<StepEnd, StepEnd> {
        let mut killed = self.kill_writers_seen().await?;
        if self.wire.left_ms() > LIST_RENEWED_AFTER_MS {
            self.wire.sleep(LIST_RENEWED_AFTER_MS).await;
            let more = self.kill_writers_seen().await?;
            killed = Killed { done: killed.done + more.done, ..more };
        }
        if !killed.not_ours.is_empty() {
            return Err(self.unknown(format!("may not be killed: connections {:?}", killed.not_ours)));
        }
        Ok(StepEnd::Done(StepReport { killed: killed.done, ..StepReport::default() }))
    }

    async fn kill_writers_seen(&mut self) -> Result<Killed, StepEnd> {
        let clients = self.clients().await?;
        let mut writers: BTreeSet<u64> = ids(&clients, is_writer).into_iter().collect();
        if let Reply::Clients(lockers) = self.query(Statement::ListTableLocks).await? {
            writers.extend(lockers.iter().map(|client| client.id));
        }
        self.kill(&writers.into_iter().collect::<Vec<_>>()).await
    }

    pub(super) async fn list_blockers(&mut self, older_than_ms: u64) -> Result<StepEnd, StepEnd> {
        let flavor = self.flavor();
        let mut blockers = Vec::new();
        let mut doubtful = Vec::new();
        for client in self.clients().await? {
            match activity(flavor, &client) {
                Some((kind, least, _)) if least >= older_than_ms => {
                    blockers.push(blocker(client, kind, least));
                }
                Some((_, _, max_ms)) if max_ms >= older_than_ms => doubtful.push(client),
                _ => {}
            }
        }
        if !doubtful.is_empty() {
            let pause = older_than_ms.min(self.wire.left_ms());
            self.wire.sleep(pause).await;
            for later in self.clients().await? {
                let same = doubtful.iter().any(|earlier| is_same_activity(earlier, &later));
                if let Some((kind, least, _)) = activity(flavor, &later).filter(|_| same) {
                    blockers.push(blocker(later, kind, least.max(older_than_ms)));
                }
            }
        }
        if let Reply::Clients(lockers) = self.query(Statement::ListTableLocks).await? {
            blockers.extend(lockers.into_iter().map(|client| {
                let for_ms = client.in_state_ms;
                blocker(client, "table lock", for_ms)
            }));
        }
        Ok(StepEnd::Done(StepReport { blockers, ..StepReport::default() }))
    }

    pub(super) async fn kill_predecessors(&mut self) -> Result<StepEnd, StepEnd> {
        let (facts, seen) = self.list_other_sessions().await?;
        let (facts, killed) = self.end_others(facts, seen).await?;
        Ok(StepEnd::Done(StepReport {
            killed,
            facts: Some(Box::new((*facts).clone())),
            ..StepReport::default()
        }))
    }

    fn stale_sessions_cleared(&self) -> bool {
        self.state.cleared_in_term == Some(self.wire.term())
    }

    fn other_lock_holders_query(&self) -> Statement {
        let nodes: BTreeSet<u64> = self.node.nodes.iter().copied().chain(1..=NODES_TRIED).collect();
        let others = nodes.into_iter().filter(|node| *node != self.node.number);
        Statement::MarkHolders(others.map(|node| session_lock_name(&self.node.group, node)).collect())
    }

    /// Runs `statements` and then lists other nodes' executor sessions, unless they were verified gone in
    /// this term.
    pub(super) async fn change_and_list_stale(
        &mut self,
        statements: &[Statement],
    ) -> Result<(Arc<ServerFacts>, Vec<u64>), Stopped> {
        match self.stale_sessions_cleared() {
            true => Ok((self.change(statements).await?, Vec::new())),
            false => self.change_and_list_others(statements).await,
        }
    }

    /// Runs `statements` and then lists other nodes' executor sessions.
    async fn change_and_list_others(
        &mut self,
        statements: &[Statement],
    ) -> Result<(Arc<ServerFacts>, Vec<u64>), Stopped> {
        let all: Vec<Statement> =
            statements.iter().cloned().chain([self.other_lock_holders_query()]).collect();
        let (facts, mut replies) = self.change_and_read(&all).await?;
        match replies.pop() {
            Some(Reply::Holders(holders)) => Ok((facts, holders)),
            _ => Err(Stopped::End(self.unknown("the server did not list the lock holders"))),
        }
    }

    pub(super) async fn list_stale_sessions(&mut self) -> Result<(Arc<ServerFacts>, Vec<u64>), StepEnd> {
        let seen = self.change_and_list_stale(&[]).await;
        seen.map_err(|stopped| self.ended(stopped))
    }

    /// Kills other nodes' executor sessions, unless that was already done in this term.
    pub(super) async fn kill_stale_sessions(&mut self) -> Result<Arc<ServerFacts>, StepEnd> {
        let (facts, seen) = self.list_stale_sessions().await?;
        let (facts, killed) = self.end_others(facts, seen).await?;
        if killed > 0 {
            self.note(format!("killed {killed} executor sessions of other nodes"));
        }
        Ok(facts)
    }

    async fn list_other_sessions(&mut self) -> Result<(Arc<ServerFacts>, Vec<u64>), StepEnd> {
        let seen = self.change_and_list_others(&[]).await;
        seen.map_err(|stopped| self.ended(stopped))
    }

    /// Kills `sessions` and waits until they are gone.
    pub(super) async fn end_others(
        &mut self,
        facts: Arc<ServerFacts>,
        sessions: Vec<u64>,
    ) -> Result<(Arc<ServerFacts>, u32), StepEnd> {
        let killed = sessions.len() as u32;
        let (mut facts, mut left) = (facts, sessions);
        while !left.is_empty() {
            let (after, now) = self.kill_others(&left).await?;
            facts = after;
            left.retain(|id| now.contains(id));
            if !left.is_empty() && self.wire.left_ms() <= POLL_INTERVAL_MS {
                let why =
                    format!("{} executor sessions of other nodes could not be confirmed gone", left.len());
                return Err(self.unknown(why));
            }
            if !left.is_empty() {
                self.wire.sleep(POLL_INTERVAL_MS).await;
            }
        }
        self.state.cleared_in_term = Some(self.wire.term());
        Ok((facts, killed))
    }

    async fn kill_others(&mut self, ids: &[u64]) -> Result<(Arc<ServerFacts>, Vec<u64>), StepEnd> {
        let kills: Vec<Statement> = ids.iter().map(|id| Statement::KillConnection(*id)).collect();
        match self.change_and_list_others(&kills).await {
            Ok(seen) => Ok(seen),
            Err(Stopped::At(..)) => {
                self.kill(ids).await?;
                self.list_other_sessions().await
            }
            Err(stopped) => Err(self.ended(stopped)),
        }
    }
}
