//! What becomes of a server that a standing order is about: rejoined when the cluster holds everything it holds, else
//! quarantined with the exact errant set; and quarantined as well when it lost transactions of its own, which no source sends
//! it, or needs some that the primary has purged.

use super::applied::{has_delayed_relay_log, is_applied};
use crate::{
    core::{
        replicated::Recovery,
        structure::{
            Target,
            orders::{Cause, StandingOrder},
        },
    },
    mistake::{Mistake, planted},
    model::{
        facts::{Channel, Receiver, ServerFacts},
        gtid::GtidSet,
        server::Flavor,
    },
};

/// The verdict on a returned primary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Return {
    /// Everything it holds is in the cluster.
    Contained {
        /// MariaDB: the binlog position it must continue from.
        gtid_slave_pos: Option<String>,
    },
    /// It holds what the cluster lacks.
    Errant {
        /// What exactly.
        errant: GtidSet,
        /// What is known about it.
        why: String,
    },
    /// It lacks what it wrote itself, and the cluster has.
    Lost {
        /// What is lost on it, in words.
        why: String,
    },
    /// The primary cannot give it what it needs next.
    Purged {
        /// What that is, and what to do, in words.
        why: String,
    },
}

/// What a server that lacks purged transactions needs.
const BUILD_ANEW: &str = "build it anew from a backup or a clone of the primary, then `quorate confirm` it";
/// A source's fatal error: it has purged what the replica asks for, or does not know where it stands. MySQL 8 and later
/// show it under a number of their own.
pub const SOURCE_REFUSES: [u32; 2] = [1236, 13_114];

/// Compares the returned server with the present primary. `returned` was read while it was read-only. `left_behind`: the
/// recovery left a replica as it was, which may have followed the returned server again, or may not be known to have done so.
pub fn compare(
    order: &StandingOrder,
    left_behind: bool,
    returned: &ServerFacts,
    primary: &ServerFacts,
) -> Return {
    let mut errant = errant(returned, primary);
    if order.cause == Cause::LeftBehind && !returned.channels.is_empty() {
        // A replica's own `FLUSH` or `ANALYZE`: it was re-pointed with them before, too. What the old primary of a switchover wrote since
        // are clients' writes.
        errant = errant.subtract(&errant.written_by(&returned.identity));
    }
    let lost = returned.executed.lost_of_its_own(&returned.identity, &primary.executed);
    if errant.is_empty() && !lost.is_empty() {
        return Return::Lost { why: of_its_own(returned, &lost) };
    }
    if let Some(why) = purged(order, returned, primary).filter(|_| errant.is_empty()) {
        return Return::Purged { why };
    }
    if errant.is_empty() || planted(Mistake::ReturnedPrimaryNotCompared) {
        let position = matches!(returned.executed, GtidSet::MariaDb(_))
            .then(|| returned.executed.position().to_string());
        return Return::Contained { gtid_slave_pos: position };
    }
    Return::Errant { errant, why: known(order, left_behind, returned).into() }
}

/// Whether a recovery could not point some replica away from its `old` primary, if only at first.
pub fn missed_a_replica(recovery: &Recovery, old: &Target) -> bool {
    let mut pointed = recovery.steps.iter().filter(|step| step.step == "point");
    recovery.left_behind.iter().any(|(server, _)| *server != old.server)
        || pointed.any(|step| !step.outcome.starts_with("done"))
}

/// What the primary has purged and this server never had. One that follows it already asks for nothing of that.
fn purged(order: &StandingOrder, returned: &ServerFacts, primary: &ServerFacts) -> Option<String> {
    let gone = primary.has_purged_for(&returned.in_hand())?;
    let is_needed = order.cause != Cause::Writable;
    is_needed.then(|| format!("needs {gone}, which the primary has purged from its binlogs: {BUILD_ANEW}"))
}

/// Why the primary will never serve this server, which was pointed at it: to try again changes nothing.
pub fn refused_for_good(pointed: &ServerFacts) -> Option<String> {
    let errors = pointed.channels.iter().filter_map(|channel| channel.receiver_error.as_ref());
    let (code, text) = errors.into_iter().find(|(code, _)| SOURCE_REFUSES.contains(code))?;
    Some(format!(
        "is refused by the primary, which cannot send what it needs next (error {code}: {text}): {BUILD_ANEW}"
    ))
}

/// What a replica that was left behind must do before it is pointed elsewhere, in a sentence. MariaDB deletes what is received
/// and not applied when its source is changed. A delayed replica is not waited for: it receives that again.
pub fn not_yet(order: &StandingOrder, returned: &ServerFacts) -> Option<String> {
    let [channel] = &returned.channels[..] else { return None };
    let keeps = returned.identity.flavor == Flavor::MySql && channel.by_gtid
        || has_delayed_relay_log(returned, channel);
    let waits = order.cause == Cause::LeftBehind && !keeps && !is_applied(returned, channel);
    waits.then(|| "it has not applied all that it received".to_owned())
}

/// The channel by which a returned server receives, or may receive, from another than the present primary: an old primary that
/// comes back as well would send it more behind the comparison. A candidate that was never detached has one.
pub fn follows_another<'a>(returned: &'a ServerFacts, primary: &Target) -> Option<&'a Channel> {
    let [channel] = &returned.channels[..] else { return None };
    let receives = channel.receiver != Receiver::Stopped;
    (receives && !channel.is_from(&primary.identity, &primary.address)).then_some(channel)
}

fn of_its_own(returned: &ServerFacts, lost: &GtidSet) -> String {
    let mut whole = returned.executed.clone();
    whole.merge(lost);
    let number = returned.executed.lacks(&whole);
    format!(
        "lost {number} of its own transactions, which the primary has: {lost}. No source sends a server what it wrote itself, so \
         it would lack them for good, with both threads running: build it anew"
    )
}

/// What only the returned server holds. Received counts, too: where it began to follow a primary that was replaced since, what
/// that one sent is applied before its source is changed. What the present primary has sent it, and not committed yet, is
/// that one's own.
fn errant(returned: &ServerFacts, primary: &ServerFacts) -> GtidSet {
    let mut errant = returned.executed.subtract(&primary.executed);
    let received = returned.in_hand().subtract(&primary.executed);
    errant.merge(&received.subtract(&received.written_by(&primary.identity)));
    errant
}

/// What is known of the tail. A server that was started anew takes writes by its configuration until it is fenced: where
/// that leaves semi-sync off, its clients may have been told so.
fn known(order: &StandingOrder, left_behind: bool, returned: &ServerFacts) -> &'static str {
    match order.cause {
        Cause::Replaced => {}
        Cause::Writable => {
            return "written on it and not received: by clients that it let write beside the primary, or by a tool that runs \
                    FLUSH, ANALYZE or OPTIMIZE there";
        }
        Cause::LeftBehind if returned.channels.is_empty() => {
            return "written on it after a switchover that it missed the end of";
        }
        Cause::LeftBehind => return "received from the old primary, and by nobody that was promoted",
    }
    match (order.semi_sync, returned.semi_sync.source_enabled) {
        (true, _) if left_behind => {
            "received by nobody that was promoted; a replica may have been left behind when it was replaced: where that one \
             followed it again, it may have been acknowledged"
        }
        (true, Some(true)) => {
            "written after the last acknowledgement it could get: never acknowledged to a client under semi-sync"
        }
        (true, _) => {
            "received by nobody that was promoted, so never acknowledged to a client while semi-sync held; semi-sync is \
             off on it now: if it was started again since, what it took before its fence may have been acknowledged"
        }
        (false, _) => "written before or after it was replaced, and received by nobody that was promoted",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        core::{samples, structure::orders::OrderStage},
        model::server::Flavor,
    };

    fn order(semi_sync: bool) -> StandingOrder {
        let target = samples::member(Flavor::MySql, 1).target();
        StandingOrder {
            id: 7,
            cluster: crate::model::server::ClusterId("c".into()),
            target,
            epoch: 1,
            recovery: 6,
            semi_sync,
            stage: OrderStage::Fenced,
            since_ms: 0,
            cause: Default::default(),
        }
    }

    /// Why a tail is errant, of a server that returns with semi-sync so.
    fn why(semi_sync: bool, now: Option<bool>) -> String {
        why_beside(false, semi_sync, now)
    }

    /// The same, where the recovery may have left a replica behind.
    fn why_beside(left_behind: bool, semi_sync: bool, now: Option<bool>) -> String {
        let primary = samples::facts(Flavor::MySql, 2);
        let mut returned = samples::facts(Flavor::MySql, 1);
        returned.executed.merge(&samples::set("99999999-9999-9999-9999-999999999999:1"));
        returned.semi_sync.source_enabled = now;
        match compare(&order(semi_sync), left_behind, &returned, &primary) {
            Return::Errant { why, .. } => why,
            contained => panic!("{contained:?}"),
        }
    }

    #[test]
    fn only_where_semi_sync_still_holds_is_a_tail_called_never_acknowledged() {
        assert!(why(true, Some(true)).contains("never acknowledged to a client under semi-sync"));
        for off in [Some(false), None] {
            assert!(why(true, off).contains("may have been acknowledged"), "{off:?}");
        }
        assert!(!why(false, Some(false)).contains("never"));
    }

    /// Found by the simulation (seed 2157318): one that was left behind was started anew, followed the frozen old primary, and
    /// acknowledged a row when that one thawed; the record said that nothing had been.
    #[test]
    fn a_replica_that_was_pointed_at_the_second_attempt_was_missed() {
        let mut recovery = samples::recovery(Flavor::MySql);
        for (outcome, missed) in [("done", false), ("refused: no session", true), ("done", true)] {
            let (step, server, outcome) = ("point".into(), "db3:3306".into(), outcome.into());
            recovery.steps.push(crate::core::replicated::StepRecord {
                step,
                server,
                outcome,
                node: 1,
                at_ms: 0,
                took_ms: 0,
            });
            assert_eq!(missed_a_replica(&recovery, &recovery.old_primary), missed);
        }
    }

    #[test]
    fn beside_a_replica_that_was_left_behind_no_tail_is_called_never_acknowledged() {
        for now in [Some(true), Some(false), None] {
            let why = why_beside(true, true, now);
            assert!(!why.contains("never") && why.contains("may have been acknowledged"), "{why}");
        }
    }

    /// What becomes of server 1, which has received that from server 2 and not applied it; server 3 is the primary now.
    fn received(text: &str) -> Return {
        let primary = samples::facts(Flavor::MySql, 3);
        let mut returned = samples::facts(Flavor::MySql, 1);
        let mut channel = samples::channel(Flavor::MySql, 2);
        channel.received = samples::set(text);
        returned.channels = vec![channel];
        compare(&order(false), false, &returned, &primary)
    }

    /// Found by the simulation (seed 4069206): a candidate that had not been detached was compared, then received from the old
    /// primary, which had come back as well, and was rejoined.
    #[test]
    fn who_follows_another_than_the_primary_is_told() {
        let (primary, another) =
            (samples::member(Flavor::MySql, 3).target(), samples::channel(Flavor::MySql, 1));
        let mut returned = samples::facts(Flavor::MySql, 2);
        for (channel, told) in [
            (Channel { receiver: Receiver::Connecting, ..another.clone() }, true),
            (Channel { receiver: Receiver::Running, ..another.clone() }, true),
            (Channel { receiver: Receiver::Stopped, ..another.clone() }, false),
            (Channel { receiver: Receiver::Running, ..samples::channel(Flavor::MySql, 3) }, false),
        ] {
            returned.channels = vec![channel];
            assert_eq!(follows_another(&returned, &primary).is_some(), told, "{:?}", returned.channels);
        }
        returned.channels = vec![another.clone(), another];
        assert!(follows_another(&returned, &primary).is_none(), "a multi-source server is never touched");
    }

    #[test]
    fn a_server_that_lost_its_own_tail_is_not_rejoined() {
        let mut primary = samples::facts(Flavor::MySql, 2);
        let mut returned = samples::facts(Flavor::MySql, 1);
        let uuid = samples::identity(Flavor::MySql, 1).server_uuid.expect("MySQL has one");
        primary.executed.merge(&samples::set(&format!("{uuid}:141-145")));
        returned.executed.merge(&samples::set(&format!("{uuid}:141-142")));
        match compare(&order(false), false, &returned, &primary) {
            Return::Lost { why } => {
                assert!(why.contains(&format!(
                    "lost 3 of its own transactions, which the primary has: {uuid}:143-145"
                )));
            }
            other => panic!("{other:?}"),
        }
        // What another wrote comes by the stream.
        returned.executed.merge(&primary.executed);
        primary.executed.merge(&samples::set("99999999-9999-9999-9999-999999999999:1"));
        assert!(matches!(compare(&order(false), false, &returned, &primary), Return::Contained { .. }));
    }

    #[test]
    fn what_a_replaced_primary_sent_and_was_not_applied_is_errant_too() {
        let of = |n: u32| {
            let uuid = samples::identity(Flavor::MySql, n).server_uuid.expect("MySQL has one");
            format!("{uuid}:141-145")
        };
        match received(&of(2)) {
            Return::Errant { errant, .. } => assert_eq!(errant, samples::set(&of(2))),
            contained => panic!("{contained:?}"),
        }
        // Of the present primary: on its way, and to be committed there.
        assert!(matches!(received(&of(3)), Return::Contained { .. }));
    }
}
