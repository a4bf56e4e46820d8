//! The tables of the rules about semi-sync and about restarts.

use super::{
    NOTHING, Table,
    repairs::{
        acker_follows_primary, failed_promotion, overtaken, was_writable, with_acker, with_candidates_write,
    },
    world::{NOW_MS, World, primary_gtids},
};
use crate::{
    analysis::{Code, receiver::ReceiverIdle},
    reconcile::{Task, primary::STOPPING_TIMEOUT_MS},
    replicated::{Command, Outcome},
    samples::{self, id},
    structure::{
        Durability, MemberState,
        desired::SemiSyncGoal,
        starts::{PrimaryRun, WriteMode},
    },
};
use quorate_model::{
    facts::{Announcement, DumpClient, Receiver},
    policy::{Ackers, OnReadOnlyPrimary},
};

const MAY_PERSIST: &str = "SYSTEM_VARIABLES_ADMIN, PERSIST_RO_VARIABLES_ADMIN";

/// Makes the primary read-only `after_ms` after it was found writable again, following a failed failover.
fn read_only_again(w: &mut World, was_down: bool, after_ms: u64) {
    failed_promotion(w);
    w.set_read_only(1, false);
    w.history.unreachable.extend(was_down.then(|| id(1)));
    let mut history = std::mem::take(&mut w.history);
    history.update(&w.view(NOW_MS - after_ms));
    w.history = history;
    set_mode(w, WriteMode::Writable);
    w.set_read_only(1, true);
}

fn drained_without_gtids(w: &mut World) {
    w.disable_acks(3);
    w.downtime(3);
    w.without_gtids();
}

/// Moves server 3 below server 2, so that the primary no longer counts it as a semi-sync client.
fn moved_away(w: &mut World) {
    w.follow(3, 2);
    w.semi_sync_of(1).source_clients = Some(1);
}

/// Records an unknown acker: a semi-sync client that the primary counts and that is not a known member.
fn with_unknown_acker(w: &mut World) {
    w.cluster().durability = w.cluster().durability.clone().with_ackers([Durability::unknown_acker(1)]);
}

/// Stops server 3's IO thread. The primary still counts two semi-sync clients.
fn stopped_but_counted(w: &mut World) {
    w.facts(3).channels[0].receiver = Receiver::Stopped;
}

/// Gives the primary a semi-sync connection of each of these servers, which is `age_s` old.
fn connections(w: &mut World, servers: &[u32], age_s: u64) {
    let primary = w.facts(1);
    primary.uptime_s = Some(1_000);
    let connection = |n: &u32| DumpClient {
        began_at_s: primary.started_at_s.map(|started_s| started_s + 1_000 - age_s),
        announced: Some(Announcement { server_uuid: Some(id(*n).0), is_semi_sync: true }),
        ..DumpClient::default()
    };
    primary.dump_clients = Some(servers.iter().map(connection).collect());
    primary.semi_sync.source_clients = Some(servers.len() as u32);
}

fn waiting_on_mariadb(w: &mut World, waited_ms: u64, connected_for_ms: u64) {
    w.semi_sync_of(1).source_waiting = Some(1);
    let seen = w.observation(1);
    (seen.ack_wait_since_ms, seen.replica_connected_ms) =
        (Some(NOW_MS - waited_ms), Some(NOW_MS - connected_for_ms));
}

fn reconnecting(w: &mut World, is_dialing: bool) {
    let channel = &mut w.facts(3).channels[0];
    (channel.receiver, channel.is_dialing) = (Receiver::Connecting, is_dialing);
}

/// Starts the repair that switches off replica 3, and that relies on replica 2 meanwhile.
fn repairing(w: &mut World) {
    w.block_applier(3, 0);
    let Some(Task::Propose(start)) = w.task_of("restore semi-sync on replicas") else { panic!("no repair") };
    w.apply(start);
    assert_eq!(w.state.operations.len(), 1);
}

#[test]
fn the_repair_of_one_replica_does_not_hold_up_the_acker_that_commits_need() {
    let mut w = World::healthy();
    repairing(&mut w);
    w.disable_acks(2);
    let Some(Task::Propose(start)) = w.task_of("restore semi-sync on replicas") else { panic!("it waits") };
    assert!(format!("{start:?}").contains("enable the replica side of semi-sync on db2"), "{start:?}");
    let command =
        Command { at_ms: 0, wall_ms: 0, node: 1, term: 1, by: "t".into(), request_id: None, change: start };
    let outcome = w.state.apply_entry(9_000, &command);
    assert!(matches!(outcome, Outcome::Done { .. }), "{outcome:?}");
}

/// Simulates that the primary crashed and came back read-only, with semi-sync. All nodes see that.
fn crashed(w: &mut World) {
    let before = w.facts(1).clone();
    w.set_read_only(1, true);
    w.restart(1);
    w.observation(1).note_discontinuity(&before, (1, None));
    // `sync_binlog` and `innodb_flush_log_at_trx_commit`.
    w.facts(1).durability = Some((1, 1));
    w.cluster().starts.primary =
        Some(PrimaryRun { epoch: 1, started_at_s: 500, mode: WriteMode::LeftReadOnly });
    w.peer_problems.insert((Code::ReadOnlyPrimary, id(1)));
}

/// Records that the candidate of a failed recovery has rejoined.
fn rejoined_candidate(w: &mut World) {
    failed_promotion(w);
    w.member(2).state = MemberState::Normal;
    w.state.rejoin_tasks.clear();
}

/// Kills server 2, and restarts server 3 with the replica side off.
fn last_acker_restarted(w: &mut World) {
    w.kill(2);
    w.disable_acks(3);
    w.restart(3);
}

/// Puts server 2 beside the primary and server 3 elsewhere, and lets only other datacenters acknowledge.
fn across_datacenters(w: &mut World) {
    for (n, datacenter) in [(1, "east"), (2, "east"), (3, "north")] {
        w.member(n).datacenter = Some(datacenter.into());
    }
    w.cluster().desired.across_datacenters = true;
}

fn set_mode(w: &mut World, mode: WriteMode) {
    w.cluster().starts.primary.as_mut().unwrap().mode = mode;
}

#[rustfmt::skip]
pub const TABLES: &[Table] = &[
    ("record the semi-sync replicas", &[
        ("without GTIDs, semi-sync begins", |w| { w.without_gtids(); w.cluster().durability = Durability::Async; }, "SemiSync"),
        ("without GTIDs, the ackers lack earlier writes", |w| {
            w.without_gtids(); w.cluster().durability = Durability::Async;
            (2..=3).for_each(|n| w.facts(n).channels[0].read_position.1 -= 1);
        }, NOTHING),
        ("a replica is attached while another is down", |w| { w.kill(3); w.add(4); }, "000000000004"),
        ("a replica is attached while the primary is down", |w| { w.kill(1); w.add(4); }, "000000000004"),
        ("a replica acknowledges until it reconnects", |w| { w.add(4); w.semi_sync_of(4).replica_enabled = Some(false); }, "000000000004"),
        ("a replica of a replica does not acknowledge", |w| { w.add(4); w.follow(4, 2); }, NOTHING),
        ("the primary counts one more than is known", |w| w.semi_sync_of(1).source_clients = Some(3), "unknown semi-sync replica 1"),
        ("the third connection is a member's dead one", |w| connections(w, &[2, 3, 3], 0), NOTHING),
        ("the third connection is a stranger's", |w| connections(w, &[2, 3, 9], 0), "unknown semi-sync replica 1"),
        ("a fourth is not listed yet", |w| { connections(w, &[2, 3, 3], 0); w.semi_sync_of(1).source_clients = Some(4) }, "unknown semi-sync replica 1"),
        ("all ackers restarted without semi-sync", |w| { w.disable_acks(2); w.disable_acks(3); }, NOTHING),
        ("the primary restarted read-only without it", |w| { w.set_semi_sync_source(1, false); w.set_read_only(1, true); }, NOTHING),
        ("the primary restarted writable without it", |w| w.set_semi_sync_source(1, false), "Unprotected"),
        ("the timeout can expire", |w| w.semi_sync_of(1).source_timeout_ms = Some(10_000), "10000 ms"),
        ("it is switched on while a replica is down", |w| { w.cluster().durability = Durability::Async; w.kill(3); }, "000000000003"),
        ("commits wait for more replicas than before", |w| w.semi_sync_of(1).source_wait_for = Some(2), NOTHING),
    ]),
    ("record an unknown semi-sync replica", &[
        ("it takes the place of a stopped acker", stopped_but_counted, "unknown semi-sync replica 1"),
        ("an acker's attempt to connect hangs", |w| reconnecting(w, true), NOTHING),
        ("an acker was displaced, and waits to connect", |w| reconnecting(w, false), "unknown semi-sync replica 1"),
        ("a stopped acker's connection is left over", |w| { stopped_but_counted(w); connections(w, &[2, 3], 60) }, NOTHING),
        ("a copy of the stopped acker has connected", |w| { stopped_but_counted(w); connections(w, &[2, 3], 1) }, "unknown semi-sync replica 1"),
        ("it takes the place of a dead acker", |w| w.kill(3), "unknown semi-sync replica 1"),
        ("the stopped acker is no longer counted", |w| { stopped_but_counted(w); w.semi_sync_of(1).source_clients = Some(1); }, NOTHING),
        ("a frozen acker is still counted", |w| { w.kill(3); w.observation(3).last_attempt = None; }, NOTHING),
    ]),
    ("retire a former semi-sync replica", &[
        ("both ackers hold everything after the count was raised", |w| w.semi_sync_of(1).source_wait_for = Some(2), "acks: 2"),
        ("one of them is behind", |w| { w.semi_sync_of(1).source_wait_for = Some(2); w.facts(3).executed = primary_gtids(9); }, NOTHING),
        ("the unknown replica takes the place of a stopped acker", |w| { with_unknown_acker(w); stopped_but_counted(w); }, NOTHING),
        ("the other acker holds everything", moved_away, "ackers: [ServerId(\"00000000-0000-0000-0000-000000000002\")]"),
        ("it may have acknowledged a failed candidate's write", |w| {
            failed_promotion(w); with_acker(w, 3); moved_away(w);
        }, NOTHING),
        ("the other acker is behind", |w| { moved_away(w); w.facts(2).executed = primary_gtids(9); }, NOTHING),
        ("the primary still counts it", |w| w.follow(3, 2), NOTHING),
        ("it is down", |w| { moved_away(w); w.kill(3); }, NOTHING),
        ("its replica side is about to be restored", |w| w.disable_acks(3), NOTHING),
        ("it stays off because of its filters", |w| {
            w.disable_acks(3); w.facts(3).channels[0].filtered = true;
        }, "ackers: [ServerId(\"00000000-0000-0000-0000-000000000002\")]"),
        ("it has a second source", |w| {
            w.disable_acks(3); w.cluster().members.get_mut(&id(3)).unwrap().channels = 2;
        }, "ackers: [ServerId(\"00000000-0000-0000-0000-000000000002\")]"),
        ("without GTIDs, the other acker has the primary's binlog", drained_without_gtids, "SetDurability"),
        ("without GTIDs, the other acker is behind", |w| { drained_without_gtids(w); w.facts(2).channels[0].read_position.1 -= 1; }, NOTHING),
        ("without GTIDs, it has moved and the other is behind", |w| {
            moved_away(w); w.without_gtids(); w.facts(2).channels[0].read_position.1 -= 1;
        }, NOTHING),
        ("without GTIDs, the other acker is cut off", |w| {
            drained_without_gtids(w); w.facts(2).channels[0].receiver = Receiver::Connecting;
        }, NOTHING),
        ("it is drained", |w| { w.disable_acks(3); w.downtime(3); }, "ackers: [ServerId(\"00000000-0000-0000-0000-000000000002\")]"),
        ("it is drained, and may start with the replica side on", |w| { w.disable_acks(3); w.downtime(3); w.start(3).replica_side = None; }, NOTHING),
        ("it is beside the primary", |w| { across_datacenters(w); w.disable_acks(2); }, "ackers: [ServerId(\"00000000-0000-0000-0000-000000000003\")]"),
        ("the unknown replica is gone", with_unknown_acker, "SetDurability"),
        ("the unknown replica is still counted", |w| { with_unknown_acker(w); w.semi_sync_of(1).source_clients = Some(3); }, NOTHING),
    ]),
    ("look for an unknown semi-sync replica", &[
        ("one is on record", with_unknown_acker, "Refresh"),
        ("it takes the place of a stopped acker", stopped_but_counted, "Refresh"),
    ]),
    ("adopt the observed settings", &[
        ("it was switched on by hand", |w| w.cluster().desired.semi_sync = SemiSyncGoal::Unset, "semi-sync is on (commits wait for 1"),
        ("with a timeout", |w| { w.cluster().desired.semi_sync = SemiSyncGoal::Unset; w.semi_sync_of(1).source_timeout_ms = Some(9); }, "at most 9 ms"),
        ("its configuration undoes `semi-sync off`", |w| w.cluster().desired.semi_sync = SemiSyncGoal::Off, NOTHING),
        ("a restart switched it off", |w| w.set_semi_sync_source(1, false), NOTHING),
        ("a new replica acknowledges", |w| w.add(4), "000000000004\"): true"),
        ("a pair was set up by hand", |w| w.follow(1, 2), "pair: Some"),
        ("an operator has reversed the roles", |w| { w.follow(1, 2); w.facts(2).channels.clear(); }, NOTHING),
        ("an operator is reversing them", |w| { w.follow(1, 2); w.set_read_only(1, true); }, NOTHING),
        ("a third server was promoted", |w| w.cluster().desired.pair = Some([id(2), id(3)]), "pair has ended"),
    ]),
    ("restore semi-sync on the primary", &[
        ("a restart switched it off", |w| w.set_semi_sync_source(1, false), "WaitForAcks { acks: 1 }"),
        ("a restart brought the default timeout", |w| w.semi_sync_of(1).source_timeout_ms = Some(10_000), "WaitForAcks { acks: 1 }"),
        ("commits would hang", |w| { w.set_semi_sync_source(1, false); w.kill(2); w.disable_acks(3); }, NOTHING),
        ("it is still read-only", |w| { w.set_semi_sync_source(1, false); w.kill(2); w.kill(3); w.set_read_only(1, true); }, "WaitForAcks"),
        ("recoveries are disabled", |w| { w.set_semi_sync_source(1, false); w.cluster().recoveries.enabled = false; }, NOTHING),
        ("it restarted while they are", |w| { crashed(w); w.set_semi_sync_source(1, false); w.cluster().recoveries.enabled = false; }, "WaitForAcks"),
        ("only a replica beside it acknowledges", |w| { across_datacenters(w); w.set_semi_sync_source(1, false); w.kill(3); }, NOTHING),
        ("its configuration undoes `semi-sync off`", |w| w.cluster().desired.semi_sync = SemiSyncGoal::Off, "WaitForAcks { acks: 0 }"),
        ("it was adopted with a timeout", |w| {
            w.set_semi_sync_source(1, false);
            w.cluster().desired.semi_sync = SemiSyncGoal::BestEffort { acks: 1, timeout_ms: 500 };
        }, "timeout_ms: 500"),
    ]),
    ("restore semi-sync on replicas", &[
        ("an acker's applier is stuck", |w| w.block_applier(3, 0), "disable the replica side of semi-sync on db3"),
        ("it has been for only a moment", |w| w.block_applier(3, 99_000), NOTHING),
        ("it has just failed", |w| { let it = &mut w.facts(3).channels[0]; (it.applier_running, it.applier_error) = (false, Some((1032, "no such row".into()))); w.block_applier(3, 99_000); }, "disable the replica side of semi-sync on db3"),
        ("it is delayed", |w| { w.facts(3).channels[0].delay_s = 60; w.block_applier(3, 0); }, NOTHING),
        ("every applier is stuck", |w| { w.block_applier(2, 0); w.block_applier(3, 0); }, NOTHING),
        ("the other acker does not apply either", |w| { w.facts(2).channels[0].applier_running = false; w.block_applier(3, 0); }, NOTHING),
        ("a stuck replica stays off", |w| { w.block_applier(3, 0); w.disable_acks(3); }, NOTHING),
        ("it has another source than the record says", |w| { w.disable_acks(3); w.follow(3, 2); w.member(3).source = Some(id(1)) }, NOTHING),
        ("no failover could use its copy", |w| w.facts(3).channels[0].filtered = true, "disable the replica side of semi-sync on db3"),
        ("it has two sources", |w| w.member(3).channels = 2, "disable the replica side of semi-sync on db3"),
        ("but the other acker is down", |w| { w.facts(3).channels[0].filtered = true; w.kill(2) }, NOTHING),
        ("but the other acker receives nothing", |w| {
            w.facts(3).channels[0].filtered = true;
            w.observation(2).receiver_idle = Some(ReceiverIdle { since_ms: 99_000, missing_since_ms: Some(99_500) });
        }, NOTHING),
        ("a restart switched it off", |w| w.disable_acks(3), "enable the replica side of semi-sync on db3"),
        ("it is enabled but not in effect", |w| w.semi_sync_of(3).replica_status = Some(false), "on db3"),
        ("policy chooses the ackers", |w| { w.disable_acks(3); w.state.policy.semi_sync_ackers = Ackers::Exact; }, NOTHING),
        ("the only acker is in downtime", |w| { w.disable_acks(3); w.state.policy.semi_sync_ackers = Ackers::Exact; w.downtime(2); }, "on db3"),
        ("it was switched off by hand", |w| { w.disable_acks(3); w.state.policy.semi_sync_ackers = Ackers::AsTheyAre; }, NOTHING),
        ("it started off, was enabled, and was switched off by hand", |w| {
            w.disable_acks(3); w.restart(3); w.history.acknowledging_runs.insert(id(3), 500);
            w.cluster().durability = Durability::Unprotected { why: String::new() };
            w.state.policy.semi_sync_ackers = Ackers::AsTheyAre;
        }, NOTHING),
        ("an operator switched it off", |w| { w.cluster().desired.ackers.insert(id(3), false); }, "disable the replica side"),
        ("it has not caught up since its restart", |w| { w.disable_acks(3); w.restart(3); }, NOTHING),
        ("but commits need it", |w| { w.disable_acks(3); w.restart(3); w.kill(2); }, "on db3"),
        ("it is drained", |w| { w.disable_acks(3); w.downtime(3); }, NOTHING),
        ("it is drained, and commits hang without it", |w| { w.disable_acks(3); w.downtime(3); w.kill(2); }, "on db3"),
        ("recoveries are disabled", |w| { w.disable_acks(3); w.restart(3); w.cluster().recoveries.enabled = false; }, NOTHING),
        ("recoveries are disabled, and the last acker restarted", |w| { last_acker_restarted(w); w.cluster().recoveries.enabled = false; }, "on db3"),
        ("recoveries are disabled, and commits need a drained one", |w| { w.disable_acks(3); w.downtime(3); w.kill(2); w.cluster().recoveries.enabled = false; }, "on db3"),
        ("the cluster is only observed", |w| { last_acker_restarted(w); w.cluster().recoveries.enabled = false; w.cluster().recoveries.observe = true; }, NOTHING),
        ("it is beside the primary", across_datacenters, "disable the replica side of semi-sync on db2"),
        ("it is beside the primary and off", |w| { across_datacenters(w); w.disable_acks(2); }, NOTHING),
        ("it stays off when the remote replica dies", |w| { across_datacenters(w); w.disable_acks(2); w.kill(3); }, NOTHING),
        ("the primary has moved away from it", |w| { across_datacenters(w); w.disable_acks(2); w.member(1).datacenter = Some("west".into()); }, "enable the replica side of semi-sync on db2"),
        ("but it is the last one", |w| { w.cluster().desired.ackers.insert(id(3), false); w.kill(2); }, NOTHING),
    ]),
    ("release a drained semi-sync replica", &[
        ("the other acker suffices", |w| w.downtime(3), "disable the replica side of semi-sync on db3"),
        ("the other acker is down", |w| { w.downtime(3); w.kill(2); }, NOTHING),
        ("both are drained", |w| { w.downtime(2); w.downtime(3); }, NOTHING),
        ("it starts with the replica side on", |w| { w.downtime(3); w.start(3).replica_side = Some(true); }, NOTHING),
    ]),
    ("disable the source side of semi-sync on a replica", &[
        ("its configuration enables it", |w| w.set_semi_sync_source(3, true), "DisableSourceSide"),
        ("recoveries are disabled", |w| { w.set_semi_sync_source(3, true); w.cluster().recoveries.enabled = false; }, "DisableSourceSide"),
        ("its own replicas acknowledge", |w| { w.set_semi_sync_source(3, true); w.semi_sync_of(3).source_clients = Some(1); }, NOTHING),
        ("its own acker is frozen", |w| {
            w.set_semi_sync_source(3, true); w.semi_sync_of(3).source_clients = Some(1);
            w.follow(2, 3); w.member(2).source = Some(id(3)); w.kill(2);
        }, "DisableSourceSide"),
        ("clients may be waiting", |w| { w.set_semi_sync_source(3, true); w.set_read_only(3, false); }, NOTHING),
    ]),
    ("release waiting commits", &[
        ("the ackers hold them", |w| w.semi_sync_of(1).source_waiting = Some(1), "ReleaseCommits"),
        ("on MariaDB, a replica has just connected", |w| waiting_on_mariadb(w, 1_000, 900), "ReleaseCommits"),
        ("on MariaDB, the link may be cut", |w| waiting_on_mariadb(w, 1_000, 60_000), NOTHING),
        ("on MariaDB, no receiver could be restarted", |w| waiting_on_mariadb(w, 9_000, 60_000), "ReleaseCommits"),
        ("no acker holds them", |w| { w.semi_sync_of(1).source_waiting = Some(1); w.facts(1).executed = primary_gtids(11); }, NOTHING),
        ("no replica acknowledges", |w| { w.semi_sync_of(1).source_waiting = Some(1); w.disable_acks(2); w.disable_acks(3); }, NOTHING),
    ]),
    ("adjust the number of semi-sync replicas", &[
        ("the only other replica is beside the primary", |w| {
            across_datacenters(w); w.disable_acks(2); w.disable_acks(3); w.kill(3);
            w.peer_problems.insert((Code::PrimaryWithTooFewAckers, id(1)));
        }, NOTHING),
        ("the only acker died", |w| {
            w.disable_acks(2); w.disable_acks(3); w.kill(2);
            w.peer_problems.insert((Code::PrimaryWithTooFewAckers, id(1)));
        }, "on: true"),
        ("only the leader sees that", |w| { w.disable_acks(2); w.disable_acks(3); w.kill(2); }, NOTHING),
        ("policy wants exactly one", |w| {
            w.state.policy.semi_sync_ackers = Ackers::Exact;
            w.peer_problems.insert((Code::PrimaryWithTooManyAckers, id(1)));
        }, "on: false }, back: None } }]], through: {ServerId(\"00000000-0000-0000-0000-000000000002\")}"),
    ]),
    ("record the primary's run", &[
        ("it restarted read-only", |w| { w.set_read_only(1, true); w.restart(1); }, "LeftReadOnly"),
        ("it died before its first record", |w| { w.cluster().starts.primary = None; w.kill(1); }, "mode: Writable"),
        ("it died read-only before its first record", |w| { w.cluster().starts.primary = None; w.set_read_only(1, true); w.kill(1); }, NOTHING),
        ("old facts do not replace a record", |w| { set_mode(w, WriteMode::SetReadOnly); w.kill(1); }, NOTHING),
        ("an operator set it read-only", |w| w.set_read_only(1, true), "SetReadOnly"),
        ("the stop script has", |w| { w.set_read_only(1, true); w.semi_sync_of(1).source_timeout_ms = Some(STOPPING_TIMEOUT_MS); }, NOTHING),
        ("a failed recovery's fence arrived after its return", |w| read_only_again(w, true, 300), "LeftReadOnly"),
        ("an operator set it read-only well after that return", |w| read_only_again(w, true, 2_000), "SetReadOnly"),
        ("an operator set it read-only just after Quorate had reopened it", |w| read_only_again(w, false, 300), "SetReadOnly"),
        ("it is in downtime", |w| { read_only_again(w, true, 300); w.downtime(1); }, "SetReadOnly"),
        ("no recovery has failed", |w| { read_only_again(w, true, 300); w.state.recoveries.clear(); }, "SetReadOnly"),
        ("and then restarted it", |w| { set_mode(w, WriteMode::SetReadOnly); w.set_read_only(1, true); w.restart(1); }, "SetReadOnly"),
    ]),
    ("make the primary writable", &[
        ("it restarted read-only", crashed, "ReadOnly { on: false }"),
        ("a replica is down", |w| { crashed(w); w.kill(3); }, "ReadOnly { on: false }"),
        ("only the leader sees it", |w| { crashed(w); w.peer_problems.clear(); }, NOTHING),
        ("no acker is connected", |w| { crashed(w); (2..=3).for_each(|n| w.disable_acks(n)); }, NOTHING),
        ("the primary counts ackers that are not connected", |w| { crashed(w); (2..=3).for_each(|n| w.kill(n)); }, NOTHING),
        ("semi-sync is not back yet", |w| { crashed(w); w.set_semi_sync_source(1, false); }, NOTHING),
        ("it is in downtime", |w| { crashed(w); w.downtime(1); }, NOTHING),
        ("policy forbids it", |w| { crashed(w); w.state.policy.reopen_restarted_primary = false; }, NOTHING),
        ("an operator set it read-only", |w| { crashed(w); set_mode(w, WriteMode::SetReadOnly); }, NOTHING),
        ("but policy makes it writable anyway", |w| {
            crashed(w); set_mode(w, WriteMode::SetReadOnly);
            w.state.policy.on_read_only_primary = OnReadOnlyPrimary::Open;
        }, "ReadOnly { on: false }"),
        ("a replica holds more", |w| { crashed(w); w.facts(2).executed = primary_gtids(11); }, "lost transactions"),
        ("a failed candidate has not been compared", failed_promotion, "may hold later writes"),
        ("its acker has only the primary's writes", overtaken, "ReadOnly { on: false }"),
        ("that acker has restarted", |w| { overtaken(w); w.facts(3).uptime_s = Some(5) }, "ReadOnly { on: false }"),
        ("the recovery could not prove that", acker_follows_primary, "may hold later writes"),
        ("that acker is down", |w| { overtaken(w); w.kill(3) }, "may hold later writes"),
        ("that acker still follows the candidate", |w| { overtaken(w); w.follow(3, 2) }, "may hold later writes"),
        ("the candidate was found writable without semi-sync", |w| {
            overtaken(w); w.state.rejoin_tasks.get_mut(&7).unwrap().semi_sync = false;
        }, "may hold later writes"),
        ("it has rejoined", rejoined_candidate, "ReadOnly { on: false }"),
        ("it has rejoined, and another server runs at its address", |w| {
            rejoined_candidate(w);
            w.member(2).state = MemberState::Changed { what: String::new() };
        }, "ReadOnly { on: false }"),
        ("it has not, and another server runs at its address", |w| {
            failed_promotion(w);
            w.member(2).state = MemberState::Changed { what: String::new() };
        }, "may hold later writes"),
        ("it is quarantined, and the primary has been writable since", |w| {
            failed_promotion(w); with_candidates_write(w, 2); was_writable(w);
            w.member(2).state = MemberState::Quarantined { errant: "x".into(), why: String::new() };
        }, "ReadOnly { on: false }"),
        ("a replica has one of its writes", |w| { rejoined_candidate(w); with_candidates_write(w, 3) }, "candidate of a failed recovery wrote"),
        ("another server is writable", |w| { crashed(w); w.set_read_only(2, false); }, "db2:3306 is writable"),
        ("an acker went down with a primary that does not sync", |w| { crashed(w); w.kill(3); w.facts(1).durability = Some((0, 2)); }, "may hold a write"),
        ("the acker was down before", |w| {
            crashed(w); w.kill(3); w.facts(1).durability = Some((0, 2));
            w.history.down_before_primary.insert(id(3));
        }, "ReadOnly { on: false }"),
    ]),
    ("keep the primary read-only", &[
        ("a restart undid `read-only on`", |w| { w.cluster().desired.read_only_in_epoch = Some(1); w.restart(1); }, "ReadOnly { on: true }"),
        ("an operator undid it by hand", |w| w.cluster().desired.read_only_in_epoch = Some(1), NOTHING),
    ]),
    ("record how servers start", &[
        ("it started read-only", |w| w.restart(2), "read_only: Some(true)"),
        ("it started writable", |w| w.restart(1), "read_only: Some(false)"),
        ("it was first read long after its start", |w| { w.restart(2); w.observation(2).boot.as_mut().unwrap().uptime_s = 600; }, "read_only: None"),
        ("read-only was persisted", |w| w.inspect_persisted(2, "USAGE", "read_only"), "persisted: true"),
        ("it started with the replica side on", |w| w.restart(2), "replica_side: Some(true)"),
        ("it started with the replica side off", |w| { w.start(2).replica_side = Some(true); w.disable_acks(2); w.restart(2); }, "replica_side: Some(false)"),
        ("a late reading leaves the replica side open", |w| { w.restart(2); w.observation(2).boot.as_mut().unwrap().uptime_s = 600; }, " replica_side: None"),
        ("it reports that its configuration has the replica side on", |w| {
            w.restart(2); w.observation(2).boot.as_mut().unwrap().uptime_s = 600; w.inspect(2, "USAGE", &[]);
            std::sync::Arc::make_mut(w.observation(2).access.as_mut().unwrap()).is_configured_to_acknowledge = true;
        }, " replica_side: Some(true)"),
        ("it started without super_read_only", |w| { w.facts(2).super_read_only = Some(false); w.restart(2); }, "lacks_super_read_only: true"),
        ("level 13 cannot store that", |w| { w.state.feature_level = samples::older_level(13); w.facts(2).super_read_only = Some(false); w.restart(2); }, "lacks_super_read_only: false"),
        ("Quorate may have switched the replica side off", |w| w.start(1).replica_side = None, NOTHING),
        ("the replica side was persisted", |w| w.inspect_persisted(2, "USAGE", "rpl_semi_sync_replica_enabled"), "persisted_replica_side: Some(true)"),
        ("the persisted replica side is ignored", |w| { w.start(2).persisted_replica_side = Some(false); w.restart(2); }, "ignores_persisted: true"),
        ("and is ignored", |w| { w.cluster().starts.servers.get_mut(&id(1)).unwrap().persisted = true; w.restart(1); }, "ignores_persisted: true"),
    ]),
    ("persist the settings for the next start", &[
        ("on the primary", |w| w.inspect(1, MAY_PERSIST, &[]), "source: Some(false), replica: Some(false), acks: Some(1)"),
        ("on a replica", |w| w.inspect(2, MAY_PERSIST, &[]), "source: Some(false), replica: Some(false)"),
        ("on a former primary that is out of service", |w| { w.inspect(2, MAY_PERSIST, &[]); w.member(2).state = MemberState::Replaced; }, "source: Some(false)"),
        ("the grant is missing", |w| w.inspect(1, "SYSTEM_VARIABLES_ADMIN", &[]), NOTHING),
        ("the cluster is asynchronous", |w| { w.inspect(1, MAY_PERSIST, &[]); w.cluster().desired.semi_sync = SemiSyncGoal::Unset; }, NOTHING),
        ("semi-sync was switched off", |w| {
            w.inspect_persisted(1, MAY_PERSIST, "read_only");
            w.cluster().desired.semi_sync = SemiSyncGoal::Off;
        }, "source: Some(false)"),
    ]),
];
