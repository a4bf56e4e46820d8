//! Saves a recipient's errant transactions on this node's disk, and records the file in the log.

use std::time::Duration;

use super::ReseedContext;
use quorate_core::replicated::reseed::{ReseedStage, ReseedUpdate, SavedFile};
use quorate_model::binlog_export::ExportSelection;

/// The number of attempts before a failure is reported.
const ATTEMPTS: u32 = 3;
const RETRY_DELAY: Duration = Duration::from_secs(1);

pub(crate) async fn run(context: ReseedContext) {
    let node = context.node.node_id();
    let mut attempts = 0;
    let result = loop {
        // A node that is replaying the log must not replace its file by an export of the server's new data.
        let is_current = context.node.ports.log.read_barrier().await.is_ok();
        let reseed = context.record().filter(|reseed| reseed.stage == ReseedStage::Saving);
        let Some(reseed) = reseed.filter(|reseed| !reseed.saved.contains_key(&node)) else { return };
        if is_current {
            attempts += 1;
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
                Err(why) if attempts == ATTEMPTS => break Err(why.to_string()),
                Err(why) => tracing::warn!(
                    reseed = reseed.id,
                    why = why.to_string(),
                    "could not save the errant transactions"
                ),
            }
        }
        context.node.sleep(RETRY_DELAY).await;
    };
    context.deliver(ReseedUpdate::Saved { node, result }).await;
}
