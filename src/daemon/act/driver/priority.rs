//! Lets promotions go first when many clusters fail over at once. A cluster that has a primary again delays
//! the repointing of its replicas while other clusters still have none.

use std::{sync::atomic::Ordering, time::Duration};

use crate::base::context::NodeContext;
use quorate_core::{operation::promotion::Stage, replicated::RecoveryKind};

/// The longest delay of a repointing.
const MAX_DELAY_MS: u64 = 500;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// One recovery's share in the node's count of running promotions.
pub(super) struct Priority {
    context: NodeContext,
    is_counted: bool,
}

impl Priority {
    pub(super) fn new(context: &NodeContext) -> Self {
        Self { context: context.clone(), is_counted: false }
    }

    /// Notes that the recovery has entered `stage`. Before a failover repoints, waits for the other promotions.
    pub(super) async fn enter(&mut self, stage: Stage, kind: RecoveryKind) {
        // A drain can last minutes, and needs almost nothing of this node.
        self.set_counted(stage < Stage::Repoint && stage != Stage::Drain);
        if stage != Stage::Repoint || kind == RecoveryKind::Switchover {
            return;
        }
        let until_ms = self.context.now_ms() + MAX_DELAY_MS;
        while self.context.group.promotions.load(Ordering::Relaxed) > 0 && self.context.now_ms() < until_ms {
            self.context.sleep(POLL_INTERVAL).await;
        }
    }

    fn set_counted(&mut self, counts: bool) {
        let promotions = &self.context.group.promotions;
        match (std::mem::replace(&mut self.is_counted, counts), counts) {
            (false, true) => _ = promotions.fetch_add(1, Ordering::Relaxed),
            (true, false) => _ = promotions.fetch_sub(1, Ordering::Relaxed),
            _ => {}
        }
    }
}

impl Drop for Priority {
    fn drop(&mut self) {
        self.set_counted(false);
    }
}
