//! The work of the Raft leader: recoveries, background work and the procedures that operators request.

pub mod leader;
pub mod procedure;
pub(crate) mod reconciler;
pub mod role_changes;
