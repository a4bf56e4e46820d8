//! Scenarios in which a server that a recovery has chosen fails while that recovery runs.

use super::{
    fault::{Fault, PlannedFault, Point, ServerSelector, When},
    fleet::Kill,
    generate::WARM_UP_MS,
    operator::Operation,
    rng::Rng,
    scenario::{Kind, Scenario},
};

/// When all faults end.
const FAULTY_UNTIL_MS: u64 = 35_000;
/// The moments at which the second fault strikes.
const POINTS: [Point; 7] = [
    Point::Decided,
    Point::Step("enable_semi_sync_source"),
    Point::Intent,
    Point::Step("promote"),
    Point::Step("make_writable"),
    Point::Step("verify_write"),
    Point::Step("verify_write"),
];

/// Replaces the faults and the requests of `base`.
pub fn scenario(seed: u64, base: Scenario) -> Scenario {
    let rng = &mut Rng::new(seed, "second faults");
    let (at, is_switchover) = (WARM_UP_MS + rng.range(2_000, 4_000), rng.chance(40));
    let fail = |server, rng: &mut Rng| match rng.chance(75) {
        true => Fault::KillServer(server, Kill::Process),
        false => Fault::FreezeServer(server),
    };
    let mut faults = Vec::new();
    if !is_switchover {
        let fault = Fault::KillServer(ServerSelector::Primary, Kill::Process);
        faults.push(PlannedFault { when: When::At(at), for_ms: rng.range(3_000, 25_000), fault });
    }
    let victim = if base.semi_sync.is_some() && rng.chance(30) {
        ServerSelector::Acker
    } else {
        ServerSelector::Candidate
    };
    // Not every recovery has every step, so there are two chances.
    for _ in 0..2 {
        let when = When::After(*rng.pick(&POINTS), rng.range(0, 12));
        faults.push(PlannedFault { when, for_ms: rng.range(1_000, 22_000), fault: fail(victim, rng) });
    }
    Scenario {
        kind: Kind::SecondFault,
        faults,
        operations: is_switchover.then_some((at, Operation::Switchover)).into_iter().collect(),
        faulty_until: FAULTY_UNTIL_MS,
        end: FAULTY_UNTIL_MS + base.end - base.faulty_until,
        ..base
    }
}
