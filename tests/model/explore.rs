//! Breadth-first search over all reachable worlds, so that the first path found to a violation is a shortest
//! one.

use std::{
    collections::{BTreeMap, HashMap},
    time::Instant,
};

use crate::{memo, milestones::Milestone, scenario::Scenario, world::World};

/// The result of exploring one scenario.
pub struct Exploration {
    pub states: usize,
    pub transitions: usize,
    /// The length of the longest path explored.
    pub depth: usize,
    /// Whether every world reachable within the fault budget was explored.
    pub closed: bool,
    /// The number of worlds in which no recovery is in progress.
    pub settled: usize,
    /// The number of worlds in which the cluster is also healthy.
    pub healthy: usize,
    /// The number of transitions that reached each milestone.
    pub reached: BTreeMap<Milestone, usize>,
    pub took_ms: u64,
    /// The first violation found, and the events that led to it.
    pub violation: Option<(String, Vec<String>)>,
}

/// How a world was first reached: its parent's id, and the event's index among the parent's events.
type Parent = (u32, u16);

struct Explorer {
    scenario: &'static Scenario,
    faults: u32,
    seen: HashMap<u64, u32>,
    parents: Vec<Parent>,
    /// The transitions that are not faults, as `(from, to)`.
    edges: Vec<(u32, u32)>,
    settled: Vec<bool>,
    healthy: Vec<bool>,
    transitions: usize,
    reached: BTreeMap<Milestone, usize>,
}

/// Explores every path of at most `depth` events.
pub fn explore(scenario: &'static Scenario, faults: u32, depth: usize) -> Exploration {
    let began = Instant::now();
    memo::clear();
    let first = scenario.begin(faults);
    let mut explorer = Explorer {
        scenario,
        faults,
        seen: HashMap::from([(first.fingerprint(), 0)]),
        parents: vec![(0, 0)],
        edges: Vec::new(),
        settled: vec![first.settled()],
        healthy: vec![false],
        transitions: 0,
        reached: BTreeMap::new(),
    };
    let (mut layer, mut reached_depth) = (vec![(0, first)], 0);
    let mut wrong = None;
    while reached_depth < depth && !layer.is_empty() && wrong.is_none() {
        let mut next = Vec::new();
        for (from, world) in layer {
            if let Err(found) = explorer.expand(from, &world, &mut next) {
                wrong = Some(found);
                break;
            }
        }
        layer = next;
        reached_depth += 1;
    }
    if std::env::var_os("SHOW").is_some() {
        for (id, world) in layer.iter().step_by(layer.len() / 6 + 1) {
            explorer.path(*id).iter().for_each(|p| println!("    {p}"));
            println!(
                "{:?}",
                world
                    .flights
                    .iter()
                    .map(|f| (f.node, f.step.to_string(), f.progress, f.abandoned, f.term, f.cleared))
                    .collect::<Vec<_>>()
            );
            println!("{:?} {:?} {:?}", world.servers, world.history, world.leader);
        }
    }
    let open: Vec<u32> = layer.iter().map(|(id, _)| *id).collect();
    if wrong.is_none() {
        wrong = explorer.stuck(&open);
    }
    Exploration {
        states: explorer.parents.len(),
        transitions: explorer.transitions,
        depth: reached_depth,
        closed: open.is_empty(),
        settled: explorer.settled.iter().filter(|is| **is).count(),
        healthy: explorer.healthy.iter().filter(|is| **is).count(),
        reached: explorer.reached,
        took_ms: began.elapsed().as_millis() as u64,
        violation: wrong,
    }
}

impl Explorer {
    fn expand(
        &mut self,
        from: u32,
        world: &World,
        next: &mut Vec<(u32, World)>,
    ) -> Result<(), (String, Vec<String>)> {
        for (nth, event) in world.events().into_iter().enumerate() {
            let after = world.after(event);
            self.transitions += 1;
            after.reached.iter().for_each(|milestone| *self.reached.entry(*milestone).or_default() += 1);
            if let Some(message) = &after.violation {
                let mut path = self.path(from);
                path.push(world.describe(event));
                return Err((message.clone(), path));
            }
            let fingerprint = after.fingerprint();
            let new = self.parents.len() as u32;
            let to = *self.seen.entry(fingerprint).or_insert(new);
            if to == new {
                self.parents.push((from, nth as u16));
                self.settled.push(after.settled());
                self.healthy.push(after.is_healthy());
                next.push((new, after));
            }
            if !event.is_fault() {
                self.edges.push((from, to));
            }
        }
        Ok(())
    }

    /// Checks liveness: from every world, all recoveries can finish without a further fault. Returns a
    /// violation for the first world from which they cannot. Worlds at the depth limit (`open`) are assumed
    /// to be able to finish.
    fn stuck(&self, open: &[u32]) -> Option<(String, Vec<String>)> {
        let mut good = self.settled.clone();
        open.iter().for_each(|id| good[*id as usize] = true);
        let stuck = self.unreached(good)?;
        Some((
            "P4: stuck: from this state the recovery cannot finish without another fault".into(),
            self.path(stuck),
        ))
    }

    /// Searches backwards from the worlds marked in `good`, and returns the first world that cannot reach any
    /// of them.
    fn unreached(&self, mut good: Vec<bool>) -> Option<u32> {
        let mut into: Vec<Vec<u32>> = vec![Vec::new(); good.len()];
        self.edges.iter().for_each(|(from, to)| into[*to as usize].push(*from));
        let mut todo: Vec<u32> = (0..good.len() as u32).filter(|id| good[*id as usize]).collect();
        while let Some(id) = todo.pop() {
            for from in &into[id as usize] {
                if !std::mem::replace(&mut good[*from as usize], true) {
                    todo.push(*from);
                }
            }
        }
        good.iter().position(|is| !is).map(|id| id as u32)
    }

    /// Replays the path to a world and returns the description of each event.
    fn path(&self, id: u32) -> Vec<String> {
        let mut choices = Vec::new();
        let mut at = id;
        while at != 0 {
            let (from, nth) = self.parents[at as usize];
            choices.push(nth);
            at = from;
        }
        let mut world = self.scenario.begin(self.faults);
        let mut trace = Vec::new();
        for nth in choices.into_iter().rev() {
            let event = world.events()[usize::from(nth)];
            trace.push(world.describe(event));
            world = world.after(event);
        }
        trace
    }
}
