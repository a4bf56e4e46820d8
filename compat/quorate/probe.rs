//! The released items of `quorate_probe`.

#[doc(hidden)]
#[deprecated = "renamed"]
pub use quorate_probe::ProbeSchedule as Pace;
#[doc(no_inline)]
pub use quorate_probe::{
    Exhaustion, Mode, Outcome, Priority, ProbeEvent, ProbeHandle, ProbeHealth, ProbeSchedule, ProbeSettings,
    ProbeTarget, Silence, read_once, spawn,
};
