//! Tests that the event stream is ordered, complete, resumable and bounded.

use std::time::Duration;

use quorate_api::Limits;
use quorate_core::replicated::{Change, EventKind};
use quorate_proto::v1::{self as pb, events_client::EventsClient};
use serde_json::json;
use tokio::time::timeout;
use tonic::Streaming;

use crate::api_grpc::{
    fake::{Fake, connect},
    metadata_value, reason,
    world::{Log, cluster_id, server},
};

/// A generous timeout for responses that should be immediate.
const TIMEOUT: Duration = Duration::from_secs(30);

async fn next(stream: &mut Streaming<pb::EventBatch>) -> pb::EventBatch {
    timeout(TIMEOUT, stream.message())
        .await
        .expect("a batch in time")
        .unwrap()
        .expect("the stream is still open")
}

/// Returns the next batch that has events.
async fn next_events(stream: &mut Streaming<pb::EventBatch>) -> pb::EventBatch {
    loop {
        let batch = next(stream).await;
        if !batch.events.is_empty() {
            return batch;
        }
    }
}

fn note(text: &str) -> Change {
    Change::Note { kind: EventKind::Alert, cluster: None, server: None, text: text.into() }
}

fn keys(events: &[pb::Event]) -> Vec<(u64, u32)> {
    events.iter().map(|e| (e.index, e.part)).collect()
}

#[tokio::test]
async fn a_watcher_gets_stored_events_and_then_new_ones() {
    let fake = Fake::leading(Log::after_failover());
    let mut events = EventsClient::new(connect(fake.serve().await).await);
    let mut stream = events.watch_events(pb::WatchEventsRequest::default()).await.unwrap().into_inner();
    let kept = next_events(&mut stream).await;
    let kinds: Vec<&str> = kept.events.iter().map(|e| e.kind.as_str()).collect();
    let wanted = [
        "discovered",
        "verdict",
        "verdict",
        "verdict",
        "recovery_started",
        "decided",
        "intent",
        "published",
        "recovery_ended",
        "blocked",
    ];
    assert_eq!(kinds, wanted);
    assert_eq!(kept.next_index, fake.log().index + 1);
    let index = fake.apply(note("hello"));
    let new = next_events(&mut stream).await;
    assert_eq!((new.events[0].index, new.events[0].text.as_str()), (index, "hello"));
}

/// Interrupts and resumes the stream at every possible position. Each event must arrive exactly once.
#[tokio::test]
async fn a_resumed_stream_has_no_gaps_or_duplicates() {
    let fake = Fake::leading(Log::after_failover());
    let channel = connect(fake.serve().await).await;
    let mut events = EventsClient::new(channel);
    let all = events.list_events(pb::ListEventsRequest::default()).await.unwrap().into_inner();
    let mut from = 0;
    let mut seen = Vec::new();
    while seen.len() < all.events.len() {
        let request = pb::ListEventsRequest { from_index: from, limit: 1, ..Default::default() };
        let batch = events.list_events(request).await.unwrap().into_inner();
        assert!(batch.next_index > from, "the cursor must advance");
        seen.extend(keys(&batch.events));
        from = batch.next_index;
        let request = pb::WatchEventsRequest { from_index: from, ..Default::default() };
        let mut stream = events.watch_events(request).await.unwrap().into_inner();
        let rest = next(&mut stream).await;
        let mut together = seen.clone();
        together.extend(keys(&rest.events));
        assert_eq!(together, keys(&all.events), "resumed at {from}");
    }
}

#[tokio::test]
async fn only_new_skips_stored_events() {
    let fake = Fake::leading(Log::after_failover());
    let mut events = EventsClient::new(connect(fake.serve().await).await);
    let request = pb::WatchEventsRequest { only_new: true, ..Default::default() };
    let mut stream = events.watch_events(request).await.unwrap().into_inner();
    assert!(next(&mut stream).await.events.is_empty(), "the first batch only reports the position");
    fake.apply(note("new"));
    assert_eq!(next_events(&mut stream).await.events[0].text, "new");
    let wrong = pb::WatchEventsRequest { only_new: true, from_index: 5, ..Default::default() };
    assert_eq!(metadata_value(&events.watch_events(wrong).await.unwrap_err(), "field"), "from_index");
}

#[tokio::test]
async fn problems_are_merged_into_the_events_and_push_out_none() {
    let mut log = Log::with_orders();
    log.state.policy.audit_keep = 100;
    let problem = |transition| {
        let change = json!({
            "cluster": cluster_id(), "server": server(2), "code": "BrokenReplica", "ago_ms": 0, "transition": transition
        });
        Change::RecordProblems { changes: vec![serde_json::from_value(change).unwrap()] }
    };
    log.apply(note("first"));
    for _ in 0..200 {
        log.apply(problem(json!({"began": {"text": "why"}})));
        log.apply(problem(json!({"ended": {"returns": 0, "is_unread": false}})));
    }
    log.apply(note("last"));
    log.apply(problem(json!({"began": {"text": "why"}})));
    assert_eq!(log.state.problem_events().len(), 100);
    let fake = Fake::leading(log);
    let mut events = EventsClient::new(connect(fake.serve().await).await);
    let all = events.list_events(pb::ListEventsRequest::default()).await.unwrap().into_inner().events;
    assert!(keys(&all).is_sorted() && all.iter().any(|event| event.text == "first"));
    let request = pb::ListEventsRequest { newest: true, limit: 3, ..Default::default() };
    let newest = events.list_events(request).await.unwrap().into_inner().events;
    assert_eq!(
        newest.iter().map(|e| e.kind.as_str()).collect::<Vec<_>>(),
        ["problem_ended", "alert", "problem_began"]
    );
    assert_eq!(newest, all[all.len() - 3..]);
}

#[tokio::test]
async fn filters_do_not_affect_the_cursor() {
    let fake = Fake::leading(Log::after_failover());
    let mut events = EventsClient::new(connect(fake.serve().await).await);
    let filter = |cluster: &str, kinds: &[&str]| {
        Some(pb::EventFilter { cluster: cluster.into(), kinds: kinds.iter().map(|k| (*k).into()).collect() })
    };
    let request =
        pb::ListEventsRequest { filter: filter("orders", &["published", "blocked"]), ..Default::default() };
    let batch = events.list_events(request).await.unwrap().into_inner();
    assert_eq!(batch.events.iter().map(|e| e.kind.as_str()).collect::<Vec<_>>(), ["published", "blocked"]);
    assert_eq!(batch.next_index, fake.log().index + 1);
    let request = pb::WatchEventsRequest { filter: filter("nosuch", &[]), ..Default::default() };
    assert_eq!(reason(&events.watch_events(request).await.unwrap_err()), "NOT_FOUND");
    let request = pb::ListEventsRequest { newest: true, limit: 2, ..Default::default() };
    let newest = events.list_events(request).await.unwrap().into_inner();
    assert_eq!(
        newest.events.iter().map(|e| e.kind.as_str()).collect::<Vec<_>>(),
        ["recovery_ended", "blocked"]
    );
}

#[tokio::test]
async fn a_cursor_before_the_oldest_stored_event_is_an_error() {
    let mut log = Log::with_orders();
    log.state.policy.audit_keep = 100;
    for n in 0..200 {
        log.apply(note(&format!("note {n}")));
    }
    let fake = Fake::leading(log);
    let mut events = EventsClient::new(connect(fake.serve().await).await);
    let request = pb::WatchEventsRequest { from_index: 12, ..Default::default() };
    let mut stream = events.watch_events(request).await.unwrap().into_inner();
    let error = stream.message().await.unwrap_err();
    assert_eq!((error.code(), reason(&error).as_str()), (tonic::Code::OutOfRange, "EVENTS_COMPACTED"));
    let oldest: u64 = metadata_value(&error, "oldest_index").parse().unwrap();
    let request = pb::ListEventsRequest { from_index: oldest, ..Default::default() };
    let kept = events.list_events(request).await.unwrap().into_inner().events;
    assert_eq!((kept.len(), kept[0].index), (100, oldest));
    let all = events.list_events(pb::ListEventsRequest::default()).await.unwrap().into_inner();
    assert_eq!(all.events.len(), 100, "index 0 returns all stored events");
}

#[tokio::test]
async fn a_closed_stream_releases_its_permit() {
    let fake = Fake::leading(Log::with_orders());
    let address = fake.serve_limited(Limits { connections: 8, streams: 8 }).await;
    let mut events = EventsClient::new(connect(address).await);
    let mut open = Vec::new();
    for _ in 0..8 {
        open.push(events.watch_events(pb::WatchEventsRequest::default()).await.unwrap().into_inner());
    }
    next(&mut open[0]).await;
    drop(open);
    // Eight new streams must fit once the old ones are closed.
    let mut again = Vec::new();
    let forgotten = async {
        while again.len() < 8 {
            match events.watch_events(pb::WatchEventsRequest::default()).await {
                Ok(stream) => again.push(stream),
                Err(_) => tokio::task::yield_now().await,
            }
        }
    };
    timeout(TIMEOUT, forgotten).await.expect("the closed streams release their permits");
}
