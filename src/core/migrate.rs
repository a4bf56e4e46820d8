//! The one place for the past: converts what earlier releases have stored, and writes what release 0.5.0 can read
//! while a group may still be rolled back to it.

pub(crate) mod clone_settings;
pub mod step_end;
