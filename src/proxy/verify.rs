//! Keeps a client from seeing a commit succeed that no replica has acknowledged.
//!
//! The proxy keeps a session of its own on each primary (`monitor`). A connection holds back what the server has
//! sent (`checkpoint`) until a later reading of the semi-sync counters clears it (`ledger`). One reading serves all
//! connections that wait (`gate`). That needs neither a node nor the meaning of the bytes.

mod account;
mod checkpoint;
mod copies;
mod gate;
mod ledger;
mod monitor;
mod trials;

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError, atomic::AtomicU64},
    time::{Duration, Instant},
};

use tokio::sync::watch;

pub use self::{
    account::{Account, NO_ACCOUNT},
    checkpoint::Checkpoint,
    gate::Gate,
    trials::supervise,
};
use self::{gate::Role, monitor::Failure};
use crate::facts::{ClusterSnapshot, ClusterView};
use quorate_model::address::Address;

/// What the verification of all clusters shares.
#[derive(Debug)]
pub struct Verifier {
    pub account: Option<Account>,
    /// How long an answer waits for its proof.
    hold: Duration,
    /// Changes when an exemption awaits the leader's confirmation.
    pub confirmations: watch::Sender<()>,
    pub readings: AtomicU64,
}

impl Verifier {
    pub fn new(account: Option<Account>, hold: Duration) -> Self {
        Self { account, hold, confirmations: watch::Sender::default(), readings: AtomicU64::new(0) }
    }
}

/// The gates of one cluster's servers, which all of its verifying listeners share.
#[derive(Debug)]
pub struct Gates {
    verifier: Arc<Verifier>,
    questions: watch::Sender<copies::Question>,
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    gates: BTreeMap<Address, Arc<Gate>>,
    /// The members in service, each with the reason why it has denied the account.
    members: BTreeMap<Address, Option<Failure>>,
    /// The servers may insist on a PROXY protocol header.
    uses_proxy_protocol: bool,
}

impl Gates {
    pub fn new(verifier: Arc<Verifier>) -> Self {
        Self { verifier, questions: watch::Sender::default(), inner: Mutex::default() }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn of(&self, server: &Address) -> Arc<Gate> {
        let create = || Arc::new(Gate::new(server.clone(), self.verifier.clone(), self.questions.clone()));
        self.lock().gates.entry(server.clone()).or_insert_with(create).clone()
    }

    pub fn all(&self) -> Vec<Arc<Gate>> {
        self.lock().gates.values().cloned().collect()
    }

    pub fn use_proxy_protocol(&self, is_used: bool) {
        self.lock().uses_proxy_protocol = is_used;
    }

    fn proxy_header(&self) -> &'static str {
        if self.lock().uses_proxy_protocol { "PROXY UNKNOWN\r\n" } else { "" }
    }

    /// Gives each server its role. This must precede the change of the routes.
    pub fn follow(&self, view: &ClusterView) {
        let _new: Vec<_> =
            view.primary.iter().chain(view.candidate()).map(|server| self.of(server)).collect();
        for gate in self.all() {
            let role = match &view.primary {
                Some(primary) if *primary == gate.address => Role::Primary(view.duty),
                // While no single primary is known, the connections to the last one stay open.
                None if matches!(gate.role(), Role::Primary(_)) => Role::Primary(view.duty),
                _ if view.candidate() == Some(&gate.address) => Role::Candidate,
                _ => Role::Replica,
            };
            gate.set_role(role, self.proxy_header());
        }
        let mut inner = self.lock();
        inner.gates.retain(|_, gate| gate.role() != Role::Replica || Arc::strong_count(gate) > 1);
        let replicas =
            view.replicas.iter().filter(|replica| replica.in_service).map(|replica| &replica.address);
        let mut before = std::mem::take(&mut inner.members);
        inner.members =
            replicas.chain(&view.primary).map(|it| (it.clone(), before.remove(it).flatten())).collect();
    }

    pub fn needs_confirmation(&self) -> bool {
        self.all().iter().any(|gate| gate.needs_confirmation())
    }

    /// Applies what the leader has answered to a request that was sent at `asked`.
    pub fn confirm(&self, snapshot: &ClusterSnapshot, asked: Instant) {
        if let Some(primary) = snapshot.primary.as_ref().filter(|_| snapshot.duty.is_exemption()) {
            self.of(primary).on_confirmation(asked);
        }
    }

    fn members(&self) -> Vec<Address> {
        self.lock().members.keys().cloned().collect()
    }

    fn set_denial(&self, server: &Address, denial: Option<Failure>) {
        let mut inner = self.lock();
        let Some(known) = inner.members.get_mut(server) else { return };
        if let Some(denial) = denial.as_ref().filter(|_| known.is_none()) {
            tracing::warn!(%server, "the proxy's account does not work on this server: {denial}");
        }
        *known = denial;
    }

    /// Returns the servers on which commits could not be verified, with the reasons. `None` stands for all servers.
    pub fn faults(&self) -> Vec<(Option<Address>, String)> {
        if self.verifier.account.is_none() {
            return vec![(None, "it has no database account".to_owned())];
        }
        let inner = self.lock();
        let denials = inner.members.iter().filter_map(|(server, denial)| Some((server, denial.as_ref()?)));
        denials.map(|(server, denial)| (Some(server.clone()), denial.to_string())).collect()
    }
}
