//! `quorate proxy`: stands before applications, and leads them to a cluster's primary or replicas.
//!
//! It watches the nodes by the API that every client has (`watch`), and keeps what they last said (`board`): with all of
//! them gone the last epoch holds. A connection is led once (`lead`), then its bytes pass as they are (`forward`); only a
//! change of the primary ends it.

mod accept;
mod board;
mod dial;
mod facts;
mod files;
mod forward;
mod given;
mod handshake;
mod health;
mod hold;
mod http;
mod keepalive;
mod lead;
mod listener;
mod live;
mod node;
mod packet;
mod reading;
mod route;
mod watch;
mod wish;
mod workers;

use std::{num::NonZeroUsize, path::PathBuf, sync::Arc, time::Duration};

use anyhow::Context;
use tokio::signal::unix::{SignalKind, signal};
use tonic::{
    metadata::{Ascii, MetadataValue},
    transport::Channel,
};

use self::{accept::Doors, board::Board, files::FileBudget, listener::Terms, workers::Workers};
use crate::model::address::Address;

/// Shorter, and a server that is well could seem to be none.
const HOLD_MIN: Duration = Duration::from_secs(1);
/// The longest wait for one response of a node, unless [`Nodes`] sets another.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);

/// What it is started with.
#[derive(Debug, Clone)]
pub struct Options {
    /// Listeners, each `ADDRESS=CLUSTER[:replicas][,OPTION...]`.
    pub listen: Vec<String>,
    /// A file with more of them, one a line.
    pub config: Option<PathBuf>,
    /// How long a connection waits for a server that takes it.
    pub hold: Duration,
    /// How many may wait at once.
    pub held_max: usize,
    /// Threads that forward; one for each processor if left out.
    pub threads: Option<NonZeroUsize>,
    /// Where health checks and metrics are answered.
    pub http: Option<Address>,
}

/// A node's name, and the way to it.
pub type Way = (String, Channel);

/// The nodes to watch, and how to call them.
#[derive(Clone)]
pub struct Nodes {
    /// The name and the channel of each node.
    pub ways: Vec<Way>,
    /// The value of the `authorization` header, if the nodes require a password.
    pub login: Option<MetadataValue<Ascii>>,
    /// The longest wait for one response.
    pub timeout: Duration,
}

/// Runs the proxy without a login. See [`run_with`].
pub async fn run(options: Options, ways: impl Fn() -> anyhow::Result<Vec<Way>>) -> anyhow::Result<()> {
    run_with(options, || Ok(Nodes { ways: ways()?, login: None, timeout: DEFAULT_TIMEOUT })).await
}

/// Runs the proxy until SIGTERM or SIGINT. `nodes` is called again on SIGHUP, because certificates and passwords may have changed.
pub async fn run_with(options: Options, nodes: impl Fn() -> anyhow::Result<Nodes>) -> anyhow::Result<()> {
    let wishes = wish::all(&options.listen, options.config.as_deref())?;
    anyhow::ensure!(
        !wishes.is_empty(),
        "nothing to listen on; give --listen ADDRESS=CLUSTER, or --config FILE"
    );
    anyhow::ensure!(
        options.hold >= HOLD_MIN,
        "--hold must be at least 1s: to reach a server takes time, too"
    );
    let (mut reload, mut terminate, mut interrupt) =
        (signal(SignalKind::hangup())?, signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    files::raise_limit();
    let (first_nodes, workers) = (nodes()?, Workers::start(options.threads)?);
    let files = FileBudget::new(wishes.len(), first_nodes.ways.len());
    let board = Arc::new(Board::default());
    let terms = Arc::new(Terms::new(options.hold, options.held_max, files));
    let mut doors = Doors::new(board.clone(), workers, terms.clone());
    doors.open(wishes).await?;
    let mut watching = watch::start(&board, first_nodes);
    tokio::spawn(health::supervise(board.clone(), terms));
    if let Some(at) = &options.http {
        http::serve(at, board.clone()).await?;
    }
    loop {
        tokio::select! {
            _ = terminate.recv() => break,
            _ = interrupt.recv() => break,
            _ = reload.recv() => {
                let again = async {
                    let (wishes, nodes) = (wish::all(&options.listen, options.config.as_deref())?, nodes()?);
                    doors.open(wishes).await?;
                    anyhow::Ok(nodes)
                };
                match again.await.context("the reload is refused, and everything stays as it was") {
                    Ok(nodes) => watching = watch::start(&board, nodes),
                    Err(error) => tracing::error!("{error:#}"),
                }
            }
        }
    }
    drop(watching);
    doors.close();
    Ok(())
}
