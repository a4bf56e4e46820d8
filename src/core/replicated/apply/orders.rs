//! The life of a standing order as the log sees it: issued, fenced, rejoining, rejoined or quarantined.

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
            orders::{Cause, OrderStage, StandingOrder, quarantine_text},
        },
    },
    mistake::{Mistake, planted},
    model::server::{ClusterId, ServerId},
};

/// The feature level from which on a server's downtime ends when it becomes the primary.
const DOWNTIME_ENDS_LEVEL: u32 = 2;

impl State {
    /// Never against a primary, nor while another may be chosen, nor about a member that is set aside; and one a server.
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
        // Somebody else may be replacing the primary right now: a server that begins to take writes is theirs.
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
        let may_be_closed = cause == Cause::Writable && matches!(member.state, MemberState::Changed { .. });
        if member.state != MemberState::Normal && !may_be_closed {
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
                // Not to *fenced*: a node whose fence ends late would take it off the record of the ackers while it is pointed.
                | (OrderStage::Rejoining, OrderStage::Rejoined | OrderStage::Waiting)
        );
        // It has replicated all the while: to be closed was all that it needed.
        let legal = legal
            || order.cause == Cause::Writable
                && (&order.stage, stage) == (&OrderStage::Fenced, &OrderStage::Rejoined);
        if !legal {
            return Err(Refusal::Invalid(format!(
                "a standing order does not go from {:?} to {stage:?}",
                order.stage
            )));
        }
        if &order.stage == stage {
            return Ok(Done { id: Some(id), ..Done::default() });
        }
        // While another primary may be chosen nobody is pointed at the last one.
        let slot = self.clusters.get(&order.cluster).and_then(|cluster| cluster.slot);
        if let (Some(slot), OrderStage::Rejoining | OrderStage::Rejoined) = (slot, stage) {
            return Err(Refusal::SlotHeld { what: "recovery".into(), id: slot });
        }
        order.stage = stage.clone();
        let order = order.clone();
        let (kind, text) = told(order.cause, stage);
        self.settle_member(&order, stage);
        if *stage == OrderStage::Rejoining && !planted(Mistake::RejoiningAckerNotListed) {
            self.list_acker(context, &order);
        }
        let address = order.target.address.to_string();
        self.audit(context, kind, Some(&order.cluster), Some(address), order.of_recovery(), text);
        Ok(Done { id: Some(id), ..Done::default() })
    }

    /// What people did to a replica is no reason to leave a primary dead. Whoever wants that says so of the primary.
    pub(super) fn end_downtime(&mut self, context: &mut Context<'_>, cluster: &ClusterId, primary: &Target) {
        // The first release kept it, and the same log makes the same state.
        if self.feature_level < DOWNTIME_ENDS_LEVEL {
            return;
        }
        if let Some(pause) = self.downtimes.remove(&primary.server) {
            let text = format!("its downtime (by {}: {}) is over: it is the primary", pause.by, pause.why);
            let address = primary.address.to_string();
            self.audit(context, EventKind::Maintenance, Some(cluster), Some(address), None, text);
        }
    }

    /// There is another primary: whoever is being pointed at the last one is compared with this one, and pointed anew.
    pub(super) fn compare_anew(&mut self, cluster: &ClusterId) {
        let of_it = self.orders.values_mut().filter(|order| order.cluster == *cluster);
        for order in of_it.filter(|order| order.stage == OrderStage::Rejoining) {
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

    /// From its pointing on it may acknowledge: that is on record before (P6).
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
                // The record names who is behind, until he is not.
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

/// What the audit says of a stage.
fn told(cause: Cause, stage: &OrderStage) -> (EventKind, String) {
    let who = cause.subject();
    match stage {
        OrderStage::Waiting => (
            EventKind::Fenced,
            "it could not be pointed at the new primary: it is fenced and compared anew".to_owned(),
        ),
        OrderStage::Fenced => (EventKind::Fenced, format!("{who} is read-only")),
        OrderStage::Rejoining => {
            (EventKind::Fenced, "its transactions are all in the cluster: rejoining".to_owned())
        }
        OrderStage::Quarantined { errant, why } => {
            let who = if cause == Cause::Replaced { "the returned server" } else { who };
            (EventKind::Quarantined, format!("{who} {}", quarantine_text(errant, why)))
        }
        OrderStage::Rejoined => (
            EventKind::Rejoined,
            match cause {
                Cause::Replaced => "the old primary replicates from the new one".to_owned(),
                Cause::Writable => "it is read-only again, and holds nothing of its own".to_owned(),
                Cause::LeftBehind => format!("{who} replicates from the primary"),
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
                orders::{Cause, OrderStage, StandingOrder},
            },
        },
        model::server::Flavor,
    };

    /// Who may acknowledge once the order about server 1 is that far; server 2 is the primary.
    fn listed(before: Durability, stage: OrderStage) -> Durability {
        let state = advanced(before, stage, None);
        state.clusters.into_values().next().expect("one").durability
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

    /// Somebody worked on the replica; then it was promoted as a last resort, and its own death would have been left to people.
    #[test]
    fn a_downtime_ends_with_the_promotion_where_every_node_knows_that() {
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

    /// Found by the simulation (seed 7038708): a node's fence ended late, the order went back to *fenced* while the server was being
    /// pointed, it left the record of the ackers, and acknowledged rows that nobody else held.
    #[test]
    fn a_fence_that_ends_late_takes_nobody_off_the_record_of_the_ackers() {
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

    /// Another primary may be chosen any moment.
    #[test]
    fn nobody_is_pointed_while_a_recovery_holds_the_slot() {
        for (slot, then) in [(None, OrderStage::Rejoining), (Some(5), OrderStage::Fenced)] {
            let state = advanced(Durability::Async, OrderStage::Rejoining, slot);
            assert_eq!(state.orders[&7].stage, then, "{slot:?}");
        }
    }

    /// It acknowledges from its pointing on, which comes after this (simulation, seed 113126).
    #[test]
    fn who_is_rejoined_is_on_record_as_an_acker_before_it_is_pointed() {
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
