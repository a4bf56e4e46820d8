//! What all tasks share: the ports to the outside world, and the way into the log.

pub mod context;
pub mod group;
pub(crate) mod lookup;
pub mod pause_point;
pub mod ports;
pub(crate) mod proxies;
pub(crate) mod step_alerts;
pub(crate) mod watermarks;
