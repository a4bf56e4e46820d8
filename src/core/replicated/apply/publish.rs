//! How far each sink has come, and what it does not take. The cursors are committed, so that whoever leads next goes on
//! where the last leader was.

mod progress;
mod selection;

use std::collections::BTreeMap;

use super::{Context, Done, members::unknown};
use crate::{
    core::{
        refusal::Refusal,
        replicated::{
            audit::{AuditEntry, EventKind},
            command::Told,
            state::{DESIRED_STATE_LEVEL, State},
        },
    },
    model::{
        server::ClusterId,
        sinks::{EventId, Sink, Untold},
    },
};

/// Characters kept of what a sink said.
const WHY_MAX: usize = 400;

impl AuditEntry {
    /// Its name for whoever is told of it.
    pub fn id(&self) -> EventId {
        EventId { index: self.index, part: self.part }
    }
}

impl State {
    /// Whether a sink is told of this event.
    pub fn concerns(&self, sink: &Sink, entry: &AuditEntry) -> bool {
        sink.events.contains(&entry.kind.name())
            && self.of_its_clusters(sink, entry.cluster.as_ref())
            && self.matches_change(entry, &sink.kinds, sink.outcome)
            && (sink.hooks().is_empty() || sink.hooks().iter().any(|hook| self.runs_hook(hook, entry)))
    }

    /// Whether a sink is told of that cluster, or of what belongs to none.
    pub fn of_its_clusters(&self, sink: &Sink, cluster: Option<&ClusterId>) -> bool {
        self.is_among(&sink.clusters, cluster)
    }

    /// Whether a cluster is among these, by alias or id; an empty list is all, and what belongs to no cluster.
    pub fn is_among(&self, names: &[String], cluster: Option<&ClusterId>) -> bool {
        let Some(id) = cluster else { return names.is_empty() };
        let alias = self.clusters.get(id).and_then(|cluster| cluster.alias.as_ref());
        names.is_empty() || names.iter().any(|name| *name == id.0 || Some(name) == alias)
    }

    /// The first event behind `after` that a sink is told of.
    pub fn next_event(&self, sink: &Sink, after: EventId) -> Option<&AuditEntry> {
        let from = self.audit.partition_point(|entry| entry.id() <= after);
        self.audit.range(from..).find(|entry| self.concerns(sink, entry))
    }

    /// A new sink begins with what happens from now on. So does one that is told of other events than before, unless one
    /// of the old still waits.
    pub(super) fn keep_cursors(&mut self, context: &Context<'_>, before: &BTreeMap<String, Sink>) {
        let now = EventId::after(context.index);
        let sinks = self.policy.sinks.clone();
        self.cursors.retain(|name, _| sinks.contains_key(name));
        self.sink_progress.retain(|name, _| sinks.contains_key(name));
        for cluster in self.clusters.values_mut() {
            cluster.untold.retain(|name, _| sinks.contains_key(name));
        }
        for (name, sink) in &sinks {
            let waits = before.get(name).zip(self.cursors.get(name)).is_some_and(|(old, cursor)| {
                let same = (&old.events, &old.clusters, &old.kinds, old.outcome, old.hooks())
                    == (&sink.events, &sink.clusters, &sink.kinds, sink.outcome, sink.hooks());
                same || self.next_event(old, *cursor).is_some()
            });
            if !waits {
                self.cursors.insert(name.clone(), now);
            }
            if self.feature_level >= DESIRED_STATE_LEVEL && before.get(name) != Some(sink) {
                // The failures were those of the old definition.
                self.clear_failures(name, |_| true);
            }
        }
    }

    /// An event was taken, is not taken, or is given up.
    pub(super) fn record_told(
        &mut self,
        context: &mut Context<'_>,
        sink: &str,
        event: EventId,
        id: Option<&ClusterId>,
        told: &Told,
    ) -> Result<Done, Refusal> {
        if self.feature_level >= DESIRED_STATE_LEVEL {
            let definition = self.policy.sinks.get(sink).cloned().ok_or_else(|| unknown("sink", sink))?;
            self.record_delivery(context, (sink, &definition), event, id, told);
            return Ok(Done::default());
        }
        let cursor = self.cursors.get_mut(sink).ok_or_else(|| unknown("sink", sink))?;
        if event <= *cursor {
            return Ok(Done::default());
        }
        if !matches!(told, Told::Failing { .. }) {
            *cursor = event;
        }
        let mut cluster = id.and_then(|id| self.clusters.get_mut(id));
        let before = cluster.as_mut().and_then(|cluster| cluster.untold.remove(sink));
        let text = match told {
            Told::Taken => return Ok(Done::default()),
            Told::Failing { why } => {
                let why: String = why.chars().take(WHY_MAX).collect();
                let text = format!("sink `{sink}` does not take event {event}: {why}");
                if let Some(cluster) = cluster {
                    cluster.untold.insert(sink.to_owned(), Untold { event, why });
                }
                text
            }
            Told::GivenUp { why } => {
                let why: String = why.chars().take(WHY_MAX).collect();
                format!("sink `{sink}` was never told of event {event}: {why}")
            }
        };
        let again = before.is_some() && matches!(told, Told::Failing { .. });
        // A sink of alerts that fails would have one more for each that it does not take.
        let of_alert = self.audit.iter().rev().any(|e| e.id() == event && e.kind == EventKind::Alert);
        if !again && !of_alert {
            self.audit(context, EventKind::Alert, id, None, None, text);
        }
        Ok(Done::default())
    }
}

#[cfg(test)]
mod tests {
    use crate::{
        core::{
            replicated::{Change, Command, EventKind, State, command::Told},
            samples,
        },
        model::{
            policy::Policy,
            server::Flavor,
            sinks::{EventId, Sink},
        },
    };

    /// A state with one cluster, and the next free log index.
    struct Log(State, u64);

    impl Log {
        fn new() -> Self {
            let mut state = State::default();
            let cluster = samples::cluster(Flavor::MySql, 2);
            state.clusters.insert(cluster.id.clone(), cluster);
            Self(state, 1)
        }

        fn commit(&mut self, change: Change) -> u64 {
            let (by, request_id) = ("t".to_owned(), None);
            let command = Command { at_ms: 0, wall_ms: 0, node: 1, term: 1, by, request_id, change };
            self.1 += 1;
            self.0.apply(self.1, &command);
            self.1
        }

        fn note(&mut self, kind: EventKind) -> u64 {
            let cluster = self.0.clusters.keys().next().cloned();
            self.commit(Change::Note { kind, cluster, server: None, text: "it happened".into() })
        }

        fn set(&mut self, events: &[&str]) {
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

        fn tell(&mut self, index: u64, told: Told) {
            let (sink, event) = ("pager".to_owned(), EventId { index, part: 0 });
            let cluster = self.0.clusters.keys().next().cloned();
            self.commit(Change::RecordTold { sink, event, cluster, told });
        }

        fn alerts(&self) -> usize {
            self.0.audit.iter().filter(|entry| entry.kind == EventKind::Alert).count()
        }
    }

    #[test]
    fn a_sink_is_told_of_what_happens_from_its_first_day_on_and_once() {
        let mut log = Log::new();
        log.note(EventKind::Published);
        log.set(&["published"]);
        assert_eq!(log.next(), None);
        log.note(EventKind::Verdict);
        let (first, second) = (log.note(EventKind::Published), log.note(EventKind::Published));
        assert_eq!(log.next(), Some(first));
        log.tell(first, Told::Taken);
        log.tell(first, Told::Taken);
        assert_eq!(log.next(), Some(second));
        // Old verdicts are no news to one who asks for them now; what waits is told first.
        log.set(&["published", "verdict"]);
        assert_eq!(log.next(), Some(second));
        log.tell(second, Told::Taken);
        log.note(EventKind::Witness);
        log.set(&["witness"]);
        assert_eq!(log.next(), None);
    }

    #[test]
    fn what_is_not_taken_is_a_problem_of_its_cluster_until_it_is_taken_or_given_up() {
        let mut log = Log::new();
        log.set(&["published", "alert"]);
        let event = log.note(EventKind::Published);
        let untold = |log: &Log| log.0.clusters.values().next().unwrap().untold.len();
        for _ in 0..2 {
            log.tell(event, Told::Failing { why: "exit status 1".into() });
            assert_eq!((untold(&log), log.next(), log.alerts()), (1, Some(event), 1));
        }
        log.tell(event, Told::GivenUp { why: "exit status 1".into() });
        assert_eq!((untold(&log), log.alerts()), (0, 2));
        // Alerts about alerts would have no end.
        while let Some(alert) = log.next() {
            log.tell(alert, Told::Failing { why: "exit status 1".into() });
            log.tell(alert, Told::GivenUp { why: "exit status 1".into() });
        }
        assert_eq!((untold(&log), log.alerts()), (0, 2));
    }
}
