//! The released items of `quorate_daemon`.

#[doc(hidden)]
#[deprecated = "renamed"]
pub use crate::daemon::{
    context as tools, disaster_recovery as rescue, log_writer as journal, observe_mode as observing,
};
#[doc(no_inline)]
pub use quorate_daemon::run;

pub mod actors {

    pub use crate::twins::tasks::{Actors, start};
}

pub mod backend {

    pub use crate::twins::tasks::NodeBackend;
}

pub mod context {

    pub use crate::twins::tasks::NodeContext;
    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use crate::twins::tasks::NodeContext as Tools;
}

pub mod disaster_recovery {
    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use quorate_daemon::process::disaster_recovery::RecoveredGroup as Rescued;
    #[doc(no_inline)]
    pub use quorate_daemon::process::disaster_recovery::{RecoveredGroup, rebuild, restore};
}

pub mod discovery {
    #[doc(no_inline)]
    pub use quorate_daemon::observe::discovery::{
        DiscoverError, DiscoveredTopology, Discovery, NotAdoptable, externally_reachable, is_listed,
        member_of,
    };

    pub use crate::twins::tasks::add_inherited_gtids;
    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use quorate_daemon::observe::discovery::{
        DiscoveredTopology as Found, NotAdoptable as Unfit, externally_reachable as as_others_dial,
    };
}

pub mod driver {
    #[doc(no_inline)]
    pub use quorate_daemon::act::driver::{RecoveryHandle, StepError};

    pub use crate::twins::tasks::{Driver, demote, drive};
    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use quorate_daemon::act::driver::{RecoveryHandle as Driven, StepError as Hindered};

    pub mod proxies {
        #[doc(no_inline)]
        pub use quorate_daemon::act::driver::proxies::{Hold, Proxies};

        pub use crate::twins::tasks::hold_local_proxies;
    }
}

pub mod fencer {
    #[doc(no_inline)]
    pub use quorate_daemon::act::fencer::Fencer;
}

pub mod group {
    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use quorate_daemon::base::group::SYSTEM_USER as SELF;
    #[doc(no_inline)]
    pub use quorate_daemon::base::group::{Group, SYSTEM_USER, SubmitError};
}

pub mod leader {
    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use crate::daemon::leader::{ownership as care, verdicts as gather};
    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use quorate_core::structure::ownership::replication_group_reason as left_to;
    #[doc(no_inline)]
    pub use quorate_daemon::lead::leader::{
        LeaderHandle, Message, ProposalTime, StartError, StartReply, replication_group_reason,
    };

    pub use crate::twins::tasks::lead;
    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use quorate_daemon::lead::leader::{ProposalTime as Proposed, StartReply as Asked};

    pub mod ownership {
        #[doc(hidden)]
        #[deprecated = "renamed"]
        pub use crate::twins::tasks::write_marker as mark;
        #[doc(no_inline)]
        pub use quorate_daemon::lead::leader::ownership::own_claim;

        pub use crate::twins::tasks::write_marker;

        #[doc(hidden)]
        #[deprecated = "the reconciler's memory holds this"]
        pub type Marks = quorate_core::reconcile::Memory;
    }

    pub mod start {
        #[doc(hidden)]
        #[deprecated = "renamed"]
        pub use quorate_daemon::lead::leader::start::start_command as start_of;
        #[doc(no_inline)]
        pub use quorate_daemon::lead::leader::start::{semi_sync, start_command};

        #[doc(hidden)]
        #[deprecated = "moved to `plan::revoked::select`"]
        pub fn revoked(
            cluster: &quorate_core::structure::Cluster,
        ) -> Vec<quorate_core::replicated::recovery::Revoked> {
            quorate_core::plan::revoked::select(cluster, |_| false)
        }
    }

    pub mod verdicts {
        #[doc(no_inline)]
        pub use quorate_daemon::lead::leader::verdicts::{
            LoggedSequences, RESTART_GAP, Renewal, VerdictTable,
        };
        #[doc(hidden)]
        #[deprecated = "renamed"]
        pub use quorate_daemon::lead::leader::verdicts::{
            LoggedSequences as Remembered, VerdictTable as Gathered,
        };
    }
}

pub mod log_writer {
    #[doc(no_inline)]
    pub use quorate_daemon::process::log_writer::LogWriter;
    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use quorate_daemon::process::log_writer::LogWriter as Journal;
}

pub mod observe_mode {

    pub use crate::twins::backend::observe_mode as observe;
}

pub mod observer {
    #[doc(no_inline)]
    pub use quorate_daemon::observe::observer::{
        Input, ObserverEvent, ObserverHandle, ProbeSnapshot, PublishedSnapshot, RESTART_GAP, SETTLED_MS,
        Snapshots,
    };

    pub use crate::twins::tasks::observe;
    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use quorate_daemon::observe::observer::{
        ObserverEvent as Sighting, ProbeSnapshot as Seen, PublishedSnapshot as Shown, Snapshots as Views,
    };

    pub mod watch {
        #[doc(hidden)]
        #[deprecated = "renamed"]
        pub use quorate_daemon::observe::observer::watch::fill_from_last_inventory as complete;
        #[doc(no_inline)]
        pub use quorate_daemon::observe::observer::watch::{Watch, fill_from_last_inventory};
        use quorate_model::{
            address::Address,
            facts::{Receiver, ServerFacts},
        };

        /// Returns whether the server is writable, and each channel's source and thread states.
        #[doc(hidden)]
        #[deprecated = "no longer used"]
        pub fn role(facts: &ServerFacts) -> (bool, Vec<(&Address, Receiver, bool)>) {
            let channels = facts
                .channels
                .iter()
                .map(|channel| (&channel.source, channel.receiver, channel.applier_running));
            (facts.writable(), channels.collect())
        }
    }
}

pub mod pause {
    #[doc(no_inline)]
    pub use quorate_daemon::base::pause_point::hold as point;
}

pub mod pause_point {
    #[doc(no_inline)]
    pub use quorate_daemon::base::pause_point::hold;
}

pub mod peer {

    pub use crate::twins::tasks::PeerHandler;
    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use crate::twins::tasks::PeerHandler as Answers;

    pub mod service {

        pub use crate::twins::tasks::PeerApi;
    }
}

pub mod ports {
    #[doc(no_inline)]
    pub use quorate_daemon::base::ports::{
        BatchReceipt, FIRST_CLOCK_ID, HookResult, Host, LeaderTimestamp, Probe, VerdictBatch, VerdictTime,
        log,
    };

    pub use crate::twins::{
        log::Log,
        peers::{Delegation, Peers},
        servers::Servers,
        tasks::Ports,
    };
    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use quorate_daemon::base::ports::{
        HookResult as Said, LeaderTimestamp as Stamp, VerdictTime as Judged,
    };

    pub mod copier {
        #[doc(no_inline)]
        pub use quorate_daemon::base::ports::copier::{Copier, CopySettings};
    }

    pub mod fleet_thread {
        #[doc(no_inline)]
        pub use quorate_daemon::base::ports::fleet_thread::FleetThread;
    }

    pub mod host {
        #[doc(no_inline)]
        pub use quorate_daemon::base::ports::host::SystemHost;
        #[doc(hidden)]
        #[deprecated = "renamed"]
        pub use quorate_daemon::base::ports::host::SystemHost as Machine;
    }

    pub mod peers {
        #[doc(no_inline)]
        pub use quorate_daemon::base::ports::peers::{GrpcPeers, decode, encode};
    }

    pub mod servers {
        #[doc(no_inline)]
        pub use quorate_daemon::base::ports::servers::SqlServers;
    }
}

pub mod publisher {
    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use quorate_daemon::act::publisher::{SinkEndpoints as Outlets, SinkTransport as Tell};
    #[doc(no_inline)]
    pub use quorate_daemon::act::publisher::{SinkEndpoints, SinkTransport};

    pub use crate::twins::tasks::publish;
}

pub mod reporter {

    pub use crate::twins::tasks::report;
}
