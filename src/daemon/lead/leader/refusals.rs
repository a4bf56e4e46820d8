//! Records an event when an automatic recovery is refused. There is one event per reason, retried until it is
//! committed.

use std::{collections::BTreeMap, fmt};

use super::{Leader, Message};
use crate::base::group::SYSTEM_USER;
use quorate_core::{
    mutant::{Mutant, is_injected},
    refusal::Refusal,
    replicated::{Change, EventKind, audit::EventSubject},
};
use quorate_model::server::ClusterId;
use quorate_raft::Committed;

/// The last refusal of each cluster.
#[derive(Debug, Default)]
pub(super) struct Refusals(BTreeMap<ClusterId, RefusalEvent>);

#[derive(Debug)]
struct RefusalEvent {
    reason: String,
    /// The request id, shared by all attempts so that a retry after an unknown outcome is not logged twice.
    request: String,
    note: Change,
    /// Whether the event is committed or being committed.
    is_submitted: bool,
}

impl Refusals {
    /// Returns the request id and the event to commit, unless this refusal has already been submitted.
    fn event_to_commit(
        &mut self,
        cluster: &ClusterId,
        (reason, refusal): (&str, &dyn fmt::Display),
        unique: impl FnOnce() -> String,
    ) -> Option<(String, Change)> {
        if self.0.get(cluster).is_none_or(|event| event.reason != reason) {
            let note = Change::Note {
                kind: EventKind::RecoveryRefused,
                cluster: Some(cluster.clone()),
                server: None,
                text: format!("{reason}: {refusal}"),
            };
            let note =
                note.about(EventSubject::Refusal { reason: reason.to_owned(), why: refusal.to_string() });
            let event =
                RefusalEvent { reason: reason.to_owned(), request: unique(), note, is_submitted: false };
            self.0.insert(cluster.clone(), event);
            tracing::warn!(%cluster, reason, %refusal, "automatic recovery refused");
        }
        let event = self.0.get_mut(cluster)?;
        let is_new = !std::mem::replace(&mut event.is_submitted, true);
        is_new.then(|| (event.request.clone(), event.note.clone()))
    }

    pub(super) fn has_refusal(&self, cluster: &ClusterId) -> bool {
        self.0.contains_key(cluster)
    }

    /// Marks the event for a retry after its commit failed or had an unknown outcome.
    fn failed(&mut self, cluster: &ClusterId, request: &str) {
        if let Some(event) = self.0.get_mut(cluster).filter(|event| event.request == request) {
            event.is_submitted = false;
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
    pub(super) fn report_refusal(&mut self, cluster: &ClusterId, refusal: &Refusal) {
        self.report_delay(cluster, refusal.reason(), refusal);
    }

    /// Records in the log why a failover has not started, unless this reason is already recorded.
    pub(super) fn report_delay(&mut self, cluster: &ClusterId, reason: &str, why: &dyn fmt::Display) {
        let host = &self.context.ports.host;
        let Some((request, note)) = self.refusals.event_to_commit(cluster, (reason, why), || host.unique())
        else {
            return;
        };
        let (group, term) = (self.context.group.clone(), self.leadership.term);
        let (inbox, cluster) = (self.inbox.clone(), cluster.clone());
        self.work.spawn(self.context.task(async move {
            let event: Result<Committed, _> = group.propose(term, note, SYSTEM_USER, Some(request.clone())).await;
            if let Err(error) = event {
                tracing::info!(%cluster, %error, "could not record the refused recovery in the log; will retry");
                let _ = inbox.send(Message::RefusalNotCommitted { cluster, request }).await;
            }
        }));
    }

    pub(super) fn on_refusal_not_committed(&mut self, cluster: &ClusterId, request: &str) {
        self.refusals.failed(cluster, request);
    }
}
