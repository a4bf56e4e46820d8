//! Chooses the member whose data a reseed copies. A replica is preferred, to keep the load off the primary.

use std::iter::successors;

use super::{Readings, settings};
use crate::{
    plan::{
        arrange::rules,
        guard::{self, Chosen, Hold, Use},
    },
    refusal::Considered,
    replicated::{State, lazy_redo::TableDoubt},
    structure::{Cluster, Member},
};
use quorate_model::{
    address::Address,
    copy::CopyAccess,
    facts::ServerFacts,
    gtid::GtidSet,
    server::{Flavor, ServerId, Version},
};

pub(super) const NO_CLONE_PLUGIN: &str =
    "the CLONE plugin is not loaded; set `plugin_load_add=mysql_clone.so` and restart the server";
/// A replica that lags by more than this is not chosen automatically.
const LAG_MAX_S: u64 = 300;
/// From this release on, CLONE works between all releases of one series.
const SERIES_CLONE_VERSION: (u16, u16, u16) = (8, 0, 37);
/// After this many failed copies from one replica, even the primary is preferred to it.
const FAILURES_MAX: usize = 2;

/// The constraints on the donor.
pub struct DonorRequest<'a> {
    pub recipient: &'a Member,
    /// The donor that the operator named.
    pub only: Option<&'a ServerId>,
    /// The donor of each failed attempt.
    pub failed: Vec<&'a ServerId>,
}

/// The chosen donor, and the reasons for and against each member.
pub struct DonorChoice<'a> {
    pub donor: &'a Member,
    pub considered: Vec<Considered>,
}

/// Why a member cannot be the donor.
#[derive(Debug, thiserror::Error)]
enum Unsuitable {
    #[error("it is not in service")]
    OutOfService,
    #[error("it is a binlog server, which holds no data")]
    BinlogServer,
    #[error("it {0}")]
    Tables(TableDoubt),
    #[error("it does not respond")]
    Unreachable,
    #[error("the primary does not respond")]
    PrimaryUnreachable,
    #[error("it is in downtime")]
    InDowntime,
    #[error("its GTIDs {0} may stand for other transactions on the primary")]
    Disputed(GtidSet),
    #[error("it runs {donor}, whose data files {recipient} cannot use")]
    OtherVersion { donor: Version, recipient: String },
    #[error("it is not replicating by GTID")]
    NoGtid,
    #[error("it has several sources")]
    MultiSource,
    #[error("it has replication filters")]
    Filtered,
    #[error("it is a delayed replica")]
    Delayed,
    #[error("it has errant transactions ({0})")]
    Errant(GtidSet),
    #[error("it lags by {0} s")]
    Lagging(u64),
    #[error("it has not applied {0}, which the primary has purged")]
    LacksPurged(GtidSet),
    #[error("it has not applied {0}, which a source would never send to the server that wrote them")]
    LacksRecipientsWrites(GtidSet),
    #[error("its source {0} has filters or does not respond")]
    DoubtfulSource(Address),
    #[error("it has {name}={donor}, and the recipient has {recipient}")]
    OtherSetting { name: String, donor: String, recipient: String },
    #[error("it runs scheduled events, and Quorate needs `GRANT EVENT ON *.*` to disable them on the copy")]
    RunsEvents,
    #[error("it has encrypted tablespaces, and the recipient has no keyring")]
    Encrypted,
    #[error("it has the collations {}, which the recipient lacks", .0.join(", "))]
    OtherCollations(Vec<String>),
    #[error("it has encrypted tablespaces, which CLONE sends only over TLS, and it has no certificate")]
    EncryptedWithoutTls,
    #[error("CLONE needs a max_allowed_packet of at least 2M on it")]
    SmallPackets,
    #[error("its redo log is disabled")]
    NoRedoLog,
    #[error("CLONE cannot connect to an IPv6 address; give the server a host name")]
    Ipv6Address,
    #[error("it is the donor of reseed {0}, and sends one CLONE at a time")]
    Busy(u64),
    #[error("its plugins and tables could not be read")]
    Uninspected,
    #[error("{NO_CLONE_PLUGIN}")]
    NoClonePlugin,
    #[error("Quorate's account needs `GRANT BACKUP_ADMIN, CLONE_ADMIN, REFERENCES ON *.*`")]
    MissingGrants,
    #[error("CLONE copies only InnoDB tables, so {} would arrive empty; convert them to InnoDB", .0.join(", "))]
    NotInnoDb(Vec<String>),
}

/// Returns the best donor, or why there is none.
pub fn choose<'a>(
    state: &State,
    cluster: &'a Cluster,
    request: &DonorRequest<'_>,
    readings: &Readings,
) -> Result<DonorChoice<'a>, String> {
    let recipient = request.recipient;
    if request.only == Some(&recipient.server) {
        return Err(format!("{} cannot be its own donor", recipient.address));
    }
    let is_primary = |member: &Member| cluster.primary.as_ref() == Some(&member.server);
    let candidates = cluster.members.values().filter(|member| {
        member.server != recipient.server && request.only.is_none_or(|only| *only == member.server)
    });
    let checked: Vec<(&Member, Result<(), Unsuitable>)> =
        candidates.map(|member| (member, check(state, cluster, request, member, readings))).collect();
    let rank = |member: &&Member| {
        let failures = request.failed.iter().filter(|failed| ***failed == member.server).count();
        let lag_s = readings.members.get(&member.server).and_then(|facts| facts.channels.first()?.lag_s);
        // Under load, a second more or less would change the plan all the time.
        let lag_s = lag_s.map(|lag_s| lag_s.max(crate::plan::applied::LAGGING_S - 1));
        let is_remote = member.datacenter != recipient.datacenter;
        (failures >= FAILURES_MAX, is_primary(member), failures, is_remote, lag_s, member.address.clone())
    };
    let usable = checked.iter().filter(|(_, result)| result.is_ok()).map(|(member, _)| *member);
    let Some(donor) = usable.min_by_key(rank) else {
        let reasons = checked.iter().filter_map(|(member, result)| {
            Some(format!("{} cannot be the donor: {}", member.address, result.as_ref().err()?))
        });
        let reasons = reasons.reduce(|all, more| format!("{all}. {more}"));
        return Err(reasons.unwrap_or_else(|| "the cluster has no member that could be the donor".into()));
    };
    let describe = |(member, result): (&Member, Result<(), Unsuitable>)| {
        let chosen = member.server == donor.server;
        let preference = match (chosen, is_primary(member)) {
            (true, _) if request.only.is_some() => "it was requested",
            (true, true) => "no replica can be the donor",
            (true, false) => "it is a healthy replica",
            (false, true) => "it is the primary",
            (false, false) => "another replica was preferred, by datacenter, lag or address",
        };
        let why = result.err().map_or_else(|| preference.to_owned(), |why| why.to_string());
        Considered { server: member.server.clone(), address: member.address.to_string(), chosen, why }
    };
    Ok(DonorChoice { donor, considered: checked.into_iter().map(describe).collect() })
}

/// Like [`choose`], but never takes the primary while a replica is usable or only has to catch up.
pub(crate) fn choose_sparing_primary<'a>(
    state: &State,
    cluster: &'a Cluster,
    request: &DonorRequest<'_>,
    readings: &Readings,
) -> Result<DonorChoice<'a>, String> {
    let is_primary = |member: &Member| cluster.primary.as_ref() == Some(&member.server);
    let mut choice = choose(state, cluster, request, readings)?;
    if is_primary(choice.donor) {
        choice = choose(state, cluster, &DonorRequest { failed: Vec::new(), ..*request }, readings)?;
    }
    for member in cluster.members.values().filter(|member| is_primary(choice.donor) && !is_primary(member)) {
        if let Err(
            why @ (Unsuitable::Lagging(_)
            | Unsuitable::LacksRecipientsWrites(_)
            | Unsuitable::Busy(_)
            | Unsuitable::Uninspected),
        ) = check(state, cluster, request, member, readings)
        {
            return Err(format!("{} cannot be the donor yet: {why}", member.address));
        }
    }
    Ok(choice)
}

fn check(
    state: &State,
    cluster: &Cluster,
    request: &DonorRequest<'_>,
    member: &Member,
    readings: &Readings,
) -> Result<(), Unsuitable> {
    let server = &member.server;
    if state.rejoin_task_of(server).is_some() || state.reseed_holding(server).is_some() {
        return Err(Unsuitable::OutOfService);
    }
    let facts = readings.members.get(server);
    // A server that an operator has stopped or delayed fails `check_replica`.
    guard::may(state, cluster, (member, facts), Use::Donate, Chosen::ByOperator).map_err(
        |hold| match hold {
            Hold::BinlogServer => Unsuitable::BinlogServer,
            Hold::Tables(doubt) => Unsuitable::Tables(doubt),
            _ => Unsuitable::OutOfService,
        },
    )?;
    let facts = facts.ok_or(Unsuitable::Unreachable)?;
    let (primary, primary_facts) = readings.primary(cluster).ok_or(Unsuitable::PrimaryUnreachable)?;
    if primary.server != *server {
        if request.only.is_none() && state.downtimes.contains_key(server) {
            return Err(Unsuitable::InDowntime);
        }
        check_replica(request, facts, primary_facts)?;
        check_sources(cluster, member, readings)?;
        if let Some(disputed) = cluster.disputed(server, facts, &primary.server) {
            return Err(Unsuitable::Disputed(disputed));
        }
    }
    let recipient = match &readings.recipient {
        Ok(recipient) => Some(recipient.version.clone()),
        Err(_) => request.recipient.version.parse().ok(),
    };
    if recipient.as_ref().is_none_or(|version| !is_compatible(cluster.flavor, &facts.version, version)) {
        let recipient = recipient.map_or_else(|| "an unknown version".to_owned(), |version| version.text);
        return Err(Unsuitable::OtherVersion { donor: facts.version.clone(), recipient });
    }
    if let Some(donor) = readings.access.get(&member.address)
        && let Some(recipient) = readings.access.get(&request.recipient.address)
    {
        check_settings((cluster.flavor, &facts.version), donor, recipient)?;
    }
    match cluster.flavor {
        Flavor::MySql => check_clone(state, member, readings.access.get(&member.address)),
        Flavor::MariaDb => Ok(()),
    }
}

/// Checks that a replica has the same data as the primary, and that a copy of it can catch up.
fn check_replica(
    request: &DonorRequest<'_>,
    facts: &ServerFacts,
    primary: &ServerFacts,
) -> Result<(), Unsuitable> {
    let channel = match &facts.channels[..] {
        [channel] if channel.replicates() && channel.by_gtid => channel,
        [] | [_] => return Err(Unsuitable::NoGtid),
        _ => return Err(Unsuitable::MultiSource),
    };
    let errant = rules::errant(facts, primary);
    let own = facts.executed.missing_own_writes(&request.recipient.identity, &primary.executed);
    Err(if channel.filtered {
        Unsuitable::Filtered
    } else if channel.delay_s > 0 {
        Unsuitable::Delayed
    } else if !errant.is_empty() {
        Unsuitable::Errant(errant)
    } else if let Some(lag_s) = channel.lag_s.filter(|lag_s| *lag_s > LAG_MAX_S && request.only.is_none()) {
        Unsuitable::Lagging(lag_s)
    } else if let Some(purged) = primary.has_purged_for(&facts.executed) {
        Unsuitable::LacksPurged(purged)
    } else if !own.is_empty() {
        Unsuitable::LacksRecipientsWrites(own)
    } else {
        return Ok(());
    })
}

/// Checks that no intermediate source filters what reaches the member.
fn check_sources(cluster: &Cluster, member: &Member, readings: &Readings) -> Result<(), Unsuitable> {
    let source_of = |member: &&Member| cluster.members.get(member.source.as_ref()?);
    let sources = successors(source_of(&member), source_of).take(cluster.members.len());
    for source in sources.take_while(|source| cluster.primary.as_ref() != Some(&source.server)) {
        let filters = |facts: &ServerFacts| {
            facts.channels.iter().any(|channel| channel.filtered)
                || facts.routine.as_ref().is_some_and(|routine| !routine.unlogged.is_empty())
        };
        if readings.members.get(&source.server).is_none_or(filters) {
            return Err(Unsuitable::DoubtfulSource(source.address.clone()));
        }
    }
    Ok(())
}

/// Returns whether one version can run on a physical copy of the other's data.
fn is_compatible(flavor: Flavor, one: &Version, other: &Version) -> bool {
    let is_same_series = (one.number.0, one.number.1) == (other.number.0, other.number.1);
    let allows_series = flavor == Flavor::MariaDb
        || one.at_least(SERIES_CLONE_VERSION) && other.at_least(SERIES_CLONE_VERSION);
    one.number == other.number || is_same_series && allows_series
}

/// Checks that the recipient could open the donor's data files, and would not run its events.
fn check_settings(
    release: (Flavor, &Version),
    donor: &CopyAccess,
    recipient: &CopyAccess,
) -> Result<(), Unsuitable> {
    if let Some((name, donor, recipient)) = settings::mismatch(release, donor, recipient) {
        return Err(Unsuitable::OtherSetting {
            name: name.into(),
            donor: donor.into(),
            recipient: recipient.into(),
        });
    }
    let collations: Vec<String> = donor.collations.difference(&recipient.collations).cloned().collect();
    if !collations.is_empty() {
        return Err(Unsuitable::OtherCollations(collations));
    }
    let has_scheduler = recipient.settings.as_ref().is_some_and(|settings| settings.is_scheduler_on);
    if donor.runs_events && has_scheduler && !donor.grants.has("EVENT") {
        return Err(Unsuitable::RunsEvents);
    }
    match donor.is_encrypted && !recipient.has_keyring {
        true => Err(Unsuitable::Encrypted),
        false => Ok(()),
    }
}

fn check_clone(state: &State, member: &Member, access: Option<&CopyAccess>) -> Result<(), Unsuitable> {
    let access = access.ok_or(Unsuitable::Uninspected)?;
    if !access.has_clone_plugin {
        return Err(Unsuitable::NoClonePlugin);
    }
    if !access.grants.has("BACKUP_ADMIN") || !access.sees_all_tables() {
        return Err(Unsuitable::MissingGrants);
    }
    let served = state
        .running_reseeds()
        .find(|other| other.current_attempt().is_some() && other.donor.server == member.server);
    Err(if !access.non_innodb_tables.is_empty() {
        Unsuitable::NotInnoDb(access.non_innodb_tables.clone())
    } else if access.is_encrypted && access.setting("Ssl_server_not_after") == Some("") {
        Unsuitable::EncryptedWithoutTls
    } else if settings::has_small_packets(access) {
        Unsuitable::SmallPackets
    } else if access.setting("Innodb_redo_log_enabled") == Some("OFF") {
        Unsuitable::NoRedoLog
    } else if member.address.host.contains(':') {
        Unsuitable::Ipv6Address
    } else if let Some(other) = served {
        Unsuitable::Busy(other.id)
    } else {
        return Ok(());
    })
}
