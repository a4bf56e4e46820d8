//! The released items of `quorate_raft`.

#[doc(no_inline)]
pub use quorate_raft::{
    COMMAND_BYTES_MAX, ChangeError, Committed, DisasterRecoveryError, DurableSync, Gate, GrpcService,
    IdentifiedNode, IdentityInterceptor, InitError, Leadership, Membership, NodeInfo, NodeTls, OpenError,
    Options, Peer, PeerChannel, PeerError, PeerStatus, Profile, ProposeError, Raft, ReadError, RebuiltGroup,
    SnapshotImage, Status, SyncStats, Wiped, rebuild_unsafe, restore_into, within,
};
#[doc(hidden)]
#[deprecated = "renamed"]
pub use quorate_raft::{
    DisasterRecoveryError as RescueError, IdentifiedNode as Identified, IdentityInterceptor as Stamp,
    RebuiltGroup as Rebuilt, SnapshotImage as Image,
};

pub mod ports {
    #[doc(no_inline)]
    pub use quorate_raft::ports::{
        Batch, Directory, Disk, Job, MARK_BYTES, Net, Pair, Pairs, PeerConnection, PeerTransport, Ports,
        Process, Queue, ResponseFuture, SlotFile, StartQueue, StorageBackend, StoreError, Tree,
        UnverifiedDatabase, Worker, blank_mark,
    };
    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use quorate_raft::ports::{
        PeerConnection as Line, PeerTransport as Carrier, ResponseFuture as Carried, SlotFile as Slots,
        StorageBackend as Base, UnverifiedDatabase as Found,
    };
}
