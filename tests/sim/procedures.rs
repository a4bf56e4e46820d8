//! The drains, returns, drills, reseeds and deliberate states that operators request while faults are active. The
//! operator only commits the start, as the API does. The product's own loop does the rest.

use quorate_core::{
    plan::{
        arrange::{
            ServerRequest,
            change_request::{self, ChangeRequest, ClusterReading},
        },
        drill,
        reseed::{self, ReseedRequest},
    },
    refusal::Refusal,
    replicated::{
        Change,
        drain::{DrainGoal, StartDrain},
        drill::{DrillChange, DrillStart},
    },
    structure::{Cluster, Member, MemberState},
};
use quorate_daemon::{actors::Actors, lead::procedure::reseed::readings};
use quorate_model::server::{ClusterId, Flavor};

use super::{
    fault::{Fault, NodeSelector, PlannedFault, ServerSelector, When},
    generate::WARM_UP_MS,
    operator::Operation,
    regressions::is_known,
    rng::Rng,
    scenario::{Kind, Scenario},
};

/// A request. Servers are given by their index among the cluster's members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Procedure {
    Drain(usize),
    Return(usize),
    Drill(usize),
    /// Reseeds a quarantined member if there is one.
    Reseed(usize),
    /// `quorate replica stop` or `start`.
    Replicate(usize, bool),
}

/// Adds requests to four storms in ten. Whatever an operator takes out of service is returned after the faults.
pub fn add(seed: u64, scenario: &mut Scenario) {
    let rng = &mut Rng::new(seed, "procedures");
    if is_known(seed) || scenario.kind != Kind::Storm || !rng.chance(40) {
        return;
    }
    for _ in 0..rng.range(1, 4) {
        let server = rng.range(0, scenario.servers.len() as u64) as usize;
        // Half of them come before the first fault.
        let at =
            if rng.chance(50) { rng.range(4_000, WARM_UP_MS + 2_000) } else { rng.range(WARM_UP_MS, 50_000) };
        let (at, request, undo) = match rng.range(0, 6) {
            0 | 1 => (at, Procedure::Drain(server), Some(Procedure::Return(server))),
            2 => (at, Procedure::Drill(server), None),
            3 | 4 if scenario.flavor == Flavor::MySql => {
                (rng.range(20_000, 60_000), Procedure::Reseed(server), None)
            }
            _ => (at, Procedure::Replicate(server, false), Some(Procedure::Replicate(server, true))),
        };
        scenario.operations.push((at, Operation::Procedure(request)));
        for after_ms in [8_000, 22_000] {
            scenario
                .operations
                .extend(undo.map(|undo| (scenario.faulty_until + after_ms, Operation::Procedure(undo))));
        }
        if rng.chance(30) {
            let (when, fault) = (When::At(at + rng.range(0, 400)), Fault::KillNode(NodeSelector::Leader));
            scenario.faults.push(PlannedFault { when, for_ms: rng.range(500, 8_000), fault });
        }
    }
}

/// Makes one in ten MySQL storms end with the reseed of a server that has an errant transaction. A reseed at a random
/// moment rarely has anything to save.
pub fn add_errant_reseed(seed: u64, scenario: &mut Scenario) {
    if seed % 10 != 4 || is_known(seed) || scenario.kind != Kind::Storm || scenario.flavor != Flavor::MySql {
        return;
    }
    let server = scenario.servers.len() - 1;
    let (when, fault) =
        (When::At(scenario.faulty_until - 2_000), Fault::WriteErrant(ServerSelector::Server(server)));
    scenario.faults.push(PlannedFault { when, for_ms: 100, fault });
    scenario
        .operations
        .push((scenario.faulty_until + 6_000, Operation::Procedure(Procedure::Reseed(server))));
}

/// Lets half of the MySQL storms with semi-sync heal themselves. In some, an operator later writes on the first
/// primary.
pub fn add_automatic_reseeds(seed: u64, scenario: &mut Scenario) {
    let rng = &mut Rng::new(seed, "automatic reseeds");
    let is_fit =
        scenario.kind == Kind::Storm && scenario.flavor == Flavor::MySql && scenario.semi_sync.is_some();
    if is_known(seed) || !is_fit || !rng.chance(50) {
        return;
    }
    scenario.policy.auto_reseed_after_ms = *rng.pick(&[1, 3_000, 15_000]);
    if scenario.policy.auto_reseed_after_ms > 3_000 {
        let (when, fault) =
            (When::At(scenario.faulty_until - 200), Fault::WriteErrant(ServerSelector::Server(0)));
        scenario.faults.push(PlannedFault { when, for_ms: 100, fault });
    }
}

/// Returns the command that starts the procedure, or `None` if there is nothing to do.
pub async fn plan(actors: &Actors, id: &ClusterId, procedure: Procedure) -> Result<Option<Change>, Refusal> {
    let node = &actors.context;
    let cluster = node.read(|state| state.find_cluster(&id.0).cloned())?;
    let members: Vec<&Member> = cluster.members.values().collect();
    let member = |at: usize| members[at % members.len()];
    let drain = |goal, at| {
        let targets = vec![(id.clone(), vec![member(at).server.clone()])];
        Change::StartDrain(Box::new(StartDrain { goal, targets, denied: [].into(), successors: [].into() }))
    };
    Ok(Some(match procedure {
        Procedure::Drain(at) => {
            drain(DrainGoal::Drain { for_ms: 90_000, why: "patching".into(), waived: vec![] }, at)
        }
        Procedure::Return(at) => drain(DrainGoal::Return, at),
        Procedure::Drill(at) => start_drill(actors, &cluster, member(at)).await?,
        Procedure::Reseed(at) => {
            let quarantined =
                members.iter().find(|member| matches!(member.state, MemberState::Quarantined { .. }));
            start_reseed(actors, &cluster, quarantined.unwrap_or(&member(at))).await?
        }
        Procedure::Replicate(at, on) => {
            let mut reading = node.read(|state| ClusterReading::begin_now(state, id))?;
            reading.facts = actors.observer.facts_now(node, id).await;
            let request = ChangeRequest::Tend(
                member(at).server.clone(),
                if on { ServerRequest::Start } else { ServerRequest::Stop },
            );
            let (start, _) = node.read(|state| change_request::start(state, &reading, &request))?;
            return Ok((!start.stages.is_empty()).then(|| Change::StartOperation(Box::new(start))));
        }
    }))
}

async fn start_drill(actors: &Actors, cluster: &Cluster, to: &Member) -> Result<Change, Refusal> {
    let facts = actors.observer.facts_now(&actors.context, &cluster.id).await;
    let mut obstacles = actors.context.read(|state| drill::obstacles(state, cluster, &facts));
    obstacles.extend((cluster.primary.as_ref() == Some(&to.server)).then(|| "it is the primary".to_owned()));
    obstacles.pop().map_or(Ok(()), |why| Err(Refusal::Invalid(why)))?;
    let (epoch, temporary_primary, delays) =
        (cluster.epoch, to.server.clone(), drill::delays(cluster, &facts));
    let start = DrillStart { epoch, temporary_primary, wait_ms: 3_000, check_ms: 0, delays };
    Ok(Change::RecordDrill { cluster: cluster.id.clone(), change: Box::new(DrillChange::Start(start)) })
}

async fn start_reseed(actors: &Actors, cluster: &Cluster, recipient: &Member) -> Result<Change, Refusal> {
    let (servers, address) = (&actors.context.ports.servers, recipient.address.clone());
    actors
        .context
        .read(|state| reseed::check_recipient(state, state.find_cluster(&cluster.id.0)?, &address))?;
    let copier = servers.copier().expect("the simulated servers can be copied");
    let readings =
        readings::read_for_request(&**servers, &copier, cluster, &address).await.map_err(Refusal::Invalid)?;
    let request = ReseedRequest { address, donor: None, discard_unsaved: false, unique: String::new() };
    let plan = actors
        .context
        .read(|state| reseed::plan(state, state.find_cluster(&cluster.id.0)?, &request, &readings))?;
    // A reseed would make an impostor the member, whereas the fault ends by putting the real server back.
    if !recipient.identity.matches(&plan.start.member.identity) {
        return Err(Refusal::Invalid("the operator meant another server".into()));
    }
    Ok(Change::StartReseed(Box::new(plan.start)))
}
