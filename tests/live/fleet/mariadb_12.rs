//! Tests the order in which the executor changes `read_only` on MariaDB 12, of which no real server is available.

use quorate_core::{
    step::{Action, SourceOptions, Step},
    structure::Target,
};
use quorate_model::{
    address::Address,
    gtid::GtidSet,
    server::{Flavor, ServerId},
};
use test_support::fleet::{Fleet, ServerSpec};

use super::executors::Executors;

const VERSION_12: &str = "12.3.2-MariaDB-log";
const AT_LEAST_ON: &str = "read_only=IF(@@GLOBAL.read_only='OFF','ON',@@GLOBAL.read_only)";
const LOCK_OUT: &str = "read_only=NO_LOCK_NO_ADMIN";

/// Runs the actions on the first of two writable servers, and returns their changes of `read_only` and `gtid_slave_pos`.
fn assignments(version: &str, actions: impl IntoIterator<Item = Action>) -> Vec<String> {
    let spec = |number| ServerSpec {
        version: version.parse().unwrap(),
        ..ServerSpec::ordinary(Flavor::MariaDb, number)
    };
    let target =
        Target { server: ServerId("s1".into()), identity: spec(1).identity(), address: spec(1).address };
    let (mut fleet, mut now_ms, mut executors) = (Fleet::new([spec(1), spec(2)]), 0, Executors::new());
    for action in actions {
        let end = executors.run((&mut fleet, &mut now_ms), 1, &Step::new(target.clone(), action), 5_000);
        assert!(end.is_done(), "{end}");
    }
    let statements = executors.take_statements();
    let global = statements.iter().filter_map(|statement| statement.strip_prefix("SET GLOBAL "));
    global
        .filter(|it| it.starts_with("read_only=") || it.starts_with("gtid_slave_pos="))
        .map(str::to_owned)
        .collect()
}

#[test]
fn privileged_accounts_are_locked_out_last_and_only_from_version_12_on() {
    for action in [Action::Fence, Action::MakeReadOnly { lock_wait_s: 1 }] {
        assert_eq!(assignments("11.8.6-MariaDB-log", [action.clone()]), ["read_only=ON"]);
        assert_eq!(assignments(VERSION_12, [action]), [AT_LEAST_ON, LOCK_OUT]);
    }
}

#[test]
fn an_undone_fence_ends_the_lockout() {
    let unfence = Action::Unfence { semi_sync_acks: None, must_hold: GtidSet::empty(Flavor::MariaDb) };
    assert_eq!(assignments(VERSION_12, [Action::Fence, unfence]), [AT_LEAST_ON, LOCK_OUT, "read_only=OFF"]);
}

#[test]
fn the_lockout_of_a_former_primary_ends_before_its_position_is_set() {
    let options = SourceOptions {
        source: Address::new("db2", 3306),
        heartbeat_ms: 500,
        connect_retry_s: 1,
        gtid_slave_pos: Some(String::new()),
    };
    let point = Action::Point { channel: String::new(), options, semi_sync_replica: None, wait: true };
    let mut sent = assignments(VERSION_12, [Action::Fence, point]);
    assert!(sent.pop().is_some_and(|last| last.starts_with("gtid_slave_pos=")), "{sent:?}");
    assert_eq!(sent, [AT_LEAST_ON, LOCK_OUT, "read_only=ON"]);
}
