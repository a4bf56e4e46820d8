//! The released items of `quorate_api`.

#[doc(no_inline)]
pub use quorate_api::{
    AuthenticationRequired, BoundedListener, ClientTls, Connections, DOMAIN, ErrorInfo, Limits, ListenError,
    REQUEST_BYTES_MAX, RESPONSE_BYTES_MAX, StreamPermit, bind, error_info, log_bound_address,
};

#[doc(hidden)]
#[deprecated = "renamed"]
pub use crate::twins::backend::ExtraServer as Beside;
pub use crate::twins::backend::{ExtraServer, peer_routes, serve, serve_reloadable};
#[doc(hidden)]
#[deprecated = "renamed"]
pub use quorate_api::{
    AuthenticationRequired as NameNeeded, BoundedListener as Door, RESPONSE_BYTES_MAX as ANSWER_BYTES_MAX,
    log_bound_address as tell_where,
};

pub mod backend {
    #[doc(no_inline)]
    pub use quorate_api::backend::{
        AddIdentity, Backup, CheckFinding, CheckReport, DiscoveryRequest, DiscoveryResult, Failure,
        GroupChange, GroupErrorKind, GroupView, IdentityInterceptor, LeaderChannel, LiveServer, NodeRole,
        NodeView, ProblemView, Program, RoleChange, ServerErrorKind, SharedLiveServer, StateHash,
        UNKNOWN_AGE,
    };

    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use crate::twins::backend::read_state as look;
    pub use crate::twins::backend::{Backend, PlanView, read_state};
    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use quorate_api::backend::{
        AddIdentity as Stamp, CheckFinding as Found, CheckReport as Checked,
        DiscoveryRequest as DiscoverWish, DiscoveryResult as Discovered, GroupErrorKind as GroupTrouble,
        IdentityInterceptor as Stamped, RoleChange as Wish, ServerErrorKind as ServerTrouble,
    };
}
