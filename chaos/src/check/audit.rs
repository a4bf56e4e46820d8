//! Checks that the audit log has exactly one start for each recovery, and one end if it has ended (P4).

use super::{Verdict, evidence::Evidence};
use std::collections::BTreeSet;

pub fn check(evidence: &Evidence) -> Verdict {
    let (Some(recoveries), Some(events)) = (&evidence.recoveries, &evidence.events) else {
        return Verdict::unread("no node returned the recoveries and events");
    };
    let count =
        |kind: &str, id: u64| events.iter().filter(|e| e.kind == kind && e.recovery == Some(id)).count();
    let mut violations = Vec::new();
    let mut known = BTreeSet::new();
    for recovery in recoveries {
        let Some(id) = recovery["id"].as_u64() else { continue };
        known.insert(id);
        let running = recovery["state"] == "running";
        let (started, ended) = (count("recovery_started", id), count("recovery_ended", id));
        if started != 1 {
            violations.push(format!("recovery {id} has {started} starts in the audit"));
        }
        if ended != usize::from(!running) {
            violations.push(format!("recovery {id}, {}, has {ended} ends in the audit", recovery["state"]));
        }
    }
    let in_events: BTreeSet<u64> = events.iter().filter_map(|e| e.recovery).collect();
    violations.extend(
        in_events.difference(&known).map(|id| format!("events name recovery {id}, which is not listed")),
    );
    violations.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::evidence::{Event, samples::event};
    use serde_json::json;

    fn with(change: impl FnOnce(&mut Vec<Event>)) -> Evidence {
        let mut evidence = Evidence::failover();
        change(evidence.events.as_mut().unwrap());
        evidence
    }

    #[test]
    fn missing_or_duplicate_events_are_violations() {
        assert_eq!(check(&Evidence::failover()), Verdict::default());
        let twice = with(|e| e.push(event(20, 1400.0, "recovery_ended", None, Some(10))));
        assert_eq!(check(&twice).violations.len(), 1);
        let never = with(|e| e.retain(|e| e.kind != "recovery_ended"));
        assert_eq!(check(&never).violations.len(), 1);
        let no_start = with(|e| e.retain(|e| e.kind != "recovery_started"));
        assert_eq!(check(&no_start).violations.len(), 1);
        let unlisted = with(|e| e.push(event(20, 1400.0, "decided", None, Some(11))));
        assert_eq!(check(&unlisted).violations.len(), 1);
    }

    #[test]
    fn a_running_recovery_needs_no_end_event() {
        let mut evidence = with(|e| e.retain(|e| e.kind != "recovery_ended"));
        evidence.recoveries.as_mut().unwrap()[0]["state"] = json!("running");
        assert_eq!(check(&evidence), Verdict::default());
    }
}
