//! Plans: who is promoted and why, and what the executor is asked to do, in terms that leave it no choice.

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
