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

pub use self::process::node::run;

#[cfg(test)]
mod tests;
