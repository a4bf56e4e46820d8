//! Subcommands that change the replication topology or a server's settings.

use clap::{ArgGroup, Args, Subcommand};

use super::PageArgs;
use crate::duration::{DurationArg, parse_duration, parse_duration_or_zero};

/// Subcommands that change the replication topology or a server's settings.
#[derive(Debug, Subcommand)]
pub enum ArrangeCommand {
    /// Move replicas to another source.
    #[command(
        group = ArgGroup::new("who").required(true).args(["servers", "replicas_of"]),
        group = ArgGroup::new("where").required(true).args(["below", "up"]),
        after_help = "If one replica cannot be moved, all moves are rolled back."
    )]
    Move {
        /// Replicas to move.
        #[arg(value_name = "SERVER")]
        servers: Vec<String>,
        /// Move all replicas of this server.
        #[arg(long, value_name = "SERVER", conflicts_with = "up")]
        replicas_of: Option<String>,
        /// With --replicas-of: only those whose HOST:PORT matches; * is a wildcard.
        #[arg(long, value_name = "PATTERN", requires = "replicas_of")]
        matching: Option<String>,
        /// New source of the replicas.
        #[arg(long, value_name = "SERVER")]
        below: Option<String>,
        /// Move the replicas one level up, beside their current source.
        #[arg(long)]
        up: bool,
        #[command(flatten)]
        way: RunFlags,
    },
    /// Make a server's best replica the source of its others.
    Regroup {
        /// Server whose replicas are regrouped.
        server: String,
        #[command(flatten)]
        way: RunFlags,
    },
    /// Swap a replica with its intermediate source.
    Swap {
        /// Replica to move up; its source must not be the primary.
        server: String,
        #[command(flatten)]
        way: RunFlags,
    },
    /// Make a replica a read-only co-primary.
    Pair {
        /// Replica that the primary will also replicate from; only the primary stays writable.
        server: String,
        /// End the pairing: the primary stops replicating.
        #[arg(long)]
        end: bool,
        #[command(flatten)]
        way: RunFlags,
    },
    /// Rearrange a cluster to match an edited topology tree.
    #[command(
        group = ArgGroup::new("tree").required(true).args(["file", "edit"]),
        after_help = "The tree has the format that `quorate topology` prints. Text in [] is ignored, and \
             servers that are not listed stay where they are. The changes are shown before they are \
             applied."
    )]
    Arrange {
        /// Cluster to rearrange.
        cluster: String,
        /// File with the desired tree, or - for standard input.
        file: Option<String>,
        /// Edit the current tree in $VISUAL or $EDITOR.
        #[arg(long)]
        edit: bool,
        /// Do not ask for confirmation.
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        way: RunFlags,
    },
    /// Take servers out of service for maintenance.
    #[command(
        after_help = "Switches over if one of the servers is the primary, moves their replicas to another \
             source, puts them in downtime and excludes them from promotion. `quorate return` \
             reverses this."
    )]
    Drain {
        /// Servers to drain (all in one cluster).
        #[arg(value_name = "SERVER", required = true)]
        servers: Vec<String>,
        #[command(flatten)]
        work: DrainArgs,
    },
    /// Return drained servers to service.
    Return {
        /// Drained servers; their replicas move back, and their downtime and promotion rule end.
        #[arg(value_name = "SERVER", required_unless_present = "datacenter")]
        servers: Vec<String>,
        /// Return all servers in this datacenter.
        #[arg(long, value_name = "DC", conflicts_with = "servers")]
        datacenter: Option<String>,
        /// Show what would be moved; change nothing.
        #[arg(long)]
        dry_run: bool,
    },
    /// Drain every server in a datacenter.
    #[command(
        after_help = "Clusters are drained one at a time. The policy key `datacenters` assigns servers to \
             datacenters."
    )]
    Evacuate {
        /// Datacenter to evacuate.
        #[arg(long, value_name = "DC")]
        datacenter: String,
        #[command(flatten)]
        work: DrainArgs,
    },
    /// Disconnect replicas from their source.
    Detach {
        /// Replicas to detach; each first applies everything that it has received.
        #[arg(value_name = "SERVER", required = true)]
        servers: Vec<String>,
        #[command(flatten)]
        way: RunFlags,
    },
    /// Reconnect detached replicas to their former source.
    Attach {
        /// Detached servers to reattach.
        #[arg(value_name = "SERVER", required = true)]
        servers: Vec<String>,
        #[command(flatten)]
        way: RunFlags,
    },
    /// Start, stop, restart or repair replication.
    #[command(
        after_help = "A running SQL thread applies everything that was received before it stops. The command is \
             refused if it would make commits on a semi-sync primary wait."
    )]
    Replica {
        /// What to do with the replication threads.
        #[arg(value_enum)]
        what: ReplicaAction,
        /// Replica to act on.
        server: String,
        #[command(flatten)]
        way: RunFlags,
    },
    /// Enable or disable semi-synchronous replication.
    #[command(
        after_help = "`on` enables the replica side on the direct replicas that a failover can use, which restarts their IO threads, \
             and then the source side on the primary. It raises the timeout to its maximum (49 days), \
             makes commits wait even while no replica is connected, and sets the wait point to \
             AFTER_SYNC. Quorate restores these settings after restarts and failovers. On MySQL 8.0 and later it \
             also persists read_only and super_read_only for the next start of every member, if its \
             account has PERSIST_RO_VARIABLES_ADMIN."
    )]
    SemiSync {
        /// Whether commits wait for replicas to acknowledge them.
        #[arg(value_enum)]
        switch: Switch,
        /// Cluster to configure.
        cluster: String,
        /// Number of replicas that must acknowledge each commit.
        #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
        acks: u32,
        /// Let only replicas outside the primary's datacenter acknowledge, so that its loss loses no write.
        #[arg(long)]
        across_datacenters: bool,
        #[command(flatten)]
        way: RunFlags,
    },
    /// Stop a silent semi-sync replica from blocking a failover.
    #[command(
        after_help = "The primary must respond, and the other semi-sync replicas must have all its transactions. \
             The replica stays a member, and counts again as soon as it responds. Until then, a failover \
             does not wait for it. If it is alive and still reaches the primary, that failover can lose writes \
             that only it has acknowledged. There is no such risk if its host is off. A replica that was drained, \
             or whose process was seen to end, is retired automatically."
    )]
    Retire {
        /// Replica that does not respond.
        server: String,
        /// Do not ask for confirmation.
        #[arg(long, short)]
        yes: bool,
        /// Check the request; change nothing.
        #[arg(long)]
        dry_run: bool,
    },
    /// Record that a server was made the primary by hand.
    #[command(
        after_help = "The server must be writable and have no source, and the recorded primary must be read-only \
             or unreachable. The old primary is fenced. It and its replicas are then compared with the new \
             primary, and pointed at it or quarantined."
    )]
    SetPrimary {
        /// Server that is the primary now.
        server: String,
        /// Proceed although another server has transactions that it lacks.
        #[arg(long)]
        accept_loss: bool,
        /// Do not ask for confirmation.
        #[arg(long, short)]
        yes: bool,
        /// Show the plan; change nothing.
        #[arg(long)]
        dry_run: bool,
    },
    /// Make a server read-only or writable.
    ReadOnly {
        /// `on` for read-only, `off` for writable.
        #[arg(value_enum)]
        switch: Switch,
        /// Server to change.
        server: String,
        #[command(flatten)]
        way: RunFlags,
    },
    /// Set a replica's replication delay.
    Delay {
        /// Replica to delay.
        server: String,
        /// Delay, such as 1h; 0s removes it.
        #[arg(value_name = "TIME", value_parser = parse_duration_or_zero)]
        late: DurationArg,
        #[command(flatten)]
        way: RunFlags,
    },
    /// Rotate a server's binlog.
    FlushLogs {
        /// Server on which to start a new binlog file.
        server: String,
        #[command(flatten)]
        way: RunFlags,
    },
    /// Delete binlogs that no replica needs.
    #[command(
        after_help = "Quorate's account needs an extra grant for this: BINLOG_ADMIN on MySQL, BINLOG ADMIN on \
             MariaDB."
    )]
    PurgeLogs {
        /// Server whose binlogs are deleted.
        server: String,
        /// Oldest binlog to keep (default: the oldest that a replica still reads).
        #[arg(long, value_name = "BINLOG")]
        before: Option<String>,
        #[command(flatten)]
        way: RunFlags,
    },
    /// Show, save or resolve transactions that the primary lacks.
    #[command(
        after_help = "--export saves the transactions as a binlog file for mysqlbinlog or mariadb-binlog, up to \
             4 GiB. Only you can read the file. Quorate never replays it.\n\n\
             --adopt commits empty transactions with the errant GTIDs on the primary (MySQL only). \
             No replica will request them afterwards, so the server can be promoted again. The rows \
             that they changed remain on that server only. Tagged GTIDs need the grant \
             TRANSACTION_GTID_TAG."
    )]
    Errant {
        /// Server to inspect, or a cluster to inspect all of its servers.
        target: String,
        /// Inject the server's errant GTIDs on the primary as empty transactions.
        #[arg(long)]
        adopt: bool,
        /// Remove the errant GTIDs from a MySQL server's executed set; this deletes its binlogs.
        #[arg(long, conflicts_with = "adopt")]
        rebuild: bool,
        /// Save the server's errant transactions in a new binlog file.
        #[arg(long, value_name = "FILE", conflicts_with_all = ["adopt", "rebuild", "dry_run", "no_wait"])]
        export: Option<std::path::PathBuf>,
        /// Save the export even if some transactions are missing from the binlogs.
        #[arg(long, requires = "export")]
        allow_partial: bool,
        #[command(flatten)]
        way: RunFlags,
    },
    /// List topology and server changes, or cancel one.
    Operations {
        /// Interrupt this operation, and wait for its rollback.
        #[arg(long, value_name = "ID", conflicts_with_all = ["cluster", "limit", "page_size"])]
        cancel: Option<u64>,
        /// Show only this cluster's operations.
        cluster: Option<String>,
        /// Maximum number of operations to list.
        #[arg(long, default_value_t = 20, value_name = "N", conflicts_with = "page_size")]
        limit: u32,
        #[command(flatten)]
        page: PageArgs,
    },
}

/// An action on a replica's replication threads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum ReplicaAction {
    /// Start the IO and SQL threads.
    Start,
    /// Stop the IO and SQL threads.
    Stop,
    /// Stop both threads and start them again.
    Restart,
    /// Skip the transaction that failed; the replica will lack its changes.
    Skip,
    /// Discard the unapplied relay log and fetch it again. Needs GTIDs.
    Reset,
    /// Switch to the replication account in the nodes' configuration, if the source accepts it.
    RenewAccount,
}

/// On or off.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Switch {
    On,
    Off,
}

/// Options of `drain` and `evacuate`.
#[derive(Debug, Clone, Args)]
#[group(skip)]
pub struct DrainArgs {
    /// How long the servers stay in downtime and cannot be promoted, such as 30m or 2h.
    #[arg(long = "for", value_name = "TIME", value_parser = parse_duration)]
    pub for_: DurationArg,
    /// Reason, recorded in the audit log.
    #[arg(long)]
    pub why: String,
    /// Show what would be moved; change nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// Safety check to skip in the switchover, if the primary is drained.
    #[arg(long, value_enum, value_name = "RULE")]
    pub waive: Vec<super::SwitchoverWaive>,
}

/// Flags shared by the subcommands that start an operation.
#[derive(Debug, Clone, Copy, Args)]
#[group(skip)]
pub struct RunFlags {
    /// Show the plan; change nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// Return as soon as the operation has started.
    #[arg(long)]
    pub no_wait: bool,
}
