//! Plans moving scheduled events to a new primary.
//!
//! Replication does not carry an event's status: enabled, disabled and finished events are all replica-side
//! disabled on a replica. The status is therefore taken from the old primary. After a switchover the old
//! primary is read again, which is exact. After a failover only its last inventory is left, and that is used
//! only if no event has changed since.

use crate::{
    analysis::observation::Observation,
    replicated::recovery::StepRecord,
    replicated::{Ending, Recovery, RecoveryKind, State},
    step::StepEnd,
    structure::{Cluster, Target},
};
use quorate_model::{
    facts::ServerFacts,
    inventory::{EventStatus, FiltersAndEvents, ScheduledEvent},
    policy::ScheduledEvents,
    server::{Flavor, ServerId},
};

/// Name of the step in the record of a recovery.
pub const STEP: &str = "enable_events";

/// Returns whether a record is of that step, and has nothing to report.
pub fn found_none(record: &StepRecord) -> bool {
    record.step == STEP
        && record.result.is_some()
        && record.outcome == StepEnd::Done(Default::default()).to_string()
}

/// Interval between the inventories of a primary that has scheduled events, in seconds.
const INVENTORY_INTERVAL_S: u64 = 5;
/// How long an `ALTER EVENT` may have been running, unseen, when an inventory was taken, in seconds.
const ALTER_TAKES_S: u64 = 60;

/// The events whose status is to be set on the new primary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EventMove {
    /// The ID of the recovery that changed the primary.
    pub recovery: u64,
    /// The events as they were last seen on the old primary.
    pub events: Vec<ScheduledEvent>,
    /// The old primary of a switchover. The caller reads it and passes the result to
    /// [`Self::use_final_reading`].
    pub read_first: Option<Target>,
}

impl EventMove {
    /// Replaces the last inventory of the old primary by one that was taken after it had become read-only.
    pub fn use_final_reading(&mut self, facts: &ServerFacts) {
        let is_old_primary =
            self.read_first.as_ref().is_some_and(|old| old.identity.matches(&facts.identity));
        let inventory = facts.routine.as_ref().filter(|inventory| inventory.read_at_s.is_some());
        let Some(inventory) = inventory.filter(|_| is_old_primary && facts.read_only) else { return };
        let mut events = before_fence(facts.identity.flavor, inventory);
        for event in &mut events {
            event.read_at_s = None;
            // No fence stopped an event that was disabled before and has not been altered since.
            let was_disabled = |before: &ScheduledEvent| {
                before.is_same(event)
                    && before.status == EventStatus::Disabled
                    && before.altered_at_s == event.altered_at_s
                    && before.read_at_s > Some(before.altered_at_s)
            };
            if self.events.iter().any(was_disabled) {
                event.status = EventStatus::Disabled;
            }
        }
        self.events = events;
    }
}

/// Returns the events to move after the last change of the primary. Returns `None` once the step is recorded,
/// while a recovery runs, and if policy leaves events to operators. `observation_of` returns this node's
/// observation of a server.
pub fn to_move<'a>(
    state: &State,
    cluster: &Cluster,
    observation_of: impl Fn(&ServerId) -> Option<&'a Observation>,
) -> Option<EventMove> {
    if cluster.active_recovery.is_some()
        || state.policy_of(&cluster.id).scheduled_events == ScheduledEvents::Leave
    {
        return None;
    }
    let last = last_change(state, cluster)?;
    if last.steps.iter().any(|step| step.step == STEP) {
        return None;
    }
    let (old, new) =
        (observation_of(&last.old_primary.server), cluster.primary.as_ref().and_then(&observation_of));
    let inventory = old.and_then(|old| old.facts.as_ref()?.routine.as_ref());
    let mut events = inventory.map(|inventory| before_fence(cluster.flavor, inventory)).unwrap_or_default();
    // A primary that was replaced before its own events were enabled, as just after a drill, has not decided
    // anything about them. Their status is still the one on its predecessor.
    let earlier = state
        .recoveries_of(&cluster.id)
        .rev()
        .filter(|r| r.ending == Some(Ending::Succeeded) && r.id < last.id);
    for unmoved in earlier.take_while(|change| change.steps.iter().all(|step| step.step != STEP)) {
        let before =
            observation_of(&unmoved.old_primary.server).and_then(|old| old.facts.as_ref()?.routine.as_ref());
        for event in before.map(|inventory| before_fence(cluster.flavor, inventory)).unwrap_or_default() {
            let is_undecided = |known: &&mut ScheduledEvent| {
                known.is_same(&event) && known.status == EventStatus::Replicated
            };
            if let Some(known) = events.iter_mut().find(is_undecided) {
                *known = event;
            }
        }
    }
    // An old primary that this node never saw is assumed to be configured like the new one.
    let scheduler = old.and_then(scheduler_runs).or_else(|| scheduler_runs(new?));
    // The first event may have been created, and the scheduler started, since the last inventory.
    let sees_events =
        new.and_then(|new| new.access.as_ref()?.grants.as_ref()).is_some_and(|g| g.has("EVENT"));
    let read_first = (last.kind == RecoveryKind::Switchover).then(|| last.old_primary.clone());
    let may_have_events = inventory.is_some_and(FiltersAndEvents::may_have_events);
    (may_have_events || scheduler == Some(true) || sees_events).then_some(EventMove {
        recovery: last.id,
        events,
        read_first,
    })
}

/// Returns the events with the status that they had before a fence stopped them. Only MariaDB's fence does
/// that, and the server is read-only afterwards. In all other cases a user ran `DISABLE ON SLAVE`.
fn before_fence(flavor: Flavor, inventory: &FiltersAndEvents) -> Vec<ScheduledEvent> {
    let is_fenced = flavor == Flavor::MariaDb && inventory.writable_since_s.is_none();
    let mut events = inventory.events.clone();
    for event in events.iter_mut().filter(|event| event.status == EventStatus::StoppedHere) {
        event.status = if is_fenced { EventStatus::Running } else { EventStatus::Disabled };
    }
    events
}

/// The statuses to set on the new primary.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StatusChanges {
    /// Events to enable, as the new primary has them.
    pub enable: Vec<ScheduledEvent>,
    /// Events to disable, as the new primary has them. An event that is left replica-side disabled counts as
    /// undecided.
    pub disable: Vec<ScheduledEvent>,
    /// Whether one of the enabled events was running, so that the scheduler must be on.
    pub needs_scheduler: bool,
}

/// Decides the status of every event that is replica-side disabled on the new primary.
///
/// # Errors
/// Names the events whose status on the old primary is not known, with the reason. No event may be enabled
/// then, because events can depend on each other.
pub fn status_changes(
    on_old: &[ScheduledEvent],
    on_new: &[ScheduledEvent],
    new_scheduler_runs: bool,
) -> Result<StatusChanges, Vec<String>> {
    let (mut changes, mut unknown) = (StatusChanges::default(), Vec::new());
    let is_waiting =
        |event: &&ScheduledEvent| matches!(event.status, EventStatus::Replicated | EventStatus::StoppedHere);
    for event in on_new.iter().filter(is_waiting) {
        match last_status(on_old.iter().find(|old| old.is_same(event)), event) {
            Err(why) => unknown.push(format!("{event} ({why})")),
            Ok(EventStatus::Running) => {
                changes.enable.push(event.clone());
                changes.needs_scheduler = true;
            }
            Ok(EventStatus::SchedulerOff) if !new_scheduler_runs => changes.enable.push(event.clone()),
            Ok(EventStatus::Disabled) => changes.disable.push(event.clone()),
            // It did not run on the old primary. Whether it should run here is for an operator to decide.
            Ok(EventStatus::SchedulerOff | EventStatus::StoppedHere | EventStatus::Replicated) => {}
        }
    }
    if unknown.is_empty() { Ok(changes) } else { Err(unknown) }
}

/// Returns the status that an event had when the old primary stopped taking writes, or why that is not known.
fn last_status(old: Option<&ScheduledEvent>, new: &ScheduledEvent) -> Result<EventStatus, &'static str> {
    let old = old.ok_or("not seen on the old primary")?;
    let Some(read_at_s) = old.read_at_s else { return Ok(old.status) };
    // An older date may differ because the replica was loaded from a dump.
    let is_recent = new.altered_at_s.saturating_add(ALTER_TAKES_S) >= read_at_s;
    if new.altered_at_s >= read_at_s || is_recent && new.altered_at_s > old.altered_at_s {
        return Err("altered since the old primary was last read");
    }
    // The end of a one-time event is not written to the binlog.
    if old.status == EventStatus::Running && new.is_due {
        return Err("a one-time event that may have run since the old primary was last read");
    }
    Ok(old.status)
}

/// Returns whether a primary's events should be read again now, ahead of the regular inventory: it has
/// events, or was last read as a replica. This keeps short the time in which a change would be unknown to a
/// failover.
pub fn needs_inventory(primary: &ServerFacts) -> bool {
    let Some(inventory) = &primary.routine else { return false };
    let now_s = primary.started_at_s.zip(primary.uptime_s).map(|(started_s, up_s)| started_s + up_s);
    let age_s = now_s.zip(inventory.read_at_s).map(|(now_s, read_at_s)| now_s.abs_diff(read_at_s));
    let matters = inventory.may_have_events() || inventory.writable_since_s.is_none();
    matters && primary.writable() && age_s.is_some_and(|age_s| age_s >= INVENTORY_INTERVAL_S)
}

fn scheduler_runs(observation: &Observation) -> Option<bool> {
    observation.access.as_ref()?.setting("event_scheduler").map(|value| value == "ON")
}

/// Returns the failover or switchover that promoted the current primary.
fn last_change<'a>(state: &'a State, cluster: &Cluster) -> Option<&'a Recovery> {
    let is_previous_epoch = |r: &&Recovery| r.epoch + 1 == cluster.epoch;
    let last = state.recoveries_of(&cluster.id).rev().find(is_previous_epoch)?;
    let promoted_current =
        last.decision.as_ref().map(|decision| &decision.candidate.server) == cluster.primary.as_ref();
    (last.ending == Some(Ending::Succeeded) && promoted_current).then_some(last)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::{
        replicated::{Phase, StepRecord},
        samples,
    };
    use quorate_model::access::Access;

    /// An event that was last altered at second 900 and read at second 1000.
    fn event(name: &str, status: EventStatus) -> ScheduledEvent {
        ScheduledEvent {
            database: "app".into(),
            name: name.into(),
            status,
            altered_at_s: 900,
            read_at_s: Some(1_000),
            ..ScheduledEvent::default()
        }
    }

    fn names(events: &[ScheduledEvent]) -> Vec<&str> {
        events.iter().map(|event| event.name.as_str()).collect()
    }

    #[test]
    fn each_event_gets_the_status_that_it_had_on_the_old_primary() {
        let on_old = [
            event("live", EventStatus::Running),
            event("off", EventStatus::Disabled),
            event("undecided", EventStatus::Replicated),
            event("dropped", EventStatus::Running),
        ];
        let mut on_new =
            ["live", "off", "undecided"].map(|name| event(name, EventStatus::Replicated)).to_vec();
        on_new.push(event("created on the new primary", EventStatus::Running));
        let changes = status_changes(&on_old, &on_new, false).unwrap();
        assert_eq!((names(&changes.enable), names(&changes.disable)), (vec!["live"], vec!["off"]));
        assert!(changes.needs_scheduler);
    }

    #[test]
    fn an_event_that_no_scheduler_ran_does_not_start_running() {
        let (on_old, on_new) =
            ([event("a", EventStatus::SchedulerOff)], [event("a", EventStatus::Replicated)]);
        assert_eq!(status_changes(&on_old, &on_new, true), Ok(StatusChanges::default()));
        let changes = status_changes(&on_old, &on_new, false).unwrap();
        assert_eq!((names(&changes.enable), changes.needs_scheduler), (vec!["a"], false));
    }

    #[test]
    fn an_outdated_inventory_enables_nothing() {
        let on_old = [event("live", EventStatus::Running), event("a", EventStatus::Running)];
        let arrived = event("a", EventStatus::Replicated);
        for (changed, why) in [
            (event("new", EventStatus::Replicated), "not seen"),
            (ScheduledEvent { altered_at_s: 1_000, ..arrived.clone() }, "altered since"),
            (ScheduledEvent { altered_at_s: 999, ..arrived.clone() }, "altered since"),
            (ScheduledEvent { is_due: true, ..arrived }, "one-time"),
        ] {
            let on_new = [event("live", EventStatus::Replicated), changed];
            let unknown = status_changes(&on_old, &on_new, true).unwrap_err();
            assert!(unknown.len() == 1 && unknown[0].contains(why), "{unknown:?}");
        }
    }

    #[test]
    fn a_switchover_uses_the_old_primarys_final_events() {
        let old = samples::member(Flavor::MariaDb, 1).target();
        let events =
            vec![event("disabled late", EventStatus::Running), event("by a user", EventStatus::Disabled)];
        let mut planned = EventMove { recovery: 5, events, read_first: Some(old) };
        let events = vec![
            event("disabled late", EventStatus::Disabled),
            event("by a user", EventStatus::StoppedHere),
            event("created late", EventStatus::StoppedHere),
        ];
        let routine =
            Some(FiltersAndEvents { events, read_at_s: Some(1_000), ..FiltersAndEvents::default() });
        planned.use_final_reading(&ServerFacts {
            routine,
            read_only: true,
            ..samples::facts(Flavor::MariaDb, 1)
        });
        let on_new: Vec<_> = ["disabled late", "by a user", "created late"]
            .map(|name| ScheduledEvent { altered_at_s: 1_000, ..event(name, EventStatus::Replicated) })
            .into();
        let changes = status_changes(&planned.events, &on_new, true).unwrap();
        assert_eq!(names(&changes.enable), ["created late"]);
        assert_eq!(names(&changes.disable), ["disabled late", "by a user"]);
    }

    /// Returns a state in which server 2 has replaced server 1, on which `app.nightly` was running.
    fn state_after_failover() -> (State, Observation) {
        let mut cluster = samples::cluster(Flavor::MySql, 3);
        (cluster.primary, cluster.epoch) = (Some(samples::id(2)), 2);
        let mut recovery = Recovery {
            id: 5,
            phase: Phase::Ended,
            ending: Some(Ending::Succeeded),
            ..samples::recovery(Flavor::MySql)
        };
        recovery.decision = Some(samples::decision(2));
        let state = State {
            clusters: [(cluster.id.clone(), cluster)].into(),
            recoveries: [(5, recovery)].into(),
            ..samples::state()
        };
        (state, observation(vec![event("nightly", EventStatus::Running)], "ON"))
    }

    fn observation(events: Vec<ScheduledEvent>, scheduler: &str) -> Observation {
        let routine = Some(FiltersAndEvents { events, ..FiltersAndEvents::default() });
        let facts = ServerFacts { routine, ..samples::facts(Flavor::MySql, 1) };
        let settings = vec![("event_scheduler".to_owned(), scheduler.to_owned())];
        let access = Access { settings, ..Access::new(Flavor::MySql, facts.version.clone()) };
        Observation { facts: Some(Arc::new(facts)), access: Some(Arc::new(access)), ..Observation::default() }
    }

    fn planned_move(state: &State, old: &Observation) -> Option<EventMove> {
        let cluster = state.clusters.values().next()?;
        to_move(state, cluster, |server| (*server == samples::id(1)).then_some(old))
    }

    #[test]
    fn running_events_are_moved_once() {
        let (mut state, old) = state_after_failover();
        let found = planned_move(&state, &old).expect("it is to be moved");
        assert_eq!((found.recovery, found.events[0].to_string().as_str()), (5, "app.nightly"));
        let record = StepRecord {
            result: None,
            step: STEP.into(),
            server: "db2:3306".into(),
            node: 1,
            outcome: "done".into(),
            at_ms: 0,
            took_ms: 0,
        };
        state.recoveries.get_mut(&5).expect("the recovery").steps.push(record);
        assert_eq!(planned_move(&state, &old), None, "the step is already recorded");
    }

    /// Server 3 was the primary before server 1, which was replaced before it had enabled the events.
    #[test]
    fn events_that_never_moved_keep_the_status_from_the_primary_before() {
        let (mut state, first) = state_after_failover();
        let old_primary = samples::member(Flavor::MySql, 3).target();
        let drill = Recovery { id: 4, old_primary, ..state.recoveries[&5].clone() };
        state.recoveries.insert(4, drill);
        let second = observation(vec![event("nightly", EventStatus::Replicated)], "ON");
        let cluster = state.clusters.values().next().expect("one");
        let seen = |server: &_| Some(if *server == samples::id(3) { &first } else { &second });
        assert_eq!(to_move(&state, cluster, seen).expect("a move").events[0].status, EventStatus::Running);
    }

    /// An inventory can be a minute old, and by the next one a fence has stopped the events.
    #[test]
    fn a_move_is_planned_without_known_events_if_the_scheduler_ran() {
        let (state, _) = state_after_failover();
        assert_eq!(planned_move(&state, &observation(vec![], "ON")).expect("there may be some").events, []);
        assert_eq!(planned_move(&state, &observation(vec![], "OFF")), None);
        let cluster = state.clusters.values().next().expect("one");
        for (scheduler, moved) in [("ON", true), ("OFF", false)] {
            let new = observation(vec![], scheduler);
            let found = to_move(&state, cluster, |server| (*server == samples::id(2)).then_some(&new));
            assert_eq!(
                found.is_some(),
                moved,
                "the old primary was never observed, and the new one reports {scheduler}"
            );
        }
    }

    #[test]
    fn events_are_not_moved_against_policy_or_during_a_recovery() {
        let (state, old) = state_after_failover();
        let mut left = state.clone();
        left.policy.scheduled_events = ScheduledEvents::Leave;
        assert_eq!(planned_move(&left, &old), None);
        let mut busy = state.clone();
        busy.clusters.values_mut().for_each(|cluster| cluster.active_recovery = Some(6));
        assert_eq!(planned_move(&busy, &old), None);
        let mut moved = state;
        moved.clusters.values_mut().for_each(|cluster| cluster.epoch = 3);
        assert_eq!(planned_move(&moved, &old), None, "the primary has changed again");
    }
}
