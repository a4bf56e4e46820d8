//! An authenticated connection to one database server: connecting, errors, and reading facts.
//!
//! `probe` (which schedules probes) and `executor` (which runs steps) both use this module, and all
//! communication with servers goes through it. It makes no decisions.

pub mod access;
mod account;
mod binlog_dump;
pub mod binlog_event;
mod binlog_export;
mod binlog_reader;
pub mod channel_setups;
mod connection;
mod deadline;
mod dial;
mod dialect;
mod driver;
mod error;
mod facts;
mod grants;
mod greeting;
mod guard;
pub mod keyring;
mod link;
mod old_tls;
mod pacing;
mod password_mask;
mod privileged;
mod relay;
mod resources;
mod response;
mod rows;
mod settings;
mod socket;
mod tls;
mod transport;

pub use self::facts::inventory as scheduled_events;

pub use self::{
    account::{Account, Purpose, Secret, Tls},
    binlog_export::{BinlogError, binlog_state_variable},
    connection::{BatchResult, Session, SessionOptions},
    dial::{REDIAL_INTERVAL, REDIAL_INTERVAL_FAST},
    error::SessionError,
    facts::{FactsReader, ReadError, Reading},
    grants::MissingGrant,
    resources::Resource,
    rows::{ResultSet, Row},
    socket::TransportHandle,
};
pub use self::{
    binlog_dump::{BinlogDump, EventPiece},
    deadline::Deadline,
    dialect::{Profile, READ_ONLY_IS_OFF, SemiSyncNames},
    grants::lacks_privilege,
    pacing::{Pacer, next_tick, next_tick_since},
    password_mask::MaskedStatement,
    resources::FileUsage,
    rows::{identity_condition, literal},
};
pub use self::{
    facts::{Scope, parse_recorded},
    link::{Disconnect, Link},
};
