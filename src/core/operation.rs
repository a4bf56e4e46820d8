//! Operations that change servers. A failover or switchover is run by the state machine in [`promotion`]. All
//! other work is a [`sequence`] of steps, each of which needs a valid authorization ([`warrant`]).

pub mod authorization;
pub mod failure_streaks;
pub mod promotion;
pub mod reseed;
pub mod sequence;
pub mod stages;
