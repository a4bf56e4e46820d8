//! People move replicas about while things go wrong. Drawn by a generator of their own, like backups: the seeds that get none mean
//! what they meant without this file, and those of bare stories get none.

use std::time::Duration;

use futures::future::join_all;
use quorate::{
    core::{
        plan::arrange::{
            Ask,
            wish::{self, Reading},
        },
        refusal::Refusal,
        replicated::Change,
        structure::Cluster,
    },
    model::server::{ClusterId, ServerId},
    server::actors::Actors,
};

use super::{
    operator::Operation,
    rng::Rng,
    scenario::{Kind, Scenario},
    stories::is_bare,
};

/// In how many storms in a hundred somebody does.
const STORMS_PERCENT: u64 = 30;
/// How long a server is asked how it stands.
const READ: Duration = Duration::from_secs(1);

/// Whom a wish is about, by his number among the members, and where he is to go.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wish {
    /// Below another one.
    Below(usize, usize),
    /// Beside his source.
    Up(usize),
    /// His best replica above the others.
    Regroup(usize),
    /// Into the place of his source.
    Swap(usize),
    /// Nobody below him any more.
    Drain(usize),
    /// Those who were below him come back.
    Return(usize),
}

/// What is added to a run.
pub fn wishes(seed: u64, scenario: &Scenario) -> Vec<(u64, Operation)> {
    let mut rng = Rng::new(seed, "wishes");
    let rng = &mut rng;
    let told = is_bare(seed);
    if told || scenario.kind != Kind::Storm || !rng.chance(STORMS_PERCENT) {
        return Vec::new();
    }
    let servers = scenario.servers.len() as u64;
    let mut one = |_| {
        let mut who = || rng.range(0, servers) as usize;
        let (server, other) = (who(), who());
        let wish = match rng.range(0, 10) {
            0..=4 => Wish::Below(server, other),
            5 => Wish::Up(server),
            6 => Wish::Regroup(server),
            7 => Wish::Swap(server),
            8 => Wish::Drain(server),
            _ => Wish::Return(server),
        };
        // A server may be waited for, for a minute, before what was begun is given up.
        (rng.range(7_000, scenario.faulty_until - 20_000), Operation::Arrange(wish))
    };
    (0..8).map(&mut one).collect()
}

/// The operation that a wish asks for, planned as the API plans it; `None` where all is as wished.
pub async fn planned(actors: &Actors, cluster: &ClusterId, wish: Wish) -> Result<Option<Change>, Refusal> {
    let cluster = actors.tools.read(|state| state.find_cluster(&cluster.0).cloned())?;
    let mut reading = Reading::begin(&cluster);
    let read = cluster.members.values().map(|member| async move {
        let said = actors.tools.within(READ, actors.tools.ports.servers.read(&member.address)).await?.ok()?;
        member.identity.matches(&said.identity).then(|| (member.server.clone(), said))
    });
    reading.facts = join_all(read).await.into_iter().flatten().collect();
    let wish = wish::Wish::Edges(ask(&cluster, wish));
    let (start, _) = actors.tools.read(|state| wish::start(state, &reading, &wish))?;
    Ok((!start.stages.is_empty()).then(|| Change::StartOperation(Box::new(start))))
}

fn ask(cluster: &Cluster, wish: Wish) -> Ask {
    let members: Vec<&ServerId> = cluster.members.keys().collect();
    let who = |at: usize| members[at % members.len()].clone();
    match wish {
        Wish::Below(server, target) => Ask::Below { servers: vec![who(server)], target: who(target) },
        Wish::Up(server) => Ask::Up { servers: vec![who(server)] },
        Wish::Regroup(of) => Ask::Regroup { of: who(of) },
        Wish::Swap(server) => Ask::Swap { server: who(server) },
        Wish::Drain(server) => Ask::Drain { servers: vec![who(server)] },
        Wish::Return(server) => Ask::Return { servers: vec![who(server)] },
    }
}
