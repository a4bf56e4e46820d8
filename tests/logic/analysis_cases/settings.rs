//! Scenario keywords for semi-sync status and for settings that make servers incompatible.
//!
//! - Primary: `acks=CONNECTED/REQUIRED waiting_commits fell_back`, and `pairs=CO_PRIMARY`.
//! - Any server: `no_log by_position gtid_off format version`.
//! - `undecided_event=SECONDS`: the server has been writable for that long and has a replicated event that is
//!   still disabled.
//! - `stopped_here=EPOCH`: this MariaDB server itself disabled that event, and the cluster is in that primary epoch.
//! - `dead_scheduler=SECONDS`: the server has been writable for that long and has no scheduler thread.

use quorate_model::{
    inventory::{EventStatus, FiltersAndEvents, ScheduledEvent},
    server::{Flavor, ServerId},
};

use crate::analysis_cases::fixture::Fixture;

/// Applies the keyword if it belongs to this module, and returns whether it did.
pub fn apply_keyword(fleet: &mut Fixture, name: &str, word: &str, value: &str) -> bool {
    match word {
        "acks" => {
            let (connected, required) = value.split_once('/').expect("acks=CONNECTED/REQUIRED");
            let semi = &mut fleet.facts(name).semi_sync;
            (semi.source_enabled, semi.source_status) = (Some(true), Some(true));
            (semi.source_clients, semi.source_wait_for) = (connected.parse().ok(), required.parse().ok());
            semi.source_waiting = Some(0);
        }
        "waiting_commits" => fleet.facts(name).semi_sync.source_waiting = value.parse().ok(),
        "fell_back" => fleet.facts(name).semi_sync.source_status = Some(false),
        "no_log" => fleet.facts(name).log_replica_updates = false,
        "by_position" => fleet.channel(name).by_gtid = false,
        "gtid_off" => fleet.facts(name).gtid_on = false,
        "format" => fleet.facts(name).binlog_format = Some(value.into()),
        "version" => fleet.facts(name).version = value.parse().expect("a version"),
        "undecided_event" => {
            let (database, status) = ("app".to_owned(), EventStatus::Replicated);
            let event = ScheduledEvent { database, name: "nightly".into(), status, ..Default::default() };
            fleet.facts(name).routine = Some(FiltersAndEvents {
                events: vec![event],
                writable_since_s: Some(0),
                read_at_s: value.parse().ok(),
                ..FiltersAndEvents::default()
            });
        }
        "stopped_here" => {
            (fleet.cluster.flavor, fleet.cluster.epoch) = (Flavor::MariaDb, value.parse().expect("an epoch"));
            let inventory = fleet.facts(name).routine.as_mut().expect("it has an event");
            inventory.events[0].status = EventStatus::StoppedHere;
        }
        "dead_scheduler" => {
            let inventory = fleet.facts(name).routine.get_or_insert_default();
            (inventory.writable_since_s, inventory.read_at_s) = (Some(0), value.parse().ok());
            inventory.has_dead_scheduler = true;
        }
        "pairs" => {
            let member = fleet.cluster.members.get_mut(&ServerId(name.into())).expect("added");
            member.source = Some(ServerId(value.into()));
        }
        _ => return false,
    }
    true
}
