//! This node's cache of the GTIDs that restored MariaDB servers have inherited (see [`history`]). It is
//! applied to every reading of a server, so that probes, plans and steps compare the same sets.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use quorate_core::structure::Target;
use quorate_model::{
    address::Address,
    facts::ServerFacts,
    gtid::{GtidSet, history},
    server::ServerId,
};

/// Inherited GTIDs by server address. Clones share their content.
#[derive(Clone, Default)]
pub struct InheritedGtids(Arc<Mutex<BTreeMap<Address, (Target, GtidSet)>>>);

impl InheritedGtids {
    /// Replaces what is remembered of a server.
    pub fn set(&self, target: &Target, inherited: GtidSet) {
        self.lock().insert(target.address.clone(), (target.clone(), inherited));
    }

    /// Forgets a server that is no longer a member.
    pub fn forget(&self, server: &ServerId) {
        self.lock().retain(|_, (target, _)| target.server != *server);
    }

    /// Completes the executed set in `facts`, which were read at `address`.
    pub fn add_to(&self, address: &Address, facts: &mut ServerFacts) {
        if let Some((target, inherited)) = self.lock().get(address)
            && target.identity.matches_ignoring_uid(&facts.identity)
        {
            history::add_inherited(&mut facts.executed, &facts.identity, inherited);
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Address, (Target, GtidSet)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
