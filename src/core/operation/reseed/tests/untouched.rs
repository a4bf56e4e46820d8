//! Tests that a recipient returns to service exactly if its data is known to be untouched.

use super::*;

const REJOINS: &str = "will be pointed at the primary again";
const INCOMPLETE: &str = "has incomplete data";

/// Starts the reseed of a replica that has no errant transactions, and whose copies never finish.
fn plain_replica(fixture: Fixture, flavor: Flavor) -> World {
    let mut world = World { fixture, flavor, id: 0, index: 0, now_ms: 1_000, saves: true, copies: false };
    world.start_again();
    world
}

impl World {
    /// Runs the reseed until its next attempt has begun, and returns that attempt's token.
    fn next_attempt(&mut self) -> u64 {
        self.run_until(|reseed| reseed.current_attempt().is_some());
        self.reseed().current_attempt().unwrap().token
    }

    /// Lets the next attempt fail, before or after it has begun to erase the data.
    fn fail_attempt(&mut self, is_untouched: bool) {
        let (token, why) = (self.next_attempt(), "access denied".to_owned());
        self.update(ReseedUpdate::CopyFailed { token, why: why.clone(), is_permanent: false }).unwrap();
        match (self.flavor, is_untouched) {
            (Flavor::MySql, true) => self.set_clone(CloneState::NotStarted, token, false),
            (Flavor::MySql, false) => self.set_clone(CloneState::Failed(why), token, false),
            // The log refuses this report after an attempt that touched the data.
            (Flavor::MariaDb, true) => drop(self.update(ReseedUpdate::CopyRefused { token, why })),
            (Flavor::MariaDb, false) => {}
        }
    }
}

#[test]
fn a_recipient_stays_in_service_until_the_leader_isolates_it() {
    assert!(plain_replica(Fixture::new(Flavor::MySql), Flavor::MySql).is_in_service());
}

#[test]
fn the_data_is_complete_only_if_every_attempt_has_left_it_untouched() {
    for flavor in FLAVORS {
        for touching in [None, Some(0), Some(2), Some(ATTEMPTS_MAX - 1)] {
            let mut world = plain_replica(Fixture::new(flavor), flavor);
            (0..ATTEMPTS_MAX).for_each(|attempt| world.fail_attempt(Some(attempt) != touching));
            let message = world.finish();
            let expected = if touching.is_none() { REJOINS } else { INCOMPLETE };
            assert!(message.contains(expected) && message.contains("access denied"), "{flavor}: {message}");
            assert_eq!(world.is_in_service(), touching.is_none());
            assert_eq!(world.reseed().is_incomplete, touching.is_some());
        }
    }
}

#[test]
fn a_cancelled_clone_is_stopped_and_its_settings_are_restored_before_the_data_counts_as_complete() {
    let mut fixture = Fixture::new(Flavor::MySql);
    fixture.access(4).settings = Some(Default::default());
    let (mut world, mut machine) = (plain_replica(fixture, Flavor::MySql), ReseedMachine::default());
    let token = world.next_attempt();
    world.set_clone(CloneState::InProgress, token, true);
    world.update(ReseedUpdate::Cancel).unwrap();
    assert!(matches!(world.turn(&mut machine), NextAction::Commit(ReseedUpdate::CopyFailed { .. })));
    assert_eq!(read_scope(&world.fixture.state, world.reseed()), ReadScope::Cluster);
    assert_eq!(world.turn(&mut machine), NextAction::Change(ReseedStep::StopClone));
    world.set_clone(CloneState::NotStarted, token, false);
    world.fixture.facts(4).super_read_only = Some(false);
    assert_eq!(world.turn(&mut machine), NextAction::Run(Action::Fence));
    assert_eq!(world.turn(&mut machine), NextAction::Change(ReseedStep::ResetPersisted));
    assert!(world.reseed().is_incomplete && world.fixture.state.settings_before_clone(&id(4)).is_some());
    assert!(world.finish().contains(REJOINS));
    assert_eq!(world.fixture.state.settings_before_clone(&id(4)), None, "a later reseed reads them again");
}

#[test]
fn a_cancelled_command_is_given_time_to_report() {
    for reports in [true, false] {
        let mut world = plain_replica(Fixture::new(Flavor::MariaDb), Flavor::MariaDb);
        let (token, mut machine) = (world.next_attempt(), ReseedMachine::default());
        world.update(ReseedUpdate::Cancel).unwrap();
        for _ in 0..10 {
            world.turn(&mut machine);
        }
        if reports {
            world.update(ReseedUpdate::CopyRefused { token, why: "stopped".into() }).unwrap();
        }
        assert!(world.finish().contains(if reports { REJOINS } else { INCOMPLETE }));
    }
}

#[test]
fn missing_evidence_leaves_the_data_incomplete() {
    type Case = (fn(&mut World), &'static str);
    let cases: &[Case] = &[
        (|_| {}, REJOINS),
        (|w| w.fixture.readings.clone = None, INCOMPLETE),
        (|w| w.fixture.readings.recipient = Err("refused".into()), INCOMPLETE),
        (|w| w.fixture.facts(4).started_at_s = Some(w.now_ms / 1_000), INCOMPLETE),
        (|w| w.fixture.facts(4).started_at_s = None, INCOMPLETE),
        (|w| w.fixture.facts(4).executed = GtidSet::empty(w.flavor), INCOMPLETE),
    ];
    for (number, (change, expected)) in cases.iter().enumerate() {
        let mut world = plain_replica(Fixture::new(Flavor::MySql), Flavor::MySql);
        world.fail_attempt(true);
        change(&mut world);
        world.update(ReseedUpdate::Cancel).unwrap();
        let message = world.finish();
        assert!(message.contains(expected), "case {number}: {message}");
    }
}

#[test]
fn a_replica_of_any_source_rejoins_after_a_reseed_that_ends_before_the_copy() {
    for (flavor, source) in FLAVORS.into_iter().flat_map(|flavor| [(flavor, 1), (flavor, 3)]) {
        let mut fixture = Fixture::new(flavor);
        fixture.member(4).source = Some(id(source));
        let mut world = plain_replica(fixture, flavor);
        world.run_until(|reseed| reseed.stage == ReseedStage::Saving);
        world.update(ReseedUpdate::Cancel).unwrap();
        assert!(world.finish().contains(REJOINS) && world.is_in_service());
        assert!(world.fixture.state.rejoin_task_of(&id(4)).is_some());
    }
}

#[test]
fn a_donor_sends_one_clone_at_a_time() {
    let mut world = plain_replica(Fixture::new(Flavor::MySql), Flavor::MySql);
    world.next_attempt();
    let fixture = &mut world.fixture;
    fixture.readings.recipient = Ok(fixture.facts(3).clone());
    (fixture.request.address, fixture.request.donor) = (address(3), Some(id(2)));
    let refusal = fixture.plan().unwrap_err().to_string();
    assert!(refusal.contains("sends one CLONE at a time"), "{refusal}");
}
