//! Looking beforehand at what steps will need on a server: grants, the replication account, TLS. Beside the sessions of the steps,
//! and without a permit: it changes nothing.

mod inherited;

use std::{fmt, sync::Arc, time::Duration};

use self::inherited::InheritedGtids;
use super::{Executor, ExecutorOptions, NOT_POISONED};
use crate::{
    model::{
        access::Access,
        address::Address,
        replication_tls::{ReplicationTls, TlsOptions},
        server::ServerId,
    },
    session::{
        Account, SessionError,
        access::{self, Accesses},
    },
};

/// What policy says of the channels of a server's cluster, if anything.
pub type ByPolicy = Arc<dyn Fn(&ServerId) -> Option<ReplicationTls> + Send + Sync>;

/// How the channels of replicas are encrypted, and what is known of the servers.
#[derive(Clone, Default)]
pub struct Channels {
    /// What was found out about each server.
    pub known: Accesses,
    /// What this node's file says: for all clusters that policy does not name.
    pub wish: ReplicationTls,
    /// Options that this node's file names; paths are the servers' own.
    pub options: TlsOptions,
    /// Why a server could not be made a primary, by what is known of it.
    pub hinder: Option<fn(&Access) -> Option<String>>,
    /// What policy says of a server's cluster.
    pub by_policy: Option<ByPolicy>,
    /// GTIDs that restored MariaDB servers hold and do not name.
    pub inherited: InheritedGtids,
}

impl fmt::Debug for Channels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Channels({:?}, {:?})", self.wish, self.options)
    }
}

impl Channels {
    /// Why the server at that address could not be made a primary, as far as is known.
    pub(super) fn hinders(&self, address: &Address) -> Option<String> {
        self.hinder.zip(self.known.of(address)).and_then(|(hinder, access)| hinder(&access))
    }

    /// What is wished for that server's channel.
    pub fn wish_for(&self, server: &ServerId) -> ReplicationTls {
        self.by_policy.as_ref().and_then(|of| of(server)).unwrap_or(self.wish)
    }
}

impl ExecutorOptions {
    /// The account that replicas are given, for a login from this node: it travels as this node's own logins do.
    pub(super) fn as_replicas(&self) -> Account {
        Account { tls: self.account.tls.clone(), ..self.replication.clone() }
    }
}

impl Executor {
    /// Returns the inherited GTIDs that this executor adds to its readings.
    pub(crate) fn inherited(&self) -> InheritedGtids {
        self.options().channels.inherited.clone()
    }

    /// Looks at the server at that address and remembers what is found. `now`: a person asks, so the replication account is tried
    /// also where it was refused a moment ago.
    pub async fn inspect(
        &self,
        address: &Address,
        now: bool,
        within: Duration,
    ) -> Result<Arc<Access>, SessionError> {
        let options = self.options();
        let known = &options.channels.known;
        let replication = options.as_replicas();
        let tried = now || known.may_try(address);
        let replication = Some(&replication).filter(|_| tried);
        let found = access::look(address, &options.account, replication, options.node, within).await?;
        let found = known.note(address, found, tried);
        if let Some(grants) = &found.grants {
            let slots = self.slots.lock().expect(NOT_POISONED);
            slots.values().filter(|slot| slot.address() == address).for_each(|slot| slot.renew(grants));
        }
        Ok(found)
    }
}
