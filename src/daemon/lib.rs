//! One node of a group: the tasks that watch the servers, agree with the other nodes and repair what is broken. All
//! decisions are left to `core`.
//!
//! The folders follow the diagram in docs/ARCHITECTURE.md, and each imports only those before it:
//!
//! - `base` has the ports, through which all tasks reach the outside world, and the way into the log.
//! - `observe` probes the servers and forms this node's verdicts.
//! - `act` executes recoveries, fences old primaries and publishes events.
//! - `lead` starts recoveries, reconciles, and runs the operators' procedures.
//! - `exchange` sends the verdicts to the leader, and handles the requests of other nodes.
//! - `actors` starts all of the above, in the daemon and in the simulation.
//! - `serve` implements the client API on top of them.
//! - `process` is the program's start and stop.
//!
//! The observer, its probers and the reconciler run on the *fleet thread*. The other tasks share the *control
//! thread* with Raft, and do no periodic work in proportion to the number of servers.
//!
//! A *verdict* is one node's assessment of a cluster's primary. A *probe* is the frequent, short reading of a
//! server, and an *inventory* the occasional full one.

pub mod act;
pub mod actors;
pub mod base;
pub mod exchange;
pub mod lead;
pub mod observe;
pub mod process;
pub mod serve;

#[cfg(feature = "released")]
#[path = "../../compat/methods/daemon.rs"]
mod released_methods;

pub use self::process::node::run;

/// The folder of each module that a log filter may name without it.
const FOLDERS: [(&str, &str); 7] = [
    ("base", "context group lookup pause_point ports proxies step_alerts watermarks"),
    ("observe", "discovery node_health observer"),
    ("act", "driver fencer isolation pre_hooks publisher"),
    ("lead", "leader procedure reconciler role_changes"),
    ("exchange", "peer reporter"),
    ("serve", "backend formation listed_servers observe_mode"),
    ("process", "disaster_recovery file_limit gauges log_writer node reload renewal settings systemd"),
];

/// Translates the module paths of released log filters, such as `quorate::daemon::leader=debug`, to those of the crates.
pub fn log_filter(filter: &str) -> String {
    let directive = |directive: &str| {
        let directive = directive
            .replace("quorate::server", "quorate::daemon")
            .replace("daemon::reseeder", "daemon::procedure::reseed");
        let module =
            directive.strip_prefix("quorate::daemon::").and_then(|path| path.split([':', '=', '[']).next());
        let folder =
            FOLDERS.iter().find(|(_, modules)| modules.split(' ').any(|known| Some(known) == module));
        let directive = match folder {
            Some((folder, _)) => directive.replacen("daemon::", &format!("daemon::{folder}::"), 1),
            None => directive,
        };
        directive.replacen("quorate::", "quorate_", 1)
    };
    filter.split(',').map(directive).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests;
