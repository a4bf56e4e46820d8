//! Plain values that every other part speaks in: addresses, identities, GTID sets, facts, policy.
//! No I/O, no clock, no decisions.

pub mod access;
pub mod address;
pub mod boot;
pub mod civil;
pub mod claim;
pub mod commits;
pub mod duration;
pub mod facts;
pub mod filters;
pub mod grants;
pub mod gtid;
pub mod guide;
pub mod lag;
pub mod near;
pub mod policy;
pub mod query;
pub mod replication_tls;
pub mod routine;
pub mod server;
pub mod shell;
pub mod sinks;
pub mod site;
pub mod words;
pub mod written;
