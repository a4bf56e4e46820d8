//! `quorate policy apply` and `quorate policy export`.

use std::net::SocketAddr;

use serde_json::{Value, json};

use super::{Output, fake::Fake, run, world::Log};

const FILE: &str = "silence_ms = \"2s\"\n\n[clusters.orders]\nallow_known_loss = false\n";

fn log_with_one_cluster() -> Log {
    let mut log = Log::new();
    log.apply(super::world::adopt());
    log
}

async fn apply(node: SocketAddr, content: impl AsRef<[u8]>, flags: &[&str]) -> Output {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("policy.toml");
    std::fs::write(&file, content).unwrap();
    run(node, &[&["policy", "apply", file.to_str().unwrap()][..], flags].concat()).await
}

fn json_of(output: &Output) -> Value {
    serde_json::from_str(&output.out).unwrap_or_else(|_| panic!("{}{}", output.out, output.err))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_is_applied_once_and_omitted_keys_are_reset() {
    let fake = Fake::leading(log_with_one_cluster());
    let node = fake.serve().await;
    let start = fake.log().index;
    assert_eq!(
        apply(node, FILE, &["--dry-run"]).await.out,
        "group\n  silence_ms: 1200 -> 2000\ncluster orders\n  allow_known_loss: (not set) -> false\n\
         dry run, nothing was changed; 2 keys would change\n"
    );
    assert_eq!(fake.log().index, start);

    let first = json_of(&apply(node, FILE, &["--json"]).await);
    assert_eq!(first["changed"], true);
    assert_eq!(first["version"], fake.log().state.policy_version);
    assert_eq!(
        first["changes"][1],
        json!({"cluster": "orders", "key": "allow_known_loss", "action": "add", "from": null, "to": false})
    );
    let applied = fake.log().index;
    let exported = run(node, &["policy", "export"]).await.out;
    assert!(
        exported.ends_with("silence_ms = 2000\n\n[clusters.orders]\nallow_known_loss = false\n"),
        "{exported}"
    );
    let from_windows = format!("\u{feff}{}", FILE.replace('\n', "\r\n"));
    for same in [FILE, &exported, &from_windows] {
        assert_eq!(json_of(&apply(node, same, &["--json"]).await)["changed"], false, "{same}");
    }
    assert_eq!(fake.log().index, applied);

    assert_eq!(apply(node, "# defaults", &[]).await.code, 0);
    assert_eq!(fake.log().state.policy, Default::default());
    assert!(fake.log().state.cluster_policies.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_with_one_error_changes_nothing() {
    let current = Fake::leading(log_with_one_cluster());
    for (fake, rest, cause) in [
        (&current, "[clusters.order]\nlag_s = 3", "did you mean orders?"),
        (
            &current,
            "[sinks.chat]\nto = { webhook = \"chat\" }\nevents = [\"no_such_event\"]",
            "no_such_event",
        ),
    ] {
        let output = apply(fake.serve().await, format!("{FILE}{rest}"), &[]).await;
        assert!(output.code == 1 && output.err.contains(cause), "{rest}: {}", output.err);
        assert!(fake.submitted.lock().unwrap().is_empty(), "{rest}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dry_run_of_set_and_unset_says_that_nothing_was_changed() {
    let node = Fake::leading(log_with_one_cluster()).serve().await;
    for args in [&["set", "lag_s=3"][..], &["unset", "lag_s"], &["set", "--cluster", "orders", "lag_s=3"]] {
        let output = run(node, &[&["policy"][..], args, &["--dry-run"]].concat()).await;
        assert!(
            output.out.starts_with("dry run, nothing was changed"),
            "{args:?}: {}{}",
            output.out,
            output.err
        );
    }
}
