//! What orchestrator leaves behind: its configuration, judged key by key, and its state, from its API or its database. It is only
//! read here; `cli` has the group take it over.

mod api;
pub mod config;
mod hooks;
mod keys;
mod sqlite;
mod tables;

use std::{collections::BTreeMap, path::Path};

pub use self::keys::Fate;

/// Where its state is read.
#[derive(Debug, Clone)]
pub enum Source<'a> {
    /// From its HTTP API.
    Api(&'a str),
    /// From the SQLite file of one of its nodes.
    Sqlite(&'a Path),
    /// From its MySQL schema: `USER:PASSWORD@HOST:PORT/SCHEMA`.
    MySql(&'a str),
}

/// What it knew; servers are HOST:PORT.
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
    /// Tags of servers: who, name, value.
    pub tags: Vec<(String, String, String)>,
    /// Servers by pool.
    pub pools: BTreeMap<String, Vec<String>>,
    /// What could not be read and is therefore left out.
    pub warnings: Vec<String>,
}

/// One cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Cluster {
    /// Given by people or found by a query; empty where there is none.
    pub alias: String,
    /// Address that applications use, where one was set.
    pub domain: String,
    /// Its servers, the best known first.
    pub servers: Vec<String>,
}

/// A downtime that has not ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Downtime {
    /// Who.
    pub server: String,
    /// By whom.
    pub owner: String,
    /// Why.
    pub reason: String,
    /// Unix seconds of its end.
    pub until_s: u64,
}

/// Reads it; an error is one sentence.
pub async fn read(source: &Source<'_>) -> Result<State, String> {
    match source {
        Source::Api(url) => api::read(url).await,
        Source::Sqlite(file) => tables::of_sqlite(file),
        Source::MySql(address) => tables::of_mysql(address).await,
    }
}

/// `HOST:PORT`, IPv6 in brackets.
fn server(host: &str, port: &str) -> Option<String> {
    let port: u16 = port.parse().ok()?;
    crate::model::address::Address::told(host, port).map(|address| address.to_string())
}
