//! The state machine of a reseed. In each turn the leader reads the servers, and the machine chooses one action
//! from those readings and the record. Apart from timers it remembers nothing that matters, so a new leader
//! continues a reseed exactly as the old one would have.

mod automatic;
mod copy;
mod join;
mod prepare;
mod rewind;
#[cfg(test)]
mod tests;
mod untouched;

pub use self::rewind::needs_tail;
use crate::{
    plan::reseed::Readings,
    replicated::{
        State,
        reseed::{CopyStart, Reseed, ReseedEnding, ReseedStage, ReseedUpdate},
    },
    step::Action,
    structure::{Cluster, Member},
};
use quorate_model::{
    facts::ServerFacts,
    gtid::GtidSet,
    server::{Flavor, Identity},
};

/// How long a stage may make no progress while the recipient still has its data. The limit is short, so that
/// no server is erased long after the operator has stopped watching.
const PREPARE_TIMEOUT_MS: u64 = 120_000;
/// How long the nodes may take to save the errant transactions.
const SAVE_TIMEOUT_MS: u64 = 600_000;
/// How long a later stage may make no progress. A large server takes long to restart.
const COPY_TIMEOUT_MS: u64 = 3_600_000;

/// A change of the recipient that only a reseed makes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReseedStep {
    /// Stops every IO thread, and disables the replica side of semi-sync.
    StopReceiving,
    /// Stops and removes every replication channel, with its relay log.
    RemoveChannels,
    /// Kills the session that may be running CLONE, and restores `super_read_only`.
    StopClone,
    /// Restores the settings that were changed for CLONE and its restart.
    ResetPersisted,
    /// Disables the scheduled events that a MySQL server has got from its donor, as replication would have.
    DisableEvents,
    /// Drops the table that has shown whether a rewind has committed.
    DropRewindMark,
}

impl ReseedStep {
    /// Returns the short name used in log lines.
    pub fn name(self) -> &'static str {
        match self {
            Self::StopReceiving => "stop_receiving",
            Self::RemoveChannels => "remove_channels",
            Self::StopClone => "stop_clone",
            Self::ResetPersisted => "reset_persisted",
            Self::DisableEvents => "disable_events",
            Self::DropRewindMark => "drop_rewind_mark",
        }
    }
}

/// The action that the leader takes next.
#[derive(Debug, Clone, PartialEq)]
pub enum NextAction {
    /// Run an ordinary step on the recipient.
    Run(Action),
    /// Run a step of the reseed on the recipient.
    Change(ReseedStep),
    /// Commit an update of the record.
    Commit(ReseedUpdate),
    /// Record the recipient's new identity.
    Rebind(Identity),
    /// Commit the attempt and start it. `executed` is what the recipient held when it was last checked.
    Copy { start: CopyStart, executed: GtidSet },
    /// Complete the rewind if its rows are undone. Otherwise undo them first, or end the rewind for the reason `give_up`.
    Rewind { give_up: Option<String> },
    /// Read again soon. The text says what the reseed waits for; it is empty if the record says so already.
    Wait(String),
}

/// The servers that the leader must read before a turn.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadScope {
    /// The recipient, the donor and the primary.
    Recipient,
    /// The recipient with its plugins and tables, and the primary.
    Tables,
    /// The status of the recipient's CLONE, and the donor.
    Clone,
    /// Everything that the choice of a donor needs.
    Cluster,
    /// The recipient and the members in service.
    Members,
    Nothing,
}

/// The timers of one leader for one reseed.
#[derive(Debug, Default)]
pub struct ReseedMachine {
    /// The stage, the number of attempts and whether one is running, when the timers were last reset.
    position: Option<(ReseedStage, usize, bool)>,
    /// When the reseed last made progress.
    progress_ms: u64,
    /// The last value that showed progress: a byte count, a log index or a number of missing transactions.
    progress_mark: Option<u64>,
    /// Why the last action failed.
    failure: Option<String>,
    /// The last time at which a copy was seen running, or started.
    alive_ms: u64,
    /// When the progress of a CLONE was last committed.
    reported_ms: u64,
    /// The primary's position that the recipient must reach, and when it was read.
    goal: Option<(GtidSet, u64)>,
    /// The recipient's own writes when it was first read as read-only in this stage, and when that was.
    own_writes: Option<(GtidSet, u64)>,
    /// Where the recipient has stopped at the torn end of one of the primary's binlogs, once for each stop.
    tears: Vec<(String, u64)>,
    /// Whether the stage's step that no reading can confirm has been requested.
    has_requested_once: bool,
    /// The latest log time that was seen, and when. An idle log does not advance it.
    log_time: Option<(u64, u64)>,
    /// How often an action has failed in this stage.
    failures: u32,
}

/// The inputs of one turn.
struct Turn<'a> {
    state: &'a State,
    cluster: &'a Cluster,
    reseed: &'a Reseed,
    member: &'a Member,
    readings: &'a Readings,
    now_ms: u64,
}

/// The result of a stage's rules. An error is the action that takes the place of the remaining rules.
type Decision<T = NextAction> = Result<T, NextAction>;

fn wait(why: impl Into<String>) -> NextAction {
    NextAction::Wait(why.into())
}

fn fail(why: impl Into<String>) -> NextAction {
    NextAction::Commit(ReseedUpdate::End { ending: ReseedEnding::Failed, why: why.into() })
}

/// Returns what the next turn needs to know.
pub fn read_scope(state: &State, reseed: &Reseed) -> ReadScope {
    let is_clone = reseed.donor.identity.flavor == Flavor::MySql && reseed.rewind.is_none();
    match reseed.stage {
        ReseedStage::Rewinding => ReadScope::Recipient,
        _ if reseed.cancelled_by.is_some() && state.attempt_in_doubt(reseed).is_none() => ReadScope::Nothing,
        ReseedStage::Saving if !state.has_saved_errant(reseed) => ReadScope::Nothing,
        ReseedStage::Copying if reseed.current_attempt().is_some() && is_clone => ReadScope::Clone,
        ReseedStage::Copying if reseed.current_attempt().is_some() => ReadScope::Nothing,
        ReseedStage::Saving if reseed.rewind.is_some() => ReadScope::Members,
        ReseedStage::Saving | ReseedStage::Copying => ReadScope::Cluster,
        ReseedStage::Checking if is_clone => ReadScope::Tables,
        _ => ReadScope::Recipient,
    }
}

impl ReseedMachine {
    /// Returns the next action. `readings` must have been taken for this version of the record, with the scope
    /// that [`read_scope`] returns.
    pub fn next(&mut self, state: &State, reseed: &Reseed, readings: &Readings, now_ms: u64) -> NextAction {
        let position = Some((reseed.stage, reseed.attempts.len(), reseed.current_attempt().is_some()));
        if self.position != position {
            *self = Self { position, progress_ms: now_ms, alive_ms: now_ms, ..Self::default() };
        }
        let cluster = state.clusters.get(&reseed.cluster);
        let Some((cluster, member)) = cluster.and_then(|c| Some((c, c.members.get(&reseed.server)?))) else {
            return fail("the server is no longer a member");
        };
        let turn = Turn { state, cluster, reseed, member, readings, now_ms };
        if reseed.cancelled_by.is_some() && reseed.stage != ReseedStage::Rewinding {
            return self.cancel(&turn).unwrap_or_else(|action| action);
        }
        if let Err(action) = self.check_automatic(&turn) {
            return action;
        }
        // Nothing would start an automatic rewind again, so it outlasts the absence of its server or of the primary.
        let is_away = readings.recipient.is_err() || readings.primary(cluster).is_none();
        if is_away && reseed.is_automatic_rewind() {
            self.progress_ms = now_ms;
            self.failure.take_if(|_| reseed.stage == ReseedStage::Isolating);
        }
        let decision = match reseed.stage {
            ReseedStage::LeavingSemiSync => self.leave_semi_sync(&turn),
            ReseedStage::Isolating => self.isolate(&turn),
            ReseedStage::Saving if reseed.rewind.is_some() => {
                prepare::wait_for_files(&turn).and_then(|()| rewind::begin(&turn))
            }
            // Only the server can say whether it was rewound, so it is waited for without a limit.
            ReseedStage::Rewinding => return self.rewind(&turn).unwrap_or_else(|action| action),
            ReseedStage::Saving => prepare::wait_for_files(&turn).and_then(|()| self.begin_copy(&turn)),
            ReseedStage::Copying => self.follow_copy(&turn),
            ReseedStage::Checking => self.check_copy(&turn),
            ReseedStage::CatchingUp => self.catch_up(&turn),
        };
        let action = self.unless_timed_out(&turn, decision.unwrap_or_else(|action| action));
        if let NextAction::Copy { start, .. } = &action {
            invariant!(
                reseed.stage == ReseedStage::Copying || state.has_saved_errant(reseed),
                "a copy erases {} before its errant transactions are saved (P13)",
                member.address
            );
            invariant!(
                start.donor.server != reseed.server && reseed.current_attempt().is_none(),
                "{} is copied from itself, or twice at once",
                member.address
            );
        }
        action
    }

    /// Notes the result of the last action, other than a wait.
    pub fn on_result(&mut self, result: Result<(), String>) {
        self.has_requested_once &= result.is_ok();
        self.failures += u32::from(result.is_err());
        self.failure = result.err();
    }

    fn unless_timed_out(&self, turn: &Turn<'_>, action: NextAction) -> NextAction {
        let timeout_ms = match turn.reseed.stage {
            ReseedStage::LeavingSemiSync | ReseedStage::Isolating => PREPARE_TIMEOUT_MS,
            ReseedStage::Saving => SAVE_TIMEOUT_MS,
            ReseedStage::Copying
            | ReseedStage::Rewinding
            | ReseedStage::Checking
            | ReseedStage::CatchingUp => COPY_TIMEOUT_MS,
        };
        let why = match (&action, &self.failure) {
            _ if turn.now_ms.saturating_sub(self.progress_ms) < timeout_ms => return action,
            (NextAction::Commit(ReseedUpdate::End { ending: ReseedEnding::Failed, .. }), _) => return action,
            (NextAction::Wait(why), _) if !why.is_empty() => why,
            (_, Some(why)) => why,
            _ => &turn.reseed.message,
        };
        fail(format!("no progress for {} minutes: {why}", timeout_ms / 60_000))
    }

    /// Restarts the timeout if `mark` differs from the previous one.
    fn note_progress(&mut self, mark: u64, now_ms: u64) {
        if self.progress_mark.replace(mark) != Some(mark) {
            self.progress_ms = now_ms;
        }
    }

    /// Requests a step unless this machine has already done so successfully in this stage.
    fn once(&mut self, action: NextAction) -> Decision<()> {
        match std::mem::replace(&mut self.has_requested_once, true) {
            true => Ok(()),
            false => Err(action),
        }
    }
}

impl<'a> Turn<'a> {
    /// Returns the recipient's facts. A MariaDB server may get another `server_uid` when the copy command
    /// recreates its container. Its `server_id` and the cluster's ownership marker then identify it (P11).
    fn recipient(&self) -> Decision<&'a ServerFacts> {
        let (address, recorded) = (&self.member.address, &self.member.identity);
        let facts = self.readings.recipient.as_ref();
        let facts = facts.map_err(|why| wait(format!("waiting for {address} to respond ({why})")))?;
        if recorded.matches(&facts.identity) {
            return Ok(facts);
        }
        let is_copy = self.reseed.is_incomplete
            && self.reseed.rewind.is_none()
            && recorded.matches_ignoring_uid(&facts.identity)
            && (self.has_marker(facts) || self.reseed.stage == ReseedStage::Checking);
        Err(match is_copy {
            true => NextAction::Rebind(facts.identity.clone()),
            false => {
                fail(format!("a different server runs at {address}: {}, not {recorded}", facts.identity))
            }
        })
    }

    fn is_clone(&self) -> bool {
        self.cluster.flavor == Flavor::MySql && self.reseed.rewind.is_none()
    }

    fn has_marker(&self, facts: &ServerFacts) -> bool {
        facts.claims.iter().flatten().any(|marker| marker.cluster == self.cluster.id)
    }

    /// Returns the primary with its facts, unless a recovery may be replacing it.
    fn primary(&self) -> Decision<(&'a Member, &'a ServerFacts)> {
        self.without_recovery()?;
        self.readings.primary(self.cluster).ok_or_else(|| wait("waiting for the primary to respond"))
    }

    fn without_recovery(&self) -> Decision<()> {
        self.cluster
            .active_recovery
            .map_or(Ok(()), |id| Err(wait(format!("waiting for recovery {id} to end"))))
    }

    /// Fails the reseed if the recipient has become the primary or a source.
    fn check_role(&self) -> Decision<()> {
        let refusal = self.state.reseed_role_refusal(self.cluster, self.member, self.reseed.rewind.is_some());
        refusal.map_or(Ok(()), |refusal| Err(fail(refusal.to_string())))
    }

    /// Waits until other replicas have everything that the recipient may have acknowledged (P6).
    fn without_acknowledged_writes(&self) -> Decision<()> {
        match self.cluster.durability.ackers().contains(&self.member.server) {
            true => Err(wait(format!(
                "waiting until other semi-sync replicas have everything that {} acknowledged",
                self.member.address
            ))),
            false => Ok(()),
        }
    }
}

fn ensure_fenced(facts: &ServerFacts) -> Decision<()> {
    match facts.read_only && facts.super_read_only != Some(false) {
        true => Ok(()),
        false => Err(NextAction::Run(Action::Fence)),
    }
}

/// Returns whether `executed` includes `position`. A MariaDB server that runs on a copy names only its last
/// transaction in each domain.
fn has_reached(executed: &GtidSet, position: &GtidSet) -> bool {
    position.subtract(executed).subtract(&position.at_or_before(executed)).is_empty()
}
