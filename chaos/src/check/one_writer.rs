//! Checks for split brain: intervals in which two servers accepted writes, according to the clients'
//! acknowledgements and to the binlogs.
//!
//! There must be no such interval if the old primary was dead or fenced first (a kill, a switchover). If it
//! is alive but unreachable, or comes back, the overlap is only measured. In semi-sync mode even then no
//! client may receive an acknowledgement from it, although its binlog may contain transactions that are
//! waiting for one.

use super::{Verdict, evidence::Evidence};
use std::collections::BTreeSet;

/// Writes further apart than this belong to separate bursts.
pub const BURST_GAP_MS: f64 = 250.0;

/// Returns how many milliseconds two servers accepted writes at the same time; at least 1 if they did at all.
/// Each item of `moments` is a server number and the time of a write.
fn overlap_ms(moments: impl Iterator<Item = (usize, f64)>) -> f64 {
    let moments: Vec<(usize, f64)> = moments.collect();
    let servers: BTreeSet<usize> = moments.iter().map(|(server, _)| *server).collect();
    let bursts: Vec<(usize, f64, f64)> = servers.into_iter().flat_map(|s| bursts_of(&moments, s)).collect();
    let mut total = 0.0;
    for (at, (a, from_a, to_a)) in bursts.iter().enumerate() {
        for (b, from_b, to_b) in &bursts[at..] {
            let (from, to) = (from_a.max(*from_b), to_a.min(*to_b));
            if a != b && from <= to {
                total += (to - from).max(1.0);
            }
        }
    }
    total
}

/// Groups the writes of one server into bursts, each as (server, first, last).
fn bursts_of(moments: &[(usize, f64)], server: usize) -> Vec<(usize, f64, f64)> {
    let mut times: Vec<f64> = moments.iter().filter(|(s, _)| *s == server).map(|(_, at)| *at).collect();
    times.sort_by(f64::total_cmp);
    let mut bursts: Vec<(usize, f64, f64)> = Vec::new();
    for at in times {
        match bursts.last_mut() {
            Some((_, _, last)) if at - *last <= BURST_GAP_MS => *last = at,
            _ => bursts.push((server, at, at)),
        }
    }
    bursts
}

/// Returns the overlap according to the acknowledgements of single rows. The sessions of the mixed workload wait
/// for seconds, so a thawed server may acknowledge a commit that it made long before.
pub fn overlap_by_acks(evidence: &Evidence) -> f64 {
    overlap_ms(evidence.acks.iter().map(|ack| (ack.server, ack.at_ms)))
}

/// Returns the overlap according to the servers' binlogs.
pub fn overlap_by_binlogs(evidence: &Evidence) -> f64 {
    overlap_ms(evidence.commits.iter().map(|commit| (commit.server, commit.at_ms)))
}

pub fn check(evidence: &Evidence) -> Verdict {
    let mut violations = Vec::new();
    let acks = overlap_by_acks(evidence);
    if acks > 0.0 && (evidence.semi_sync || !evidence.may_overlap) {
        violations.push(format!("two servers acknowledged writes at the same time for {acks:.0} ms"));
    }
    let binlogs = overlap_by_binlogs(evidence);
    if binlogs > 0.0 && !evidence.may_overlap {
        violations.push(format!(
            "the binlogs show that two servers accepted writes at the same time for {binlogs:.0} ms"
        ));
    }
    let written: BTreeSet<(usize, i64)> = evidence.commits.iter().map(|c| (c.server, c.id)).collect();
    if written.is_empty() && !evidence.acks.is_empty() {
        return Verdict { violations, ..Verdict::unread("no binlog was read") };
    }
    let missing = evidence.acks.iter().filter(|ack| !written.contains(&(ack.server, ack.id))).count();
    if missing > 0 {
        violations.push(format!(
            "{missing} acknowledged writes are not in the binlog of the server that acknowledged them"
        ));
    }
    violations.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::evidence::{Commit, samples::write};

    /// Adds a binlog commit 1 ms before each acknowledgement.
    fn written(evidence: Evidence) -> Evidence {
        let commits = evidence.acks.iter();
        let commits = commits.map(|a| Commit { server: a.server, id: a.id, at_ms: a.at_ms - 1.0 }).collect();
        Evidence { commits, ..evidence }
    }

    /// Server 1 writes until 100 ms, server 2 from `from_ms` on.
    fn handover(from_ms: f64) -> Evidence {
        let first = (1..=10).map(|id| write(id, 1, id as f64 * 10.0));
        let second = (11..=20).map(|id| write(id, 2, from_ms + id as f64 * 10.0));
        written(Evidence { acks: first.chain(second).collect(), ..Evidence::quiet() })
    }

    #[test]
    fn consecutive_primaries_do_not_overlap() {
        assert_eq!(overlap_by_acks(&handover(0.0)), 0.0);
        assert_eq!(check(&handover(0.0)), Verdict::default());
    }

    #[test]
    fn overlap_is_detected_from_acks_and_from_binlogs() {
        let both = handover(-60.0);
        assert_eq!(overlap_by_acks(&both), 50.0);
        assert_eq!(check(&both).violations.len(), 2);
        // If the old primary came back, the overlap is only measured.
        assert_eq!(check(&Evidence { may_overlap: true, ..both.clone() }), Verdict::default());
        assert_eq!(check(&Evidence { may_overlap: true, semi_sync: true, ..both }).violations.len(), 1);
    }

    #[test]
    fn an_unacknowledged_commit_counts_as_overlap() {
        let mut evidence = handover(0.0);
        evidence.commits.push(Commit { server: 1, id: 99, at_ms: 150.0 });
        assert_eq!(overlap_by_acks(&evidence), 0.0);
        assert_eq!(check(&evidence).violations.len(), 1);
    }

    #[test]
    fn a_gap_ends_a_burst_of_writes() {
        // The old primary returns at 1000 and acknowledges until 1020, while the new one goes on.
        let old = [(1, 0.0), (1, 1000.0), (1, 1020.0)];
        let new = (0..400).map(|i| (2, 10.0 + f64::from(i) * 5.0));
        assert_eq!(overlap_ms(old.into_iter().chain(new)), 20.0);
    }

    #[test]
    fn an_ack_missing_from_the_binlog_is_a_violation() {
        let mut evidence = handover(0.0);
        evidence.commits.remove(3);
        assert!(check(&evidence).violations[0].contains("1 acknowledged writes are not in the binlog"));
    }
}
