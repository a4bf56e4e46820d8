//! Reads the servers and forms this node's verdicts. It changes nothing.

pub mod discovery;
pub(crate) mod node_health;
pub mod observer;
