//! The output of successful subcommands, mostly compared with golden files.

use std::time::Duration;

use quorate_core::replicated::{Change, Ending};

use crate::{
    api_grpc::{
        fake::Fake,
        world::{Log, server},
    },
    cli_output::{check, check_both, run},
};

#[tokio::test(flavor = "multi_thread")]
async fn a_healthy_cluster() {
    let node = Fake::leading(Log::with_orders()).serve().await;
    check_both(node, "clusters", &["clusters"]).await;
    check_both(node, "topology", &["topology"]).await;
    check_both(node, "status", &["status"]).await;
    check("status-cluster.txt", &run(node, &["status", "orders"]).await.out);
    check("topology-table.txt", &run(node, &["topology", "--table"]).await.out);
    check_both(node, "problems", &["problems", "orders"]).await;
    check_both(node, "explain", &["explain", "orders"]).await;
    check_both(node, "plan", &["plan", "orders"]).await;
    check_both(node, "switchover-dry-run", &["switchover", "orders", "--dry-run"]).await;
    check_both(node, "nodes-status", &["nodes", "status"]).await;
    check_both(node, "policy", &["policy", "get", "lag_s", "drain_policy"]).await;
    check_both(node, "nodes-init", &["nodes", "init", "1=10.0.0.1:7101", "2=[::1]:7101", "3=c.example:7101"])
        .await;
    check_both(node, "nodes-transfer", &["nodes", "transfer-leader", "2"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pipe_gets_colour_only_on_request() {
    let node = Fake::leading(Log::with_orders()).serve().await;
    let plain = run(node, &["topology", "orders"]).await.out;
    assert!(!plain.contains('\x1b'), "a pipe must not get colour by default");
    let coloured = run(node, &["topology", "orders", "--color", "always"]).await.out;
    check("topology-colour.txt", &coloured);
    let mut bare = String::new();
    let mut rest = coloured.as_str();
    while let Some((before, after)) = rest.split_once('\x1b') {
        bare.push_str(before);
        rest = after.split_once('m').unwrap().1;
    }
    bare.push_str(rest);
    assert_eq!(bare, plain, "colour must not change the layout");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fence_with_an_unknown_outcome_is_shown() {
    let node = Fake::leading(Log::aborted_failover()).serve().await;
    check_both(node, "topology-fence-unknown", &["topology"]).await;
    check_both(node, "recoveries-fence-unknown", &["recoveries"]).await;
    check_both(node, "recovery-fence-unknown", &["recovery", "15"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_failover() {
    let fake = Fake::leading(Log::after_failover());
    let node = fake.serve().await;
    check_both(node, "clusters-blocked", &["clusters"]).await;
    check_both(node, "topology-blocked", &["topology", "db4:3306"]).await;
    check("status-blocked.txt", &run(node, &["status", "orders"]).await.out);
    check_both(node, "recoveries", &["recoveries"]).await;
    check_both(node, "recovery", &["recovery", "15"]).await;
    check_both(node, "events", &["events"]).await;
    check_both(node, "settings", &["settings"]).await;
    let output = run(node, &["ack", "--cluster", "orders", "--comment", "disk replaced", "--json"]).await;
    check("ack.json", &output.out);
    let output = run(node, &["ack", "--all", "--comment", "again"]).await;
    assert_eq!(output.out, "there are no unacknowledged recoveries\n");
    check_both(node, "recovery-acknowledged", &["recovery", "15"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn discovering() {
    let node = Fake::leading(Log::new()).serve().await;
    check_both(node, "no-clusters", &["clusters"]).await;
    check_both(node, "discover-dry-run", &["discover", "db1", "--alias", "orders", "--dry-run"]).await;
    check("discover.txt", &run(node, &["discover", "db1", "--alias", "orders"]).await.out);
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_are_changed_and_listed() {
    let fake = Fake::leading(Log::with_orders());
    let node = fake.serve().await;
    let mut transcript = String::new();
    for args in [
        &["alias", "orders", "sales"][..],
        &["downtime", "db1:3306", "--for", "2h", "--why", "kernel"],
        &["maintenance", "sales", "--for", "30m", "--why", "move"],
        &["promotion-rule", "db4:3306", "must-not"],
        &["promotion-rule", "db2:3306", "prefer", "--for", "1d"],
        &["recoveries-enabled", "off", "--why", "audit"],
        &["recoveries-enabled", "off", "--cluster", "sales", "--why", "audit too"],
        &["policy", "set", "silence_ms=2s", "drain_policy=refuse"],
        &["settings"],
        &["downtime", "db1:3306", "--end"],
        &["maintenance", "sales", "--end"],
        &["recoveries-enabled", "on"],
        &["confirm", "db4:3306"],
        &["forget", "--server", "db3:3306", "--dry-run"],
        &["forget", "--server", "db3:3306"],
        &["forget", "sales"],
        &["clusters"],
    ] {
        let output = run(node, args).await;
        assert_eq!((output.code, output.err.as_str()), (0, ""), "{args:?}");
        transcript.push_str(&format!("$ quorate {}\n{}", args.join(" "), output.out));
    }
    check("settings-story.txt", &transcript);
}

#[tokio::test(flavor = "multi_thread")]
async fn switchover_waits_and_exits_1_unless_it_succeeds() {
    for (ending, code) in [(Ending::Cancelled, 1), (Ending::Failed, 1)] {
        let fake = Fake::leading(Log::with_orders());
        let node = fake.serve().await;
        let other = fake.clone();
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(Duration::from_millis(20)).await;
                let running = other.log().state.recoveries.keys().next().copied();
                if let Some(recovery) = running {
                    let reason = "a statement of app@10.0.0.5 ran for 9 s".into();
                    let left_behind = vec![(server(4), "not reached".into())];
                    other.apply(Change::FinishRecovery {
                        recovery,
                        ending,
                        reason,
                        left_behind,
                        repointed: vec![],
                        candidate_open: false,
                    });
                    return;
                }
            }
        });
        let output = run(node, &["switchover", "orders"]).await;
        assert_eq!(output.code, code);
        // This line is printed only if the switchover is still running when the first response arrives, which
        // is a race.
        let err = output.err.replace("switchover 12 is running ...\n", "");
        check(&format!("switchover-{ending:?}.txt").to_lowercase(), &format!("{}---\n{err}", output.out));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn followed_events_are_one_json_object_per_line() {
    use std::io::{BufRead, BufReader};
    let fake = Fake::leading(Log::after_failover());
    let node = fake.serve().await;
    let newest = fake.log().state.audit.back().unwrap().text.clone();
    let mut child = std::process::Command::new(env!("CARGO_BIN_EXE_quorate"))
        .args(["--endpoint", &node.to_string(), "--json", "events", "--follow", "-n", "1"])
        .stdout(std::process::Stdio::piped())
        .spawn()
        .unwrap();
    let lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let (send, mut lines_seen) = tokio::sync::mpsc::unbounded_channel();
    let reader = tokio::task::spawn_blocking(move || {
        for line in lines {
            let value: serde_json::Value = serde_json::from_str(&line.unwrap()).unwrap();
            if send.send(value["text"].as_str().unwrap().to_owned()).is_err() {
                return;
            }
        }
    });
    let first = lines_seen.recv().await.unwrap();
    assert_eq!(first, newest);
    for n in 0..3 {
        let kind = quorate_core::replicated::EventKind::Alert;
        fake.apply(Change::Note { kind, cluster: None, server: None, text: format!("note {n}") });
        assert_eq!(lines_seen.recv().await.unwrap(), format!("note {n}"));
    }
    child.kill().unwrap();
    child.wait().unwrap();
    drop(lines_seen);
    reader.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_is_complete_and_never_overwrites_a_file() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("backup");
    let node = Fake::leading(Log::with_orders()).serve().await;
    let path = file.to_str().unwrap();
    let output = run(node, &["nodes", "backup", path, "--json"]).await;
    assert_eq!(output.code, 0, "{}", output.err);
    assert_eq!(std::fs::read(&file).unwrap(), b"one two");
    let again = run(node, &["nodes", "backup", path]).await;
    assert_eq!(again.code, 2, "{}", again.err);
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 1, "a partial file was left behind");
}

/// The runbooks must be available during an outage of the nodes themselves.
#[test]
fn a_code_is_explained_without_a_node() {
    let explain = |args: &[&str]| {
        let mut quorate = std::process::Command::new(env!("CARGO_BIN_EXE_quorate"));
        let run = quorate.env("QUORATE_ENDPOINTS", "127.0.0.1:1").arg("explain").args(args).output().unwrap();
        assert!(run.status.success(), "{}", String::from_utf8_lossy(&run.stderr));
        String::from_utf8(run.stdout).unwrap()
    };
    let text = explain(&["DeadPrimary"]);
    assert!(text.starts_with("DeadPrimary\n") && text.contains("--waive verdict"), "{text}");
    assert!(explain(&["SLOT_HELD", "--json"]).contains(r#""code": "SLOT_HELD""#));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_misspelt_code_gets_a_suggestion() {
    let node = Fake::leading(Log::with_orders()).serve().await;
    let error = run(node, &["explain", "deadprimry"]).await.err;
    assert!(error.contains("did you mean the problem code DeadPrimary?"), "{error}");
    let error = run(node, &["explain", "payroll"]).await.err;
    assert!(error.contains("payroll") && !error.contains("problem code"), "{error}");
}

#[test]
fn the_help_follows_the_colour_flag() {
    let is_styled = |args: &[&str], is_forced: &str| {
        let mut quorate = std::process::Command::new(env!("CARGO_BIN_EXE_quorate"));
        quorate.env_clear().env("CLICOLOR_FORCE", is_forced).args(args).arg("--help");
        quorate.output().unwrap().stdout.contains(&0x1b)
    };
    assert!(is_styled(&[], "1") && !is_styled(&["--color", "never"], "1"));
    assert!(!is_styled(&[], "") && is_styled(&["--color=always"], ""));
}

#[test]
fn the_help_is_grouped_and_shows_own_options_and_examples() {
    let help = |args: &[&str]| {
        let run = std::process::Command::new(env!("CARGO_BIN_EXE_quorate"))
            .args(args)
            .arg("--help")
            .env_clear()
            .env("COLUMNS", "80")
            .output()
            .unwrap();
        String::from_utf8(run.stdout).unwrap()
    };
    let main = help(&[]);
    for expected in ["Exit codes:", "First steps:", "quorate plan orders", "QUORATE_ENDPOINTS"] {
        assert!(main.contains(expected), "{expected}");
    }
    for command in ["switchover", "failover", "ack", "discover", "downtime"] {
        assert!(help(&[command]).contains("Example"), "{command} has no example");
    }
    check("help.txt", &main);
    check("help-switchover.txt", &help(&["switchover"]));
    check("help-nodes-add.txt", &help(&["nodes", "add"]));
    assert!(help(&["topology"]).contains("GTID:errant"));
    let bash = std::process::Command::new(env!("CARGO_BIN_EXE_quorate"))
        .args(["completions", "bash"])
        .output()
        .unwrap();
    assert!(String::from_utf8(bash.stdout).unwrap().contains("promotion-rule"));
}
