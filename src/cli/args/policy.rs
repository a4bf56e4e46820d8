//! The subcommands of `policy`.

use std::path::PathBuf;

use clap::Subcommand;

/// Show or change the policy, which all nodes share.
#[derive(Debug, Subcommand)]
pub enum PolicyCommand {
    /// Show policy values.
    Get {
        /// Keys to show (default: all).
        keys: Vec<String>,
        /// Show only values that differ from the defaults.
        #[arg(long)]
        changed: bool,
        /// Show the values in force for this cluster, and which of them it overrides.
        #[arg(long, value_name = "CLUSTER")]
        cluster: Option<String>,
    },
    /// Change policy values.
    #[command(
        after_help = "A value is JSON or a plain word. Keys that end in _ms or _s also accept durations such \
             as 30s, 5m or 1h."
    )]
    Set {
        /// Keys with their new values.
        #[arg(required = true, value_name = "KEY=VALUE")]
        settings: Vec<String>,
        /// Refuse the change unless the policy still has this version.
        #[arg(long, value_name = "VERSION", default_value_t = 0, hide_default_value = true)]
        if_version: u64,
        /// Validate the change without making it.
        #[arg(long)]
        dry_run: bool,
        /// Override the keys for this cluster only.
        #[arg(long, value_name = "CLUSTER")]
        cluster: Option<String>,
    },
    /// Reset keys to their defaults, or remove a cluster's overrides.
    Unset {
        /// Keys to reset.
        #[arg(required = true)]
        keys: Vec<String>,
        /// Validate the change without making it.
        #[arg(long)]
        dry_run: bool,
        /// Remove this cluster's overrides, so that the group's policy applies again.
        #[arg(long, value_name = "CLUSTER")]
        cluster: Option<String>,
    },
    /// Make the policy and all overrides equal to a file.
    #[command(
        after_help = "The file has the group's keys at the top, and each cluster's overrides in a table \
             [clusters.ALIAS]. Keys that it omits return to their defaults, and overrides that it omits are \
             removed. If nothing differs, nothing is written to the log. Start with `quorate policy export`."
    )]
    Apply {
        /// TOML file, or `-` for standard input.
        file: PathBuf,
        /// Show the difference; change nothing.
        #[arg(long)]
        dry_run: bool,
    },
    /// Print the policy and all overrides as a file for `policy apply`.
    Export,
}
