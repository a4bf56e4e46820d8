//! Runs whole reseeds against the real `apply` and a model of the recipient, with faults at every stage.

mod automatic;
mod untouched;

use super::{copy::ATTEMPTS_MAX, *};
use crate::{
    plan::reseed::tests::{Fixture, written},
    replicated::{Change, Command, Outcome, reseed::SavedFile},
    samples::{self, address, id},
    step::ServerCommand,
    structure::{Durability, MemberState},
};
use quorate_model::{
    copy::{CloneState, CloneStatus},
    facts::{ListedReplica, Receiver},
    server::ClusterId,
};

const FLAVORS: [Flavor; 2] = [Flavor::MySql, Flavor::MariaDb];
const TURN_MS: u64 = 500;

/// A running reseed of `db4`, which has errant transactions, a delay and the replica side of semi-sync.
#[derive(Clone)]
struct World {
    fixture: Fixture,
    flavor: Flavor,
    id: u64,
    index: u64,
    now_ms: u64,
    /// Whether the nodes save their files, and whether a started copy finishes.
    saves: bool,
    copies: bool,
}

impl World {
    fn start(flavor: Flavor) -> Self {
        let mut fixture = Fixture::new(flavor);
        fixture.semi_sync(&[3, 4]);
        fixture.diverge(4);
        fixture.facts(4).channels[0].delay_s = 60;
        let mut world = Self { fixture, flavor, id: 0, index: 0, now_ms: 1_000, saves: true, copies: true };
        world.start_again();
        world
    }

    fn start_again(&mut self) {
        let start = self.fixture.plan().unwrap().start;
        self.commit(Change::StartReseed(Box::new(start))).unwrap();
        self.id = self.index;
    }

    fn commit(&mut self, change: Change) -> Result<(), String> {
        self.index += 1;
        let command = Command {
            at_ms: self.now_ms,
            wall_ms: self.now_ms,
            node: 1,
            term: 1,
            by: "t".into(),
            request_id: None,
            change,
        };
        match self.fixture.state.apply_entry(self.index, &command) {
            Outcome::Refused(refusal) => Err(refusal.to_string()),
            _ => Ok(()),
        }
    }

    fn update(&mut self, update: ReseedUpdate) -> Result<(), String> {
        self.commit(Change::UpdateReseed { reseed: self.id, update: Box::new(update) })
    }

    fn reseed(&self) -> &Reseed {
        &self.fixture.state.reseeds[&self.id]
    }

    fn is_in_service(&mut self) -> bool {
        self.fixture.member(4).is_in_service()
    }

    fn confirm(&mut self) -> Result<(), String> {
        self.commit(Change::ConfirmMember { cluster: ClusterId("c".into()), server: id(4) })
    }

    fn save(&mut self, node: u64, missing: GtidSet) {
        let file = SavedFile { path: "f".into(), transactions: 2, bytes: 9, missing };
        self.update(ReseedUpdate::Saved { node, result: Ok(file) }).unwrap();
    }

    /// Does what the reconciler, the other nodes and a running copy do between two turns.
    fn run_others(&mut self) {
        let acknowledges =
            self.fixture.readings.recipient.as_ref().map(|facts| facts.semi_sync.replica_enabled);
        if acknowledges == Ok(Some(false)) && self.reseed().stage == ReseedStage::LeavingSemiSync {
            self.fixture.cluster().durability = Durability::SemiSync { acks: 1, ackers: vec![id(3)] };
        }
        let reseed = self.reseed().clone();
        if reseed.stage == ReseedStage::CatchingUp {
            self.fixture.member(4).source = self.fixture.cluster().primary.clone();
        }
        if self.saves && reseed.stage == ReseedStage::Saving && reseed.saved.len() < 3 {
            self.save(reseed.saved.len() as u64 + 1, GtidSet::empty(self.flavor));
        }
        let Some(attempt) = reseed.current_attempt().filter(|_| self.copies) else { return };
        let donor = self.fixture.readings.members[&attempt.start.donor.server].clone();
        let identity = self.fixture.member(4).identity.clone();
        // The server restarts writable, with the donor's channel.
        self.fixture.readings.recipient = Ok(ServerFacts { identity, read_only: false, ..donor });
        self.fixture.facts(4).semi_sync.replica_enabled = Some(true);
        match self.flavor {
            Flavor::MySql => self.set_clone(CloneState::Completed, attempt.token, false),
            Flavor::MariaDb => self.update(ReseedUpdate::Copied { token: attempt.token }).unwrap(),
        }
    }

    fn set_clone(&mut self, state: CloneState, token: u64, is_running: bool) {
        let began = token.to_string();
        self.fixture.readings.clone =
            Some(CloneStatus { state, began, has_session: is_running, is_running, ..CloneStatus::default() });
    }

    fn run_step(&mut self, action: Action) {
        let flavor = self.flavor;
        let primary = self.fixture.cluster().primary.clone().unwrap();
        let executed = self.fixture.readings.members[&primary].executed.clone();
        let facts = self.fixture.facts(4);
        match action {
            Action::Fence => {
                (facts.read_only, facts.super_read_only) = (true, facts.super_read_only.map(|_| true))
            }
            Action::DisableSemiSyncSource => facts.semi_sync.source_enabled = Some(false),
            Action::ApplyRelayLog { until, .. } => facts.executed.merge(&until),
            Action::Tend(ServerCommand::Acknowledge { on, .. }) => facts.semi_sync.replica_enabled = Some(on),
            Action::Tend(ServerCommand::Delay { seconds, .. }) => facts.channels[0].delay_s = seconds,
            Action::Point { options, semi_sync_replica, .. } => {
                facts.channels = vec![samples::channel(flavor, 1)];
                (facts.channels[0].source, facts.semi_sync.replica_enabled) =
                    (options.source, semi_sync_replica);
                facts.executed.merge(&executed);
            }
            other => panic!("unexpected step {other:?}"),
        }
    }

    /// Runs one turn, and returns its action.
    fn turn(&mut self, machine: &mut ReseedMachine) -> NextAction {
        self.now_ms += TURN_MS;
        let action = machine.next(&self.fixture.state, self.reseed(), &self.fixture.readings, self.now_ms);
        let mut result = Ok(());
        match action.clone() {
            NextAction::Rewind { .. } | NextAction::Change(ReseedStep::DropRewindMark) => {
                unreachable!("these tests copy")
            }
            NextAction::Run(action) => self.run_step(action),
            NextAction::Change(ReseedStep::StopReceiving) => {
                let facts = self.fixture.facts(4);
                facts.channels.iter_mut().for_each(|channel| channel.receiver = Receiver::Stopped);
                facts.semi_sync.replica_enabled = Some(false);
            }
            NextAction::Change(ReseedStep::RemoveChannels) => self.fixture.facts(4).channels.clear(),
            NextAction::Change(ReseedStep::StopClone) => {
                self.set_clone(CloneState::Failed("killed".into()), 0, false)
            }
            NextAction::Commit(update) => result = self.update(update),
            NextAction::Rebind(identity) => self.fixture.member(4).identity = identity,
            NextAction::Copy { start, .. } => result = self.update(ReseedUpdate::BeginCopy(start)),
            NextAction::Change(ReseedStep::ResetPersisted | ReseedStep::DisableEvents)
            | NextAction::Wait(_) => {}
        }
        machine.on_result(result);
        if self.reseed().is_running() {
            self.run_others();
        }
        if self.reseed().is_incomplete {
            assert!(!self.is_in_service(), "a server with incomplete data is in service");
        }
        action
    }

    /// Runs the reseed under a new leader until it has ended or `is_reached` holds.
    fn run_until(&mut self, is_reached: impl Fn(&Reseed) -> bool) {
        let mut machine = ReseedMachine::default();
        for _ in 0..10_000 {
            if !self.reseed().is_running() || is_reached(self.reseed()) {
                return;
            }
            self.turn(&mut machine);
        }
        panic!("the reseed does not end: {:?}", self.reseed());
    }

    fn at(flavor: Flavor, stage: ReseedStage) -> Self {
        let mut world = Self::start(flavor);
        (world.saves, world.copies) = (stage > ReseedStage::Saving, stage > ReseedStage::Copying);
        world.run_until(|reseed| reseed.stage == stage);
        assert_eq!(world.reseed().stage, stage);
        (world.saves, world.copies) = (true, true);
        world
    }

    /// Runs the reseed to its end, and returns its last message.
    fn finish(&mut self) -> String {
        self.run_until(|_| false);
        self.reseed().message.clone()
    }

    /// Promotes `db3`, which then commits a transaction.
    fn fail_over(&mut self) {
        let flavor = self.flavor;
        (self.fixture.cluster().primary, self.fixture.member(3).source) = (Some(id(3)), None);
        (self.fixture.member(1).state, self.fixture.member(2).source) = (MemberState::Replaced, Some(id(3)));
        self.fixture.facts(3).channels.clear();
        self.fixture.facts(3).executed.merge(&written(flavor, 3, 11));
    }
}

const STAGES: [ReseedStage; 6] = [
    ReseedStage::LeavingSemiSync,
    ReseedStage::Isolating,
    ReseedStage::Saving,
    ReseedStage::Copying,
    ReseedStage::Checking,
    ReseedStage::CatchingUp,
];

#[test]
fn a_new_leader_can_take_over_after_every_turn() {
    for flavor in FLAVORS {
        let (mut world, mut machine, mut stages) =
            (World::start(flavor), ReseedMachine::default(), Vec::new());
        while world.reseed().is_running() {
            stages.push(world.reseed().stage);
            let mut other = world.clone();
            assert!(other.finish().starts_with("done"), "{flavor} {stages:?}: {:?}", other.reseed());
            assert_eq!(other.reseed().attempts.len(), 1, "{flavor} {stages:?}");
            assert!(other.is_in_service() && other.fixture.state.rejoin_tasks.is_empty());
            assert_eq!(other.fixture.facts(4).channels[0].delay_s, 60);
            assert_eq!(other.fixture.facts(4).semi_sync.replica_enabled, Some(false));
            let is_recorded = other.fixture.cluster().durability.ackers().contains(&id(4));
            assert!(
                is_recorded && other.fixture.state.operations.len() == 1,
                "an operation restores semi-sync"
            );
            world.turn(&mut machine);
        }
        stages.dedup();
        assert!(stages.is_sorted() && stages.len() >= STAGES.len() - 1, "{stages:?}");
    }
}

#[test]
fn a_cancelled_reseed_never_leaves_a_half_copied_server_in_service() {
    for (flavor, stage) in FLAVORS.into_iter().flat_map(|flavor| STAGES.map(|stage| (flavor, stage))) {
        let mut world = World::at(flavor, stage);
        if let Some(token) = world.reseed().current_attempt().map(|attempt| attempt.token) {
            world.set_clone(CloneState::InProgress, token, true);
        }
        assert!(world.confirm().is_err());
        assert!(
            world.commit(Change::ForgetServer { cluster: ClusterId("c".into()), server: id(4) }).is_err()
        );
        world.update(ReseedUpdate::Cancel).unwrap();
        assert!(world.finish().starts_with("cancelled"));
        assert_eq!(world.is_in_service(), stage == ReseedStage::LeavingSemiSync, "{flavor} {stage:?}");
        assert_eq!(world.clone().confirm().is_err(), stage >= ReseedStage::Copying, "{flavor} {stage:?}");
        if stage >= ReseedStage::Copying {
            world.start_again();
            assert!(world.reseed().is_incomplete && world.reseed().options.delay_s == 60);
            assert!(world.finish().starts_with("done"), "{flavor} {stage:?}: {:?}", world.reseed());
            assert_eq!(world.confirm(), Ok(()));
        }
    }
}

#[test]
fn the_recipient_replicates_from_the_new_primary_after_a_failover_at_any_stage() {
    for (flavor, stage) in FLAVORS.into_iter().flat_map(|flavor| STAGES.map(|stage| (flavor, stage))) {
        let mut world = World::at(flavor, stage);
        if stage == ReseedStage::CatchingUp {
            assert!(matches!(
                world.turn(&mut ReseedMachine::default()),
                NextAction::Run(Action::Point { .. })
            ));
        }
        world.fail_over();
        assert!(world.finish().starts_with("done"), "{flavor} {stage:?}: {:?}", world.reseed());
        assert_eq!(world.fixture.facts(4).channels[0].source, address(3));
        assert_eq!(world.fixture.member(4).source, Some(id(3)));
    }
}

#[test]
fn no_data_is_overwritten_when_a_late_check_fails() {
    type Case = (fn(&mut World), &'static str);
    let cases: &[Case] = &[
        (|w| w.fixture.member(2).source = Some(id(4)), "has replicas"),
        (
            |w| {
                w.fixture.facts(4).replicas =
                    Some(vec![ListedReplica { server_id: 9, address: None, server_uuid: None }])
            },
            "has replicas",
        ),
        (|w| w.fixture.facts(4).executed.merge(&written(w.flavor, 4, 13)), "were not saved"),
        (|w| w.fixture.facts(4).identity.server_id = 99, "a different server"),
        (|w| w.fixture.readings.recipient = Err("refused".into()), "no progress for 10 minutes"),
        (|w| w.save(1, written(w.flavor, 4, 11)), "--discard-unsaved"),
        (
            |w| {
                (1..=2).for_each(|node| {
                    w.update(ReseedUpdate::Saved { node, result: Err("full".into()) }).unwrap()
                })
            },
            "could not be saved on a majority of the nodes: full",
        ),
        (
            |w| {
                w.save(1, GtidSet::empty(w.flavor));
                w.saves = false;
            },
            "waiting for a majority",
        ),
    ];
    for (flavor, (change, expected)) in
        FLAVORS.into_iter().flat_map(|f| cases.iter().map(move |case| (f, case)))
    {
        let mut world = World::at(flavor, ReseedStage::Saving);
        change(&mut world);
        let message = world.finish();
        assert!(message.contains(expected) && message.contains("keeps its data"), "{flavor}: {message}");
        assert!(world.reseed().attempts.is_empty());
    }
}

#[test]
fn a_server_that_keeps_taking_writes_is_not_erased() {
    for stage in [ReseedStage::LeavingSemiSync, ReseedStage::Isolating] {
        let (mut world, mut machine) = (World::at(Flavor::MariaDb, stage), ReseedMachine::default());
        for last in 13..16 {
            if world.reseed().is_running() {
                world.fixture.facts(4).executed.merge(&written(Flavor::MariaDb, 4, last));
                world.turn(&mut machine);
                world.turn(&mut machine);
            }
        }
        assert!(world.reseed().message.contains("keeps taking writes"), "{:?}", world.reseed());
        assert_eq!(world.is_in_service(), stage == ReseedStage::LeavingSemiSync);
    }
}

#[test]
fn the_log_refuses_a_copy_before_the_transactions_are_saved_or_while_the_recipient_is_an_acker() {
    let mut world = World::at(Flavor::MySql, ReseedStage::Saving);
    let (donor, empty) = (world.fixture.member(2).target(), GtidSet::empty(Flavor::MySql));
    let copy = ReseedUpdate::BeginCopy(CopyStart {
        donor,
        donor_position: empty.clone(),
        previous_clone: String::new(),
        settings: None,
    });
    world.save(1, empty.clone());
    world.save(7, empty.clone());
    assert!(world.update(copy.clone()).unwrap_err().contains("not saved yet"), "node 7 is no voter");
    world.save(2, empty);
    let mut with_acker = world.clone();
    with_acker.fixture.semi_sync(&[3, 4]);
    assert!(with_acker.update(copy.clone()).unwrap_err().contains("acknowledged write"));
    assert_eq!(world.update(copy.clone()), Ok(()));
    assert!(world.update(copy).is_err(), "one attempt runs at a time");
    assert!(world.update(ReseedUpdate::Copied { token: 1 }).is_err(), "a superseded attempt cannot finish");
}

#[test]
fn a_refused_copy_leaves_the_data_complete_unless_an_earlier_attempt_ran() {
    for (is_plain_replica, is_retry, expected) in [
        (true, false, "will be pointed at the primary again"),
        (false, false, "keeps its data and stays out of service"),
        (true, true, "has incomplete data"),
    ] {
        let mut fixture = Fixture::new(Flavor::MariaDb);
        fixture.facts(4).channels[0].delay_s = if is_plain_replica { 0 } else { 60 };
        let mut world = World { fixture, copies: false, index: 0, ..World::start(Flavor::MariaDb) };
        world.start_again();
        let mut machine = ReseedMachine::default();
        let mut next_attempt = |world: &mut World| {
            (0..100).find(|_| matches!(world.turn(&mut machine), NextAction::Copy { .. })).unwrap();
            world.reseed().current_attempt().unwrap().token
        };
        let (mut token, why) = (next_attempt(&mut world), "no room".to_owned());
        if is_retry {
            world.update(ReseedUpdate::CopyFailed { token, why: why.clone(), is_permanent: false }).unwrap();
            token = next_attempt(&mut world);
        }
        world.update(ReseedUpdate::CopyRefused { token, why }).unwrap();
        assert!(world.reseed().message.contains(expected), "{}", world.reseed().message);
        assert_eq!(world.is_in_service(), is_plain_replica && !is_retry);
    }
}

#[test]
fn a_reseed_erases_nothing_after_all_nodes_were_down_for_long() {
    for flavor in FLAVORS {
        let mut world = World::at(flavor, ReseedStage::Saving);
        world.now_ms += 3_600_000;
        let message = world.finish();
        assert!(
            message.contains("more than 30 minutes ago") && message.contains("keeps its data"),
            "{message}"
        );
        assert!(world.reseed().attempts.is_empty());
    }
}

#[test]
fn a_stopped_mariadb_server_is_copied_again_only_if_its_last_copy_did_not_finish() {
    for (stage, is_planned) in [(ReseedStage::Copying, true), (ReseedStage::Checking, false)] {
        let mut world = World::at(Flavor::MariaDb, stage);
        world.update(ReseedUpdate::Cancel).unwrap();
        world.finish();
        world.fixture.member(4).version = world.fixture.facts(2).version.text.clone();
        world.fixture.readings.recipient = Err("refused".into());
        assert_eq!(world.fixture.plan().is_ok(), is_planned, "{stage:?}");
    }
}

#[test]
fn errant_transactions_in_the_relay_log_are_applied_so_that_they_can_be_saved() {
    let mut world = World::at(Flavor::MySql, ReseedStage::Isolating);
    world.fixture.facts(4).channels[0].received = written(Flavor::MySql, 9, 3);
    world.run_until(|reseed| reseed.stage == ReseedStage::Saving);
    let errant = world.reseed().errant.clone();
    assert!(
        errant.contains(&written(Flavor::MySql, 9, 3)) && world.fixture.facts(4).executed.contains(&errant)
    );
}

#[test]
fn a_copy_that_dies_is_repeated_with_another_donor() {
    type Case = (Flavor, fn(&mut World, u64), &'static str);
    let cases: &[Case] = &[
        (Flavor::MariaDb, |w, _| w.fixture.readings.recipient = Err("stopped".into()), "is silent"),
        (Flavor::MySql, |_, _| {}, "CLONE is not running"),
        (
            Flavor::MySql,
            |w, token| w.set_clone(CloneState::Failed("crashed".into()), token, false),
            "crashed",
        ),
        (Flavor::MySql, |w, token| w.set_clone(CloneState::InProgress, token, false), "CLONE is not running"),
        (
            Flavor::MySql,
            |w, token| w.set_clone(CloneState::Interrupted, token, false),
            "CLONE is not running",
        ),
        (
            Flavor::MySql,
            |w, token| {
                w.set_clone(CloneState::InProgress, token, true);
                w.fixture.readings.members.remove(&id(2));
            },
            "the donor does not respond",
        ),
    ];
    for (flavor, change, expected) in cases {
        let mut world = World::at(*flavor, ReseedStage::Copying);
        let token = world.reseed().attempts[0].token;
        change(&mut world, token);
        world.copies = false;
        world.run_until(|reseed| reseed.attempts.len() == 2);
        world.copies = true;
        assert!(world.finish().starts_with("done"), "{:?}", world.reseed());
        let attempts = &world.reseed().attempts;
        assert!(attempts[0].failure.as_ref().unwrap().contains(expected), "{attempts:?}");
        assert_eq!([&attempts[0].start.donor.server, &attempts[1].start.donor.server], [&id(2), &id(3)]);
    }
}

#[test]
fn the_result_of_an_earlier_clone_is_not_taken_for_this_one() {
    let mut world = World::at(Flavor::MySql, ReseedStage::Saving);
    world.set_clone(CloneState::Failed("a trial".into()), 2, false);
    world.copies = false;
    world.run_until(|reseed| reseed.stage == ReseedStage::Copying);
    // A restart brings back the record from before the trial.
    world.set_clone(CloneState::Completed, 1, false);
    assert!(world.finish().contains("stays out of service"));
    assert_eq!((world.reseed().stage, world.reseed().attempts.len()), (ReseedStage::Copying, ATTEMPTS_MAX));
}

#[test]
fn a_copy_may_take_hours_while_it_makes_progress() {
    let (mut world, mut machine) = (World::at(Flavor::MySql, ReseedStage::Copying), ReseedMachine::default());
    let token = world.reseed().attempts[0].token;
    world.set_clone(CloneState::InProgress, token, true);
    world.copies = false;
    for step in 1..=20 {
        world.now_ms += COPY_TIMEOUT_MS / 2;
        world.fixture.readings.clone.as_mut().unwrap().progress.bytes_copied = step;
        world.turn(&mut machine);
        assert_eq!((world.reseed().is_running(), world.reseed().progress.bytes_copied), (true, step));
    }
    world.now_ms += COPY_TIMEOUT_MS;
    world.turn(&mut machine);
    assert!(world.reseed().message.contains("no progress for 60 minutes"));
}

#[test]
fn a_recipient_passes_the_torn_end_of_a_synced_binlog_after_its_backlog() {
    for (sync_binlog, ending) in [(1, "done"), (0, "failed")] {
        let (mut world, mut machine) =
            (World::at(Flavor::MariaDb, ReseedStage::CatchingUp), ReseedMachine::default());
        world.turn(&mut machine);
        world.fixture.facts(1).durability = Some((sync_binlog, 1));
        world.fixture.state.replica_record_mut(&id(1)).synced_binlogs =
            crate::replicated::returns::SyncedBinlogs::From(1);
        let applied = world.fixture.facts(1).executed.clone();
        world.fixture.facts(1).executed = written(Flavor::MariaDb, 1, 99);
        let channel = &mut world.fixture.facts(4).channels[0];
        channel.read_position.0 = "binlog.000001".into();
        (channel.receiver, channel.received) = (Receiver::Stopped, written(Flavor::MariaDb, 1, 99));
        channel.receiver_error = Some((1236, "binlog truncated in the middle of event".into()));
        assert!(matches!(world.turn(&mut machine), NextAction::Wait(_)));
        world.fixture.facts(1).executed = applied.clone();
        world.fixture.facts(4).channels[0].received = applied;
        assert!(world.finish().starts_with(ending), "{:?}", world.reseed());
    }
}

#[test]
fn a_rewound_server_is_not_compared_with_its_former_binlogs() {
    let mut world = World::start(Flavor::MariaDb);
    let newest = "binlog.000003".into();
    let binlogs = quorate_model::inventory::Binlogs { read_at_s: 1, newest, oldest: None };
    let baseline =
        crate::replicated::baselines::Baseline { started_at_s: 1, at_s: 1, binlogs, durable: None };
    world.fixture.state.baselines.insert(id(4), baseline);
    world.fixture.state.reseeds.get_mut(&world.id).unwrap().stage = ReseedStage::Rewinding;
    world.update(ReseedUpdate::Rewound).unwrap();
    assert_eq!(world.fixture.state.baselines.get(&id(4)), None);
}

#[test]
fn a_bad_copy_stays_out_of_service() {
    type Case = (fn(&mut World), &'static str);
    let cases: &[Case] = &[
        (|w| w.fixture.facts(4).executed = written(w.flavor, 1, 9), "the donor had already reached"),
        (|w| w.fixture.diverge(4), "transactions that the primary lacks"),
        (|w| w.fixture.facts(1).executed.merge(&written(w.flavor, 4, 11)), "the server that wrote them"),
        (|w| w.fixture.facts(4).identity.server_id = 2, "a different server"),
        (
            |w| {
                w.fixture.state.group_id = Some("0a".into());
                let marker = w.fixture.state.ownership_marker(&ClusterId("c".into()));
                (1..=3).for_each(|n| w.fixture.facts(n).claims = Some(vec![marker.clone().unwrap()]));
            },
            "ownership marker",
        ),
        (
            |w| {
                w.run_until(|reseed| reseed.stage == ReseedStage::CatchingUp);
                w.turn(&mut ReseedMachine::default());
                w.fixture.facts(4).channels[0].receiver_error = Some((1236, "purged".into()));
            },
            "error 1236: purged",
        ),
    ];
    for (flavor, (change, expected)) in
        FLAVORS.into_iter().flat_map(|f| cases.iter().map(move |case| (f, case)))
    {
        let mut world = World::at(flavor, ReseedStage::Checking);
        change(&mut world);
        let message = world.finish();
        assert!(message.contains(expected) && world.confirm().is_err(), "{flavor}: {message}");
    }
    let mut world = World::at(Flavor::MySql, ReseedStage::Checking);
    world.fixture.access(4).non_innodb_tables = vec!["app.m (MyISAM)".into()];
    assert!(world.finish().contains("app.m (MyISAM) arrived empty"));
}

#[test]
fn a_mariadb_server_may_come_back_from_its_copy_with_another_uid() {
    let mut world = World::at(Flavor::MariaDb, ReseedStage::Checking);
    world.fixture.member(4).identity.server_uid = Some("old".into());
    world.fixture.facts(4).identity.server_uid = Some("new".into());
    assert!(world.finish().starts_with("done"));
    assert_eq!(world.fixture.member(4).identity.server_uid.as_deref(), Some("new"));
}
