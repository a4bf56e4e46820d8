//! The fake database servers.

use std::{
    path::PathBuf,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures::{
    future::{self, BoxFuture, FutureExt as _},
    stream::BoxStream,
};
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, sleep},
};

use super::{FakePorts, lock};
use crate::base::ports::{Probe, Servers, copier::Copier};
use quorate_core::{
    plan::sessions::{Listing, Selection},
    samples,
    step::{Action, Coordinates, ServerCommand, Step, StepEnd, StepReport},
    structure::Target,
};
use quorate_executor::{OpenError, Permit};
use quorate_model::{
    access::Access,
    address::Address,
    binlog_export::{ExportPart, ExportSelection, ExportSummary},
    binlog_transaction::BinlogTransaction,
    errant::Examination,
    facts::ServerFacts,
    gtid::GtidSet,
    lag::LagSource,
    server::{Flavor, ServerId},
};
use quorate_probe::{Priority, ProbeEvent, ProbeHealth, ProbeSettings, ProbeTarget};
use quorate_session::{self as session, BinlogError, SessionError};

/// Probes return nothing. Stopping a receiver succeeds at once, a fence is refused, and other recovery steps
/// never finish.
impl Servers for FakePorts {
    fn watch(
        &self,
        _target: ProbeTarget,
        _settings: ProbeSettings,
        _events: mpsc::Sender<ProbeEvent>,
    ) -> Box<dyn Probe> {
        Box::new(NoProbe)
    }

    fn read(&self, _address: &Address) -> BoxFuture<'_, Result<ServerFacts, session::ReadError>> {
        future::pending().boxed()
    }

    fn prepare(&self, _target: &Target) {}

    fn forget(&self, _server: &ServerId) {}

    fn drop_all(&self) {}

    fn drop_busy(&self) {}

    /// Records the start of a driver, which calls this first.
    fn set_nodes(&self, _nodes: Vec<u64>) {
        self.record_started(
            "driver",
            self.active_recovery().expect("a recovery is running"),
            self.leadership.borrow().term,
        );
    }

    fn open(&self, _target: &Target, _deadline: Duration) -> BoxFuture<'static, Result<Instant, OpenError>> {
        match *lock(&self.opens_new_sessions) {
            // The session is old enough for every permit to cover it.
            false => future::ready(Ok(Instant::now() - Duration::from_secs(1))).boxed(),
            true => async {
                sleep(Duration::from_millis(1)).await;
                Ok(Instant::now())
            }
            .boxed(),
        }
    }

    fn run(&self, permit: Permit, step: Step, _deadline: Duration) -> BoxFuture<'static, StepEnd> {
        let name = step.action.name();
        lock(&self.ran).push(name.to_owned());
        if name != "fence" && self.has_stalled.swap(false, Ordering::Relaxed) {
            *lock(&self.stall_ended_at) = Some(Instant::now() + Duration::from_millis(1));
            return future::ready(StepEnd::Refused { why: "this node paused".into() }).boxed();
        }
        if step.action == Action::Tend(REFUSED_COMMAND) {
            return future::ready(StepEnd::Refused { why: "the disk is full".into() }).boxed();
        }
        // The steps of operations and of the reconciler have no recovery.
        let Ok(recovery) = permit.recovery.parse() else {
            return future::ready(StepEnd::Done(StepReport::default())).boxed();
        };
        self.record_started(name, recovery, permit.term);
        match name {
            "stop_receiver" => future::ready(revoked(&step)).boxed(),
            "fence" => future::ready(StepEnd::Refused { why: "nothing listens there".into() }).boxed(),
            _ => future::pending().boxed(),
        }
    }

    fn probe_health(&self) -> ProbeHealth {
        ProbeHealth::default()
    }

    fn read_all_channels(&self, address: &Address) -> BoxFuture<'_, Result<ServerFacts, session::ReadError>> {
        self.read(address)
    }

    fn has_credentials(&self, name: &str) -> bool {
        name == session::keyring::DEFAULT_SET
    }

    fn read_as<'a>(
        &'a self,
        _: &'a Address,
        _: &'a str,
    ) -> BoxFuture<'a, Option<Result<(), session::ReadError>>> {
        unreachable!()
    }

    fn inspect(&self, _: &Address) -> BoxFuture<'_, Result<Option<Arc<Access>>, SessionError>> {
        Box::pin(future::ready(Ok(None)))
    }

    fn read_transactions(
        &self,
        _: &Address,
        _: GtidSet,
        _: GtidSet,
    ) -> BoxFuture<'_, Result<Vec<BinlogTransaction>, SessionError>> {
        unreachable!()
    }

    fn examine_transactions(
        &self,
        _: &Address,
        _: ExportSelection,
    ) -> BoxFuture<'static, Result<Examination, BinlogError>> {
        unreachable!()
    }

    fn export_transactions(
        &self,
        _: &Address,
        _: ExportSelection,
    ) -> BoxStream<'static, Result<ExportPart, BinlogError>> {
        unreachable!()
    }

    fn save_transactions(
        &self,
        _: &Address,
        _: ExportSelection,
        _: PathBuf,
    ) -> BoxFuture<'static, Result<ExportSummary, BinlogError>> {
        unreachable!()
    }

    fn query<'a>(
        &'a self,
        _: &'a Address,
        _: &'a str,
    ) -> BoxFuture<'a, Result<Vec<Option<String>>, SessionError>> {
        future::ready(Err(SessionError::Refused)).boxed()
    }

    fn list_binlogs<'a>(&'a self, _: &'a Address) -> BoxFuture<'a, Result<Vec<Coordinates>, BinlogError>> {
        future::ready(Err(SessionError::Refused.into())).boxed()
    }

    fn set_inherited(&self, _: &Target, _: GtidSet) {}

    fn complete(&self, _: &Address, _: &mut ServerFacts) {}

    fn note_response(&self, _: &ServerId, _: bool) {}

    fn open_for(&self, step: &Step, deadline: Duration) -> BoxFuture<'static, Result<Instant, OpenError>> {
        self.open(&step.target, deadline)
    }

    fn copier(&self) -> Option<Arc<Copier>> {
        None
    }

    fn only_observed(&self) -> bool {
        false
    }

    fn has_stopped_resolving(&self, _: &Address) -> bool {
        false
    }

    fn end_sessions<'a>(
        &'a self,
        _: (&'a Permit, &'a Target),
        _: (&'a [String], &'a Selection),
        _: Duration,
    ) -> BoxFuture<'a, Result<Option<Listing>, StepEnd>> {
        Box::pin(future::ready(Ok(None)))
    }
}

/// The command that every server refuses.
pub(crate) const REFUSED_COMMAND: ServerCommand = ServerCommand::FlushLogs;

/// Returns the result of a successful `stop_receiver` step.
fn revoked(step: &Step) -> StepEnd {
    use quorate_model::facts::Receiver;
    let replica = (2..=4).find(|n| samples::id(*n) == step.target.server).expect("a replica");
    let mut facts = samples::facts(Flavor::MySql, replica);
    facts.channels.iter_mut().for_each(|channel| channel.receiver = Receiver::Stopped);
    StepEnd::Done(StepReport { facts: Some(Box::new(facts)), ..StepReport::default() })
}

struct NoProbe;

impl Probe for NoProbe {
    fn urgent(&self, _bound: Duration) -> oneshot::Receiver<ProbeEvent> {
        oneshot::channel().1
    }

    fn reprobe(&self) {}

    fn inventory_now(&self) {}

    fn set(&self, _settings: ProbeSettings) {}

    fn discard(&self) {}

    fn inventory_without_inspection(&self) {}

    fn inspect_now(&self) {}

    fn set_priority(&self, _: Priority) {}

    fn log_in_again(&self) {}

    fn hung_up_ago(&self) -> Option<Duration> {
        None
    }

    fn measure(&mut self, _: Option<&LagSource>) {}
}
