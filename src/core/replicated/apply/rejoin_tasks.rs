//! Applies the commands that create a rejoin task and advance it: fenced, rejoining, and finally rejoined or
//! quarantined.

use super::{Context, Done, members::unknown};
use crate::{
    core::{
        refusal::Refusal,
        replicated::{
            audit::EventKind,
            state::{DESIRED_STATE_LEVEL, State},
        },
        structure::{
            Durability, MemberState, Target,
            rejoin_tasks::{Cause, OrderStage, StandingOrder, quarantine_text},
        },
    },
    model::server::{ClusterId, ServerId},
    mutant::{Mutant, is_injected},
};

/// The feature level from which on a server's downtime ends when it becomes the primary.
const DOWNTIME_ENDS_LEVEL: u32 = 2;

impl State {
    /// Creates a rejoin task for a server, or returns its existing one. It is refused for the primary, during
    /// a recovery, and for a member that is out of service. A member whose identity changed can still be
    /// fenced if it is writable.
    pub(super) fn issue_order(
        &mut self,
        context: &mut Context<'_>,
        (id, epoch): (&ClusterId, u64),
        server: &ServerId,
        cause: Cause,
        why: &str,
    ) -> Result<Done, Refusal> {
        let cluster = self.clusters.get(id).ok_or_else(|| unknown("cluster", &id.0))?;
        if let Some(slot) = cluster.slot {
            return Err(Refusal::SlotHeld { what: "recovery".into(), id: slot });
        }
        if cluster.epoch != epoch {
            return Err(Refusal::Outdated { what: "primary epoch".into(), then: epoch, now: cluster.epoch });
        }
        // In observe mode another tool may be replacing the primary, so a server that becomes writable is
        // left alone.
        if self.is_observed(cluster)
            && let Some(observed) = self.automatic_pause(cluster)
        {
            return Err(observed);
        }
        let member = cluster.members.get(server).ok_or_else(|| unknown("server", &server.0))?;
        if cluster.primary.as_ref() == Some(server) {
            return Err(Refusal::Invalid(format!("{} is the primary", member.address)));
        }
        if let Some(known) = self.order_of(server) {
            return Ok(Done { id: Some(known.id), ..Done::default() });
        }
        let may_be_fenced = cause == Cause::Writable && matches!(member.state, MemberState::Changed { .. });
        if member.state != MemberState::Normal && !may_be_fenced {
            return Err(Refusal::Invalid(format!("{} is not in service", member.address)));
        }
        let order = StandingOrder {
            id: context.index,
            cluster: id.clone(),
            target: member.target(),
            epoch,
            recovery: self
                .left_behind_by(id, epoch, server)
                .filter(|_| cause != Cause::Writable)
                .unwrap_or(0),
            semi_sync: matches!(cluster.durability, Durability::SemiSync { .. }),
            stage: OrderStage::Waiting,
            since_ms: self.log_time_ms,
            cause,
        };
        let (address, recovery) = (order.target.address.to_string(), order.of_recovery());
        self.orders.insert(order.id, order);
        self.audit(context, EventKind::Ordered, Some(id), Some(address), recovery, why.to_owned());
        Ok(Done { id: Some(context.index), ..Done::default() })
    }

    pub(super) fn advance_order(
        &mut self,
        context: &mut Context<'_>,
        id: u64,
        stage: &OrderStage,
    ) -> Result<Done, Refusal> {
        let Some(order) = self.orders.get_mut(&id) else {
            return Err(unknown("standing order", &id.to_string()));
        };
        let legal = matches!(
            (&order.stage, stage),
            (OrderStage::Waiting | OrderStage::Fenced, OrderStage::Fenced | OrderStage::Rejoining)
                | (
                    OrderStage::Waiting | OrderStage::Fenced | OrderStage::Rejoining,
                    OrderStage::Quarantined { .. }
                )
                // `Fenced` is not allowed here: a fence that finishes late would remove the server from the
                // recorded semi-sync replicas while it is being pointed at the primary.
                | (OrderStage::Rejoining, OrderStage::Rejoined | OrderStage::Waiting)
        );
        // A writable replica kept replicating, so making it read-only is all that it needs.
        let legal = legal
            || order.cause == Cause::Writable
                && (&order.stage, stage) == (&OrderStage::Fenced, &OrderStage::Rejoined);
        if !legal {
            return Err(Refusal::Invalid(format!(
                "a rejoin task cannot go from {:?} to {stage:?}",
                order.stage
            )));
        }
        if &order.stage == stage {
            return Ok(Done { id: Some(id), ..Done::default() });
        }
        // No server is pointed at the primary while a recovery may replace that primary.
        let slot = self.clusters.get(&order.cluster).and_then(|cluster| cluster.slot);
        if let (Some(slot), OrderStage::Rejoining | OrderStage::Rejoined) = (slot, stage) {
            return Err(Refusal::SlotHeld { what: "recovery".into(), id: slot });
        }
        order.stage = stage.clone();
        let order = order.clone();
        let (kind, text) = told(order.cause, stage);
        self.settle_member(&order, stage);
        if *stage == OrderStage::Rejoining && !is_injected(Mutant::RejoiningAckerNotListed) {
            self.list_acker(context, &order);
        }
        let address = order.target.address.to_string();
        self.audit(context, kind, Some(&order.cluster), Some(address), order.of_recovery(), text);
        Ok(Done { id: Some(id), ..Done::default() })
    }

    /// Ends the downtime of a server that has become the primary. A downtime that was set for a replica must
    /// not prevent a later failover of the primary; an operator who wants that sets a new one.
    pub(super) fn end_downtime(&mut self, context: &mut Context<'_>, cluster: &ClusterId, primary: &Target) {
        // The first release kept the downtime, and the same log must produce the same state.
        if self.feature_level < DOWNTIME_ENDS_LEVEL {
            return;
        }
        if let Some(pause) = self.downtimes.remove(&primary.server) {
            let text = format!(
                "the downtime (set by {}: {}) ended because the server is now the primary",
                pause.by, pause.why
            );
            let address = primary.address.to_string();
            self.audit(context, EventKind::Maintenance, Some(cluster), Some(address), None, text);
        }
    }

    /// Resets the tasks of servers that were being pointed at the previous primary, so that they are compared
    /// with the new one.
    pub(super) fn compare_anew(&mut self, cluster: &ClusterId) {
        let tasks = self.orders.values_mut().filter(|order| order.cluster == *cluster);
        for order in tasks.filter(|order| order.stage == OrderStage::Rejoining) {
            order.stage = OrderStage::Fenced;
        }
    }

    /// Returns the servers that are being pointed at the primary. A list of ackers that was computed earlier must not drop them.
    pub(super) fn rejoining(&self, cluster: &ClusterId) -> Vec<ServerId> {
        let orders = self.orders.values().filter(|_| self.feature_level >= DESIRED_STATE_LEVEL);
        let rejoining =
            orders.filter(|order| order.cluster == *cluster && order.stage == OrderStage::Rejoining);
        rejoining.map(|order| order.target.server.clone()).collect()
    }

    /// Records the server as a semi-sync replica before it is pointed at the primary and can acknowledge
    /// (P6).
    fn list_acker(&mut self, context: &mut Context<'_>, order: &StandingOrder) {
        let Some(cluster) = self.clusters.get(&order.cluster) else { return };
        let durability = cluster.durability.clone().with([order.target.server.clone()]);
        let id = order.cluster.clone();
        let _ = self.set_durability(context, &id, &durability);
    }

    fn settle_member(&mut self, order: &StandingOrder, stage: &OrderStage) {
        if *stage == OrderStage::Rejoined {
            self.orders.remove(&order.id);
            if let Some(recovery) = self.recoveries.get_mut(&order.recovery) {
                // A server that has rejoined is no longer listed as left behind.
                let was_left = |(server, _): &(ServerId, String)| *server == order.target.server;
                recovery.left_behind.retain(|left| order.cause != Cause::LeftBehind || !was_left(left));
            }
            if order.cause == Cause::Writable {
                return;
            }
        }
        let Some(cluster) = self.clusters.get_mut(&order.cluster) else { return };
        let primary = cluster.primary.clone();
        let Some(member) = cluster.members.get_mut(&order.target.server) else { return };
        match stage {
            OrderStage::Rejoined => {
                member.state = MemberState::Normal;
                member.source = primary;
                member.channels = 1;
            }
            OrderStage::Quarantined { errant, why } => {
                member.state = MemberState::Quarantined { errant: errant.clone(), why: why.clone() };
            }
            _ => return,
        }
        cluster.generation += 1;
    }
}

/// Returns the kind and the text of the event for a stage.
fn told(cause: Cause, stage: &OrderStage) -> (EventKind, String) {
    let subject = cause.subject();
    match stage {
        OrderStage::Waiting => (
            EventKind::Fenced,
            "the server could not be pointed at the primary; it will be fenced and compared again".to_owned(),
        ),
        OrderStage::Fenced => (EventKind::Fenced, format!("{subject} is fenced (read-only)")),
        OrderStage::Rejoining => (
            EventKind::Fenced,
            "the server has no errant transactions and is rejoining the cluster".to_owned(),
        ),
        OrderStage::Quarantined { errant, why } => {
            let subject = if cause == Cause::Replaced { "the old primary" } else { subject };
            (EventKind::Quarantined, format!("{subject} is quarantined: it {}", quarantine_text(errant, why)))
        }
        OrderStage::Rejoined => (
            EventKind::Rejoined,
            match cause {
                Cause::Replaced => "the old primary now replicates from the new primary".to_owned(),
                Cause::Writable => "the server is read-only again and has no errant transactions".to_owned(),
                Cause::LeftBehind => format!("{subject} now replicates from the primary"),
            },
        ),
    }
}

#[cfg(test)]
mod tests {
    use crate::{
        core::{
            replicated::{Change, Command, State, apply::Context},
            samples,
            structure::{
                Durability, Pause,
                rejoin_tasks::{Cause, OrderStage, StandingOrder},
            },
        },
        model::server::Flavor,
    };

    /// Returns the durability after the rejoin task of server 1 has advanced to `stage`. Server 2 is the
    /// primary.
    fn listed(before: Durability, stage: OrderStage) -> Durability {
        let state = advanced(before, stage, None);
        state.clusters.into_values().next().expect("one cluster").durability
    }

    fn advanced(before: Durability, stage: OrderStage, slot: Option<u64>) -> State {
        let mut cluster = samples::cluster(Flavor::MySql, 3);
        cluster.primary = Some(samples::id(2));
        cluster.durability = before;
        cluster.slot = slot;
        let id = cluster.id.clone();
        let mut state = State::default();
        state.clusters.insert(id.clone(), cluster);
        let order = StandingOrder {
            id: 7,
            cluster: id.clone(),
            target: samples::member(Flavor::MySql, 1).target(),
            epoch: 1,
            recovery: 6,
            semi_sync: true,
            stage: OrderStage::Fenced,
            since_ms: 0,
            cause: Cause::Replaced,
        };
        state.orders.insert(7, order);
        advance(&mut state, 9, stage);
        state
    }

    fn advance(state: &mut State, index: u64, stage: OrderStage) {
        state.apply(index, &command(Change::AdvanceOrder { order: 7, stage }));
    }

    fn command(change: Change) -> Command {
        Command { at_ms: 1, wall_ms: 0, node: 1, term: 1, by: "t".into(), request_id: None, change }
    }

    /// A replica in downtime can be promoted as a last resort. If the downtime remained, its failure would
    /// not start a failover.
    #[test]
    fn a_promotion_ends_the_downtime_from_level_2_on() {
        for (level, left) in [(1, 1), (2, 0)] {
            let mut state = State { feature_level: level, ..State::default() };
            let pause = Pause { by: "anna".into(), why: "new disks".into(), until_ms: u64::MAX };
            state.downtimes.insert(samples::id(2), pause);
            let tick = command(Change::Tick);
            let mut context = Context { index: 9, command: &tick, part: 0 };
            let primary = samples::member(Flavor::MySql, 2).target();
            state.end_downtime(&mut context, &samples::cluster(Flavor::MySql, 2).id, &primary);
            assert_eq!((state.downtimes.len(), state.audit.len()), (left, 1 - left), "level {level}");
        }
    }

    /// Regression test for simulation seed 7038708. A fence finished late and moved the task back to `Fenced`
    /// during the rejoin. The server was removed from the recorded semi-sync replicas, and then acknowledged
    /// rows that no other server had.
    #[test]
    fn a_late_fence_does_not_move_a_rejoining_task_back() {
        let mut state = advanced(Durability::Async, OrderStage::Rejoining, None);
        for (index, stage, then) in [
            (10, OrderStage::Fenced, OrderStage::Rejoining),
            (11, OrderStage::Waiting, OrderStage::Waiting),
            (12, OrderStage::Fenced, OrderStage::Fenced),
        ] {
            advance(&mut state, index, stage);
            assert_eq!(state.orders[&7].stage, then, "{index}");
        }
    }

    /// The recovery may replace the primary at any time.
    #[test]
    fn no_server_rejoins_during_a_recovery() {
        for (slot, then) in [(None, OrderStage::Rejoining), (Some(5), OrderStage::Fenced)] {
            let state = advanced(Durability::Async, OrderStage::Rejoining, slot);
            assert_eq!(state.orders[&7].stage, then, "{slot:?}");
        }
    }

    /// The server can acknowledge as soon as it is pointed at the primary (simulation seed 113126).
    #[test]
    fn a_rejoining_server_is_recorded_as_an_acker_first() {
        let semi = |ackers: &[u32]| Durability::SemiSync {
            acks: 1,
            ackers: ackers.iter().map(|n| samples::id(*n)).collect(),
        };
        assert_eq!(listed(semi(&[3]), OrderStage::Rejoining), semi(&[1, 3]));
        let quarantined = OrderStage::Quarantined { errant: "x:1".into(), why: "t".into() };
        assert_eq!(listed(semi(&[3]), quarantined), semi(&[3]));
        assert_eq!(listed(Durability::Async, OrderStage::Rejoining), Durability::Async);
    }
}
