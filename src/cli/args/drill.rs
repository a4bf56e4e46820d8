//! The arguments of `quorate drill` and `quorate drills`.

use clap::Args;

use super::PageArgs;
use crate::duration::{DurationArg, parse_duration};

pub(super) const DRILL_HELP: &str = "\
Runs `check`, switches over to a replica and back, and verifies every replica
after each switchover. Writes pause twice. The times of the phases are shown
beside those of earlier drills. The drill continues if you interrupt this command.

Exit codes: 0 passed; 1 failed, or refused because the cluster is busy;
5 not started, because the cluster has a problem.";

/// Arguments of `quorate drill`.
#[derive(Debug, Args)]
pub struct DrillArgs {
    /// Cluster to drill.
    pub cluster: String,
    /// Replica to use as the temporary primary (default: the best candidate).
    #[arg(long, value_name = "SERVER")]
    pub to: Option<String>,
    /// How long to wait for the replicas, or to retry a refused switchover.
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = parse_duration)]
    pub wait: DurationArg,
    /// Run the checks and show the plan; change nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask for confirmation.
    #[arg(long, short)]
    pub yes: bool,
    /// Print nothing if the drill passes.
    #[arg(long, short, conflicts_with = "dry_run")]
    pub quiet: bool,
}

/// Arguments of `quorate drills`.
#[derive(Debug, Args)]
pub struct DrillsArgs {
    /// Show only this cluster's drills.
    pub cluster: Option<String>,
    /// Show the phases of this drill, beside those of earlier ones.
    #[arg(long, value_name = "ID", requires = "cluster", conflicts_with_all = ["limit", "page_size", "page_token"])]
    pub id: Option<u64>,
    /// Maximum number of drills to list.
    #[arg(long, default_value_t = 20, value_name = "N", conflicts_with = "page_size")]
    pub limit: u32,
    #[command(flatten)]
    pub page: PageArgs,
}
