//! Checks that no automatic recovery starts during the cooldown block left by an earlier one (P3). A block
//! lasts until it expires by log time or an operator lifts it.

use super::{
    Verdict,
    evidence::{Event, Evidence},
};

pub fn check(evidence: &Evidence) -> Verdict {
    let (Some(recoveries), Some(events)) = (&evidence.recoveries, &evidence.events) else {
        return Verdict::unread("no node returned the recoveries and events");
    };
    let is_automatic = |event: &Event| {
        let of_event = |r: &&serde_json::Value| r["id"].as_u64() == event.recovery;
        recoveries.iter().find(of_event).is_some_and(|r| r["kind"] == "failover")
    };
    let mut violations = Vec::new();
    // The evidence is about one cluster and one class of failure, so there is at most one block at a time.
    // Holds the id of the recovery that set the block, and the log time at which the block expires.
    let mut block: Option<(u64, u64)> = None;
    for event in events {
        match event.kind.as_str() {
            "recovery_started" if is_automatic(event) => {
                if let Some((blocking_recovery, until)) = block.filter(|(_, until)| event.log_ms < *until) {
                    violations.push(format!(
                        "recovery {} started {} ms before the block from recovery {blocking_recovery} expired",
                        event.recovery.unwrap_or_default(),
                        until - event.log_ms
                    ));
                }
            }
            "blocked" => {
                block = Some((event.recovery.unwrap_or_default(), event.log_ms + evidence.block_for_ms))
            }
            "unblocked" | "acknowledged" => block = None,
            _ => {}
        }
    }
    violations.extend(missing_blocks(recoveries, events));
    violations.into()
}

/// Returns a violation for each automatic recovery that succeeded without setting a block.
fn missing_blocks(recoveries: &[serde_json::Value], events: &[Event]) -> Vec<String> {
    let done = recoveries.iter().filter(|r| r["kind"] == "failover" && r["state"] == "succeeded");
    let ids = done.filter_map(|r| r["id"].as_u64());
    let blocks = |id: &u64| events.iter().any(|e| e.kind == "blocked" && e.recovery == Some(*id));
    ids.filter(|id| !blocks(id)).map(|id| format!("recovery {id} succeeded and left no block")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::evidence::samples::{A, event};
    use serde_json::json;

    /// Returns the sample failover followed by a second automatic one that starts at `at_ms`.
    fn twice(at_ms: f64, between: Option<&str>) -> Evidence {
        let mut evidence = Evidence::failover();
        let events = evidence.events.as_mut().unwrap();
        events.extend(between.map(|kind| event(20, 1300.0, kind, None, Some(10))));
        events.push(event(30, at_ms, "recovery_started", Some(A), Some(30)));
        evidence.recoveries.as_mut().unwrap().push(json!({"id": 30, "kind": "failover", "state": "running"}));
        evidence
    }

    #[test]
    fn a_recovery_during_a_block_is_a_violation() {
        let end = 1200.0 + 1_800_000.0;
        assert_eq!(check(&twice(end, None)), Verdict::default());
        assert_eq!(check(&twice(end - 1.0, None)).violations.len(), 1);
        assert_eq!(check(&twice(2000.0, Some("acknowledged"))), Verdict::default());
        assert_eq!(check(&twice(2000.0, Some("unblocked"))), Verdict::default());
    }

    #[test]
    fn an_operator_is_not_blocked() {
        let mut evidence = twice(2000.0, None);
        evidence.recoveries.as_mut().unwrap()[1]["kind"] = json!("switchover");
        assert_eq!(check(&evidence), Verdict::default());
    }

    #[test]
    fn a_successful_failover_must_set_a_block() {
        let mut evidence = Evidence::failover();
        evidence.events.as_mut().unwrap().pop();
        assert!(check(&evidence).violations[0].contains("left no block"));
    }
}
