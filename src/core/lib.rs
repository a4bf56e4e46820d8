//! All of Quorate's decisions, as pure functions: no I/O, clock, randomness or async.

/// Whether this build checks invariants. A build with mutants does not, because a panic would hide a mutant from the
/// test that has to catch it.
const CHECKS_INVARIANTS: bool = cfg!(debug_assertions) && !mutant::COMPILED_IN;

/// A debug assertion of something that holds for every input. A violation is a bug in Quorate.
macro_rules! invariant {
    ($condition:expr, $($message:tt)+) => {
        if $crate::CHECKS_INVARIANTS {
            debug_assert!($condition, $($message)+);
        }
    };
}

pub mod agreement;
pub mod analysis;
pub mod migrate;
pub mod mutant;
pub mod operation;
pub mod plan;
pub mod publish;
pub mod reconcile;
pub mod refusal;
pub mod replicated;
pub mod report;
#[cfg(any(test, feature = "testing"))]
pub mod samples;
pub mod step;
pub mod structure;
