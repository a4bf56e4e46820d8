//! Applies the commands that keep the records of `replicated::returns`.

use std::collections::BTreeMap;

use super::{Applied, Context, members::unknown};
use crate::{
    refusal::{EPOCH, Refusal},
    replicated::{
        EventKind, State,
        returns::{RaisedLimit, ReplicaRecord, ReturnedPrimary},
    },
};
use quorate_model::server::{ClusterId, ServerId};

impl State {
    pub(super) fn record_replicas(
        &mut self,
        cluster: &ClusterId,
        replicas: &BTreeMap<ServerId, ReplicaRecord>,
    ) -> Result<Applied, Refusal> {
        let (mut replicas, members) = (replicas.clone(), &self.cluster_mut(cluster)?.members);
        replicas.retain(|server, _| members.contains_key(server));
        self.indexes.extension_mut().replicas.extend(replicas);
        Ok(Applied::default())
    }

    pub(super) fn record_raised_limit(
        &mut self,
        context: &mut Context<'_>,
        cluster: &ClusterId,
        server: &ServerId,
        raised: Option<RaisedLimit>,
    ) -> Result<Applied, Refusal> {
        let member = self.cluster_mut(cluster)?.members.get(server);
        let address = member.ok_or_else(|| unknown("server", &server.0))?.address.to_string();
        let limits = &mut self.indexes.extension_mut().raised_limits;
        let text = match raised {
            Some(raised) => {
                limits.insert(server.clone(), raised);
                format!(
                    "{address} has no room for a semi-sync replica, so its max_connections is raised from {} until \
                     commits continue",
                    raised.original
                )
            }
            None if limits.remove(server).is_some() => {
                format!("max_connections of {address} is no longer raised")
            }
            None => return Ok(Applied::default()),
        };
        self.audit(context, EventKind::Durability, Some(cluster), Some(address), None, text);
        Ok(Applied::default())
    }

    pub(super) fn record_returned_primary(
        &mut self,
        id: &ClusterId,
        returned: &ReturnedPrimary,
    ) -> Result<Applied, Refusal> {
        let now = self.cluster_mut(id)?.epoch;
        if returned.epoch != now {
            return Err(Refusal::Outdated { what: EPOCH.into(), then: returned.epoch, now });
        }
        self.indexes.extension_mut().returned.insert(id.clone(), returned.clone());
        Ok(Applied::default())
    }
}
