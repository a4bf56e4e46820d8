//! How much evidence a run collects.

use serde::Serialize;

/// How much evidence a run collects. Full evidence slows the servers down, so timings are measured with light
/// evidence.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum EvidenceLevel {
    /// General logs on every server, and clients that keep writing to every server
    #[default]
    Full,
    /// One client and no general logs, for measuring timings
    Light,
}
