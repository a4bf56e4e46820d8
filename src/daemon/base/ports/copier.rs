//! What a node needs for reseeds beyond the other ports: the executor's SQL for copies, the copy command, and
//! the directory for saved transactions.

use std::{path::PathBuf, sync::Arc};

use quorate_config::Config;
use quorate_executor::Executor;

/// A node's settings for reseeds.
#[derive(Debug, Clone)]
pub struct CopySettings {
    /// The path and the arguments of the copy command for MariaDB. Empty if there is none.
    pub command: Vec<String>,
    /// The directory in which errant transactions are saved.
    pub directory: PathBuf,
}

impl CopySettings {
    pub fn from_config(config: &Config) -> Self {
        let directory = config.data_dir.join("reseeds");
        // The path is shown to operators, who do not know the node's working directory.
        let directory = std::path::absolute(&directory).unwrap_or(directory);
        Self { command: config.reseed.command.clone(), directory }
    }
}

/// The means by which a node copies data between servers.
#[derive(Debug)]
pub struct Copier {
    pub executor: Arc<Executor>,
    pub settings: CopySettings,
}
