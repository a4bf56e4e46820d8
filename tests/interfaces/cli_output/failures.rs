//! The error messages and exit codes of failed subcommands.

use quorate_api::backend::{Failure, ServerErrorKind};
use quorate_core::refusal::Refusal;
use quorate_model::address::Address;
use tokio::net::TcpListener;

use crate::{
    api_grpc::{
        fake::{Fake, blocked},
        world::Log,
    },
    cli_output::{check, run, run_at},
};

#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_is_explained_and_exits_1() {
    let fake = Fake::leading(Log::with_orders());
    let node = fake.serve().await;
    let mut transcript = String::new();
    let long = "session 4711 (app@10.0.0.5) has run for 9.2 s: UPDATE stock SET ...; end it, wait, or use --kill-writers";
    let login = "the account `quorate` lacks the grant REPLICATION CLIENT; see the README's grants";
    for (failure, args) in [
        (None, &["topology", "ordesr"][..]),
        (None, &["switchover", "orders", "--to", "db9:3306"]),
        (None, &["switchover", "orders", "--to", "db1:3306"]),
        (None, &["ack", "99", "--comment", "x"]),
        (None, &["forget", "--server", "db1:3306"]),
        (None, &["policy", "set", "silense_ms=1s"]),
        (None, &["policy", "set", "silence_ms=10ms"]),
        (Some(blocked()), &["failover", "orders"]),
        (Some(Refusal::LongStatement { sessions: long.into() }.into()), &["switchover", "orders"]),
        (
            Some(Failure::Server {
                trouble: ServerErrorKind::LoginFailed,
                address: Address::new("db7", 3306),
                why: login.into(),
            }),
            &["discover", "db7"],
        ),
        (
            Some(Failure::Unknown("no answer in 2 s".into())),
            &["recoveries-enabled", "on", "--request-id", "r7"],
        ),
        (Some(Failure::NotYet("a drill")), &["switchover", "orders"]),
    ] {
        if let Some(failure) = failure {
            fake.fail_next(failure);
        }
        let output = run(node, args).await;
        assert_eq!((output.code, output.out.as_str()), (1, ""), "{args:?}: {}", output.err);
        transcript.push_str(&format!("$ quorate {}\n{}", args.join(" "), output.err));
    }
    check("refusals.txt", &transcript);
    let output = run(node, &["forget", "db2:3306"]).await;
    assert_eq!(output.code, 2, "a server's address must not select its whole cluster");
    assert!(output.err.contains("`quorate forget --server db2:3306`"), "{}", output.err);
    fake.fail_next(blocked());
    let output = run(node, &["failover", "orders", "--json"]).await;
    assert_eq!((output.code, output.out.as_str()), (1, ""));
    let error: serde_json::Value = serde_json::from_str(&output.err).unwrap();
    assert_eq!(error["error"]["reason"], "CLUSTER_BLOCKED");
    assert_eq!(error["error"]["metadata"]["left_s"], "1790");
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_usage_exits_2_without_contacting_a_node() {
    let mut transcript = String::new();
    for args in [
        &["nodes", "init", "1:10.0.0.1:7101"][..],
        &["nodes", "init", "1=10.0.0.1"],
        &["downtime", "db1:3306", "--for", "30", "--why", "x"],
        &["downtime", "db1:3306", "--for", "3parsec", "--why", "x"],
        &["recoveries-enabled", "off"],
        &["policy", "set", "silence_ms"],
        &["policy", "set", "silence_ms=2parsec"],
        &["ack", "--comment", "x"],
        &["clusters", "--endpoint", "nonsense"],
        &["clusters", "--tls-name", "x"],
        &["clusters", "--tls-ca", "/nonexistent.pem"],
    ] {
        let output = run_at(&["127.0.0.1:1".into()], args).await;
        assert_eq!((output.code, output.out.as_str()), (2, ""), "{args:?}: {}", output.err);
        transcript.push_str(&format!("$ quorate {}\n{}", args.join(" "), output.err));
    }
    check("usage.txt", &transcript);
    for args in [&["--json", "nonsense"][..], &["downtime", "db1:3306", "--json", "--for", "30"]] {
        let output = run_at(&["127.0.0.1:1".into()], args).await;
        let error: serde_json::Value = serde_json::from_str(&output.err).expect("the error is a JSON object");
        assert_eq!((output.code, error["error"]["reason"].as_str()), (2, Some("USAGE")), "{args:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unreachable_nodes_are_listed_with_exit_code_3() {
    let output = run_at(&["127.0.0.1:1".into(), "127.0.0.1:2".into()], &["clusters"]).await;
    assert_eq!(output.code, 3);
    check("unreachable.txt", &output.err);
    let output = run_at(&["127.0.0.1:1".into()], &["events", "--follow"]).await;
    assert_eq!(output.code, 3, "{}", output.err);
}

#[tokio::test(flavor = "multi_thread")]
async fn no_leader_exits_4_unless_the_read_is_stale() {
    let fake = Fake::leading(Log::with_orders());
    fake.leader.send_replace(None);
    let node = fake.serve().await;
    let output = run(node, &["clusters"]).await;
    assert_eq!(output.code, 4);
    check("no-leader.txt", &output.err);
    assert_eq!(run(node, &["clusters", "--stale"]).await.code, 0);
    let output = run(node, &["nodes", "status"]).await;
    assert!(
        output.code == 4 && output.out.contains("no leader") && output.err.contains("2 of the 3 voters"),
        "{} {}",
        output.out,
        output.err
    );
    assert_eq!(run(node, &["nodes", "status", "--stale"]).await.code, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_node_is_tried_when_one_is_down_unresponsive_or_leaderless() {
    let good = Fake::leading(Log::with_orders()).serve().await.to_string();
    let leaderless =
        Fake::new(2, None, Fake::leading(Log::with_orders()).log.clone()).serve().await.to_string();
    let unresponsive = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let unresponsive = (unresponsive.local_addr().unwrap().to_string(), unresponsive).0;
    for bad in ["127.0.0.1:1".to_owned(), leaderless, unresponsive] {
        let output = run_at(&[bad.clone(), good.clone()], &["clusters", "--timeout", "3s"]).await;
        assert_eq!(output.code, 0, "{bad}: {}", output.err);
    }
}
