//! The released library `quorate-model`: addresses, identities, GTID sets, probed facts and policy.
//!
//! It gains no items. New programs use the gRPC API, through `quorate-proto`.

#[doc(hidden)]
#[deprecated = "renamed"]
pub use crate::{
    binlog_transaction as written, datetime as civil, inventory as routine, ownership as claim,
    suggest as near, text as words,
};

pub mod access {
    #[doc(no_inline)]
    pub use living::access::{
        Access, CONFIGURED_READ_ONLY, ChannelConnection, ExternalFailover, Login, OLD_SEMI_SYNC_NAMES,
        PERSISTED,
    };
    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use living::access::{ChannelConnection as Follows, ExternalFailover as Mover};
}

pub mod address {
    #[doc(no_inline)]
    pub use living::address::{Address, AddressError};
}

pub mod binlog_export {
    #[doc(no_inline)]
    pub use living::binlog_export::{
        EXPORT_BYTES_MAX, ExportPart, ExportSelection, ExportSummary, READER_SERVER_ID_BASE,
    };
}

pub mod binlog_transaction {
    #[doc(no_inline)]
    pub use living::binlog_transaction::BinlogTransaction;
    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use living::binlog_transaction::BinlogTransaction as Written;
}

pub mod boot {
    #[doc(no_inline)]
    pub use living::boot::BootObservation;
}

pub mod commits {
    #[doc(no_inline)]
    pub use living::commits::{CommitQueue, CommittingSession, TransactionSize};
}

pub mod copy {
    #[doc(no_inline)]
    pub use living::copy::{CloneSettings, CloneState, CloneStatus, CopyAccess, CopyProgress};
}

pub mod datetime {
    #[doc(no_inline)]
    pub use living::datetime::{format_utc, parse_unix_seconds};
    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use living::datetime::{format_utc as time, parse_unix_seconds as seconds};
}

pub mod duration {
    #[doc(no_inline)]
    pub use living::duration::{DurationError, parse, parse_or_zero, parse_seconds};
}

pub mod facts {
    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use living::facts::RESTART_DETECTABLE_UPTIME_S as DATED_FROM_S;
    #[doc(no_inline)]
    pub use living::facts::{
        Channel, DumpClient, ListedReplica, RESTART_DETECTABLE_UPTIME_S, Receiver, SemiSync, ServerFacts,
        is_same_start,
    };
}

pub mod filters {
    #[doc(no_inline)]
    pub use living::filters::{
        ALIAS_TAG, Filter, check, check_for_servers, everything, is_everything, to_alias,
    };
}

pub mod grants {
    #[doc(no_inline)]
    pub use living::grants::Grants;
}

pub mod gtid {
    #[doc(no_inline)]
    pub use living::gtid::{GtidError, GtidSet, MariaDbGtids, MySqlGtids};

    pub mod history {
        #[doc(no_inline)]
        pub use living::gtid::history::{add_inherited, passed_by_replica, predating_primary};
    }

    pub mod mariadb {
        #[doc(no_inline)]
        pub use living::gtid::mariadb::MariaDbGtids;
    }

    pub mod mysql {
        #[doc(no_inline)]
        pub use living::gtid::mysql::MySqlGtids;
    }
}

pub mod guide {
    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use living::guide::lookup as about;
    #[doc(no_inline)]
    pub use living::guide::{PROBLEMS, REFUSALS, lookup};
}

pub mod inventory {
    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use living::inventory::FiltersAndEvents as Routine;
    #[doc(no_inline)]
    pub use living::inventory::{EventStatus, FiltersAndEvents, ScheduledEvent};
}

pub mod lag {
    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use living::lag::LagReading as Beats;
    #[doc(no_inline)]
    pub use living::lag::{LagBy, LagReading, LagSource};
}

pub mod ownership {
    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use living::ownership::OwnershipMarker as Claim;
    #[doc(no_inline)]
    pub use living::ownership::{OwnershipMarker, PREFIX};
}

pub mod policy {
    #[doc(no_inline)]
    pub use living::policy::{
        Ackers, ClusterPolicy, DrainPolicy, GROUP_WIDE_KEYS, OnDeadSource, OnReadOnlyPrimary,
        OnWritableReplica, Overrides, Policy, PromotionRule, ScheduledEvents, SecondStep, TooFewAckers,
    };
}

pub mod query {
    #[doc(no_inline)]
    pub use living::query::check;
}

pub mod replication_tls {
    #[doc(no_inline)]
    pub use living::replication_tls::{ReplicationTls, TlsChoice, TlsContext, TlsOptions, choose};
    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use living::replication_tls::{TlsChoice as Choice, TlsContext as Known};
}

pub mod server {
    #[doc(no_inline)]
    pub use living::server::{
        ClusterId, Flavor, Identity, NOT_SUPPORTED, ReplicationGroup, ReplicationGroupKind, ServerId,
        Version, VersionError, is_binlog_server_version,
    };
    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use living::server::{
        ReplicationGroup as Alliance, ReplicationGroupKind as AllianceKind,
        is_binlog_server_version as names_a_binlog_server,
    };
}

pub mod shell {
    #[doc(no_inline)]
    pub use living::shell::{
        BoundScript, bind, evaluates_again, forwards_to_shell, is_shell, sanitize, script_index,
    };
}

pub mod sinks {
    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use living::sinks::DeliveryFailure as Untold;
    #[doc(no_inline)]
    pub use living::sinks::{
        AskFirst, ChangeKind, ChangeOutcome, DeliveryFailure, Destination, EventId, Hook, OnFailure, PreHook,
        Primary, Sink, SinkProgress, Unanswered, check, check_pre_hooks,
    };
}

pub mod site {
    #[doc(no_inline)]
    pub use living::site::Site;
}

pub mod suggest {
    #[doc(no_inline)]
    pub use living::suggest::similar_names;
    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use living::suggest::similar_names as near;
}

pub mod text {
    #[doc(no_inline)]
    pub use living::text::{is_printable, is_uuid, matches_wildcard, redact_passwords, sanitize_text};
    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use living::text::{is_printable as is_plain, matches_wildcard as is_like, sanitize_text as tame};
}

pub mod upgrade {
    #[doc(no_inline)]
    pub use living::upgrade::{NodeRelease, Phase, Release, Upgrade, name, refusal};
}
