//! The released items of `quorate_cli`.

#[doc(no_inline)]
pub use quorate_cli::{
    Cli, CliError, Color, Command, Connect, EXIT_FAILED, EXIT_NO_LEADER, EXIT_UNREACHABLE, EXIT_USAGE,
    NodesCommand, Printer, ProxyArgs, channels, login, parse, report, run,
};
#[doc(hidden)]
#[deprecated = "renamed"]
pub use quorate_cli::{Command as Verb, NodesCommand as NodesVerb, channels as ways};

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
