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
