//! Tests of the failover of a primary whose commits are stalled.

use super::*;
use crate::{analysis::Code, step::FenceFindings};

fn stalled_world(fence: StepEnd) -> World {
    let mut world = World::new(RecoveryKind::Failover, None);
    let recovery = Recovery { code: Some(Code::PrimaryCannotCommit), ..world.recovery().clone() };
    (world.machine, world.fence) = (PromotionMachine::new(recovery, Policy::default(), world.now_ms), fence);
    world
}

#[test]
fn no_receiver_is_stopped_before_the_fence_has_ended() {
    let mut world = stalled_world(StepEnd::Done(StepReport::default()));
    assert!(matches!(world.feed(Event::Begin { resumed: false })[..], [Effect::FenceEverywhere { .. }]));
    world.wait(2_000);
    assert_eq!(world.trace, [""; 0]);
}

#[test]
fn a_stalled_primary_is_replaced_only_after_its_clients_were_disconnected() {
    let fence = FenceFindings { was_blocked: true, ..FenceFindings::default() };
    let cut_off = StepReport { fence, ..StepReport::default() };
    let only_worded_so = StepReport { note: "read-only was blocked".into(), ..StepReport::default() };
    for (fence, ending) in [
        (StepEnd::Done(cut_off), Ending::Succeeded),
        (StepEnd::Unknown { why: "read_only hangs".into() }, Ending::Succeeded),
        (StepEnd::Done(only_worded_so), Ending::Cancelled),
        (StepEnd::Refused { why: "no session".into() }, Ending::Cancelled),
    ] {
        for is_resumed in [false, true] {
            let mut world = stalled_world(fence.clone());
            assert!(world.run(is_resumed));
            assert_eq!(world.recovery().ending, Some(ending), "{fence}, resumed: {is_resumed}");
        }
    }
}
