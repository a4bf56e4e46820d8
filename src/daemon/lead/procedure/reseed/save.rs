//! Saves a recipient's errant transactions on this node's disk, and records the file in the log.

use std::time::Duration;

use super::ReseedContext;
use quorate_core::replicated::reseed::{ReseedStage, ReseedUpdate, SavedFile};
use quorate_model::binlog_export::ExportSelection;
use quorate_session::BinlogError;

/// The number of attempts before a failure is reported.
const ATTEMPTS: u32 = 3;
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The failed attempts that count.
#[derive(Default)]
struct Failures(u32);

impl Failures {
    /// Notes an error, and returns whether to try again. With `may_wait`, a server that is away is waited for until the stage
    /// ends.
    fn may_retry(&mut self, error: &BinlogError, may_wait: bool) -> bool {
        self.0 += u32::from(!(may_wait && error.is_server_away()));
        self.0 < ATTEMPTS
    }
}

pub(crate) async fn run(context: ReseedContext) {
    let node = context.node.node_id();
    let (mut failures, mut logged) = (Failures::default(), None);
    let result = loop {
        // A node that is replaying the log must not replace its file by an export of the server's new data.
        let is_current = context.node.ports.log.read_barrier().await.is_ok();
        let reseed = context.record().filter(|reseed| reseed.stage == ReseedStage::Saving);
        let Some(reseed) = reseed.filter(|reseed| !reseed.saved.contains_key(&node)) else { return };
        if is_current {
            // After a failed copy the server may be unable to start. With `--discard-unsaved`, the reseed does not wait for it.
            let may_wait = !(reseed.is_incomplete && reseed.options.discard_unsaved);
            // The start time keeps the name unique if the group is ever rebuilt and its log starts again.
            let name = format!("reseed-{}-{}.binlog", reseed.id, reseed.started_wall_ms / 1_000);
            let path = context.copier.settings.directory.join(name);
            let selection = ExportSelection { wanted: reseed.errant, shared: reseed.shared };
            match context.node.ports.servers.save_transactions(&reseed.address, selection, path.clone()).await
            {
                Ok(summary) => {
                    let (transactions, bytes, missing) =
                        (summary.transactions, summary.bytes, summary.missing);
                    break Ok(SavedFile { path: path.display().to_string(), transactions, bytes, missing });
                }
                Err(why) if !failures.may_retry(&why, may_wait) => break Err(why.to_string()),
                Err(why) if logged.as_ref() != Some(&why) => {
                    tracing::warn!(
                        reseed = reseed.id,
                        why = why.to_string(),
                        "could not save the errant transactions"
                    );
                    logged = Some(why);
                }
                Err(_) => {}
            }
        }
        context.node.sleep(RETRY_DELAY).await;
    };
    context.deliver(ReseedUpdate::Saved { node, result }).await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_session::SessionError;

    #[test]
    fn a_server_that_restarts_uses_up_no_attempt() {
        let retries = |error: BinlogError, may_wait| {
            let mut failures = Failures::default();
            (0..100).take_while(|_| failures.may_retry(&error, may_wait)).count()
        };
        assert_eq!(retries(SessionError::Refused.into(), true), 100);
        assert_eq!(retries(SessionError::Refused.into(), false), 2);
        assert_eq!(retries(BinlogError::Unusable("the disk is full".into()), true), 2);
    }
}
