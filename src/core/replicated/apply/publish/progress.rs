//! Records deliveries. Each cluster advances on its own, and every failure is stored
//! in `Cluster::delivery_failures`, from where it is reported as a problem.

use super::{Context, ERROR_CHARS_MAX};
use crate::replicated::{AuditEntry, EventKind, State, command::DeliveryStatus};
use quorate_model::{
    server::ClusterId,
    sinks::{DeliveryFailure, Destination, EventId, Sink, SinkProgress},
};

/// Returns the key of a cluster, or of the whole group, in [`SinkProgress::ahead`].
fn key(cluster: Option<&ClusterId>) -> &str {
    cluster.map_or("", |id| &id.0)
}

impl State {
    /// Returns whether a sink is done with an event, because it was delivered, superseded or abandoned.
    pub fn is_handled(&self, sink: &str, cluster: Option<&ClusterId>, event: EventId) -> bool {
        let ahead = self.sink_progress.get(sink).and_then(|progress| progress.ahead.get(key(cluster)));
        ahead.max(self.cursors.get(sink)).is_some_and(|last| event <= *last)
    }

    pub(super) fn record_delivery(
        &mut self,
        context: &mut Context<'_>,
        (name, sink): (&str, &Sink),
        event: EventId,
        cluster: Option<&ClusterId>,
        status: &DeliveryStatus,
    ) {
        if matches!(sink.to, Destination::Store(_)) {
            return self.record_store_health(context, name, event, cluster, status);
        }
        if self.is_handled(name, cluster, event) {
            // The leader repeats `Taken` for an abandoned event, to let its problem expire.
            if *status == DeliveryStatus::Taken {
                self.clear_failures(name, |failure| failure.event == event);
            }
        } else {
            match status {
                DeliveryStatus::Taken => self.clear_resolved_failure(name, event, cluster),
                DeliveryStatus::Failing { why } | DeliveryStatus::GivenUp { why } => {
                    let is_final = matches!(status, DeliveryStatus::GivenUp { .. });
                    let failure = DeliveryFailure { event, why: why.chars().take(ERROR_CHARS_MAX).collect() };
                    self.record_failure(context, (name, sink), cluster, failure, is_final);
                }
            }
            if !matches!(status, DeliveryStatus::Failing { .. }) {
                self.advance_cursor(name, sink, event, cluster);
            }
        }
        self.sink_progress.retain(|_, progress| *progress != SinkProgress::default());
    }

    /// Sets or clears the problem of a store for one cluster. An outage raises one alert, however many
    /// clusters it affects.
    fn record_store_health(
        &mut self,
        context: &mut Context<'_>,
        name: &str,
        event: EventId,
        id: Option<&ClusterId>,
        status: &DeliveryStatus,
    ) {
        let was_failing = self
            .clusters_with_delivery_failures()
            .any(|cluster| cluster.delivery_failures.contains_key(name));
        let Some(cluster) = id.and_then(|id| self.clusters.get_mut(id)) else { return };
        let (DeliveryStatus::Failing { why } | DeliveryStatus::GivenUp { why }) = status else {
            cluster.delivery_failures.remove(name);
            return;
        };
        let why: String = why.chars().take(ERROR_CHARS_MAX).collect();
        let text = format!("sink `{name}` cannot publish the primary: {why}");
        cluster.delivery_failures.insert(name.to_owned(), DeliveryFailure { event, why });
        if !was_failing {
            self.audit(context, EventKind::Alert, id, None, None, text);
        }
    }

    /// Shows the failure on the event's cluster. An event of the whole group is shown on every cluster.
    fn record_failure(
        &mut self,
        context: &mut Context<'_>,
        (name, sink): (&str, &Sink),
        id: Option<&ClusterId>,
        failure: DeliveryFailure,
        is_final: bool,
    ) {
        let DeliveryFailure { event, why } = &failure;
        let progress = self.sink_progress.entry(name.to_owned()).or_default();
        let before = progress.failed_group_event;
        let is_repeated = match id {
            Some(id) => self.clusters.get_mut(id).is_some_and(|cluster| {
                cluster
                    .delivery_failures
                    .insert(name.to_owned(), failure.clone())
                    .is_some_and(|known| known.event == *event)
            }),
            None => {
                progress.failed_group_event = Some(*event);
                self.indexes.touch_all();
                for cluster in self.clusters.values_mut() {
                    if cluster.delivery_failures.get(name).is_none_or(|known| Some(known.event) == before) {
                        cluster.delivery_failures.insert(name.to_owned(), failure.clone());
                    }
                }
                before == Some(*event)
            }
        };
        // Two failing sinks of alerts would otherwise raise alerts about each other forever.
        let is_alert = self.event(*event).is_some_and(|entry| entry.kind == EventKind::Alert);
        if !is_alert && (is_final || !is_repeated) {
            let text = match (is_final, sink.hooks().is_empty()) {
                (false, _) => {
                    format!("delivery of event {event} to sink `{name}` failed and will be retried: {why}")
                }
                (true, true) => format!("gave up delivering event {event} to sink `{name}`: {why}"),
                (true, false) => format!("a hook of sink `{name}` failed for event {event}: {why}"),
            };
            self.audit(context, EventKind::Alert, id, None, None, text);
        }
    }

    /// Clears the failure of this event, or of an earlier event of the same kind. Another kind may run other
    /// hooks, so its success proves nothing.
    fn clear_resolved_failure(&mut self, name: &str, event: EventId, id: Option<&ClusterId>) {
        let failed = match id {
            Some(id) => self
                .clusters
                .get(id)
                .and_then(|cluster| cluster.delivery_failures.get(name))
                .map(|known| known.event),
            None => self.sink_progress.get(name).and_then(|progress| progress.failed_group_event),
        };
        let kind = |event| self.event(event).map(|entry| entry.kind);
        if let Some(failed) = failed.filter(|failed| kind(*failed).is_none() || kind(*failed) == kind(event))
        {
            self.clear_failures(name, |failure| failure.event == failed);
            if let Some(progress) = self.sink_progress.get_mut(name) {
                progress.failed_group_event.take_if(|known| *known == failed);
            }
        }
    }

    pub(super) fn clear_failures(&mut self, name: &str, is_over: impl Fn(&DeliveryFailure) -> bool) {
        let failing = self.clusters_with_delivery_failures();
        let resolved = failing.filter(|cluster| cluster.delivery_failures.get(name).is_some_and(&is_over));
        for id in resolved.map(|cluster| cluster.id.clone()).collect::<Vec<_>>() {
            self.indexes.touch(&id);
            self.clusters.entry(id).and_modify(|cluster| drop(cluster.delivery_failures.remove(name)));
        }
    }

    /// Marks the event as handled, and moves the cursor up to the oldest event that is still pending.
    fn advance_cursor(&mut self, name: &str, sink: &Sink, event: EventId, cluster: Option<&ClusterId>) {
        let mut progress = self.sink_progress.remove(name).unwrap_or_default();
        progress.ahead.insert(key(cluster).to_owned(), event);
        let is_handled = |entry: &AuditEntry| {
            progress.ahead.get(key(entry.cluster.as_ref())).is_some_and(|last| entry.id() <= *last)
        };
        let mut cursor = self.cursors.get(name).copied().unwrap_or_default();
        loop {
            match self.next_event(sink, cursor) {
                Some(entry) if is_handled(entry) => cursor = entry.id(),
                Some(_) => break,
                None => {
                    cursor = progress.ahead.values().copied().fold(cursor, EventId::max);
                    break;
                }
            }
        }
        progress.ahead.retain(|_, last| *last > cursor);
        self.cursors.insert(name.to_owned(), cursor);
        self.sink_progress.insert(name.to_owned(), progress);
    }
}
