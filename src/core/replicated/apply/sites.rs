//! Records the datacenter and region that each server reports. They are stored because a dead primary cannot
//! be queried.

use std::collections::{BTreeMap, BTreeSet};

use super::{Applied, Context};
use crate::{
    refusal::Refusal,
    replicated::{audit::EventKind, state::State},
};
use quorate_model::{server::ServerId, site::Site};

impl State {
    pub(super) fn record_sites(
        &mut self,
        context: &mut Context<'_>,
        sites: &BTreeMap<ServerId, Site>,
    ) -> Result<Applied, Refusal> {
        if self.policy.datacenter_query.is_none() {
            return Err(Refusal::Invalid("the policy no longer has a `datacenter_query`".into()));
        }
        if self.indexes.take_stale_sites() {
            let members = self.clusters.values().flat_map(|cluster| cluster.members.values());
            let known: BTreeSet<String> = members.map(|member| member.address.to_string()).collect();
            self.sites.retain(|address, _| known.contains(address));
        }
        for (server, site) in sites {
            let Some(cluster) = self.cluster_of(server) else { continue };
            let (id, address) = (cluster.id.clone(), cluster.members[server].address.to_string());
            self.indexes.touch(&id);
            // Only changes are recorded as events. The first results of a whole fleet would flush the audit
            // log.
            if let Some(before) =
                self.sites.insert(address.clone(), site.clone()).filter(|before| before != site)
            {
                let text = format!("{address} now reports its location as {site} (was {before})");
                self.audit(context, EventKind::Policy, Some(&id), Some(address), None, text);
            }
        }
        Ok(Applied::default())
    }

    /// Replaces the datacenter that each member got at its discovery with the one that the policy gives it now.
    pub(super) fn relocate_members(&mut self) {
        let mut clusters = std::mem::take(&mut self.clusters);
        for member in clusters.values_mut().flat_map(|cluster| cluster.members.values_mut()) {
            member.datacenter = self.datacenter_of(&member.address);
        }
        self.clusters = clusters;
    }
}
