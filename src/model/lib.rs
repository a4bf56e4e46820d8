//! Plain value types shared by all other modules: addresses, identities, GTID sets, probed facts and policy.
//! This crate does no I/O, reads no clock and makes no decisions.

pub mod access;
pub mod address;
pub mod binlog_export;
pub mod binlog_transaction;
pub mod boot;
pub mod channel_setup;
pub mod commits;
pub mod copy;
pub mod datetime;
pub mod duration;
pub mod errant;
pub mod facts;
pub mod filters;
pub mod grants;
pub mod gtid;
pub mod guide;
pub mod inventory;
pub mod lag;
pub mod ownership;
pub mod policy;
pub mod query;
pub mod replication_tls;
pub mod rewind;
pub mod server;
pub mod shell;
pub mod sinks;
pub mod site;
pub mod suggest;
pub mod text;
pub mod upgrade;
