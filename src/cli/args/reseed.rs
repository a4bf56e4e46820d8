//! The arguments of `quorate reseed`, `quorate rewind` and `quorate reseeds`.

use clap::{ArgGroup, Args};

use super::PageArgs;

pub(super) const RESEED_HELP: &str = "\
Saves the transactions that only this server has, DELETES its data, copies the
data of another member, starts replication and returns the server to service.
MySQL uses the CLONE plugin, and MariaDB a command that the nodes list in their
configuration. The reseed continues if you interrupt this command or the leader
changes.";

/// Arguments of `quorate reseed`.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("existing").conflicts_with_all(["from", "cluster", "discard_unsaved", "yes"]))]
pub struct ReseedArgs {
    /// Member whose data is replaced, or HOST:PORT of a new, empty server; with --show, --follow or --cancel, also a
    /// reseed's number.
    pub server: String,
    /// Member to copy from (default: a replica, or else the primary).
    #[arg(long, value_name = "DONOR")]
    pub from: Option<String>,
    /// Cluster that a new server joins; not needed with --from.
    #[arg(long)]
    pub cluster: Option<String>,
    /// Proceed although some errant transactions cannot be saved; they are lost.
    #[arg(long)]
    pub discard_unsaved: bool,
    /// Show the plan; change nothing.
    #[arg(long, conflicts_with_all = ["show", "follow", "cancel"])]
    pub dry_run: bool,
    /// Do not ask for confirmation.
    #[arg(long, short)]
    pub yes: bool,
    /// Return as soon as the reseed, or its cancellation, has started.
    #[arg(long, conflicts_with_all = ["show", "follow"])]
    pub no_wait: bool,
    /// Show the server's latest reseed instead of starting one.
    #[arg(long, group = "existing")]
    pub show: bool,
    /// Follow the server's latest reseed until it ends.
    #[arg(long, group = "existing")]
    pub follow: bool,
    /// Stop the server's running reseed; a half-copied server stays out of service.
    #[arg(long, group = "existing")]
    pub cancel: bool,
}

pub(super) const REWIND_HELP: &str = "\
Saves the transactions that only this server has, undoes them, and starts
replication, without a copy. What cannot be undone exactly is refused, and
needs `quorate reseed`, which also shows, follows and cancels a rewind.";

/// Arguments of `quorate rewind`.
#[derive(Debug, Args)]
pub struct RewindArgs {
    /// Member whose errant transactions are undone.
    pub server: String,
    /// Show the plan, with its tables and rows; change nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask for confirmation.
    #[arg(long, short)]
    pub yes: bool,
    /// Return as soon as the rewind has started.
    #[arg(long)]
    pub no_wait: bool,
}

/// Arguments of `quorate reseeds`.
#[derive(Debug, Args)]
pub struct ReseedsArgs {
    /// Show only this cluster's reseeds.
    pub cluster: Option<String>,
    /// Maximum number of reseeds to list.
    #[arg(long, default_value_t = 20, value_name = "N", conflicts_with = "page_size")]
    pub limit: u32,
    #[command(flatten)]
    pub page: PageArgs,
}
