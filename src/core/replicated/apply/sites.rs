//! Where servers say that they stand. It is on record because a dead primary cannot be asked.

use std::collections::{BTreeMap, BTreeSet};

use super::{Context, Done};
use crate::{
    core::{
        refusal::Refusal,
        replicated::{audit::EventKind, state::State},
    },
    model::{server::ServerId, site::Site},
};

impl State {
    pub(super) fn record_sites(
        &mut self,
        context: &mut Context<'_>,
        sites: &BTreeMap<ServerId, Site>,
    ) -> Result<Done, Refusal> {
        if self.policy.datacenter_query.is_none() {
            return Err(Refusal::Invalid("policy has no `datacenter_query` any more".into()));
        }
        let members = self.clusters.values().flat_map(|cluster| cluster.members.values());
        let known: BTreeSet<String> = members.map(|member| member.address.to_string()).collect();
        self.sites.retain(|address, _| known.contains(address));
        for (server, site) in sites {
            let Some(cluster) = self.cluster_of(server) else { continue };
            let (id, address) = (cluster.id.clone(), cluster.members[server].address.to_string());
            // The first answers of a whole fleet would push all else out of the audit trail.
            if let Some(before) =
                self.sites.insert(address.clone(), site.clone()).filter(|before| before != site)
            {
                let text = format!("{address} says that it stands in {site}, and said {before}");
                self.audit(context, EventKind::Policy, Some(&id), Some(address), None, text);
            }
        }
        Ok(Done::default())
    }
}
