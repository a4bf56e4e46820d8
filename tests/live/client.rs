//! Runs the CLI, a Python client and the examples against a real group that manages real servers.

mod bad_input;
mod conditions;
mod configuration;
mod copy_command;
mod credentials;
mod do_no_harm;
mod examples;
mod floods;
mod former_primary;
mod on_call;
mod rewind;
mod routine;
mod take_over;

use crate::servers as live;
use std::{
    net::TcpListener,
    path::{Path, PathBuf},
    process::Command,
};
use test_support::node;

use live::{Install, PASSWORD, REPL_PASSWORD, Server, one_at_a_time};
use node::{Group, until};
use quorate_model::server::Flavor;
use serde_json::Value;

/// A group of three nodes and three servers: s1 is the primary, s2 and s3 are its replicas.
struct TestEnv {
    group: Group,
    servers: Vec<Server>,
}

impl TestEnv {
    async fn start(flavor: Flavor) -> Option<Self> {
        Self::start_with(flavor, &[]).await
    }

    async fn start_with(flavor: Flavor, options: &[crate::servers::my_cnf::ExtraOption]) -> Option<Self> {
        let install = Install::find(flavor)?;
        let mut servers = Vec::new();
        for number in 1..=3 {
            servers.push(Server::start(&install, number, options).await);
        }
        servers[0].sql("INSERT INTO app.t (v) VALUES (1)").await;
        for replica in &servers[1..] {
            replica.replicate_from(&servers[0]).await;
        }
        let group = Group::with_passwords(3, PASSWORD, REPL_PASSWORD);
        group.init();
        group.wait_for_leader();
        allow_failovers_without_semi_sync(&group);
        Some(Self { group, servers })
    }

    fn address(&self, n: usize) -> String {
        self.servers[n - 1].address().to_string()
    }

    /// Returns whether all three members have the status `ok`.
    fn is_healthy(&self) -> bool {
        let output = self.group.at(2, &["topology", "orders", "--json"]);
        let Ok(cluster) = serde_json::from_str::<Value>(&output.out) else { return false };
        let mut members = Vec::new();
        flatten(&cluster["tree"], &mut members);
        members.len() == 3 && members.iter().all(|m| m["status"] == "ok")
    }
}

/// Most of these tests use asynchronous clusters, which the default policy does not fail over.
pub(crate) fn allow_failovers_without_semi_sync(group: &Group) {
    until("the policy is set", || {
        group.at(1, &["policy", "set", "failover_without_semi_sync=true"]).code == 0
    });
}

fn flatten(tree: &Value, into: &mut Vec<Value>) {
    for member in tree.as_array().into_iter().flatten() {
        into.push(member.clone());
        flatten(&member["replicas"], into);
    }
}

async fn manage_topology_with_cli(flavor: Flavor) {
    let _guard = one_at_a_time().await;
    let Some(env) = TestEnv::start(flavor).await else { return };
    // The production guide sets the first two, and the third is the vendor's default.
    let performance_schema = if flavor == Flavor::MySql { "1" } else { "0" };
    for (setting, expected) in [
        ("sync_binlog", "1"),
        ("innodb_flush_log_at_trx_commit", "1"),
        ("performance_schema", performance_schema),
    ] {
        let actual = env.servers[0].value(&format!("SELECT @@global.{setting}")).await;
        assert_eq!(actual.as_deref(), Some(expected), "{setting}");
    }
    let group = &env.group;
    refused_discoveries(group);
    let dry = group.json(1, &["discover", &env.address(2), "--alias", "orders", "--dry-run"]);
    assert_eq!(dry["members"].as_array().unwrap().len(), 3, "{dry}");
    assert_eq!(group.json(1, &["clusters"]), Value::Array(vec![]), "a dry run adopts nothing");
    // Discovery finds the whole topology even from a replica, and through a node that may be a follower.
    let found = group.json(2, &["discover", &env.address(2), "--alias", "orders"]);
    assert_eq!((&found["adopted"], found["members"].as_array().unwrap().len()), (&Value::Bool(true), 3));
    until("all members are healthy", || env.is_healthy());
    let clusters = group.json(3, &["clusters"]);
    assert_eq!((&clusters[0]["primary"], &clusters[0]["members"]), (&env.address(1).into(), &3.into()));
    // On a busy machine, a brief probe timeout on the primary may be reported as a problem for a while.
    until("there is no problem", || group.json(3, &["clusters"])[0]["problems"] == Value::Array(vec![]));
    let tree = group.at(1, &["topology"]);
    let replica_lines: Vec<&str> = tree.out.lines().filter(|l| l.starts_with("+ ")).collect();
    assert_eq!(replica_lines.len(), 2, "{}", tree.out);
    let plan = group.json(1, &["plan", "orders"]);
    assert!(plan["blocked_by"].as_array().unwrap().is_empty() && !plan["new_primary"].is_null(), "{plan}");
    let explained = group.at(1, &["explain", "orders"]);
    assert!(explained.out.contains("no failure confirmed: 0 of"), "{}", explained.out);

    let to = env.address(3);
    let dry = group.json(1, &["switchover", "orders", "--to", &to, "--dry-run"]);
    assert_eq!(dry["new_primary"], to.as_str(), "{dry}");
    assert_eq!(group.json(1, &["recoveries"]), Value::Array(vec![]), "a dry run changes nothing");
    let done = group.json(2, &["switchover", "orders", "--to", &to, "--request-id", "move-1"]);
    assert_eq!((&done["state"], &done["new_primary"]), (&"succeeded".into(), &to.as_str().into()), "{done}");
    let repeated = group.json(3, &["switchover", "orders", "--to", &to, "--request-id", "move-1"]);
    assert_eq!(repeated["id"], done["id"], "a repeated request returns the same switchover");
    until("all members are healthy again", || env.is_healthy());
    assert_eq!(group.json(1, &["recoveries", "orders"]).as_array().unwrap().len(), 1);
    let acked = group.json(1, &["ack", &done["id"].to_string(), "--comment", "seen"]);
    assert_eq!(acked["acknowledged"][0], done["id"]);
    let events = group.json_lines(3, &["events", "--cluster", "orders"]);
    for kind in ["discovered", "recovery_started", "published", "recovery_ended", "acknowledged"] {
        assert!(events.iter().any(|e| e["kind"] == kind), "no {kind}: {events:?}");
    }
    let forgotten = group.at(1, &["forget", "orders"]);
    assert_eq!(forgotten.code, 0, "{}", forgotten.err);
}

/// Checks that discovering an address without a database server fails with a reason and adopts nothing.
fn refused_discoveries(group: &Group) {
    let closed_port = format!("127.0.0.1:{}", node::free_port());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let silent_port = listener.local_addr().unwrap().to_string();
    let quorate_port = format!("127.0.0.1:{}", group.nodes[0].client_port);
    for (address, reasons) in [
        (&closed_port, &["SERVER_UNREACHABLE"][..]),
        (&silent_port, &["SERVER_UNREACHABLE", "NOT_A_SERVER"]),
        (&quorate_port, &["NOT_A_SERVER", "SERVER_UNREACHABLE"]),
    ] {
        let output = group.at(1, &["discover", address, "--json"]);
        assert_eq!(output.code, 1, "{address}: {}{}", output.out, output.err);
        let error: Value = serde_json::from_str(&output.err).unwrap();
        let reason = error["error"]["reason"].as_str().unwrap();
        assert!(reasons.contains(&reason), "{address}: {error}");
        assert!(error["error"]["text"].as_str().unwrap().contains(address.as_str()), "{error}");
    }
    assert_eq!(group.json(1, &["clusters"]), Value::Array(vec![]));
}

async fn run_python_client(flavor: Flavor) {
    let _guard = one_at_a_time().await;
    let Some(python) = python() else { return };
    let Some(env) = TestEnv::start(flavor).await else { return };
    let endpoint = format!("127.0.0.1:{}", env.group.nodes[1].client_port);
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/python/client.py");
    let run = Command::new(python).arg(script).args([&endpoint, &env.address(2)]).output().unwrap();
    let (out, err) = (String::from_utf8_lossy(&run.stdout), String::from_utf8_lossy(&run.stderr));
    assert!(run.status.success(), "{out}\n{err}");
    let answer: Value = serde_json::from_str(out.lines().last().unwrap()).unwrap();
    assert_eq!(answer["old_primary"], env.address(1).as_str(), "{answer}");
    assert_ne!(answer["new_primary"], answer["old_primary"], "{answer}");
}

/// Returns a Python interpreter that has the dependencies of client.py: `QUORATE_TEST_PYTHON`, or else a
/// virtual environment that is created once under `target`. With `QUORATE_TEST_PYTHON=none`, prints a
/// "skipped" line and returns `None`.
fn python() -> Option<PathBuf> {
    match std::env::var("QUORATE_TEST_PYTHON").as_deref() {
        Ok("none") => {
            eprintln!("skipped: no Python client (QUORATE_TEST_PYTHON=none)");
            return None;
        }
        Ok(named) => return Some(named.into()),
        Err(_) => {}
    }
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let target = std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| root.join("target"), PathBuf::from);
    let environment = target.join("python-client");
    let (program, installed) = (environment.join("bin/python"), environment.join("made"));
    let requirements = root.join("tests/python/requirements.txt");
    if std::fs::read(&installed).ok() != std::fs::read(&requirements).ok() {
        let run = |program: &Path, arguments: &[&str]| {
            let run = Command::new(program).args(arguments).output().expect("python3 with venv is needed");
            assert!(run.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&run.stderr));
        };
        run(Path::new("python3"), &["-m", "venv", environment.to_str().unwrap()]);
        run(&program, &["-m", "pip", "install", "--quiet", "-r", requirements.to_str().unwrap()]);
        std::fs::copy(&requirements, &installed).unwrap();
    }
    Some(program)
}

mod mysql {
    #[tokio::test(flavor = "multi_thread")]
    async fn a_refused_failover_is_one_state_with_a_way_out() {
        super::on_call::a_refused_failover_is_one_state_with_a_way_out(super::Flavor::MySql).await;
    }
    #[tokio::test(flavor = "multi_thread")]
    async fn a_waiting_failover_names_the_lock() {
        super::on_call::a_waiting_failover_names_the_lock(super::Flavor::MySql).await;
    }
    #[tokio::test(flavor = "multi_thread")]
    async fn commits_that_hang_are_named_and_can_be_ended() {
        super::on_call::commits_that_hang_are_named_and_can_be_ended(super::Flavor::MySql).await;
    }
    #[tokio::test(flavor = "multi_thread")]
    async fn check_names_risky_tables_and_a_failing_lag_query() {
        super::on_call::check_names_risky_tables_and_a_failing_lag_query(super::Flavor::MySql).await;
    }
    #[tokio::test(flavor = "multi_thread")]
    async fn a_waiting_commit_is_not_released_at_the_cost_of_an_applier() {
        super::configuration::a_waiting_commit_is_not_released_at_the_cost_of_an_applier().await;
    }
    #[tokio::test(flavor = "multi_thread")]
    async fn channels_keep_their_options_and_restricted_appliers_keep_running() {
        super::configuration::channels_keep_their_options_and_restricted_appliers_keep_running().await;
    }
    #[tokio::test(flavor = "multi_thread")]
    async fn the_outside_channel_follows_the_primary() {
        super::configuration::the_outside_channel_follows_the_primary(super::Flavor::MySql).await;
    }
    #[tokio::test(flavor = "multi_thread")]
    async fn a_primary_with_lost_history_stays_a_problem() {
        super::do_no_harm::a_primary_with_lost_history_stays_a_problem(super::Flavor::MySql).await;
    }
    #[tokio::test(flavor = "multi_thread")]
    async fn a_stopped_applier_outlasts_a_switchover() {
        super::do_no_harm::a_stopped_applier_outlasts_a_switchover(super::Flavor::MySql).await;
    }
    #[tokio::test(flavor = "multi_thread")]
    async fn a_server_that_was_found_writable_is_only_reported() {
        super::do_no_harm::a_server_that_was_found_writable_is_only_reported(super::Flavor::MySql).await;
    }
    #[tokio::test(flavor = "multi_thread")]
    async fn an_operator_declares_the_primary() {
        super::do_no_harm::an_operator_declares_the_primary(super::Flavor::MySql).await;
    }
    #[tokio::test(flavor = "multi_thread")]
    async fn only_the_applications_sessions_are_ended() {
        super::former_primary::only_the_applications_sessions_are_ended(super::Flavor::MySql).await;
    }
    #[tokio::test(flavor = "multi_thread")]
    async fn a_changed_setting_or_account_is_named_until_it_is_undone() {
        super::conditions::a_changed_setting_or_account_is_named_until_it_is_undone(super::Flavor::MySql)
            .await;
    }
    #[tokio::test(flavor = "multi_thread")]
    async fn a_temporary_table_leaves_no_errant_transaction() {
        super::former_primary::a_temporary_table_leaves_no_errant_transaction(super::Flavor::MySql).await;
    }
    #[tokio::test(flavor = "multi_thread")]
    async fn the_command_line_steers_a_real_topology() {
        super::manage_topology_with_cli(super::Flavor::MySql).await;
    }
    #[tokio::test(flavor = "multi_thread")]
    async fn bad_topologies_are_refused_in_words() {
        super::bad_input::bad_topologies(super::Flavor::MySql).await;
    }
    #[tokio::test(flavor = "multi_thread")]
    async fn a_python_client_fails_over_and_acknowledges() {
        super::run_python_client(super::Flavor::MySql).await;
    }
}

mod mariadb {
    #[tokio::test(flavor = "multi_thread")]
    async fn a_refused_failover_is_one_state_with_a_way_out() {
        super::on_call::a_refused_failover_is_one_state_with_a_way_out(super::Flavor::MariaDb).await;
    }
    #[tokio::test(flavor = "multi_thread")]
    async fn a_waiting_failover_names_the_lock() {
        super::on_call::a_waiting_failover_names_the_lock(super::Flavor::MariaDb).await;
    }
    #[tokio::test(flavor = "multi_thread")]
    async fn commits_that_hang_are_named_and_can_be_ended() {
        super::on_call::commits_that_hang_are_named_and_can_be_ended(super::Flavor::MariaDb).await;
    }
    #[tokio::test(flavor = "multi_thread")]
    async fn check_names_risky_tables_and_a_failing_lag_query() {
        super::on_call::check_names_risky_tables_and_a_failing_lag_query(super::Flavor::MariaDb).await;
    }
    #[tokio::test(flavor = "multi_thread")]
    async fn a_replica_that_ignores_the_schema_keeps_running() {
        super::configuration::a_replica_that_ignores_the_schema_keeps_running().await;
    }
    #[tokio::test(flavor = "multi_thread")]
    async fn a_restarted_servers_settings_are_read_again() {
        super::configuration::a_restarted_servers_settings_are_read_again().await;
    }
    #[tokio::test(flavor = "multi_thread")]
    async fn a_primary_that_trims_its_binlog_rejoins() {
        super::configuration::a_primary_that_trims_its_binlog_rejoins().await;
    }
    #[tokio::test(flavor = "multi_thread")]
    async fn the_outside_channel_follows_the_primary() {
        super::configuration::the_outside_channel_follows_the_primary(super::Flavor::MariaDb).await;
    }
    #[tokio::test(flavor = "multi_thread")]
    async fn a_primary_with_lost_history_stays_a_problem() {
        super::do_no_harm::a_primary_with_lost_history_stays_a_problem(super::Flavor::MariaDb).await;
    }
    #[tokio::test(flavor = "multi_thread")]
    async fn a_stopped_applier_outlasts_a_switchover() {
        super::do_no_harm::a_stopped_applier_outlasts_a_switchover(super::Flavor::MariaDb).await;
    }
    #[tokio::test(flavor = "multi_thread")]
    async fn a_server_that_was_found_writable_is_only_reported() {
        super::do_no_harm::a_server_that_was_found_writable_is_only_reported(super::Flavor::MariaDb).await;
    }
    #[tokio::test(flavor = "multi_thread")]
    async fn an_operator_declares_the_primary() {
        super::do_no_harm::an_operator_declares_the_primary(super::Flavor::MariaDb).await;
    }
    #[tokio::test(flavor = "multi_thread")]
    async fn only_the_applications_sessions_are_ended() {
        super::former_primary::only_the_applications_sessions_are_ended(super::Flavor::MariaDb).await;
    }
    #[tokio::test(flavor = "multi_thread")]
    async fn a_changed_setting_or_account_is_named_until_it_is_undone() {
        super::conditions::a_changed_setting_or_account_is_named_until_it_is_undone(super::Flavor::MariaDb)
            .await;
    }
    #[tokio::test(flavor = "multi_thread")]
    async fn a_temporary_table_leaves_no_errant_transaction() {
        super::former_primary::a_temporary_table_leaves_no_errant_transaction(super::Flavor::MariaDb).await;
    }
    #[tokio::test(flavor = "multi_thread")]
    async fn a_drains_dry_run_fails_if_its_switchover_would() {
        super::former_primary::a_drains_dry_run_fails_if_its_switchover_would(super::Flavor::MariaDb).await;
    }
    #[tokio::test(flavor = "multi_thread")]
    async fn a_switchover_never_hides_writes_behind_the_fence() {
        super::do_no_harm::a_switchover_never_hides_writes_behind_the_fence().await;
    }
    #[tokio::test(flavor = "multi_thread")]
    async fn the_examples_watch_switch_over_and_acknowledge() {
        super::examples::watch_switch_over_and_acknowledge(super::Flavor::MariaDb).await;
    }
    #[tokio::test(flavor = "multi_thread")]
    async fn a_second_name_is_no_second_cluster() {
        super::take_over::a_second_name_is_no_second_cluster(super::Flavor::MariaDb).await;
    }
    #[tokio::test(flavor = "multi_thread")]
    async fn a_take_over_fails_until_the_marker_is_replaced() {
        super::take_over::fails_until_the_marker_is_replaced(super::Flavor::MariaDb).await;
    }
    #[tokio::test(flavor = "multi_thread")]
    async fn the_command_line_steers_a_real_topology() {
        super::manage_topology_with_cli(super::Flavor::MariaDb).await;
    }
    #[tokio::test(flavor = "multi_thread")]
    async fn bad_topologies_are_refused_in_words() {
        super::bad_input::bad_topologies(super::Flavor::MariaDb).await;
    }
    #[tokio::test(flavor = "multi_thread")]
    async fn a_python_client_fails_over_and_acknowledges() {
        super::run_python_client(super::Flavor::MariaDb).await;
    }
}
