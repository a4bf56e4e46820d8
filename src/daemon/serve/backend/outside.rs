//! Records the channel through which a discovered primary is fed from outside its cluster.

use super::NodeBackend;
use crate::observe::discovery::DiscoveredTopology;
use quorate_api::backend::{Backend, Failure};
use quorate_core::{
    refusal::Refusal,
    replicated::{Change, Outcome, channels::OutsideChannel},
    structure::{Cluster, Member},
};
use quorate_model::{
    address::Address,
    server::{ClusterId, Flavor},
};

/// A primary's outside channel, as a discovery has read it.
pub(super) struct FoundChannel {
    pub(super) primary: Address,
    record: OutsideChannel,
    pub(super) is_writable: bool,
}

impl NodeBackend {
    /// Reads the channel. Fails if the group could not record it.
    pub(super) async fn read_outside_channel(
        &self,
        found: &DiscoveredTopology,
        primary: &Member,
    ) -> Result<FoundChannel, Failure> {
        let servers = &self.context.ports.servers;
        let known =
            self.raft.read(|state| state.member_at(&primary.address).map(|(cluster, _)| cluster.clone()));
        let cluster = known.unwrap_or_else(|| Cluster {
            members: found.members.iter().map(|member| (member.server.clone(), member.clone())).collect(),
            ..Cluster::new(ClusterId(String::new()), found.flavor)
        });
        let read = async {
            let facts = servers.read_all_channels(&primary.address).await.ok()?;
            let (channel, access) = (facts.channels.first()?, servers.inspect(&primary.address).await.ok()??);
            let setup = access.channel_setups().iter().find(|setup| setup.name == channel.name)?.clone();
            let holder = cluster.member_at(&primary.address)?.server.clone();
            let last_recovery = self.raft.read(|state| state.last_recovery_id(&cluster.id));
            let mut record = OutsideChannel::new(holder, last_recovery, setup, channel.by_gtid);
            let former = self.raft.read(|state| Some(state.outside_record(&cluster.id)?.former.clone()));
            record.former = former.unwrap_or_default();
            record.acknowledges = facts.semi_sync.replica_enabled == Some(true);
            if found.flavor == Flavor::MariaDb {
                let row = servers.query(&primary.address, OutsideChannel::POSITIONS).await.ok()?;
                record.note_positions(&cluster, channel, &row)?;
            }
            Some(FoundChannel { primary: primary.address.clone(), record, is_writable: facts.writable() })
        };
        let unread = || {
            Refusal::Invalid(format!("the channel of {} could not be read; discover again", primary.address))
        };
        Ok(read.await.ok_or_else(unread)?)
    }

    /// Records the channel, or with `None` removes its record. A cluster that is still to be adopted gets no event.
    pub(super) async fn record_outside_channel(
        &self,
        id: &ClusterId,
        found: Option<&FoundChannel>,
        (is_standby, by): (bool, &str),
    ) -> Result<(), Failure> {
        let text = found.filter(|_| self.cluster(id).is_ok()).map(|found| {
            format!("{} is fed from {}, outside the cluster", found.primary, found.record.setup.source)
        });
        let (channel, text) = (found.map(|found| Box::new(found.record.clone())), text.unwrap_or_default());
        let change = Change::RecordOutside { cluster: id.clone(), channel, is_standby, text };
        match self.submit(change, by, None).await? {
            (_, Outcome::Refused(refusal)) => Err(refusal.into()),
            _ => Ok(()),
        }
    }
}
