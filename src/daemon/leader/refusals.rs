//! Records an event when an automatic recovery is refused. There is one event per reason, retried until it is
//! committed.

use std::collections::BTreeMap;

use super::{Leader, Message};
use crate::{
    core::{
        refusal::Refusal,
        replicated::{Change, EventKind},
    },
    daemon::group::SELF,
    model::server::ClusterId,
    mutant::{Mutant, is_injected},
    raft::Committed,
};

/// The last refusal of each cluster.
#[derive(Debug, Default)]
pub(super) struct Refusals(BTreeMap<ClusterId, Told>);

#[derive(Debug)]
struct Told {
    reason: String,
    /// The request id, shared by all attempts so that a retry after an unknown outcome is not logged twice.
    request: String,
    note: Change,
    /// Whether the event is committed or being committed.
    under_way: bool,
}

impl Refusals {
    /// Returns the request id and the event to commit, unless this refusal has already been submitted.
    fn news(
        &mut self,
        cluster: &ClusterId,
        refusal: &Refusal,
        unique: impl FnOnce() -> String,
    ) -> Option<(String, Change)> {
        let reason = refusal.reason();
        if self.0.get(cluster).is_none_or(|event| event.reason != reason) {
            let note = Change::Note {
                kind: EventKind::RecoveryRefused,
                cluster: Some(cluster.clone()),
                server: None,
                text: format!("{reason}: {refusal}"),
            };
            let event = Told { reason: reason.to_owned(), request: unique(), note, under_way: false };
            self.0.insert(cluster.clone(), event);
            tracing::warn!(%cluster, reason, %refusal, "automatic recovery refused");
        }
        let event = self.0.get_mut(cluster)?;
        let is_new = !std::mem::replace(&mut event.under_way, true);
        is_new.then(|| (event.request.clone(), event.note.clone()))
    }

    /// Marks the event for a retry after its commit failed or had an unknown outcome.
    fn failed(&mut self, cluster: &ClusterId, request: &str) {
        if let Some(event) = self.0.get_mut(cluster).filter(|event| event.request == request) {
            event.under_way = false;
        }
    }

    /// Forgets a cluster's last refusal once the failure is over or a recovery has started, so that the next
    /// refusal is reported.
    pub(super) fn forget(&mut self, cluster: &ClusterId) {
        if is_injected(Mutant::RefusalToldOnce) {
            return;
        }
        self.0.remove(cluster);
    }
}

impl Leader {
    /// Records a refusal in the log, unless it is already recorded.
    pub(super) fn tell_refusal(&mut self, cluster: &ClusterId, refusal: &Refusal) {
        let host = &self.tools.ports.host;
        let Some((request, note)) = self.refusals.news(cluster, refusal, || host.unique()) else { return };
        let (group, term) = (self.tools.group.clone(), self.leadership.term);
        let (inbox, cluster) = (self.inbox.clone(), cluster.clone());
        self.work.spawn(self.tools.task(async move {
            let event: Result<Committed, _> = group.propose(term, note, SELF, Some(request.clone())).await;
            if let Err(error) = event {
                tracing::info!(%cluster, %error, "could not record the refused recovery in the log; will retry");
                let _ = inbox.send(Message::RefusalUntold { cluster, request }).await;
            }
        }));
    }

    pub(super) fn refusal_untold(&mut self, cluster: &ClusterId, request: &str) {
        self.refusals.failed(cluster, request);
    }
}
