//! What the executor looks up in the log about a server's channels. Without a log, it has no such knowledge.

use std::sync::Arc;

use super::{Executor, ExecutorContext, NOT_POISONED};
use quorate_core::{
    plan::channels::{Channels, WriteObstacle},
    replicated::{State, channels::OutsideChannel},
    structure::Member,
};
use quorate_model::{
    address::Address,
    facts::{Channel, ServerFacts},
};

/// Calls a function with the applied state.
pub(crate) type StateReader = Arc<dyn Fn(&mut dyn FnMut(&State)) + Send + Sync>;

impl Executor {
    pub fn with_state(self, state: StateReader) -> Self {
        let options = ExecutorContext { state: Some(state), ..ExecutorContext::clone(&self.options()) };
        *self.options.lock().expect(NOT_POISONED) = Arc::new(options);
        self
    }

    /// Removes the outside channel from a reading of the server at `address`.
    pub fn hide_outside_channel(&self, address: &Address, facts: &mut ServerFacts) {
        self.options().take_outside_channel(address, facts);
    }
}

impl ExecutorContext {
    fn read<T>(&self, mut look_up: impl FnMut(&State) -> Option<T>) -> Option<T> {
        let mut found = None;
        self.state.as_ref()?(&mut |state| found = look_up(state));
        found
    }

    /// Calls `look_up` with the member at `address` and the channels of its cluster.
    pub(super) fn about_channels<T>(
        &self,
        address: &Address,
        look_up: impl Fn(&Channels<'_>, &Member) -> Option<T>,
    ) -> Option<T> {
        let inspected = |member: &Member| self.channels.known.get(&member.address);
        self.read(|state| {
            let (cluster, member) = state.member_at(address)?;
            look_up(&Channels { state, cluster, inspected: &inspected }, member)
        })
    }

    /// Returns why Quorate must not write to the server at `address`.
    pub(super) fn write_obstacle(&self, address: &Address) -> Option<WriteObstacle> {
        self.about_channels(address, |channels, member| channels.write_obstacle(member))
    }

    /// Returns the record of the outside channel, if the server at `address` may have that.
    pub(super) fn outside_channel(&self, address: &Address) -> Option<OutsideChannel> {
        self.about_channels(address, |channels, member| {
            let outside = channels.state.outside_record(&channels.cluster.id)?;
            outside.concerns(channels.cluster, &member.server).then(|| outside.clone())
        })
    }

    pub(super) fn take_outside_channel(&self, address: &Address, facts: &mut ServerFacts) -> Option<Channel> {
        facts.channels.first()?;
        self.read(|state| state.take_outside_channel(address, facts))
    }
}
