//! Selects events by the kind and the outcome of the change that they belong to.

use crate::{
    analysis::Code,
    replicated::{
        AuditEntry, Ending, EventKind, Operation, OperationStatus, RecoveryKind, State, audit::EventSubject,
    },
};
use quorate_model::sinks::{ChangeKind, ChangeOutcome, EventId, Hook};

impl From<RecoveryKind> for ChangeKind {
    fn from(kind: RecoveryKind) -> Self {
        match kind {
            RecoveryKind::Failover => Self::Failover,
            RecoveryKind::Forced => Self::Forced,
            RecoveryKind::Switchover => Self::Switchover,
        }
    }
}

impl State {
    /// Returns the operation that an event belongs to.
    pub fn operation_of(&self, entry: &AuditEntry) -> Option<&Operation> {
        let EventSubject::Operation(id) = entry.subject.clone()? else { return None };
        self.operations.get(&id)
    }

    fn change_kind(&self, entry: &AuditEntry) -> Option<ChangeKind> {
        if entry.kind == EventKind::FailureDetected {
            return Some(ChangeKind::Detection);
        }
        match self.operation_of(entry) {
            Some(operation) => {
                let is_repair =
                    operation.agreed.iter().any(|agreed| agreed.code == Code::DeadIntermediateSource);
                is_repair.then_some(ChangeKind::IntermediateSource)
            }
            None => Some(self.recoveries.get(&entry.recovery?)?.kind.into()),
        }
    }

    /// Returns the outcome that an event reports. Events in the middle of a change have none.
    pub fn change_outcome(&self, entry: &AuditEntry) -> Option<ChangeOutcome> {
        let has_succeeded = match entry.kind {
            EventKind::Published => true,
            EventKind::RecoveryEnded => {
                self.recoveries.get(&entry.recovery?)?.ending == Some(Ending::Succeeded)
            }
            EventKind::OperationEnded => self.operation_of(entry)?.status == OperationStatus::Done,
            _ => return None,
        };
        Some(if has_succeeded { ChangeOutcome::Succeeded } else { ChangeOutcome::Failed })
    }

    pub(super) fn matches_change(
        &self,
        entry: &AuditEntry,
        kinds: &[ChangeKind],
        outcome: Option<ChangeOutcome>,
    ) -> bool {
        (kinds.is_empty() || self.change_kind(entry).is_some_and(|kind| kinds.contains(&kind)))
            && (outcome.is_none() || self.change_outcome(entry) == outcome)
    }

    /// Returns whether a hook of a list runs for an event that its sink receives.
    pub fn runs_hook(&self, hook: &Hook, entry: &AuditEntry) -> bool {
        (hook.events.is_empty() || hook.events.contains(&entry.kind.name()))
            && self.matches_change(entry, &hook.kinds, hook.outcome)
    }

    /// Returns an event, unless it has been trimmed from the audit log.
    pub fn event(&self, id: EventId) -> Option<&AuditEntry> {
        self.audit.get(self.audit.binary_search_by_key(&id, AuditEntry::id).ok()?)
    }
}
