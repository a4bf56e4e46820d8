//! Changes servers and tells the outside world, with an authorization from the log.

pub mod driver;
pub mod fencer;
pub(crate) mod isolation;
pub(crate) mod pre_hooks;
pub mod publisher;
