//! The operating-system process: its start and stop, signals, files and log.

pub(crate) mod credentials;
pub mod disaster_recovery;
pub mod entry;
pub(crate) mod file_limit;
pub(crate) mod gauges;
mod log_aliases;
mod log_time;
pub mod log_writer;
pub(crate) mod node;
mod old_group;
pub(crate) mod reload;
pub(crate) mod renewal;
pub(crate) mod settings;
pub(crate) mod systemd;
