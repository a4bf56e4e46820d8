//! Delivers events to a command, a webhook or a hook list.
//!
//! The events of each cluster are delivered in order. While an event waits for its retry, other clusters
//! continue. A command or a webhook gets one attempt at a time, and a hook list runs for several clusters at
//! once.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use futures::{StreamExt as _, stream::FuturesUnordered};

use super::SinkSender;
use quorate_core::{
    publish::{
        self, Notification, Recipient,
        retry::{self, PROBLEM_MS, RetryDecision},
    },
    replicated::{State, command::DeliveryStatus},
};
use quorate_model::{
    server::ClusterId,
    sinks::{EventId, OnFailure},
};
use quorate_publish::DeliveryError;

/// How long an abandoned event is reported as a problem, unless a later one of its kind is delivered.
const ABANDONED_PROBLEM_MS: u64 = 3_600_000;
/// The interval at which such problems are checked for expiry.
const EXPIRY_INTERVAL_MS: u64 = 60_000;

/// The number of clusters that a hook list runs for at the same time.
const LIST_CONCURRENCY: usize = 32;

/// The pending events of one sink.
pub(super) struct Deliveries {
    sender: SinkSender,
    /// The queue of each cluster, and under `None` that of the whole group. No queue is empty.
    queues: BTreeMap<Option<ClusterId>, Queue>,
    /// The last event that was considered for a queue.
    last_scanned: EventId,
    /// The end of the receiver's last `Retry-After`.
    paused_until_ms: u64,
    /// The abandoned events that are still reported as problems, each with the time at which it was first
    /// noticed.
    abandoned: BTreeMap<EventId, u64>,
    expire_at_ms: u64,
}

#[derive(Default)]
struct Queue {
    events: VecDeque<EventId>,
    /// The progress of the first event, once it has been attempted.
    current: Option<Delivery>,
    /// Whether the first event is being attempted.
    is_running: bool,
}

struct Delivery {
    notification: Notification,
    /// The recipients that are not done yet.
    recipients: VecDeque<Recipient>,
    /// The errors of the recipients for which delivery was abandoned.
    failures: Vec<String>,
    retry: Option<Retry>,
    /// The end of the `Retry-After` of the last attempt.
    paused_until_ms: u64,
}

/// The failed attempts of the first recipient.
#[derive(Default)]
struct Retry {
    began_ms: u64,
    attempts: u32,
    due_ms: u64,
    /// The error that is recorded as a problem.
    reported: Option<String>,
}

impl Delivery {
    fn is_superseded(&self, state: &State) -> bool {
        let is_superseded =
            |first| publish::is_superseded(state, first, self.notification.id, self.retry.is_some());
        self.recipients.front().is_some_and(is_superseded)
    }

    fn finish_recipient(&mut self) {
        self.recipients.pop_front();
        self.retry = None;
    }
}

impl Deliveries {
    pub(super) fn new(sender: SinkSender) -> Self {
        let last_scanned =
            sender.context.read(|state| state.cursors.get(&sender.name).copied().unwrap_or_default());
        Self {
            sender,
            queues: BTreeMap::new(),
            last_scanned,
            paused_until_ms: 0,
            abandoned: BTreeMap::new(),
            expire_at_ms: 0,
        }
    }

    pub(super) async fn run(mut self) {
        let context = self.sender.context.clone();
        let mut applied = context.ports.log.applied();
        let concurrency = if self.sender.sink.hooks().is_empty() { 1 } else { LIST_CONCURRENCY };
        let mut running = FuturesUnordered::new();
        loop {
            applied.mark_unchanged();
            let now_ms = context.now_ms();
            let due = context.read(|state| {
                self.enqueue(state);
                if running.len() < concurrency { self.first_due(state, now_ms) } else { None }
            });
            match due {
                Some((due_ms, cluster)) if due_ms <= now_ms => {
                    running.extend(self.begin(cluster).map(|delivery| self.sender.clone().advance(delivery)));
                }
                _ if self.expire_at_ms <= now_ms => self.expire_problems(now_ms).await,
                _ => {
                    let until_ms = due.map_or(self.expire_at_ms, |(due_ms, _)| due_ms.min(self.expire_at_ms));
                    let changed = context.within(Duration::from_millis(until_ms - now_ms), applied.changed());
                    tokio::select! {
                        biased;
                        Some(delivery) = running.next() => self.put_back(delivery),
                        changed = changed => {
                            if matches!(changed, Some(Err(_))) {
                                return;
                            }
                        }
                    }
                }
            }
        }
    }

    fn enqueue(&mut self, state: &State) {
        while let Some(entry) = state.next_event(&self.sender.sink, self.last_scanned) {
            self.last_scanned = entry.id();
            if !state.is_handled(&self.sender.name, entry.cluster.as_ref(), entry.id()) {
                self.queues.entry(entry.cluster.clone()).or_default().events.push_back(entry.id());
            }
        }
        self.last_scanned =
            state.audit.back().map_or(self.last_scanned, |last| last.id().max(self.last_scanned));
    }

    /// Returns the queue to serve next, and when it is due. Among queues that are due, it is the one with the
    /// oldest event.
    fn first_due(&self, state: &State, now_ms: u64) -> Option<(u64, Option<ClusterId>)> {
        let heads = self.queues.iter().filter(|(_, queue)| !queue.is_running).map(|(cluster, queue)| {
            let waiting = queue.current.as_ref().filter(|delivery| !delivery.is_superseded(state));
            let due_ms = waiting.and_then(|delivery| delivery.retry.as_ref()).map_or(0, |retry| retry.due_ms);
            (due_ms.max(self.paused_until_ms).max(now_ms), queue.events.front(), cluster)
        });
        heads.min().map(|(due_ms, _, cluster)| (due_ms, cluster.clone()))
    }

    /// Takes the first event of a queue for an attempt.
    fn begin(&mut self, cluster: Option<ClusterId>) -> Option<Delivery> {
        let queue = self.queues.get_mut(&cluster)?;
        let event = *queue.events.front()?;
        let new = |state: &State| {
            let entry = state.event(event)?;
            let recipients = publish::recipients(state, &self.sender.sink, entry).into();
            let next = Notification::from_entry(state, entry);
            Some(Delivery {
                notification: next,
                recipients,
                failures: Vec::new(),
                retry: None,
                paused_until_ms: 0,
            })
        };
        let delivery = queue.current.take().or_else(|| self.sender.context.read(new));
        queue.is_running = true;
        if delivery.is_none() {
            tracing::warn!(sink = self.sender.name, %event, "an event was trimmed from the audit log before it could be delivered");
            self.remove_first(&cluster);
        }
        delivery
    }

    /// Handles the end of an attempt: the event is done, or waits for its retry.
    fn put_back(&mut self, delivery: Delivery) {
        self.paused_until_ms = self.paused_until_ms.max(delivery.paused_until_ms);
        if delivery.recipients.is_empty() {
            self.remove_first(&delivery.notification.cluster);
        } else if let Some(queue) = self.queues.get_mut(&delivery.notification.cluster) {
            queue.is_running = false;
            queue.current = Some(delivery);
        }
    }

    fn remove_first(&mut self, cluster: &Option<ClusterId>) {
        let Some(queue) = self.queues.get_mut(cluster) else { return };
        queue.is_running = false;
        queue.events.pop_front();
        if queue.events.is_empty() {
            self.queues.remove(cluster);
        }
    }

    /// Clears the problems of events that were abandoned long ago. A rare event, such as a failover, may have
    /// no successor whose delivery would clear them.
    async fn expire_problems(&mut self, now_ms: u64) {
        self.expire_at_ms = now_ms + EXPIRY_INTERVAL_MS;
        let name = &self.sender.name;
        let reported: BTreeMap<EventId, Option<ClusterId>> = self.sender.context.read(|state| {
            let group_event = state.sink_progress.get(name).and_then(|progress| progress.failed_group_event);
            let failures = state.clusters_with_delivery_failures().filter_map(|cluster| {
                let event = cluster.delivery_failures.get(name)?.event;
                Some((event, (Some(event) != group_event).then(|| cluster.id.clone())))
            });
            failures.filter(|(event, cluster)| state.is_handled(name, cluster.as_ref(), *event)).collect()
        });
        self.abandoned.retain(|event, _| reported.contains_key(event));
        for (event, cluster) in reported {
            if now_ms - *self.abandoned.entry(event).or_insert(now_ms) >= ABANDONED_PROBLEM_MS {
                self.sender.record(event, cluster, DeliveryStatus::Taken).await;
            }
        }
    }
}

impl SinkSender {
    /// Delivers an event as far as possible now, and records the result if no recipient is left.
    async fn advance(self, mut delivery: Delivery) -> Delivery {
        self.deliver(&mut delivery).await;
        if delivery.recipients.is_empty() {
            let status = match delivery.failures.is_empty() {
                true => DeliveryStatus::Taken,
                false => DeliveryStatus::GivenUp { why: delivery.failures.join("; ") },
            };
            self.record(delivery.notification.id, delivery.notification.cluster.clone(), status).await;
        }
        delivery
    }

    /// Goes through the recipients in order, until all are done or one has to wait for a retry.
    async fn deliver(&self, delivery: &mut Delivery) {
        let (context, event) = (self.context.clone(), delivery.notification.id);
        while let Some(recipient) = delivery.recipients.front().cloned() {
            let to = &recipient.sink.to;
            if context.read(|state| delivery.is_superseded(state)) {
                tracing::info!(sink = self.name, %event, "a newer primary supersedes the notification of {to}");
                delivery.finish_recipient();
                continue;
            }
            let began_ms = context.now_ms();
            let Err(mut error) = self.attempt(&recipient, delivery.notification.clone()).await else {
                delivery.finish_recipient();
                continue;
            };
            if !self.sink.hooks().is_empty() {
                error.why = format!("hook `{}`: {}", to.name(), error.why);
            }
            tracing::warn!(sink = self.name, %event, why = error.why, "could not deliver an event to a sink");
            let may_retry = recipient.on_failure == OnFailure::Retry && !error.is_permanent;
            if may_retry && self.schedule_retry(delivery, &error, began_ms).await {
                return;
            }
            delivery.failures.push(error.why);
            delivery.finish_recipient();
            if recipient.on_failure == OnFailure::Stop {
                delivery.recipients.clear();
            }
        }
    }

    async fn attempt(
        &self,
        Recipient { sink, .. }: &Recipient,
        notification: Notification,
    ) -> Result<(), DeliveryError> {
        let attempt = self.transport.deliver(sink, notification);
        let timed_out = || {
            Err(format!("{} did not finish within {} ms and was cancelled", sink.to, sink.timeout_ms).into())
        };
        self.context.within(Duration::from_millis(sink.timeout_ms), attempt).await.unwrap_or_else(timed_out)
    }

    /// Schedules the next attempt and reports a persistent failure. Returns false if the time for retries is
    /// over.
    async fn schedule_retry(&self, delivery: &mut Delivery, error: &DeliveryError, began_ms: u64) -> bool {
        let (sink, now_ms) = (&self.sink, self.context.now_ms());
        let retry = delivery.retry.get_or_insert(Retry { began_ms, ..Retry::default() });
        retry.attempts += 1;
        let failing_ms = now_ms.saturating_sub(retry.began_ms);
        let requested =
            error.retry_after.unwrap_or_default().min(Duration::from_millis(sink.give_up_after_ms));
        let requested_ms = requested.as_millis() as u64;
        delivery.paused_until_ms = now_ms + requested_ms;
        let RetryDecision::Again { pause_ms, problem } =
            retry::after_failure(sink, retry.attempts, failing_ms)
        else {
            return false;
        };
        retry.due_ms = now_ms + pause_ms;
        if (problem || requested_ms >= PROBLEM_MS) && retry.reported.as_ref() != Some(&error.why) {
            retry.reported = Some(error.why.clone());
            let status = DeliveryStatus::Failing { why: error.why.clone() };
            self.record(delivery.notification.id, delivery.notification.cluster.clone(), status).await;
        }
        true
    }
}
