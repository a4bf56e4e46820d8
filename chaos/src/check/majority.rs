//! Checks that the log entry of each automatic recovery holds fresh verdicts on the same failure from a
//! majority of the voters (P2).

use super::{Verdict, evidence::Evidence};
use serde_json::Value;
use std::collections::BTreeSet;

pub fn check(evidence: &Evidence) -> Verdict {
    let Some(recoveries) = &evidence.recoveries else {
        return Verdict::unread("no node returned the recoveries");
    };
    let automatic = recoveries.iter().filter(|r| r["kind"] == "failover");
    automatic.filter_map(|recovery| find_violation(recovery, evidence)).collect::<Vec<_>>().into()
}

fn find_violation(recovery: &Value, evidence: &Evidence) -> Option<String> {
    let need = evidence.voters / 2 + 1;
    let verdicts = recovery["evidence"].as_array().map(Vec::as_slice).unwrap_or_default();
    let counts = |verdict: &&Value| {
        verdict["voter"] == true
            && verdict["class"] == recovery["class"]
            && verdict["primary_epoch"] == recovery["primary_epoch"]
            && verdict["age_ms"].as_u64().is_some_and(|age| age <= evidence.fresh_for_ms)
    };
    let nodes: BTreeSet<u64> =
        verdicts.iter().filter(counts).filter_map(|verdict| verdict["node"].as_u64()).collect();
    (nodes.len() < need).then(|| {
        format!(
            "recovery {} started on fresh verdicts of nodes {nodes:?} only: {need} of {} are needed",
            recovery["id"], evidence.voters
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// Returns the sample failover with one change to its recovery record.
    fn with(change: impl FnOnce(&mut Value)) -> Evidence {
        let mut evidence = Evidence::failover();
        change(&mut evidence.recoveries.as_mut().unwrap()[0]);
        evidence
    }

    #[test]
    fn two_of_three_are_a_majority() {
        assert_eq!(check(&Evidence::failover()), Verdict::default());
        assert_eq!(check(&Evidence { voters: 5, ..Evidence::failover() }).violations.len(), 1);
    }

    #[test]
    fn verdicts_must_be_fresh_matching_and_from_distinct_voters() {
        let corruptions: [fn(&mut Value); 5] = [
            |r| r["evidence"][1]["node"] = json!(1),
            |r| r["evidence"][1]["voter"] = json!(false),
            |r| r["evidence"][1]["age_ms"] = json!(2_001),
            |r| r["evidence"][1]["class"] = json!("settings"),
            |r| r["evidence"][1]["primary_epoch"] = json!(2),
        ];
        for corrupt in corruptions {
            assert_eq!(check(&with(corrupt)).violations.len(), 1);
        }
    }

    #[test]
    fn a_forced_failover_needs_no_verdicts() {
        let forced = with(|r| (r["kind"], r["evidence"]) = (json!("forced"), json!([])));
        assert_eq!(check(&forced), Verdict::default());
    }
}
