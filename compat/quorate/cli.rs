//! The released items of `quorate_cli`.

#[doc(no_inline)]
pub use quorate_cli::{
    CliError, Color, Connect, EXIT_FAILED, EXIT_NO_LEADER, EXIT_UNREACHABLE, EXIT_USAGE, NodesCommand,
    Printer, ProxyArgs, channels, login, report,
};
#[doc(hidden)]
#[deprecated = "renamed"]
pub use {
    crate::twins::cli::Command as Verb,
    quorate_cli::{NodesCommand as NodesVerb, channels as ways},
};

pub use crate::twins::cli::{Cli, Command};

/// The released `InitArgs` has no field for `--credentials`, so its value travels in `nodes` after this character, which
/// no command line can contain.
const CREDENTIALS_PREFIX: char = '\0';

/// Parses the command line. If it is invalid, prints an error and exits with code 2.
pub fn parse() -> Cli {
    let quorate_cli::Invocation { mut cli, credentials } = quorate_cli::parse();
    if let (quorate_cli::Command::Init(init), Some(name)) = (&mut cli.verb, credentials) {
        init.nodes = vec![format!("{CREDENTIALS_PREFIX}{name}")];
    }
    cli.into()
}

/// Runs a client subcommand and prints its result.
pub async fn run(cli: Cli) -> std::process::ExitCode {
    let credentials = match &cli.verb {
        Command::Init(init) => {
            init.nodes.first().and_then(|node| node.strip_prefix(CREDENTIALS_PREFIX)).map(str::to_owned)
        }
        _ => None,
    };
    quorate_cli::run(quorate_cli::Invocation { cli: cli.into(), credentials }).await
}

pub mod args {
    #[doc(no_inline)]
    pub use quorate_cli::args::{
        ArrangeCommand, CertificateCommand, CertificateDirs, Color, Connect, DrainArgs, DrillArgs,
        DrillsArgs, ImportArgs, ImportCommand, InitArgs, LogFormat, NodesCommand, PageArgs, PolicyCommand,
        ProxyArgs, RecoveryMode, ReplicaAction, ReseedArgs, ReseedsArgs, Rule, RunFlags, ServersTls,
        SuspensionArgs, Switch, SwitchoverWaive, Waive,
    };
    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use quorate_cli::args::{
        ArrangeCommand as ArrangeVerb, DrainArgs as WorkArgs, ImportCommand as ImportVerb,
        NodesCommand as NodesVerb, PolicyCommand as PolicyVerb, RecoveryMode as OnOff,
        ReplicaAction as Threads, RunFlags as Way, SuspensionArgs as PauseArgs,
    };

    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use crate::twins::cli::Command as Verb;
    pub use crate::twins::cli::{Cli, Command, EventArgs};
}

pub mod orchestrator {
    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use quorate_cli::orchestrator::is_invoked_as_orchestrator as is_called;
    #[doc(no_inline)]
    pub use quorate_cli::orchestrator::{is_invoked_as_orchestrator, run};
}
