//! The subcommands of `import`.

use std::path::PathBuf;

use clap::{ArgGroup, Args, Subcommand};

/// Import clusters and settings from another tool.
#[derive(Debug, Subcommand)]
pub enum ImportCommand {
    /// Import orchestrator's configuration, clusters and settings.
    #[command(
        group = ArgGroup::new("state").args(["api", "sqlite", "mysql"]),
        after_help = "The import first puts Quorate in observe mode, so orchestrator stays in charge and \
             `quorate observations` compares the two. To cut over, disable orchestrator's recoveries, \
             then run `quorate recoveries-enabled on`."
    )]
    Orchestrator(ImportArgs),
}

/// The sources of an import from orchestrator.
#[derive(Debug, Args)]
#[group(skip)]
pub struct ImportArgs {
    /// orchestrator's JSON configuration file.
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// Read clusters and settings from orchestrator's HTTP API.
    #[arg(long, value_name = "URL")]
    pub api: Option<String>,
    /// Read them from the SQLite file of a stopped orchestrator node.
    #[arg(long, value_name = "FILE")]
    pub sqlite: Option<PathBuf>,
    /// Read them from orchestrator's MySQL backend.
    #[arg(long, value_name = "USER:PASSWORD@HOST:PORT/SCHEMA")]
    pub mysql: Option<String>,
    /// Show what would be imported; change nothing.
    #[arg(long)]
    pub dry_run: bool,
}
