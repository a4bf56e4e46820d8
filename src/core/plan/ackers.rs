//! The planner of ackers: which replicas start and which stop acknowledging a primary's commits. Promotions,
//! operators' requests, repairs and the reconciler all ask here. That a replica is recorded before it is enabled is left
//! to `apply`.

use super::acker_placement;
use crate::{
    replicated::{Job, JobKind, State},
    step::ServerCommand,
    structure::{Cluster, Member},
};
use quorate_model::{policy::Ackers, server::ServerId};

/// A replica that the guard lets acknowledge.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Replica<'a> {
    pub member: &'a Member,
    pub acknowledges: bool,
    /// It may be in the primary's datacenter, although commits must leave that.
    pub is_too_close: bool,
    /// No failover could use its copy of a commit, although it could use another replica's.
    pub is_dead_end: bool,
    /// Commits would wait while it catches up.
    pub is_behind: bool,
    /// It looks connected, but may not be receiving.
    pub is_stalled: bool,
    /// As a recorded acker it would block a failover, because it is drained or has just restarted.
    pub is_held_back: bool,
    /// Whether its replica side has been enabled since its last start, if that is known.
    pub has_had_replica_side: Option<bool>,
}

impl<'a> Replica<'a> {
    pub fn new(member: &'a Member, acknowledges: bool) -> Self {
        Self {
            member,
            acknowledges,
            is_too_close: false,
            is_dead_end: false,
            is_behind: false,
            is_stalled: false,
            is_held_back: false,
            has_had_replica_side: None,
        }
    }

    pub fn server(&self) -> &'a ServerId {
        &self.member.server
    }

    /// Returns the job that switches the replica side of semi-sync on or off.
    pub fn job(&self, on: bool) -> Job {
        switch(self.member, on)
    }
}

/// Returns the job that switches a replica's acknowledgements on or off.
pub(super) fn switch(member: &Member, on: bool) -> Job {
    let command = ServerCommand::Acknowledge { channel: member.channel.clone(), on };
    Job { server: member.server.clone(), kind: JobKind::Tend { command, back: None } }
}

/// The direct replicas of a present or future primary, in order of preference.
pub(crate) struct View<'a> {
    pub state: &'a State,
    pub cluster: &'a Cluster,
    pub replicas: Vec<Replica<'a>>,
}

/// Why ackers are chosen. `acks` is the number of acknowledgements that a commit waits for.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Occasion<'a> {
    /// The reconciler keeps the desired state. `is_waiting` says whether the primary has its source side on, and
    /// `is_goal_met` whether that is set as desired.
    Steady { acks: usize, may_repair: bool, is_waiting: bool, is_goal_met: bool },
    /// Commits lack this many acknowledgements, so any replica is better than none.
    CommitsWait { missing: usize },
    /// The policy wants no more ackers than commits wait for.
    Surplus { acks: usize },
    /// A plan takes ackers away, and this many are needed first.
    Leaving { missing: usize },
    /// These servers are about to be shut down. The others must include `acks` dependable ackers.
    Drained { servers: &'a [ServerId], acks: usize },
    /// These servers are back from a drain.
    Returning { servers: &'a [ServerId] },
    /// A recovery gives the replicas a new primary, and waits for those that it enables.
    Promotion { acks: usize },
}

/// The changes that an occasion calls for.
#[derive(Debug, Default)]
pub(crate) struct Choice<'a> {
    pub enable: Vec<Replica<'a>>,
    pub disable: Vec<Replica<'a>>,
    /// The ackers on which commits rely once the others are disabled.
    pub kept: Vec<Replica<'a>>,
}

impl<'a> View<'a> {
    pub fn choose(&self, occasion: Occasion<'_>) -> Choice<'a> {
        let enable = |enable| Choice { enable, ..Choice::default() };
        let spare = |count, is_fit: &dyn Fn(&Replica<'_>) -> bool| {
            enable(self.silent().filter(is_fit).take(count).collect())
        };
        let policy = self.policy();
        match occasion {
            Occasion::Steady { acks, may_repair, is_waiting, is_goal_met } => {
                match self.to_restore(acks, may_repair, (is_waiting, is_goal_met)) {
                    none if none.is_empty() && may_repair => self.to_release(acks, is_waiting),
                    restored => enable(restored),
                }
            }
            Occasion::CommitsWait { missing } => spare(missing, &|_| true),
            Occasion::Leaving { missing } => {
                spare(missing, &|replica| policy != Ackers::AsTheyAre && self.is_spare(replica))
            }
            Occasion::Returning { servers } => spare(usize::MAX, &|replica| {
                // One that is far behind is left to the reconciler, because it would block a failover.
                policy != Ackers::Exact
                    && servers.contains(replica.server())
                    && self.wanted(replica) == Some(true)
                    && !replica.is_behind
            }),
            Occasion::Promotion { acks } => spare(acks.saturating_sub(self.ackers().count()), &|replica| {
                self.may_promotion_enable(replica)
            }),
            Occasion::Surplus { acks } => {
                let (kept, surplus) = (self.ackers().take(acks).collect(), self.ackers().skip(acks));
                let surplus = surplus.filter(|replica| policy == Ackers::Exact && has_one_source(replica));
                self.release(surplus.collect(), kept, acks)
            }
            Occasion::Drained { servers, acks } => {
                let (drained, kept) = self
                    .ackers()
                    .partition(|replica| servers.contains(replica.server()) && has_one_source(replica));
                self.release(drained, kept, acks)
            }
        }
    }

    /// Returns the replicas whose acknowledgements count.
    pub fn ackers(&self) -> impl Iterator<Item = Replica<'a>> {
        self.replicas.iter().copied().filter(|replica| replica.acknowledges && !replica.is_too_close)
    }

    /// Returns the replicas that could be enabled.
    fn silent(&self) -> impl Iterator<Item = Replica<'a>> {
        let silent = self.replicas.iter().copied().filter(|replica| !replica.acknowledges);
        silent.filter(|replica| !replica.is_too_close && has_one_source(replica))
    }

    fn policy(&self) -> Ackers {
        self.state.policy_of(&self.cluster.id).semi_sync_ackers
    }

    fn wanted(&self, replica: &Replica<'_>) -> Option<bool> {
        self.cluster.desired.ackers.get(replica.server()).copied()
    }

    fn is_in_downtime(&self, replica: &Replica<'_>) -> bool {
        self.state.downtimes.contains_key(replica.server())
    }

    fn is_dependable(&self, replica: &Replica<'_>) -> bool {
        !self.is_in_downtime(replica) && !replica.is_behind
    }

    /// Returns whether a replica may be enabled without an operator's request, while no commit is waiting.
    fn is_spare(&self, replica: &Replica<'_>) -> bool {
        self.is_dependable(replica) && self.wanted(replica) != Some(false)
    }

    /// Returns whether a replica should not acknowledge while others can.
    pub(crate) fn is_useless(&self, replica: &Replica<'_>) -> bool {
        self.policy() != Ackers::AsTheyAre && replica.is_dead_end
    }

    /// Disables replicas, if commits can rely on enough of the `kept` ones.
    fn release(&self, disable: Vec<Replica<'a>>, mut kept: Vec<Replica<'a>>, acks: usize) -> Choice<'a> {
        kept.retain(|replica| self.is_dependable(replica) && !replica.is_stalled);
        if kept.len() >= acks { Choice { disable, kept, ..Choice::default() } } else { Choice::default() }
    }

    /// Returns whether a promotion that has too few ackers may enable this replica. One that an operator has switched off
    /// stays off.
    fn may_promotion_enable(&self, replica: &Replica<'_>) -> bool {
        let is_allowed = self.cluster.desired.across_datacenters || self.policy() != Ackers::AsTheyAre;
        is_allowed && self.is_spare(replica) && !replica.is_dead_end
    }

    /// Returns the replicas to enable, so that `acks` of them acknowledge and the desired state holds.
    fn to_restore(
        &self,
        acks: usize,
        may_repair: bool,
        (is_waiting, is_goal_met): (bool, bool),
    ) -> Vec<Replica<'a>> {
        let started_off = |replica: &Replica<'_>| replica.has_had_replica_side == Some(false);
        // The number of further ackers without which commits hang.
        let lacking = |enabled: usize| {
            if is_waiting { acks.saturating_sub(self.ackers().count() + enabled) } else { 0 }
        };
        if !may_repair {
            let was_not_switched_off_by_hand = |replica: &Replica<'_>| {
                self.wanted(replica) == Some(true)
                    && (started_off(replica)
                        || acker_placement::is_drained(self.state, self.cluster, replica.server()))
            };
            return self.silent().filter(was_not_switched_off_by_hand).take(lacking(0)).collect();
        }
        let is_restored = |replica: &Replica<'_>| {
            let is_off_by_hand = self.is_in_downtime(replica)
                && replica.has_had_replica_side == Some(true)
                && !replica.is_held_back;
            self.wanted(replica) == Some(true)
                && !is_off_by_hand
                && match self.policy() {
                    Ackers::Enough => true,
                    Ackers::AsTheyAre => started_off(replica) || self.cluster.desired.across_datacenters,
                    Ackers::Exact => false,
                }
        };
        let (restored, others): (Vec<_>, Vec<_>) = self.silent().partition(is_restored);
        let (mut reserve, mut enable): (Vec<_>, Vec<_>) =
            restored.into_iter().partition(|replica| replica.is_held_back || self.is_useless(replica));
        let has_downtime = self.ackers().any(|replica| self.is_in_downtime(&replica));
        if self.policy() != Ackers::AsTheyAre && (has_downtime || !is_goal_met) {
            reserve.extend(others.into_iter().filter(|replica| self.is_spare(replica)));
        }
        let dependable =
            self.ackers().chain(enable.clone()).filter(|replica| self.is_dependable(replica)).count();
        let (ready, last_resort): (Vec<_>, Vec<_>) =
            reserve.into_iter().partition(|replica| self.is_dependable(replica));
        enable.extend(ready.into_iter().take(acks.saturating_sub(dependable)));
        let lacking = lacking(enable.len());
        enable.extend(last_resort.into_iter().take(lacking));
        enable
    }

    /// Returns the ackers that the desired state does not want.
    fn to_release(&self, acks: usize, is_waiting: bool) -> Choice<'a> {
        let (mut disable, kept): (Vec<_>, Vec<_>) = self
            .ackers()
            .partition(|replica| self.wanted(replica) == Some(false) || self.is_useless(replica));
        // Without a dependable acker, a useless one would be enabled again at once.
        let needs_none = self.cluster.desired.across_datacenters
            && !is_waiting
            && !disable.iter().any(|replica| self.is_useless(replica));
        disable.extend(self.replicas.iter().filter(|replica| replica.acknowledges && replica.is_too_close));
        self.release(disable, kept, if needs_none { 0 } else { acks })
    }
}

/// Chooses for an operator who makes commits wait for `acks` replicas. That overrides the policy and the desired state.
pub(super) fn requested(mut replicas: Vec<Replica<'_>>, acks: usize) -> Choice<'_> {
    replicas.retain(|it| it.acknowledges || has_one_source(it));
    let has_enough =
        acks > 0 && replicas.iter().filter(|it| !it.is_too_close && !it.is_dead_end).count() >= acks;
    let (disable, enable) =
        replicas.into_iter().partition(|it| it.is_too_close || it.is_dead_end && has_enough);
    Choice { enable, disable, kept: Vec::new() }
}

/// Semi-sync works with only one source. Enabling it on a replica with several stops its IO threads.
fn has_one_source(replica: &Replica<'_>) -> bool {
    replica.member.channels <= 1
}
