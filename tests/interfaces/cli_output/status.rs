//! `quorate status`, observe mode, and host names without a port.

use serde_json::Value;

use crate::{
    api_grpc::{fake::Fake, world::Log},
    cli_output::run,
};

#[tokio::test(flavor = "multi_thread")]
async fn observe_mode_is_never_called_disabled() {
    for scope in [&[][..], &["--cluster", "orders"]] {
        let node = Fake::leading(Log::with_orders()).serve().await;
        let set = [&["recoveries-enabled", "observe", "--why", "trial"][..], scope].concat();
        for args in
            [&set[..], &["status"], &["clusters"], &["settings"], &["topology"], &["explain", "orders"]]
        {
            let output = run(node, args).await;
            assert_eq!(output.code, 0, "{args:?}: {}", output.err);
            assert!(
                output.out.contains("observe") && !output.out.contains("disabled"),
                "{args:?}: {}",
                output.out
            );
        }
        let status: Value = serde_json::from_str(&run(node, &["status", "--json"]).await.out).unwrap();
        assert_eq!(status["clusters"][0]["automatic_recovery"], "observe");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_leader_status_prints_the_local_state_and_exits_4() {
    let fake = Fake::leading(Log::with_orders());
    fake.leader.send_replace(None);
    let node = fake.serve().await;
    let output = run(node, &["status"]).await;
    assert_eq!(output.code, 4, "{}", output.err);
    for expected in ["no leader", "may be out of date", "orders"] {
        assert!(output.out.contains(expected), "{expected}: {}", output.out);
    }
    assert_eq!(run(node, &["status", "--stale"]).await.code, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_without_a_port_names_its_server() {
    let node = Fake::leading(Log::with_orders()).serve().await;
    assert_eq!(run(node, &["topology", "db4"]).await.out, run(node, &["topology", "orders"]).await.out);
    let output = run(node, &["downtime", "db4", "--for", "1h", "--why", "disk"]).await;
    assert_eq!(output.code, 0, "{}", output.err);
    assert!(run(node, &["status"]).await.out.contains("db4:3306: downtime by anna"));
    let output = run(node, &["forget", "db4"]).await;
    assert_eq!(output.code, 2, "a host name must not select its whole cluster: {}", output.out);
}
