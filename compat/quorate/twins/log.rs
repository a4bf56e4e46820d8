//! The released port `Log`.

use std::sync::Arc;

use futures::future::BoxFuture;
use quorate_core::{
    released::Command,
    replicated::{self, State},
};
use quorate_daemon::base::ports as living;
use quorate_raft::{Committed, Leadership, Membership, ProposeError, Raft, ReadError};
use tokio::sync::watch;

use super::{Lend, Outside};

/// One node's view of the replicated log and its state machine.
pub trait Log: Send + Sync + 'static {
    fn node_id(&self) -> u64;
    fn incarnation(&self) -> &str;
    fn look(&self, reader: &mut dyn FnMut(&State));
    fn applied(&self) -> watch::Receiver<u64>;
    fn leadership(&self) -> watch::Receiver<Leadership>;
    fn membership(&self) -> Membership;
    fn propose(&self, term: u64, command: Command) -> BoxFuture<'_, Result<Committed, ProposeError>>;
    fn read_barrier(&self) -> BoxFuture<'_, Result<u64, ReadError>>;
    fn leads(&self) -> Leadership {
        *self.leadership().borrow()
    }
    fn applied_now(&self) -> u64 {
        *self.applied().borrow()
    }
    #[doc(hidden)]
    fn as_living(self: Arc<Self>) -> Option<Arc<dyn living::Log>> {
        None
    }
}

impl<T: Lend<dyn living::Log>> Log for T {
    fn node_id(&self) -> u64 {
        self.lend().node_id()
    }

    fn incarnation(&self) -> &str {
        self.lend().incarnation()
    }

    fn look(&self, reader: &mut dyn FnMut(&State)) {
        self.lend().with_state(reader)
    }

    fn applied(&self) -> watch::Receiver<u64> {
        self.lend().applied()
    }

    fn leadership(&self) -> watch::Receiver<Leadership> {
        self.lend().leadership()
    }

    fn membership(&self) -> Membership {
        self.lend().membership()
    }

    fn propose(&self, term: u64, command: Command) -> BoxFuture<'_, Result<Committed, ProposeError>> {
        self.lend().propose(term, command.into())
    }

    fn read_barrier(&self) -> BoxFuture<'_, Result<u64, ReadError>> {
        self.lend().read_barrier()
    }

    fn leads(&self) -> Leadership {
        self.lend().leadership_now()
    }

    fn applied_now(&self) -> u64 {
        self.lend().applied_now()
    }

    fn as_living(self: Arc<Self>) -> Option<Arc<dyn living::Log>> {
        Some(self.share())
    }
}

impl living::Log for Outside<dyn Log> {
    fn node_id(&self) -> u64 {
        self.0.node_id()
    }

    fn incarnation(&self) -> &str {
        self.0.incarnation()
    }

    fn with_state(&self, reader: &mut dyn FnMut(&State)) {
        self.0.look(reader)
    }

    fn applied(&self) -> watch::Receiver<u64> {
        self.0.applied()
    }

    fn leadership(&self) -> watch::Receiver<Leadership> {
        self.0.leadership()
    }

    fn membership(&self) -> Membership {
        self.0.membership()
    }

    fn propose(
        &self,
        term: u64,
        command: replicated::Command,
    ) -> BoxFuture<'_, Result<Committed, ProposeError>> {
        self.0.propose(term, command.into())
    }

    fn read_barrier(&self) -> BoxFuture<'_, Result<u64, ReadError>> {
        self.0.read_barrier()
    }

    fn leadership_now(&self) -> Leadership {
        self.0.leads()
    }

    fn applied_now(&self) -> u64 {
        self.0.applied_now()
    }
}

pub(crate) fn living_log(port: Arc<dyn Log>) -> Arc<dyn living::Log> {
    port.clone().as_living().unwrap_or_else(|| Arc::new(Outside(port)))
}

impl dyn Log {
    /// Calls `reader` with the applied state and returns its result.
    pub fn read<T>(&self, reader: impl FnOnce(&State) -> T) -> T {
        let (mut reader, mut result) = (Some(reader), None);
        self.look(&mut |state| result = reader.take().map(|reader| reader(state)));
        result.expect("`Log::look` calls its reader")
    }
}

impl Lend<dyn living::Log> for Raft {
    fn lend(&self) -> &dyn living::Log {
        self
    }

    fn share(self: Arc<Self>) -> Arc<dyn living::Log> {
        self
    }
}
