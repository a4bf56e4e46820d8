//! Plans a rewind: checks that a server's binlog proves its tables, and that it can replicate once its tail is undone.

use std::collections::BTreeSet;

use super::{
    Readings, ReseedPlan, check_semi_sync, holds_only_copy, listed_replicas, settings_to_keep,
    unfit_recipient,
};
use crate::{
    analysis::observation::is_earlier_binlog,
    plan::arrange::rules,
    refusal::Refusal,
    replicated::{
        State,
        lazy_redo::TableDoubt,
        reseed::{StartReseed, rewind::Rewind},
    },
    step::position::next_binlog_name,
    structure::{Cluster, Member, rejoin_tasks::DueRewind},
};
use quorate_model::{
    binlog_export::ExportSelection,
    facts::ServerFacts,
    gtid::GtidSet,
    rewind::{Inexact, TableRows, Tail, TailError},
    server::{Flavor, ServerId},
};

/// Why a server is not rewound. Except for `NotNow`, its subject is the server.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum Obstacle {
    /// The obstacle may pass by itself.
    #[error("{0}")]
    NotNow(Box<Refusal>),
    #[error("it has no transaction that the primary lacks")]
    NothingErrant,
    #[error("it is not the server that was on record, or an earlier copy has left its data incomplete")]
    OtherData,
    #[error("{0}")]
    Unfit(String),
    #[error("it {0}")]
    Tables(TableDoubt),
    #[error(
        "it has not synced every commit (sync_binlog=1 and innodb_flush_log_at_trx_commit=1), so its binlog does not prove its tables"
    )]
    Unsynced,
    #[error("its binlog leaves changes out (log_replica_updates, binlog_do_db or binlog_ignore_db)")]
    Unlogged,
    #[error("a primary has lost transactions, so GTIDs prove nothing")]
    HistoryLost,
    #[error(transparent)]
    Inexact(#[from] Inexact),
    #[error("it would keep {0}, which the primary lacks")]
    StaysErrant(GtidSet),
    #[error("it would lack {0}, which a source never sends to the server that wrote them")]
    LosesOwn(GtidSet),
    #[error("it would need {0}, which the primary has purged")]
    Purged(GtidSet),
    #[error("it may have taken writes since it was replaced")]
    WrittenSince,
}

impl From<Refusal> for Obstacle {
    fn from(refusal: Refusal) -> Self {
        Self::NotNow(Box::new(refusal))
    }
}

fn not_now(why: String) -> Obstacle {
    Refusal::Invalid(why).into()
}

impl Obstacle {
    /// Returns the answer to an operator's request.
    pub fn into_refusal(self, member: &Member) -> Refusal {
        let address = &member.address;
        match self {
            Self::NotNow(refusal) => *refusal,
            Self::NothingErrant => Refusal::Invalid(format!("{address} needs no rewind, because {self}")),
            _ => Refusal::Invalid(format!(
                "{address} cannot be rewound, because {self}; run `quorate reseed {address}`"
            )),
        }
    }
}

/// Returns the transactions that a rewind must undo, if both servers were read and there are any.
pub fn selection(cluster: &Cluster, server: &ServerId, readings: &Readings) -> Option<ExportSelection> {
    let (facts, (_, primary)) = readings.recipient.as_ref().ok().zip(readings.primary(cluster))?;
    Some(rules::unshared_selection(cluster, server, facts, primary))
        .filter(|selection| !selection.wanted.is_empty())
}

/// Plans a rewind. With `due`, no operator has asked for it.
pub fn plan(
    state: &State,
    cluster: &Cluster,
    member: &Member,
    readings: &Readings,
    due: Option<&DueRewind>,
) -> Result<ReseedPlan, Obstacle> {
    let address = &member.address;
    state.reseed_refusal(cluster, member, true).map_or(Ok(()), Err)?;
    let facts =
        readings.recipient.as_ref().map_err(|why| not_now(format!("{address} cannot be read ({why})")))?;
    let (primary, primary_facts) = readings.primary(cluster).ok_or_else(|| {
        not_now(format!("the primary of {} is unknown or does not respond", cluster.name()))
    })?;
    if !member.identity.matches(&facts.identity) || state.reseed_holding(&member.server).is_some() {
        return Err(Obstacle::OtherData);
    }
    let errant = selection(cluster, &member.server, readings).ok_or(Obstacle::NothingErrant)?.wanted;
    unfit_recipient(state, cluster, member, facts).map_or(Ok(()), |why| Err(Obstacle::Unfit(why)))?;
    let tail = check(state, (cluster, member), (facts, primary_facts), tail_of(readings)?)?;
    if due.is_some_and(|due| {
        !due.errant.contains(&errant)
            || may_follow_a_restart(due, tail)
            // A replica logs the ids of its own applier threads, which prove nothing about clients.
            || due.last_binlog.is_some() && tail.has_returned_to_a_client && due.released.is_none()
    }) {
        return Err(Obstacle::WrittenSince);
    }
    listed_replicas(address, facts).map_or(Ok(()), |why| Err(not_now(why)))?;
    check_semi_sync(state, cluster, member, readings)?;
    let start = StartReseed {
        cluster: cluster.id.clone(),
        generation: cluster.generation,
        member: member.clone(),
        donor: primary.server.clone(),
        options: settings_to_keep(state, cluster, member, Some(facts)),
        errant,
        rewind: Some(Rewind {
            is_automatic: due.is_some(),
            tail: Box::new(tail.clone()),
            holders: BTreeSet::new(),
        }),
    };
    let (steps, unsaved) = (steps(cluster, &start, tail, primary), GtidSet::empty(cluster.flavor));
    let warnings = vec![format!("the binlogs of {address} are deleted")];
    Ok(ReseedPlan { start, is_new_server: false, unsaved, donors: Vec::new(), steps, warnings })
}

/// Returns the tail that was read.
pub(crate) fn tail_of(readings: &Readings) -> Result<&Tail, Obstacle> {
    match readings.tail.as_ref().ok_or_else(|| not_now("its binlogs have not been read".into()))? {
        Ok(tail) => Ok(tail),
        Err(TailError::Inexact(why)) => Err(why.clone().into()),
        Err(unread @ TailError::Unread(_)) => Err(not_now(unread.to_string())),
    }
}

/// Returns `tail` if undoing it leaves the server with exactly an earlier state of the primary, from which it can continue.
pub(crate) fn check<'a>(
    state: &State,
    (cluster, member): (&Cluster, &Member),
    (facts, primary): (&ServerFacts, &ServerFacts),
    tail: &'a Tail,
) -> Result<&'a Tail, Obstacle> {
    let server = &member.server;
    let missing = tail.without_events().intersection(&facts.executed);
    let own = tail.kept.missing_own_writes(&facts.identity, &primary.executed);
    let stays_errant = tail.kept.subtract(&primary.executed_or_received());
    Err(if let Some(doubt) = state.table_doubt(server, Some(facts)) {
        Obstacle::Tables(doubt)
    } else if !facts.syncs_every_commit()
        || cluster.starts.servers.get(server).is_some_and(|start| start.wrote_unsynced)
    {
        Obstacle::Unsynced
    } else if !facts.log_replica_updates
        || facts.routine.as_ref().is_none_or(|found| !found.unlogged.is_empty())
    {
        Obstacle::Unlogged
    } else if state.is_offline_for_xa(server) {
        not_now(format!(
            "{0} may hold prepared XA transactions; if they stay, run `quorate reseed {0}`",
            member.address
        ))
    } else if cluster.unresolved_history_loss().is_some() {
        Obstacle::HistoryLost
    } else if let Some(why) = holds_only_copy(cluster, member, facts, primary) {
        Refusal::PossibleDataLoss { why }.into()
    } else if !missing.is_empty() && !have_changed_nothing(state, member, facts, &missing) {
        Inexact::Missing(missing).into()
    } else if !stays_errant.is_empty() {
        Obstacle::StaysErrant(stays_errant)
    } else if !own.is_empty() {
        Obstacle::LosesOwn(own)
    } else if let Some(gone) = primary.has_purged_for(&tail.kept) {
        Obstacle::Purged(gone)
    } else {
        return Ok(tail);
    })
}

/// Returns whether GTIDs without events are known to stand for no change. MariaDB does not log a transaction that its filters
/// leave empty.
fn have_changed_nothing(state: &State, member: &Member, facts: &ServerFacts, missing: &GtidSet) -> bool {
    // A rewind that is running has checked these transactions while the channel existed.
    let is_checked = state.reseed_holding(&member.server).and_then(|reseed| reseed.rewind.as_ref());
    let is_checked = is_checked.is_some_and(|it| it.tail.without_events().contains(missing));
    facts.identity.flavor == Flavor::MariaDb
        && missing.written_by(&facts.identity).is_empty()
        && (is_checked || facts.channels.iter().any(|channel| channel.filtered))
}

/// Returns whether a former primary may have written an errant transaction after a restart, when semi-sync was off.
fn may_follow_a_restart(due: &DueRewind, tail: &Tail) -> bool {
    let (Some(last), Some((first, _))) = (&due.last_binlog, &tail.start) else { return false };
    let is_known =
        first == last || is_earlier_binlog(first, last) || next_binlog_name(last).as_ref() == Some(first);
    !is_known || tail.last_restart.as_ref().is_some_and(|restart| is_earlier_binlog(last, restart))
}

/// Returns the other members that are not known to be without the tail's errant transactions.
pub(crate) fn holders(
    cluster: &Cluster,
    server: &ServerId,
    tail: &Tail,
    readings: &Readings,
) -> BTreeSet<ServerId> {
    let is_free = |facts: &ServerFacts| {
        facts.executed_or_received().subtract(&tail.kept).intersection(&tail.errant).is_empty()
    };
    let primary = readings.primary(cluster).map(|(_, facts)| facts);
    // If the primary has these GTIDs, they stand for other transactions there and on the servers that follow it.
    let is_reused = primary.is_some_and(|primary| !is_free(primary));
    let may_hold = |other: &&ServerId| {
        let is_read = readings.members.get(*other).is_some_and(|facts| is_reused || is_free(facts));
        *other != server && !is_read
    };
    cluster.members.keys().filter(may_hold).cloned().collect()
}

fn steps(cluster: &Cluster, start: &StartReseed, tail: &Tail, primary: &Member) -> Vec<String> {
    let (address, errant) = (&start.member.address, &start.errant);
    let is_acker = cluster.durability.ackers().contains(&start.member.server);
    let describe = |TableRows { schema, table, inserted, updated, deleted }: &TableRows| {
        format!("{schema}.{table}: {inserted} inserted, {updated} updated and {deleted} deleted rows")
    };
    let tables = Vec::from_iter(tail.tables.iter().map(describe)).join("; ");
    let tables = if tables.is_empty() { "no rows" } else { &tables };
    [
        is_acker.then(|| format!("stop {address} from acknowledging commits")),
        Some(format!("take {address} out of service, make it read-only and stop its replication")),
        Some(format!("save its errant transactions ({errant}) in a file on each node")),
        Some(format!(
            "undo its last {} transaction(s), from the first errant one on ({tables})",
            tail.transactions
        )),
        Some(format!("replicate from {} and wait until it has caught up", primary.address)),
        Some(format!("return {address} to service")),
    ]
    .into_iter()
    .flatten()
    .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        plan::reseed::tests::{Fixture, empty_tail, written},
        samples::id,
    };

    fn tail(fixture: &mut Fixture) -> &mut Tail {
        fixture.readings.tail.as_mut().unwrap().as_mut().unwrap()
    }

    /// Plans the automatic rewind of `db4`, which has written in the binlog that it was sending when it failed.
    fn obstacle(flavor: Flavor, change: fn(&mut Fixture)) -> Option<Obstacle> {
        obstacle_after(Some("binlog.000002".into()), flavor, change)
    }

    fn obstacle_after(
        last_binlog: Option<String>,
        flavor: Flavor,
        change: fn(&mut Fixture),
    ) -> Option<Obstacle> {
        let (mut fixture, errant) = (Fixture::new(flavor), written(flavor, 4, 12));
        fixture.diverge(4);
        fixture.facts(4).channels.clear();
        (fixture.facts(4).routine, fixture.facts(4).durability) = (Some(Default::default()), Some((1, 1)));
        let executed = fixture.facts(4).executed.clone();
        fixture.readings.tail = Some(Ok(Tail {
            binlog_state: executed.clone(),
            executed,
            errant: errant.clone(),
            logged_errant: errant.clone(),
            after_gap: GtidSet::empty(flavor),
            kept: written(flavor, 1, 10),
            start: Some(("binlog.000002".into(), 4)),
            last_restart: Some("binlog.000002".into()),
            has_returned_to_a_client: false,
            transactions: 12,
            tables: Vec::new(),
        }));
        change(&mut fixture);
        let due = DueRewind { task: 1, errant, last_binlog, released: None };
        let cluster = fixture.state.clusters.values().next().unwrap();
        plan(&fixture.state, cluster, &cluster.members[&id(4)], &fixture.readings, Some(&due)).err()
    }

    #[test]
    fn the_applier_threads_of_a_replica_are_not_taken_for_clients() {
        assert_eq!(obstacle_after(None, Flavor::MySql, |it| tail(it).has_returned_to_a_client = true), None);
    }

    #[test]
    fn a_rewind_needs_a_binlog_that_proves_the_tables_and_a_primary_that_can_continue() {
        type Case = (fn(&mut Fixture), &'static str);
        let cases: [Case; 9] = [
            (|it| tail(it).has_returned_to_a_client = true, "writes since"),
            (|it| it.facts(4).durability = Some((0, 1)), "has not synced"),
            (|it| it.facts(4).log_replica_updates = false, "leaves changes out"),
            (|it| tail(it).logged_errant = tail(it).after_gap.clone(), "do not contain"),
            (|it| tail(it).after_gap = tail(it).errant.clone(), "do not contain"),
            (|it| tail(it).kept = tail(it).executed.clone(), "would keep"),
            (|it| it.facts(1).purged = Some(written(it.cluster().flavor, 1, 11)), "has purged"),
            (|it| tail(it).last_restart = Some("binlog.000003".into()), "writes since"),
            (|it| tail(it).start = Some(("binlog.000004".into(), 4)), "writes since"),
        ];
        for flavor in [Flavor::MySql, Flavor::MariaDb] {
            assert_eq!(obstacle(flavor, |_| {}), None);
            for (change, reason) in cases {
                let found = obstacle(flavor, change).map(|it| it.to_string());
                assert!(found.as_ref().is_some_and(|it| it.contains(reason)), "{reason}: {found:?}");
            }
        }
    }

    #[test]
    fn a_member_that_was_not_read_or_has_the_errant_transactions_may_hold_them() {
        let flavor = Flavor::MySql;
        let (mut fixture, errant) = (Fixture::new(flavor), written(flavor, 4, 12));
        let tail = Tail {
            errant: errant.clone(),
            logged_errant: errant,
            kept: written(flavor, 1, 10),
            ..empty_tail(flavor)
        };
        let cluster = fixture.cluster().clone();
        assert_eq!(holders(&cluster, &id(4), &tail, &fixture.readings), [].into());
        fixture.facts(2).executed.merge(&written(flavor, 4, 1));
        fixture.readings.members.remove(&id(3));
        assert_eq!(holders(&cluster, &id(4), &tail, &fixture.readings), [id(2), id(3)].into());
    }
}
