//! Checks the prerequisites of a failover while the cluster is healthy. `quorate check` shows all findings.
//! `problems` and `plan` show those that have a problem code (`analysis::members::access`). A discovery is
//! refused if a grant is missing.

mod account_hosts;
mod advice;
mod divergence;
pub mod features;
pub mod grants;
mod limits;
pub mod logins;
mod markers;
mod replication;
mod restarts;
mod settings;
pub mod setups;
pub mod versions;

use std::fmt;

use crate::{analysis::members::server::ServerView, structure::MemberState};
use quorate_model::{access::Access, facts::ServerFacts, server::Flavor};

/// One unmet prerequisite of a failover.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    pub check: Check,
    /// A description that does not include the server's name.
    pub what: String,
    /// The fix: a statement or a configuration line.
    pub mend: String,
}

/// A category of prerequisites.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Check {
    /// The grants that Quorate's own account needs.
    Grants,
    /// The account that replicas use.
    ReplicationAccount,
    /// Encryption of replication channels.
    ReplicationTls,
    /// Other mechanisms that can change a replica's source.
    Movers,
    /// The heartbeat period, which limits how soon a replica notices an unresponsive source.
    Heartbeat,
    /// The network timeout of the IO thread.
    Timeouts,
    /// Whether acknowledged writes survive a power failure or a failover.
    Durability,
    /// Replication filters.
    Filters,
    /// GTID and binary log settings.
    Logging,
    /// The clocks of servers and nodes.
    Clocks,
    /// The disks of the nodes.
    Disks,
    /// Connectivity between nodes and servers.
    Ports,
}

impl Check {
    /// Every check, in the order of its findings.
    pub const ALL: [Self; 12] = [
        Self::Ports,
        Self::Grants,
        Self::ReplicationAccount,
        Self::ReplicationTls,
        Self::Movers,
        Self::Heartbeat,
        Self::Timeouts,
        Self::Durability,
        Self::Filters,
        Self::Logging,
        Self::Clocks,
        Self::Disks,
    ];

    /// Returns the stable name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Grants => "grants",
            Self::ReplicationAccount => "replication_account",
            Self::ReplicationTls => "replication_tls",
            Self::Movers => "movers",
            Self::Heartbeat => "heartbeat",
            Self::Timeouts => "timeouts",
            Self::Durability => "durability",
            Self::Filters => "filters",
            Self::Logging => "logging",
            Self::Clocks => "clocks",
            Self::Disks => "disks",
            Self::Ports => "ports",
        }
    }

    /// Runs the check on a server. The checks that concern nodes return nothing.
    pub fn run(self, server: &ServerView<'_>) -> Vec<Finding> {
        let found = match self {
            Self::Grants => server
                .access
                .map(|access| {
                    [
                        grants::missing(access),
                        match server.is_primary {
                            true => grants::for_events(access),
                            false => grants::for_events_of_replica(access),
                        },
                        grants::for_events_of_primary(server),
                    ]
                    .concat()
                })
                .unwrap_or_default(),
            Self::ReplicationAccount => server.access.map(replication::account).unwrap_or_default(),
            Self::ReplicationTls => replication::tls(server),
            Self::Movers => replication::external_failovers(server),
            Self::Heartbeat => settings::heartbeat(server),
            Self::Timeouts => settings::timeouts(server),
            Self::Durability => [settings::durability(server), restarts::starts_writable(server)].concat(),
            Self::Filters => settings::filters(server),
            Self::Logging => {
                [settings::logging(server), markers::unmatchable(server), divergence::of(server)].concat()
            }
            Self::Clocks => settings::clock(server),
            Self::Disks | Self::Ports => Vec::new(),
        };
        found.into_iter().map(|(what, fix)| Finding { check: self, what, mend: fix }).collect()
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.what, self.mend)
    }
}

/// Pairs of a description and its fix.
type Issues = Vec<(String, String)>;

/// Returns why a switchover would fail midway if it promoted or demoted this server, so that it can be fixed
/// first.
pub fn would_fail(access: &Access, becomes_primary: bool) -> Vec<String> {
    let replica_logins = match becomes_primary && access.rejects_replicas() {
        true => replication::account(access),
        false => Vec::new(),
    };
    // On MariaDB an event whose definer has READ ONLY ADMIN keeps writing despite read_only. Quorate can only
    // stop events that it may see.
    let events = match !becomes_primary && access.flavor == Flavor::MariaDb {
        true => grants::for_events(access),
        false => Vec::new(),
    };
    let found = grants::missing(access).into_iter().chain(replica_logins).chain(events);
    found.map(|(what, fix)| format!("{what}: {fix}")).collect()
}

/// Finds a replica that cannot be promoted until an operator has confirmed it. `lost` returns the
/// transactions that the replica once had and now lacks.
pub fn unconfirmed(
    server: &ServerView<'_>,
    lost: impl Fn(&ServerFacts) -> Option<String>,
) -> Option<Finding> {
    let facts = server.facts.filter(|_| !server.is_primary)?;
    let why = match &server.member.state {
        MemberState::Changed { what } => format!("its identity changed ({what})"),
        MemberState::Quarantined { why, .. } => format!("it is quarantined ({why})"),
        _ if facts.executed != facts.executed_or_received() => return None,
        _ => format!("it has lost transactions that it had before ({})", lost(facts)?),
    };
    let address = &server.member.address;
    let rebuild = match facts.gtid_on {
        true => format!("run `quorate reseed {address}`"),
        false => "restore it from a backup, because a reseed needs GTIDs".to_owned(),
    };
    let fix =
        format!("{rebuild}; or, if its data is right or has been restored, `quorate confirm {address}`");
    Some(Finding { check: Check::Logging, what: format!("it cannot be promoted: {why}"), mend: fix })
}

/// Runs all checks on a server.
pub fn run_all(server: &ServerView<'_>) -> Vec<Finding> {
    Check::ALL.into_iter().flat_map(|check| check.run(server)).collect()
}

/// Returns the limits of a failover that apply to a server. `check` shows them as warnings, which do not
/// change its exit code.
pub fn limits(server: &ServerView<'_>) -> Vec<Finding> {
    let found = [
        limits::stalled_commits,
        limits::stalled_acker,
        limits::statement_time_limit,
        limits::unmet_conditions,
        restarts::start_unseen,
        restarts::starts_acknowledging,
        restarts::binlog_trimming,
    ];
    let found = found.into_iter().flat_map(|check| check(server)).map(|issue| (Check::Durability, issue));
    let found = found.chain(markers::limits(server).into_iter().map(|issue| (Check::Logging, issue)));
    let found = found.chain(replication::unverified(server).map(|issue| (Check::ReplicationTls, issue)));
    let found = found
        .chain(account_hosts::uncovered(server).into_iter().map(|issue| (Check::ReplicationAccount, issue)));
    found.map(|(check, (what, fix))| Finding { check, what, mend: fix }).collect()
}
