//! Standing orders in the leader's hands: a server that is read-only, and not where it belongs, is compared with the primary,
//! then rejoined or quarantined. (Fencing it is every node's business: `server::fencer`.)

use std::time::Duration;

use super::{Leader, Message};
use crate::{
    core::{
        operation::{sequence::rejoin::Rejoin, warrant::Warrant},
        plan::place,
        replicated::State,
        structure::{
            Target,
            orders::{Cause, OrderStage, StandingOrder},
        },
    },
    server::driver::Driver,
};

/// Pause after a rejoin that did not work.
const PAUSE: Duration = Duration::from_secs(2);

impl Leader {
    pub(super) fn tend_orders(&mut self) {
        // Below their level they are not proposed.
        let behind = self.tools.read(|state| {
            let wanted = place::left_behind(state).into_iter();
            wanted.filter(|change| change.level() <= state.feature_level).collect::<Vec<_>>()
        });
        behind.into_iter().for_each(|change| self.commit_aside(change));
        let due: Vec<(StandingOrder, Target)> = self.tools.read(|state| {
            let idle = state.orders.values().filter(|order| !self.orders.contains(&order.id));
            idle.filter_map(|order| to_join(state, order).map(|primary| (order.clone(), primary))).collect()
        });
        due.into_iter().for_each(|(order, primary)| self.rejoin(order, primary));
    }

    fn rejoin(&mut self, order: StandingOrder, primary: Target) {
        let (id, server) = (order.id, order.target.address.clone());
        let driver =
            Driver::new(&self.tools, self.leadership.term, Warrant::Rejoin(id, primary.server.clone()));
        let (tools, inbox) = (self.tools.clone(), self.inbox.clone());
        self.orders.insert(id);
        self.work.spawn(self.tools.task(async move {
            if let Err(why) = driver.run(&mut Rejoin::new(order, primary)).await {
                tracing::warn!(order = id, %server, %why, "it is not rejoined yet");
                if driver.stands() {
                    tools.sleep(PAUSE).await;
                }
            }
            let _ = inbox.send(Message::OrderDone(id)).await;
        }));
    }
}

/// The primary that the server of an order is to be compared with now.
fn to_join(state: &State, order: &StandingOrder) -> Option<Target> {
    let is_due = matches!(order.stage, OrderStage::Fenced | OrderStage::Rejoining)
        && (state.policy.rejoin || order.cause == Cause::Writable);
    let cluster = state.clusters.get(&order.cluster).filter(|cluster| is_due && cluster.slot.is_none())?;
    let primary = cluster.primary_member().filter(|primary| primary.server != order.target.server)?;
    Some(primary.target())
}
