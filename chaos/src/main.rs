//! Quorate's test harness: real servers, real nodes, injected faults, independent clients and checks.
//!
//! Suggested reading order: `install` (servers under `target/`), `topology` and `server`, `net` (loopback or
//! namespaces), `client` and `watch` (the view from outside), `node` (Quorate), `scenario` and `kill_matrix`
//! (test cases), `runner`, `gather` (collects evidence), `check` and `judge` (evaluate it). The harness uses
//! Quorate only as a program, through its command line and output.

mod act;
mod authority;
mod cases;
mod check;
mod cli;
mod client;
mod cost;
mod depth;
mod flavor;
mod gather;
mod group;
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
mod record;
mod release;
mod report;
mod rig_error;
mod run_dir;
mod runner;
mod scenario;
mod selftest;
mod server;
mod show;
mod sim;
mod sql;
mod stage;
mod story;
mod suite;
mod targets;
mod template;
mod through;
mod topology;
mod tuned;
mod wait;
mod wall;
mod watch;

use std::process::ExitCode;

fn main() -> ExitCode {
    cli::main()
}
