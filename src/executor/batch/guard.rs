//! The guard at the start of a batch, which keeps its changes from running on another server or too late.

use std::time::Duration;

use super::{BatchError, GUARD_ERROR, StepRun, describe_error};
use quorate_core::{
    mutant::{Mutant, is_injected},
    step::StepEnd,
};
use quorate_model::{facts::ServerFacts, server::Flavor};
use quorate_session::{SessionError, identity_condition};

/// Unknown system variable. In the identity guard it means that the server is MariaDB where MySQL was
/// expected, or the reverse.
const UNKNOWN_VARIABLE: u16 = 1193;

impl StepRun<'_> {
    /// Returns the statements that start every guarded batch.
    ///
    /// On MariaDB the first sets a server-side timeout (MySQL has only `lock_wait_timeout`). The identity
    /// guard then raises an error on any other server, so that the rest of the batch does not run. As the
    /// check and the change share a round trip, nothing can come between them. The server's start time need
    /// not be compared, because a restart ends the session.
    ///
    /// A session without the session lock is invisible to other nodes, so the guard of its changes also requires that the
    /// predecessor still holds that lock.
    pub(super) fn preamble(&self, has_changes: bool) -> Vec<String> {
        let mut preamble = Vec::new();
        if self.flavor() == Flavor::MariaDb {
            // A statement ends on the server one second after this node has stopped waiting for it.
            let timeout_s = (self.time_left() + Duration::from_secs(1)).as_secs_f64();
            preamble.push(format!("SET SESSION max_statement_time={timeout_s:.3}"));
        }
        let mut condition = match is_injected(Mutant::IdentityNotChecked) {
            true => "TRUE".to_owned(),
            false => identity_condition(&self.target.identity),
        };
        if let Some(holder) = self.predecessor().filter(|_| has_changes) {
            let is_held = self.options.session_locks().held_by_condition(self.options.node, holder);
            condition = format!("{condition} AND {is_held}");
        }
        preamble.push(format!("SELECT ~0 + IF({condition},0,1) AS quorate_identity"));
        preamble
    }

    /// Returns this node's earlier session, if that holds the session lock in place of the step's.
    pub(crate) fn predecessor(&self) -> Option<u64> {
        self.lease.inner.current.as_ref()?.predecessor
    }

    pub(super) async fn on_guard_failed(&mut self, error: SessionError) -> StepEnd {
        if !matches!(error.code(), Some(GUARD_ERROR | UNKNOWN_VARIABLE)) {
            return self.refuse(describe_error(&error));
        }
        if self.predecessor().is_some() {
            return self.refuse("an earlier session of this node ended at the same moment; try again");
        }
        let found = match self.read().await {
            Ok(facts) => facts.identity.to_string(),
            Err(_) => "unknown".to_owned(),
        };
        self.refuse(format!(
            "the server at {} has the identity {found}, but {} was expected",
            self.target.address, self.target.identity
        ))
    }

    /// Like [`Self::change`], for statements that are harmless however late they arrive. If they fail because the
    /// predecessor has ended, the session takes its lock and sends them again.
    pub(crate) async fn change_even_if_late(
        &mut self,
        statements: &[String],
    ) -> Result<ServerFacts, BatchError> {
        let result = self.change(statements).await;
        let is_guard_failure = matches!(result, Err(BatchError::StepEnded(_)));
        let without_lock = self.lease.inner.current.as_mut().filter(|opened| !opened.holds_lock());
        let Some(opened) = without_lock.filter(|_| is_guard_failure) else { return result };
        match opened.ping(&self.options).await {
            Ok(()) if opened.holds_lock() => self.change(statements).await,
            Ok(()) => result,
            Err(_) => {
                self.close_session();
                result
            }
        }
    }
}
