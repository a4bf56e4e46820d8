//! Integration tests of the Raft layer, with real nodes on loopback, real directories and real certificates.

mod certificates;
mod cluster;
mod directory;
mod disaster_recovery;
mod elections;
mod large;
mod latency;
mod links;
mod members;
mod pipeline;
mod power_cuts;
mod stalls;
mod support;
