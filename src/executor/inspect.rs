//! Checks in advance what steps will need on a server: grants, the replication account and TLS. This uses
//! separate sessions and needs no permit, because it changes nothing.

mod inherited;

use std::{fmt, sync::Arc, time::Duration};

use self::inherited::InheritedGtids;
use super::{Executor, NOT_POISONED};
use quorate_model::{
    access::Access,
    address::Address,
    facts::ServerFacts,
    replication_tls::{ReplicationTls, TlsOptions},
    server::ServerId,
};
use quorate_session::{
    SessionError,
    access::{self, AccessCache},
};

/// Returns the `replication_tls` policy of a server's cluster, if one is set.
pub type TlsPolicyLookup = Arc<dyn Fn(&ServerId) -> Option<ReplicationTls> + Send + Sync>;

pub type TlsOffLookup = Arc<dyn Fn(&Address) -> bool + Send + Sync>;

/// The TLS configuration of replication channels, and what is known about access to each server.
#[derive(Clone, Default)]
pub struct ChannelConfig {
    /// The results of inspecting each server.
    pub known: AccessCache,
    /// The default TLS mode, from this node's configuration file. It applies to clusters whose policy sets
    /// none.
    pub tls: ReplicationTls,
    /// The TLS options from this node's configuration file. Paths refer to files on the servers.
    pub options: TlsOptions,
    /// A function that returns the obstacle to promoting a server, if any, given its inspection result.
    pub hinder: Option<fn(&Access) -> Option<String>>,
    /// The per-cluster override of the TLS mode.
    pub by_policy: Option<TlsPolicyLookup>,
    /// Whether that override is `off` for the member at an address, so that it can follow any source.
    pub is_tls_off: Option<TlsOffLookup>,
    /// GTIDs that restored MariaDB servers have executed but do not report.
    pub inherited: InheritedGtids,
}

impl fmt::Debug for ChannelConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Channels({:?}, {:?})", self.tls, self.options)
    }
}

impl ChannelConfig {
    /// Returns a known reason why the server at `address` cannot be promoted.
    pub(super) fn promotion_obstacle(&self, address: &Address) -> Option<String> {
        self.hinder.zip(self.known.get(address)).and_then(|(find_obstacle, access)| find_obstacle(&access))
    }

    /// Adds to a reading what only the readings of other servers show.
    pub(super) fn complete(&self, address: &Address, facts: &mut ServerFacts) {
        self.inherited.add_to(address, facts);
        self.known.mark_encrypted(facts);
        if self.is_tls_off.as_ref().is_some_and(|is_off| is_off(address)) {
            facts.channels.iter_mut().for_each(|channel| channel.needs_tls = false);
        }
    }

    pub(super) fn tls_policy(&self, server: &ServerId) -> Option<ReplicationTls> {
        self.by_policy.as_ref().and_then(|lookup| lookup(server))
    }
}

impl Executor {
    /// Returns the inherited GTIDs that this executor adds to its readings.
    pub fn inherited(&self) -> InheritedGtids {
        self.options().channels.inherited.clone()
    }

    /// Adds the inherited GTIDs and the need for TLS to a reading of the server at `address`.
    pub fn complete(&self, address: &Address, facts: &mut ServerFacts) {
        self.options().channels.complete(address, facts);
    }

    pub fn last_inspection(&self, address: &Address) -> Option<Arc<Access>> {
        self.options().channels.known.get(address)
    }

    /// Inspects the server at `address` and caches the result. With `force`, used when an operator asks, the
    /// replication account is tested even if it was rejected a moment ago.
    pub async fn inspect(
        &self,
        address: &Address,
        force: bool,
        within: Duration,
    ) -> Result<Arc<Access>, SessionError> {
        let options = self.options();
        let known = &options.channels.known;
        let credentials = options.keyring.for_server(address)?;
        let replication = credentials.replication_test_account();
        let tried = force || known.may_try(address);
        let replication = tried.then_some(&replication);
        let mut found =
            access::check_access(address, &credentials.account, replication, options.node, within).await?;
        found.privileged.remove_own(&credentials.account.user, &credentials.replication.user);
        found.has_marker = options.checkpoints.has_marker(address);
        let found = known.record(address, found, tried);
        if let Some(grants) = &found.grants {
            let sessions = self.sessions.lock().expect(NOT_POISONED);
            sessions
                .at(address)
                .for_each(|cache| cache.reconnect_if_outdated(&credentials.account.user, grants));
        }
        Ok(found)
    }
}
