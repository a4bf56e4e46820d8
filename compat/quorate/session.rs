//! The released items of `quorate_session`.

#[doc(no_inline)]
pub use quorate_session::{
    Account, BatchResult, FactsReader, MissingGrant, Purpose, REDIAL_INTERVAL, REDIAL_INTERVAL_FAST,
    ReadError, Reading, Resource, ResultSet, Row, Secret, Session, SessionError, SessionOptions, Tls,
    TransportHandle, parse_recorded,
};
#[doc(hidden)]
#[deprecated = "renamed"]
pub use quorate_session::{
    BatchResult as Answer, REDIAL_INTERVAL as DIAL_AGAIN, REDIAL_INTERVAL_FAST as DIAL_AGAIN_SOON,
    TransportHandle as LineEnd,
};

pub mod access {
    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use quorate_session::access::{
        AccessCache as Accesses, accepts_replication_login as lets_in, check_access as look,
    };
    #[doc(no_inline)]
    pub use quorate_session::access::{AccessCache, accepts_replication_login, check_access, offers_tls};
}
