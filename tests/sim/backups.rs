//! Faults in which backups hold locks on replicas during a failover or a switchover. They use a separate
//! random stream, so that seeds without backups are unaffected. Regression seeds for which [`is_bare`] holds
//! get none.

use super::{
    fault::{Fault, PlannedFault, Point, ServerSelector, When},
    fleet::{BackupLock, Kill},
    regressions::is_bare,
    rng::Rng,
    scenario::{Kind, Scenario},
};

/// Percentage of storm scenarios (those that mix all kinds of fault) that include backups.
const STORMS_PERCENT: u64 = 15;

/// Returns the backup faults to add to a scenario.
pub fn faults(seed: u64, scenario: &Scenario) -> Vec<PlannedFault> {
    let mut rng = Rng::new(seed, "backups");
    let rng = &mut rng;
    let is_bare_seed = is_bare(seed);
    if is_bare_seed || scenario.kind != Kind::Storm || !rng.chance(STORMS_PERCENT) {
        return Vec::new();
    }
    let replicas = scenario.servers.len() - 1;
    let at = rng.range(8_000, 45_000);
    // Lock one replica or all of them. If all are locked, the first to be released should be promoted.
    let locked: Vec<usize> = match rng.chance(60) {
        true => vec![rng.range(0, replicas as u64) as usize],
        false => (0..replicas).collect(),
    };
    let mut faults: Vec<PlannedFault> = locked.into_iter().map(|replica| backup(at, replica, rng)).collect();
    let dies = Fault::KillServer(ServerSelector::Primary, Kill::Process);
    let when = When::At(at + rng.range(200, 2_000));
    faults.push(PlannedFault { when, for_ms: rng.range(10_000, 25_000), fault: dies });
    faults
}

/// Plans a backup that starts either before the primary dies or after the candidate has been chosen.
fn backup(at: u64, replica: usize, rng: &mut Rng) -> PlannedFault {
    let lock = *rng.pick(&[BackupLock::Writes, BackupLock::Writes, BackupLock::Instance]);
    let when = match rng.chance(70) {
        true => When::At(at),
        false => {
            let point = *rng.pick(&[Point::Decided, Point::Step("drain"), Point::Step("make_writable")]);
            When::After(point, rng.range(0, 12))
        }
    };
    PlannedFault {
        when,
        for_ms: rng.range(500, 15_000),
        fault: Fault::Backup(ServerSelector::Other(replica), lock),
    }
}
