//! The subcommands of `nodes`.

use std::path::PathBuf;

use clap::Subcommand;

/// Create, inspect or change the Raft group.
#[derive(Debug, Subcommand)]
pub enum NodesCommand {
    /// Create a new group from its first voters.
    #[command(
        after_help = "Run this once per group. Every listed node must be running with an empty data directory."
    )]
    Init {
        /// Id and Raft address (the node port) of each node.
        #[arg(required = true, value_name = "ID=HOST:PORT")]
        nodes: Vec<String>,
    },
    /// Show the leader, the followers and unreachable nodes.
    Status,
    /// Add a node as a learner, which does not vote.
    Add {
        /// Id and Raft address of the new node; the id must never have been used.
        #[arg(value_name = "ID=HOST:PORT")]
        node: String,
    },
    /// Promote a learner to a voter.
    MakeVoter {
        /// Id of the learner.
        id: u64,
    },
    /// Remove a node permanently.
    Remove {
        /// Id of the node to remove.
        id: u64,
    },
    /// Replace a lost node with a new one, or change a node's address.
    Replace {
        /// Id of the lost or moved node.
        old: u64,
        /// Id and Raft address of the new node: an id that was never used, or the same id for a node that has moved with its
        /// data directory.
        #[arg(value_name = "ID=HOST:PORT")]
        node: String,
    },
    /// Transfer leadership to another node.
    TransferLeader {
        /// Id of the new leader (default: the most suitable voter).
        to: Option<u64>,
    },
    /// Finish a held upgrade; the nodes can then no longer be rolled back.
    ///
    /// Raises the feature level, which enables the features of the new release. It is refused while a node
    /// runs an older release or does not respond, and changes nothing if the upgrade is already finished.
    FinishUpgrade {
        /// Whether the clusters without lossless semi-sync are still failed over, which can lose confirmed writes. It
        /// is needed if there are any; without it, the command names them.
        #[arg(long, value_name = "true|false", hide_possible_values = true)]
        failover_without_semi_sync: Option<bool>,
    },
    /// Back up the replicated state, which contains no secrets.
    Backup {
        /// File to write; it must not exist yet.
        file: PathBuf,
    },
    /// Create a new one-node group from a backup.
    Restore {
        /// Configuration file of a stopped node whose data directory is empty.
        #[arg(long, value_name = "FILE", env = "QUORATE_CONFIG")]
        config: PathBuf,
        /// File written by `quorate nodes backup`.
        backup: PathBuf,
    },
    /// Create a new one-node group from a surviving node's data.
    #[command(
        after_help = "Use this only when the quorum is lost for good, and stop the surviving node first. Log \
             entries that this node had not received are lost. Make sure that the lost nodes never \
             start again, or two groups may manage the same servers. Automatic recoveries stay \
             disabled until you run `quorate recoveries-enabled on`."
    )]
    Rebuild {
        /// Configuration file of the surviving node.
        #[arg(long, value_name = "FILE", env = "QUORATE_CONFIG")]
        config: PathBuf,
        /// Confirm that a majority of the nodes is permanently lost.
        #[arg(long = "unsafe", required = true)]
        unsafe_: bool,
    },
}
