//! Verbs that change who replicates from whom.

use clap::{ArgGroup, Args, Subcommand};

use crate::cli::duration::{Span, span, span_or_none};

/// One wish each.
#[derive(Debug, Subcommand)]
pub enum ArrangeVerb {
    /// Move replicas below another server, or up beside their source. All of them, or none.
    #[command(
        group = ArgGroup::new("who").required(true).args(["servers", "replicas_of"]),
        group = ArgGroup::new("where").required(true).args(["below", "up"]),
        after_help = "Examples:\n  quorate move db3.example:3306 db4.example:3306 --below db2.example:3306 --dry-run\n  quorate move --replicas-of db2.example:3306 --below db5.example:3306 --matching 'db-eu-*'\n  quorate move db3.example:3306 --up"
    )]
    Move {
        /// Which.
        #[arg(value_name = "SERVER")]
        servers: Vec<String>,
        /// All replicas of this one.
        #[arg(long, value_name = "SERVER", conflicts_with = "up")]
        replicas_of: Option<String>,
        /// Only those whose HOST:PORT is like this; * stands for anything.
        #[arg(long, value_name = "PATTERN", requires = "replicas_of")]
        matching: Option<String>,
        /// Their new source.
        #[arg(long, value_name = "SERVER")]
        below: Option<String>,
        /// Beside the source that they have now.
        #[arg(long)]
        up: bool,
        /// How it is done.
        #[command(flatten)]
        way: Way,
    },
    /// Put the best replica of a server above its others.
    Regroup {
        /// Whose replicas.
        server: String,
        /// How it is done.
        #[command(flatten)]
        way: Way,
    },
    /// Let a server and its source, which is not the primary, change places.
    Swap {
        /// Which.
        server: String,
        /// How it is done.
        #[command(flatten)]
        way: Way,
    },
    /// Let the primary replicate from one of its replicas, too (co-primaries). Only the primary takes writes.
    Pair {
        /// Which replica.
        server: String,
        /// End it: the primary replicates from nobody.
        #[arg(long)]
        end: bool,
        /// How it is done.
        #[command(flatten)]
        way: Way,
    },
    /// Make the tree what a file says: as `quorate topology` prints it, with lines moved.
    #[command(
        group = ArgGroup::new("tree").required(true).args(["file", "edit"]),
        after_help = "What stands in [] is not read; who is not named stays. The difference is shown before anything is done.\nExamples:\n  quorate arrange orders --edit\n  quorate topology orders > tree; vi tree; quorate arrange orders tree --dry-run"
    )]
    Arrange {
        /// Which cluster.
        cluster: String,
        /// File with the wished tree; - for the standard input.
        file: Option<String>,
        /// Change the present tree in your editor ($VISUAL, $EDITOR).
        #[arg(long)]
        edit: bool,
        /// Do not ask before it is done.
        #[arg(long)]
        yes: bool,
        /// How it is done.
        #[command(flatten)]
        way: Way,
    },
    /// Take servers out for work: a primary is switched over, their replicas go beside them, nobody promotes them.
    #[command(
        after_help = "Example:\n  quorate drain db2.example:3306 --for 1h --why 'kernel upgrade, T-77'\n  quorate return db2.example:3306"
    )]
    Drain {
        /// Which; all of one cluster.
        #[arg(value_name = "SERVER", required = true)]
        servers: Vec<String>,
        /// How it is done.
        #[command(flatten)]
        work: WorkArgs,
    },
    /// End what `drain` began: the replicas come back, downtime and promotion rule end.
    Return {
        /// Which.
        #[arg(value_name = "SERVER", required_unless_present = "datacenter")]
        servers: Vec<String>,
        /// All servers of this datacenter.
        #[arg(long, value_name = "DC", conflicts_with = "servers")]
        datacenter: Option<String>,
        /// Show what would be moved; change nothing.
        #[arg(long)]
        dry_run: bool,
    },
    /// Drain all servers of a datacenter (policy `datacenters`), one cluster after the other.
    #[command(
        after_help = "Example:\n  quorate evacuate --datacenter dc1 --for 4h --why 'power, T-78'\n  quorate return --datacenter dc1"
    )]
    Evacuate {
        /// Which.
        #[arg(long, value_name = "DC")]
        datacenter: String,
        /// How it is done.
        #[command(flatten)]
        work: WorkArgs,
    },
    /// Let servers apply all that they received and replicate from nobody, until `attach`.
    Detach {
        /// Which.
        #[arg(value_name = "SERVER", required = true)]
        servers: Vec<String>,
        /// How it is done.
        #[command(flatten)]
        way: Way,
    },
    /// Let detached servers follow their old source again.
    Attach {
        /// Which.
        #[arg(value_name = "SERVER", required = true)]
        servers: Vec<String>,
        /// How it is done.
        #[command(flatten)]
        way: Way,
    },
    /// Start, stop, restart or mend replication on one server.
    #[command(
        after_help = "A stopped replica has applied all that it received. Refused where commits of a semi-sync primary would wait."
    )]
    Replica {
        /// What.
        #[arg(value_enum)]
        what: Threads,
        /// Where.
        server: String,
        /// How it is done.
        #[command(flatten)]
        way: Way,
    },
    /// Let commits of a cluster wait until replicas have received them, or not.
    #[command(
        after_help = "`on` enables the replica side on every direct replica, which restarts its IO thread, and then the source side on the primary. It raises the timeout to its maximum (49 days), makes commits wait even while no replica is connected, and sets the wait point to AFTER_SYNC. Quorate restores these settings after restarts and failovers. On MySQL it also persists them, with read_only and super_read_only, for the next start of every member, if its account has PERSIST_RO_VARIABLES_ADMIN.\n\nExamples:\n  quorate semi-sync on orders --acks 2\n  quorate semi-sync off orders"
    )]
    SemiSync {
        /// On or off.
        #[arg(value_enum)]
        switch: Switch,
        /// Which cluster.
        cluster: String,
        /// How many replicas.
        #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
        acks: u32,
        /// How it is done.
        #[command(flatten)]
        way: Way,
    },
    /// Have a server refuse clients' writes, or take them.
    ReadOnly {
        /// On or off.
        #[arg(value_enum)]
        switch: Switch,
        /// Which.
        server: String,
        /// How it is done.
        #[command(flatten)]
        way: Way,
    },
    /// Let a replica apply what comes some time late; 0s ends that.
    Delay {
        /// Which.
        server: String,
        /// How late.
        #[arg(value_name = "TIME", value_parser = span_or_none)]
        late: Span,
        /// How it is done.
        #[command(flatten)]
        way: Way,
    },
    /// Begin a new binlog on a server.
    FlushLogs {
        /// Which.
        server: String,
        /// How it is done.
        #[command(flatten)]
        way: Way,
    },
    /// Delete binlogs of a server that none of its replicas needs.
    #[command(
        after_help = "Needs a grant that Quorate's account has not by itself: BINLOG_ADMIN on MySQL, BINLOG ADMIN on MariaDB."
    )]
    PurgeLogs {
        /// Which.
        server: String,
        /// The first that is kept; the oldest that a replica still reads if left out.
        #[arg(long, value_name = "BINLOG")]
        before: Option<String>,
        /// How it is done.
        #[command(flatten)]
        way: Way,
    },
    /// Show transactions that a server holds and the primary lacks.
    #[command(
        after_help = "--adopt lets the primary commit empty transactions of these names (MySQL): nobody asks for them any more, and the\nserver may be promoted. What they wrote stays on that server alone. Names with a tag need the grant TRANSACTION_GTID_TAG."
    )]
    Errant {
        /// A server, or a cluster for all of its servers.
        target: String,
        /// Make those of this server known to the cluster, as empty ones.
        #[arg(long)]
        adopt: bool,
        /// Let this server forget their names instead. Its binlogs are deleted.
        #[arg(long, conflicts_with = "adopt")]
        rebuild: bool,
        /// How it is done.
        #[command(flatten)]
        way: Way,
    },
    /// List operations that moved or changed servers, newest first.
    Operations {
        /// Only of this cluster.
        cluster: Option<String>,
        /// At most this many.
        #[arg(long, default_value_t = 20, value_name = "N")]
        limit: u32,
    },
}

/// What becomes of a replica's threads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Threads {
    /// They run.
    Start,
    /// They stand.
    Stop,
    /// They begin anew.
    Restart,
    /// They go on behind the transaction that could not be applied. What it changed is missing there from then on.
    Skip,
    /// What was received and not applied is thrown away and received anew.
    Reset,
    /// They log in with the account of the nodes' files from now on, once the source has let that in.
    RenewAccount,
}

/// On or off.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Switch {
    /// On.
    On,
    /// Off.
    Off,
}

/// The work for which servers are taken out.
#[derive(Debug, Clone, Args)]
#[group(skip)]
pub struct WorkArgs {
    /// For how long they are in downtime, and not promoted, at most: 30m, 2h.
    #[arg(long = "for", value_name = "TIME", value_parser = span)]
    pub for_: Span,
    /// Why.
    #[arg(long)]
    pub why: String,
    /// Show what would be moved; change nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// Check to waive for the switchover, if the primary is among the servers.
    #[arg(long, value_enum, value_name = "RULE")]
    pub waive: Vec<super::SwitchoverWaive>,
}

/// How it is done.
#[derive(Debug, Clone, Copy, Args)]
#[group(skip)]
pub struct Way {
    /// Show the plan; change nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// Do not wait for the end.
    #[arg(long)]
    pub no_wait: bool,
}
