//! Finds the position from which a primary can replicate from one of its own replicas, without GTIDs.
//!
//! The primary discards the transactions that it has written itself, but would apply those of its predecessors again. The
//! replica must therefore have logged all of those before the position is read.

use std::time::Duration;

use super::relay_log;
use crate::{
    batch::StepRun,
    binlog::{LogError, reader::Reader},
};
use quorate_core::step::{Coordinates, StepEnd, position::order};
use quorate_model::address::Address;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The time that is kept for creating the channel.
const RESERVE: Duration = Duration::from_secs(2);

/// Returns the position in the binlogs of `partner`, or `None` if that replica uses GTIDs.
pub(super) async fn start_position(
    run: &mut StepRun<'_>,
    partner: &Address,
) -> Result<Option<Coordinates>, StepEnd> {
    let (context, primary, mut own_end) = (run.options.clone(), run.target().clone(), None);
    let unreadable = |error: LogError| StepEnd::Refused { why: format!("{partner} cannot be read: {error}") };
    loop {
        let mut reader = Reader::open(&context, partner, run.until).await.map_err(unreadable)?;
        let channel = reader.facts.channel_from(&primary.identity, &primary.address, "").cloned();
        let end = match &channel {
            Some(channel) if !channel.by_gtid => Some(reader.binlog_end().await.map_err(unreadable)?.at),
            _ => None,
        };
        reader.close().await;
        let channel = channel.ok_or_else(|| run.refuse(format!("{partner} does not replicate from it")))?;
        if channel.by_gtid {
            return Ok(None);
        }
        let written = match own_end.take() {
            Some(written) => written,
            None => relay_log::binlog_end(run).await?,
        };
        if order(&channel.executed_position) >= order(&written) {
            return Ok(end);
        }
        if run.time_left() <= RESERVE {
            return Err(run.refuse(format!("{partner} has not caught up with it")));
        }
        own_end = Some(written);
        run.sleep(POLL_INTERVAL).await;
    }
}
