//! Pure planning: which replica to promote and why, and the exact steps that the executor runs to change
//! servers.

#[doc(hidden)]
pub mod acker_placement;
pub(crate) mod ackers;
pub mod admission;
pub mod applied;
pub mod arrange;
#[doc(hidden)]
pub mod binlog_gap;
#[doc(hidden)]
pub mod binlog_match;
pub mod canary;
#[doc(hidden)]
pub mod channels;
pub mod choose;
mod compatibility;
#[doc(hidden)]
pub mod declared_primary;
mod detection_policy;
#[doc(hidden)]
pub mod drain;
pub mod drill;
pub mod durability;
pub mod events;
pub mod external_change;
pub(crate) mod guard;
#[doc(hidden)]
pub mod live_primary;
#[doc(hidden)]
pub mod manual;
pub mod next_candidate;
pub(crate) mod opening;
pub mod outage;
#[doc(hidden)]
pub mod outside_channel;
pub mod placement;
pub mod preview;
pub mod readiness;
pub mod rejoin;
pub mod repair;
pub mod reseed;
#[doc(hidden)]
pub mod retirement;
pub mod revoked;
pub mod second_step;
#[doc(hidden)]
pub mod sessions;
pub mod starved;
#[doc(hidden)]
pub(crate) mod succession;
pub mod switchover;
#[doc(hidden)]
pub mod unused_policy;
pub mod watermarks;
pub mod write_probe;

// Released names, kept for compatibility.
#[doc(hidden)]
#[deprecated = "renamed"]
pub use self::{
    canary as witness, external_change as outside, next_candidate as next, placement as place,
    repair as mend, watermarks as marks,
};
#[doc(hidden)]
#[deprecated = "moved"]
pub mod step {
    pub use crate::{
        step::{Action, Blocker, SourceOptions, Step, StepEnd, StepReport},
        structure::Target,
    };
}
