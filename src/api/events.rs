//! The `Events` service: the audit log as a stream that can resume from a log index.
//!
//! A watcher reads from the applied state and has no queue of its own, so a slow client costs no memory. It
//! falls behind, and gets an error once events that it has not seen have been discarded.

use std::{pin::Pin, time::Duration};

use futures::{Stream, StreamExt as _};
use prost::Message as _;
use tokio::{sync::watch, time::timeout};
use tonic::{Code, Request, Response, Status};

use super::{
    convert::alias_of,
    dispatcher::{Dispatcher, or_status},
    forward::service,
    status::{bad_field, status},
};
use quorate_core::plan::proxies::ProxyFault;
use quorate_core::replicated::{AuditEntry, EventKind, State};
use quorate_core::replicated::{
    SYSTEM_USER,
    audit::EventSubject,
    problems::{EVENT_KINDS, ProblemEvent},
};
use quorate_model::{server::ClusterId, suggest::similar_names, text::sanitize_text};
use quorate_proto::v1::{self as pb, events_client::EventsClient, events_server};

/// The maximum number of events in a batch. The events of one log index are never split, so a batch can be
/// larger.
const BATCH_EVENTS: usize = 64;
/// An empty batch with the current position is sent after this long without an event.
const BOOKMARK_INTERVAL: Duration = Duration::from_secs(10);
/// The maximum number of events in one list.
const LIST_MAX: u32 = 10_000;
/// The maximum number of event kinds in a filter, and the maximum length of each.
const KINDS_MAX: usize = 64;
const KIND_MAX: usize = 64;
/// The maximum total size of the cluster names that one proxy may register.
const HOLD_NAMES_BYTES_MAX: usize = 64 << 10;
/// The most faults that a proxy reports.
const FAULTS_MAX: usize = 50;
const FAULT_TEXT_MAX: usize = 300;

pub struct Events {
    pub dispatcher: Dispatcher,
}

service!(Events: events_server::Events, EventsClient<crate::backend::LeaderChannel> {
    list_events(ListEventsRequest) -> EventBatch;
    confirm_hold(ConfirmHoldRequest) -> ConfirmHoldResponse;
}
    type WatchEventsStream = Pin<Box<dyn Stream<Item = Result<pb::EventBatch, Status>> + Send>>;

    async fn watch_events(
        &self,
        request: Request<pb::WatchEventsRequest>,
    ) -> Result<Response<Self::WatchEventsStream>, Status> {
        let input = request.into_inner();
        if input.only_new && input.from_index != 0 {
            return Err(bad_field("from_index", "must be 0 when `only_new` is set"));
        }
        let filter = self.dispatcher.read_state(|state| Filter::read(state, input.filter.as_ref()))?;
        let from = match input.only_new {
            true => self.dispatcher.backend.applied().borrow().saturating_add(1),
            false => input.from_index,
        };
        let (dispatcher, applied) = (self.dispatcher.clone(), self.dispatcher.applied.clone());
        let watcher = Watcher { dispatcher, filter, from, applied, caught_up: false, skip_empty: false, failed: false };
        let batches = futures::stream::unfold(watcher, |mut watcher| async move {
            let next = watcher.next().await?;
            Some((next, watcher))
        });
        Ok(Response::new(Box::pin(batches)))
    }

    type WatchHoldsStream = tonic::codegen::BoxStream<pb::Hold>;

    async fn watch_holds(
        &self,
        request: Request<pb::WatchHoldsRequest>,
    ) -> Result<Response<Self::WatchHoldsStream>, Status> {
        let input = request.into_inner();
        if input.encoded_len() > HOLD_NAMES_BYTES_MAX {
            return Err(bad_field("clusters", format!("at most {HOLD_NAMES_BYTES_MAX} bytes")));
        }
        let faults = input.faults.into_iter().take(FAULTS_MAX).map(|fault| ProxyFault {
            proxy: sanitize_text(&fault.proxy, FAULT_TEXT_MAX),
            cluster: fault.cluster,
            server: fault.server.parse().ok(),
            why: sanitize_text(&fault.why, FAULT_TEXT_MAX),
        });
        Ok(Response::new(self.dispatcher.backend.watch_holds(input.clusters, faults.collect()).map(Ok).boxed()))
    }
);

async fn confirm_hold(
    dispatcher: Dispatcher,
    input: pb::ConfirmHoldRequest,
) -> Result<pb::ConfirmHoldResponse, Status> {
    dispatcher.backend.confirm_hold(input.ticket);
    Ok(pb::ConfirmHoldResponse {})
}

async fn list_events(dispatcher: Dispatcher, input: pb::ListEventsRequest) -> Result<pb::EventBatch, Status> {
    if input.limit > LIST_MAX {
        return Err(bad_field("limit", format!("at most {LIST_MAX}")));
    }
    let limit = if input.limit == 0 { 1_000 } else { input.limit } as usize;
    dispatcher.read_state(|state| {
        let filter = Filter::read(state, input.filter.as_ref())?;
        let applied = *dispatcher.backend.applied().borrow();
        if !input.newest {
            return batch(state, &filter, input.from_index, applied, limit);
        }
        let (audit, problems) = since(state, input.from_index);
        let newest = merge(audit.rev(), problems.rev(), |one, other| one.id() > other.id());
        let mut events: Vec<pb::Event> =
            newest.filter(|e| filter.matches(*e)).take(limit).map(|e| e.convert(state)).collect();
        events.reverse();
        Ok(pb::EventBatch { events, next_index: applied.saturating_add(1) })
    })
}

/// An event of either history.
#[derive(Clone, Copy)]
enum Entry<'a> {
    Audit(&'a AuditEntry),
    Problem(&'a ProblemEvent),
}

impl Entry<'_> {
    /// Returns the log index, and the position among the events of that index.
    fn id(self) -> (u64, u32) {
        match self {
            Self::Audit(entry) => (entry.index, entry.part),
            Self::Problem(entry) => (entry.index, entry.part),
        }
    }

    fn convert(self, state: &State) -> pb::Event {
        match self {
            Self::Audit(entry) => event(state, entry),
            Self::Problem(entry) => pb::Event {
                index: entry.index,
                part: entry.part,
                time_unix_ms: entry.wall_ms,
                log_ms: entry.at_ms,
                kind: entry.kind().to_owned(),
                cluster: entry.cluster.0.clone(),
                alias: alias_of(state, &entry.cluster),
                server: entry.address.to_string(),
                by: SYSTEM_USER.to_owned(),
                text: sanitize_text(&entry.text(), usize::MAX),
                ..pb::Event::default()
            },
        }
    }
}

/// Returns the events of the audit log and those of the problems, from log index `from` on.
fn since(
    state: &State,
    from: u64,
) -> (impl DoubleEndedIterator<Item = Entry<'_>>, impl DoubleEndedIterator<Item = Entry<'_>>) {
    let (audit, problems) = (&state.audit, state.problem_events());
    (
        audit.range(audit.partition_point(|entry| entry.index < from)..).map(Entry::Audit),
        problems.range(problems.partition_point(|entry| entry.index < from)..).map(Entry::Problem),
    )
}

/// Merges two sequences that are sorted by `precedes`.
fn merge<'a>(
    one: impl Iterator<Item = Entry<'a>>,
    other: impl Iterator<Item = Entry<'a>>,
    precedes: fn(Entry<'a>, Entry<'a>) -> bool,
) -> impl Iterator<Item = Entry<'a>> {
    let (mut one, mut other) = (one.peekable(), other.peekable());
    std::iter::from_fn(move || {
        one.next_if(|first| other.peek().is_none_or(|second| precedes(*first, *second)))
            .or_else(|| other.next())
    })
}

/// Selects the events that a client has asked for.
struct Filter {
    cluster: Option<ClusterId>,
    kinds: Vec<String>,
}

impl Filter {
    fn read(state: &State, filter: Option<&pb::EventFilter>) -> Result<Self, Status> {
        let Some(filter) = filter else { return Ok(Self { cluster: None, kinds: vec![] }) };
        if filter.kinds.len() > KINDS_MAX || filter.kinds.iter().any(|kind| kind.len() > KIND_MAX) {
            return Err(bad_field(
                "filter.kinds",
                format!("at most {KINDS_MAX} kinds of at most {KIND_MAX} characters each"),
            ));
        }
        let is_unknown = |kind: &&String| {
            !EVENT_KINDS.contains(&kind.as_str())
                && serde_json::from_value::<EventKind>(kind.as_str().into()).is_err()
        };
        if let Some(kind) = filter.kinds.iter().find(is_unknown) {
            let near = similar_names(
                kind,
                EventKind::ALL.into_iter().map(EventKind::name).chain(EVENT_KINDS.map(String::from)),
            );
            let hint =
                if near.is_empty() { String::new() } else { format!("; did you mean {}?", near.join(", ")) };
            return Err(bad_field("filter.kinds", format!("unknown event kind {kind:?}{hint}")));
        }
        let cluster = match filter.cluster.is_empty() {
            true => None,
            false => Some(or_status(state.find_cluster(&filter.cluster))?.id.clone()),
        };
        Ok(Self { cluster, kinds: filter.kinds.clone() })
    }

    fn matches(&self, entry: Entry<'_>) -> bool {
        let (cluster, kind) = match entry {
            Entry::Audit(entry) => (entry.cluster.as_ref(), Ok(entry.kind)),
            Entry::Problem(entry) => (Some(&entry.cluster), Err(entry.kind())),
        };
        (self.cluster.is_none() || cluster == self.cluster.as_ref())
            && (self.kinds.is_empty()
                || self.kinds.contains(&kind.map_or_else(String::from, EventKind::name)))
    }
}

/// Returns the events from log index `from`, without splitting the events of one index. The caller must read
/// `applied` before the state, so that no event up to that index is missing.
fn batch(
    state: &State,
    filter: &Filter,
    from: u64,
    applied: u64,
    limit: usize,
) -> Result<pb::EventBatch, Status> {
    check_kept(state, from)?;
    // Older problems would leave a cursor that counts as compacted.
    let from = from.max(oldest_kept(state).unwrap_or(0));
    let (audit, problems) = since(state, from);
    let mut events = Vec::new();
    let mut next_index = applied.saturating_add(1).max(from);
    for entry in merge(audit, problems, |one, other| one.id() < other.id()) {
        let (index, _) = entry.id();
        if events.len() >= limit && events.last().is_some_and(|last: &pb::Event| last.index < index) {
            next_index = index;
            break;
        }
        next_index = next_index.max(index.saturating_add(1));
        if filter.matches(entry) {
            events.push(entry.convert(state));
        }
    }
    Ok(pb::EventBatch { events, next_index })
}

/// Returns the index of the oldest event in the audit log, if earlier ones may have been discarded.
fn oldest_kept(state: &State) -> Option<u64> {
    state
        .audit
        .front()
        .map(|oldest| oldest.index)
        .filter(|_| state.audit.len() as u64 >= state.policy.audit_keep)
}

/// Fails if events after the cursor may have been discarded. A cursor of 0 means the oldest event that is
/// still kept.
fn check_kept(state: &State, from: u64) -> Result<(), Status> {
    let Some(oldest) = oldest_kept(state).filter(|oldest| (1..*oldest).contains(&from)) else {
        return Ok(());
    };
    let text = format!(
        "events from index {from} have been discarded, and the oldest remaining index is {oldest}; read \
         the current state again and watch from there"
    );
    Err(status(Code::OutOfRange, "EVENTS_COMPACTED", text, vec![("oldest_index", oldest.to_string())], None))
}

/// Converts an entry. Control characters are escaped, so that an event is one line wherever it is shown.
fn event(state: &State, entry: &AuditEntry) -> pb::Event {
    pb::Event {
        index: entry.index,
        part: entry.part,
        time_unix_ms: entry.wall_ms,
        log_ms: entry.at_ms,
        kind: entry.kind.name(),
        cluster: entry.cluster.as_ref().map(|c| c.0.clone()).unwrap_or_default(),
        alias: entry.cluster.as_ref().map(|c| alias_of(state, c)).unwrap_or_default(),
        server: entry.server.clone().unwrap_or_default(),
        recovery: entry.recovery.unwrap_or_default(),
        by: sanitize_text(&entry.by, usize::MAX),
        text: sanitize_text(&entry.text, usize::MAX),
        routine: entry.subject == Some(EventSubject::HealthyVerdict),
    }
}

/// The state of one event stream. It reads the next batch from the applied state only when the client is
/// ready for it.
struct Watcher {
    dispatcher: Dispatcher,
    filter: Filter,
    /// The first log index that the client has not seen.
    from: u64,
    applied: watch::Receiver<u64>,
    /// All applied entries have been examined.
    caught_up: bool,
    /// The next batch is skipped if it has no events.
    skip_empty: bool,
    failed: bool,
}

impl Watcher {
    /// Returns the next batch. The stream ends after an error.
    async fn next(&mut self) -> Option<Result<pb::EventBatch, Status>> {
        while !self.failed {
            if self.caught_up && !self.wait().await {
                break;
            }
            let index = *self.applied.borrow_and_update();
            let next = self
                .dispatcher
                .read_state(|state| batch(state, &self.filter, self.from, index, BATCH_EVENTS));
            match next {
                Ok(batch) => {
                    self.from = batch.next_index;
                    self.caught_up = self.from > index;
                    if !batch.events.is_empty() || !std::mem::replace(&mut self.skip_empty, true) {
                        return Some(Ok(batch));
                    }
                }
                Err(status) => {
                    self.failed = true;
                    return Some(Err(status));
                }
            }
        }
        None
    }

    /// Waits for a new log entry, or until a bookmark is due. Returns `false` if the node is shutting down.
    async fn wait(&mut self) -> bool {
        match timeout(BOOKMARK_INTERVAL, self.applied.changed()).await {
            Ok(changed) => {
                self.skip_empty = true;
                changed.is_ok()
            }
            Err(_) => {
                self.skip_empty = false;
                true
            }
        }
    }
}
