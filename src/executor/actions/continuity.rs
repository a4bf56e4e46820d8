//! Reads what a channel would apply next, for `core::plan::binlog_match::continuity`.

use std::ops::ControlFlow;

use crate::binlog::{FIRST_EVENT, Log, LogError, LogKind, listing, reader::Reader};
use quorate_core::{
    plan::binlog_match::Ahead,
    step::{Coordinates, position::next_binlog_name},
};

/// The number of relay logs that are searched for a marker. A new channel's first one has no transactions.
const RELAY_LOGS_MAX: usize = 8;

/// Returns the unapplied part of the relay logs, or `None` if the channel has applied a transaction from them. The
/// replica's binlog then ends with that one.
pub(super) async fn in_relay_log(replica: &mut Reader<'_>, channel: &str) -> Result<Option<Ahead>, LogError> {
    let (mut ahead, mut has_applied) = (Ahead::default(), false);
    let read = async {
        let (kind, mut from) =
            (LogKind::Relay(channel.to_owned()), replica.relay_log_position(channel).await?.at);
        let _ = listing::read_file(replica, &kind, (&from.0, FIRST_EVENT), &mut |event| {
            has_applied = event.position < from.1 && event.starts_transaction();
            if has_applied || event.position >= from.1 {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        })
        .await?;
        for _ in 0..RELAY_LOGS_MAX {
            let Some(next) = next_binlog_name(&from.0).filter(|_| !has_applied && !ahead.is_full()) else {
                break;
            };
            let until = (next, FIRST_EVENT);
            listing::read(replica, &kind, (&from, &until), &mut |transaction| ahead.visit(transaction))
                .await?;
            from = until;
        }
        Ok(())
    };
    match read.await {
        // No statement lists the relay logs, so they end with one that does not exist.
        Ok(()) | Err(LogError::Permanent(_)) => Ok((!has_applied).then_some(ahead)),
        Err(error) => Err(error),
    }
}

/// Returns what follows a position in a server's binlogs.
pub(super) async fn in_binlog(server: &mut Reader<'_>, from: &Coordinates) -> Result<Ahead, LogError> {
    let (log, mut ahead) = (Log::open(server, LogKind::Binlog).await?, Ahead::default());
    ahead.is_complete = log.reaches(from) && server.facts.writable() && server.facts.channels.is_empty();
    log.read(server, (from, &log.end.at), &mut |transaction| ahead.visit(transaction)).await?;
    Ok(ahead)
}
