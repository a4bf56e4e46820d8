//! Tests of event delivery with sinks that hang or fail, and across leader changes.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use futures::future::{self, BoxFuture, FutureExt as _};
use tokio::time::{Duration, sleep};

use super::fake_ports::{FakePorts, ME};
use crate::{
    core::{
        publish::Notification,
        replicated::{Change, EventKind},
    },
    daemon::{
        act::publisher::{SinkTransport, publish},
        base::context::NodeContext,
    },
    model::{
        policy::Policy,
        server::ClusterId,
        sinks::{EventId, Primary, Sink},
    },
    publish::DeliveryError,
};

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
    fn tell(&self, sink: &Sink, next: Notification) -> BoxFuture<'static, Result<(), String>> {
        let name = sink.to.name();
        self.0.lock().unwrap().push((name.to_owned(), next.id));
        match name {
            "hangs" => future::pending().boxed(),
            "no-policy" if next.event.kind == "policy" => {
                future::ready(Err("exit status: 1".to_owned())).boxed()
            }
            "fails" => future::ready(Err("exit status: 1".to_owned())).boxed(),
            _ => future::ready(Ok(())).boxed(),
        }
    }

    fn deliver(&self, sink: &Sink, next: Notification) -> BoxFuture<'static, Result<(), DeliveryError>> {
        let rejected = DeliveryError::from("HTTP 4xx".to_owned());
        let error = match sink.to.name() {
            "rejects" => Some(DeliveryError { is_permanent: true, ..rejected }),
            "throttles" => Some(DeliveryError { retry_after: Some(Duration::from_secs(30)), ..rejected }),
            _ => None,
        };
        self.tell(sink, next).map(|result| error.map_or(result.map_err(DeliveryError::from), Err)).boxed()
    }

    fn keep(&self, sink: &Sink, _primaries: Vec<Primary>) -> BoxFuture<'static, Result<(), String>> {
        self.0.lock().unwrap().push((sink.to.name().to_owned(), EventId::default()));
        match sink.to.name() {
            "hangs" => future::pending().boxed(),
            _ => future::ready(Err("permission denied".to_owned())).boxed(),
        }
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
    *crate::daemon::base::ports::Log::applied(fakes).borrow()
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
    let reader = &mut |state: &crate::core::replicated::State| {
        names = state.clusters.values().flat_map(|cluster| cluster.untold.keys().cloned()).collect();
    };
    crate::daemon::base::ports::Log::look(fakes, reader);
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
