//! Carries out a rejoin task: compares a fenced server with the primary, then makes it a replica or
//! quarantines it.

use std::{collections::VecDeque, mem};

use super::{ActionResult, NextAction, POINT_TIMEOUT_MS, STEP_TIMEOUT_MS, Sequence, SequenceContext, facts};
use crate::{
    plan::{
        acker_placement, binlog_gap,
        guard::{self, Hold},
        manual::{self, ManualState},
        placement,
        rejoin::{
            self, Comparison,
            origin::{self, Circumstances},
        },
        replacement, succession, torn_binlog,
    },
    replicated::{
        Change, Decision, EventKind, State, channels::BinlogGap, lazy_redo::TableDoubt, recovery::ByPosition,
    },
    step::{Action, Finding, SourceOptions, StepReport, position::UNKNOWN},
    structure::{
        Target,
        rejoin_tasks::{RejoinCause, RejoinTask, RejoinTaskStage},
    },
};
use quorate_model::{
    facts::{Channel, ServerFacts},
    gtid::GtidSet,
};

/// The timeout for matching a server by position, which may read whole binlogs on it and on the primary.
const MATCH_TIMEOUT_MS: u64 = 300_000;
/// The timeout for fetching trimmed transactions, which may be large.
const REFETCH_TIMEOUT_MS: u64 = 300_000;

/// One attempt to rejoin a server.
pub struct Rejoin {
    task: RejoinTask,
    primary: Target,
    phase: Phase,
    /// The command that records the comparison once the server has rejoined, which by position is its last part.
    comparison: Option<Change>,
    /// The command that records what the server has, in case it is quarantined.
    baseline: Option<Change>,
    /// Whether the server's channel used GTIDs when it was compared.
    had_gtids: Option<bool>,
    /// The action that points the server by GTID, if its position cannot be matched.
    fallback: Option<NextAction>,
    /// Why its binlog position could not be matched.
    unmatched: Option<String>,
    /// The alert that follows the rejoin, if the server has had to switch to GTIDs or could not be compared.
    alert: Option<Change>,
    /// The facts of the server and of the primary when they were compared.
    compared: Option<Box<(ServerFacts, ServerFacts)>>,
}

/// The action that was requested last.
enum Phase {
    Start,
    FirstRead,
    SessionsKilled,
    Read,
    Stopped,
    ReadAfterStop,
    /// The primary was read, after the returned server had reported these facts.
    Compared(ServerFacts),
    /// The server's binlogs were searched for a shutdown. Holds its facts and the primary's.
    ShutdownChecked(Box<(ServerFacts, ServerFacts)>),
    /// The server is fetching what it has trimmed from its binlog. Holds the actions that follow, and the reason for its
    /// quarantine if it cannot.
    Refetching {
        then: VecDeque<NextAction>,
        otherwise: String,
    },
    /// The server is being rejoined. Holds the remaining actions, the last of which points it at the primary.
    Joining(VecDeque<NextAction>),
    /// The server was read again after pointing it had failed for this reason.
    NotPointed(String),
    /// The result is being committed. Holds the remaining commands, the last of which ends the task.
    Recording(VecDeque<Change>),
    Aborted(String),
    Recorded,
}

impl Sequence for Rejoin {
    fn next(&mut self, last: ActionResult, context: &SequenceContext<'_>) -> Result<NextAction, String> {
        let server = &self.task.target;
        let (phase, action) = match mem::replace(&mut self.phase, Phase::Recorded) {
            Phase::Start => (Phase::FirstRead, NextAction::read(server)),
            Phase::FirstRead => self.begin(context.state, &facts(last)?)?,
            Phase::SessionsKilled => last.map(|_| (Phase::Read, NextAction::read(server)))?,
            Phase::Read => self.stop_receiving(facts(last)?)?,
            Phase::Stopped => last.map(|_| (Phase::ReadAfterStop, NextAction::read(server)))?,
            Phase::ReadAfterStop => (Phase::Compared(facts(last)?), NextAction::read(&self.primary)),
            Phase::Compared(returned) => {
                let primary = facts(last)?;
                self.check_outside_channel(context.state, &returned, &primary)?;
                self.compared = Some(Box::new((returned.clone(), primary.clone())));
                match origin::shutdown_check(context.state, &self.task, &returned, &primary) {
                    Some(check) => (
                        Phase::ShutdownChecked(Box::new((returned, primary))),
                        NextAction::run(server, check, STEP_TIMEOUT_MS),
                    ),
                    None => self.decide(context.state, (&returned, &primary), None),
                }
            }
            Phase::ShutdownChecked(both) => {
                self.decide(context.state, (&both.0, &both.1), last?.finding.as_ref().map(Finding::why))
            }
            Phase::Refetching { then, otherwise } => match last?.finding.as_ref().map(Finding::why) {
                Some(why) => self.quarantine(
                    String::new(),
                    format!("{otherwise}. It cannot fetch them itself, because {why}"),
                ),
                None => self.join(then),
            },
            Phase::Joining(actions) => match last {
                Ok(StepReport { finding: Some(Finding::NoPosition(why)), .. }) if self.fallback.is_some() => {
                    self.fall_back(why)
                }
                Err(failure) if actions.is_empty() && self.fallback.is_some() => self.fall_back(failure.why),
                Ok(StepReport { finding: Some(Finding::NoPosition(why)), .. }) => self.quarantine(
                    String::new(),
                    format!(
                        "cannot be matched with the primary's binlogs, because {why}; {}",
                        rejoin::REBUILD_ADVICE
                    ),
                ),
                Err(failure) if actions.is_empty() => {
                    (Phase::NotPointed(failure.why), NextAction::read(server))
                }
                last => {
                    self.alert = self.switch_alert(context.state, &last?);
                    self.join(actions)
                }
            },
            Phase::NotPointed(why) => {
                match facts(last).ok().and_then(|it| self.refusal(context.state, &it)) {
                    Some(why) => self.quarantine(String::new(), why),
                    None => (Phase::Aborted(why), self.advance(RejoinTaskStage::Waiting)),
                }
            }
            Phase::Recording(changes) => last.map(|_| record(changes))?,
            // The commit's result does not matter: a refusal means that the task was already reset or is
            // gone.
            Phase::Aborted(why) => return Err(why),
            Phase::Recorded => last.map(|_| (Phase::Recorded, NextAction::Done(String::new())))?,
        };
        self.phase = phase;
        Ok(action)
    }
}

impl Rejoin {
    /// Creates an attempt for the server that `task` names.
    pub fn new(task: RejoinTask, primary: Target) -> Self {
        Self {
            task,
            primary,
            phase: Phase::Start,
            comparison: None,
            baseline: None,
            had_gtids: None,
            fallback: None,
            unmatched: None,
            alert: None,
            compared: None,
        }
    }

    /// Returns the reason for a quarantine, if no further attempt can point the server.
    fn refusal(&self, state: &State, facts: &ServerFacts) -> Option<String> {
        let known = state.clusters.get(&self.task.cluster).zip(self.compared.as_deref());
        let may_retry = known.is_some_and(|(cluster, (before, primary))| {
            torn_binlog::may_retry(state, cluster, (before, facts), primary)
        });
        rejoin::permanent_refusal(facts).filter(|_| !may_retry)
    }

    /// Returns whether the server is a replica that was merely found writable. It keeps its current source.
    fn keeps_its_source(&self) -> bool {
        self.task.cause == RejoinCause::Writable
    }

    /// Returns the junction of the recovery that caused the task, if that worked by position.
    fn by_position<'a>(&self, state: &'a State) -> Option<&'a ByPosition> {
        state.recoveries.get(&self.task.recovery)?.decision.as_ref()?.special.by_position.as_deref()
    }

    /// Returns a junction whose origin is the server exactly if that is the old primary, because only then must its own
    /// writes end there. The recovery may have compared the binlogs of an intermediate source instead.
    fn as_seen_by_server(&self, state: &State, found: &ByPosition) -> ByPosition {
        let (mut found, server) = (found.clone(), &self.task.target);
        let recovery = state.recoveries.get(&self.task.recovery);
        let is_old_primary = recovery.is_some_and(|it| it.old_primary.server == server.server);
        match (is_old_primary, found.junction.on_origin(&server.address).is_some()) {
            (true, false) if found.junction.on(&server.address).is_none() => {
                found.junction.coordinates.insert(0, (server.clone(), UNKNOWN))
            }
            (false, true) => drop(found.junction.coordinates.remove(0)),
            _ => {}
        }
        found
    }

    fn begin(&self, state: &State, returned: &ServerFacts) -> Result<(Phase, NextAction), String> {
        let is_served = |channel: &Channel| {
            let cluster = state.clusters.get(&self.task.cluster);
            let source = cluster.and_then(|cluster| Some((cluster, cluster.source_of(channel)?)));
            // A source that was left behind too may not have its own task yet.
            let is_in_service = source.is_some_and(|(cluster, source)| {
                source.is_in_service()
                    && state.rejoin_task_of(&source.server).is_none()
                    && placement::why_left_behind(state, cluster, source).is_none()
            });
            is_in_service && !channel.by_gtid && channel.replicates()
        };
        // Its position is valid where it is, such as below an old primary that has rejoined.
        if self.by_position(state).is_some()
            && self.task.cause == RejoinCause::LeftBehind
            && returned.channels.iter().any(is_served)
        {
            let is_due = self.task.stage != RejoinTaskStage::Rejoining;
            return Ok(
                self.join(is_due.then(|| self.advance(RejoinTaskStage::Rejoining)).into_iter().collect())
            );
        }
        self.reason_to_wait(state, returned).map_or(Ok(()), Err)?;
        // Its present source may still send what it needs, so its receiver must not be stopped yet.
        if let Some(BinlogGap::Until(end)) = state.binlog_gap(&self.primary.server)
            && let Some(why) = binlog_gap::obstacle(end, returned).filter(|_| !self.keeps_its_source())
        {
            return Err(format!("{} {why}", self.primary.address));
        }
        // An earlier leader's session could still send a statement.
        Ok((
            Phase::SessionsKilled,
            NextAction::run(&self.task.target, Action::KillPredecessors, STEP_TIMEOUT_MS),
        ))
    }

    fn reason_to_wait(&self, state: &State, returned: &ServerFacts) -> Option<String> {
        if let Some(doubt @ TableDoubt::Unchecked) =
            state.table_doubt(&self.task.target.server, Some(returned))
        {
            return Some(format!("it {doubt}"));
        }
        if let Some(doubt) = replacement::doubt(state, &self.task.target.server, returned) {
            return Some(format!("it {doubt}"));
        }
        let cluster =
            state.clusters.get(&self.task.cluster).filter(|_| self.task.cause == RejoinCause::LeftBehind);
        let is_stopped = cluster.is_some_and(|cluster| {
            manual::of(state, cluster, &self.task.target.server, Some(returned)) == Some(ManualState::Stopped)
        });
        // Matching a channel by position applies its relay log first. Pointing one that uses GTIDs does not.
        let is_matched =
            self.by_position(state).is_some() && returned.channels.iter().all(|channel| !channel.by_gtid);
        match is_stopped {
            true => Some("an operator has stopped its replication; start it on the server".into()),
            false if is_matched || self.is_in_place(returned) => None,
            false => rejoin::reason_to_wait(&self.task, returned),
        }
    }

    /// Returns whether a replica that was left behind already replicates from the primary. It is only compared, so its
    /// relay log does not matter, however slowly it is applied.
    fn is_in_place(&self, returned: &ServerFacts) -> bool {
        let Target { identity, address, .. } = &self.primary;
        let is_lagging = rejoin::reason_to_wait(&self.task, returned).is_some();
        is_lagging
            && matches!(&returned.channels[..], [one] if one.is_from(identity, address) && one.replicates())
    }

    /// Stops the receiver if the server has another source, so that it receives nothing after the comparison.
    fn stop_receiving(&self, returned: ServerFacts) -> Result<(Phase, NextAction), String> {
        if returned.writable() {
            return Err("the server is writable again and must be fenced first".into());
        }
        // An XA COMMIT has passed the fence, and waits for an acker. Only another fence ends it, so that it can be compared.
        if returned.offline_mode == Some(true)
            && returned.semi_sync.source_waiting > Some(0)
            && returned.channels.is_empty()
        {
            return Ok((Phase::Stopped, NextAction::run(&self.task.target, Action::Fence, STEP_TIMEOUT_MS)));
        }
        Ok(
            match rejoin::channel_from_other_source(&returned, &self.primary)
                .filter(|_| !self.keeps_its_source())
            {
                Some(channel) => {
                    let stop = Action::StopReceiver { channel: channel.name.clone() };
                    (Phase::Stopped, NextAction::run(&self.task.target, stop, STEP_TIMEOUT_MS))
                }
                None => (Phase::Compared(returned), NextAction::read(&self.primary)),
            },
        )
    }

    /// Waits if the server is ahead of the primary only in what the outside source will send again.
    fn check_outside_channel(
        &self,
        state: &State,
        returned: &ServerFacts,
        primary: &ServerFacts,
    ) -> Result<(), String> {
        let ahead = returned.executed.subtract(&primary.executed);
        let cluster = state.clusters.get(&self.task.cluster).filter(|_| !ahead.is_empty());
        match cluster.is_some_and(|cluster| state.from_outside(cluster, primary, &ahead) == ahead) {
            true => Err(format!("the primary has not got {ahead} from the outside source yet")),
            false => Ok(()),
        }
    }

    fn decide(
        &mut self,
        state: &State,
        (returned, primary): (&ServerFacts, &ServerFacts),
        possible_shutdown: Option<&str>,
    ) -> (Phase, NextAction) {
        let (server, cluster) = (&self.task.target.server, state.clusters.get(&self.task.cluster));
        let recorded = || state.channel_setup(server)?.by_gtid;
        self.had_gtids =
            returned.channel(&self.channel(state, returned)).map(|it| it.by_gtid).or_else(recorded);
        let baseline = origin::baseline(&self.task, returned, primary);
        self.baseline = baseline.map(Box::new).map(Change::RecordUnconfirmed);
        let history =
            cluster.map(|c| guard::shares_history(c, (server, Some(returned)), &self.primary.server));
        if let Some(Err(Hold::Disputed(Some(disputed)))) = history {
            let why = "a primary lost transactions, so these GTIDs may stand for others there".to_owned();
            return self.quarantine(disputed.to_string(), why);
        }
        let member = cluster.and_then(|cluster| Some((cluster, cluster.members.get(server)?)));
        if member
            .is_some_and(|(cluster, member)| succession::is_due(state, cluster, (member, returned), primary))
        {
            return (Phase::Recorded, NextAction::Done("its promotion will be resumed".into()));
        }
        let mut known = Circumstances::of(state, &self.task, returned, primary);
        known.may_have_released |= possible_shutdown.is_some();
        let mut primary = primary.clone();
        if let Some(errant) =
            self.promotion(state).and_then(|decision| decision.special.skipped_errant.as_ref())
        {
            // The server skips these transactions when it rejoins.
            primary.purged = primary.purged.map(|purged| purged.subtract(errant));
        }
        let known_task = (&self.task, &known);
        let quarantine = |errant: Option<&GtidSet>, why| {
            let evidence = origin::evidence(state, known_task, returned, &primary).map(Box::new);
            let comparison = errant.and_then(|_| origin::comparison(state, known_task, returned, errant));
            let stage = RejoinTaskStage::Quarantined {
                errant: errant.map(GtidSet::to_string).unwrap_or_default(),
                why,
            };
            let end = Change::AdvanceRejoinTask { task: self.task.id, stage };
            let evidence = evidence.map(Change::RecordUnconfirmed).or_else(|| self.baseline.clone());
            let due = errant.and_then(|errant| {
                origin::due_rewind(state, known_task, (returned, errant), possible_shutdown)
            });
            let due = due.map(Box::new).map(Change::RecordDueRewind);
            record(evidence.into_iter().chain(comparison).chain(due).chain([end]).collect())
        };
        self.comparison = origin::comparison(state, known_task, returned, None);
        let doubt = self.doubt_about_tables(state, returned, &primary);
        match rejoin::compare(&self.task, known.missed_an_acker, returned, &primary) {
            Comparison::Errant { errant, .. } => {
                let found = possible_shutdown.map(|why| format!(" ({why})")).unwrap_or_default();
                let also =
                    doubt.map(|it| format!(". It also {it}; {}", rejoin::REBUILD_ADVICE)).unwrap_or_default();
                quarantine(
                    Some(&errant),
                    format!("{}{found}{also}", origin::explain(&self.task, &known, returned)),
                )
            }
            _ if let Some(doubt) = doubt => quarantine(None, format!("{doubt}; {}", rejoin::REBUILD_ADVICE)),
            Comparison::Lost { why } => {
                let cluster = cluster.filter(|_| !self.keeps_its_source());
                let Some(trimmed) =
                    cluster.and_then(|it| rejoin::trimmed(it, &self.task, returned, &primary))
                else {
                    return quarantine(None, why);
                };
                let options =
                    SourceOptions::for_address(&self.primary.address, state.policy_of(&self.task.cluster));
                let refetch = Action::RefetchTrimmed {
                    channel: self.channel(state, returned),
                    options,
                    trimmed: trimmed.to_string(),
                };
                let then = self.rejoin_actions(state, (returned, &primary), Some(trimmed.to_string()));
                (
                    Phase::Refetching { then, otherwise: why },
                    NextAction::run(&self.task.target, refetch, REFETCH_TIMEOUT_MS),
                )
            }
            Comparison::Purged { why } => quarantine(None, why),
            Comparison::Contained { .. } if self.keeps_its_source() => {
                let address = &self.task.target.address;
                self.alert = (!returned.gtid_on).then(|| Change::Note {
                    kind: EventKind::Alert,
                    cluster: Some(self.task.cluster.clone()),
                    server: Some(address.to_string()),
                    text: format!(
                        "{address} was writable, and without GTIDs nothing shows whether clients wrote on it. Compare \
                         its tables with the primary's"
                    ),
                });
                self.join(VecDeque::new())
            }
            Comparison::Contained { gtid_slave_pos } => {
                let actions = self.rejoin_actions(state, (returned, &primary), gtid_slave_pos);
                self.join(actions)
            }
        }
    }

    /// Returns why the server's tables may lack what its GTIDs and its binlog show, worded to follow its name.
    fn doubt_about_tables(
        &self,
        state: &State,
        returned: &ServerFacts,
        primary: &ServerFacts,
    ) -> Option<String> {
        let server = &self.task.target.server;
        // A former co-primary that restarts gets its successor's transactions from its partner, before any node reaches it.
        let through_filters = || {
            let source = state.clusters.get(&self.task.cluster)?.source_of(returned.channels.first()?)?;
            let later =
                returned.executed.written_by(&primary.identity).subtract(&self.promotion(state)?.must_hold);
            let is_filtered = source.server != self.primary.server
                && state.withholds((&source.server, state.relay(&source.server, None)?), server);
            (self.task.cause == RejoinCause::Replaced && is_filtered && !later.is_empty()).then(|| {
                format!("has received {later} through {}, which filters out some data", source.address)
            })
        };
        state.table_doubt(server, Some(returned)).map(|doubt| doubt.to_string()).or_else(through_filters)
    }

    /// Returns the decision that promoted the current primary, if the task comes from that recovery.
    fn promotion<'a>(&self, state: &'a State) -> Option<&'a Decision> {
        let decision = state.recoveries.get(&self.task.recovery)?.decision.as_ref()?;
        (decision.candidate.server == self.primary.server).then_some(decision)
    }

    fn rejoin_actions(
        &mut self,
        state: &State,
        (returned, primary): (&ServerFacts, &ServerFacts),
        position: Option<String>,
    ) -> VecDeque<NextAction> {
        let (server, mut actions) = (&self.task.target, VecDeque::new());
        if self.task.stage != RejoinTaskStage::Rejoining {
            actions.push_back(self.advance(RejoinTaskStage::Rejoining));
        }
        let was_source = returned.semi_sync.source_enabled == Some(true);
        if was_source {
            actions.push_back(NextAction::run(server, Action::DisableSemiSyncSource, STEP_TIMEOUT_MS));
        }
        if self.is_in_place(returned) {
            return actions;
        }
        let channel = self.channel(state, returned);
        let preparations =
            self.promotion(state).map(|decision| decision.preparatory_actions(&server.server, &channel));
        actions.extend(
            preparations
                .into_iter()
                .flatten()
                .map(|action| NextAction::run(server, action, POINT_TIMEOUT_MS)),
        );
        // A replica's `gtid_slave_pos` is more reliable than its binlog, which may contain a local `FLUSH`.
        let was_replica = self.task.cause == RejoinCause::LeftBehind && !returned.channels.is_empty();
        let options = SourceOptions {
            gtid_slave_pos: position.filter(|_| !was_replica),
            ..SourceOptions::for_address(&self.primary.address, state.policy_of(&self.task.cluster))
        };
        let semi_sync_replica = match self.is_too_close(state) {
            true => returned.semi_sync.replica_enabled.map(|_| false),
            false => (was_source && self.task.semi_sync).then_some(true),
        };
        // A fence's `offline_mode` keeps replicas out, and is lifted only once the failed candidate has rejoined.
        let is_failed_candidate = state.clusters.get(&self.task.cluster).is_some_and(|cluster| {
            state.failed_promotions(cluster).any(|(_, failed)| failed.candidate.server == server.server)
        });
        let wait = !(is_failed_candidate && primary.offline_mode == Some(true));
        let point = Action::Point { channel, options, semi_sync_replica, wait };
        actions.push_back(match self.by_position(state) {
            Some(found) => NextAction::run(
                server,
                self.as_seen_by_server(state, found).translate(point),
                MATCH_TIMEOUT_MS,
            ),
            // The others use GTIDs, but the recovery has not read this server.
            None if self.keeps_positions(state, returned) => {
                self.fallback = Some(NextAction::run(server, point.clone(), POINT_TIMEOUT_MS));
                let unplaced = ByPosition { by_gtid: true, ..ByPosition::default() };
                NextAction::run(server, unplaced.translate(point), MATCH_TIMEOUT_MS)
            }
            None => NextAction::run(server, point, POINT_TIMEOUT_MS),
        });
        actions
    }

    /// Returns whether a server keeps replicating by position although its recovery has used GTIDs. The position of a
    /// broken channel from the primary may date from before that server was rebuilt.
    fn keeps_positions(&self, state: &State, returned: &ServerFacts) -> bool {
        self.had_gtids == Some(false)
            && state.policy_of(&self.task.cluster).failover_by_position
            && returned.channels.iter().all(|it| it.source != self.primary.address || it.replicates())
    }

    fn fall_back(&mut self, why: String) -> (Phase, NextAction) {
        self.unmatched = Some(why);
        let fallback = self.fallback.take();
        self.join(fallback.into_iter().collect())
    }

    /// Returns the alert for a server whose new channel uses GTIDs, because no position could be found for it.
    fn switch_alert(&self, state: &State, pointed: &StepReport) -> Option<Change> {
        let of_successor = self.by_position(state).filter(|_| self.task.cause == RejoinCause::Replaced);
        let had_gtids = self.had_gtids.or(of_successor.map(|found| found.by_gtid))?;
        let has_gtids = pointed.facts.as_ref()?.channels.iter().any(|channel| channel.by_gtid);
        let address = &self.task.target.address;
        let why = self.unmatched.as_deref().unwrap_or("nothing showed its binlog position");
        (has_gtids && !had_gtids).then(|| Change::Note {
            kind: EventKind::Alert,
            cluster: Some(self.task.cluster.clone()),
            server: Some(address.to_string()),
            text: format!("{address} now replicates by GTID, because {why}"),
        })
    }

    /// Returns the name of the channel through which the server is to replicate.
    fn channel(&self, state: &State, returned: &ServerFacts) -> String {
        let member =
            state.clusters.get(&self.task.cluster).and_then(|it| it.members.get(&self.task.target.server));
        match &returned.channels[..] {
            [channel] => channel.name.clone(),
            _ => member.map(|member| member.channel.clone()).unwrap_or_default(),
        }
    }

    /// Returns whether the server must not acknowledge, because it may be in the primary's datacenter.
    fn is_too_close(&self, state: &State) -> bool {
        state.clusters.get(&self.task.cluster).is_some_and(|cluster| {
            let members =
                cluster.members.get(&self.primary.server).zip(cluster.members.get(&self.task.target.server));
            members.is_some_and(|(primary, member)| {
                !acker_placement::is_allowed(state, cluster, primary, member)
            })
        })
    }

    fn join(&self, mut actions: VecDeque<NextAction>) -> (Phase, NextAction) {
        match actions.pop_front() {
            Some(next) => (Phase::Joining(actions), next),
            None => {
                let end = Change::AdvanceRejoinTask { task: self.task.id, stage: RejoinTaskStage::Rejoined };
                record(self.comparison.iter().chain(&self.alert).cloned().chain([end]).collect())
            }
        }
    }

    /// Quarantines the server. Retrying would not help, so operators are notified once.
    fn quarantine(&self, errant: String, why: String) -> (Phase, NextAction) {
        let end = Change::AdvanceRejoinTask {
            task: self.task.id,
            stage: RejoinTaskStage::Quarantined { errant, why },
        };
        record(self.baseline.iter().cloned().chain([end]).collect())
    }

    fn advance(&self, stage: RejoinTaskStage) -> NextAction {
        NextAction::Commit(Change::AdvanceRejoinTask { task: self.task.id, stage })
    }
}

fn record(mut changes: VecDeque<Change>) -> (Phase, NextAction) {
    match changes.pop_front() {
        Some(next) => (Phase::Recording(changes), NextAction::Commit(next)),
        None => (Phase::Recorded, NextAction::Done(String::new())),
    }
}
