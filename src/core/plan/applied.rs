//! Checks whether a replica has applied its whole relay log. This must be proven before its replication
//! channel is changed or removed.

use crate::{
    mutant::{Mutant, is_injected},
    step::position::order,
};
use quorate_model::{
    address::Address,
    facts::{Channel, Receiver, ServerFacts},
    gtid::GtidSet,
    server::Flavor,
};

/// Returns whether the replica has applied everything it received. Compares GTID sets if the channel uses
/// GTIDs, and binlog coordinates otherwise.
pub fn is_applied(facts: &ServerFacts, channel: &Channel) -> bool {
    if is_injected(Mutant::RelayLogNotProven) && channel.applier_running {
        return true;
    }
    match channel.by_gtid {
        true => facts.executed.contains(&channel.received),
        false => channel.read_position == channel.executed_position,
    }
}

/// Returns whether a restart of the receiver changes nothing. By position it continues where it was. GTIDs do not show a
/// partly received transaction, which a restart fetches again, and so would apply twice to a non-transactional table.
pub fn has_nothing_to_lose(channel: &Channel) -> bool {
    let is_applied = channel.read_position == channel.executed_position;
    channel.replicates() && !channel.has_until_condition && (is_applied || !channel.by_gtid)
}

/// Returns whether a new start of the receiver could change a non-transactional table twice. MariaDB's own retry continues
/// inside a partly received transaction, but a start fetches it again, and only InnoDB rolls the first part back.
pub fn restart_may_repeat(channel: &Channel) -> bool {
    channel.by_gtid
        && channel.has_non_transactional
        && order(&channel.read_position) > order(&channel.executed_position)
        && !is_injected(Mutant::PartialChangeRepeated)
}

/// Returns whether a receiver with a dead connection may be restarted. If the primary needs it as an acker, a partly
/// received transaction is fetched again where that is harmless, because the rest would not arrive until the network
/// timeout.
pub fn may_reconnect(facts: &ServerFacts, channel: &Channel, is_needed: bool) -> bool {
    has_nothing_to_lose(channel)
        || is_needed
            && !restart_may_repeat(channel)
            && channel.replicates()
            && !channel.has_until_condition
            && is_applied(facts, channel)
}

/// The lag, in seconds, from which a replica has a backlog. Less is in flight on any busy cluster.
pub(crate) const LAGGING_S: u64 = 2;

/// The errors of an applier that was stopped or killed inside a transaction: MySQL's for a parallel applier,
/// MySQL's and MariaDB's for non-transactional changes, and an interrupted statement or connection.
const STOPPED_IN_TRANSACTION: [u32; 5] = [1756, 13_117, 1593, 1317, 1927];

/// Returns the applier's error, unless the applier has applied every complete transaction and was then stopped
/// inside one that never arrived in full.
pub(crate) fn applier_failure<'a>(facts: &ServerFacts, channel: &'a Channel) -> Option<&'a (u32, String)> {
    let error = channel.applier_error.as_ref();
    error.filter(|(number, _)| !(STOPPED_IN_TRANSACTION.contains(number) && is_applied(facts, channel)))
}

/// How long a reading that showed a server as drained can replace a new reading. Only an operator who starts
/// the receiver by hand can outdate it.
pub const DRAINED_READING_MS: u64 = 500;

/// Returns whether every receiver is stopped and every relay log is applied.
pub fn is_drained(facts: &ServerFacts) -> bool {
    facts.channels.iter().all(|channel| channel.receiver == Receiver::Stopped && is_applied(facts, channel))
}

/// The source port of a channel that a promotion could not remove. No database listens there, so the channel fetches
/// nothing if a crash starts it again.
pub const CLOSED_PORT: u16 = 1;

/// Returns whether a promotion has closed the channel in place of removing it.
pub fn is_closed(channel: &Channel) -> bool {
    channel.source.port == CLOSED_PORT
}

/// Returns whether a replica can no longer apply `expected`, which it had received: the transactions are not in
/// its relay log, and no source is sending them again. MariaDB deletes the relay log in a restart, and so does
/// MySQL with `relay_log_recovery`. A channel that replicates by binlog coordinates does not show what it has.
pub fn has_lost_relay_log(facts: &ServerFacts, expected: &GtidSet) -> bool {
    !facts.executed_or_received().contains(&expected.position())
        && facts.channels.iter().all(|channel| channel.by_gtid && channel.receiver != Receiver::Running)
}

/// Returns whether starting replication would discard unapplied relay log.
///
/// If both threads are stopped, MariaDB deletes the relay log at the start and fetches again from
/// `gtid_slave_pos`. That is harmless while the source is alive, and silently loses data if it is not
/// (measured on 10.11). A channel that replicates by position keeps its relay log.
pub fn start_would_lose(flavor: Flavor, facts: &ServerFacts, channel: &Channel) -> bool {
    channel.receiver == Receiver::Stopped && needs_receiver(flavor, facts, channel)
}

/// Returns whether a replica has unapplied relay log that survives only as long as its receiver runs.
pub fn needs_receiver(flavor: Flavor, facts: &ServerFacts, channel: &Channel) -> bool {
    !channel.applier_running && restart_would_lose(flavor, facts, channel)
}

/// Returns whether a replica has unapplied relay log that a stop and a start of both threads would delete.
pub fn restart_would_lose(flavor: Flavor, facts: &ServerFacts, channel: &Channel) -> bool {
    flavor == Flavor::MariaDb && channel.by_gtid && !is_applied(facts, channel)
}

/// Returns whether a restarted MariaDB server has not started replication, and seems to have unapplied relay log. It no longer
/// lists those GTIDs, and deletes the files at the start.
pub fn has_unlisted_relay_log(flavor: Flavor, channel: &Channel) -> bool {
    flavor == Flavor::MariaDb
        && channel.by_gtid
        && channel.receiver == Receiver::Stopped
        && !channel.applier_running
        && channel.received.is_empty()
        && !channel.executed_position.0.is_empty()
        && order(&channel.read_position) > order(&channel.executed_position)
}

/// Returns why a replica's delay must not be changed now. On MariaDB the change needs both threads stopped. If the
/// SQL thread was stopped before, nothing is started afterwards, so the replica would no longer receive.
pub fn delay_obstacle(flavor: Flavor, channel: &Channel) -> Option<&'static str> {
    (flavor == Flavor::MariaDb && channel.receiver != Receiver::Stopped && !channel.applier_running).then_some(
        "its SQL thread is stopped, so the change would stop its IO thread too and delete its relay log. Start \
         replication first",
    )
}

/// Returns how an operator makes a MariaDB replica with both threads stopped apply its relay log.
pub(crate) fn how_to_keep_relay_log(replica: &Address) -> String {
    format!(
        "On {replica}, run CHANGE MASTER TO MASTER_USE_GTID=no, RELAY_LOG_FILE=..., RELAY_LOG_POS=... with the values \
         of SHOW SLAVE STATUS, and START SLAVE SQL_THREAD"
    )
}

/// The risk of [`how_to_keep_relay_log`].
pub(crate) const KEEPING_RISK: &str =
    "a parallel SQL thread with several GTID domains may apply transactions twice";

/// Returns why a MariaDB replica with a failed applier must not be moved now. Once its receiver is stopped
/// too, it can be neither repointed nor restarted without losing its relay log.
pub fn stop_would_strand(facts: &ServerFacts, channel: &Channel) -> Option<String> {
    let (code, text) = channel.applier_error.as_ref().filter(|_| !channel.applier_running)?;
    (facts.identity.flavor == Flavor::MariaDb && !is_applied(facts, channel)).then(|| {
        format!(
            "its SQL thread has failed (error {code}, {text}), and MariaDB would delete the \
             unapplied relay log; fix that error first"
        )
    })
}

/// Returns whether a delayed MariaDB replica has relay log that is not due yet. Changing or restarting its
/// channel deletes that, and waiting for it would take as long as the delay.
pub fn has_delayed_relay_log(facts: &ServerFacts, channel: &Channel) -> bool {
    channel.delay_s > 0 && restart_would_lose(facts.identity.flavor, facts, channel)
}

/// Checks that `source` can send everything that a replica has received and not applied. `facts` and
/// `channel` are the replica's. The error completes a sentence whose subject is the source.
pub fn can_resend(source: &ServerFacts, facts: &ServerFacts, channel: &Channel) -> Result<(), String> {
    let lacks = channel.received.subtract(&facts.executed).subtract(&source.executed);
    // On MariaDB, a transaction is also not missing if the source has replicated a later one in its domain.
    let lacks = lacks.subtract(
        &lacks.at_or_before(&source.executed.subtract(&source.executed.written_by(&source.identity))),
    );
    if !lacks.is_empty() {
        return Err(format!("lacks {lacks}"));
    }
    source
        .has_purged_for(&facts.executed)
        .map_or(Ok(()), |purged| Err(format!("has purged {purged} from its binlogs")))
}

/// Returns the GTID position to which a MariaDB replica at `position` can advance to skip the transactions
/// that its source has `purged`. Returns `None` unless the replica lacks some of them and all of those are
/// `errant`.
pub fn position_after_errant(position: &GtidSet, purged: &GtidSet, errant: &GtidSet) -> Option<GtidSet> {
    let lacks = purged.subtract(&purged.at_or_before(position));
    let (GtidSet::MariaDb(skipped), GtidSet::MariaDb(beyond)) = (&lacks, position.subtract(purged)) else {
        return None;
    };
    // In a domain where the replica is past the purged binlogs, moving its position would fetch transactions
    // twice.
    let skipped = GtidSet::MariaDb(skipped.subtract(&skipped.ahead_of(&beyond)));
    let mut after = position.clone();
    after.merge(&skipped);
    (!skipped.is_empty() && errant.contains(&lacks)).then(|| after.position())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples;

    fn maria(text: &str) -> GtidSet {
        GtidSet::parse(Flavor::MariaDb, text).unwrap()
    }

    #[test]
    fn a_mariadb_position_moves_past_purged_transactions_only_if_all_are_errant() {
        for (position, purged, errant, after) in [
            ("0-1-7", "0-1-7,0-2-8", "0-2-8", Some("0-2-8")),
            ("0-1-9", "0-1-7,5-2-3", "5-2-4", Some("0-1-9,5-2-3")),
            ("0-1-6", "0-1-7,0-2-8", "0-2-8", None),
            ("0-1-8", "0-1-7,0-2-9", "0-2-9", None),
            ("0-1-7", "0-1-7,0-2-9", "0-2-8", None),
            ("0-1-9", "0-1-7,0-2-8", "0-2-8", None),
        ] {
            let moved = position_after_errant(&maria(position), &maria(purged), &maria(errant));
            assert_eq!(moved, after.map(maria), "at {position}, purged {purged}");
        }
    }

    #[test]
    fn a_delayed_relay_log_may_go_only_if_the_source_can_send_it_again() {
        let mut replica = ServerFacts { executed: maria("0-1-5"), ..samples::facts(Flavor::MariaDb, 3) };
        (replica.channels[0].received, replica.channels[0].delay_s) = (maria("0-1-9"), 3_600);
        assert!(has_delayed_relay_log(&replica, &replica.channels[0]));
        for (executed, purged, can) in
            [("0-1-9", "0-1-5", true), ("0-1-8,0-2-12", "", false), ("0-1-9", "0-1-6", false)]
        {
            let (executed, purged) = (maria(executed), Some(maria(purged)));
            let source = ServerFacts { executed, purged, ..samples::facts(Flavor::MariaDb, 2) };
            assert_eq!(
                can_resend(&source, &replica, &replica.channels[0]).is_ok(),
                can,
                "{}",
                source.executed
            );
        }
    }
}
