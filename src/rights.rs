//! Who may do what through the ports for clients. Here it is judged, by names and rules; who asks is found out by `api`.
//!
//! Nobody has fewer rights than before somebody wrote a rule: without one, the client port lets everybody do everything, as it
//! always did. The HTTP port never lets anybody change something who has no name.

pub mod accounts;
mod shared;
pub mod users;

use std::{collections::BTreeMap, path::PathBuf};

pub use self::shared::{ActiveRules, SharedRules};
use crate::proto::Effect;

/// What somebody may do; each includes those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// Read everything.
    Viewer,
    /// Act on clusters.
    Operator,
    /// Change the group of nodes, its policy, and which clusters it has.
    Admin,
}

impl Role {
    /// In words.
    pub fn name(self) -> &'static str {
        match self {
            Self::Viewer => "viewer",
            Self::Operator => "operator",
            Self::Admin => "admin",
        }
    }

    /// Returns the role that the method at `/PACKAGE.SERVICE/METHOD` requires, or `None` for health checks, which are open to all.
    /// A method is a write unless its proto option says that it reads.
    pub fn needed(path: &str) -> Option<Self> {
        let (service, method) = path.rsplit_once('/').unwrap_or_default();
        match (service, method) {
            ("/grpc.health.v1.Health", _) => None,
            ("/grpc.reflection.v1.ServerReflection" | "/grpc.reflection.v1alpha.ServerReflection", _) => {
                Some(Self::Viewer)
            }
            // A backup only reads, but it is enough to start another group that manages the same servers.
            ("/quorate.v1.Nodes", "Backup") => Some(Self::Admin),
            _ if Effect::of(path) == Some(Effect::Read) => Some(Self::Viewer),
            ("/quorate.v1.Nodes" | "/quorate.v1.Policy", _)
            | ("/quorate.v1.Topology", "Discover" | "ForgetCluster") => Some(Self::Admin),
            _ => Some(Self::Operator),
        }
    }
}

/// A name, and what vouches for it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Name {
    /// The first name in a certificate of the clients' authority.
    Certificate(String),
    /// Of the file of users, with the right password.
    User(String),
    /// By the word of a trusted proxy.
    Proxied(String),
    /// An account of this host, whose process holds the other end of a connection over loopback.
    Account(String),
}

impl Name {
    /// As rules have it: an account of this host is nobody's certificate.
    pub fn text(&self) -> String {
        match self {
            Self::Certificate(name) | Self::User(name) | Self::Proxied(name) => name.clone(),
            Self::Account(name) => format!("local:{name}"),
        }
    }

    /// With what vouches for it, for the audit trail.
    pub fn vouched(&self) -> String {
        match self {
            Self::Certificate(name) => format!("certificate of {name}"),
            Self::User(name) => format!("user {name}"),
            Self::Proxied(name) => format!("user {name} of a proxy"),
            Self::Account(name) => format!("account {name} of this host"),
        }
    }
}

/// The port that somebody asks at.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Port {
    /// gRPC and the command line.
    Client,
    /// Browsers, scripts, load balancers; `open` where it has no certificates.
    Http {
        /// Whether whoever reaches the client port may read there.
        open: bool,
    },
}

/// The rules of a node's file.
#[derive(Debug, Clone, Default)]
pub struct Rules {
    /// Names that may do everything.
    pub admins: Vec<String>,
    /// Names that may act on every cluster.
    pub operators: Vec<String>,
    /// Names that may read.
    pub viewers: Vec<String>,
    /// Names that may act on some clusters, by alias or id; `*` at the end stands for any rest.
    pub operators_of: BTreeMap<String, Vec<String>>,
    /// Names with hashed passwords.
    pub users_file: Option<PathBuf>,
    /// Header in which a proxy says whom it let in, in lower case.
    pub proxy_header: Option<String>,
    /// Whose word is taken for it: addresses, and names of certificates.
    pub proxies: Vec<String>,
}

/// In a list: everybody, with or without a name.
const ANYBODY: &str = "*";

impl Rules {
    /// Whether somebody wrote a rule.
    pub fn are_set(&self) -> bool {
        !(self.admins.is_empty()
            && self.operators.is_empty()
            && self.viewers.is_empty()
            && self.operators_of.is_empty())
    }

    /// Returns whether a rule lists this very name. `*` does not count.
    pub fn lists(&self, name: &Name) -> bool {
        let lists =
            [&self.admins, &self.operators, &self.viewers].into_iter().chain(self.operators_of.values());
        lists.flatten().any(|listed| *listed == name.text())
    }

    /// What somebody may do who asks at this port.
    pub fn grant(&self, port: Port, name: Option<Name>) -> Grant {
        if !self.are_set() {
            let role = match (port, &name) {
                (Port::Client, _) | (Port::Http { .. }, Some(_)) => Some(Role::Admin),
                (Port::Http { open }, None) => open.then_some(Role::Viewer),
            };
            return Grant { role, name, clusters: Vec::new() };
        }
        let text = name.as_ref().map(Name::text);
        let has = |names: &[String]| names.iter().any(|n| n == ANYBODY || Some(n) == text.as_ref());
        let lists =
            [(&self.admins, Role::Admin), (&self.operators, Role::Operator), (&self.viewers, Role::Viewer)];
        let clusters: Vec<String> =
            self.operators_of.iter().filter(|(_, names)| has(names)).map(|(of, _)| of.clone()).collect();
        let role = lists.into_iter().find(|(names, _)| has(names)).map(|(_, role)| role);
        let role = role.or((!clusters.is_empty()).then_some(Role::Viewer));
        Grant { name, role, clusters }
    }
}

/// What somebody may do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Grant {
    /// Who it is, as far as is known.
    pub name: Option<Name>,
    /// On every cluster; nothing without one.
    pub role: Option<Role>,
    /// Patterns of clusters on which they are an operator besides.
    pub clusters: Vec<String>,
}

/// A cluster as rules may name it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Named {
    /// Id.
    pub id: String,
    /// Alias.
    pub alias: Option<String>,
}

impl Grant {
    /// Whether it is enough for what takes this role, on any cluster at least.
    pub fn may(&self, needed: Role) -> Result<(), String> {
        let somewhere = needed == Role::Operator && !self.clusters.is_empty();
        match self.role >= Some(needed) || somewhere {
            true => Ok(()),
            false => Err(self.lacks(needed)),
        }
    }

    /// Whether they may act on these clusters; on none named is on all.
    pub fn may_act_on(&self, clusters: &[Named]) -> Result<(), String> {
        if self.role >= Some(Role::Operator) {
            return Ok(());
        }
        let mine = |cluster: &Named| {
            let names = [Some(&cluster.id), cluster.alias.as_ref()];
            self.clusters.iter().any(|of| names.into_iter().flatten().any(|name| fits(of, name)))
        };
        match clusters.iter().find(|cluster| !mine(cluster)) {
            None if !clusters.is_empty() => Ok(()),
            None => Err(format!("{}; this concerns more than single clusters", self.lacks(Role::Operator))),
            Some(foreign) => {
                let foreign = foreign.alias.as_ref().unwrap_or(&foreign.id);
                Err(format!("{}, and {foreign} is none of them", self.lacks(Role::Operator)))
            }
        }
    }

    fn lacks(&self, needed: Role) -> String {
        let who = self.name.as_ref().map_or("somebody without a name".to_owned(), Name::text);
        let is = match (self.role, self.clusters.as_slice()) {
            (None, []) => "may do nothing here".to_owned(),
            (role, []) => format!("is {}", role.map_or("nobody", Role::name)),
            (_, clusters) => format!("is operator of {} only", clusters.join(", ")),
        };
        format!("it takes the role {}; {who} {is} (section `rights` of the node's file)", needed.name())
    }
}

fn fits(pattern: &str, name: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(start) => name.starts_with(start),
        None => pattern == name,
    }
}

#[cfg(test)]
mod tests;
