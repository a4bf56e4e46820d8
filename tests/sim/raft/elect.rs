//! Elections in the model log, with a pre-vote phase.

use quorate_raft::Leadership;

use super::{Entry, EntryPayload, Role};
use crate::{
    net::Endpoint,
    trace::Event,
    world::{POISON, World},
};

/// A request for a vote.
#[derive(Debug, Clone, Copy)]
pub(super) struct VoteRequest {
    /// Whether this is a pre-vote.
    pub(super) is_pre_vote: bool,
    pub(super) term: u64,
    /// The index and the term of the candidate's last entry.
    pub(super) last: (u64, u64),
}

/// The kind of a message, as in the product's `raft::gate::Call`. It decides whether an unknown sender is
/// accepted.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Call {
    /// From a leader, which a lagging node may not know yet.
    Leading,
    /// From a candidate. An unknown one is accepted, but a removed one is not.
    Voting,
    /// Between members.
    Member,
}

impl World {
    /// Starts Raft in a new process.
    pub fn begin_raft(&mut self, node: u64) {
        self.arm_election(node);
    }

    /// Resets the election timer.
    pub(super) fn arm_election(&mut self, node: u64) {
        let max = self.group.timing.election_max_ms;
        let at = self.now + self.rng.range(max / 2, max + 1);
        let Some(process) = self.process(node) else { return };
        process.raft.election_at = at;
        if std::mem::replace(&mut process.raft.timer_armed, true) {
            return;
        }
        let boot = process.boot;
        self.process_after(node, boot, at - self.now, move |world| world.election_timer(node));
    }

    fn election_timer(&mut self, node: u64) {
        let now = self.now;
        let process = self.process(node).expect("timers end with their process");
        process.raft.timer_armed = false;
        if process.raft.leads() {
            return;
        }
        if now < process.raft.election_at {
            process.raft.timer_armed = true;
            let (boot, wait) = (process.boot, process.raft.election_at - now);
            return self.process_after(node, boot, wait, move |world| world.election_timer(node));
        }
        self.campaign(node, true);
        self.arm_election(node);
    }

    /// Starts an election or a pre-vote, if the node is a voter.
    fn campaign(&mut self, node: u64, pre: bool) {
        let entry = self.nodes.get_mut(&node).expect("a node");
        let config = entry.disk.config();
        if config.voters.get(&node) != Some(&entry.incarnation) {
            return;
        }
        let others: Vec<u64> = config.voters.keys().copied().filter(|voter| *voter != node).collect();
        if !pre {
            entry.disk.term += 1;
            entry.disk.voted = Some(node);
        }
        let request = VoteRequest {
            is_pre_vote: pre,
            term: entry.disk.term + u64::from(pre),
            last: entry.disk.log.last(),
        };
        let live = &mut entry.process.as_mut().expect("it runs").raft;
        live.role = Role::Candidate;
        live.is_pre_vote = pre;
        live.votes = [node].into();
        live.leader = None;
        self.publish_leadership(node);
        for voter in others {
            self.send_as(Call::Voting, node, voter, move |world, to| {
                world.on_vote_request(to, node, request)
            });
        }
        self.count_votes(node);
    }

    fn on_vote_request(&mut self, node: u64, from: u64, request: VoteRequest) {
        if request.term > self.nodes[&node].disk.term && !request.is_pre_vote {
            self.follow(node, request.term, None);
        }
        let min = self.group.timing.election_max_ms / 2;
        let now = self.now;
        let entry = self.nodes.get_mut(&node).expect("a node");
        let live = &entry.process.as_ref().expect("it runs").raft;
        let last = entry.disk.log.last();
        let complete = (request.last.1, request.last.0) >= (last.1, last.0);
        let granted = match request.is_pre_vote {
            true => {
                let quiet = !live.leads() && now.saturating_sub(live.last_contact_ms) >= min;
                request.term > entry.disk.term && complete && quiet
            }
            false => {
                let free = entry.disk.voted.is_none_or(|voted| voted == from);
                request.term == entry.disk.term && complete && free
            }
        };
        if granted && !request.is_pre_vote {
            entry.disk.voted = Some(from);
        }
        let term = entry.disk.term;
        if granted && !request.is_pre_vote {
            self.record_event(Event::Voted { node, term, for_node: from });
            self.arm_election(node);
        }
        self.send(node, from, move |world, to| world.on_vote_response(to, node, request, term, granted));
    }

    fn on_vote_response(&mut self, node: u64, from: u64, request: VoteRequest, term: u64, granted: bool) {
        if term > self.nodes[&node].disk.term {
            return self.follow(node, term, None);
        }
        let entry = self.nodes.get_mut(&node).expect("a node");
        let live = &mut entry.process.as_mut().expect("it runs").raft;
        let current = request.term == entry.disk.term + u64::from(request.is_pre_vote);
        if live.role != Role::Candidate || live.is_pre_vote != request.is_pre_vote || !current || !granted {
            return;
        }
        live.votes.insert(from);
        self.count_votes(node);
    }

    fn count_votes(&mut self, node: u64) {
        let entry = &self.nodes[&node];
        let config = entry.disk.config();
        let live = &entry.process.as_ref().expect("it runs").raft;
        let have = live.votes.iter().filter(|voter| config.voters.contains_key(voter)).count();
        if live.role != Role::Candidate || have <= config.voters.len() / 2 {
            return;
        }
        match live.is_pre_vote {
            true => self.campaign(node, false),
            false => self.win(node),
        }
    }

    fn win(&mut self, node: u64) {
        let now = self.now;
        let entry = self.nodes.get_mut(&node).expect("a node");
        let term = entry.disk.term;
        let other = self.group.leaders.insert(term, node);
        assert!(other.is_none_or(|other| other == node), "two leaders in term {term}: a bug in the harness");
        let (last, _) = entry.disk.log.last();
        let live = &mut entry.process.as_mut().expect("it runs").raft;
        live.role = Role::Leader;
        live.leader = Some(node);
        live.first_own_index = last + 1;
        live.peers.clear();
        let peers: Vec<u64> = entry.disk.config().voters.keys().copied().filter(|id| *id != node).collect();
        for peer in peers {
            let progress = super::Progress { next: last + 1, acked_ms: now, ..Default::default() };
            live.peers.insert(peer, progress);
        }
        self.record_event(Event::Leads { node, term });
        self.publish_leadership(node);
        self.append_own(node, Entry { term, payload: EntryPayload::Blank });
        self.heartbeat(node, term);
    }

    /// Enters a term as a follower.
    pub(super) fn follow(&mut self, node: u64, term: u64, leader: Option<u64>) {
        let entry = self.nodes.get_mut(&node).expect("a node");
        assert!(term >= entry.disk.term, "terms only rise");
        if term > entry.disk.term {
            entry.disk.term = term;
            entry.disk.voted = None;
        }
        let live = &mut entry.process.as_mut().expect("it runs").raft;
        let led = live.role == Role::Leader;
        live.role = Role::Follower;
        live.leader = leader;
        live.barriers.clear();
        if led && live.proposals() > 0 {
            self.counts.record("proposal with unknown outcome");
        }
        self.publish_leadership(node);
        if led || leader.is_some() {
            self.arm_election(node);
        }
    }

    pub(super) fn publish_leadership(&mut self, node: u64) {
        let entry = &self.nodes[&node];
        let live = &entry.process.as_ref().expect("it runs").raft;
        let now =
            Leadership { term: entry.disk.term, leader: live.leader, is_leader: live.role == Role::Leader };
        live.replica.leadership.set(now);
        let config = entry.disk.config();
        let mut known = live.replica.config.lock().expect(POISON);
        if *known != *config {
            known.clone_from(config);
        }
    }

    /// Sends a message between members. `act` runs in the receiver's process.
    pub(super) fn send(&mut self, from: u64, to: u64, act: impl FnOnce(&mut World, u64) + Send + 'static) {
        self.send_as(Call::Member, from, to, act);
    }

    /// Sends a message from a leader.
    pub(super) fn send_leading(
        &mut self,
        from: u64,
        to: u64,
        act: impl FnOnce(&mut World, u64) + Send + 'static,
    ) {
        self.send_as(Call::Leading, from, to, act);
    }

    /// Sends a message through the equivalent of the product's gate (P9). Both ends must have the incarnation
    /// that the membership records, so a wiped node can neither send nor receive under its old id.
    fn send_as(
        &mut self,
        call: Call,
        from: u64,
        to: u64,
        act: impl FnOnce(&mut World, u64) + Send + 'static,
    ) {
        let entry = &self.nodes[&from];
        let incarnation = entry.incarnation.clone();
        let expected_incarnation = entry.disk.config().voters.get(&to).cloned();
        self.send_packet(Endpoint::Node(from), Endpoint::Node(to), move |world| {
            let Some(entry) = world.nodes.get(&to) else { return };
            let Some(process) = &entry.process else { return };
            let admitted = match entry.disk.config().voters.get(&from) {
                Some(recorded) => *recorded == incarnation,
                None => {
                    call == Call::Leading || entry.disk.configs.is_empty() || {
                        let ever =
                            entry.disk.configs.iter().any(|(_, config)| config.voters.contains_key(&from));
                        call == Call::Voting && !ever
                    }
                }
            };
            let is_intended_receiver = expected_incarnation
                .is_none_or(|expected_incarnation| expected_incarnation == entry.incarnation);
            let boot = process.boot;
            if admitted && is_intended_receiver {
                world.as_process(to, boot, move |world| act(world, to));
            }
        });
    }
}
