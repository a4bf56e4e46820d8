//! Tests that a dry run shows exactly the steps that the real run takes.

use super::{super::*, world::*};
use crate::{
    plan::{choose::DecisionInputs, preview},
    replicated::recovery::Ending,
};

/// Returns the steps that a dry run shows for the recovery in `world`.
fn dry_run_steps(world: &World) -> BTreeSet<String> {
    let (state, recovery) = (&world.state, world.recovery());
    let cluster = &state.clusters[&recovery.cluster];
    let request = preview::PreviewRequest {
        kind: recovery.kind,
        to: recovery.to.clone(),
        waived: recovery.waived.clone(),
        kill_writers: recovery.kill_writers,
        revoked: recovery.revoked.clone(),
        semi_sync: recovery.semi_sync.clone(),
    };
    let inputs = DecisionInputs { facts: world.facts.clone(), ..world.known.clone() };
    let decision = preview::decide(state, cluster, &request, &inputs).expect("a replica can be promoted");
    let stages = preview::stages(state, cluster, &request, &decision);
    let steps = stages.iter().flat_map(|(_, steps)| steps);
    steps.map(|step| format!("{} {}", step.action.name(), step.target.address.host)).collect()
}

#[test]
fn a_dry_run_shows_every_step_that_is_taken_and_no_other() {
    for kind in [RecoveryKind::Failover, RecoveryKind::Forced, RecoveryKind::Switchover] {
        for semi_sync in [None, Some((1, vec![id(2), id(3), id(4)]))] {
            let mut world = World::new(kind, semi_sync.clone());
            let shown = dry_run_steps(&world);
            assert!(world.run(false));
            assert_eq!(world.recovery().ending, Some(Ending::Succeeded), "{}", world.recovery().reason);
            // Log commands name no server, so they are filtered out. The trace lacks a failover's fence,
            // because each node runs its own.
            let steps = world.trace.iter().filter(|step| step.contains(' ')).cloned();
            let fence = (kind != RecoveryKind::Switchover).then(|| "fence db1".to_owned());
            let taken: BTreeSet<String> = steps.chain(fence).collect();
            assert_eq!(shown, taken, "{kind:?}, {semi_sync:?}");
        }
    }
}
