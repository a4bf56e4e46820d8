//! Released methods that the proxy no longer uses, because it asks a server nothing before the primary changes.

use std::sync::Arc;

use super::{
    Reason,
    catalog::Catalog,
    effects::Effects,
    journal::Journal,
    response::Summary,
    snapshot::{Dialect, Request, Snapshot},
    state::{Checks, SessionState},
    statements::{Statement, Statements},
};

impl SessionState {
    pub fn on_response(&mut self, summary: &Summary, _expected_changes: u32) {
        self.on_status(summary);
    }

    pub fn on_statement(&mut self, effects: &Effects, summary: &Summary, _switches_schema: bool) {
        self.on_request(effects, summary);
    }

    pub fn needs_snapshot_after_reset(&self) -> bool {
        false
    }

    pub fn wants_snapshot_when_idle(&self) -> bool {
        false
    }

    pub fn is_outdated(&self) -> bool {
        self.obstacle().is_none() && self.snapshot().is_none()
    }

    pub fn verdict(&self, checks: Checks) -> Result<Snapshot, Reason> {
        self.check_own_state(checks)?;
        self.snapshot().map(|snapshot| Snapshot::clone(snapshot)).ok_or(Reason::UnknownState)
    }

    pub fn on_leaving(&mut self, checks: Checks) {
        let (catalog, mut dialect) = (Catalog::default(), Dialect::default());
        dialect.is_mariadb = self.snapshot().is_some_and(|snapshot| snapshot.is_of_mariadb());
        match self.check_stored_code(checks, &catalog, dialect) {
            Ok(lost) => self.on_moved(&[], dialect, lost, Arc::new(catalog)),
            Err(reason) => self.obstruct(reason),
        }
    }
}

impl Statement {
    pub fn may_switch_schema(&self, _current: Option<&Arc<Snapshot>>) -> bool {
        true
    }
}

impl Statements {
    pub fn insert(
        &mut self,
        id: u32,
        prepared: (u32, u16),
        text: Option<Vec<u8>>,
        effects: Arc<Effects>,
        _prepared_under: Option<Arc<Snapshot>>,
    ) {
        self.add(id, prepared, text, effects, 0);
    }

    pub fn needs_context(&self) -> bool {
        false
    }

    pub fn set_context(&mut self, _snapshot: &Arc<Snapshot>) {}

    pub fn restore(&self, requests: &mut Vec<Request>) -> Result<Vec<u32>, Reason> {
        let (restoring, ids) = self.restore_within(&Journal::default())?;
        requests.extend(restoring);
        Ok(ids)
    }
}
