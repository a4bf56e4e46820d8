//! Tests the subcommands for large fleets: pages of lists, and discovery from a file.

use std::{net::SocketAddr, sync::Arc};

use quorate_api::backend::{Failure, ServerErrorKind};
use quorate_model::address::Address;
use serde_json::{Value, json};

use crate::{
    api_grpc::{fake::Fake, world::Log},
    cli_output::{Output, run},
};

async fn serve(log: Log) -> (Arc<Fake>, SocketAddr) {
    let fake = Fake::leading(log);
    let node = fake.serve().await;
    (fake, node)
}

async fn discover(node: SocketAddr, content: &str, flags: &[&str]) -> Output {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("servers.txt");
    std::fs::write(&file, content).unwrap();
    run(node, &[&["discover", "--file", file.to_str().unwrap()], flags].concat()).await
}

fn parse(output: &Output) -> Value {
    serde_json::from_str(&output.out).unwrap_or_else(|_| panic!("{}{}", output.out, output.err))
}

#[tokio::test]
async fn a_page_names_the_token_of_the_next() {
    let (_, node) = serve(Log::with_clusters(1..=3)).await;
    assert_eq!(parse(&run(node, &["clusters", "--json"]).await).as_array().unwrap().len(), 3);
    let first = run(node, &["clusters", "--page-size", "2"]).await;
    assert!(first.out.contains("shop2") && !first.out.contains("shop3"), "{}", first.out);
    let token = first.err.strip_prefix("2 of 3 clusters; for the next page, add\n--page-token ").unwrap();
    let last = parse(&run(node, &["clusters", "--json", "--page-token", token.trim()]).await);
    assert_eq!(last["clusters"][0]["alias"], "shop3");
    assert_eq!((&last["next_page_token"], &last["total_size"]), (&Value::Null, &json!(3)));
}

#[tokio::test]
async fn a_file_adopts_a_cluster_once_and_can_be_repeated() {
    let (fake, node) = serve(Log::new()).await;
    let file = "\u{feff}# orders\r\ndb2\r\n\r\ndb1:3306 orders\r\ndb3\r\ndb1\r\n";
    let first = discover(node, file, &[]).await;
    assert_eq!(first.code, 0, "{}", first.err);
    assert!(first.out.contains("warning: line 4: cdc@"), "{}", first.out);
    assert!(first.out.contains("1 cluster with 4 servers added"), "{}", first.out);
    let second = discover(node, file, &["--json"]).await;
    let report = parse(&second);
    assert_eq!((second.code, &report["adopted_clusters"], &report["known"]), (0, &json!(0), &json!(3)));
    assert_eq!(fake.submitted.lock().unwrap().len(), 1);
}

#[tokio::test]
async fn a_failure_is_listed_and_does_not_stop_the_other_servers() {
    let (fake, node) = serve(Log::new()).await;
    let (address, why) = (Address::new("db9", 3306), "connection refused".into());
    fake.fail_next(Failure::Server { trouble: ServerErrorKind::Unreachable, address, why });
    let output = discover(node, "db1\ndb9 shop\n", &[]).await;
    assert!(output.out.contains("failed: line 2: db9:3306: connection refused\n"), "{}", output.out);
    assert!(output.out.contains("1 cluster with 4 servers added"), "{}", output.out);
    assert_eq!(output.code, 1);
    assert!(output.err.ends_with("1 server not added; fix the causes and run the command again\n"));
}

#[tokio::test]
async fn a_node_without_files_stops_the_run_and_no_server_is_blamed() {
    let (fake, node) = serve(Log::new()).await;
    *fake.discovered.lock().unwrap() = Err(Failure::Exhausted("node 1 has run out of open files".into()));
    let output = discover(node, "db1\ndb8\ndb9\n", &["--parallel", "1"]).await;
    assert_eq!((output.code, output.out.as_str()), (1, ""));
    assert!(output.err.contains("node 1 has run out of open files"), "{}", output.err);
}

#[tokio::test]
async fn an_invalid_line_is_refused_before_anything_is_changed() {
    let (fake, node) = serve(Log::new()).await;
    let output = discover(node, "db1\n\ndb2:port\n", &[]).await;
    assert!(output.code == 2 && output.err.contains("line 3: "), "{}", output.err);
    assert!(fake.submitted.lock().unwrap().is_empty());
    for args in
        [&["discover"][..], &["discover", "db1", "--file", "-"], &["discover", "db1", "--parallel", "2"]]
    {
        assert_eq!(run(node, args).await.code, 2, "{args:?}");
    }
}

#[tokio::test]
async fn discover_and_check_ask_for_the_choice_until_it_is_made() {
    let (_, node) = serve(Log::new()).await;
    let asks = |output: Output| {
        output.out.contains("quorate semi-sync on orders")
            && output.out.contains("failover_without_semi_sync=true")
    };
    assert!(asks(run(node, &["discover", "db1", "--alias", "orders", "--dry-run"]).await));
    assert!(asks(discover(node, "db1 orders\n", &[]).await));
    assert!(asks(discover(node, "db1 orders\n", &["--json"]).await));
    let check = run(node, &["check", "orders"]).await;
    assert!(check.code == 5 && asks(check));

    run(node, &["policy", "set", "--cluster", "orders", "failover_without_semi_sync=true"]).await;
    assert!(!asks(run(node, &["check", "orders"]).await));
    assert!(discover(node, "db1\n", &[]).await.out.contains("failover: automatic for 1 cluster"));
    run(node, &["recoveries-enabled", "observe", "--why", "test"]).await;
    assert!(run(node, &["discover", "db1"]).await.out.contains("failover: not automatic"));
}
