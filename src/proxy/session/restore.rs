//! Recreates a session on one server, and verifies it.

use std::{io, sync::Arc, time::Instant};

use super::{Registration, Server, Session, link::Link, login, queries::exchange};
use crate::protocol::{
    Reason, catalog::Catalog, effects::Results, relay::Plan, snapshot::Request, state::Checks,
};
use quorate_model::address::Address;

/// What is known about a session that has left its server.
pub struct Findings {
    pub plan: Plan,
    pub checks: Checks,
    /// The old primary's catalog, if it could be read.
    pub catalog: Option<Arc<Catalog>>,
}

/// Why a session cannot continue on a server.
pub struct Failure {
    pub reason: Reason,
    /// What the operator should know beyond the reason.
    pub text: Option<String>,
    /// Another attempt on the same primary would fail too.
    pub is_final: bool,
}

impl Failure {
    pub fn lasting(reason: Reason, text: impl ToString) -> Self {
        Self { reason, text: Some(text.to_string()), is_final: true }
    }

    /// Names the grant with which the session might have moved.
    pub(crate) fn with_advice(self, checks: Checks) -> Self {
        let advice = "stored code may have left user variables in it; to let the proxy check that, grant its account \
                      SELECT on performance_schema.user_variables_by_thread";
        let was_denied = checks.named_locks.is_some() && checks.user_variables.is_none();
        if was_denied && self.reason == Reason::StoredPrograms {
            Self::lasting(self.reason, advice)
        } else {
            self
        }
    }
}

impl From<Reason> for Failure {
    fn from(reason: Reason) -> Self {
        Self { reason, text: None, is_final: true }
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        use io::ErrorKind::{InvalidData, PermissionDenied, Unsupported};
        let reason = if error.kind() == Unsupported { Reason::Protocol } else { Reason::LoginFailed };
        Self {
            is_final: matches!(error.kind(), PermissionDenied | InvalidData | Unsupported),
            ..Self::lasting(reason, error)
        }
    }
}

impl Session {
    /// Recreates the session on a server, and returns once that server is the primary.
    pub(super) async fn continue_on(
        &mut self,
        address: &Address,
        findings: &Findings,
    ) -> Result<Server, Failure> {
        let (Findings { plan, checks, catalog }, dialect) = (findings, self.relay.login.dialect);
        let catalog = match catalog {
            Some(catalog) => catalog.clone(),
            None => self.catalog_of(address).await.unwrap_or_else(|| Arc::new(Catalog::unknown(dialect))),
        };
        let lost = self.relay.state.check_stored_code(*checks, &catalog, dialect);
        let lost = lost.map_err(|reason| Failure::from(reason).with_advice(*checks))?;
        let requests = [&plan.requests[..], &[self.relay.state.restore_status(lost)]].concat();

        let (sessions, settings) = (self.sessions.clone(), self.sessions.settings());
        let permit = sessions.pacing.logins.acquire().await;
        let logging_in =
            async { login::repeat(self.dial(address), &self.relay.login, address, &settings).await };
        let (mut link, greeting) = self.first_login().admit(logging_in).await?;
        let restored = match settings.check_version(greeting.dialect) {
            Ok(()) => self.restore(&mut link, &requests, plan, lost).await,
            Err(text) => Err(Failure::lasting(Reason::UnknownState, text)),
        };
        drop(permit);
        if let Err(failure) = restored {
            link.quit(false);
            return Err(failure);
        }
        let registration = self.register_when_primary(address).await;
        let mut server = Server { link, registration, checkpoint: self.listener.checkpoint(address) };
        // This also shows that the connection has outlived the promotion.
        self.restore_diagnostics(&mut server).await?;
        self.id.attach(address, greeting.connection_id);
        (self.relay.login.dialect, self.logged_in_at) = (greeting.dialect, Instant::now());
        self.relay.state.on_moved(&requests, greeting.dialect, lost, catalog);
        self.relay.statements.on_moved();
        Ok(server)
    }

    async fn register_when_primary(&self, address: &Address) -> Registration {
        let mut route = self.listener.route();
        loop {
            drop(route.wait_for(|route| route.routes_to(address)).await);
            self.listener.admit(address).await;
            if let Some((guard, abort)) = self.listener.register(address.clone()) {
                return Registration::new(address.clone(), guard, abort);
            }
        }
    }

    /// Runs the requests, and verifies that the server then reports the same settings as the old one did.
    async fn restore(
        &mut self,
        link: &mut Link,
        requests: &[Request],
        plan: &Plan,
        lost: Results,
    ) -> Result<(), Failure> {
        let failed = |text: &str| Failure::lasting(Reason::RestoreFailed, text);
        let question = self.relay.state.question(self.relay.login.dialect);
        let replies =
            exchange(link, self.relay.login.format, &[requests, &[question.request()]].concat()).await?;
        if let Some(error) = replies.iter().find_map(|reply| reply.summary.error.as_ref()) {
            return Err(failed(error));
        }
        let answer = replies.last().and_then(|reply| reply.answer(&question));
        let (restored, _) = answer.ok_or_else(|| failed("the settings cannot be read back"))?;
        let verified = self.relay.state.verify(&restored, lost, plan.relies_on_defaults);
        verified.map_err(|mismatch| failed(&mismatch.to_string()))?;
        let mut prepared = replies.iter().filter_map(|reply| reply.summary.prepared);
        let is_same =
            |id: &u32| prepared.next().is_some_and(|new| self.relay.statements.on_restored(*id, new));
        match plan.statements.iter().all(is_same) {
            true => Ok(()),
            false => Err(failed("a prepared statement has other parameters than before")),
        }
    }
}
