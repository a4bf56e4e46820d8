//! Applies the commands that keep the records of `replicated::channels`.

use std::collections::BTreeMap;

use super::{Applied, Context};
use crate::{
    refusal::Refusal,
    replicated::{
        EventKind, State,
        channels::{BinlogGap, OutsideChannel},
    },
};
use quorate_model::{
    channel_setup::ChannelSetup,
    server::{ClusterId, ServerId},
};

impl State {
    pub(super) fn record_channels(
        &mut self,
        cluster: &ClusterId,
        setups: &BTreeMap<ServerId, ChannelSetup>,
    ) -> Result<Applied, Refusal> {
        let mut setups = setups.clone();
        let members = &self.cluster_mut(cluster)?.members;
        setups.retain(|server, _| members.contains_key(server));
        self.channel_setups.extend(setups);
        Ok(Applied::default())
    }

    pub(super) fn record_gap(
        &mut self,
        cluster: &ClusterId,
        server: &ServerId,
        gap: Option<&BinlogGap>,
    ) -> Result<Applied, Refusal> {
        let is_member = self.cluster_mut(cluster)?.members.contains_key(server);
        let gaps = &mut self.binlog_gaps;
        match gap.filter(|_| is_member) {
            Some(gap) => gaps.insert(server.clone(), gap.clone()),
            None => gaps.remove(server),
        };
        Ok(Applied::default())
    }

    pub(super) fn record_outside_channel(
        &mut self,
        context: &mut Context<'_>,
        id: &ClusterId,
        channel: Option<&OutsideChannel>,
        is_standby: bool,
        text: &str,
    ) {
        // The first record precedes the adoption, so that no rule ever sees the channel.
        if let Some(cluster) = self.clusters.get_mut(id).filter(|_| is_standby) {
            cluster.desired.read_only_in_epoch = Some(cluster.epoch);
        }
        let outside = &mut self.outside_channels;
        match channel {
            Some(channel) => outside.insert(id.clone(), channel.clone()),
            None => outside.remove(id),
        };
        if !text.is_empty() {
            self.audit(context, EventKind::Maintenance, Some(id), None, None, text.to_owned());
        }
    }
}
