//! All of Quorate's decisions, as pure functions: no I/O, clock, randomness or async.

pub mod agreement;
pub mod analysis;
mod compat;
#[doc(hidden)]
pub mod legacy;
#[doc(hidden)]
pub mod mutant;
pub mod operation;
pub mod plan;
pub mod publish;
pub mod reconcile;
pub mod refusal;
pub mod replicated;
#[cfg(any(test, feature = "testing"))]
#[doc(hidden)]
pub mod samples;
pub mod step;
pub mod structure;

// Released names, kept for compatibility.
#[doc(hidden)]
#[deprecated = "moved"]
pub use self::operation::promotion as recovery;
