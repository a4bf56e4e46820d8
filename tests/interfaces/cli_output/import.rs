//! How `quorate import orchestrator` applies the policy.

use std::{fs, net::SocketAddr};

use crate::{
    api_grpc::{fake::Fake, world::Log},
    cli_output::{Output, run},
};

async fn import(node: SocketAddr, config: &str) -> Output {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("orchestrator.json");
    fs::write(&file, config).unwrap();
    run(node, &["import", "orchestrator", "--config", file.to_str().unwrap()]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replaced_policy_value_is_reported() {
    let node = Fake::leading(Log::new()).serve().await;
    assert_eq!(run(node, &["policy", "set", "block_for_ms=10m"]).await.code, 0);
    let config = r#"{"RecoveryPeriodBlockSeconds": 3600}"#;
    let first = import(node, config).await;
    assert!(first.out.contains("policy block_for_ms, replacing 600000\n"), "{}", first.out);
    let second = import(node, config).await;
    assert!(second.out.contains("policy block_for_ms\n"), "{}", second.out);
}

#[tokio::test(flavor = "multi_thread")]
async fn no_cluster_is_added_if_a_policy_key_is_refused() {
    let node = Fake::leading(Log::new()).serve().await;
    let output =
        import(node, r#"{"RecoveryPeriodBlockSeconds": 9999999999, "DiscoverySeeds": ["db1:3306"]}"#).await;
    assert!(output.code == 1 && output.out.contains("the policy is incomplete"), "{}", output.out);
    assert_eq!(run(node, &["clusters", "--json"]).await.out, "[]\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_report_says_what_consul_needs_and_where_a_pattern_goes() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("orchestrator.json");
    fs::write(&file, r#"{"ConsulAddress": "127.0.0.1:8500", "DataCenterPattern": "-(dc.)"}"#).unwrap();
    let node = Fake::leading(Log::new()).serve().await;
    let output =
        run(node, &["import", "orchestrator", "--config", file.to_str().unwrap(), "--dry-run", "--json"])
            .await;
    for note in ["every node writes to its agent", "policy datacenter_pattern=-(dc.)"] {
        assert!(output.out.contains(note), "{}", output.out);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn failovers_without_semi_sync_are_allowed_only_where_orchestrator_failed_over() {
    const KEY: &str = "failover_without_semi_sync";
    for (filters, for_group, for_orders) in [
        (r#"["*"]"#, true, true),
        (r#"[".*"]"#, true, true),
        (r#"["alias~=^ord"]"#, false, true),
        (r#"["db1"]"#, false, true),
        (r#"["alias=billing"]"#, false, false),
        ("[]", false, false),
    ] {
        let node = Fake::leading(Log::new()).serve().await;
        assert_eq!(run(node, &["discover", "db1", "--alias", "orders"]).await.code, 0);
        let output = import(node, &format!(r#"{{"RecoverMasterClusterFilters": {filters}}}"#)).await;
        assert_eq!(output.code, 0, "{}", output.out);
        let group = run(node, &["policy", "get", "--changed"]).await.out.contains(KEY);
        let orders = !run(node, &["discover", "db1"]).await.out.contains(KEY);
        assert_eq!((group, orders), (for_group, for_orders), "{filters}");
    }
}
