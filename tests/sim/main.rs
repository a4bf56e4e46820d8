//! The deterministic simulation: the product's core and actors run in a world that is determined by one seed.
//! `docs/testing.md` describes it and how to run it.
//!
//! There are two *tiers*. Tier A replaces Raft by a fast model (`raft`), and tier B runs the product's real
//! Raft on simulated disks (`real`). The *fleet* is the set of simulated database servers.

mod args;
mod backups;
mod batch;
mod by_position;
mod check;
mod client;
mod clock;
mod combinations;
mod config_files;
mod count;
mod event_queue;
mod executor;
mod fault;
mod fleets;
mod generate;
mod held_upgrade;
mod host;
mod hunt;
mod impostor;
mod last_seen;
mod lines;
mod net;
mod node;
mod operator;
mod peers;
mod prober;
mod problems;
mod procedures;
mod quiescence;
mod raft;
mod real;
mod reboots;
mod regressions;
mod repairs;
mod rng;
mod run;
mod scenario;
mod second_faults;
mod session;
mod subprocess;
mod topology_changes;
mod trace;
mod watched;
mod world;

use std::process::ExitCode;
use test_support::fleet;

use quorate_core::mutant;

/// A faster allocator, because a run allocates about a hundred thousand small objects.
#[global_allocator]
static HEAP: heap::Heap = heap::Heap;

fn main() -> ExitCode {
    if let Err(why) = check_mutant() {
        eprintln!("{why}");
        return ExitCode::from(2);
    }
    match args::parse(std::env::args().skip(1)) {
        Ok(args::Mode::Batches(batches)) => batch::run_all(batches),
        Ok(args::Mode::One { options, seed, verbose }) => batch::run_one(options, seed, verbose),
        Ok(args::Mode::Child { sort: options, seed, keep_timeline }) => {
            subprocess::child_main(options, seed, keep_timeline)
        }
        Ok(args::Mode::Hunt(hunt)) => hunt::run(&hunt),
        Ok(args::Mode::ListMutants) => hunt::list(),
        Ok(args::Mode::ListTests) => ExitCode::SUCCESS,
        Err(what) => {
            eprintln!("{what}\n{}", args::USAGE);
            ExitCode::from(2)
        }
    }
}

/// Checks that a requested mutant exists and is compiled into this build.
fn check_mutant() -> Result<(), String> {
    let requested = std::env::var_os(mutant::VARIABLE).is_some();
    match mutant::chosen() {
        Err(unknown) => Err(unknown.to_string()),
        Ok(None) if requested && !mutant::COMPILED_IN => Err(format!(
            "{} requests a mutant, but this build lacks the feature `planted-mistakes`",
            mutant::VARIABLE
        )),
        Ok(_) => Ok(()),
    }
}
