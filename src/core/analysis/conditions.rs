//! The conditions of a semi-sync cluster's protection that its servers do not meet. Such a cluster is *conditional*.
//!
//! They stop no failover. Where a proof depends on one, it has a rule of its own: `plan::watermarks` trusts no acker that
//! has restarted, whether or not it syncs, and `plan::choose` counts a silent replica that starts acknowledging.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use crate::structure::{Cluster, Member, starts::ServerStart};
use quorate_model::{
    access::{Access, Privileged},
    facts::ServerFacts,
    server::{Flavor, ServerId, Version},
};

/// The most names of accounts or routines in one message.
const NAMES_MAX: usize = 10;

/// A way in which a confirmed write could be lost despite semi-sync.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    /// The accounts, as `user@host`, that ignore `read_only`.
    PrivilegedAccounts(Vec<String>),
    /// The stored routines that run with such an account's privileges.
    PrivilegedRoutines(Vec<String>),
    /// The users that have been seen connected, and whose privileges Quorate may not read.
    HiddenPrivileges {
        users: Vec<String>,
        own_account: String,
    },
    NoSuperReadOnly,
    StartsWritable,
    StartUnseen,
    StartsAcknowledging,
    /// A setting that must be 1, and its value.
    UnsyncedCommits(&'static str, u32),
    TrimsConfirmedCommits,
    NoStrictGtids,
    KilledWaitsCountAsAcknowledged,
    RetiredAcker,
}

/// One cause, and the servers that have it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Condition {
    pub cause: Cause,
    /// Their addresses, or the id of a server that was forgotten.
    pub servers: Vec<String>,
}

/// What a node has last read from a server.
pub type Readings<'a> = (Option<&'a ServerFacts>, Option<&'a Access>);

/// Returns the unmet conditions of a cluster, whatever its durability.
pub fn of_cluster<'a>(cluster: &Cluster, read: impl Fn(&ServerId) -> Readings<'a>) -> Vec<Condition> {
    let mut found: BTreeMap<Cause, BTreeSet<String>> = BTreeMap::new();
    for member in cluster.members.values() {
        for cause in of_member(cluster, member, read(&member.server)) {
            found.entry(cause).or_default().insert(member.address.to_string());
        }
    }
    let retired = cluster.silent_retired().map(|member| member.address.to_string());
    for server in retired.chain(cluster.forgotten_retired().map(ToString::to_string)) {
        found.entry(Cause::RetiredAcker).or_default().insert(server);
    }
    found.into_iter().map(|(cause, servers)| Condition { cause, servers: Vec::from_iter(servers) }).collect()
}

/// Returns the causes that lie in one server's settings, accounts or version.
pub(super) fn of_member(cluster: &Cluster, member: &Member, (facts, access): Readings<'_>) -> Vec<Cause> {
    if member.is_binlog_server() {
        return Vec::new();
    }
    let start = cluster.starts.servers.get(&member.server).copied().unwrap_or_default();
    let mut found = through_read_only(cluster, member, start, (facts, access));
    if !start.starts_read_only() {
        found.push(if start.read_only.is_some() { Cause::StartsWritable } else { Cause::StartUnseen });
    }
    found.extend(cluster.starts_acknowledging(&member.server).then_some(Cause::StartsAcknowledging));
    if let Some((facts, (sync_binlog, flush))) = facts.and_then(|facts| Some((facts, facts.durability?))) {
        let is_unsynced = sync_binlog != 1 && facts.log_bin;
        found.extend(is_unsynced.then_some(Cause::UnsyncedCommits("sync_binlog", sync_binlog)));
        found.extend((flush != 1).then_some(Cause::UnsyncedCommits("innodb_flush_log_at_trx_commit", flush)));
    }
    if let Some(access) = access {
        let trims = access.trims_binlog() && !access.syncs_after_commit();
        found.extend(trims.then_some(Cause::TrimsConfirmedCommits));
        found.extend((access.setting("gtid_strict_mode") == Some("OFF")).then_some(Cause::NoStrictGtids));
    }
    let miscounts = cluster.flavor == Flavor::MariaDb
        && facts.is_some_and(|facts| miscounts_killed_waits(&facts.version));
    found.extend(miscounts.then_some(Cause::KilledWaitsCountAsAcknowledged));
    found
}

/// Returns how a client could write to the server while it is read-only. MySQL's `super_read_only` stops every account.
fn through_read_only(
    cluster: &Cluster,
    member: &Member,
    start: ServerStart,
    (facts, access): Readings<'_>,
) -> Vec<Cause> {
    let lacks_super = start.starts_without_super_read_only()
        || facts.is_some_and(|facts| facts.read_only && facts.super_read_only == Some(false));
    let is_open = cluster.flavor == Flavor::MariaDb || lacks_super;
    let mut found = Vec::new();
    let Some(access) = access else { return found };
    match &access.privileged {
        Privileged::Known { accounts, routines } => {
            let accounts: Vec<String> =
                accounts.iter().map(|(user, host)| format!("{user}@{host}")).collect();
            if !accounts.is_empty() && (is_open || !start.starts_read_only()) {
                found.push(Cause::PrivilegedAccounts(accounts));
                found.extend(lacks_super.then_some(Cause::NoSuperReadOnly));
            }
            if !routines.is_empty() {
                found.push(Cause::PrivilegedRoutines(routines.iter().cloned().collect()));
            }
        }
        Privileged::Hidden { connected } => {
            if is_open && !connected.is_empty() && cluster.primary.as_ref() == Some(&member.server) {
                let users = connected.iter().cloned().collect();
                found.push(Cause::HiddenPrivileges { users, own_account: access.account.clone() });
            }
            found.extend(lacks_super.then_some(Cause::NoSuperReadOnly));
        }
    }
    found
}

/// Returns whether a MariaDB release counts a commit whose wait was killed in `Rpl_semi_sync_master_yes_tx`. MDEV-32551
/// ended that in the series that were maintained in January 2024, apart from 10.5.
fn miscounts_killed_waits(version: &Version) -> bool {
    let is_fixed = matches!(
        version.number,
        (10, 6, 17..) | (10, 11, 7..) | (11, 0, 5..) | (11, 1, 4..) | (11, 2, 3..) | (11, 3, 2..)
    );
    !is_fixed && !version.at_least((11, 4, 1))
}

impl Cause {
    /// Returns the stable name.
    pub fn name(&self) -> &'static str {
        match self {
            Self::PrivilegedAccounts(_) => "privileged_accounts",
            Self::PrivilegedRoutines(_) => "privileged_routines",
            Self::HiddenPrivileges { .. } => "hidden_privileges",
            Self::NoSuperReadOnly => "no_super_read_only",
            Self::StartsWritable => "starts_writable",
            Self::StartUnseen => "start_unseen",
            Self::StartsAcknowledging => "starts_acknowledging",
            Self::UnsyncedCommits(..) => "unsynced_commits",
            Self::TrimsConfirmedCommits => "trims_binlog",
            Self::NoStrictGtids => "no_strict_gtids",
            Self::KilledWaitsCountAsAcknowledged => "old_mariadb",
            Self::RetiredAcker => "retired_replica",
        }
    }

    /// Returns whether an operator has something to fix. A start that no node has seen may well be right, and a retired
    /// replica is unreachable or gone.
    pub fn is_problem(&self) -> bool {
        !matches!(self, Self::StartUnseen | Self::RetiredAcker)
    }

    /// Returns the description, without the servers' names, and the fix.
    pub fn describe(&self, flavor: Flavor) -> (String, String) {
        let fixed = |what: &str, fix: &str| (what.to_owned(), fix.to_owned());
        let (switch, privileges, replica_side) = match flavor {
            Flavor::MySql => {
                ("super_read_only", "SUPER and CONNECTION_ADMIN", "rpl_semi_sync_replica_enabled")
            }
            Flavor::MariaDb => {
                ("read_only", "READ ONLY ADMIN (before 10.11, also SUPER)", "rpl_semi_sync_slave_enabled")
            }
        };
        match self {
            Self::PrivilegedAccounts(accounts) => (
                format!("these accounts can write through read_only: {}", list(accounts)),
                format!("revoke {privileges} from them and their roles"),
            ),
            Self::PrivilegedRoutines(routines) => (
                format!("these routines have a definer that can write through read_only: {}", list(routines)),
                "give them another DEFINER, or SQL SECURITY INVOKER".to_owned(),
            ),
            Self::HiddenPrivileges { users, own_account } => (
                format!("Quorate cannot see whether these users can write through read_only: {}", list(users)),
                format!("GRANT SELECT ON mysql.* TO {own_account}"),
            ),
            Self::NoSuperReadOnly => fixed(
                "read_only is on without super_read_only, now or at a start, so privileged accounts can write",
                "set super_read_only=ON in my.cnf and on running replicas",
            ),
            Self::StartsWritable => (
                "the last start was writable, and a former primary's writes after such a start are lost".into(),
                format!("set {switch}=ON in my.cnf, and restart the server"),
            ),
            Self::StartUnseen => (
                "no read-only start has been seen".into(),
                format!("with {switch}=ON in my.cnf, the next start as a replica shows it"),
            ),
            Self::StartsAcknowledging => (
                "the replica side of semi-sync is on at a start, and can acknowledge before Quorate has recorded that"
                    .into(),
                format!("remove {replica_side} from my.cnf, and restart the server"),
            ),
            Self::UnsyncedCommits(setting, value) => (
                format!("{setting} is {value}, so a power failure can lose the last commits"),
                format!("set {setting}=1 in my.cnf and on the running server"),
            ),
            Self::TrimsConfirmedCommits => fixed(
                "init_rpl_role is SLAVE, so a crash can remove commits that clients have seen",
                "remove init_rpl_role from my.cnf, and restart the server",
            ),
            Self::NoStrictGtids => fixed(
                "gtid_strict_mode is off, so a transaction that arrives out of order is applied or lost unnoticed",
                "set gtid_strict_mode=ON in my.cnf and on the running server",
            ),
            Self::KilledWaitsCountAsAcknowledged => fixed(
                "this MariaDB release counts a commit as acknowledged if a KILL or a shutdown ends its wait, so neither \
                 a node nor the proxy notices that",
                "upgrade to the latest release of MariaDB 10.6, 10.11 or later",
            ),
            Self::RetiredAcker => fixed(
                "a replica that was retired while it was silent may still acknowledge commits",
                "make sure that its host is off",
            ),
        }
    }
}

fn list(names: &[String]) -> String {
    match names.split_at_checked(NAMES_MAX) {
        Some((first, [_, ..])) => format!("{} and others", first.join(", ")),
        _ => names.join(", "),
    }
}
