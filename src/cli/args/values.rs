//! The enumerated values of options and arguments.

use clap::ValueEnum;

/// When to use colour.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub enum Color {
    #[default]
    Auto,
    Always,
    Never,
}

/// A safety check that an operator skips in a forced failover.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Waive {
    /// Proceed during the cooldown (block) that follows a recovery.
    Block,
    /// Proceed although recoveries are disabled or suspended by a downtime or maintenance.
    Disabled,
    /// Proceed without a quorum that agrees on the failure; a live primary is fenced first, or the failover
    /// aborts.
    Verdict,
    /// Accept the loss of transactions.
    Loss,
}

/// A safety check that an operator skips in a switchover.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum SwitchoverWaive {
    /// Proceed despite a prepared XA transaction, which its coordinator could still commit on the old
    /// primary.
    PreparedXa,
    /// Promote a newer major version than other replicas run, which may break their replication.
    OlderReplicas,
}

/// A server's promotion preference.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Rule {
    /// Choose it before all others, if it is sufficiently up to date.
    Must,
    /// Choose it before neutral servers.
    Prefer,
    /// No preference.
    Neutral,
    /// Choose it only if there is no other candidate.
    #[value(alias = "prefer_not")]
    PreferNot,
    /// Never promote it.
    #[value(alias = "must_not")]
    MustNot,
}

/// The mode of automatic recoveries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum RecoveryMode {
    /// Recover automatically.
    On,
    /// Do not recover automatically.
    Off,
    /// Do not recover automatically, but record what would have been done.
    Observe,
}

/// The format of a node's or a proxy's log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    #[default]
    Text,
    Json,
}
