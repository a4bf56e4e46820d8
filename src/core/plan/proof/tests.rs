//! Tests of the proofs that a failover needs.

use super::*;
use crate::{
    analysis::observation::ProbeResult,
    plan::{
        exposure,
        preview::{self, PreviewRequest},
        readiness::fixture::{Fixture, NOW_MS},
        revoked,
    },
    replicated::{Command, RecoveryKind, state::FEATURE_LEVEL},
    samples::{self, id},
    structure::{
        desired::FOREVER_MS,
        starts::{PrimaryRun, WriteMode},
    },
};
use quorate_model::{facts::SemiSync, server::Flavor};

fn asynchronous(goal: SemiSyncGoal) -> Fixture {
    let mut fixture = Fixture::new(Flavor::MySql, 3);
    fixture.state.policy.failover_without_semi_sync = false;
    fixture.cluster_mut().desired.semi_sync = goal;
    fixture
}

fn protected() -> Fixture {
    let mut fixture = Fixture::semi_sync(3);
    fixture.cluster_mut().desired.semi_sync = SemiSyncGoal::On { acks: 1 };
    fixture.facts(1).unacknowledged_commits = Some(0);
    fixture.facts(1).semi_sync = SemiSync {
        source_enabled: Some(true),
        source_status: Some(true),
        source_timeout_ms: Some(FOREVER_MS),
        source_clients: Some(2),
        ..SemiSync::default()
    };
    read(&mut fixture, |_| {});
    fixture
}

/// Probes the primary again, after `change`.
fn read(fixture: &mut Fixture, change: impl FnOnce(&mut Fixture)) {
    let before = fixture.facts(1).clone();
    change(fixture);
    let cluster = fixture.cluster().clone();
    let seen = fixture.probes.observations.get_mut(&id(1)).unwrap();
    seen.track_exposure(&cluster, Some(&before));
    exposure::note_crash(&cluster, &mut fixture.probes.observations);
    fixture.probes.known.marks.get_mut(&id(1)).unwrap().exposure =
        fixture.probes.observations[&id(1)].exposure(&cluster);
}

fn wait_for(fixture: &mut Fixture, ms: Option<u64>) {
    let seen = fixture.probes.observations.get_mut(&id(1)).unwrap();
    seen.ack_wait_since_ms = ms.map(|ms| seen.answered_ms.unwrap() - ms);
}

fn request(fixture: &Fixture, kind: RecoveryKind, waived: &[Waiver]) -> (PreviewRequest, DecisionInputs) {
    let (cluster, mut inputs) = (fixture.cluster(), fixture.probes.known.clone());
    for n in 2..=3 {
        inputs.facts.insert(id(n), fixture.probes.observations[&id(n)].facts.as_deref().unwrap().clone());
    }
    let (revoked, semi_sync) = (revoked::select(cluster, |_| false), preview::semi_sync(cluster));
    (
        PreviewRequest {
            kind,
            to: None,
            shown: None,
            waived: waived.to_vec(),
            kill_writers: false,
            revoked,
            semi_sync,
        },
        inputs,
    )
}

fn refusal_of(fixture: &Fixture, kind: RecoveryKind, waived: &[Waiver]) -> Option<String> {
    let (request, inputs) = request(fixture, kind, waived);
    preview::decide(&fixture.state, fixture.cluster(), &request, &inputs).err().map(|it| it.to_string())
}

#[track_caller]
fn assert_refused(fixture: &Fixture, cause: &str) {
    for kind in [RecoveryKind::Failover, RecoveryKind::Forced] {
        let refusal = refusal_of(fixture, kind, &[]).unwrap_or_default();
        assert!(refusal.contains(cause), "{kind:?}: `{refusal}`");
    }
    assert_eq!(refusal_of(fixture, RecoveryKind::Forced, &[Waiver::Loss]), None);
}

#[track_caller]
fn assert_allowed(fixture: &Fixture) {
    assert_eq!(refusal_of(fixture, RecoveryKind::Failover, &[]), None);
}

#[test]
fn without_semi_sync_an_operator_must_choose() {
    for (goal, cause) in [
        (SemiSyncGoal::Unset, "has no semi-sync"),
        (SemiSyncGoal::Off, "has no semi-sync"),
        (SemiSyncGoal::BestEffort { acks: 1, timeout_ms: 10_000 }, "can time out"),
    ] {
        let mut fixture = asynchronous(goal);
        assert_refused(&fixture, cause);
        assert_eq!(refusal_of(&fixture, RecoveryKind::Switchover, &[]), None);
        let text = fixture.readiness().primary_loss.obstacles[0].text();
        assert!(choices("c").iter().all(|command| text.contains(command)), "{text}");
        fixture.state.policy.failover_without_semi_sync = true;
        assert_allowed(&fixture);
    }
}

#[test]
fn a_plan_shows_the_candidate_beside_the_refusal() {
    let fixture = asynchronous(SemiSyncGoal::Unset);
    let (request, inputs) = request(&fixture, RecoveryKind::Failover, &[]);
    let (decision, refusal) = preview::decide_for_plan(&fixture.state, fixture.cluster(), &request, &inputs);
    assert!(decision.is_ok() && refusal.is_some());
}

#[test]
fn the_key_does_not_cover_an_unprotected_cluster() {
    let mut fixture = asynchronous(SemiSyncGoal::On { acks: 1 });
    fixture.state.policy.failover_without_semi_sync = true;
    fixture.cluster_mut().durability = Durability::Unprotected { why: "too few".into() };
    assert_refused(&fixture, "unprotected at the moment");
    assert!(!needs_choice(&fixture.state, fixture.cluster()));
}

#[test]
fn a_fenced_primary_is_replaced_by_a_replica_with_everything() {
    let mut fixture = asynchronous(SemiSyncGoal::Unset);
    let state_with = |fixture: &mut Fixture, read_only| {
        fixture.facts(1).read_only = read_only;
        let facts = fixture.facts(1).clone();
        fixture.probes.known.primary = PrimaryState::of(fixture.cluster(), Some(&facts));
    };
    state_with(&mut fixture, false);
    assert_refused(&fixture, "has no semi-sync");
    state_with(&mut fixture, true);
    assert_eq!(refusal_of(&fixture, RecoveryKind::Forced, &[]), None);
    assert!(!fixture.readiness().primary_loss.is_ready(), "a dead primary may have been writable since");
    fixture.set_position(1, 11);
    assert_refused(&fixture, "has no semi-sync");
}

#[test]
fn a_primary_that_goes_while_commits_wait_is_awaited() {
    let mut fixture = protected();
    read(&mut fixture, |it| wait_for(it, Some(999)));
    assert_allowed(&fixture);
    read(&mut fixture, |it| wait_for(it, Some(1_000)));
    assert_refused(&fixture, "a shutdown would have confirmed them");
    fixture.probes.known.primary = PrimaryState::Running;
    assert_eq!(refusal_of(&fixture, RecoveryKind::Forced, &[]), None);
    assert!(!fixture.readiness().primary_loss.is_ready());
    fixture.probes.known.primary = PrimaryState::Unreachable;
    read(&mut fixture, |it| wait_for(it, None));
    assert_allowed(&fixture);
    read(&mut fixture, |it| {
        it.facts(1).semi_sync.source_clients = Some(0);
        wait_for(it, Some(0));
    });
    assert_refused(&fixture, "a shutdown would have confirmed them");
}

#[test]
fn a_fence_does_not_hide_that_a_primary_may_have_restarted_writable() {
    for starts_read_only in [false, true] {
        let mut fixture = protected();
        let (epoch, cluster) = (fixture.cluster().epoch, fixture.cluster_mut());
        cluster.starts.primary = Some(PrimaryRun { epoch, started_at_s: 1_000, mode: WriteMode::Writable });
        cluster.starts.servers.entry(id(1)).or_default().persisted = starts_read_only;
        cluster.active_recovery = Some(1);
        read(&mut fixture, |it| {
            it.set_position(1, 11);
            (it.facts(1).started_at_s, it.facts(1).read_only) = (Some(2_000), true);
            it.facts(1).semi_sync = SemiSync::default();
        });
        fixture.cluster_mut().active_recovery = None;
        match starts_read_only {
            true => assert_allowed(&fixture),
            false => assert_refused(&fixture, "may have confirmed commits without an acknowledgement"),
        }
    }
}

#[test]
fn a_shutdown_is_ruled_out_if_mysql_drops_its_ackers_at_once() {
    for (lost_after_ms, is_crash) in [([50, 300], true), ([50, 8_000], false), ([-3_000, -3_000], false)] {
        let mut fixture = protected();
        read(&mut fixture, |it| {
            wait_for(it, Some(3_000));
            it.kill(1);
            for (n, after_ms) in (2..).zip(lost_after_ms) {
                it.probes.observations.get_mut(&id(n)).unwrap().source_lost_ms =
                    (NOW_MS - 100).checked_add_signed(after_ms);
            }
        });
        assert_eq!(fixture.probes.observations[&id(1)].last_attempt, Some((NOW_MS, ProbeResult::Refused)));
        assert_eq!(
            refusal_of(&fixture, RecoveryKind::Failover, &[]).is_none(),
            is_crash,
            "{lost_after_ms:?}"
        );
    }
}

#[test]
fn a_released_commit_must_be_on_the_candidate() {
    let counted = |it: &mut Fixture| it.facts(1).unacknowledged_commits = Some(1);
    let restarted = |it: &mut Fixture| {
        read(it, |it| wait_for(it, Some(5_000)));
        wait_for(it, None);
        it.facts(1).started_at_s = Some(900);
    };
    let toggled = |it: &mut Fixture| {
        read(it, |it| it.facts(1).semi_sync.source_enabled = Some(false));
        assert_refused(it, "writable without semi-sync");
        it.facts(1).semi_sync.source_enabled = Some(true);
    };
    let unwatched = |it: &mut Fixture| {
        read(it, |it| it.facts(1).unacknowledged_commits = Some(1));
        it.probes.observations.get_mut(&id(1)).unwrap().exposure = Default::default();
    };
    for release in [counted as fn(&mut Fixture), restarted, toggled, unwatched] {
        let mut fixture = protected();
        read(&mut fixture, release);
        read(&mut fixture, |it| it.set_position(1, 12));
        read(&mut fixture, |it| it.set_position(1, 15));
        assert_refused(&fixture, "without an acknowledgement");
        fixture.set_position(3, 12);
        assert_allowed(&fixture);
    }
}

#[test]
fn the_later_reading_of_any_voter_and_the_log_count() {
    let mut fixture = protected();
    let sound = fixture.probes.known.marks.clone();
    read(&mut fixture, |it| wait_for(it, Some(1_000)));
    let waiting = std::mem::replace(&mut fixture.probes.known.marks, sound);
    assert_allowed(&fixture);
    fixture.probes.known.merge_watermarks(waiting.clone());
    assert_refused(&fixture, "a shutdown");
    let exposure = waiting[&id(1)].exposure.clone();
    apply(
        &mut fixture.state,
        Change::RecordExposure { cluster: samples::cluster(Flavor::MySql, 1).id, exposure },
    );
    fixture.set_position(1, 10);
    assert_refused(&fixture, "a shutdown");
    read(&mut fixture, |it| {
        wait_for(it, None);
        it.set_position(1, 11);
    });
    assert_allowed(&fixture);
}

fn apply(state: &mut State, change: Change) {
    let command =
        Command { at_ms: 1, wall_ms: 0, node: 1, term: 1, by: "t".into(), request_id: None, change };
    state.apply_entry(1, &command);
}

#[test]
fn an_upgrade_takes_no_failover_away_unasked() {
    for keeps_failovers in [true, false] {
        let mut fixture = asynchronous(SemiSyncGoal::Unset);
        fixture.state.feature_level = samples::older_level(OLDEST_LEVEL);
        assert_allowed(&fixture);
        assert_eq!(undecided(&fixture.state), ["c"]);
        let raise =
            if keeps_failovers { State::raise_level_keeping_failovers } else { State::raise_level_to };
        let change = raise(&fixture.state, FEATURE_LEVEL);
        apply(&mut fixture.state, change);
        assert_eq!(needs_choice(&fixture.state, fixture.cluster()), !keeps_failovers);
        assert!(undecided(&fixture.state).is_empty() && !fixture.state.policy.failover_without_semi_sync);
    }
}
