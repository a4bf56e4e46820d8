//! The command-line arguments. Their doc comments are the text of `--help`.

mod applicable;
mod arrange;
mod drill;
mod help;
mod import;
mod init;
mod nodes;
mod pages;
mod policy;
mod proxy;
mod reseed;
mod values;

use std::path::PathBuf;

use clap::{ArgGroup, Args, Parser, Subcommand, value_parser};

pub(super) use self::{
    applicable::check_applicable,
    help::{listing_all, parser},
};
pub use self::{
    arrange::{ArrangeCommand, DrainArgs, ReplicaAction, RunFlags, Switch},
    drill::{DrillArgs, DrillsArgs},
    import::{ImportArgs, ImportCommand},
    init::{CertificateCommand, CertificateDirs, InitArgs, ServersTls},
    nodes::NodesCommand,
    pages::PageArgs,
    policy::PolicyCommand,
    proxy::ProxyArgs,
    reseed::{ReseedArgs, ReseedsArgs, RewindArgs},
    values::{Color, LogFormat, RecoveryMode, Rule, SwitchoverWaive, Waive},
};
use super::duration::{DurationArg, parse_duration};

const MAIN_HELP_FOOTER: &str = "\
Names:
  CLUSTER  an alias, a cluster id, or the address of any member
  SERVER   HOST:PORT, its id in JSON output, or HOST alone if unambiguous

Any node accepts commands and forwards them to the leader. To try several:
  export QUORATE_ENDPOINTS=a:7201,b:7201,c:7201

Exit codes:
  0  success
  1  refused or failed, including a switchover or failover that had started
  2  invalid usage; no change was requested
  3  no node is reachable
  4  the group has no leader or is not initialised, or the node was removed
  5  `check` found problems, or `drill` did not start because of one

First steps:
  quorate init                                        # set up the nodes
  quorate recoveries-enabled observe --why set-up     # no failovers yet
  quorate discover db1.example:3306 --alias orders    # add a cluster
  quorate semi-sync on orders                         # failovers need it
  quorate check orders                                # find what is missing
  quorate plan orders                                 # preview a failover
  quorate recoveries-enabled on                       # turn failovers on

Run `quorate help COMMAND` for a command's options and examples.";

/// Automatic failover for MySQL and MariaDB replication.
#[derive(Debug, Parser)]
#[command(name = "quorate", version, after_help = MAIN_HELP_FOOTER, max_term_width = 110)]
pub struct Cli {
    #[command(flatten)]
    pub connect: Connect,
    /// Print JSON with stable keys instead of text.
    #[arg(long, global = true, help_heading = "Output")]
    pub json: bool,
    /// When to use colour; `auto` means on a terminal, unless NO_COLOR is set.
    #[arg(long, global = true, value_enum, default_value_t, value_name = "WHEN", help_heading = "Output")]
    pub color: Color,
    #[command(subcommand)]
    pub verb: Command,
}

/// Options for connecting to a node.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Connection")]
pub struct Connect {
    /// Client address of a node; repeat it to try several nodes in turn.
    #[arg(
        long = "endpoint",
        global = true,
        value_name = "HOST:PORT",
        env = "QUORATE_ENDPOINTS",
        hide_env_values = true,
        value_delimiter = ',',
        default_value = "127.0.0.1:7201"
    )]
    pub endpoints: Vec<String>,
    /// PEM file of the CA that signed the nodes' certificates; enables TLS.
    #[arg(long, global = true, value_name = "FILE", env = "QUORATE_TLS_CA", hide_env_values = true)]
    pub tls_ca: Option<PathBuf>,
    /// PEM file of your client certificate.
    #[arg(
        long,
        global = true,
        value_name = "FILE",
        env = "QUORATE_TLS_CERT",
        hide_env_values = true,
        requires = "tls_key"
    )]
    pub tls_cert: Option<PathBuf>,
    /// PEM file of your client certificate's private key.
    #[arg(
        long,
        global = true,
        value_name = "FILE",
        env = "QUORATE_TLS_KEY",
        hide_env_values = true,
        requires = "tls_cert"
    )]
    pub tls_key: Option<PathBuf>,
    /// Name in the nodes' certificates, if it differs from the endpoint's host.
    #[arg(long, global = true, value_name = "NAME", env = "QUORATE_TLS_NAME", hide_env_values = true)]
    pub tls_name: Option<String>,
    /// File that contains your NAME:PASSWORD, if the nodes require a login.
    #[arg(long, global = true, value_name = "FILE", env = "QUORATE_LOGIN_FILE", hide_env_values = true)]
    pub login_file: Option<PathBuf>,
    /// How long to wait for each response.
    #[arg(long, global = true, value_name = "TIME", default_value = "30s", value_parser = parse_duration)]
    pub timeout: DurationArg,
    /// Read the node's local state, even without a leader; it may be out of date.
    #[arg(long, global = true)]
    pub stale: bool,
    /// Name recorded in the audit log (default: your login and host).
    #[arg(long, global = true, value_name = "NAME", env = "QUORATE_BY", hide_env_values = true)]
    pub by: Option<String>,
    /// Idempotency key: a change repeated with the same id is applied only once (default: a random id).
    #[arg(long, global = true, value_name = "ID")]
    pub request_id: Option<String>,
}

/// The subcommands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Show nodes, primaries, problems and cooldowns at a glance.
    #[command(after_help = STATUS_HELP)]
    Status {
        /// Show only this cluster, and list its servers.
        cluster: Option<String>,
    },
    /// List clusters with their primaries and problems.
    Clusters(PageArgs),
    /// Show a cluster's replication topology.
    #[command(after_help = TREE_HELP)]
    Topology {
        /// Cluster to show; optional if there is only one.
        cluster: Option<String>,
        /// Print only the tree, without colour or line wrapping.
        #[arg(long)]
        plain: bool,
        /// Print a table with column headings instead of the tree.
        #[arg(long, conflicts_with = "plain")]
        table: bool,
    },
    /// List current problems, most severe first.
    #[command(after_help = "For advice on a problem, run `quorate explain CODE`.")]
    Problems {
        /// Show only this cluster's problems.
        cluster: Option<String>,
        #[command(flatten)]
        page: PageArgs,
    },
    /// Check that a failover would work, and suggest fixes.
    #[command(
        after_help = "Tests grants, accounts, timeouts and durability settings from every node. Changes \
             nothing. Exits with code 5 if it finds a problem."
    )]
    Check {
        /// Cluster or server to check.
        target: String,
    },
    /// Explain a cluster's state, a problem code or a refusal.
    #[command(
        after_help = "For a cluster, shows each node's verdict, whether a quorum agrees, and what would prevent an automatic recovery. For a problem code or a refusal reason, prints what it means and what to do."
    )]
    Explain {
        /// Cluster, problem code or refusal reason; the last two need no running node.
        #[arg(value_name = "CLUSTER|CODE")]
        what: String,
    },
    /// Show what would happen if the primary failed now.
    Plan {
        /// Cluster to plan a failover for.
        cluster: String,
    },
    /// Print the address of the best promotion candidate.
    Candidate {
        /// Cluster to choose a candidate in.
        cluster: String,
    },
    /// List failovers and switchovers, newest first.
    Recoveries {
        /// Show only this cluster's recoveries.
        cluster: Option<String>,
        /// Maximum number of recoveries to list.
        #[arg(long, default_value_t = 20, value_name = "N", conflicts_with = "page_size")]
        limit: u32,
        #[command(flatten)]
        page: PageArgs,
    },
    /// List failures recorded in observe mode.
    Observations {
        /// Show only this cluster's failures.
        cluster: Option<String>,
        /// Maximum number of failures to list.
        #[arg(long, default_value_t = 20, value_name = "N", conflicts_with = "page_size")]
        limit: u32,
        #[command(flatten)]
        page: PageArgs,
    },
    /// Show one recovery: data loss, evidence and steps.
    Recovery {
        /// Recovery id, as listed by `quorate recoveries`.
        id: u64,
    },
    /// List or follow events, oldest first.
    Events(EventArgs),
    /// Acknowledge recoveries, which ends their cooldown.
    #[command(
        group = ArgGroup::new("scope").required(true).args(["recovery", "cluster", "all"]),
        after_help = "After a completed failover, further automatic failovers of the cluster are blocked for \
             a while (policy `block_for_ms`). Acknowledging the recovery lifts the block."
    )]
    Ack {
        /// Id of the recovery to acknowledge.
        recovery: Option<u64>,
        /// Acknowledge all recoveries of this cluster.
        #[arg(long)]
        cluster: Option<String>,
        /// Acknowledge all recoveries, and reset the fleet-wide circuit breaker.
        #[arg(long)]
        all: bool,
        /// Comment, recorded in the audit log.
        #[arg(long)]
        comment: String,
    },
    /// Replace a healthy primary without losing writes.
    #[command(
        after_help = "The old primary becomes a replica. The switchover is refused if a long statement or a \
             table lock would prolong the write pause, or if a prepared XA transaction exists."
    )]
    Switchover {
        /// Cluster to switch over.
        cluster: String,
        /// Replica to promote (default: the best candidate).
        #[arg(long, value_name = "SERVER")]
        to: Option<String>,
        /// Show the plan and how each candidate was judged; change nothing.
        #[arg(long)]
        dry_run: bool,
        /// Kill client sessions with open transactions, running statements or table locks, instead of
        /// refusing.
        #[arg(long)]
        kill_writers: bool,
        /// Safety check to skip.
        #[arg(long, value_enum, value_name = "RULE")]
        waive: Vec<SwitchoverWaive>,
        /// Return as soon as the switchover has started.
        #[arg(long)]
        no_wait: bool,
    },
    /// Rehearse a change of primary: switch over and back.
    #[command(after_help = drill::DRILL_HELP)]
    Drill(DrillArgs),
    /// List drills, newest first.
    Drills(DrillsArgs),
    /// Force a failover now.
    #[command(
        after_help = "The safety checks of an automatic failover apply, except for those named with --waive."
    )]
    Failover {
        /// Cluster to fail over.
        cluster: String,
        /// Replica to promote (default: the best candidate).
        #[arg(long, value_name = "SERVER")]
        to: Option<String>,
        /// Show the plan and how each candidate was judged; change nothing.
        #[arg(long)]
        dry_run: bool,
        /// Safety check to skip; may be repeated.
        #[arg(long, value_enum, value_name = "RULE")]
        waive: Vec<Waive>,
        /// Return as soon as the failover has started.
        #[arg(long)]
        no_wait: bool,
    },
    /// Add a cluster, or rescan a known one.
    #[command(after_help = DISCOVER_HELP)]
    Discover {
        /// HOST[:PORT] of any server in the cluster (default port: 3306).
        #[allow(rustdoc::broken_intra_doc_links)] // the comment is shown to users
        #[arg(
            default_value = "",
            hide_default_value = true,
            required_unless_present = "file",
            conflicts_with = "file"
        )]
        address: String,
        /// Add the clusters of all servers in this file; `-` is standard input.
        #[arg(long, value_name = "FILE", conflicts_with = "alias")]
        file: Option<String>,
        /// Number of servers from --file to discover at once.
        #[arg(long, value_name = "N", default_value_t = 32, value_parser = value_parser!(u8).range(1..=48))]
        parallel: u8,
        /// Name for the cluster, if it is new.
        #[arg(long)]
        alias: Option<String>,
        /// Log in with `[credentials.NAME]` of the nodes' configuration.
        #[arg(long, value_name = "NAME")]
        credentials: Option<String>,
        /// Show the servers that were found; change nothing.
        #[arg(long)]
        dry_run: bool,
    },
    /// Add a cluster that another Quorate group manages.
    #[command(
        after_help = "Replaces the other group's ownership marker on the servers. That group notices within a \
             minute and stops recovering them. Also use this for a copy of a managed cluster, which \
             carries the same marker."
    )]
    TakeOver {
        /// HOST[:PORT] of any server in the cluster (default port: 3306).
        #[allow(rustdoc::broken_intra_doc_links)] // the comment is shown to users
        address: String,
        /// Name for the cluster, if it is new.
        #[arg(long)]
        alias: Option<String>,
        /// Log in with `[credentials.NAME]` of the nodes' configuration.
        #[arg(long, value_name = "NAME")]
        credentials: Option<String>,
        /// Show the servers that were found; change nothing.
        #[arg(long)]
        dry_run: bool,
    },
    #[command(flatten)]
    Arrange(ArrangeCommand),
    /// Import clusters and settings from another tool.
    #[command(subcommand)]
    Import(ImportCommand),
    /// Stop managing a cluster or a server.
    #[command(group = ArgGroup::new("what").required(true).args(["cluster", "server"]), after_help = "Nothing is changed on the servers.")]
    Forget {
        /// Alias or id of the cluster to forget.
        cluster: Option<String>,
        /// Forget only this server.
        #[arg(long)]
        server: Option<String>,
        /// Validate the request; change nothing.
        #[arg(long)]
        dry_run: bool,
    },
    /// Set or remove a cluster's name.
    #[command(group = ArgGroup::new("name").required(true).args(["alias", "remove"]))]
    Alias {
        /// Cluster to rename.
        cluster: String,
        /// New name, made of letters, digits, `-`, `_` and `.`.
        alias: Option<String>,
        /// Remove the cluster's name.
        #[arg(long)]
        remove: bool,
    },
    /// Show or change which accounts a cluster uses.
    Credentials {
        /// Cluster to show or change (default: show all).
        cluster: Option<String>,
        /// NAME of a `[credentials.NAME]` in the nodes' configuration, or `default`.
        name: Option<String>,
    },
    /// Undo a server's errant transactions, without a copy.
    #[command(after_help = reseed::REWIND_HELP)]
    Rewind(RewindArgs),
    /// Replace a server's data by a copy from another member.
    #[command(after_help = reseed::RESEED_HELP)]
    Reseed(ReseedArgs),
    /// List reseeds and rewinds, newest first.
    Reseeds(ReseedsArgs),
    /// Accept a replaced server, or end a quarantine.
    Confirm {
        /// Server whose identity changed, or which is quarantined.
        server: String,
    },
    /// Turn automatic recovery on, off, or to reporting only.
    #[command(
        after_help = "Manual failovers and switchovers remain possible. Use `observe` to run beside another \
             failover tool: Quorate records what it would have done about each failure, and `quorate \
             observations` compares that with what happened."
    )]
    RecoveriesEnabled {
        /// New mode of automatic recoveries.
        #[arg(value_enum)]
        switch: RecoveryMode,
        /// Apply to this cluster only (default: all clusters).
        #[arg(long)]
        cluster: Option<String>,
        /// Reason, recorded in the audit log; required for `off` and `observe`.
        #[arg(long, default_value = "")]
        why: String,
    },
    /// Suspend automatic recovery for one server.
    Downtime {
        /// Server whose failure must not start a recovery.
        server: String,
        #[command(flatten)]
        pause: SuspensionArgs,
    },
    /// Suspend automatic recovery for a cluster.
    Maintenance {
        /// Cluster in which no automatic recovery may start.
        cluster: String,
        #[command(flatten)]
        pause: SuspensionArgs,
    },
    /// Prefer or avoid a server as the new primary.
    PromotionRule {
        /// Server that the rule applies to.
        server: String,
        /// Preference for promoting the server.
        #[arg(value_enum)]
        rule: Rule,
        /// How long the rule applies (default: until it is changed).
        #[arg(long = "for", value_name = "TIME", value_parser = parse_duration)]
        for_: Option<DurationArg>,
    },
    /// Set or remove a tag on servers or clusters.
    #[command(
        after_help = "Tags are labels for operators and scripts. They do not affect Quorate's decisions.",
        group = ArgGroup::new("what").required(true).args(["set", "remove"])
    )]
    Tag {
        /// Servers or clusters to tag.
        #[arg(value_name = "SERVER|CLUSTER", required = true)]
        targets: Vec<String>,
        /// Tag to set, with an optional value.
        #[arg(long, value_name = "NAME[=VALUE]")]
        set: Option<String>,
        /// Tag to remove.
        #[arg(long, value_name = "NAME")]
        remove: Option<String>,
    },
    /// List downtimes, promotion rules, cooldowns and tags.
    Settings,
    /// Show or change the policy, which all nodes share.
    #[command(subcommand)]
    Policy(PolicyCommand),
    /// Create, inspect or change the Raft group.
    #[command(subcommand)]
    Nodes(NodesCommand),
    /// Generate certificates, configuration and account SQL.
    #[command(
        after_help = "Writes a CA, a directory for each node to copy to /etc/quorate, certificates for an admin \
             and a proxy, my.cnf fragments, and the SQL that creates the database accounts. If one of these files exists, \
             nothing is written. On a terminal and without --node, the command asks for what is missing.\n\n\
             Nodes on loopback addresses are a trial on one machine: each keeps its data in its own \
             directory, and nodes that share an address get consecutive ports."
    )]
    Init(InitArgs),
    /// Issue a certificate from the CA that `init` created.
    #[command(subcommand)]
    Certificate(CertificateCommand),
    /// Run a Quorate node.
    Serve {
        /// The node's configuration file; see deploy/quorate.toml.
        #[arg(long, value_name = "FILE", env = "QUORATE_CONFIG", hide_env_values = true)]
        config: PathBuf,
        /// Validate the configuration and the files that it refers to, then exit.
        #[arg(long)]
        check: bool,
        /// Never change a server, whatever the policy or operators request; only record what would have been
        /// done. For a trial beside another tool, start every node with this flag.
        #[arg(long)]
        observe_only: bool,
        /// Format of the log; `json` writes one object per line.
        #[arg(long, value_enum, default_value_t, value_name = "FORMAT", env = "QUORATE_LOG_FORMAT")]
        log_format: LogFormat,
    },
    /// Route client connections to the primary or replicas.
    Proxy(ProxyArgs),
    /// Write an archive for a bug report or a post-mortem.
    #[command(
        after_help = "Collects each node's version, configuration, metrics, policy, clusters, problems and recent \
             history. It needs no leader. Passwords are left out, and messages end where they could quote a \
             server or a hook. Host, cluster and user names remain. Up to 25 clusters are described in detail, \
             those with problems first."
    )]
    SupportBundle {
        /// Archive to create; it must not exist.
        #[arg(default_value = "quorate-support.tar.gz")]
        file: PathBuf,
    },
    /// Print a shell completion script.
    Completions {
        /// Shell to print the script for.
        #[arg(value_enum)]
        shell: clap_complete::Shell,
    },
    /// Write a man page for each command.
    Manpages {
        /// Directory for the pages; it is created, and pages of the same name are replaced.
        dir: PathBuf,
    },
}

const DISCOVER_HELP: &str = "\
One server is enough: Quorate finds its source and all replicas, at any depth.

FILE has one server per line, optionally followed by its cluster's alias:
  db1.example:3306  orders    # a comment
  db7.example
Servers that are already managed are skipped, so the command can be repeated.
It goes on after a failure, lists the failures at the end, and then exits with
code 1. The file may have up to 8 MiB.";

const STATUS_HELP: &str = "\
DURABILITY
  async          commits wait for no replica, so a failover could lose them
  semi-sync K/N  each commit waits for K of N replicas; `conditional` means
                 that a setting or an account is unsafe, or not known to be safe
  unprotected    semi-sync is configured, but does not protect commits now
AUTO-RECOVERY is `on` if a dead primary would be replaced now, `not ready` if
its failover would be refused, or the reason why none would start:
  running, observe, off, maintenance, downtime, cooldown, backoff, rate-limited
The lines under `failover` give each reason and what to do.";

const TREE_HELP: &str = "\
Each line of the tree: sign, server, [lag,status,version,mode,format,extras]
  sign    + replicating and recently probed; - otherwise; none on a root
  lag     seconds behind; null: not replicating; unknown: no recent probe
  status  ok, lag, nonreplicating, unchecked (has never responded),
          invalid (is not responding)
  mode    rw: writable; ro: read-only; ?: unknown
  format  binlog format, or nobinlog
  extras  >>: logs replica updates; GTID, GTID:errant; semi:source,
          semi:replica; co-primary; multi-source; downtimed; quarantined;
          replaced: a former primary; changed: its identity changed;
          fence: it is kept read-only until it rejoins;
          fence unknown: a request to make it read-only may still take effect";

/// Arguments of `quorate events`.
#[derive(Debug, Args)]
pub struct EventArgs {
    /// Keep printing new events until interrupted; reconnects if a node goes down.
    #[arg(long, short)]
    pub follow: bool,
    /// Start at this log index.
    #[arg(long, value_name = "INDEX")]
    pub from: Option<u64>,
    /// Number of events to list: the newest N, or the first N with --from.
    #[arg(long, short = 'n', value_name = "N", default_value_t = 50)]
    pub limit: u32,
    /// Show only this cluster's events.
    #[arg(long)]
    pub cluster: Option<String>,
    /// Show only events of this kind, such as recovery_started; may be repeated.
    #[arg(long = "kind", value_name = "KIND")]
    pub kinds: Vec<String>,
    /// List all events since this time: how long ago, such as 2h, or in UTC, such as "2026-01-31 03:00".
    #[arg(long, value_name = "TIME", conflicts_with_all = ["from", "limit"])]
    pub since: Option<String>,
    /// List only events before this time, written as for --since.
    #[arg(long, value_name = "TIME", conflicts_with_all = ["follow", "from"])]
    pub until: Option<String>,
}

/// The duration and reason of a downtime or maintenance.
#[derive(Debug, Args)]
#[group(skip)]
pub struct SuspensionArgs {
    /// Duration, such as 30m, 2h or 1d.
    #[arg(long = "for", value_name = "TIME", value_parser = parse_duration, required_unless_present = "end")]
    pub for_: Option<DurationArg>,
    /// Reason, recorded in the audit log.
    #[arg(long, required_unless_present = "end")]
    pub why: Option<String>,
    /// End the suspension now.
    #[arg(long, conflicts_with_all = ["for_", "why"])]
    pub end: bool,
}
