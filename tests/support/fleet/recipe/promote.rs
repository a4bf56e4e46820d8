//! Simulates the executor's action that detaches the candidate, makes it writable and writes the test row.

use std::time::Duration;

use quorate::{
    core::{plan::applied::DRAINED_READING_MS, step::StepEnd},
    model::gtid::GtidSet,
};

use super::super::statement::{Statement, Thread};
use super::{Run, Stopped, Wire, done};

impl<W: Wire> Run<'_, W> {
    pub(super) async fn promote(
        &mut self,
        name: &str,
        must_hold: &GtidSet,
        test_row: Option<&(String, u64)>,
    ) -> Result<StepEnd, StepEnd> {
        let is_drained =
            self.state.drained_at.is_some_and(|at| at.elapsed() <= Duration::from_millis(DRAINED_READING_MS));
        if is_drained && self.state.executed.as_ref().is_some_and(|seen| seen.contains(must_hold)) {
            let mut statements = vec![
                Statement::Stop(name.to_owned(), Thread::Both),
                Statement::ResetAll(name.to_owned()),
                Statement::ReadOnly(false),
            ];
            statements
                .extend(test_row.map(|(recovery, epoch)| Statement::WriteProof(recovery.clone(), *epoch)));
            match self.change(&statements).await {
                Ok(after) if after.writable() => return Ok(done(after)),
                Ok(_) => return Err(self.unknown("read_only is off, but offline_mode still rejects clients")),
                Err(Stopped::End(end)) => return Err(end),
                Err(Stopped::At(..)) => {}
            }
        }
        self.detach(name, must_hold).await?;
        let writable = self.make_writable(must_hold).await?;
        match test_row {
            Some((recovery, epoch)) => self.verify_write(recovery, *epoch).await,
            None => Ok(writable),
        }
    }
}
