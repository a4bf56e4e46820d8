//! The simulated executor. It performs each action with simulated statements, in the same order and with the
//! same guards and outcomes as `src/executor`. The caller supplies a [`Wire`]: a session with its network and
//! clock.

mod apply;
mod fence;
mod point;
mod promote;
mod receiver;
mod semi_sync;
mod sessions;
mod tend;

use std::{collections::BTreeSet, future::Future, sync::Arc};

use quorate::{
    core::{
        plan::applied::is_drained,
        step::{Action, Step, StepEnd, StepReport},
    },
    model::{
        facts::{Channel, ServerFacts},
        gtid::GtidSet,
        server::{Flavor, Identity},
    },
    mutant::{Mutant, is_injected},
};
use tokio::time::Instant;

use super::statement::{Answer, Profile, Reply, SqlError, Statement, code};

/// The session was closed, or no response came before the step's deadline. Statements already sent may still
/// be executed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionLost(pub String);

/// An executor session for the duration of one step.
pub trait Wire: Send {
    /// Makes one round trip, waiting until the step's deadline at most. After an error the session is never
    /// used again.
    fn send(
        &mut self,
        statements: Vec<Statement>,
    ) -> impl Future<Output = Result<Answer, SessionLost>> + Send;
    fn sleep(&mut self, ms: u64) -> impl Future<Output = ()> + Send;
    /// Returns the milliseconds until the step's deadline.
    fn left_ms(&self) -> u64;
    /// Returns whether the permit is still valid.
    fn permitted(&self) -> bool;
    /// Returns the permit's term.
    fn term(&self) -> u64;
}

/// The node on whose behalf steps are run.
#[derive(Debug, Clone)]
pub struct Node {
    /// Name of the group.
    pub group: String,
    /// The node's id.
    pub number: u64,
    /// The ids of the group's nodes that this node knows.
    pub nodes: Vec<u64>,
}

/// The state of a session that is kept from step to step.
#[derive(Debug, Clone)]
pub struct SessionState {
    pub profile: Profile,
    /// An earlier session of this node that still holds the session lock.
    pub predecessor: Option<u64>,
    /// Whether the session can still be used. If a step lost it, the next step opens another.
    pub is_open: bool,
    /// The term in which the other nodes' sessions were verified to be gone.
    pub cleared_in_term: Option<u64>,
    /// The executed GTID set at the last read. It cannot shrink while the session lives.
    pub executed: Option<GtidSet>,
    /// When the last round trip showed the server as drained.
    pub drained_at: Option<Instant>,
}

/// Default `lock_wait_timeout` of a session (`SessionOptions::lock_wait_s`).
const LOCK_WAIT_S: u64 = 1;

/// Prepares a new session: applies its settings, takes the session lock and reads the server's profile.
pub async fn open(wire: &mut impl Wire, node: &Node) -> Result<SessionState, SessionLost> {
    let first = wire.send(vec![Statement::LockWaitTimeout(LOCK_WAIT_S), take_session_lock(node)]).await?;
    let predecessor = holder(first.replies.last());
    let second = wire.send(vec![Statement::AskProfile]).await?;
    match second.replies.into_iter().next() {
        Some(Reply::Profile(profile)) => Ok(SessionState {
            profile,
            predecessor,
            is_open: true,
            cleared_in_term: None,
            executed: None,
            drained_at: None,
        }),
        _ => Err(SessionLost("the server did not report its profile".to_owned())),
    }
}

/// Pings an idle session, or retries taking the session lock if another session holds it.
pub async fn ping(wire: &mut impl Wire, node: &Node, state: &mut SessionState) -> Result<(), SessionLost> {
    match state.predecessor {
        None => drop(wire.send(vec![Statement::Ping]).await?),
        Some(_) => state.predecessor = holder(wire.send(vec![take_session_lock(node)]).await?.replies.last()),
    }
    Ok(())
}

/// Runs one step over an open session. Afterwards the session state shows whether it is still open.
pub async fn run<W: Wire>(wire: &mut W, node: &Node, state: &mut SessionState, step: &Step) -> StepEnd {
    let mut run = Run { wire, node, state, step, changed: false, notes: Vec::new(), writes_blocked: false };
    let end = run.perform(&step.action).await.unwrap_or_else(|end| end);
    run.finish(end)
}

/// Kills an earlier session of this node that still holds the session lock, and takes the lock. Returns
/// whether the lock was taken by this call.
pub async fn end_predecessor(
    wire: &mut impl Wire,
    node: &Node,
    identity: &Identity,
    state: &mut SessionState,
) -> Result<bool, SessionLost> {
    let (before, mut killed) = (state.predecessor, BTreeSet::new());
    if before.is_some() {
        let answer = wire.send(vec![Statement::CheckIdentity(identity.clone())]).await?;
        if let Some(error) = answer.error {
            return Err(SessionLost(format!("the server is not {identity}: {error}")));
        }
    }
    while let Some(holder) = state.predecessor {
        if wire.left_ms() <= sessions::POLL_INTERVAL_MS {
            return Err(SessionLost(format!(
                "an earlier executor session of this node (connection {holder}) is still open"
            )));
        }
        match holder != 0 && killed.insert(holder) {
            true => drop(wire.send(vec![Statement::KillConnection(holder)]).await?),
            false => wire.sleep(sessions::POLL_INTERVAL_MS).await,
        }
        state.predecessor = self::holder(wire.send(vec![take_session_lock(node)]).await?.replies.last());
    }
    Ok(before.is_some())
}

/// Returns the name of a node's session lock, as the real executor builds it.
pub fn session_lock_name(group: &str, node: u64) -> String {
    format!("quorate/exec/{group}/{node}")
}

fn take_session_lock(node: &Node) -> Statement {
    Statement::TakeSessionLock(session_lock_name(&node.group, node.number))
}

fn holder(reply: Option<&Reply>) -> Option<u64> {
    match reply {
        Some(Reply::SessionLockHolder(holder)) => *holder,
        _ => Some(0),
    }
}

/// A running step.
struct Run<'a, W> {
    wire: &'a mut W,
    node: &'a Node,
    state: &'a mut SessionState,
    step: &'a Step,
    /// Whether a statement of this step changed anything.
    changed: bool,
    notes: Vec<String>,
    /// Whether a lock would block writes, according to the last read that checked.
    writes_blocked: bool,
}

/// Why a batch ended early.
enum Stopped {
    /// The statement at this index failed. The earlier ones succeeded.
    At(usize, SqlError),
    /// The step has ended.
    End(StepEnd),
}

impl<W: Wire> Run<'_, W> {
    async fn perform(&mut self, action: &Action) -> Result<StepEnd, StepEnd> {
        match action {
            Action::StopReceiver { channel } => self.stop_receiver(channel).await,
            Action::StartReceiver { channel } => self.start_receiver(channel).await,
            Action::RestartReceiver { channel } => self.restart_receiver(channel).await,
            Action::ReadFacts => Ok(done(self.facts().await?)),
            Action::Fence => self.fence().await,
            Action::Unfence { semi_sync_acks, must_hold } => self.unfence(*semi_sync_acks, must_hold).await,
            Action::Drain { channel, until } => self.drain(channel, until).await,
            Action::Detach { channel, until } => self.detach(channel, until).await,
            Action::Point { channel, options, semi_sync_replica, wait } => {
                self.point(channel, options, *semi_sync_replica, *wait).await
            }
            Action::EnableSemiSyncSource { acks } => self.enable_semi_sync(*acks).await,
            Action::DisableSemiSyncSource => self.disable_semi_sync().await,
            Action::RestoreSemiSyncSource { before } => self.restore_semi_sync(before).await,
            Action::MakeWritable { must_hold } => self.make_writable(must_hold).await,
            Action::MakeReadOnly { lock_wait_s } => self.make_read_only(*lock_wait_s).await,
            Action::VerifyWrite { recovery, epoch } => self.verify_write(recovery, *epoch).await,
            // Simulated servers report no ownership markers, so the product never writes one.
            Action::Mark { .. } => Err(StepEnd::Refused { why: "not simulated".into() }),
            // Simulated servers have no events.
            Action::EnableEvents { .. } => Err(StepEnd::Refused { why: "not simulated".into() }),
            Action::ApplyRelayLog { channel, until } => self.apply_relay_log(channel, until).await,
            // No statement changes a simulated channel's delay, and simulated servers purge no errant
            // transactions.
            Action::RestoreDelay { .. } | Action::SkipPurged { .. } => Ok(done(self.facts().await?)),
            Action::Tend(chore) => self.run_server_command(chore).await,
            Action::ListBlockers { older_than_ms } => self.list_blockers(*older_than_ms).await,
            Action::KillWriters => self.kill_writers().await,
            Action::KillPredecessors => self.kill_predecessors().await,
            Action::Promote { channel, must_hold, test_row } => {
                self.promote(channel, must_hold, test_row.as_ref()).await
            }
        }
    }

    fn flavor(&self) -> Flavor {
        self.step.target.identity.flavor
    }

    /// Returns a refusal, or an unknown outcome if the step has already changed something.
    fn refuse(&self, why: impl Into<String>) -> StepEnd {
        match self.changed {
            false => StepEnd::Refused { why: why.into() },
            true => StepEnd::Unknown { why: format!("the step was only partly carried out: {}", why.into()) },
        }
    }

    fn unknown(&self, why: impl Into<String>) -> StepEnd {
        StepEnd::Unknown { why: why.into() }
    }

    fn note(&mut self, note: impl Into<String>) {
        self.notes.push(note.into());
    }

    /// Sends one round trip, if the permit and the time still allow it.
    async fn send(&mut self, statements: Vec<Statement>) -> Result<Answer, StepEnd> {
        if !self.wire.permitted() {
            return Err(self.refuse("the permit has expired"));
        }
        if self.wire.left_ms() == 0 {
            return Err(self.refuse("the step's deadline has passed"));
        }
        if !self.state.is_open {
            return Err(self.unknown("the session was closed"));
        }
        self.state.drained_at = None;
        match self.wire.send(statements).await {
            Ok(answer) => Ok(answer),
            Err(SessionLost(why)) => {
                self.state.is_open = false;
                Err(self.unknown(why))
            }
        }
    }

    /// Runs a statement that changes nothing.
    async fn query(&mut self, statement: Statement) -> Result<Reply, StepEnd> {
        let answer = self.send(vec![statement]).await?;
        match (answer.error, answer.replies.into_iter().next_back()) {
            (Some(error), _) => Err(self.refuse(error.to_string())),
            (None, Some(reply)) => Ok(reply),
            (None, None) => Err(self.unknown("the response was empty")),
        }
    }

    /// Returns the guard statements that precede a step's own.
    fn guards(&self) -> Vec<Statement> {
        let mut statements = Vec::with_capacity(8);
        if self.flavor() == Flavor::MariaDb {
            // A statement whose sender has timed out is stopped a second later.
            statements.push(Statement::MaxStatementTime(self.wire.left_ms() + 1_000));
        }
        // This mutant of the real executor applies to the simulated one too.
        if !is_injected(Mutant::IdentityNotChecked) {
            statements.push(Statement::CheckIdentity(self.step.target.identity.clone()));
        }
        statements
    }

    /// Runs `statements` after the identity guard and then reads the facts, all in one round trip.
    async fn change(&mut self, statements: &[Statement]) -> Result<Arc<ServerFacts>, Stopped> {
        Ok(self.change_and_read(statements).await?.0)
    }

    async fn change_and_read(
        &mut self,
        statements: &[Statement],
    ) -> Result<(Arc<ServerFacts>, Vec<Reply>), Stopped> {
        let result = self.guarded(statements).await;
        let begun = match &result {
            Ok(_) => statements.len(),
            Err(Stopped::At(done, _)) => *done,
            Err(Stopped::End(_)) => 0,
        };
        self.changed |= statements[..begun].iter().any(is_change);
        result
    }

    /// Runs guarded statements, and returns the facts and the replies that precede them.
    async fn guarded(&mut self, statements: &[Statement]) -> Result<(Arc<ServerFacts>, Vec<Reply>), Stopped> {
        let mut all = self.guards();
        let guard_count = all.len();
        all.extend_from_slice(statements);
        all.push(Statement::ReadFacts(false));
        let checks_locks = matches!(
            self.step.action,
            Action::StopReceiver { .. } | Action::ReadFacts | Action::Drain { .. }
        );
        all.extend(checks_locks.then_some(Statement::AskOpening));
        let Answer { mut replies, error } = self.send(all).await.map_err(Stopped::End)?;
        if let Some(Reply::HeldOff(held_off)) = replies.last() {
            self.writes_blocked = *held_off;
            replies.pop();
        }
        match error {
            Some(error) if replies.len() < guard_count => Err(Stopped::End(self.mismatch(&error).await)),
            Some(error) => Err(Stopped::At(replies.len() - guard_count, error)),
            None => match replies.pop() {
                Some(Reply::Facts(facts)) => {
                    self.state.executed = Some(facts.executed.clone());
                    self.state.drained_at = is_drained(&facts).then(Instant::now);
                    Ok((facts, replies))
                }
                _ => Err(Stopped::End(self.unknown("the server did not report its state"))),
            },
        }
    }

    async fn mismatch(&mut self, error: &SqlError) -> StepEnd {
        if !matches!(error.code, code::GUARD | code::UNKNOWN_VARIABLE) {
            return self.refuse(error.to_string());
        }
        let seen = match self.send(vec![Statement::ReadFacts(false)]).await.map(|mut a| a.replies.pop()) {
            Ok(Some(Reply::Facts(facts))) => facts.identity.to_string(),
            _ => "an unknown server".to_owned(),
        };
        let target = &self.step.target;
        self.refuse(format!("{} is {seen}, not {}", target.address, target.identity))
    }

    /// Runs guarded statements that change nothing, and returns the facts.
    async fn read(&mut self, statements: &[Statement]) -> Result<Arc<ServerFacts>, StepEnd> {
        let result = self.guarded(statements).await;
        result.map(|(facts, _)| facts).map_err(|stopped| self.ended(stopped))
    }

    /// Runs guarded statements that change the server. Any failure ends the step.
    async fn change_all(&mut self, statements: &[Statement]) -> Result<Arc<ServerFacts>, StepEnd> {
        let result = self.change(statements).await;
        result.map_err(|stopped| self.ended(stopped))
    }

    /// Converts a failed batch into the step's outcome, for errors that need no special handling.
    fn ended(&self, stopped: Stopped) -> StepEnd {
        match stopped {
            Stopped::End(end) => end,
            Stopped::At(_, error) => self.refuse(error.to_string()),
        }
    }

    async fn facts(&mut self) -> Result<Arc<ServerFacts>, StepEnd> {
        self.read(&[]).await
    }

    fn finish(self, end: StepEnd) -> StepEnd {
        match end {
            StepEnd::Done(report) => {
                let own = Some(report.note.clone()).filter(|note| !note.is_empty());
                let note = own.into_iter().chain(self.notes).collect::<Vec<_>>().join("; ");
                let held_off = self.writes_blocked.then(|| "a lock blocks writes".to_owned());
                let held_off = held_off.filter(|_| !self.step.brief);
                let facts = report
                    .facts
                    .map(|facts| if self.step.brief { Box::new(brief_facts(*facts)) } else { facts });
                StepEnd::Done(StepReport { note, held_off, facts, ..report })
            }
            other => other,
        }
    }
}

/// Removes the facts that a brief step does not read.
fn brief_facts(mut facts: ServerFacts) -> ServerFacts {
    let semi = &mut facts.semi_sync;
    (semi.source_status, semi.source_clients, semi.source_waiting, semi.replica_status) =
        (None, None, None, None);
    ServerFacts { started_at_s: None, uptime_s: None, connections: None, claims: None, ..facts }
}

/// Returns whether the statement changes the server. Session settings and queries do not.
fn is_change(statement: &Statement) -> bool {
    !matches!(
        statement,
        Statement::LockWaitTimeout(_)
            | Statement::MaxStatementTime(_)
            | Statement::GuardNoWaiting
            | Statement::GuardReadOnly
            | Statement::WaitForGtids(..)
            | Statement::AskOpening
            | Statement::MarkHolders(..)
    )
}

/// Returns a successful outcome with the facts read at the end of the step.
fn done(facts: Arc<ServerFacts>) -> StepEnd {
    StepEnd::Done(StepReport { facts: Some(Box::new(Arc::unwrap_or_clone(facts))), ..StepReport::default() })
}

fn channel<'a>(facts: &'a ServerFacts, name: &str) -> Option<&'a Channel> {
    facts.channels.iter().find(|channel| channel.name.eq_ignore_ascii_case(name))
}
