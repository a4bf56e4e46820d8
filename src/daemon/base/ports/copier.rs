//! What a node needs for reseeds beyond the other ports: the executor's SQL for copies, the copy command, and
//! the directory for saved transactions.

use std::{path::PathBuf, sync::Arc};

use futures::{FutureExt as _, future::BoxFuture};
use quorate_api::WorkerThread;
use quorate_config::Config;
use quorate_executor::Executor;
use quorate_model::{
    address::Address,
    binlog_export::ExportSelection,
    gtid::GtidSet,
    rewind::{Tail, TailError, Undo},
};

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
pub struct Copier {
    pub tails: Arc<dyn Tails>,
    pub executor: Arc<Executor>,
    pub settings: CopySettings,
}

/// Reads what a rewind undoes from a server's binlogs.
pub trait Tails: Send + Sync {
    /// Reads the tail of a server that has `executed`.
    fn tail(
        self: Arc<Self>,
        address: Address,
        selection: ExportSelection,
        executed: GtidSet,
    ) -> BoxFuture<'static, Result<Tail, TailError>>;
    /// Reads the statements that undo a tail.
    fn undo(self: Arc<Self>, address: Address, tail: Tail) -> BoxFuture<'static, Result<Undo, TailError>>;
}

/// Each reading has a thread of its own, because it can take seconds of CPU time.
impl Tails for Executor {
    fn tail(
        self: Arc<Self>,
        address: Address,
        selection: ExportSelection,
        executed: GtidSet,
    ) -> BoxFuture<'static, Result<Tail, TailError>> {
        let read = async move { self.read_tail(&address, selection, &executed).await };
        async { WorkerThread::new("rewind").run(read).await }.boxed()
    }

    fn undo(self: Arc<Self>, address: Address, tail: Tail) -> BoxFuture<'static, Result<Undo, TailError>> {
        let read = async move { self.read_undo(&address, &tail).await };
        async { WorkerThread::new("rewind").run(read).await }.boxed()
    }
}
