//! The one decision about a primary that is back and read-only, after a restart, a rollback or a failed recovery.
//!
//! A failover must assume the worst about a dead primary. One that is back and syncs every commit is instead the best
//! witness of what was confirmed, so neither the failover's rules about ackers nor its cooldown apply. The decision
//! finds the server that holds everything that may have been confirmed, and makes sure that no other takes writes and
//! that the first commit will be acknowledged.

use std::collections::{BTreeMap, BTreeSet};

use super::{Obstacle, wrote_unsynced};
use crate::{
    analysis::observation::Observation,
    plan::{
        arrange::acks::enough::is_in_effect,
        durability,
        guard::{self, Chosen, Use},
        rejoin::{could_be_trimmed, is_rejected},
        watermarks::Watermarks,
    },
    replicated::{Decision, State, lazy_redo::TableDoubt, returns::Checkpoint},
    structure::{Cluster, Durability, Member},
};
use quorate_model::{
    facts::{Receiver, ServerFacts},
    server::{Flavor, ServerId},
};

/// The way in which writes resume.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Opening {
    /// The primary becomes writable.
    Reopen,
    /// A replica that has all of the primary's transactions takes over, because the primary would reuse GTIDs, or its
    /// tables may lack some.
    Replace {
        /// Whether the primary still has everything that it confirmed, so that the failover needs no acker's word.
        has_all_confirmed: bool,
    },
}

/// A read-only primary, with the evidence about it.
pub(crate) struct Returned<'a> {
    pub state: &'a State,
    pub cluster: &'a Cluster,
    pub primary: (&'a Member, &'a ServerFacts),
    /// The fresh facts of the members that respond.
    pub facts: BTreeMap<&'a ServerId, &'a ServerFacts>,
    pub watermarks: &'a Watermarks,
    /// What this node has seen of the primary. Without it, the decision needs more from the replicas.
    pub seen: Option<&'a Observation>,
    /// The members that this node saw down while the primary was still writable.
    pub down_earlier: &'a BTreeSet<ServerId>,
}

impl Returned<'_> {
    pub fn decide(&self) -> Result<Opening, Obstacle> {
        match self.check_history().and_then(|()| self.check_unread()) {
            Ok(()) => check_ackers(self.cluster, self.primary, self.read()).map(|()| Opening::Reopen),
            Err(Obstacle::HistoryLoss) if self.has_only_lost_its_tail() => self.replace(),
            // The unread replica may have trimmed transactions. A new primary writes other GTIDs, which shows that.
            Err(Obstacle::UnreadReplica(_)) if self.may_be_replaced() && self.has_all_confirmed() => {
                self.replace()
            }
            // Its binlog is whole, so a replica that has all of it has the commits which its tables may lack.
            Err(obstacle @ Obstacle::Tables(TableDoubt::Crashed))
                if self.primary.1.gtid_on && self.has_taken_no_write() =>
            {
                self.replace().or(Err(obstacle))
            }
            Err(obstacle) => Err(obstacle),
        }
    }

    /// Returns the obstacle that stops an operator too. The operator may know more than the evidence that is missing,
    /// so that does not count.
    pub(crate) fn check_request(&self) -> Result<(), Obstacle> {
        let cluster = self.cluster;
        if cluster.history_losses.get(&self.primary.0.server).is_some_and(|loss| !loss.is_accepted) {
            return Err(Obstacle::HistoryLoss);
        }
        super::check_own_writes(cluster, self.primary, self.read(), self.watermarks)?;
        // Without GTIDs, a loss shows in a replica whose position the primary has rejected.
        let is_rejected = |member: &&Member| {
            member.is_in_service()
                && self.facts.get(&member.server).is_some_and(|facts| facts.channels.iter().any(is_rejected))
        };
        let mut replicas = cluster.replicas_of(&self.primary.0.server);
        if let Some(replica) =
            replicas.find(is_rejected).filter(|_| super::needs_positions(cluster, self.primary.1))
        {
            return Err(Obstacle::ShortenedBinlog(replica.address.clone()));
        }
        check_ackers(cluster, self.primary, self.read())
    }

    fn read<'s>(&'s self) -> impl Fn(&ServerId) -> Option<&'s ServerFacts> {
        |server| self.facts.get(server).copied()
    }

    fn check_history(&self) -> Result<(), Obstacle> {
        super::check(self.state, self.cluster, self.primary, self.read(), self.watermarks)
    }

    /// Checks that no unreachable replica can hold a transaction that the primary has lost.
    fn check_unread(&self) -> Result<(), Obstacle> {
        let is_whole = self.has_proving_replica() || self.was_read_before() && self.has_all_that_it_showed();
        if self.was_just_promoted() || self.syncs() && !self.trims() && is_whole {
            return Ok(());
        }
        let cluster = self.cluster;
        let in_service = cluster.members.values().filter(|member| member.is_in_service());
        let mut replicas = in_service.map(|member| &member.server).chain(cluster.durability.ackers());
        // A replica that this node could not reach may have gone on receiving.
        let is_excused = |server| self.down_earlier.contains(server) && !self.looks_restored();
        let unread = replicas.find(|server| !self.facts.contains_key(server) && !is_excused(*server));
        unread.map_or(Ok(()), |server| {
            let name =
                cluster.members.get(server).map_or_else(|| server.to_string(), |it| it.address.to_string());
            Err(Obstacle::UnreadReplica(name))
        })
    }

    /// Returns whether a recovery has just compared the primary with the others, and published it read-only.
    fn was_just_promoted(&self) -> bool {
        let last = self.state.recoveries_of(&self.cluster.id).next_back();
        let decision =
            last.filter(|last| last.epoch + 1 == self.cluster.epoch).and_then(|it| it.decision.as_ref());
        self.seen.is_some_and(|seen| seen.discontinuity.is_none())
            && decision.is_some_and(Decision::lacks_ackers)
    }

    fn syncs(&self) -> bool {
        self.primary.1.syncs_every_commit() && !wrote_unsynced(self.cluster)
    }

    /// Returns whether a crash may have trimmed the primary's binlog. That is assumed of a MariaDB server until its
    /// settings are read.
    fn trims(&self) -> bool {
        self.seen
            .and_then(|seen| seen.access.as_ref())
            .map_or(self.cluster.flavor == Flavor::MariaDb, |access| access.trims_binlog())
    }

    /// Returns whether a replica that had kept up has been read. That would show a restore from a backup, against which
    /// durable settings do not help.
    fn has_proving_replica(&self) -> bool {
        !self.is_behind_checkpoint()
            && self.cluster.replicas_of(&self.primary.0.server).any(|member| {
                self.state.replica_record(&member.server).keeps_up
                    && member.is_in_service()
                    && self.facts.contains_key(&member.server)
            })
    }

    /// Returns whether the primary has lost transactions of its own, although its settings do not explain that.
    fn looks_restored(&self) -> bool {
        self.syncs()
            && !self.is_known_to_trim()
            && (self.is_behind_checkpoint() || !self.has_all_that_it_showed())
    }

    fn is_known_to_trim(&self) -> bool {
        self.seen.and_then(|seen| seen.access.as_ref()).is_some_and(|access| access.trims_binlog())
    }

    fn is_behind_checkpoint(&self) -> bool {
        let (member, facts) = self.primary;
        let counts = self.state.replica_record(&member.server).checkpoint.zip(Checkpoint::of(facts));
        counts.is_some_and(|(recorded, now)| now.written < recorded.written)
    }

    /// Returns whether this node has a reading from before the restart, which would show a restore too.
    fn was_read_before(&self) -> bool {
        self.seen.and_then(|seen| seen.discontinuity.as_ref()).is_some_and(|restart| restart.was_read_before)
    }

    /// A few transactions that MariaDB has shown and lacks may never have been committed. Only a replica can tell that
    /// from a restore.
    fn has_all_that_it_showed(&self) -> bool {
        let (member, facts) = self.primary;
        let shown = self.watermarks.get(&member.server).map(|it| it.held.written_by(&member.identity));
        shown.is_none_or(|shown| facts.executed.contains(&shown))
    }

    /// Returns whether the primary trims only commits that it has not confirmed, and has lost nothing else.
    fn has_all_confirmed(&self) -> bool {
        let (member, facts) = self.primary;
        // The setting of the run that has crashed counts.
        let syncs_after_commit =
            self.is_known_to_trim() && self.state.replica_record(&member.server).synced_after_commit;
        let lost = self.cluster.history_losses.get(&member.server).map(|loss| &loss.lost);
        self.syncs()
            && syncs_after_commit
            && (self.has_proving_replica() || self.was_read_before())
            && lost.is_none_or(|lost| could_be_trimmed(facts, lost))
    }

    /// Returns whether the primary has ackers, and has taken no write since its start.
    fn may_be_replaced(&self) -> bool {
        !self.cluster.durability.ackers().is_empty() && self.has_taken_no_write()
    }

    fn has_taken_no_write(&self) -> bool {
        self.seen.and_then(|seen| seen.boot).is_some_and(|boot| boot.read_only)
            && self.facts.values().all(|facts| !facts.writable())
    }

    /// Returns whether a crash explains the primary's history loss, and the primary has reused no GTID.
    fn has_only_lost_its_tail(&self) -> bool {
        let (member, facts) = self.primary;
        (self.is_known_to_trim() || wrote_unsynced(self.cluster))
            && self.may_be_replaced()
            && self
                .cluster
                .history_losses
                .get(&member.server)
                .is_some_and(|it| it.kept.contains(&facts.executed))
    }

    fn replace(&self) -> Result<Opening, Obstacle> {
        let (primary, own) = self.primary;
        let confirmed = own.executed.position();
        let has_everything = |member: &Member| {
            self.facts.get(&member.server).is_some_and(|facts| {
                let donor = guard::may(
                    self.state,
                    self.cluster,
                    (member, Some(facts)),
                    Use::Donate,
                    Chosen::Automatically,
                );
                donor.is_ok() && facts.executed_or_received().contains(&confirmed)
            })
        };
        match self.cluster.replicas_of(&primary.server).any(has_everything) {
            true => Ok(Opening::Replace { has_all_confirmed: self.has_all_confirmed() }),
            false => Err(Obstacle::NoSuccessor),
        }
    }
}

/// Checks that the first commit of a protected primary would wait for an acknowledgement, and get one. Otherwise the
/// commits of an application that times out and reconnects use up its connections.
pub(crate) fn check_ackers<'a>(
    cluster: &Cluster,
    (primary, facts): (&Member, &ServerFacts),
    read: impl Fn(&ServerId) -> Option<&'a ServerFacts>,
) -> Result<(), Obstacle> {
    let Durability::SemiSync { acks, ackers } = &cluster.durability else { return Ok(()) };
    if durability::weakness(&facts.semi_sync).is_some() {
        return Err(Obstacle::SemiSyncOff);
    }
    // Ackers and applications are then let in by the same statement.
    if facts.offline_mode == Some(true) {
        return Ok(());
    }
    let is_connected = |acker: &&ServerFacts| {
        let channel = acker.channel_from(&primary.identity, &primary.address, "");
        is_in_effect(&acker.semi_sync) && channel.is_some_and(|channel| channel.receiver == Receiver::Running)
    };
    // Either side can still show a connection that a power cut has ended.
    let counted = facts.semi_sync.source_clients.unwrap_or(0) as usize;
    let connected = ackers.iter().filter_map(read).filter(is_connected).count().min(counted);
    let acks = facts.semi_sync.source_wait_for.unwrap_or(*acks) as usize;
    if connected < acks { Err(Obstacle::TooFewAckers { acks, connected }) } else { Ok(()) }
}
