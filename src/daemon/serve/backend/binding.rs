//! Operator requests that change which servers the group manages: confirming a rebuilt member and forgetting
//! a cluster.

use std::time::Duration;

use super::NodeBackend;
use crate::{lead::leader::ownership, serve::readings::Line};
use quorate_api::backend::Failure;
use quorate_core::{
    refusal::Refusal,
    replicated::{Change, Outcome},
    structure::{Member, MemberState},
};
use quorate_model::server::{ClusterId, ServerId};

/// Timeout for reading the server that is being confirmed.
const READ_TIMEOUT: Duration = Duration::from_millis(3_000);

impl NodeBackend {
    /// Binds a member to the identity of the server that now responds at its address. A rebuilt server has a
    /// new `server_uuid` and would otherwise be marked as changed again at once. An unreachable member keeps
    /// its recorded identity.
    pub(super) async fn rebind_identity(
        &self,
        cluster: &ClusterId,
        server: &ServerId,
        by: &str,
    ) -> Result<(), Failure> {
        let found = self.context.read(|state| {
            let cluster = state.clusters.get(cluster)?;
            Some((cluster.generation, cluster.members.get(server)?.clone()))
        });
        let Some((generation, member)) = found else { return Ok(()) };
        let turn = self.readings.turn(Line::Changes { cluster: cluster.clone(), is_failover: false }).await?;
        let read = self.context.within(READ_TIMEOUT, self.context.ports.servers.read(&member.address)).await;
        drop(turn);
        let facts = match read {
            Some(Ok(facts)) => facts,
            // Without its new identity, the member would be marked as changed again right after the
            // confirmation.
            _ if matches!(member.state, MemberState::Changed { .. }) => {
                let why = format!(
                    "{} cannot be read right now, so it was not confirmed; try again",
                    member.address
                );
                return Err(Refusal::Invalid(why).into());
            }
            _ => return Ok(()),
        };
        if facts.identity == member.identity {
            return Ok(());
        }
        let taken = self.context.read(|state| {
            let uuid = facts.identity.server_uuid.as_ref()?;
            let mut members = state.clusters.values().flat_map(|cluster| cluster.members.values());
            let other =
                members.find(|m| m.server != *server && m.identity.server_uuid.as_ref() == Some(uuid))?;
            Some(other.address.clone())
        });
        if let Some(other) = taken {
            let why = format!(
                "{} has the identity {}, which already belongs to the member at {other}",
                member.address, facts.identity
            );
            return Err(Refusal::Invalid(why).into());
        }
        let why = format!(
            "the identity of {} is now {} (previously {})",
            member.address, facts.identity, member.identity
        );
        let (identity, version) = (facts.identity, facts.version.text);
        let members = vec![Member { identity, version, ..member }];
        let change = Change::UpdateMembers { cluster: cluster.clone(), generation, members, why };
        match self.context.group.submit(change, by, None).await.map_err(super::submit_failure)? {
            (_, Outcome::Refused(refusal)) => Err(refusal.into()),
            _ => Ok(()),
        }
    }

    /// Removes this group's ownership marker before a cluster is forgotten, so that another group can adopt
    /// the cluster. The marker stays if the primary is unreachable.
    pub(super) async fn remove_ownership_marker(&self, id: &ClusterId) {
        let (primary, own_marker) = self.context.read(|state| {
            let cluster = state.clusters.get(id).filter(|cluster| cluster.active_recovery.is_none());
            (cluster.and_then(|cluster| cluster.primary_member().cloned()), ownership::own_claim(state, id))
        });
        if let Some((primary, own_marker)) = primary.zip(own_marker)
            && let Err(why) = ownership::write_marker(&self.context, &primary, None, vec![own_marker]).await
        {
            tracing::info!(cluster = %id, why, "could not remove this group's ownership marker from the primary");
        }
    }
}
