//! Authorization on the client port and the HTTP port: maps a caller's name to a role. The `api` module
//! authenticates the caller.
//!
//! If no roles are configured, every caller on the client port is an admin, and so is every authenticated
//! caller on the HTTP port. Unauthenticated HTTP callers can then at most read.

pub mod accounts;
mod shared;
pub mod users;

use std::{collections::BTreeMap, path::PathBuf};

pub use self::shared::{ActiveRules, SharedRules};
use quorate_proto::Effect;

/// A role. Each includes the permissions of those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// May read everything.
    Viewer,
    /// May operate on clusters.
    Operator,
    /// May change the group's nodes and policy, and add or forget clusters.
    Admin,
}

impl Role {
    pub fn name(self) -> &'static str {
        match self {
            Self::Viewer => "viewer",
            Self::Operator => "operator",
            Self::Admin => "admin",
        }
    }

    /// Returns the role that the method at `/PACKAGE.SERVICE/METHOD` requires, or `None` for health checks,
    /// which are open to all. A method is a write unless its proto option says that it reads.
    pub fn needed(path: &str) -> Option<Self> {
        let (service, method) = path.rsplit_once('/').unwrap_or_default();
        match (service, method) {
            ("/grpc.health.v1.Health", _) => None,
            ("/grpc.reflection.v1.ServerReflection" | "/grpc.reflection.v1alpha.ServerReflection", _) => {
                Some(Self::Viewer)
            }
            // A backup only reads, but it is enough to start another group that manages the same servers.
            ("/quorate.v1.Nodes", "Backup") => Some(Self::Admin),
            ("/quorate.v1.Nodes", "GetNodeReport") => Some(Self::Admin),
            // An export only reads, but it contains the rows of applications.
            ("/quorate.v1.Arrange", "ExportErrant") => Some(Self::Operator),
            _ if Effect::of(path) == Some(Effect::Read) => Some(Self::Viewer),
            ("/quorate.v1.Nodes" | "/quorate.v1.Policy" | "/quorate.v1.Credentials", _)
            | ("/quorate.v1.Topology", "Discover" | "ForgetCluster") => Some(Self::Admin),
            _ => Some(Self::Operator),
        }
    }
}

/// An authenticated caller's name, by method of authentication.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Principal {
    /// The first name in a client certificate issued by the client CA.
    Certificate(String),
    /// A user from the users file who gave the right password.
    User(String),
    /// A user name passed by a trusted reverse proxy.
    Proxied(String),
    /// The account on this host that owns the other end of a loopback connection.
    Account(String),
}

impl Principal {
    /// Returns the name as it is written in role lists. A local account has the prefix `local:`, so that it
    /// cannot be confused with a user or a certificate.
    pub fn text(&self) -> String {
        match self {
            Self::Certificate(name) | Self::User(name) | Self::Proxied(name) => name.clone(),
            Self::Account(name) => format!("local:{name}"),
        }
    }

    /// Returns the name with its method of authentication, for the audit log.
    pub fn audit_label(&self) -> String {
        match self {
            Self::Certificate(name) => format!("certificate of {name}"),
            Self::User(name) => format!("user {name}"),
            Self::Proxied(name) => format!("user {name} of a proxy"),
            Self::Account(name) => format!("account {name} of this host"),
        }
    }
}

/// The port on which a request arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Port {
    /// gRPC and the command line.
    Client,
    /// Browsers, scripts and load balancers.
    Http {
        /// Whether the client port has no TLS. Anyone could read through that port, so unauthenticated reads
        /// are allowed here too.
        open: bool,
    },
}

/// The `[rights]` section of a node's configuration.
#[derive(Debug, Clone, Default)]
pub struct Rules {
    /// Names that may do everything.
    pub admins: Vec<String>,
    /// Names that may act on every cluster.
    pub operators: Vec<String>,
    /// Names that may read.
    pub viewers: Vec<String>,
    /// Names that may act on some clusters, keyed by alias or id. A trailing `*` matches any suffix.
    pub operators_of: BTreeMap<String, Vec<String>>,
    /// The file of user names and password hashes.
    pub users_file: Option<PathBuf>,
    /// The header in which a reverse proxy passes the user name, in lower case.
    pub proxy_header: Option<String>,
    /// The header in which it passes the user's groups.
    pub proxy_groups_header: Option<String>,
    /// The proxies that are trusted to set these headers, as IP addresses or certificate names.
    pub proxies: Vec<String>,
}

/// The entry of a role list that matches every caller, authenticated or not.
const ANYBODY: &str = "*";
/// The beginning of an entry that matches the members of a group.
pub const GROUP_PREFIX: &str = "group:";

impl Rules {
    /// Returns whether any role is assigned.
    pub fn are_set(&self) -> bool {
        !(self.admins.is_empty()
            && self.operators.is_empty()
            && self.viewers.is_empty()
            && self.operators_of.is_empty())
    }

    /// Returns whether a role list contains exactly this name. `*` does not count.
    pub fn lists(&self, name: &Principal) -> bool {
        let lists =
            [&self.admins, &self.operators, &self.viewers].into_iter().chain(self.operators_of.values());
        lists.flatten().any(|listed| *listed == name.text())
    }

    /// Returns the permissions of a caller on this port. `name` is `None` for an unauthenticated caller.
    pub fn grant(&self, port: Port, name: Option<Principal>) -> Grant {
        self.grant_with_groups(port, name, &[])
    }

    /// Returns the permissions of a caller for whose `groups` a trusted proxy vouches.
    pub fn grant_with_groups(&self, port: Port, name: Option<Principal>, groups: &[String]) -> Grant {
        if !self.are_set() {
            let role = match (port, &name) {
                (Port::Client, _) | (Port::Http { .. }, Some(_)) => Some(Role::Admin),
                (Port::Http { open }, None) => open.then_some(Role::Viewer),
            };
            return Grant { role, name, clusters: Vec::new() };
        }
        let text = name.as_ref().map(Principal::text);
        let matches = |entry: &String| match entry.strip_prefix(GROUP_PREFIX) {
            Some(group) => groups.iter().any(|own| own == group),
            None => entry == ANYBODY || Some(entry) == text.as_ref(),
        };
        let includes_caller = |names: &[String]| names.iter().any(matches);
        let lists =
            [(&self.admins, Role::Admin), (&self.operators, Role::Operator), (&self.viewers, Role::Viewer)];
        let clusters: Vec<String> = self
            .operators_of
            .iter()
            .filter(|(_, names)| includes_caller(names))
            .map(|(pattern, _)| pattern.clone())
            .collect();
        let role = lists.into_iter().find(|(names, _)| includes_caller(names)).map(|(_, role)| role);
        let role = role.or((!clusters.is_empty()).then_some(Role::Viewer));
        Grant { name, role, clusters }
    }
}

/// A caller's permissions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Grant {
    /// The caller's name; `None` if unauthenticated.
    pub name: Option<Principal>,
    /// The caller's role on all clusters; `None` allows nothing.
    pub role: Option<Role>,
    /// Patterns of the clusters on which the caller is also an operator.
    pub clusters: Vec<String>,
}

/// The names by which a rule can match a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterNames {
    pub id: String,
    pub alias: Option<String>,
}

impl Grant {
    /// Checks that the caller has the role `needed` on at least one cluster. The error is a message for the
    /// caller.
    pub fn may(&self, needed: Role) -> Result<(), String> {
        let somewhere = needed == Role::Operator && !self.clusters.is_empty();
        match self.role >= Some(needed) || somewhere {
            true => Ok(()),
            false => Err(self.denial_message(needed)),
        }
    }

    /// Checks that the caller may operate on all these clusters. An empty list means a request that affects
    /// every cluster.
    pub fn may_act_on(&self, clusters: &[ClusterNames]) -> Result<(), String> {
        if self.role >= Some(Role::Operator) {
            return Ok(());
        }
        let is_allowed = |cluster: &ClusterNames| {
            let names = [Some(&cluster.id), cluster.alias.as_ref()];
            self.clusters
                .iter()
                .any(|pattern| names.into_iter().flatten().any(|name| matches_pattern(pattern, name)))
        };
        match clusters.iter().find(|cluster| !is_allowed(cluster)) {
            None if !clusters.is_empty() => Ok(()),
            None => Err(format!(
                "{}; this request is not limited to specific clusters",
                self.denial_message(Role::Operator)
            )),
            Some(denied) => {
                let denied = denied.alias.as_ref().unwrap_or(&denied.id);
                Err(format!("{}; this request affects {denied}", self.denial_message(Role::Operator)))
            }
        }
    }

    fn denial_message(&self, needed: Role) -> String {
        let caller = self.name.as_ref().map_or("an unauthenticated caller".to_owned(), Principal::text);
        let has = match (self.role, self.clusters.as_slice()) {
            (None, []) => "has no role".to_owned(),
            (role, []) => format!("has the role {}", role.map_or("none", Role::name)),
            (_, clusters) => format!("is an operator only of {}", clusters.join(", ")),
        };
        format!(
            "this requires the role {}, but {caller} {has} (see `[rights]` in the node's configuration)",
            needed.name()
        )
    }
}

fn matches_pattern(pattern: &str, name: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(start) => name.starts_with(start),
        None => pattern == name,
    }
}

#[cfg(test)]
mod tests;
