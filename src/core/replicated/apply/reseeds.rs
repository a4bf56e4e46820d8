//! Applies the commands that start and advance a reseed. The rules that protect data are checked here too, so
//! that they hold whatever a leader proposes.

use super::{Applied, Context, members::unknown};
use crate::{
    migrate::ApplyRule,
    refusal::{Refusal, format_seconds},
    replicated::{
        EventKind, Job, JobKind, State,
        command::StartOperation,
        reseed::{
            CopyAttempt, CopyReport, CopyStart, PriorRole, Reseed, ReseedEnding, ReseedStage, ReseedUpdate,
            SavedFile, StartReseed, automatic::Automatic,
        },
    },
    step::ServerCommand,
    structure::{
        Cluster, Durability, Member, MemberState,
        rejoin_tasks::{RejoinCause, RejoinTask, RejoinTaskStage},
    },
};
use quorate_model::{
    copy::CopyProgress,
    gtid::GtidSet,
    server::{ClusterId, ServerId},
};

/// The number of records that are kept, unless more of them still hold a server.
const RESEEDS_KEPT: usize = 200;

impl State {
    pub(super) fn start_reseed(
        &mut self,
        context: &mut Context<'_>,
        start: &StartReseed,
        automatic: Option<Automatic>,
    ) -> Result<Applied, Refusal> {
        let (server, address) = (&start.member.server, &start.member.address);
        let cluster = self.cluster_at_generation(&start.cluster, start.generation)?;
        let donor = cluster.members.get(&start.donor).filter(|donor| donor.server != *server);
        let donor = donor.ok_or_else(|| unknown("donor", &start.donor.0))?.target();
        let known = cluster.members.get(server);
        let other = self.cluster_of(server).or(self.member_at(address).map(|(other, _)| other));
        if let (None, Some(other)) = (known, other) {
            let cluster = Some(other.id.clone());
            return Err(Refusal::Exists { what: "server".into(), name: address.to_string(), cluster });
        }
        self.reseed_refusal(cluster, &start.member, start.rewind.is_some()).map_or(Ok(()), Err)?;
        let alert = self.check_rewind_start(start)?;
        let is_acker = cluster.durability.ackers().contains(server);
        if is_acker {
            self.check_other_ackers(cluster, &start.member)?;
        }
        let is_resume_level = ApplyRule::RecipientStaysInService.holds_at(self.feature_level);
        let stays_in_service = (is_acker || is_resume_level)
            && known.is_some_and(|m| m.is_in_service() && m.identity == start.member.identity);
        let is_plain_replica = known.is_some_and(|member| {
            (member.is_in_service() && member.identity == start.member.identity)
                && (member.source == cluster.primary || is_resume_level && member.source.is_some())
                && start.options.delay_s == 0
                && !cluster.desired.stopped.contains_key(server)
        });
        let is_incomplete = self.reseed_holding(server).is_some();
        let role = if is_plain_replica { PriorRole::PlainReplica } else { PriorRole::Other };
        let mut reseed = Reseed {
            id: context.index,
            cluster: start.cluster.clone(),
            server: server.clone(),
            address: address.clone(),
            is_new_server: known.is_none(),
            donor,
            options: start.options,
            stage: if stays_in_service { ReseedStage::LeavingSemiSync } else { ReseedStage::Isolating },
            errant: start.errant.clone(),
            shared: GtidSet::empty(cluster.flavor),
            saved: Default::default(),
            attempts: Vec::new(),
            progress: CopyProgress::default(),
            is_incomplete,
            prior_role: (!is_incomplete && ApplyRule::PriorRoleRecorded.holds_at(self.feature_level))
                .then_some(role),
            automatic,
            rewind: start.rewind.clone(),
            cancelled_by: None,
            ending: None,
            message: String::new(),
            events: Vec::new(),
            revision: context.index,
            by: context.command.by.clone(),
            started_ms: self.log_time_ms,
            started_wall_ms: context.command.wall_ms,
            ended_ms: None,
        };
        let cluster = self.cluster_mut(&start.cluster)?;
        let member = cluster.members.entry(server.clone()).or_insert_with(|| start.member.clone());
        member.identity = start.member.identity.clone();
        cluster.due_rewinds.remove(server);
        if start.options.acknowledges {
            // Otherwise the reconciler would switch the replica side of semi-sync on again.
            cluster.desired.ackers.insert(server.clone(), false);
        }
        self.release_reseeded(|earlier| earlier.server == *server);
        let text = match start.rewind {
            Some(_) => format!("started: {address} will undo {}, which the primary lacks", start.errant),
            None => format!(
                "started: the data of {address} will be replaced by a copy of {}",
                reseed.donor.address
            ),
        };
        self.record_reseed_event(context, &mut reseed, EventKind::Maintenance, text);
        alert
            .into_iter()
            .for_each(|text| self.record_reseed_event(context, &mut reseed, EventKind::Alert, text));
        if !stays_in_service {
            self.isolate(context, &mut reseed);
        }
        if let Some(automatic) = &reseed.automatic {
            let text = format!(
                "{address} will be erased and rebuilt automatically after {}, because its binlogs show no confirmed \
                 write that the primary lacks. To keep its data: `quorate reseed {address} --cancel`",
                format_seconds((automatic.due_ms - self.log_time_ms).div_ceil(1_000))
            );
            self.record_reseed_event(context, &mut reseed, EventKind::Alert, text);
        }
        self.reseeds.insert(reseed.id, reseed);
        self.trim_reseeds();
        Ok(Applied::default())
    }

    /// Checks that enough recorded semi-sync replicas remain without this one and those of other reseeds.
    fn check_other_ackers(&self, cluster: &Cluster, member: &Member) -> Result<(), Refusal> {
        let Durability::SemiSync { acks, ackers } = &cluster.durability else { return Ok(()) };
        let stays = |other: &&ServerId| **other != member.server && self.reseed_holding(other).is_none();
        match ackers.iter().filter(stays).count() {
            left if left >= *acks as usize => Ok(()),
            left => Err(Refusal::DrainLeavesTooFewAckers {
                why: format!(
                    "a commit waits for {acks} semi-sync replica(s), and {left} would be left without {}; \
                     add another one, or switch semi-sync off first",
                    member.address
                ),
            }),
        }
    }

    pub(super) fn update_reseed(
        &mut self,
        context: &mut Context<'_>,
        id: u64,
        update: &ReseedUpdate,
    ) -> Result<Applied, Refusal> {
        let mut reseed = self.reseeds.get(&id).ok_or_else(|| unknown("reseed", &id.to_string()))?.clone();
        self.check_reseed_update(&reseed, update)?;
        if matches!(update, ReseedUpdate::BeginCopy(_) | ReseedUpdate::BeginRewind { .. }) {
            reseed.check_not_expired(context.command.wall_ms)?;
        }
        let address = reseed.address.clone();
        let event = match update {
            ReseedUpdate::Isolate => {
                self.isolate(context, &mut reseed);
                None
            }
            ReseedUpdate::Save { errant, shared } => {
                (reseed.stage, reseed.errant, reseed.shared) =
                    (ReseedStage::Saving, errant.clone(), shared.clone());
                Some(match errant.is_empty() {
                    true => format!("{address} has no errant transactions to save"),
                    false => format!("saving the errant transactions of {address} ({errant})"),
                })
            }
            ReseedUpdate::Saved { node, result } => {
                let is_first = reseed.saved.insert(*node, result.clone()).is_none();
                is_first.then(|| describe_saved(*node, result))
            }
            ReseedUpdate::BeginCopy(start) => Some(begin_copy(context, &mut reseed, start)),
            ReseedUpdate::Progress { progress, message, .. } => {
                (reseed.progress, reseed.message) = (*progress, message.clone());
                reseed
                    .attempts
                    .last_mut()
                    .into_iter()
                    .for_each(|last| last.last_report = CopyReport::Progress(context.index));
                None
            }
            ReseedUpdate::CopyFailed { why, is_permanent, .. } => {
                reseed.attempts.last_mut().into_iter().for_each(|last| last.failure = Some(why.clone()));
                if *is_permanent {
                    self.end_reseed(context, &mut reseed, ReseedEnding::Failed, why);
                }
                (!is_permanent).then(|| format!("the copy from {} failed: {why}", reseed.donor.address))
            }
            ReseedUpdate::CopyRefused { why, .. } => {
                let is_running = reseed.current_attempt().is_some();
                if self.attempt_in_doubt(&reseed).is_some() {
                    reseed.attempts.last_mut().into_iter().for_each(CopyAttempt::set_untouched);
                    reseed.is_incomplete = false;
                } else {
                    reseed.is_incomplete = reseed.attempts.len() > 1 || reseed.prior_role.is_none();
                }
                if is_running {
                    reseed.attempts.last_mut().into_iter().for_each(|last| last.failure = Some(why.clone()));
                    self.end_reseed(context, &mut reseed, ReseedEnding::Failed, why);
                }
                (!is_running).then(|| format!("the failed copy has left the data of {address} untouched"))
            }
            ReseedUpdate::Copied { .. } => {
                reseed.stage = ReseedStage::Checking;
                reseed.progress.bytes_copied = reseed.progress.bytes_copied.max(reseed.progress.bytes_total);
                // The observers must forget the data by which they recognised the server.
                self.confirmed.insert(reseed.server.clone(), context.index);
                Some(format!("the copy has arrived on {address} and is being checked"))
            }
            ReseedUpdate::BeginRewind { tail, holders } => {
                Some(self.begin_rewind(context, &mut reseed, tail, holders))
            }
            ReseedUpdate::RewindRefused { why } => {
                reseed.is_incomplete = false;
                let ending = if reseed.cancelled_by.is_some() {
                    ReseedEnding::Cancelled
                } else {
                    ReseedEnding::Failed
                };
                self.end_reseed(context, &mut reseed, ending, why);
                None
            }
            ReseedUpdate::Rewound => Some(self.finish_rewinding(context, &mut reseed)),
            ReseedUpdate::CatchUp => {
                reseed.stage = ReseedStage::CatchingUp;
                Some(format!("{address} starts to replicate from the primary"))
            }
            ReseedUpdate::Status { message } => {
                reseed.message.clone_from(message);
                None
            }
            ReseedUpdate::Cancel => {
                let is_first = reseed.cancelled_by.is_none();
                let noun = reseed.noun();
                let by = reseed.cancelled_by.get_or_insert_with(|| context.command.by.clone());
                is_first.then(|| format!("{by} asked to cancel the {noun}"))
            }
            ReseedUpdate::End { ending, why } => {
                self.end_reseed(context, &mut reseed, *ending, why);
                None
            }
        };
        if let Some(text) = event {
            self.record_reseed_event(context, &mut reseed, EventKind::Maintenance, text);
        }
        reseed.revision = context.index;
        self.reseeds.insert(id, reseed);
        Ok(Applied { id: Some(id), ..Applied::default() })
    }

    fn check_reseed_update(&self, reseed: &Reseed, update: &ReseedUpdate) -> Result<(), Refusal> {
        let (id, stage, address) = (reseed.id, reseed.stage, &reseed.address);
        let refuse = |why: String| Err(Refusal::Invalid(why));
        if let Some(ending) = reseed.ending {
            return refuse(format!("reseed {id} has already ended: {}", ending.name()));
        }
        let cluster =
            self.clusters.get(&reseed.cluster).ok_or_else(|| unknown("cluster", &reseed.cluster.0))?;
        let member =
            cluster.members.get(&reseed.server).ok_or_else(|| unknown("server", &reseed.server.0))?;
        let is_current =
            |token: &u64| reseed.current_attempt().is_some_and(|attempt| attempt.token == *token);
        let is_in_order = match update {
            ReseedUpdate::Isolate => stage == ReseedStage::LeavingSemiSync,
            ReseedUpdate::Save { .. } => stage == ReseedStage::Isolating,
            // A slow node's export may finish after the copy has begun. It counts only if it is complete.
            ReseedUpdate::Saved { result, .. } => {
                let is_complete = result.as_ref().is_ok_and(|file| file.missing.is_empty());
                stage == ReseedStage::Saving || stage > ReseedStage::Saving && is_complete
            }
            ReseedUpdate::BeginCopy(_) => {
                matches!(stage, ReseedStage::Saving | ReseedStage::Copying)
                    && reseed.current_attempt().is_none()
                    && reseed.cancelled_by.is_none()
                    && reseed.rewind.is_none()
            }
            ReseedUpdate::BeginRewind { tail, .. } => {
                stage == ReseedStage::Saving
                    && reseed.rewind.is_some()
                    && reseed.cancelled_by.is_none()
                    && reseed.errant.contains(&tail.logged_errant)
            }
            ReseedUpdate::RewindRefused { .. } | ReseedUpdate::Rewound => stage == ReseedStage::Rewinding,
            ReseedUpdate::Progress { token, .. }
            | ReseedUpdate::CopyFailed { token, .. }
            | ReseedUpdate::Copied { token } => is_current(token),
            ReseedUpdate::CopyRefused { token, .. } => {
                is_current(token) || self.attempt_in_doubt(reseed).is_some_and(|last| last.token == *token)
            }
            ReseedUpdate::CatchUp => stage == ReseedStage::Checking,
            ReseedUpdate::End { ending: ReseedEnding::Done, .. } => stage == ReseedStage::CatchingUp,
            ReseedUpdate::Status { .. } | ReseedUpdate::Cancel | ReseedUpdate::End { .. } => true,
        };
        if !is_in_order {
            return refuse(format!("the update does not fit reseed {id} in its stage {}", stage.name()));
        }
        if matches!(
            update,
            ReseedUpdate::Save { .. } | ReseedUpdate::BeginCopy(_) | ReseedUpdate::BeginRewind { .. }
        ) {
            self.check_automatic_step(cluster, reseed, self.log_time_ms)?;
        }
        match update {
            ReseedUpdate::Isolate | ReseedUpdate::BeginCopy(_) | ReseedUpdate::BeginRewind { .. } => {
                let refusal = self.reseed_role_refusal(cluster, member, reseed.rewind.is_some());
                refusal.or_else(|| self.busy_refusal(cluster, member)).map_or(Ok(()), Err)?;
                if cluster.durability.ackers().contains(&reseed.server) {
                    return refuse(format!(
                        "{address} may still be the only holder of an acknowledged write"
                    ));
                }
                // Nothing is saved before the server is isolated, and a retry has nothing left to protect.
                match stage != ReseedStage::Saving || self.has_saved_errant(reseed) {
                    true => Ok(()),
                    false => refuse(format!("the errant transactions of {address} are not saved yet")),
                }
            }
            ReseedUpdate::End { ending: ReseedEnding::Done, .. } => {
                self.busy_refusal(cluster, member).map_or(Ok(()), Err)
            }
            _ => Ok(()),
        }
    }

    fn isolate(&mut self, context: &mut Context<'_>, reseed: &mut Reseed) {
        reseed.stage = ReseedStage::Isolating;
        // The operator has vouched for the server at this address, even if its data is gone.
        self.confirmed.insert(reseed.server.clone(), context.index);
        let (id, address) = (reseed.id, &reseed.address);
        let why = match reseed.automatic {
            Some(_) => format!(
                "is due for automatic reseed {id}; follow it with `quorate reseed {address} --show`, or stop it with `--cancel`"
            ),
            None if reseed.rewind.is_some() => {
                format!("is being rewound (rewind {id}); follow it with `quorate reseeds`")
            }
            None => format!("is being reseeded (reseed {id}); follow it with `quorate reseeds`"),
        };
        self.quarantine_recipient(context, reseed, String::new(), why);
        let text = format!("{} is out of service", reseed.address);
        self.record_reseed_event(context, reseed, EventKind::Quarantined, text);
    }

    /// Quarantines the recipient. Its rejoin task lets every node fence it whenever it restarts writable, and
    /// keeps operations away from it.
    pub(super) fn quarantine_recipient(
        &mut self,
        context: &Context<'_>,
        reseed: &Reseed,
        errant: String,
        why: String,
    ) {
        let Some(cluster) = self.clusters.get_mut(&reseed.cluster) else { return };
        let Some(member) = cluster.members.get_mut(&reseed.server) else { return };
        member.state = MemberState::Quarantined { errant: errant.clone(), why: why.clone() };
        cluster.generation += 1;
        let task = RejoinTask {
            id: context.index,
            cluster: reseed.cluster.clone(),
            target: member.target(),
            epoch: cluster.epoch,
            recovery: 0,
            semi_sync: false,
            stage: RejoinTaskStage::Quarantined { errant, why },
            since_ms: self.log_time_ms,
            cause: RejoinCause::Writable,
        };
        self.remove_rejoin_tasks(&reseed.cluster, &reseed.server);
        self.add_rejoin_task(task);
    }

    fn end_reseed(
        &mut self,
        context: &mut Context<'_>,
        reseed: &mut Reseed,
        ending: ReseedEnding,
        why: &str,
    ) {
        (reseed.ending, reseed.ended_ms) = (Some(ending), Some(self.log_time_ms));
        let (id, address) = (reseed.id, reseed.address.clone());
        let again =
            format!("run `quorate reseed {address}`{}", if reseed.rewind.is_some() { "" } else { " again" });
        let consequence = if ending == ReseedEnding::Done {
            reseed.is_incomplete = false;
            self.return_to_service(context, reseed);
            format!("{address} replicates from the primary and is back in service")
        } else if reseed.is_incomplete {
            let why = format!("has incomplete data, because {} {id} did not finish; {again}", reseed.noun());
            self.quarantine_recipient(context, reseed, String::new(), why);
            format!("{address} has incomplete data and stays out of service; {again}")
        } else if reseed.stage == ReseedStage::LeavingSemiSync {
            format!("{address} keeps its data and stays in service")
        } else if reseed.rewind.is_some() {
            self.abandon_rewind(context, reseed, why)
        } else if (reseed.stage == ReseedStage::Copying
            || ApplyRule::RecipientStaysInService.holds_at(self.feature_level))
            && reseed.prior_role == Some(PriorRole::PlainReplica)
            && reseed.errant.is_empty()
        {
            self.create_rejoin_task_after(context, reseed);
            format!("{address} keeps its data, and will be pointed at the primary again")
        } else {
            let why =
                format!("was taken out of service by reseed {id}, which ended before the copy; {again}");
            self.quarantine_recipient(context, reseed, reseed.errant.to_string(), why);
            format!("{address} keeps its data and stays out of service; {again}")
        };
        let (kind, text) = match ending {
            ReseedEnding::Done => (EventKind::Rejoined, format!("done: {consequence}")),
            ReseedEnding::Failed if reseed.automatic.is_some() => (
                EventKind::Alert,
                format!(
                    "failed: {why}. {consequence}. Until a reseed succeeds, this cluster gets no automatic one"
                ),
            ),
            ReseedEnding::Failed => (EventKind::Alert, format!("failed: {why}. {consequence}")),
            ReseedEnding::Cancelled => (EventKind::Maintenance, format!("cancelled: {consequence}")),
        };
        self.record_reseed_event(context, reseed, kind, text);
        if reseed.options.acknowledges {
            self.restore_acker(context, reseed);
        }
    }

    /// Ends the quarantine of a recipient whose data is unchanged. A rejoin task compares it with the primary.
    pub(super) fn create_rejoin_task_after(&mut self, context: &Context<'_>, reseed: &Reseed) {
        let Some(task) = self.rejoin_task_of(&reseed.server).cloned() else { return };
        let Some(cluster) = self.clusters.get_mut(&reseed.cluster) else { return };
        cluster.members.entry(reseed.server.clone()).and_modify(|member| member.state = MemberState::Normal);
        cluster.generation += 1;
        let (id, epoch, stage) = (context.index, cluster.epoch, RejoinTaskStage::Waiting);
        self.remove_rejoin_tasks(&reseed.cluster, &reseed.server);
        self.add_rejoin_task(RejoinTask { id, epoch, stage, cause: RejoinCause::LeftBehind, ..task });
    }

    fn return_to_service(&mut self, context: &Context<'_>, reseed: &Reseed) {
        let Some(cluster) = self.clusters.get_mut(&reseed.cluster) else { return };
        let Some(member) = cluster.members.get_mut(&reseed.server) else { return };
        (member.state, member.source, member.channels) = (MemberState::Normal, cluster.primary.clone(), 1);
        cluster.generation += 1;
        cluster.adopt_primary_history(&reseed.server);
        cluster.desired.stopped.remove(&reseed.server);
        self.remove_rejoin_tasks(&reseed.cluster, &reseed.server);
        self.confirmed.insert(reseed.server.clone(), context.index);
        self.trust_tables(&reseed.server);
    }

    /// Makes the recipient a semi-sync replica again. An operation does that, because it records the server
    /// as an acker first (P6). If the operation cannot start, the reconciler restores the desired state.
    fn restore_acker(&mut self, context: &mut Context<'_>, reseed: &Reseed) {
        let Some(cluster) = self.clusters.get_mut(&reseed.cluster) else { return };
        cluster.desired.ackers.insert(reseed.server.clone(), true);
        let Some(member) = cluster.members.get(&reseed.server) else { return };
        let is_rejoining =
            reseed.stage > ReseedStage::LeavingSemiSync && reseed.ending != Some(ReseedEnding::Done);
        if !member.is_in_service() || member.source.is_none() || is_rejoining {
            return;
        }
        let command = ServerCommand::Acknowledge { channel: member.channel.clone(), on: true };
        let start = StartOperation {
            cluster: reseed.cluster.clone(),
            epoch: cluster.epoch,
            // The state hash covers this text, so it must not change.
            description: format!(
                "make {} a semi-sync replica again after {} {}",
                reseed.address,
                reseed.noun(),
                reseed.id
            ),
            stages: vec![vec![Job {
                server: reseed.server.clone(),
                kind: JobKind::Tend { command, back: None },
            }]],
            through: Default::default(),
            drained: Default::default(),
            each: false,
            agreed: Vec::new(),
            across_datacenters: None,
        };
        let _ = self.start_operation(context, &start);
    }

    fn record_reseed_event(
        &mut self,
        context: &mut Context<'_>,
        reseed: &mut Reseed,
        kind: EventKind,
        text: String,
    ) {
        let (address, event) =
            (reseed.address.to_string(), format!("{} {}: {text}", reseed.noun(), reseed.id));
        self.audit(context, kind, Some(&reseed.cluster), Some(address), None, event);
        reseed.message.clone_from(&text);
        reseed.events.push((self.log_time_ms, text));
    }

    /// Prepares for forgetting one server of a cluster, or all of them. It is refused while one of them is
    /// being reseeded. The records stay, because they name the files with saved transactions.
    pub(super) fn forget_reseeded(
        &mut self,
        cluster: &ClusterId,
        server: Option<&ServerId>,
    ) -> Result<(), Refusal> {
        let is_affected =
            |reseed: &Reseed| reseed.cluster == *cluster && server.is_none_or(|id| reseed.server == *id);
        if let Some(reseed) = self.running_reseeds().find(|reseed| is_affected(reseed)) {
            return Err(Refusal::Held {
                server: reseed.address.to_string(),
                by: format!("reseed {}", reseed.id),
            });
        }
        self.release_reseeded(is_affected);
        Ok(())
    }

    fn release_reseeded(&mut self, is_affected: impl Fn(&Reseed) -> bool) {
        let affected = self.reseeds.values_mut().filter(|reseed| is_affected(reseed));
        affected.for_each(|reseed| reseed.is_incomplete = false);
    }

    fn trim_reseeds(&mut self) {
        let mut surplus = self.reseeds.len().saturating_sub(RESEEDS_KEPT);
        self.reseeds.retain(|_, reseed| {
            let is_removed = surplus > 0 && !reseed.is_running() && !reseed.is_incomplete;
            surplus -= usize::from(is_removed);
            !is_removed
        });
    }

    /// Removes the sentences that reseeds have written, for the state hash.
    pub(in crate::replicated) fn clear_reseed_sentences(&mut self) {
        for reseed in self.reseeds.values_mut() {
            reseed.message.clear();
            reseed.events.iter_mut().for_each(|(_, text)| text.clear());
            let member =
                self.clusters.get_mut(&reseed.cluster).and_then(|c| c.members.get_mut(&reseed.server));
            if let Some(Member { state: MemberState::Quarantined { why, .. }, .. }) = member {
                why.clear();
            }
            for task in self.rejoin_tasks.values_mut().filter(|task| task.target.server == reseed.server) {
                if let RejoinTaskStage::Quarantined { why, .. } = &mut task.stage {
                    why.clear();
                }
            }
        }
    }
}

/// Adds an attempt to the record, and returns the text of its event.
fn begin_copy(context: &Context<'_>, reseed: &mut Reseed, start: &CopyStart) -> String {
    (reseed.stage, reseed.is_incomplete) = (ReseedStage::Copying, true);
    (reseed.donor, reseed.progress) = (start.donor.clone(), CopyProgress::default());
    reseed.attempts.push(CopyAttempt {
        token: context.index,
        node: context.command.node,
        start: start.clone(),
        last_report: CopyReport::Progress(context.index),
        failure: None,
    });
    let attempt = match reseed.attempts.len() {
        1 => String::new(),
        number => format!(" (attempt {number})"),
    };
    format!("copying the data of {} to {}{attempt}", start.donor.address, reseed.address)
}

fn describe_saved(node: u64, result: &Result<SavedFile, String>) -> String {
    let file = match result {
        Ok(file) => file,
        Err(why) => return format!("node {node} could not save the errant transactions: {why}"),
    };
    let saved = match file.transactions {
        0 => format!("node {node} found no transaction to save"),
        count => format!("node {node} saved {count} transaction(s) in {}", file.path),
    };
    match file.missing.is_empty() {
        true => saved,
        false => format!("{saved}; the binlogs do not contain {}", file.missing),
    }
}
