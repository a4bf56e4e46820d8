//! Groups whose nodes run this build at an earlier feature level, because they are configured with `hold_upgrade`.
//! The choice has a random generator of its own, which keeps the rest of a seed unchanged.

use quorate_core::replicated::state::FEATURE_LEVEL;

use super::{
    generate::WARM_UP_MS,
    operator::Operation,
    regressions,
    rng::Rng,
    scenario::{Scenario, ScenarioOptions},
};

/// The share of the seeds whose group holds the upgrade.
const HELD_PERCENT: u64 = 12;
/// The share of the held groups in which an operator finishes the upgrade while faults are active.
const FINISHED_PERCENT: u64 = 30;

/// Returns the feature level of a held group: that of one of the last two releases.
pub fn held_level(seed: u64) -> u32 {
    if seed.is_multiple_of(3) { FEATURE_LEVEL - 1 } else { FEATURE_LEVEL - 2 }
}

/// Lets some seeds hold the upgrade, and takes from them the settings that such a group refuses.
pub fn vary(options: ScenarioOptions, seed: u64, scenario: &mut Scenario) {
    let rng = &mut Rng::new(seed, "held upgrade");
    let is_drawn = rng.chance(HELD_PERCENT) && !regressions::needs_current_level(seed);
    scenario.holds_upgrade = is_drawn || options.holds_upgrade;
    if !scenario.holds_upgrade {
        return;
    }
    (scenario.across_datacenters, scenario.policy.auto_reseed_after_ms) = (false, 0);
    assert!(scenario.policy.level() <= held_level(seed), "a held group would refuse this policy");
    if rng.chance(FINISHED_PERCENT) {
        // Most recoveries run soon after the first fault.
        let until = *rng.pick(&[WARM_UP_MS + 12_000, scenario.faulty_until]);
        scenario.operations.push((rng.range(WARM_UP_MS, until), Operation::FinishUpgrade));
    }
}
