//! Groups whose nodes run this build at the feature level of the previous release, because they are configured with `hold_upgrade`.
//! The choice has a random generator of its own, which keeps the rest of a seed unchanged.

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

/// Lets some seeds hold the upgrade.
pub fn vary(options: ScenarioOptions, seed: u64, scenario: &mut Scenario) {
    let rng = &mut Rng::new(seed, "held upgrade");
    let is_drawn = rng.chance(HELD_PERCENT) && !regressions::needs_current_level(seed);
    scenario.holds_upgrade = is_drawn || options.holds_upgrade;
    if !scenario.holds_upgrade {
        return;
    }
    if rng.chance(FINISHED_PERCENT) {
        // Most recoveries run soon after the first fault.
        let until = *rng.pick(&[WARM_UP_MS + 12_000, scenario.faulty_until]);
        scenario.operations.push((rng.range(WARM_UP_MS, until), Operation::FinishUpgrade));
    }
}
