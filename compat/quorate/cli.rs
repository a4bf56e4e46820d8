//! The released items of `quorate_cli`.

#[doc(no_inline)]
pub use quorate_cli::{
    Cli, CliError, Color, Command, Connect, EXIT_FAILED, EXIT_NO_LEADER, EXIT_UNREACHABLE, EXIT_USAGE,
    NodesCommand, Printer, ProxyArgs, channels, login, report,
};
#[doc(hidden)]
#[deprecated = "renamed"]
pub use quorate_cli::{Command as Verb, NodesCommand as NodesVerb, channels as ways};

/// The released `InitArgs` has no field for `--credentials`, so its value travels in `nodes` after this character, which
/// no command line can contain.
const CREDENTIALS_PREFIX: char = '\0';

/// Parses the command line. If it is invalid, prints an error and exits with code 2.
pub fn parse() -> Cli {
    let quorate_cli::Invocation { mut cli, credentials } = quorate_cli::parse();
    if let (Command::Init(init), Some(name)) = (&mut cli.verb, credentials) {
        init.nodes = vec![format!("{CREDENTIALS_PREFIX}{name}")];
    }
    cli
}

/// Runs a client subcommand and prints its result.
pub async fn run(cli: Cli) -> std::process::ExitCode {
    let credentials = match &cli.verb {
        Command::Init(init) => {
            init.nodes.first().and_then(|node| node.strip_prefix(CREDENTIALS_PREFIX)).map(str::to_owned)
        }
        _ => None,
    };
    quorate_cli::run(quorate_cli::Invocation { cli, credentials }).await
}

pub mod args {
    #[doc(no_inline)]
    pub use quorate_cli::args::{
        ArrangeCommand, CertificateCommand, CertificateDirs, Cli, Color, Command, Connect, DrainArgs,
        DrillArgs, DrillsArgs, EventArgs, ImportArgs, ImportCommand, InitArgs, LogFormat, NodesCommand,
        PageArgs, PolicyCommand, ProxyArgs, RecoveryMode, ReplicaAction, ReseedArgs, ReseedsArgs, Rule,
        RunFlags, ServersTls, SuspensionArgs, Switch, SwitchoverWaive, Waive,
    };
    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use quorate_cli::args::{
        ArrangeCommand as ArrangeVerb, Command as Verb, DrainArgs as WorkArgs, ImportCommand as ImportVerb,
        NodesCommand as NodesVerb, PolicyCommand as PolicyVerb, RecoveryMode as OnOff,
        ReplicaAction as Threads, RunFlags as Way, SuspensionArgs as PauseArgs,
    };
}

pub mod orchestrator {
    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use quorate_cli::orchestrator::is_invoked_as_orchestrator as is_called;
    #[doc(no_inline)]
    pub use quorate_cli::orchestrator::{is_invoked_as_orchestrator, run};
}
