//! What a failover will rest on, looked at while nothing is wrong. One list: `check` shows all that it finds, `problems` and `plan`
//! those findings that have a code (`analysis::members::access`), and a discovery refuses what lacks a grant.

pub mod grants;
mod limits;
mod replication;
mod restarts;
mod settings;

use std::fmt;

use crate::{
    core::{analysis::members::server::Server, structure::MemberState},
    model::{access::Access, facts::ServerFacts, server::Flavor},
};

/// One thing that is not as a failover needs it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// Which check found it.
    pub check: Check,
    /// What is wrong, in a sentence without the server's name.
    pub what: String,
    /// The statement or line that mends it; it can be pasted.
    pub mend: String,
}

/// What is looked at. Each has one function that finds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Check {
    /// Grants of Quorate's own account, for every step.
    Grants,
    /// The account that replicas are given.
    ReplicationAccount,
    /// Encryption of replication channels.
    ReplicationTls,
    /// What moves replicas by itself.
    Movers,
    /// How soon a replica tells that its source is silent.
    Heartbeat,
    /// How long a receiver takes a silent connection for a living one.
    Timeouts,
    /// Whether a server keeps over a power failure what it acknowledged.
    Durability,
    /// Replicas that do not hold all.
    Filters,
    /// GTID, binary logs, the address it reports.
    Logging,
    /// Clocks of servers and nodes.
    Clocks,
    /// Disks of the nodes.
    Disks,
    /// Ways between nodes and servers.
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

    /// Its stable name.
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

    /// What it finds on a server. Those of nodes find nothing there.
    pub fn look(self, server: &Server<'_>) -> Vec<Finding> {
        let found = match self {
            Self::Grants => server
                .access
                .map(|access| {
                    [
                        grants::missing(access),
                        grants::for_events(access),
                        grants::for_events_of_primary(server),
                    ]
                    .concat()
                })
                .unwrap_or_default(),
            Self::ReplicationAccount => server.access.map(replication::account).unwrap_or_default(),
            Self::ReplicationTls => replication::tls(server),
            Self::Movers => replication::movers(server),
            Self::Heartbeat => settings::heartbeat(server),
            Self::Timeouts => settings::timeouts(server),
            Self::Durability => [settings::durability(server), restarts::starts_writable(server)].concat(),
            Self::Filters => settings::filters(server),
            Self::Logging => settings::logging(server),
            Self::Clocks => settings::clock(server),
            Self::Disks | Self::Ports => Vec::new(),
        };
        found.into_iter().map(|(what, mend)| Finding { check: self, what, mend }).collect()
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.what, self.mend)
    }
}

/// What is wrong, and what mends it.
type Found = Vec<(String, String)>;

/// Why a planned change would fail half-way if it made a server the primary or took that from it: there is time to mend it first.
pub fn would_fail(access: &Access, becomes_primary: bool) -> Vec<String> {
    let followers = match becomes_primary && access.turns_replicas_away() {
        true => replication::account(access),
        false => Vec::new(),
    };
    // An event whose definer has READ ONLY ADMIN writes on behind MariaDB's read_only, and only who sees it can stop it.
    let events = match !becomes_primary && access.flavor == Flavor::MariaDb {
        true => grants::for_events(access),
        false => Vec::new(),
    };
    let found = grants::missing(access).into_iter().chain(followers).chain(events);
    found.map(|(what, mend)| format!("{what}: {mend}")).collect()
}

/// Finds a replica that cannot be promoted until an operator has confirmed it. `lost` returns what it held before and lacks now.
pub fn unconfirmed(server: &Server<'_>, lost: impl Fn(&ServerFacts) -> Option<String>) -> Option<Finding> {
    let facts = server.facts.filter(|_| !server.is_primary)?;
    let why = match &server.member.state {
        MemberState::Changed { what } => format!("its identity changed ({what})"),
        MemberState::Quarantined { why, .. } => format!("it is quarantined ({why})"),
        _ if facts.executed != facts.in_hand() => return None,
        _ => format!("it held {} before and does not now", lost(facts)?),
    };
    let mend = format!(
        "restore it from a backup if its data is in doubt, then run `quorate confirm {}`",
        server.member.address
    );
    Some(Finding { check: Check::Logging, what: format!("it cannot be promoted: {why}"), mend })
}

/// All that is found on a server.
pub fn of_server(server: &Server<'_>) -> Vec<Finding> {
    Check::ALL.into_iter().flat_map(|check| check.look(server)).collect()
}

/// Returns the limits of a failover that apply to a server. `check` shows them as warnings, which do not change its exit code.
pub fn limits(server: &Server<'_>) -> Vec<Finding> {
    let found = limits::stalled_commits(server).into_iter().chain(limits::stalled_acker(server));
    found.map(|(what, mend)| Finding { check: Check::Durability, what, mend }).collect()
}
