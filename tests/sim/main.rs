//! The deterministic simulation: the product's core and actors run in a world that is determined by one seed.
//! `docs/testing.md` describes it and how to run it.

mod agenda;
mod alone;
mod args;
mod backups;
mod batch;
mod check;
mod client;
mod clock;
mod config_files;
mod count;
mod executor;
mod fault;
mod fleet;
mod generate;
mod host;
mod hunt;
mod lines;
mod net;
mod node;
mod operator;
mod peers;
mod prober;
mod raft;
mod real;
mod rest;
mod rng;
mod run;
mod scenario;
mod session;
mod stories;
mod stranger;
mod together;
mod told;
mod trace;
mod wishes;
mod world;

use std::process::ExitCode;

use quorate::mistake;

/// A faster allocator, because a run allocates about a hundred thousand small objects.
#[global_allocator]
static HEAP: heap::Heap = heap::Heap;

fn main() -> ExitCode {
    if let Err(why) = mistake() {
        eprintln!("{why}");
        return ExitCode::from(2);
    }
    match args::parse(std::env::args().skip(1)) {
        Ok(args::Wish::Batches(batches)) => batch::all(batches),
        Ok(args::Wish::One { sort, seed, verbose }) => batch::one(sort, seed, verbose),
        Ok(args::Wish::Told { sort, seed, keep }) => alone::tell(sort, seed, keep),
        Ok(args::Wish::Hunt(hunt)) => hunt::run(&hunt),
        Ok(args::Wish::Mistakes) => hunt::list(),
        Ok(args::Wish::Nothing) => ExitCode::SUCCESS,
        Err(what) => {
            eprintln!("{what}\n{}", args::USAGE);
            ExitCode::from(2)
        }
    }
}

/// Checks that a requested mutant exists and is compiled into this build.
fn mistake() -> Result<(), String> {
    let requested = std::env::var_os(mistake::VARIABLE).is_some();
    match mistake::chosen() {
        Err(unknown) => Err(unknown.to_string()),
        Ok(None) if requested => Err(format!(
            "{} requests a mutant, but this build lacks the feature `planted-mistakes`",
            mistake::VARIABLE
        )),
        Ok(_) => Ok(()),
    }
}
