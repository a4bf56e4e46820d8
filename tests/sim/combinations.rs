//! Fault combinations that are needed to test a promise but rarely occur by chance. They use a separate
//! random stream, so that seeds without them are unaffected. Regression seeds for which [`is_bare`] holds get
//! none.

use super::{
    fault::{Fault, NodeSelector, PlannedFault, Point, ServerSelector, When},
    fleet::Kill,
    impostor::ImpostorKind,
    regressions::is_bare,
    rng::Rng,
    scenario::{Kind, Scenario},
};

/// Percentage of storm scenarios (those that mix all kinds of fault) that get a combination.
const STORMS_PERCENT: u64 = 20;
/// Percentage of the remaining storms that get the faults of `start_is_overtaken`.
const OVERTAKEN_PERCENT: u64 = 4;
/// Percentage of `observers` scenarios that get an extra partition.
const OBSERVERS_PERCENT: u64 = 50;
/// Percentage of storms in which identities change.
const IDENTITIES_PERCENT: u64 = 12;
/// With an election timeout above this, a leader survives a partition that is long enough to make a recovery
/// start stale.
const SLOW_ELECTION_MS: u64 = 1_000;

/// Returns the fault combination to add to a scenario.
pub fn faults(seed: u64, scenario: &Scenario) -> Vec<PlannedFault> {
    let mut rng = Rng::new(seed, "together");
    let rng = &mut rng;
    if is_bare(seed) {
        return Vec::new();
    }
    if scenario.kind == Kind::Observers && rng.chance(OBSERVERS_PERCENT) {
        // A majority of the nodes loses the primary, while its replicas keep receiving from it.
        let at = rng.range(8_000, 45_000);
        return vec![planned(at, rng.range(2_000, 20_000), Fault::CutMajority(ServerSelector::Primary))];
    }
    let replicas = scenario.servers.iter().filter(|plan| plan.source == Some(0)).count();
    if scenario.kind != Kind::Storm || replicas < 2 {
        return Vec::new();
    }
    let (has_combination, at) = (rng.chance(STORMS_PERCENT), rng.range(8_000, 45_000));
    if !has_combination {
        return if rng.chance(OVERTAKEN_PERCENT) { start_is_overtaken(at, rng) } else { Vec::new() };
    }
    let acks = scenario.semi_sync.map(|acks| acks as usize);
    match (rng.range(0, if acks.is_some() { 6 } else { 4 }), acks) {
        (0, _) => received_more(at, replicas, rng),
        (1, _) => fence_lands_late(at, replicas, acks, rng),
        (2, _) => candidate_dies(at, rng),
        (4, Some(_)) => {
            vec![partition_with_acker(at, replicas, rng)]
        }
        (5, Some(acks)) => ackers_lose_their_tail(at, replicas, acks, rng),
        _ if scenario.timing.election_max_ms > SLOW_ELECTION_MS => start_comes_late(at, rng),
        _ => received_more(at, replicas, rng),
    }
}

/// Returns identity faults for some storms, at random times or just when a recovery is about to touch the
/// servers.
pub fn identities(seed: u64, scenario: &Scenario) -> Vec<PlannedFault> {
    let mut rng = Rng::new(seed, "identities");
    let rng = &mut rng;
    let is_bare_seed = is_bare(seed);
    if is_bare_seed || scenario.kind != Kind::Storm || !rng.chance(IDENTITIES_PERCENT) {
        return Vec::new();
    }
    let servers = scenario.servers.len() as u64;
    match rng.chance(40) {
        true => impostor_during_failure(servers, rng),
        false => (0..rng.range(1, 4)).map(|_| identity(servers, rng)).collect(),
    }
}

/// A rebuilt replica replicates under the old one's address for a long time, and then the primary dies.
fn impostor_during_failure(servers: u64, rng: &mut Rng) -> Vec<PlannedFault> {
    let (at, server) = (rng.range(7_000, 30_000), ServerSelector::Other(rng.range(0, servers) as usize));
    let impostor = planned(at, 40_000, Fault::Stranger(server, ImpostorKind::Restored));
    vec![impostor, kill(at + rng.range(10_500, 18_000), ServerSelector::Primary, rng.range(8_000, 20_000))]
}

fn identity(servers: u64, rng: &mut Rng) -> PlannedFault {
    let index = rng.range(0, servers) as usize;
    let kind =
        *rng.pick(&[ImpostorKind::Restored, ImpostorKind::Restored, ImpostorKind::Empty, ImpostorKind::Twin]);
    let fault = match rng.range(0, 5) {
        0 => Fault::Stranger(ServerSelector::Primary, kind),
        // The initial primary, whatever its role is by then.
        1 => Fault::Stranger(ServerSelector::Server(0), kind),
        2 => Fault::SwapServers(ServerSelector::Other(index), ServerSelector::Other(index + 1)),
        _ => Fault::Stranger(ServerSelector::Other(index), kind),
    };
    let when = match rng.range(0, 4) {
        0 => When::After(Point::Started, rng.range(0, 300)),
        1 => When::After(Point::Published, rng.range(0, 2_000)),
        _ => When::At(rng.range(7_000, 55_000)),
    };
    PlannedFault { when, for_ms: rng.range(2_000, 30_000), fault }
}

fn planned(at: u64, for_ms: u64, fault: Fault) -> PlannedFault {
    PlannedFault { when: When::At(at), for_ms, fault }
}

fn kill(at: u64, server: ServerSelector, for_ms: u64) -> PlannedFault {
    planned(at, for_ms, Fault::KillServer(server, Kill::Process))
}

/// The primary is partitioned together with one of its semi-sync replicas.
fn partition_with_acker(at: u64, replicas: usize, rng: &mut Rng) -> PlannedFault {
    let with = ServerSelector::Other(rng.range(0, replicas as u64) as usize);
    planned(at, rng.range(6_000, 20_000), Fault::Aside(ServerSelector::Primary, with))
}

/// The replica that has received the most has applied the least when the primary dies.
fn received_more(at: u64, replicas: usize, rng: &mut Rng) -> Vec<PlannedFault> {
    let one = rng.range(0, replicas as u64) as usize;
    let cut = at + rng.range(300, 1_500);
    let dead = cut + rng.range(500, 2_000);
    let others = (0..replicas).filter(|no| *no != one).map(ServerSelector::Other);
    let cuts = others.map(|other| planned(cut, 9_000, Fault::CutServers(ServerSelector::Primary, other)));
    let held = planned(at, 9_000, Fault::HoldApplier(ServerSelector::Other(one)));
    cuts.chain([held, kill(dead, ServerSelector::Primary, rng.range(8_000, 20_000))]).collect()
}

/// The primary is frozen, and no replica can be promoted because semi-sync replicas are dead or appliers are
/// blocked. The primary thaws at about the time when the recovery aborts.
fn fence_lands_late(at: u64, replicas: usize, acks: Option<usize>, rng: &mut Rng) -> Vec<PlannedFault> {
    let frozen = planned(at + 800, rng.range(2_000, 7_500), Fault::FreezeServer(ServerSelector::Primary));
    let hold = |no: usize| planned(at, 12_000, Fault::HoldApplier(ServerSelector::Other(no)));
    let held = match acks {
        None => (0..replicas).map(hold).collect::<Vec<_>>(),
        Some(acks) => (0..acks).map(|no| kill(at + 700, ServerSelector::Other(no), 12_000)).collect(),
    };
    held.into_iter().chain([frozen]).collect()
}

/// The candidate dies while it is being made writable.
fn candidate_dies(at: u64, rng: &mut Rng) -> Vec<PlannedFault> {
    let point = *rng.pick(&[Point::Step("make_writable"), Point::Step("verify_write")]);
    let dies = Fault::KillServer(ServerSelector::Other(0), Kill::Process);
    let when = When::After(point, rng.range(0, 12));
    vec![
        kill(at, ServerSelector::Primary, 20_000),
        PlannedFault { when, for_ms: rng.range(5_000, 20_000), fault: dies },
    ]
}

/// A partition delays the commit of a recovery start.
fn start_comes_late(at: u64, rng: &mut Rng) -> Vec<PlannedFault> {
    let when = When::After(Point::Proposed, 0);
    let apart = PlannedFault { when, for_ms: rng.range(1_200, 2_500), fault: Fault::Apart };
    vec![kill(at, ServerSelector::Primary, rng.range(8_000, 20_000)), apart]
}

/// The primary is back and has been probed before the recovery start that its failure caused reaches the log.
fn start_is_overtaken(at: u64, rng: &mut Rng) -> Vec<PlannedFault> {
    let held = planned(at, 5_000, Fault::HoldStarts(NodeSelector::Leader, rng.range(300, 900)));
    vec![held, kill(at + rng.range(200, 1_000), ServerSelector::Primary, rng.range(100, 600))]
}

/// The only replicas with the latest acknowledged writes have not applied them and lose them in a power
/// failure. Then the primary dies.
fn ackers_lose_their_tail(at: u64, replicas: usize, acks: usize, rng: &mut Rng) -> Vec<PlannedFault> {
    let power_loss_at = at + rng.range(4_000, 6_000);
    let (down_ms, lost_ms) = (rng.range(200, 1_000), rng.range(200, 500));
    let replica = ServerSelector::Other;
    let held = (0..acks).map(|no| planned(at, 4_000, Fault::HoldApplier(replica(no))));
    let cut = (acks..replicas)
        .map(|no| planned(at, 10_000, Fault::CutServers(ServerSelector::Primary, replica(no))));
    let lost = (0..acks)
        .map(|no| planned(power_loss_at, down_ms, Fault::KillServer(replica(no), Kill::Power { lost_ms })));
    let dead = kill(power_loss_at + rng.range(0, 60), ServerSelector::Primary, rng.range(8_000, 20_000));
    held.chain(cut).chain(lost).chain([dead]).collect()
}
