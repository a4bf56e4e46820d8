//! A generator for every log command. A new variant of `Change` does not compile until it is listed here.

use std::collections::BTreeMap;

use quorate_core::{
    analysis::{
        Code,
        exposure::{Exposure, LastReading},
    },
    replicated::{
        Change, EventKind, Job, JobKind, State,
        audit::EventSubject,
        baselines::{Baseline, Replacement},
        channels::{BinlogGap, OutsideChannel},
        command::{DeliveryStatus, StartOperation},
        drain::{DrainFailure, DrainGoal, DrainUpdate, MovePlan, StartDrain},
        drill::{DrillChange, DrillPhase, DrillStart, DrillVerdict, PhaseResult},
        loss::{FenceReading, Finding},
        observation::ObservedFailure,
        prepared_xa::XaCheck,
        problems::{ProblemChange, Transition},
        reseed::{CopyStart, ReseedEnding, ReseedOptions, ReseedUpdate, StartReseed},
        returns::{RaisedLimit, ReplicaRecord, ReturnedPrimary},
        state::FEATURE_LEVEL,
    },
    step::ServerCommand,
    structure::{
        Cluster, Member,
        desired::{Desired, SemiSyncGoal},
        history_losses::HistoryLoss,
        rejoin_tasks::RejoinCause,
        retirement::RetirementCause,
        starts::{PrimaryRun, ServerStart, WriteMode},
    },
};
use quorate_model::{
    channel_setup::ChannelSetup,
    gtid::GtidSet,
    inventory::Binlogs,
    policy::Policy,
    server::{ClusterId, ServerId},
    sinks::EventId,
    site::Site,
};

use super::{Draw, gtid_set};
use crate::states::{member, step};

/// `common` lists the variants that [`Draw::common_change`] builds. The property tests check that each one occurs.
macro_rules! generators {
    (common: $($common:ident),+; |$input:ident| $($variant:ident => $change:expr,)+) => {
        /// The names of all variants.
        pub const VARIANTS: &[&str] = &[$(stringify!($common),)+ $(stringify!($variant),)+];

        const GENERATORS: &[fn(&Input<'_>) -> Change] = &[$(|$input| $change,)+];

        /// Returns the name of a change's variant.
        pub fn variant(change: &Change) -> &'static str {
            match change {
                $(Change::$common { .. } => stringify!($common),)+
                $(Change::$variant { .. } => stringify!($variant),)+
            }
        }
    };
}

generators! {
    common: AdoptCluster, UpdateMembers, SetPrimary, FollowPrimary, ForgetServer, ForgetCluster, SetAlias,
        SetDurability, ReportVerdict, StartRecovery, StartCanary, SettleCanary, TakeOver, DecidePromotion,
        NextCandidate, BeginUndo, RecordIntent, Publish, RecordSteps, FinishRecovery, AdvanceRejoinTask,
        Acknowledge, SetRecoveries, ObserveRecoveries, SetDowntime, SetMaintenance, SetPromotionRule, SetTag,
        SetPartOfPolicy, ConfirmMember, Note, Tick;
    |i|
    RecordRefusal => Change::RecordRefusal { recovery: i.recovery() },
    LiftBackoff => Change::LiftBackoff { recovery: i.recovery() },
    TakeBack => Change::TakeBack { recovery: i.recovery(), why: why() },
    StartOperation => Change::StartOperation(Box::new(i.operation())),
    AdvanceOperation => Change::AdvanceOperation { operation: last(&i.state.operations), stage:
        usize::from(i.flag()), steps: vec![step()] },
    UndoOperation => Change::UndoOperation { operation: last(&i.state.operations), why: why(), steps:
        vec![step()] },
    FinishOperation => Change::FinishOperation { operation: last(&i.state.operations), left: i.flag().then(||
        (i.server(), why())).into_iter().collect(), steps: vec![] },
    CreateRejoinTask => Change::CreateRejoinTask { cluster: i.id(), epoch: i.cluster.epoch, server: i.server(), cause: if
        i.flag() { RejoinCause::Writable } else { RejoinCause::LeftBehind }, why: why() },
    RecordObservation => Change::RecordObservation(Box::new(ObservedFailure { cluster: i.id(), epoch:
        i.cluster.epoch, code: Code::DeadPrimary, old_primary: "db00:3306".into(), candidate: None, why:
        why(), lost: String::new(), considered: vec![] })),
    EndObservation => Change::EndObservation { observation: last(&i.state.observations), primary:
        i.flag().then(|| i.server()), what: why() },
    RecordSites => Change::RecordSites { sites: [(i.server(), Site { datacenter: format!("dc{}", i.draw.extra
        % 2), region: None })].into() },
    RecordTold => Change::RecordTold { sink: "pager".into(), event: EventId { index: i.draw.extra.into(),
        part: 0 }, cluster: Some(i.id()), told: DeliveryStatus::Taken },
    RaiseLevel => i.state.raise_level_to(FEATURE_LEVEL - u32::from(i.draw.extra % 4)),
    SetClusterPolicy => Change::SetClusterPolicy { cluster: i.id(), version: i.state.policy_version,
        overrides: i.flag().then(|| ("rejoin".into(), "false".into())).into_iter().collect() },
    SetDesired => Change::SetDesired { cluster: i.id(), before: Box::new(i.cluster.desired.clone()), after:
        Box::new(Desired { semi_sync: SemiSyncGoal::On { acks: 1 }, ..Desired::default() }), why: why() },
    RecordStarts => Change::RecordStarts { cluster: i.id(), starts: [(i.server(), ServerStart { read_only:
        Some(i.flag()), ..ServerStart::default() })].into() },
    RecordPrimaryRun => Change::RecordPrimaryRun { cluster: i.id(), run: PrimaryRun { epoch: i.cluster.epoch,
        started_at_s: i.draw.extra.into(), mode: WriteMode::Writable } },
    LockServer => Change::LockServer { server: i.server(), for_ms: 30_000, why: why() },
    UnlockServer => Change::UnlockServer { server: i.state.locks.keys().next().cloned().unwrap_or_else(||
        i.server()), lock: None },
    RecordOutage => Change::RecordOutage { datacenter: "dc0".into(), unreachable: (1..=3).map(|node| (node,
        i.cluster.members.keys().cloned().collect())).collect() },
    RecordDrill => Change::RecordDrill { cluster: i.id(), change: Box::new(i.drill_change()) },
    StartReseed => Change::StartReseed(Box::new(i.reseed())),
    UpdateReseed => Change::UpdateReseed { reseed: last(&i.state.reseeds), update: Box::new(i.reseed_update())
        },
    RetireAcker => Change::RetireAcker { cluster: i.id(), epoch: i.cluster.epoch, server: i.server(), cause:
        RetirementCause::Silent },
    EndRetirement => Change::EndRetirement { cluster: i.id(), server: i.server() },
    RecordDuplicate => Change::RecordDuplicate { cluster: i.id(), server: i.server(), duplicate: None },
    RecordDueRewind => Change::RecordDueRewind(Box::new(quorate_core::structure::rejoin_tasks::DueRewind { task: last(&i.state.rejoin_tasks), errant: i.gtids(), last_binlog: None, released: i.flag().then(why) })),
    DeclineRewind => Change::DeclineRewind { task: last(&i.state.rejoin_tasks), why: why() },
    StartAutomaticReseed => Change::StartAutomaticReseed(Box::new(i.reseed())),
    RecordUnconfirmed => Change::RecordUnconfirmed(Box::new(quorate_core::structure::rejoin_tasks::Unconfirmed {
        task: last(&i.state.rejoin_tasks), errant: i.gtids(), shared: i.gtids(), last_binlog: "binlog.000001".into() })),
    RecordUnprotectedWrites => Change::RecordUnprotectedWrites { task: last(&i.state.rejoin_tasks) },
    RecordHistoryLoss => Change::RecordHistoryLoss { cluster: i.id(), generation: i.cluster.generation, server:
        i.server(), loss: Box::new(HistoryLoss { lost: i.gtids(), kept: i.gtids(), holders:
        i.cluster.members.keys().take(2).cloned().collect(), is_accepted: false }) },
    RecordJunction => Change::RecordJunction { recovery: i.recovery(), found: Box::default(), must_hold: i.gtids(),
        lost: i.gtids() },
    RecordLateWrites => Change::RecordLateWrites { recovery: i.recovery(), late: i.gtids() },
    SetCredentials => Change::SetCredentials { cluster: i.id(), credentials: i.flag().then(why) },
    AdoptWithCredentials => Change::AdoptWithCredentials { cluster: ClusterId("c2".into()), alias: None,
        flavor: quorate_model::server::Flavor::MySql, primary: None, members: vec![member(2, 0, None)],
        durability: quorate_core::structure::Durability::Async, credentials: i.flag().to_string() },
    ReplacePrimary => Change::ReplacePrimary { cluster: i.id(), epoch: i.cluster.epoch, primary: i.server(),
        why: why() },
    NoteAbout => Change::NoteAbout { kind: EventKind::Alert, subject: if i.flag() {
        EventSubject::DatacenterLost("dc0".into()) } else { EventSubject::DatacenterBack("dc0".into()) },
        cluster: None, server: None, text: why() },
    StartDrain => Change::StartDrain(Box::new(StartDrain { goal: if i.flag() { DrainGoal::Drain { for_ms:
        30_000, why: why(), waived: vec![] } } else { DrainGoal::Return }, targets: vec![(i.id(),
        vec![i.server()])], denied: [].into(), successors: [].into() })),
    UpdateDrain => Change::UpdateDrain { drain: last(&i.state.drains), update: Box::new(i.drain_update()) },
    SetPolicy => Change::SetPolicy { version: i.state.policy_version, policy: Box::new(i.policy()) },
    DeclarePrimary => i.declaration(),
    SettleSessions => Change::SettleSessions { server: i.server(), demoted_ms:
        i.state.demoted.get(&i.server()).copied().unwrap_or(1), text: why() },
    RecordProblems => Change::RecordProblems { changes: vec![ProblemChange { cluster: i.id(), server: i.server(),
        code: Code::DeadPrimary, ago_ms: i.draw.extra.into(), transition: if i.flag() { Transition::Began { text:
        why() } } else { Transition::Ended { returns: 0, is_unread: false } } }] },
    RecordWatch => Change::RecordWatch { recovery: i.recovery(), began_ms_ago: 9_000, answered_ms_ago: 100 },
    RecordFence => Change::RecordFence { recovery: i.recovery(), reading: FenceReading { committed: i.gtids(),
        written: i.gtids() } },
    RecordComparison => Change::RecordComparison { recovery: i.recovery(), finding: if i.flag() { Finding::Nothing }
        else { Finding::MayBeConfirmed(i.gtids()) } },
    RecordBaselines => Change::RecordBaselines { cluster: i.id(), baselines: [(i.server(), i.flag().then(|| Baseline {
        started_at_s: 1, at_s: 2, binlogs: Binlogs { read_at_s: 2, newest: "binlog.000002".into(), oldest: None },
        durable: Some(i.gtids()) }))].into() },
    QuarantineReplaced => Change::QuarantineReplaced { cluster: i.id(), generation: i.cluster.generation, server:
        i.server(), evidence: Replacement::LostTransactions { lost: i.gtids() } },
    RecordXaCheck => Change::RecordXaCheck { cluster: i.id(), server: i.server(), check: XaCheck { demotion: 1,
        held_up_to: i.flag().then_some(9), was_fenced_offline: false } },
    RecordChannels => Change::RecordChannels { cluster: i.id(), setups: [(i.server(), i.channel())].into() },
    RecordGap => Change::RecordGap { cluster: i.id(), server: i.server(), gap: i.flag().then(||
        BinlogGap::Until(i.gtids())) },
    RecordOutside => Change::RecordOutside { cluster: i.id(), channel: i.flag().then(||
        Box::new(OutsideChannel::new(i.server(), None, i.channel(), true))), is_standby:
        i.draw.extra.is_multiple_of(3), text: why() },
    RecordReplicas => Change::RecordReplicas { cluster: i.id(), replicas: [(i.server(), ReplicaRecord {
        lazy_redo_in: Some(1), keeps_up: i.flag(), ..ReplicaRecord::default() })].into() },
    RecordDivergence => Change::RecordDivergence { cluster: i.id(), update:
        quorate_core::replicated::divergence::Update::Shared(i.flag().then(|| i.gtids())) },
    RecordRaisedLimit => Change::RecordRaisedLimit { cluster: i.id(), server: i.server(), raised:
        i.flag().then_some(RaisedLimit { started_at_s: 1, original: 151 }) },
    RecordReturnedPrimary => Change::RecordReturnedPrimary { cluster: i.id(), returned: ReturnedPrimary { epoch:
        i.cluster.epoch, started_at_s: 1, executed: i.gtids() } },
    RecordExposure => Change::RecordExposure { cluster: i.id(), exposure: i.flag().then(|| Exposure { epoch:
        i.cluster.epoch, last: LastReading::Waiting, written: i.gtids(), released: i.gtids() }) },
    RecordRunEnd => Change::RecordRunEnd { cluster: i.id(), server: i.server(), started_at_s: 1, has_crashed:
        i.flag() },
}

pub(super) fn generate(draw: &Draw, state: &State, cluster: &Cluster) -> Change {
    GENERATORS[usize::from(draw.kind) % GENERATORS.len()](&Input { draw, state, cluster })
}

struct Input<'a> {
    draw: &'a Draw,
    state: &'a State,
    cluster: &'a Cluster,
}

fn why() -> String {
    "so".into()
}

/// Returns the id of the newest record.
fn last<T>(records: &BTreeMap<u64, T>) -> u64 {
    records.keys().next_back().copied().unwrap_or(9)
}

impl Input<'_> {
    fn id(&self) -> ClusterId {
        self.cluster.id.clone()
    }

    fn flag(&self) -> bool {
        self.draw.sort.is_multiple_of(2)
    }

    fn member(&self) -> Member {
        let members = &self.cluster.members;
        members
            .values()
            .nth(usize::from(self.draw.extra) % members.len().max(1))
            .cloned()
            .unwrap_or_else(|| member(9, 9, None))
    }

    fn server(&self) -> ServerId {
        self.member().server
    }

    fn recovery(&self) -> u64 {
        self.draw.recovery(self.state, self.cluster)
    }

    fn gtids(&self) -> GtidSet {
        gtid_set(self.cluster.flavor, self.draw.request % 3)
    }

    fn policy(&self) -> Policy {
        let mut policy = self.state.policy.clone();
        policy.end_sessions_after_ms = if self.flag() { 5_000 } else { 0 };
        policy
    }

    fn declaration(&self) -> Change {
        let old_primary = self.cluster.primary.clone().unwrap_or_else(|| self.server());
        let decision = Box::new(self.draw.decision(self.cluster, &old_primary));
        Change::DeclarePrimary {
            cluster: self.id(),
            epoch: self.cluster.epoch,
            decision,
            accepts_loss: self.flag(),
            why: why(),
        }
    }

    fn channel(&self) -> ChannelSetup {
        ChannelSetup::new("", self.member().address, "repl")
    }

    fn operation(&self) -> StartOperation {
        let command = ServerCommand::Replicate { channel: String::new(), on: self.flag() };
        StartOperation {
            cluster: self.id(),
            epoch: self.cluster.epoch,
            description: why(),
            stages: vec![vec![Job { server: self.server(), kind: JobKind::Tend { command, back: None } }]],
            through: [].into(),
            drained: [].into(),
            each: self.draw.request.is_multiple_of(3),
            agreed: vec![],
            across_datacenters: None,
        }
    }

    fn drill_change(&self) -> DrillChange {
        let Some(drill) = self.state.drills.running.get(&self.cluster.id).map(|running| running.record.id)
        else {
            let (epoch, temporary_primary) = (self.cluster.epoch, self.server());
            return DrillChange::Start(DrillStart {
                epoch,
                temporary_primary,
                wait_ms: 1_000,
                check_ms: 0,
                delays: [].into(),
            });
        };
        match self.draw.sort % 3 {
            0 => DrillChange::Resume { drill },
            1 => DrillChange::EndPhase { drill, result: PhaseResult::new(DrillPhase::SwitchOver, 5, None) },
            _ => DrillChange::Finish {
                drill,
                verdict: DrillVerdict { failure: self.flag().then(why), restore_commands: vec![] },
            },
        }
    }

    fn reseed(&self) -> StartReseed {
        StartReseed {
            cluster: self.id(),
            generation: self.cluster.generation,
            member: self.member(),
            donor: self.cluster.primary.clone().unwrap_or_else(|| self.server()),
            options: ReseedOptions {
                is_donor_fixed: false,
                discard_unsaved: false,
                delay_s: 0,
                acknowledges: self.flag(),
            },
            errant: self.gtids(),
            rewind: None,
        }
    }

    fn reseed_update(&self) -> ReseedUpdate {
        match self.draw.sort % 6 {
            0 | 1 => ReseedUpdate::Isolate,
            2 => ReseedUpdate::Save { errant: self.gtids(), shared: self.gtids() },
            3 => ReseedUpdate::BeginCopy(CopyStart {
                donor: self.member().target(),
                donor_position: self.gtids(),
                previous_clone: String::new(),
                settings: None,
            }),
            4 => ReseedUpdate::Cancel,
            _ => ReseedUpdate::End { ending: ReseedEnding::Failed, why: why() },
        }
    }

    fn drain_update(&self) -> DrainUpdate {
        match self.draw.sort % 6 {
            0..=2 => DrainUpdate::Begin { part: 0 },
            3 => DrainUpdate::Planned { part: 0, plan: MovePlan { description: why(), notes: vec![] } },
            4 => DrainUpdate::End {
                part: 0,
                failure: self.draw.extra.is_multiple_of(2).then(|| DrainFailure::Incomplete(why())),
                notes: vec![],
            },
            _ => DrainUpdate::FailureReported,
        }
    }
}
