//! Consensus between the nodes of a group. This is the only module that uses openraft and sled.
//!
//! Other modules propose a [`Command`] and read the [`State`]. The consensus library, the on-disk format and
//! the transport between nodes are hidden here. This module makes no decisions about database servers.
//!
//! Reading order: [`Options`] and [`Raft`], `types` (the content of the log), `store` (durability), `machine`
//! (the applied state), `gate` (the identity check of callers), `network` and `service` (the client and
//! server of peer RPCs), `read_index` (read barriers), `election` (replacing a dead leader at once),
//! `pace` (timeouts that adapt), `ports` (the traits for disk, network and process).

mod addresses;
mod catch_up;
mod disaster_recovery;
mod election;
mod error;
mod gate;
mod machine;
mod messages;
mod network;
mod node;
mod offline;
mod options;
mod pace;
mod peers;
pub mod ports;
mod quorum;
mod read_index;
mod release_0_5;
mod runtime;
mod service;
mod store;
mod tcp;
mod tls;
mod types;
mod validate;

pub use self::disaster_recovery::{DisasterRecoveryError, RebuiltGroup, rebuild_unsafe, restore_into};
pub use self::error::{ChangeError, InitError, OpenError, PeerError, ProposeError, ReadError};
pub use self::gate::{Gate, IdentityInterceptor, Peer, Wiped};
pub use self::machine::SnapshotImage;
pub use self::node::{Committed, IdentifiedNode, Leadership, Membership, PeerStatus, Raft, Status};
pub use self::offline::peek_state;
pub use self::options::{NodeTls, Options, Profile};
pub use self::peers::PeerChannel;
pub use self::runtime::within;
pub use self::service::GrpcService;
pub use self::store::sync::{DurableSync, SyncStats};
pub use self::types::{COMMAND_BYTES_MAX, NodeInfo};

#[cfg(doc)]
use quorate_core::replicated::{Command, State};
