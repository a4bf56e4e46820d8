//! How to set up a shop: what its settings mean for each server, the channels, Quorate and the applications.

use super::{
    applications::Application,
    shop::{SERVERS, Servers, Shop},
};
use crate::flavor::Flavor;
use anyhow::{Result, ensure};
use std::collections::BTreeSet;

/// Binlog formats, in the order in which a replica's may not be lower than its source's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Format {
    Statement,
    Mixed,
    Row,
}

/// The set-up of one server.
#[derive(Clone, Debug)]
pub struct ServerPlan {
    pub number: usize,
    /// The number of its source.
    pub source: Option<usize>,
    /// Command-line options beyond the production guide.
    pub options: Vec<String>,
    /// Options of `CHANGE REPLICATION SOURCE` or `CHANGE MASTER`. `{host}` stands for the server's own address.
    pub channel_options: Vec<&'static str>,
    /// Statements that follow the creation of its channel.
    pub channel_statements: Vec<&'static str>,
    pub by_position: bool,
    pub format: Format,
    /// Whether its applier accepts only row events.
    pub needs_rows: bool,
    /// Whether its binlog has everything that the primary writes.
    pub can_be_source: bool,
    /// Whether it also replicates from a server outside the cluster.
    pub has_second_source: bool,
    /// Whether an administrator has written to it before the story.
    pub has_local_write: bool,
    /// Whether it starts to replicate only after the cluster has been adopted and semi-sync is on.
    pub joins_late: bool,
}

impl ServerPlan {
    /// Returns whether it differs from the production guide only in its binlog format.
    pub fn is_plain(&self) -> bool {
        self.options.iter().all(|it| it.starts_with("--binlog-format="))
            && self.channel_options.is_empty()
            && self.channel_statements.is_empty()
            && !self.has_second_source
    }
}

/// The set-up of a shop.
#[derive(Clone, Debug)]
pub struct Blueprint {
    pub flavor: Flavor,
    pub servers: Vec<ServerPlan>,
    pub nodes: u64,
    pub channel_name: &'static str,
    pub offers_tls: bool,
    /// Whether the primary replicates from a server outside the cluster.
    pub is_fed: bool,
    /// The datacenter of server 1, 2 and so on; empty if the shop has none.
    pub datacenters: &'static [&'static str],
    pub has_large_transactions: bool,
    /// Statements that every server runs without logging them, before replication starts.
    pub local_statements: Vec<&'static str>,
    /// Statements that the primary runs once replication works.
    pub logged_statements: Vec<&'static str>,
    /// `KEY=VALUE` for `quorate policy set`.
    pub policy: Vec<&'static str>,
    /// The `quorate` command that turns semi-sync on after the discovery.
    pub semi_sync: Option<&'static str>,
    /// Further `quorate` commands, which run once every replica has joined.
    pub commands: Vec<String>,
    pub applications: Vec<Application>,
}

impl Blueprint {
    /// Applies a shop's settings. Fails if they contradict each other, so that replication would not work even
    /// without Quorate.
    pub fn of(shop: &Shop) -> Result<Blueprint> {
        ensure!(
            SERVERS.contains(&shop.servers),
            "a shop has {} to {} servers",
            SERVERS.start(),
            SERVERS.end()
        );
        let mut blueprint = Blueprint::plain(shop.flavor, shop.servers);
        let names: BTreeSet<&str> = shop.settings.iter().map(|setting| setting.row.name).collect();
        ensure!(names.len() == shop.settings.len(), "a setting is given twice");
        for setting in &shop.settings {
            let (row, name) = (setting.row, setting.row.name);
            if let Some(only) = row.flavor {
                ensure!(only == shop.flavor, "`{name}` exists only on {only}");
            }
            if let Some(number) = setting.servers.named() {
                ensure!((1..=shop.servers).contains(&number), "`{setting}`: the shop has no server {number}");
            }
            if let Some(other) = row.excludes.iter().find(|other| names.contains(**other)) {
                anyhow::bail!("`{name}` cannot be combined with `{other}`");
            }
            ensure!(shop.servers >= row.servers_min, "`{name}` needs {} servers", row.servers_min);
            (row.apply)(&mut blueprint, setting.servers);
        }
        blueprint.validate()?;
        Ok(blueprint)
    }

    /// Returns the production guide's cluster: direct replicas by GTID, asynchronous.
    fn plain(flavor: Flavor, count: usize) -> Blueprint {
        let server = |number| ServerPlan {
            number,
            source: (number > 1).then_some(1),
            options: Vec::new(),
            channel_options: Vec::new(),
            by_position: false,
            format: if flavor == Flavor::Mysql { Format::Row } else { Format::Mixed },
            needs_rows: false,
            channel_statements: Vec::new(),
            can_be_source: true,
            has_second_source: false,
            has_local_write: false,
            joins_late: false,
        };
        Blueprint {
            flavor,
            servers: (1..=count).map(server).collect(),
            nodes: 3,
            channel_name: "",
            offers_tls: false,
            is_fed: false,
            datacenters: &[],
            has_large_transactions: false,
            local_statements: Vec::new(),
            logged_statements: Vec::new(),
            policy: Vec::new(),
            semi_sync: None,
            commands: Vec::new(),
            applications: vec![Application::Bookkeeping],
        }
    }

    fn validate(&self) -> Result<()> {
        for server in &self.servers {
            let Some(source) = server.source.map(|number| &self.servers[number - 1]) else { continue };
            let formats_fit =
                server.format >= source.format && (!server.needs_rows || source.format == Format::Row);
            ensure!(
                source.can_be_source && formats_fit,
                "server {} cannot replicate from server {} with these settings",
                server.number,
                source.number
            );
        }
        Ok(())
    }

    /// Returns the plans of these servers.
    pub fn each(&mut self, servers: Servers) -> impl Iterator<Item = &mut ServerPlan> {
        self.servers.iter_mut().filter(move |server| servers.contains(server.number))
    }

    /// Returns the numbers of the servers that have an option.
    pub fn with_option(&self, option: &str) -> BTreeSet<usize> {
        self.servers
            .iter()
            .filter(|it| it.options.iter().any(|own| own == option))
            .map(|it| it.number)
            .collect()
    }

    /// Returns the one of two spellings that fits the flavor.
    pub fn pick<T>(&self, mysql: T, mariadb: T) -> T {
        if self.flavor == Flavor::Mysql { mysql } else { mariadb }
    }

    pub fn add_option(&mut self, servers: Servers, option: &str) {
        self.each(servers).for_each(|server| server.options.push(option.into()));
    }

    pub fn add_channel_option(&mut self, servers: Servers, option: &'static str) {
        self.each(servers).for_each(|server| server.channel_options.push(option));
    }

    /// Adds an application for each of these servers.
    pub fn add_application(&mut self, servers: Servers, application: fn(usize) -> Application) {
        self.applications.extend(servers.named().map(application));
    }

    /// Gives a replica a promotion rule.
    pub fn add_rule(&mut self, servers: Servers, rule: &str) {
        let command = |number| format!("promotion-rule server-{number} {rule}");
        self.commands.extend(servers.named().map(command));
    }
}
