//! Reads an orchestrator installation for migration: its configuration, key by key, and its state, from its
//! API or its database. This module only reads; `cli` applies the result to the group.

mod api;
pub mod config;
mod hooks;
mod keys;
mod sqlite;
mod tables;

use std::{collections::BTreeMap, path::Path};

pub use self::keys::Migration;

/// Where orchestrator's state is read from.
#[derive(Debug, Clone)]
pub enum Source<'a> {
    /// The URL of its HTTP API.
    Api(&'a str),
    /// The SQLite file of one of its nodes.
    Sqlite(&'a Path),
    /// Its MySQL backend: `USER:PASSWORD@HOST:PORT/SCHEMA`.
    MySql(&'a str),
}

/// orchestrator's state. Servers are identified by `HOST:PORT`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct State {
    /// Clusters by the name that orchestrator gave them.
    pub clusters: BTreeMap<String, Cluster>,
    /// Datacenters of servers.
    pub datacenters: BTreeMap<String, String>,
    /// Regions of datacenters.
    pub regions: BTreeMap<String, String>,
    /// Promotion rules of servers.
    pub rules: BTreeMap<String, String>,
    /// Servers in downtime.
    pub downtimes: Vec<Downtime>,
    /// Server tags as (server, name, value).
    pub tags: Vec<(String, String, String)>,
    /// Servers by pool.
    pub pools: BTreeMap<String, Vec<String>>,
    /// Messages about data that could not be read and was skipped.
    pub warnings: Vec<String>,
}

/// A cluster as orchestrator knows it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Cluster {
    /// The alias, set by an operator or by a query. Empty if there is none.
    pub alias: String,
    /// The domain name that applications use. Empty if none was set.
    pub domain: String,
    pub servers: Vec<String>,
}

/// An active downtime.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Downtime {
    pub server: String,
    /// The user who began the downtime.
    pub owner: String,
    pub reason: String,
    /// The end of the downtime, in Unix seconds.
    pub until_s: u64,
}

/// Reads orchestrator's state. An error is a message for the user.
pub async fn read(source: &Source<'_>) -> Result<State, String> {
    match source {
        Source::Api(url) => api::read(url).await,
        Source::Sqlite(file) => tables::read_sqlite(file),
        Source::MySql(address) => tables::read_mysql(address).await,
    }
}

/// Formats an address as `HOST:PORT`, with IPv6 in brackets. Returns `None` if it is invalid.
fn server(host: &str, port: &str) -> Option<String> {
    let port: u16 = port.parse().ok()?;
    quorate_model::address::Address::from_reported(host, port).map(|address| address.to_string())
}
