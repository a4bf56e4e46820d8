//! The SQL of a rewind: reads a server's tail, and runs the step that undoes it.

use std::time::Duration;

use tokio::time::Instant;

use super::{Executor, Permit, actions, batch::StepRun};
use quorate_core::{
    step::{Action, Step, StepEnd},
    structure::Target,
};
use quorate_model::{
    address::Address,
    binlog_export::ExportSelection,
    gtid::GtidSet,
    rewind::{Inexact, RewindEnd, Tail, TailError, Undo},
};
use quorate_session::{Link, Purpose};

fn not_a_server() -> TailError {
    Inexact::Damaged("the connection cannot carry a dump".into()).into()
}

impl Executor {
    /// Reads the tail of a server that has `executed`. That can take seconds of CPU time.
    pub async fn read_tail(
        &self,
        address: &Address,
        selection: ExportSelection,
        executed: &GtidSet,
    ) -> Result<Tail, TailError> {
        let (mut queries, mut dump) = self.two_sessions(address).await?;
        let (session, dump) = queries.as_session().zip(dump.as_session()).ok_or_else(not_a_server)?;
        let tail = session.read_tail(dump, selection, executed).await;
        queries.close().await;
        tail
    }

    /// Reads the statements that undo a tail.
    pub async fn read_undo(&self, address: &Address, tail: &Tail) -> Result<Undo, TailError> {
        let (mut queries, mut dump) = self.two_sessions(address).await?;
        let (session, dump) = queries.as_session().zip(dump.as_session()).ok_or_else(not_a_server)?;
        let undo = session.read_undo(dump, tail).await;
        queries.close().await;
        undo
    }

    async fn two_sessions(&self, address: &Address) -> Result<(Box<dyn Link>, Box<dyn Link>), TailError> {
        let options = self.options();
        Ok((options.connect(address, Purpose::Probe).await?, options.connect(address, Purpose::Probe).await?))
    }

    /// Undoes a tail and sets the server's GTIDs, under the same conditions as [`Executor::run`]. It can be repeated with the
    /// same `mark`. Without `undo`, it only completes a rewind whose rows are undone already.
    pub async fn rewind(
        &self,
        permit: &Permit,
        target: &Target,
        (mark, tail, undo): (&str, &Tail, Option<&Undo>),
        deadline: Duration,
    ) -> Result<RewindEnd, StepEnd> {
        let (until, cache) = (Instant::now() + deadline, self.session_cache(target));
        let session = cache.lend(&self.options(), permit, &self.stall_detector, until).await?;
        let first = Step::new(target.clone(), Action::KillPredecessors);
        let mut run = StepRun::new(session, self.options(), permit, &self.stall_detector, &first, until);
        let end = actions::rewind::run(&mut run, mark, tail, undo).await;
        // That also rolls back a transaction that has failed.
        run.close_session();
        end
    }
}
