//! Quorate's test harness: real servers, real nodes, injected faults, independent clients and checks.
//!
//! Suggested reading order: `install` (servers under `target/`), `topology` and `server`, `net` (loopback or
//! namespaces), `client` and `watch` (the view from outside), `node` (Quorate), `scenario` and `kill_matrix`
//! (test cases), `runner`, `gather` (collects evidence), `check` and `judge` (evaluate it). The harness uses
//! Quorate only as a program, through its command line and output.

mod cases;
mod certificates;
mod check;
mod cli;
mod client;
mod cost;
mod demo;
mod drivers;
mod evidence_level;
mod flavor;
mod fleet;
mod gate;
mod gather;
mod group;
mod harness_error;
mod install;
mod judge;
mod kill_matrix;
mod load;
mod model;
mod mutants;
mod net;
mod node;
mod paths;
mod pause;
mod preload;
mod process;
mod product;
mod proxy_app;
mod record;
mod report;
mod reseed;
mod run_dir;
mod runner;
mod scenario;
mod selftest;
mod server;
mod shops;
mod sim;
mod soak;
mod sql;
mod suite;
mod targets;
mod template;
mod test_case;
mod test_env;
mod topology;
mod trace;
mod tuned;
mod versions;
mod wait;
mod wall;
mod watch;

use std::process::ExitCode;

use server_setup::{my_cnf, release, scratch};

fn main() -> ExitCode {
    cli::main()
}
