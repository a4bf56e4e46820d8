//! Tracks the delivery of events to sinks. The cursors are committed, so a new leader continues where the
//! previous one stopped. `Cluster::delivery_failures` holds a cluster's delivery failures.

mod progress;
mod selection;

use std::collections::BTreeMap;

use super::{Applied, Context, members::unknown};
use crate::{
    migrate::ApplyRule,
    refusal::Refusal,
    replicated::{
        audit::{AuditEntry, EventKind},
        command::DeliveryStatus,
        state::State,
    },
};
use quorate_model::{
    server::ClusterId,
    sinks::{DeliveryFailure, EventId, Sink},
};

/// The maximum number of characters that are kept of a sink's error message.
const ERROR_CHARS_MAX: usize = 400;

impl AuditEntry {
    /// Returns the id by which sinks know the event.
    pub fn id(&self) -> EventId {
        EventId { index: self.index, part: self.part }
    }
}

impl State {
    /// Returns whether a sink subscribes to an event.
    pub fn sink_selects(&self, sink: &Sink, entry: &AuditEntry) -> bool {
        sink.events.contains(&entry.kind.name())
            && self.sink_covers_cluster(sink, entry.cluster.as_ref())
            && self.matches_change(entry, &sink.kinds, sink.outcome)
            && (sink.hooks().is_empty() || sink.hooks().iter().any(|hook| self.runs_hook(hook, entry)))
    }

    /// Returns whether a sink subscribes to a cluster. `None` stands for events of the whole group.
    pub fn sink_covers_cluster(&self, sink: &Sink, cluster: Option<&ClusterId>) -> bool {
        self.names_match_cluster(&sink.clusters, cluster)
    }

    /// Returns whether `names` contains the cluster's alias or id. An empty list matches every cluster and
    /// the whole group.
    pub fn names_match_cluster(&self, names: &[String], cluster: Option<&ClusterId>) -> bool {
        let Some(id) = cluster else { return names.is_empty() };
        let alias = self.clusters.get(id).and_then(|cluster| cluster.alias.as_ref());
        names.is_empty() || names.iter().any(|name| *name == id.0 || Some(name) == alias)
    }

    /// Returns the first event after `after` that the sink subscribes to.
    pub fn next_event(&self, sink: &Sink, after: EventId) -> Option<&AuditEntry> {
        let from = self.audit.partition_point(|entry| entry.id() <= after);
        self.audit.range(from..).find(|entry| self.sink_selects(sink, entry))
    }

    /// Updates the cursors after a policy change. A new sink starts at the current event. So does a sink
    /// whose selection changed, unless an event of its old selection is still pending.
    pub(super) fn update_cursors(&mut self, context: &Context<'_>, before: &BTreeMap<String, Sink>) {
        let now = EventId::after(context.index);
        let sinks = self.policy.sinks.clone();
        self.cursors.retain(|name, _| sinks.contains_key(name));
        self.sink_progress.retain(|name, _| sinks.contains_key(name));
        for cluster in self.clusters.values_mut() {
            cluster.delivery_failures.retain(|name, _| sinks.contains_key(name));
        }
        for (name, sink) in &sinks {
            let keeps_cursor = before.get(name).zip(self.cursors.get(name)).is_some_and(|(old, cursor)| {
                let same = (&old.events, &old.clusters, &old.kinds, old.outcome, old.hooks())
                    == (&sink.events, &sink.clusters, &sink.kinds, sink.outcome, sink.hooks());
                same || self.next_event(old, *cursor).is_some()
            });
            if !keeps_cursor {
                self.cursors.insert(name.clone(), now);
            }
            if ApplyRule::SinkProgress.holds_at(self.feature_level) && before.get(name) != Some(sink) {
                // The failures were those of the old definition.
                self.clear_failures(name, |_| true);
            }
        }
    }

    /// Records that the delivery of an event succeeded, is failing or was abandoned.
    pub(super) fn record_delivery_status(
        &mut self,
        context: &mut Context<'_>,
        sink: &str,
        event: EventId,
        id: Option<&ClusterId>,
        status: &DeliveryStatus,
    ) -> Result<Applied, Refusal> {
        if ApplyRule::SinkProgress.holds_at(self.feature_level) {
            let definition = self.policy.sinks.get(sink).cloned().ok_or_else(|| unknown("sink", sink))?;
            self.record_delivery(context, (sink, &definition), event, id, status);
            return Ok(Applied::default());
        }
        let cursor = self.cursors.get_mut(sink).ok_or_else(|| unknown("sink", sink))?;
        if event <= *cursor {
            return Ok(Applied::default());
        }
        if !matches!(status, DeliveryStatus::Failing { .. }) {
            *cursor = event;
        }
        let mut cluster = id.and_then(|id| self.clusters.get_mut(id));
        let before = cluster.as_mut().and_then(|cluster| cluster.delivery_failures.remove(sink));
        let text = match status {
            DeliveryStatus::Taken => return Ok(Applied::default()),
            DeliveryStatus::Failing { why } => {
                let why: String = why.chars().take(ERROR_CHARS_MAX).collect();
                let text =
                    format!("delivery of event {event} to sink `{sink}` failed and will be retried: {why}");
                if let Some(cluster) = cluster {
                    cluster.delivery_failures.insert(sink.to_owned(), DeliveryFailure { event, why });
                }
                text
            }
            DeliveryStatus::GivenUp { why } => {
                let why: String = why.chars().take(ERROR_CHARS_MAX).collect();
                format!("gave up delivering event {event} to sink `{sink}`: {why}")
            }
        };
        let is_repeated = before.is_some() && matches!(status, DeliveryStatus::Failing { .. });
        // Otherwise a failing sink for alerts would raise a new alert for each alert that it fails to
        // deliver.
        let is_alert = self.event(event).is_some_and(|entry| entry.kind == EventKind::Alert);
        if !is_repeated && !is_alert {
            self.audit(context, EventKind::Alert, id, None, None, text);
        }
        Ok(Applied::default())
    }
}

#[cfg(test)]
mod tests {
    use crate::{
        replicated::{Change, Command, EventKind, State, command::DeliveryStatus},
        samples,
    };
    use quorate_model::{
        policy::Policy,
        server::Flavor,
        sinks::{EventId, Sink},
    };

    /// A state with one cluster, and the next free log index.
    struct Log(State, u64);

    impl Log {
        fn new() -> Self {
            let mut state = samples::state();
            let cluster = samples::cluster(Flavor::MySql, 2);
            state.clusters.insert(cluster.id.clone(), cluster);
            Self(state, 1)
        }

        fn commit(&mut self, change: Change) -> u64 {
            let (by, request_id) = ("t".to_owned(), None);
            let command = Command { at_ms: 0, wall_ms: 0, node: 1, term: 1, by, request_id, change };
            self.1 += 1;
            self.0.apply_entry(self.1, &command);
            self.1
        }

        fn note(&mut self, kind: EventKind) -> u64 {
            let cluster = self.0.clusters.keys().next().cloned();
            self.commit(Change::Note { kind, cluster, server: None, text: "it happened".into() })
        }

        fn subscribe_to(&mut self, events: &[&str]) {
            let sink = serde_json::json!({"to": {"command": "page"}, "events": events});
            let sinks = [("pager".to_owned(), serde_json::from_value(sink).unwrap())].into();
            let version = self.0.policy_version;
            self.commit(Change::SetPolicy {
                version,
                policy: Box::new(Policy { sinks, ..Policy::default() }),
            });
        }

        fn next(&self) -> Option<u64> {
            let sink: &Sink = &self.0.policy.sinks["pager"];
            self.0.next_event(sink, self.0.cursors["pager"]).map(|entry| entry.index)
        }

        fn record_status(&mut self, index: u64, status: DeliveryStatus) {
            let (sink, event) = ("pager".to_owned(), EventId { index, part: 0 });
            let cluster = self.0.clusters.keys().next().cloned();
            self.commit(Change::RecordTold { sink, event, cluster, told: status });
        }

        fn alerts(&self) -> usize {
            self.0.audit.iter().filter(|entry| entry.kind == EventKind::Alert).count()
        }
    }

    #[test]
    fn a_sink_receives_each_event_after_its_creation_once() {
        let mut log = Log::new();
        log.note(EventKind::Published);
        log.subscribe_to(&["published"]);
        assert_eq!(log.next(), None);
        log.note(EventKind::Verdict);
        let (first, second) = (log.note(EventKind::Published), log.note(EventKind::Published));
        assert_eq!(log.next(), Some(first));
        log.record_status(first, DeliveryStatus::Taken);
        log.record_status(first, DeliveryStatus::Taken);
        assert_eq!(log.next(), Some(second));
        // A wider selection does not deliver old verdicts, but the pending event is kept.
        log.subscribe_to(&["published", "verdict"]);
        assert_eq!(log.next(), Some(second));
        log.record_status(second, DeliveryStatus::Taken);
        log.note(EventKind::Canary);
        log.subscribe_to(&["witness"]);
        assert_eq!(log.next(), None);
    }

    #[test]
    fn below_level_8_a_failing_delivery_is_a_problem_until_it_succeeds_or_is_abandoned() {
        let mut log = Log::new();
        log.0.feature_level = samples::older_level(7);
        log.subscribe_to(&["published", "alert"]);
        let event = log.note(EventKind::Published);
        let failures = |log: &Log| log.0.clusters.values().next().unwrap().delivery_failures.len();
        for _ in 0..2 {
            log.record_status(event, DeliveryStatus::Failing { why: "exit status 1".into() });
            assert_eq!((failures(&log), log.next(), log.alerts()), (1, Some(event), 1));
        }
        log.record_status(event, DeliveryStatus::GivenUp { why: "exit status 1".into() });
        assert_eq!((failures(&log), log.alerts()), (0, 2));
        // A failed delivery of an alert must not raise another alert.
        while let Some(alert) = log.next() {
            log.record_status(alert, DeliveryStatus::Failing { why: "exit status 1".into() });
            log.record_status(alert, DeliveryStatus::GivenUp { why: "exit status 1".into() });
        }
        assert_eq!((failures(&log), log.alerts()), (0, 2));
    }
}
