//! The node's side of the client API, and the tasks that use it as a client would.

pub mod backend;
pub(crate) mod formation;
pub(crate) mod listed_servers;
pub mod observe_mode;
pub mod readings;
