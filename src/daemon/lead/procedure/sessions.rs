//! Ends the applications' sessions on a former primary. `core::plan::sessions` decides.

use std::time::Duration;

use super::{Leading, Procedure, Turn};
use crate::act::driver::{Driver, StepError};
use quorate_core::{
    operation::{authorization::Authorization, failure_streaks::Activity},
    plan::sessions::{self, Duty, Listing, Progress},
    replicated::{Change, SYSTEM_USER},
    structure::Member,
};
use quorate_model::server::{ClusterId, ServerId};

const STEP_TIMEOUT: Duration = Duration::from_secs(3);
/// The time between two listings, in which a proxy that is moving sessions shows progress.
const LISTING_INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct Runner {
    leading: Leading,
    server: ServerId,
    demoted_ms: u64,
    progress: Progress,
}

impl Runner {
    pub(super) fn new(leading: Leading, server: ServerId, demoted_ms: u64) -> Self {
        Self { leading, server, demoted_ms, progress: Progress::default() }
    }

    async fn settle(&self, text: String) -> Turn {
        let change =
            Change::SettleSessions { server: self.server.clone(), demoted_ms: self.demoted_ms, text };
        match self.leading.commit(change, SYSTEM_USER, None).await {
            Ok(()) => Turn::Ended,
            Err(_) => Turn::Retry,
        }
    }

    /// Returns an error if the server was not listed. One that is down is reported elsewhere.
    async fn list_and_end(&self, cluster: ClusterId, member: &Member) -> Result<Option<Listing>, ()> {
        let (node, target, began_ms) = (&self.leading.node, member.target(), self.leading.node.now_ms());
        let spared = node.read(|state| state.policy_of(&cluster).spared_accounts.clone());
        let driver = Driver::new(
            node,
            self.leading.term,
            Authorization::Replica(cluster.clone(), self.server.clone()),
        );
        let permit = driver.permit_to_change(&target, STEP_TIMEOUT).await.map_err(|_: StepError| ())?;
        let selection = self.progress.selection();
        let listing =
            node.ports.servers.end_sessions((&permit, &target), (&spared, &selection), STEP_TIMEOUT).await;
        let goal = format!("end the sessions of applications on the former primary {}", member.address);
        let activity = Activity { cluster: Some(cluster), server: Some(member.address.to_string()), goal };
        node.record_attempt(activity, began_ms, listing.as_ref().err().and_then(|end| end.failure()));
        listing.map_err(drop)
    }
}

impl Procedure for Runner {
    const MAX_INTERVAL: Duration = Duration::from_secs(5);

    async fn turn(&mut self, _: Duration) -> Turn {
        let node = self.leading.node.clone();
        let now_ms = node.read(|state| self.leading.log_now_ms(state));
        let due = node.read(|state| match sessions::duty(state, &self.server, self.demoted_ms) {
            Duty::From(from_ms, cluster, member) => Ok((from_ms, cluster.id.clone(), member.clone())),
            other => Err(other == Duty::Void),
        });
        let (from_ms, cluster, member) = match due {
            Ok(due) => due,
            Err(true) => return self.settle(String::new()).await,
            Err(false) => return Turn::Waiting,
        };
        if now_ms < from_ms {
            node.sleep(Duration::from_millis(from_ms - now_ms).min(Self::MAX_INTERVAL)).await;
            return Turn::Progressed;
        }
        let text = match self.list_and_end(cluster, &member).await {
            Ok(Some(listing)) => self.progress.on_listing(listing, &member, (self.demoted_ms, now_ms)),
            Ok(None) => Some(String::new()),
            Err(()) => return Turn::Waiting,
        };
        if let Some(text) = text {
            return self.settle(text).await;
        }
        node.sleep(LISTING_INTERVAL).await;
        Turn::Progressed
    }

    fn is_due(&self) -> bool {
        false
    }
}
