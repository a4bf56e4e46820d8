//! Pure planning: which replica to promote and why, and the exact steps that the executor runs to change
//! servers.

pub mod applied;
pub mod arrange;
pub mod choose;
pub mod durability;
pub mod events;
pub mod marks;
pub mod mend;
pub mod next;
pub mod outage;
pub mod outside;
pub mod place;
pub mod preview;
pub mod rejoin;
pub mod revoked;
pub mod second_step;
pub mod starved;
pub mod witness;
pub mod write_probe;
