//! The released shapes of the command line. The living types do the parsing.

use std::path::PathBuf;

use clap::{ArgMatches, Error, error::ErrorKind};
use quorate_cli::{
    DurationArg,
    args::{
        self as living, ArrangeCommand, CertificateCommand, Color, Connect, DrillArgs, DrillsArgs,
        ImportCommand, InitArgs, LogFormat, NodesCommand, PageArgs, PolicyCommand, ProxyArgs, RecoveryMode,
        ReseedArgs, ReseedsArgs, Rule, SuspensionArgs, SwitchoverWaive, Waive,
    },
};

twin! {
    /// A subcommand.
    #[derive(Debug)]
    pub enum Command {
        Status { cluster: Option<String> },
        ListClusters(args: PageArgs),
        Clusters,
        Topology { cluster: Option<String>, plain: bool, table: bool },
        Problems { cluster: Option<String>, page: PageArgs },
        Check { target: String },
        Explain { what: String },
        Plan { cluster: String },
        Candidate { cluster: String },
        Recoveries { cluster: Option<String>, limit: u32, page: PageArgs },
        Observations { cluster: Option<String>, limit: u32, page: PageArgs },
        Recovery { id: u64 },
        Events(args: EventArgs),
        Ack { recovery: Option<u64>, cluster: Option<String>, all: bool, comment: String },
        Switchover {
            cluster: String,
            to: Option<String>,
            dry_run: bool,
            kill_writers: bool,
            waive: Vec<SwitchoverWaive>,
            no_wait: bool,
        },
        Drill(args: DrillArgs),
        Drills(args: DrillsArgs),
        Failover { cluster: String, to: Option<String>, dry_run: bool, waive: Vec<Waive>, no_wait: bool },
        Discover {
            address: String,
            file: Option<String>,
            parallel: u8,
            alias: Option<String>,
            credentials: Option<String>,
            dry_run: bool,
        },
        TakeOver { address: String, alias: Option<String>, credentials: Option<String>, dry_run: bool },
        Arrange(args: ArrangeCommand),
        Import(args: ImportCommand),
        Forget { cluster: Option<String>, server: Option<String>, dry_run: bool },
        Alias { cluster: String, alias: Option<String>, remove: bool },
        Credentials { cluster: Option<String>, name: Option<String> },
        Reseed(args: ReseedArgs),
        Reseeds(args: ReseedsArgs),
        Confirm { server: String },
        RecoveriesEnabled { switch: RecoveryMode, cluster: Option<String>, why: String },
        Downtime { server: String, pause: SuspensionArgs },
        Maintenance { cluster: String, pause: SuspensionArgs },
        PromotionRule { server: String, rule: Rule, for_: Option<DurationArg> },
        Tag { targets: Vec<String>, set: Option<String>, remove: Option<String> },
        Settings,
        Policy(args: PolicyCommand),
        Nodes(args: NodesCommand),
        Init(args: InitArgs),
        Certificate(args: CertificateCommand),
        Serve { config: PathBuf, check: bool, observe_only: bool, log_format: LogFormat },
        Proxy(args: ProxyArgs),
        SupportBundle { file: PathBuf },
        Completions { shell: clap_complete::Shell },
        Manpages { dir: PathBuf },
    }
    living: living::Command, wrap: exit_as_unreleased,
}

/// Exits as for any other invalid command line.
fn exit_as_unreleased<T>(living: impl std::fmt::Debug) -> T {
    Error::raw(ErrorKind::InvalidSubcommand, format!("only the `quorate` program can run {living:?}\n"))
        .exit()
}

/// A command line.
#[derive(Debug)]
pub struct Cli {
    pub connect: Connect,
    pub json: bool,
    pub color: Color,
    pub verb: Command,
}

impl From<living::Cli> for Cli {
    fn from(living::Cli { connect, json, color, verb }: living::Cli) -> Self {
        Self { connect, json, color, verb: verb.into() }
    }
}

impl From<Cli> for living::Cli {
    fn from(Cli { connect, json, color, verb }: Cli) -> Self {
        Self { connect, json, color, verb: verb.into() }
    }
}

/// The arguments of `quorate events`.
#[derive(Debug)]
pub struct EventArgs {
    pub follow: bool,
    pub from: Option<u64>,
    pub limit: u32,
    pub cluster: Option<String>,
    pub kinds: Vec<String>,
}

impl From<living::EventArgs> for EventArgs {
    fn from(living: living::EventArgs) -> Self {
        match living {
            living::EventArgs { follow, from, limit, cluster, kinds, since: None, until: None } => {
                Self { follow, from, limit, cluster, kinds }
            }
            other => exit_as_unreleased(other),
        }
    }
}

impl From<EventArgs> for living::EventArgs {
    fn from(EventArgs { follow, from, limit, cluster, kinds }: EventArgs) -> Self {
        Self { follow, from, limit, cluster, kinds, since: None, until: None }
    }
}

/// Implements clap's traits for twins through their living types.
macro_rules! parse_as_living {
    ($($name:ident: $kind:ident { $($augment:ident),* $(; $has:ident)? })*) => {$(
        impl clap::FromArgMatches for $name {
            fn from_arg_matches(matches: &ArgMatches) -> Result<Self, Error> {
                living::$name::from_arg_matches(matches).map(Into::into)
            }

            fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
                Self::from_arg_matches(matches).map(|parsed| *self = parsed)
            }
        }

        impl clap::$kind for $name {
            $(fn $augment(command: clap::Command) -> clap::Command {
                living::$name::$augment(command)
            })*
            $(fn $has(name: &str) -> bool {
                living::$name::$has(name)
            })?
        }
    )*};
}

parse_as_living! {
    Cli: Args { augment_args, augment_args_for_update }
    EventArgs: Args { augment_args, augment_args_for_update }
    Command: Subcommand { augment_subcommands, augment_subcommands_for_update; has_subcommand }
}

impl clap::CommandFactory for Cli {
    fn command() -> clap::Command {
        living::Cli::command()
    }

    fn command_for_update() -> clap::Command {
        living::Cli::command_for_update()
    }
}

impl clap::Parser for Cli {}
