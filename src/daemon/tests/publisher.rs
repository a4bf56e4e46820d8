//! Tests of event delivery with sinks that hang or fail, and across leader changes.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
};

use futures::future::{self, BoxFuture, FutureExt as _};
use tokio::time::{Duration, sleep};

use super::fake_ports::{FakePorts, ME};
use crate::{
    act::publisher::{SinkTransport, publish, store_health},
    base::context::NodeContext,
};
use quorate_core::{
    publish::Notification,
    replicated::{Change, EventKind, command::DeliveryStatus},
};
use quorate_model::{
    policy::Policy,
    server::ClusterId,
    sinks::{EventId, Primary, Sink},
};
use quorate_publish::{DeliveryError, store::Confirm};

/// Records each delivery attempt. The sink `hangs` never completes, and `fails` always returns an error.
#[derive(Default)]
struct RecordingTransport(Mutex<Vec<(String, EventId)>>);

impl RecordingTransport {
    fn attempts(&self, name: &str) -> Vec<u64> {
        let all = self.0.lock().unwrap();
        all.iter().filter(|(sink, _)| sink == name).map(|(_, event)| event.index).collect()
    }
}

impl SinkTransport for RecordingTransport {
    fn deliver(&self, sink: &Sink, next: Notification) -> BoxFuture<'static, Result<(), DeliveryError>> {
        let name = sink.to.name();
        self.0.lock().unwrap().push((name.to_owned(), next.id));
        let rejected = DeliveryError::from("HTTP 4xx".to_owned());
        let result = match name {
            "hangs" => return future::pending().boxed(),
            "no-policy" if next.event.kind == "policy" => Err("exit status: 1".to_owned().into()),
            "fails" => Err("exit status: 1".to_owned().into()),
            "rejects" => Err(DeliveryError { is_permanent: true, ..rejected }),
            "throttles" => Err(DeliveryError { retry_after: Some(Duration::from_secs(30)), ..rejected }),
            _ => Ok(()),
        };
        future::ready(result).boxed()
    }

    fn keep(&self, sink: &Sink, _: Primary, confirm: Confirm) -> BoxFuture<'_, Result<(), String>> {
        let name = sink.to.name().to_owned();
        async move {
            confirm().await?;
            self.0.lock().unwrap().push((name.clone(), EventId::default()));
            match name.as_str() {
                "hangs" => future::pending().await,
                _ => Err("permission denied".to_owned()),
            }
        }
        .boxed()
    }
}

fn policy(names: &[&str]) -> Policy {
    let sink = |name: &&str| {
        let sink = serde_json::json!({"to": {"command": name}, "give_up_after_ms": 100_000});
        ((*name).to_owned(), serde_json::from_value(sink).unwrap())
    };
    Policy { sinks: names.iter().map(sink).collect::<BTreeMap<String, Sink>>(), ..Policy::default() }
}

fn publish_event(fakes: &FakePorts) -> u64 {
    let cluster = Some(ClusterId("c".into()));
    let text = "db2 is the primary".to_owned();
    fakes.commit(Change::Note { kind: EventKind::Published, cluster, server: None, text });
    *crate::base::ports::Log::applied(fakes).borrow()
}

fn start_with_commands(names: &[&str]) -> (Arc<FakePorts>, Arc<RecordingTransport>) {
    let fakes = FakePorts::new();
    fakes.commit(Change::SetPolicy { version: 1, policy: Box::new(policy(names)) });
    let transport = Arc::new(RecordingTransport::default());
    publish(NodeContext::new(fakes.ports()), transport.clone());
    (fakes, transport)
}

fn failing_sinks(fakes: &FakePorts) -> Vec<String> {
    let mut names = Vec::new();
    let reader = &mut |state: &quorate_core::replicated::State| {
        names =
            state.clusters.values().flat_map(|cluster| cluster.delivery_failures.keys().cloned()).collect();
    };
    crate::base::ports::Log::with_state(fakes, reader);
    names
}

#[tokio::test(start_paused = true)]
async fn a_hanging_sink_delays_no_other_and_is_a_problem() {
    let (fakes, transport) = start_with_commands(&["hangs", "fails", "hears"]);
    let (first, second) = (publish_event(&fakes), publish_event(&fakes));
    sleep(Duration::from_secs(1)).await;
    assert_eq!(transport.attempts("hears"), [first, second]);
    sleep(Duration::from_secs(40)).await;
    assert_eq!(failing_sinks(&fakes), ["fails", "hangs"]);
    assert!(
        transport.attempts("fails").len() > 3
            && transport.attempts("fails").iter().all(|event| *event == first)
    );
    // After the first event is abandoned, the second is attempted.
    sleep(Duration::from_secs(100)).await;
    assert_eq!(
        (transport.attempts("fails").last(), transport.attempts("hangs").last()),
        (Some(&second), Some(&second))
    );
    assert_eq!(transport.attempts("hears"), [first, second]);
}

#[tokio::test(start_paused = true)]
async fn the_next_leader_delivers_events_whose_delivery_was_not_committed() {
    let (fakes, transport) = start_with_commands(&["hears"]);
    fakes.hold("record_told");
    let event = publish_event(&fakes);
    sleep(Duration::from_secs(1)).await;
    assert_eq!(transport.attempts("hears"), [event]);
    // The delivery was not committed, so it is repeated with the same event id.
    fakes.set_leader(2, 2);
    let meanwhile = publish_event(&fakes);
    fakes.release();
    sleep(Duration::from_secs(1)).await;
    assert_eq!(transport.attempts("hears"), [event]);
    fakes.set_leader(ME, 3);
    sleep(Duration::from_secs(1)).await;
    assert_eq!(transport.attempts("hears"), [event, event, meanwhile]);
    // Committed deliveries are not repeated.
    fakes.become_leader(4);
    sleep(Duration::from_secs(1)).await;
    assert_eq!(transport.attempts("hears"), [event, event, meanwhile]);
}

fn start_with_sink(sink: serde_json::Value) -> (Arc<FakePorts>, Arc<RecordingTransport>) {
    let fakes = FakePorts::new();
    let sinks = [("sink".to_owned(), serde_json::from_value(sink).unwrap())].into();
    fakes.commit(Change::SetPolicy { version: 1, policy: Box::new(Policy { sinks, ..Policy::default() }) });
    let transport = Arc::new(RecordingTransport::default());
    publish(NodeContext::new(fakes.ports()), transport.clone());
    (fakes, transport)
}

#[tokio::test(start_paused = true)]
async fn a_hook_list_runs_in_order_and_only_the_hook_that_failed_is_retried() {
    for (on_failure, expected) in [
        ("continue", &["first", "fails", "last"][..]),
        ("stop", &["first", "fails"]),
        ("retry", &["first", "fails", "fails", "fails", "fails"]),
    ] {
        let hooks = serde_json::json!([
            {"command": "first"},
            {"command": "other", "outcome": "failed"},
            {"command": "fails", "on_failure": on_failure, "events": ["published"]},
            {"command": "last"},
        ]);
        let (fakes, transport) = start_with_sink(serde_json::json!({"to": {"hooks": hooks}}));
        publish_event(&fakes);
        sleep(Duration::from_secs(10)).await;
        let run: Vec<String> = transport.0.lock().unwrap().iter().map(|(name, _)| name.clone()).collect();
        assert_eq!(run, expected);
        assert_eq!(failing_sinks(&fakes), ["sink"], "{on_failure}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_failing_event_of_the_group_is_a_problem_and_holds_up_no_cluster() {
    let (fakes, transport) = start_with_sink(
        serde_json::json!({"to": {"command": "no-policy"}, "events": ["policy", "published"]}),
    );
    fakes.commit(Change::Note {
        kind: EventKind::Policy,
        cluster: None,
        server: None,
        text: "changed".into(),
    });
    sleep(Duration::from_secs(10)).await;
    assert_eq!(failing_sinks(&fakes), ["sink"]);
    let published = publish_event(&fakes);
    sleep(Duration::from_secs(1)).await;
    // The next leader retries the older event, and does not repeat the newer one.
    fakes.become_leader(2);
    sleep(Duration::from_secs(1)).await;
    let attempts = transport.attempts("no-policy");
    assert_eq!(attempts.iter().filter(|event| **event == published).count(), 1, "{attempts:?}");
    assert_eq!(attempts.last(), attempts.first());
    assert_eq!(failing_sinks(&fakes), ["sink"]);
}

#[tokio::test(start_paused = true)]
async fn a_rejected_event_is_not_retried_and_is_a_problem_for_an_hour() {
    let (fakes, transport) = start_with_sink(serde_json::json!({"to": {"webhook": "rejects"}}));
    let event = publish_event(&fakes);
    sleep(Duration::from_secs(3_000)).await;
    assert_eq!((transport.attempts("rejects"), failing_sinks(&fakes).len()), (vec![event], 1));
    sleep(Duration::from_secs(1_000)).await;
    assert!(failing_sinks(&fakes).is_empty());
}

#[tokio::test(start_paused = true)]
async fn retry_after_is_honoured() {
    let (fakes, transport) = start_with_sink(serde_json::json!({"to": {"webhook": "throttles"}}));
    publish_event(&fakes);
    sleep(Duration::from_secs(29)).await;
    assert_eq!((transport.attempts("throttles").len(), failing_sinks(&fakes).len()), (1, 1));
    sleep(Duration::from_secs(2)).await;
    assert_eq!(transport.attempts("throttles").len(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_new_primary_does_not_wait_for_a_sweep_that_hangs() {
    let (fakes, transport) = start_with_sink(serde_json::json!({"to": {"store": "hangs"}}));
    sleep(Duration::from_secs(1)).await;
    publish_event(&fakes);
    sleep(Duration::from_millis(1)).await;
    assert_eq!(transport.attempts("hangs").len(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_store_that_fails_only_in_the_sweep_is_a_problem() {
    let (fakes, _) = start_with_sink(serde_json::json!({"to": {"store": "fails"}}));
    sleep(Duration::from_secs(6)).await;
    assert_eq!(failing_sinks(&fakes), ["sink"]);
}

#[tokio::test(start_paused = true)]
async fn a_hook_that_hangs_holds_up_only_its_own_cluster() {
    let (fakes, transport) = start_with_sink(serde_json::json!({"to": {"hooks": [{"command": "hangs"}]}}));
    let first = publish_event(&fakes);
    publish_event(&fakes);
    let cluster = Some(ClusterId("other".into()));
    fakes.commit(Change::Note { kind: EventKind::Published, cluster, server: None, text: String::new() });
    sleep(Duration::from_secs(1)).await;
    assert_eq!(transport.attempts("hangs"), [first, first + 2]);
}

/// A store that remembers the cluster names that were written to it.
#[derive(Default)]
struct FakeStore {
    written: Mutex<Vec<String>>,
    is_down: AtomicBool,
}

impl SinkTransport for FakeStore {
    fn deliver(&self, _: &Sink, _: Notification) -> BoxFuture<'static, Result<(), DeliveryError>> {
        panic!("a store receives no events")
    }

    fn keep(&self, _: &Sink, primary: Primary, confirm: Confirm) -> BoxFuture<'_, Result<(), String>> {
        async move {
            confirm().await?;
            if self.is_down.load(Ordering::Relaxed) {
                return Err("connection refused".to_owned());
            }
            self.written.lock().unwrap().push(primary.cluster);
            Ok(())
        }
        .boxed()
    }
}

/// Starts the publisher on a follower. The publisher first runs when the caller waits.
fn start_follower() -> (Arc<FakePorts>, Arc<FakeStore>, NodeContext) {
    let (fakes, store) = (FakePorts::new(), Arc::new(FakeStore::default()));
    fakes.set_leader(2, 2);
    let sinks = serde_json::json!({"kv": {"to": {"store": "kv"}}});
    let policy = Policy { sinks: serde_json::from_value(sinks).unwrap(), ..Policy::default() };
    fakes.commit(Change::SetPolicy { version: 1, policy: Box::new(policy) });
    let context = NodeContext::new(fakes.ports());
    publish(context.clone(), store.clone());
    (fakes, store, context)
}

fn node_problems(context: &NodeContext, cut_off: &[u64]) -> Vec<String> {
    store_health::problems(context, cut_off).into_iter().map(|problem| problem.text).collect()
}

#[tokio::test(start_paused = true)]
async fn a_follower_writes_its_store_at_once_and_commits_nothing() {
    let (fakes, store, context) = start_follower();
    sleep(Duration::from_secs(1)).await;
    let event = publish_event(&fakes);
    sleep(Duration::from_millis(1)).await;
    assert_eq!(*store.written.lock().unwrap(), ["c", "c"]);
    assert_eq!(context.ports.log.applied_now(), event);
}

#[tokio::test(start_paused = true)]
async fn a_node_without_a_quorum_writes_nothing_and_says_so() {
    let (fakes, store, context) = start_follower();
    fakes.is_cut_off.store(true, Ordering::Relaxed);
    sleep(Duration::from_secs(31)).await;
    assert!(store.written.lock().unwrap().is_empty());
    assert!(node_problems(&context, &[])[0].contains("cannot confirm the primary"));
    fakes.is_cut_off.store(false, Ordering::Relaxed);
    sleep(Duration::from_secs(5)).await;
    assert_eq!(*store.written.lock().unwrap(), ["c"]);
    assert!(node_problems(&context, &[]).is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_follower_does_not_write_what_the_log_has_already_replaced() {
    let (fakes, store, _context) = start_follower();
    let alias = Some("orders".to_owned());
    fakes.commit_after("read_barrier", Change::SetAlias { cluster: ClusterId("c".into()), alias });
    sleep(Duration::from_secs(6)).await;
    let written = store.written.lock().unwrap().clone();
    assert!(!written.is_empty() && written.iter().all(|name| name == "orders"), "{written:?}");
}

#[tokio::test(start_paused = true)]
async fn a_failing_store_is_a_problem_in_either_role_until_it_works() {
    let (fakes, store, context) = start_follower();
    store.is_down.store(true, Ordering::Relaxed);
    sleep(Duration::from_secs(6)).await;
    let expected = ["node 1 cannot publish the primary of c to its store for sink `kv`: connection refused"];
    assert_eq!(node_problems(&context, &[]), expected);
    assert!(failing_sinks(&fakes).is_empty());

    fakes.become_leader(3);
    sleep(Duration::from_secs(5)).await;
    assert_eq!(failing_sinks(&fakes), ["kv"]);
    assert!(node_problems(&context, &[]).is_empty());

    // The next leader's own store works.
    fakes.set_leader(2, 4);
    let (sink, cluster) = ("kv".to_owned(), Some(ClusterId("c".into())));
    fakes.commit(Change::RecordTold {
        sink,
        event: EventId::default(),
        cluster,
        told: DeliveryStatus::Taken,
    });
    assert!(failing_sinks(&fakes).is_empty());
    assert_eq!(node_problems(&context, &[]), expected);

    store.is_down.store(false, Ordering::Relaxed);
    sleep(Duration::from_secs(5)).await;
    assert!(node_problems(&context, &[]).is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_cut_off_is_a_problem_only_if_the_policy_has_a_store() {
    let (fakes, _, context) = start_follower();
    let problems = node_problems(&context, &[3]);
    assert!(problems.len() == 1 && problems[0].starts_with("node 3 is down or cut off"), "{problems:?}");
    fakes.commit(Change::SetPolicy { version: 2, policy: Box::new(policy(&["hook"])) });
    assert!(node_problems(&context, &[3]).is_empty());
}
