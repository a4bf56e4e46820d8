//! Tests when an operator may make the primary writable again.

use super::*;
use crate::replicated::{Ending, Recovery};

#[test]
fn a_primary_is_not_reopened_without_the_writes_of_a_failed_candidate() {
    let quarantined = || MemberState::Quarantined { errant: String::new(), why: String::new() };
    for (candidate_state, has_written, ending, is_planned) in [
        (MemberState::Replaced, true, Ending::Failed, false),
        (MemberState::Replaced, false, Ending::Failed, true),
        (MemberState::Replaced, true, Ending::Cancelled, true),
        (quarantined(), true, Ending::Failed, false),
        (quarantined(), false, Ending::Failed, true),
    ] {
        let (mut cluster, mut facts) = random_topology(&mut 1, 2);
        let candidate = cluster.members.get_mut(&samples::id(2)).unwrap();
        candidate.state = candidate_state;
        if has_written {
            let written = samples::set(&format!("{}:1-3", candidate.server));
            facts.get_mut(&candidate.server).unwrap().executed.merge(&written);
        }
        let recovery = Recovery {
            epoch: cluster.epoch,
            decision: Some(samples::decision(2)),
            ending: Some(ending),
            ..samples::recovery(Flavor::MySql)
        };
        let state = State { recoveries: [(0, recovery)].into(), ..samples::state() };
        let topology = ClusterTopology::new(&cluster, &facts);
        let plan = server_request::plan(&state, &topology, &samples::id(1), &ServerRequest::ReadOnly(false));
        assert_eq!(plan.is_ok(), is_planned, "{has_written} {ending:?}");
    }
}

#[test]
fn an_operator_cannot_reopen_a_primary_whose_commits_would_hang_or_go_unprotected() {
    for (is_enabled, clients, refusal) in
        [(true, 1, None), (true, 0, Some("would hang")), (false, 1, Some("not be protected"))]
    {
        let mut cluster = samples::cluster(Flavor::MySql, 2);
        cluster.durability = crate::structure::Durability::SemiSync { acks: 1, ackers: vec![samples::id(2)] };
        let [mut primary, mut acker] = [1, 2].map(|n| samples::facts(Flavor::MySql, n));
        (primary.read_only, acker.semi_sync.replica_enabled) = (true, Some(true));
        let semi_sync = &mut primary.semi_sync;
        (semi_sync.source_enabled, semi_sync.source_status) = (Some(is_enabled), Some(is_enabled));
        (semi_sync.source_timeout_ms, semi_sync.source_clients) = (Some(u64::MAX), Some(clients));
        let facts = [(samples::id(1), primary), (samples::id(2), acker)].into();
        let topology = ClusterTopology::new(&cluster, &facts);
        let plan = server_request::plan(
            &samples::state(),
            &topology,
            &samples::id(1),
            &ServerRequest::ReadOnly(false),
        );
        match refusal {
            Some(text) => assert!(plan.unwrap_err().to_string().contains(text), "{text}"),
            None => assert!(plan.is_ok(), "{plan:?}"),
        }
    }
}
