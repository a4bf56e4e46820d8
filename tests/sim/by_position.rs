//! Clusters that replicate by binlog file and position. The choice has a random generator of its own, which keeps the
//! rest of a seed unchanged.

use super::{
    fault::{Fault, PlannedFault, Point, ServerSelector, When},
    fleet::{ByPosition, Kill},
    generate::WARM_UP_MS,
    operator::Operation,
    procedures::Procedure,
    real::Tier,
    regressions,
    rng::Rng,
    scenario::{Kind, Scenario, ScenarioOptions},
};

/// The share of the seeds whose cluster replicates by position.
const PERCENT: u64 = 15;

/// Lets some clusters replicate by position, and takes from them what needs GTIDs.
pub fn vary(options: ScenarioOptions, seed: u64, scenario: &mut Scenario) {
    let rng = &mut Rng::new(seed, "by position");
    let is_drawn = rng.chance(PERCENT)
        && options.kind.is_none()
        && !scenario.holds_upgrade
        && !regressions::needs_current_level(seed);
    if !(is_drawn || options.by_position) || options.tier != Tier::A || scenario.kind == Kind::Fleet {
        return;
    }
    let transactions_per_file = *rng.pick(&[25, 150, 10_000]);
    scenario.by_position = Some(ByPosition { gtid_mode: rng.chance(25), transactions_per_file });
    scenario.holds_upgrade = false;
    let policy = &mut scenario.policy;
    (policy.failover_by_position, policy.auto_reseed_after_ms) = (true, 0);
    policy.binlog_marks_ms = *rng.pick(&[1_000, 3_000]);
    // The model cannot copy a server together with its positions.
    scenario.faults.retain(|planned| !matches!(planned.fault, Fault::Stranger(..)));
    scenario.operations.retain(|(_, request)| {
        !matches!(request, Operation::Procedure(Procedure::Reseed(_)) | Operation::FinishUpgrade)
    });
    if scenario.kind == Kind::Storm {
        add_faults(rng, scenario);
    }
}

/// Adds what makes positions hard, around the first failure of the primary.
fn add_faults(rng: &mut Rng, scenario: &mut Scenario) {
    let Some(When::At(at)) = scenario.faults.first().map(|first| first.when) else { return };
    let replicas = scenario.servers.len() as u64 - 1;
    let replica = |rng: &mut Rng| ServerSelector::Other(rng.range(0, replicas) as usize);
    let before = |rng: &mut Rng| When::At(at.saturating_sub(rng.range(100, 2_500)).max(WARM_UP_MS - 2_000));
    let faults = [
        // A replica falls behind, and must be matched or needs a donor.
        (60, before(rng), Fault::CutServers(ServerSelector::Primary, replica(rng))),
        (25, before(rng), Fault::WriteErrant(replica(rng))),
        // The only server that can be an intermediate source dies too.
        (20, When::At(at), Fault::KillServer(ServerSelector::Server(1), Kill::Process)),
        (
            20,
            When::After(Point::Step("drain_by_position"), 5),
            Fault::KillServer(replica(rng), Kill::Process),
        ),
    ];
    for (percent, when, fault) in faults {
        let for_ms = rng.range(3_000, 12_000);
        scenario.faults.extend(rng.chance(percent).then_some(PlannedFault { when, for_ms, fault }));
    }
}
