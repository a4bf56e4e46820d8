//! An exhaustive model checker for recoveries. It runs the real promotion state machine and replicated state
//! in a small model of nodes and servers.
//!
//! The model has two nodes that can lead, a third that only votes, and three servers. In-flight steps are
//! part of the state, so a step can take effect twice, late, after its permit has expired, or never.
//!
//! Each path has a limited number of faults: the leader crashes or is partitioned; a server dies, freezes or
//! resumes; a client writes, on MariaDB also behind the fence; an operator cancels, acknowledges or disables recoveries.
//!
//! Worlds with the same possible futures are merged: `fingerprint` compares times as ages, and step ids by
//! their order. The module `driver` reimplements the real driver's rules; the daemon's unit tests check the
//! real driver.

mod args;
mod driver;
mod events;
mod explore;
mod fingerprint;
mod flights;
mod hasher;
mod invariants;
mod log;
mod memo;
mod milestones;
mod rejoin_tasks;
mod samples;
mod scenario;
mod servers;
mod world;

use std::process::ExitCode;

use self::{
    args::Options,
    explore::{Exploration, explore},
    scenario::Scenario,
};

fn main() -> ExitCode {
    match args::parse(std::env::args().skip(1)) {
        Ok(Some(options)) => run(&options),
        Ok(None) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}\n{}", args::USAGE);
            ExitCode::from(2)
        }
    }
}

fn run(options: &Options) -> ExitCode {
    fingerprint::check();
    let (mut states, mut transitions, mut violations) = (0, 0, 0);
    let chosen = scenario::ALL
        .iter()
        .filter(|s| options.only.as_ref().is_none_or(|only| s.name.contains(only.as_str())));
    for scenario in chosen {
        let faults = options.faults.unwrap_or(scenario.faults);
        let depth = options.depth.unwrap_or(scenario.depth);
        let explored = explore(scenario, faults, depth);
        print_result(scenario, faults, &explored);
        states += explored.states;
        transitions += explored.transitions;
        let missed: Vec<_> = scenario.reaches.iter().filter(|m| !explored.reached.contains_key(m)).collect();
        // Lower limits than the scenario's own may end before a milestone.
        let is_vacuous = !missed.is_empty() && faults >= scenario.faults && depth >= scenario.depth;
        if is_vacuous && explored.violation.is_none() {
            println!("  never reached: {missed:?}");
        }
        violations += usize::from(explored.violation.is_some() || is_vacuous);
    }
    println!("model: {states} states, {transitions} transitions, {violations} broken");
    ExitCode::from(u8::from(violations > 0 || states == 0))
}

fn print_result(scenario: &Scenario, faults: u32, explored: &Exploration) {
    let Exploration { states, transitions, depth, settled, healthy: well, took_ms, .. } = explored;
    let end = if explored.closed { "closed" } else { "open" };
    println!(
        "{}: {faults} faults, depth {depth} ({end}), {states} states, {transitions} transitions, {settled} settled, {well} well, {took_ms} ms",
        scenario.name
    );
    let (machines, replicated, moves) = memo::sizes();
    println!("  {machines} machines, {replicated} replicated states, {moves} moves");
    println!("  reached: {:?}", explored.reached);
    if let Some((message, path)) = &explored.violation {
        println!("  {message}, after {} events:", path.len());
        path.iter().enumerate().for_each(|(at, event)| println!("  {:>3}. {event}", at + 1));
    }
}
