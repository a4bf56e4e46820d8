//! Plans a reseed: checks that a server's data may be overwritten, chooses the donor, and describes the steps.

pub mod automatic;
pub mod donor;
pub mod rewind;
mod settings;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::BTreeMap;

use self::donor::{DonorChoice, DonorRequest};
use super::{arrange::rules, durability};
use crate::{
    analysis::checks::features::FIRST_CLONE_VERSION,
    refusal::{Considered, Refusal, format_seconds},
    replicated::{
        State,
        reseed::{ReseedEnding, ReseedOptions, ReseedStage, StartReseed},
    },
    structure::{Cluster, Member, listing::member_of, recognise},
};
use quorate_model::{
    address::Address,
    binlog_export::READER_SERVER_ID_BASE,
    channel_setup::PRIVILEGE_CHECKS_USER,
    copy::{CloneSettings, CloneState, CloneStatus, CopyAccess},
    facts::{Receiver, ServerFacts},
    gtid::GtidSet,
    rewind::{Tail, TailError},
    server::{Flavor, ServerId},
};

/// Fresh readings of the servers. The primary is read last, so that whatever it lacks is really errant.
#[derive(Debug, Clone)]
pub struct Readings {
    /// The facts of the server at the recipient's address, or why it could not be read.
    pub recipient: Result<ServerFacts, String>,
    /// The facts of the other members that responded with their recorded identity.
    pub members: BTreeMap<ServerId, ServerFacts>,
    /// The plugins, privileges and tables of the servers, by address, as far as they were read.
    pub access: BTreeMap<Address, CopyAccess>,
    /// The last CLONE on the recipient, if it was read.
    pub clone: Option<CloneStatus>,
    /// Whether this node's configuration lists a copy command.
    pub has_command: bool,
    /// What a rewind of the recipient would undo, if that was read.
    pub tail: Option<Result<Tail, TailError>>,
}

impl Readings {
    /// Returns the cluster's primary with its facts.
    pub fn primary<'a>(&'a self, cluster: &'a Cluster) -> Option<(&'a Member, &'a ServerFacts)> {
        let primary = cluster.primary_member()?;
        Some((primary, self.members.get(&primary.server)?))
    }
}

/// An operator's request for a reseed.
#[derive(Debug, Clone)]
pub struct ReseedRequest {
    /// The address of a member, or of a new server.
    pub address: Address,
    pub donor: Option<ServerId>,
    pub discard_unsaved: bool,
    /// A unique text, from which a new MariaDB server gets its id.
    pub unique: String,
}

/// A reseed that may be started.
#[derive(Debug, Clone, PartialEq)]
pub struct ReseedPlan {
    pub start: StartReseed,
    pub is_new_server: bool,
    /// The errant transactions that are known to be missing from the recipient's binlogs.
    pub unsaved: GtidSet,
    /// Every other member, with the reason why it was or was not chosen as the donor.
    pub donors: Vec<Considered>,
    /// Human-readable descriptions of the steps, in order.
    pub steps: Vec<String>,
    pub warnings: Vec<String>,
}

/// Checks what the log alone decides, which a request need not read the servers for.
pub fn check_recipient(state: &State, cluster: &Cluster, address: &Address) -> Result<(), Refusal> {
    cluster
        .member_at(address)
        .and_then(|member| state.reseed_refusal(cluster, member, false))
        .map_or(Ok(()), Err)
}

/// Plans a reseed, or returns why it is refused.
pub fn plan(
    state: &State,
    cluster: &Cluster,
    request: &ReseedRequest,
    readings: &Readings,
) -> Result<ReseedPlan, Refusal> {
    check_recipient(state, cluster, &request.address)?;
    let known = cluster.member_at(&request.address);
    let (member, facts) = recipient(state, cluster, request, readings).map_err(Refusal::Invalid)?;
    let (primary, primary_facts) = readings.primary(cluster).ok_or_else(|| {
        Refusal::Invalid(format!("the primary of {} is unknown or does not respond", cluster.name()))
    })?;
    check_semi_sync(state, cluster, &member, readings)?;
    let empty = GtidSet::empty(cluster.flavor);
    // A replica that is receiving can be ahead of a MySQL primary for a moment.
    let is_receiving = |facts: &&ServerFacts| facts.channels.iter().any(|c| c.receiver == Receiver::Running);
    let compared = facts.filter(|facts| !is_receiving(facts) || cluster.unresolved_history_loss().is_some());
    if let Some(why) = compared.and_then(|facts| holds_only_copy(cluster, &member, facts, primary_facts)) {
        return Err(Refusal::PossibleDataLoss { why });
    }
    let selection =
        facts.map(|facts| rules::unshared_selection(cluster, &member.server, facts, primary_facts));
    let purged = selection.as_ref().zip(facts.and_then(|facts| facts.purged.as_ref()));
    let unsaved = purged.map_or(empty.clone(), |(selection, purged)| selection.within(purged));
    let errant = selection.map_or(empty, |selection| selection.wanted);
    if !unsaved.is_empty() && !request.discard_unsaved {
        return Err(Refusal::PossibleDataLoss { why: unsaved_text(&member.address, &unsaved) });
    }
    let wanted = DonorRequest { recipient: &member, only: request.donor.as_ref(), failed: Vec::new() };
    let DonorChoice { donor, considered } =
        donor::choose(state, cluster, &wanted, readings).map_err(Refusal::Invalid)?;
    invariant!(
        donor.server != member.server && primary.server != member.server,
        "the reseed of {} would erase its donor or the primary (P13)",
        member.address
    );
    let options = ReseedOptions {
        is_donor_fixed: request.donor.is_some(),
        discard_unsaved: request.discard_unsaved,
        ..settings_to_keep(state, cluster, &member, facts)
    };
    let start = StartReseed {
        cluster: cluster.id.clone(),
        generation: cluster.generation,
        member,
        donor: donor.server.clone(),
        options,
        errant,
        rewind: None,
    };
    let (steps, mut warnings) =
        (steps(cluster, &start, donor, primary), warnings(&start, donor, primary, facts, &unsaved));
    warnings.extend(inactive_plugins(&donor.address, &start.member.address, readings));
    let applier =
        state.channel_setup(&start.member.server).and_then(|setup| setup.option(PRIVILEGE_CHECKS_USER));
    warnings.extend(applier.map(|account| {
        format!(
            "{} applies as {account}, and cannot replicate after the copy unless the donor has that account",
            start.member.address
        )
    }));
    let channel = facts.and_then(|facts| facts.channel(&start.member.channel));
    let by_gtid = channel.map(|it| it.by_gtid).or_else(|| state.channel_setup(&start.member.server)?.by_gtid);
    // A former primary has no channel, and would otherwise follow as the others do.
    let by_gtid =
        by_gtid.or_else(|| cluster.members.keys().filter_map(|it| state.channel_setup(it)?.by_gtid).min());
    warnings.extend((by_gtid == Some(false)).then(|| {
        format!(
            "{} will replicate by GTID instead of by position, because that is how a copy is placed",
            start.member.address
        )
    }));
    warnings.extend(unnoticed_reuse(cluster, &start));
    Ok(ReseedPlan { start, is_new_server: known.is_none(), unsaved, donors: considered, steps, warnings })
}

/// Returns the options with the recipient's delay, and whether it acknowledges.
fn settings_to_keep(
    state: &State,
    cluster: &Cluster,
    member: &Member,
    facts: Option<&ServerFacts>,
) -> ReseedOptions {
    let earlier = state.reseeds.values().rev().find(|earlier| earlier.server == member.server);
    // After an unfinished reseed the server has no channel, or that of its donor.
    let earlier =
        earlier.filter(|earlier| earlier.ending != Some(ReseedEnding::Done) && !member.is_in_service());
    let current_delay_s = facts.and_then(|facts| facts.channels.first()).map(|channel| channel.delay_s);
    let has_replica_side = facts.is_some_and(durability::has_replica_side);
    ReseedOptions {
        delay_s: earlier.map(|earlier| earlier.options.delay_s).or(current_delay_s).unwrap_or(0),
        acknowledges: cluster.desired.ackers.get(&member.server).copied().unwrap_or(has_replica_side),
        ..ReseedOptions::default()
    }
}

/// Returns the recipient as a member, with its facts. It may lack facts only if an earlier copy command has
/// left it stopped.
fn recipient<'a>(
    state: &State,
    cluster: &Cluster,
    request: &ReseedRequest,
    readings: &'a Readings,
) -> Result<(Member, Option<&'a ServerFacts>), String> {
    let (address, known) = (&request.address, cluster.member_at(&request.address));
    let earlier = known.and_then(|member| state.reseed_holding(&member.server));
    // A finished copy may hold transactions that a failover has since lost, so it must be read before it is erased.
    let may_be_stopped = earlier.is_some_and(|earlier| {
        earlier.stage == ReseedStage::Copying
            || earlier.stage < ReseedStage::Copying && earlier.errant.is_empty()
    });
    if cluster.flavor == Flavor::MariaDb && !readings.has_command {
        return Err(
            "MariaDB cannot copy its data by SQL, and no copy command is configured; set `command` in \
                    the section `[reseed]` of every node's configuration file"
                .into(),
        );
    }
    let facts = match (&readings.recipient, known) {
        (Ok(facts), _) => facts,
        (Err(_), Some(member)) if may_be_stopped && cluster.flavor == Flavor::MariaDb => {
            return Ok((member.clone(), None));
        }
        (Err(why), Some(_)) => return Err(format!("{address} cannot be read ({why}); start it first")),
        (Err(why), None) => {
            return Err(format!(
                "{address} cannot be read ({why}). A new server must be running, and must have Quorate's \
                 account with the same password and grants as on the primary"
            ));
        }
    };
    let member = match known {
        Some(member) => Member { identity: facts.identity.clone(), ..member.clone() },
        None => member_of(address, facts, state.datacenter_of(address), || request.unique.clone()),
    };
    let is_same_server = known.is_some_and(|known| {
        recognise::identify_by_marker(&cluster.id, &known.identity, facts)
            != recognise::IdentityMatch::Another
    });
    let access = readings.access.get(address);
    let obstacle = unfit_recipient(state, cluster, &member, facts)
        .or_else(|| listed_replicas(address, facts))
        .or_else(|| unfit_for_clone(cluster, address, facts, readings))
        .or_else(|| match (is_same_server, cluster.flavor) {
            (false, _) => not_empty(address, facts, access),
            (true, Flavor::MySql) => None,
            (true, Flavor::MariaDb) => foreign_data(cluster, &member, facts, readings),
        });
    obstacle.map_or(Ok((member, Some(facts))), Err)
}

/// Returns why the server cannot become a replica in this cluster.
fn unfit_recipient(state: &State, cluster: &Cluster, member: &Member, facts: &ServerFacts) -> Option<String> {
    let (address, identity) = (&member.address, &facts.identity);
    let is_other = |other: &&Member| other.address != *address;
    let same_uuid = state.clusters.values().flat_map(|cluster| cluster.members.values()).filter(is_other);
    let mut same_uuid = same_uuid
        .filter(|m| identity.server_uuid.is_some() && m.identity.server_uuid == identity.server_uuid);
    let mut same_id =
        cluster.members.values().filter(is_other).filter(|m| m.identity.server_id == identity.server_id);
    let why = if identity.flavor != cluster.flavor {
        format!("runs {}, but the cluster runs {}", identity.flavor, cluster.flavor)
    } else if let Some(other) = same_uuid.next() {
        format!("has the server_uuid of {}; it is that server, or needs its own UUID", other.address)
    } else if let Some(other) = same_id.next() {
        format!(
            "has server_id {}, like {}; it is that server, or needs its own id",
            identity.server_id, other.address
        )
    } else if facts.version.is_binlog_server() {
        "is a binlog server, which holds no data".to_owned()
    } else if let Some(group) = &facts.replication_group {
        format!("is a member of {group}, which copies data by itself")
    } else if !facts.gtid_on || !facts.log_bin {
        "must write binlogs with GTIDs, or its errant transactions could not be found".to_owned()
    } else if facts.channels.len() > 1 {
        format!("has {} sources, and the copy would erase the data of all but one", facts.channels.len())
    } else {
        return None;
    };
    Some(format!("{address} {why}"))
}

/// Returns a reason to refuse if the server itself lists replicas, whether or not they are members.
pub fn listed_replicas(address: &Address, facts: &ServerFacts) -> Option<String> {
    let Some(listed) = &facts.replicas else {
        return Some(format!("the replicas of {address} cannot be listed"));
    };
    let replicas = listed.iter().filter(|replica| replica.server_id < READER_SERVER_ID_BASE);
    let names: Vec<String> = replicas
        .map(|r| r.address.as_ref().map_or_else(|| format!("server_id {}", r.server_id), Address::to_string))
        .collect();
    (!names.is_empty()).then(|| {
        format!(
            "{address} has replicas ({}); move them to another source before you reseed it",
            names.join(", ")
        )
    })
}

/// Returns why a MySQL server cannot receive a CLONE.
fn unfit_for_clone(
    cluster: &Cluster,
    address: &Address,
    facts: &ServerFacts,
    readings: &Readings,
) -> Option<String> {
    if facts.identity.flavor != Flavor::MySql {
        return None;
    }
    let is_semi_sync = !cluster.durability.ackers().is_empty();
    // The reseed stops a CLONE of Quorate's own.
    let is_cloning = readings
        .clone
        .as_ref()
        .is_some_and(|clone| clone.state == CloneState::InProgress && !clone.has_session);
    let why = match readings.access.get(address) {
        _ if !facts.version.at_least(FIRST_CLONE_VERSION) => "it needs MySQL 8.0.17 or later",
        None => "its plugins and grants could not be read",
        Some(access) if !access.has_clone_plugin => donor::NO_CLONE_PLUGIN,
        Some(access) if !access.has_performance_schema => {
            "performance_schema is off, so it would not report the result; switch it on and restart the server"
        }
        Some(access) if !access.grants.has("CLONE_ADMIN") => {
            "Quorate's account needs `GRANT CLONE_ADMIN ON *.*` on it"
        }
        Some(access) if is_semi_sync && !access.grants.has("PERSIST_RO_VARIABLES_ADMIN") => {
            "Quorate's account needs `GRANT PERSIST_RO_VARIABLES_ADMIN ON *.*` on it, to keep it from \
             acknowledging commits when it restarts"
        }
        Some(access)
            if access.settings.iter().flat_map(CloneSettings::overwritten).next().is_some()
                && !access.grants.has("PERSIST_RO_VARIABLES_ADMIN") =>
        {
            "Quorate's account needs `GRANT PERSIST_RO_VARIABLES_ADMIN ON *.*` on it, to restore its persisted \
             settings afterwards"
        }
        Some(access) if settings::has_small_packets(access) => "it needs a max_allowed_packet of at least 2M",
        Some(access) if access.setting("innodb_read_only") == Some("ON") => "innodb_read_only is on",
        Some(_) if is_cloning => "another CLONE is running on it",
        Some(_) => return None,
    };
    Some(format!("{address} cannot receive a CLONE: {why}"))
}

/// Returns a warning about the donor's plugins that are not active on the recipient. CLONE accepts those whose library
/// the recipient can load, which no query shows.
fn inactive_plugins(donor: &Address, recipient: &Address, readings: &Readings) -> Option<String> {
    let (active, on_recipient) =
        (&readings.access.get(donor)?.plugins, &readings.access.get(recipient)?.plugins);
    let plugins: Vec<String> = active.difference(on_recipient).cloned().collect();
    (!plugins.is_empty()).then(|| {
        format!(
            "the plugins {} are active only on the donor; CLONE refuses unless {recipient} has their libraries",
            plugins.join(", ")
        )
    })
}

/// Returns a reason to refuse unless the server is empty or its data shows that it belongs to the cluster. Unlike a
/// `server_uuid`, MariaDB's identity belongs to the host and says nothing about the data directory.
pub(crate) fn foreign_data(
    cluster: &Cluster,
    member: &Member,
    facts: &ServerFacts,
    readings: &Readings,
) -> Option<String> {
    let has_marker =
        |facts: &ServerFacts| facts.claims.iter().flatten().any(|marker| marker.cluster == cluster.id);
    let follows_member = facts.channels.iter().any(|channel| cluster.member_at(&channel.source).is_some());
    // Unrelated MariaDB servers can have the same GTIDs, so they count only in a cluster without a marker.
    let shares_history = readings.primary(cluster).is_some_and(|(_, primary)| {
        !has_marker(primary) && !facts.executed.intersection(&primary.executed).is_empty()
    });
    let is_ours = has_marker(facts) || follows_member || shares_history;
    not_empty(&member.address, facts, readings.access.get(&member.address)).filter(|_| !is_ours)
}

/// Returns a reason to refuse unless a server that the cluster does not know is empty. A mistyped address must
/// not erase somebody else's data.
fn not_empty(address: &Address, facts: &ServerFacts, access: Option<&CopyAccess>) -> Option<String> {
    let why = match access.filter(|access| access.sees_all_tables()) {
        _ if !facts.channels.is_empty() => format!("it replicates from {}", facts.channels[0].source),
        // The other claims are session locks, such as the reseed's own.
        _ if facts.claims.iter().flatten().any(|claim| claim.is_table()) => {
            "it has the ownership marker of a cluster in its schema `quorate`".to_owned()
        }
        None => {
            "its tables cannot be listed; Quorate's account needs `GRANT REFERENCES ON *.*` on it".to_owned()
        }
        Some(access) if !access.user_tables.is_empty() => {
            format!(
                "it has tables, such as {}; drop them if they are not needed",
                access.user_tables.join(", ")
            )
        }
        Some(_) => return None,
    };
    Some(format!("the server at {address} is new to the cluster, so it must be empty, but {why}"))
}

/// Refuses a reseed after which the primary's commits would wait for missing acknowledgements.
fn check_semi_sync(
    state: &State,
    cluster: &Cluster,
    member: &Member,
    readings: &Readings,
) -> Result<(), Refusal> {
    let Some((primary, primary_facts)) = readings.primary(cluster) else { return Ok(()) };
    let acknowledges =
        |facts: &ServerFacts| durability::has_replica_side(facts) && durability::acknowledges(facts, primary);
    let is_acker = cluster.durability.ackers().contains(&member.server)
        || readings.recipient.as_ref().is_ok_and(acknowledges);
    if !is_acker || primary_facts.semi_sync.source_enabled != Some(true) {
        return Ok(());
    }
    let others = readings.members.iter().filter(|(server, _)| state.reseed_holding(server).is_none());
    let left = others.filter(|(_, facts)| acknowledges(facts)).count();
    let acks = primary_facts.semi_sync.source_wait_for.unwrap_or(1);
    match left >= acks as usize {
        true => Ok(()),
        false => Err(Refusal::DrainLeavesTooFewAckers {
            why: format!(
                "a commit waits for {acks} semi-sync replica(s), and {left} would be left without {}; add \
                 another one, or switch semi-sync off first",
                member.address
            ),
        }),
    }
}

/// Returns why a server must not be erased before an operator has decided about transactions that the primary has
/// lost. The primary must have been read after the server.
pub(crate) fn holds_only_copy(
    cluster: &Cluster,
    member: &Member,
    facts: &ServerFacts,
    primary: &ServerFacts,
) -> Option<String> {
    let primary_member = cluster.primary_member()?;
    let mut history_losses = cluster.history_losses_between(&member.server, &primary_member.server);
    let lost = match history_losses.find(|loss| loss.holders.contains(&member.server)) {
        Some(loss) if loss.is_accepted => return None,
        Some(loss) => loss.disputed_on(facts),
        None => primary.executed.lost_since(&facts.executed_or_received().written_by(&primary.identity)),
    };
    (!lost.is_empty()).then(|| {
        format!(
            "{} has {lost}, which the primary has lost. Promote it, or accept the loss with `quorate confirm {}`",
            member.address, primary_member.address
        )
    })
}

/// Returns the warning for a former primary whose errant transactions may begin earlier than its GTIDs show.
fn unnoticed_reuse(cluster: &Cluster, start: &StartReseed) -> Option<String> {
    let member = &start.member;
    let may_have_reused = cluster.starts.servers.get(&member.server)?.wrote_unsynced
        && (member.is_quarantined() || !start.errant.written_by(&member.identity).is_empty())
        && !cluster.history_losses.contains_key(&member.server);
    may_have_reused.then(|| {
        format!(
            "{} did not sync every commit. If it took writes after a power failure, the first ones may have reused \
             GTIDs and would not be saved. In that case, copy its binlogs first",
            member.address
        )
    })
}

/// Returns the reason why a reseed must not destroy the errant transactions `unsaved`.
pub fn unsaved_text(address: &Address, unsaved: &GtidSet) -> String {
    format!(
        "only {address} has {unsaved}, which cannot be saved from its binlogs; dump the rows that you need, \
         then pass --discard-unsaved"
    )
}

fn steps(cluster: &Cluster, start: &StartReseed, donor: &Member, primary: &Member) -> Vec<String> {
    let (address, errant, options) = (&start.member.address, &start.errant, start.options);
    let (donor, primary) = (&donor.address, &primary.address);
    let is_acker = cluster.durability.ackers().contains(&start.member.server);
    let method = match cluster.flavor {
        Flavor::MySql => "with CLONE; the server then restarts",
        Flavor::MariaDb => "with the configured copy command",
    };
    [
        is_acker.then(|| format!("stop {address} from acknowledging commits")),
        Some(format!("take {address} out of service, make it read-only and stop its replication")),
        (!errant.is_empty())
            .then(|| format!("save its errant transactions ({errant}) in a file on each node")),
        Some(format!("erase all data of {address} and copy the data of {donor} {method}")),
        Some(format!("check the copy, replicate from {primary} and wait until it has caught up")),
        (options.delay_s > 0).then(|| format!("restore its delay of {}", format_seconds(options.delay_s))),
        Some(format!("return {address} to service")),
        options.acknowledges.then(|| "make it a semi-sync replica".to_owned()),
    ]
    .into_iter()
    .flatten()
    .collect()
}

fn warnings(
    start: &StartReseed,
    donor: &Member,
    primary: &Member,
    facts: Option<&ServerFacts>,
    unsaved: &GtidSet,
) -> Vec<String> {
    let (member, address) = (&start.member, &start.member.address);
    let is_filtered = facts.is_some_and(|facts| facts.channels.iter().any(|channel| channel.filtered));
    let is_second_tier =
        member.is_in_service() && member.source.as_ref().is_some_and(|source| *source != primary.server);
    [
        (!unsaved.is_empty()).then(|| format!("{unsaved} cannot be saved and will be lost")),
        (donor.server == primary.server)
            .then(|| "the donor is the primary, so the copy competes with its clients for disk and network".into()),
        is_filtered.then(|| format!("{address} has replication filters, but the copy contains all tables")),
        is_second_tier.then(|| format!("{address} will replicate from the primary, without the filters or the delay of its current source")),
        (start.options.delay_s > 0)
            .then(|| format!("{address} is a delayed replica, and loses the older data that it holds now")),
        (member.identity.flavor == Flavor::MySql).then(|| {
            format!("unless a supervisor such as systemd runs {address}, start it yourself when CLONE has stopped it")
        }),
        (member.identity.flavor == Flavor::MySql).then(|| {
            format!("MySQL does not show its free disk space; check that {address} has room for the donor's data")
        }),
    ]
    .into_iter()
    .flatten()
    .collect()
}
