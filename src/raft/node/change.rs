//! Membership changes and leadership transfer. Only the leader can perform them.
//!
//! Node ids are never reused: a node that lost its data directory rejoins under a new id ([`Raft::replace`]).
//! A change of voters takes two log entries (joint consensus). If the leader dies between them, the next
//! leader writes the second. It is refused unless a majority of the new voters responds and holds the log.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::{BoxStream, FuturesUnordered};
use openraft::ChangeMembers;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, ForwardReason, ForwardToLeader, RaftError};

use super::{Raft, StateMachine, Types, handover};
use crate::error::ChangeError;
use crate::pace::Call;
use crate::types::NodeInfo;
use crate::{addresses, runtime};

/// How long a replacement node may take to catch up with the log.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a membership change may take to commit.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long [`Raft::make_voter`] waits for a newly added learner to catch up.
const LEARNER_WAIT: Duration = Duration::from_secs(5);
/// A learner that is more entries behind than this is not made a voter, because commits might wait for it.
const LAG_MAX: u64 = 1000;

type Changes = ChangeMembers<u64, NodeInfo>;

impl Raft {
    /// Adds a learner. Returns when the membership entry is committed, without waiting for the node to catch
    /// up.
    pub async fn add_learner(&self, id: u64, info: NodeInfo) -> Result<(), ChangeError> {
        self.check_new_node(id, &info)?;
        self.change(ChangeMembers::AddNodes(BTreeMap::from([(id, info)]))).await.map(drop)
    }

    /// Promotes a learner to voter once it has nearly caught up, waiting briefly if necessary.
    pub async fn make_voter(&self, id: u64) -> Result<(), ChangeError> {
        let members = self.membership();
        if members.voters.contains(&id) {
            return Err(refused(format!("node {id} is already a voter")));
        }
        if !members.learners.contains(&id) {
            return Err(refused(format!("node {id} is not a member; add it first")));
        }
        let required_index = self.last_index().saturating_sub(LAG_MAX);
        if !self.wait_for_index(id, required_index, LEARNER_WAIT).await? {
            return Err(refused(match self.replication_lag(id)? {
                Some(behind) => {
                    format!(
                        "node {id} is {behind} log entries behind (the limit is {LAG_MAX}); wait for \
                         it to catch up"
                    )
                }
                None => format!("node {id} has not received any of the log yet ({})", self.lag_cause(id)),
            }));
        }
        self.change_voters(Some(id), None).await
    }

    /// Removes a voter or a learner from the group. A leader that removes itself steps down afterwards.
    pub async fn remove(&self, id: u64) -> Result<(), ChangeError> {
        let members = self.membership();
        if members.voters.contains(&id) {
            if members.voters.len() == 1 {
                return Err(refused(format!("node {id} is the only voter")));
            }
            self.change_voters(None, Some(id)).await
        } else if members.learners.contains(&id) {
            self.change(ChangeMembers::RemoveNodes(BTreeSet::from([id]))).await.map(drop)
        } else {
            Err(refused(format!("node {id} is not a member")))
        }
    }

    /// Replaces node `old`, which may be dead or wiped, with node `new`: adds `new` as a learner, waits for
    /// it to catch up, then swaps the voters in one change. Returns [`ChangeError::Unfinished`] if `new` does
    /// not catch up in time. It then stays a learner, and calling again resumes the replacement.
    pub async fn replace(&self, old: u64, new: u64, info: NodeInfo) -> Result<(), ChangeError> {
        let members = self.membership();
        if !members.nodes.contains_key(&old) {
            return Err(refused(format!("node {old} is not a member")));
        }
        if members.voters.contains(&new) {
            return Err(refused(format!("node {new} is already a voter")));
        }
        if members.nodes.get(&new) != Some(&info) {
            self.add_learner(new, info).await?;
        }
        self.wait_until_caught_up(new).await?;
        if members.voters.contains(&old) {
            self.change_voters(Some(new), Some(old)).await
        } else {
            self.remove(old).await
        }
    }

    /// Changes a member's addresses. The incarnation must not change, because that would be a different node.
    pub async fn set_addresses(&self, id: u64, info: NodeInfo) -> Result<(), ChangeError> {
        if self.check_same_node(id, &info)? == info {
            return Ok(());
        }
        self.change(ChangeMembers::SetNodes(BTreeMap::from([(id, info)]))).await.map(drop)
    }

    /// Checks that `info` describes the member `id`, and returns that member's present entry.
    pub(super) fn check_same_node(&self, id: u64, info: &NodeInfo) -> Result<NodeInfo, ChangeError> {
        match self.membership().nodes.remove(&id) {
            None => Err(refused(format!("node {id} is not a member"))),
            Some(known) if known.incarnation != info.incarnation => {
                Err(refused(id_reused_message(id, &known.incarnation)))
            }
            Some(known) => Ok(known),
        }
    }

    /// Adds a voter, removes one, or both, unless the group would have no quorum afterwards.
    async fn change_voters(&self, added: Option<u64>, removed: Option<u64>) -> Result<(), ChangeError> {
        let _one_at_a_time = self.inner.changing.try_lock().map_err(|_| ChangeError::Busy)?;
        if self.membership().changing {
            return Err(ChangeError::Busy);
        }
        let remaining = self.membership().voters.into_iter().filter(|id| Some(*id) != removed);
        let voters: BTreeSet<u64> = remaining.chain(added).collect();
        let (mut checks, mut alive, mut missing) =
            (self.check_each(voters.iter().copied()), 0, BTreeSet::new());
        while alive <= voters.len() / 2 {
            match checks.next().await.transpose()? {
                Some((_, true)) => alive += 1,
                Some((id, false)) => drop(missing.insert(id)),
                None => {
                    return Err(refused(format!(
                        "the group would lose its quorum: its voters would be {}, and these do not respond or lack a part \
                         of the log: {}. Start them, or remove them first",
                        list(&voters),
                        list(&missing)
                    )));
                }
            }
        }
        self.change(ChangeMembers::ReplaceAllVoters(voters)).await.map(drop)
    }

    /// Returns another voter that is alive: the first to respond.
    pub async fn successor(&self) -> Result<u64, ChangeError> {
        let others = self.membership().voters.into_iter().filter(|id| *id != self.node_id());
        let mut checks = self.check_each(others);
        while let Some((id, is_alive)) = checks.next().await.transpose()? {
            if is_alive {
                return Ok(id);
            }
        }
        Err(refused("no other voter responds and holds the log".to_owned()))
    }

    /// Returns for each member, as soon as that is known, whether it is alive.
    fn check_each(&self, ids: impl Iterator<Item = u64>) -> BoxStream<'_, Result<(u64, bool), ChangeError>> {
        let checks = ids.map(|id| async move { Ok((id, self.is_alive(id).await?)) });
        checks.collect::<FuturesUnordered<_>>().boxed()
    }

    /// Returns whether a member responds now, and has everything that this leader has.
    async fn is_alive(&self, id: u64) -> Result<bool, ChangeError> {
        self.replication_lag(id)?;
        let (peers, index) = (&self.inner.peers, self.last_index());
        let Some(member) = self.membership().nodes.remove(&id) else { return Ok(false) };
        Ok(id == self.node_id()
            || addresses::member_at(peers, id, &member, &member.node_addr).await.is_some()
                && self.wait_for_index(id, index, peers.pace.response_timeout()).await?
                && !self.has_lost_entries(id))
    }

    /// Transfers leadership to voter `to`, and returns when this node knows that `to` is the leader.
    pub async fn transfer_leader(&self, to: u64) -> Result<(), ChangeError> {
        let before = *self.leadership().borrow();
        if !before.is_leader {
            return Err(ChangeError::NotLeader { leader: before.leader });
        }
        if to == self.node_id() {
            return Ok(());
        }
        if !self.membership().voters.contains(&to) {
            return Err(refused(format!("node {to} is not a voter")));
        }
        if !self.is_alive(to).await? {
            return Err(refused(format!("node {to} does not respond or lacks a part of the log")));
        }
        let pace = &self.inner.peers.pace;
        let step_down_after = pace.profile().election_timeout_max() * 2 + pace.slowest(Call::Append) * 2;
        let requested = handover::hand_over(self.openraft(), to, step_down_after).await;
        let watchdog = requested.map_err(|fatal| ChangeError::Unknown { what: fatal.to_string() })?;
        runtime::spawn_within(self.inner.process.clone(), watchdog);
        let limit = pace.response_timeout();
        let mut leadership = self.leadership();
        let new_leader =
            leadership.wait_for(|current| current.term > before.term && current.leader.is_some());
        match tokio::time::timeout(limit, new_leader).await {
            Ok(Ok(current)) if current.leader == Some(to) => Ok(()),
            Ok(Ok(current)) => Err(refused(format!(
                "node {} became the leader instead of node {to}",
                current.leader.unwrap_or_default()
            ))),
            _ => Err(refused(format!("node {to} did not become the leader within {} ms", limit.as_millis()))),
        }
    }

    /// Makes a membership change and returns the log index of its final entry. The change continues even if
    /// the caller stops waiting.
    async fn change(&self, changes: Changes) -> Result<u64, ChangeError> {
        let raft = self.openraft().clone();
        let change = async move { change(&raft, changes).await };
        let changing = runtime::spawn_within(self.inner.process.clone(), change);
        match tokio::time::timeout(COMMIT_TIMEOUT, changing).await {
            Ok(Ok(done)) => done,
            Ok(Err(error)) => Err(ChangeError::Unknown { what: error.to_string() }),
            Err(_) => Err(ChangeError::Unknown {
                what: format!("not committed within {} s", COMMIT_TIMEOUT.as_secs()),
            }),
        }
    }

    /// Checks that neither the id nor the incarnation of a new node has been used in this group.
    fn check_new_node(&self, id: u64, info: &NodeInfo) -> Result<(), ChangeError> {
        if info.incarnation.is_empty() {
            return Err(refused(format!(
                "the incarnation of node {id} is unknown; the node must be running when it is added"
            )));
        }
        let members = self.membership();
        if let Some((other, _)) = members.nodes.iter().find(|(_, node)| node.incarnation == info.incarnation)
        {
            return Err(refused(format!(
                "this data directory already belongs to the group, as node {other}"
            )));
        }
        match self.inner.applied.recorded_incarnation(id) {
            Some(before) => Err(refused(id_reused_message(id, &before))),
            None if members.nodes.contains_key(&id) => Err(refused(format!("node {id} is already a member"))),
            None => Ok(()),
        }
    }

    /// Returns how many log entries a member lacks, or `None` if it has acknowledged none yet.
    fn replication_lag(&self, id: u64) -> Result<Option<u64>, ChangeError> {
        let metrics = self.openraft().metrics();
        let metrics = metrics.borrow_watched();
        let Some(replication) = &metrics.replication else {
            return Err(ChangeError::NotLeader { leader: metrics.current_leader });
        };
        let matched = replication.get(&id).copied().flatten();
        Ok(matched.map(|matched| metrics.last_log_index.unwrap_or(0).saturating_sub(matched.index())))
    }

    fn last_index(&self) -> u64 {
        self.openraft().metrics().borrow_watched().last_log_index.unwrap_or(0)
    }

    async fn wait_until_caught_up(&self, id: u64) -> Result<(), ChangeError> {
        match self.wait_for_index(id, self.last_index(), CATCH_UP_TIMEOUT).await? {
            true => Ok(()),
            false => {
                let (seconds, cause) = (CATCH_UP_TIMEOUT.as_secs(), self.lag_cause(id));
                let what = format!("node {id} has not caught up within {seconds} s ({cause})");
                Err(ChangeError::Unfinished { what })
            }
        }
    }

    /// Waits until a member has the log up to `index`, and returns whether it did so before the timeout.
    async fn wait_for_index(&self, id: u64, index: u64, timeout: Duration) -> Result<bool, ChangeError> {
        let mut metrics = self.openraft().metrics();
        let reached = async {
            loop {
                {
                    let current = metrics.borrow_watched();
                    let Some(replication) = &current.replication else {
                        return Err(ChangeError::NotLeader { leader: current.current_leader });
                    };
                    let matched = replication.get(&id).copied().flatten();
                    if matched.is_some_and(|matched| matched.index() >= index) {
                        return Ok(true);
                    }
                }
                if metrics.changed().await.is_err() {
                    return Err(ChangeError::Unknown { what: "raft has stopped".to_owned() });
                }
            }
        };
        tokio::time::timeout(timeout, reached).await.unwrap_or(Ok(false))
    }

    fn lag_cause(&self, id: u64) -> String {
        self.inner.peers.contact(id).error.unwrap_or_else(|| "it responds, but slowly".to_owned())
    }
}

/// Makes one membership change, including both entries of a joint consensus.
pub(super) async fn change(
    raft: &openraft::Raft<Types, StateMachine>,
    changes: Changes,
) -> Result<u64, ChangeError> {
    match raft.change_membership(changes, false).await {
        Ok(done) => Ok(done.log_id.index()),
        Err(RaftError::Fatal(fatal)) => Err(ChangeError::Unknown { what: fatal.to_string() }),
        Err(RaftError::APIError(error)) => Err(to_change_error(error)),
    }
}

/// Returns an empty change, whose only effect is to complete a joint consensus.
pub(super) fn complete_joint_consensus() -> Changes {
    ChangeMembers::AddVoterIds(BTreeSet::new())
}

fn to_change_error(error: ClientWriteError<Types>) -> ChangeError {
    match error {
        ClientWriteError::ForwardToLeader(ForwardToLeader {
            reason: ForwardReason::LeaseExpired, ..
        }) => ChangeError::NoQuorum,
        ClientWriteError::ForwardToLeader(forward) => ChangeError::NotLeader { leader: forward.leader_id },
        ClientWriteError::ChangeMembershipError(ChangeMembershipError::InProgress(_)) => ChangeError::Busy,
        ClientWriteError::ChangeMembershipError(other) => refused(other.to_string()),
        ClientWriteError::PreconditionFailed(other) => refused(other.to_string()),
        other @ ClientWriteError::LogEntryDiscarded(_) => ChangeError::Unknown { what: other.to_string() },
    }
}

fn list(ids: &BTreeSet<u64>) -> String {
    ids.iter().map(u64::to_string).collect::<Vec<_>>().join(", ")
}

fn refused(what: String) -> ChangeError {
    ChangeError::Refused { what }
}

fn id_reused_message(id: u64, before: &str) -> String {
    format!(
        "node id {id} was already used, by incarnation {before}; ids are never reused, so choose a new one"
    )
}
