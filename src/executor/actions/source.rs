//! Reads the source of a step's target, over a separate connection.

use tokio::time::Instant;

use crate::batch::StepRun;
use quorate_core::{
    plan::{applied::can_resend, binlog_gap},
    replicated::channels::BinlogGap,
    step::StepEnd,
};
use quorate_model::{
    address::Address,
    facts::{Channel, ServerFacts},
};
use quorate_session::{FactsReader, Purpose, Scope, literal};

/// Returns the facts of the server at `address`, including its purged set. The error text is meant to follow
/// that address in a sentence.
pub(super) async fn read(run: &mut StepRun<'_>, address: &Address) -> Result<ServerFacts, String> {
    let (options, within) = (run.options.clone(), run.time_left() / 2);
    let user = options.keyring.for_server(address).map(|set| set.account.user.clone()).unwrap_or_default();
    let read = async {
        let mut session =
            options.connect(address, Purpose::Probe).await.map_err(|error| error.to_string())?;
        let scope = Scope { inventory: true, ..Scope::default() };
        let reading = FactsReader::new(user).read_scope(&mut *session, scope, within).await;
        session.close().await;
        reading.map(|reading| reading.facts).map_err(|error| error.to_string())
    };
    match options.before(Instant::now() + within, read).await {
        Some(read) => read.map_err(|why| format!("cannot be read ({why})")),
        None => Err("does not respond".to_owned()),
    }
}

/// Refuses a new source if the target needs transactions from a gap in its binlogs.
pub(super) async fn check_has_no_gap(run: &mut StepRun<'_>, address: &Address) -> Result<(), StepEnd> {
    let options = run.options.clone();
    let Some(gap) = options.about_channels(address, |known, it| known.state.binlog_gap(&it.server).cloned())
    else {
        return Ok(());
    };
    let facts = run.facts().await?;
    if facts.channels.iter().any(|channel| channel.source == *address) {
        return Ok(());
    }
    let end = match gap {
        BinlogGap::Until(end) => Some(end),
        BinlogGap::Open => {
            let source = read(run, address).await.map_err(|why| run.refuse(format!("{address} {why}")))?;
            options.about_channels(address, |known, _| {
                Some(binlog_gap::end(known.state, known.cluster, &source))
            })
        }
    };
    let obstacle = end.and_then(|end| binlog_gap::obstacle(&end, &facts));
    obstacle.map_or(Ok(()), |why| Err(run.refuse(format!("{address} {why}"))))
}

/// Checks that a MariaDB source can send a channel's unapplied relay log again. The error text is meant to follow its
/// address in a sentence.
///
/// This compares binlog coordinates, because a source that has lost transactions reuses their GTIDs. An inventory would
/// block behind commits that wait for this replica, so one is taken only if the applier's binlog has been purged.
pub(super) async fn check_has_relay_log(
    run: &mut StepRun<'_>,
    facts: &ServerFacts,
    channel: &Channel,
) -> Result<(), String> {
    let (options, within) = (run.options.clone(), run.time_left() / 2);
    let (first, (last, end)) = (literal(&channel.executed_position.0), &channel.read_position);
    let sql = format!(
        "SELECT BINLOG_GTID_POS({first},4) AS at_start, BINLOG_GTID_POS({},{end}) AS at_end, \
         (SELECT COUNT(*) FROM information_schema.processlist) < @@max_connections AS has_room",
        literal(last)
    );
    let query = async {
        let mut session =
            options.connect(&channel.source, Purpose::Probe).await.map_err(|error| error.to_string())?;
        let sets = session.run(&sql, within).await;
        session.close().await;
        sets.map_err(|error| error.to_string())
    };
    let sets = options.before(Instant::now() + within, query).await.ok_or("does not respond")?;
    let sets = sets.map_err(|why| format!("cannot be read ({why})"))?;
    let row = sets.first().and_then(|set| set.first()).ok_or("did not report its binlogs")?;
    match (row.get("at_start"), row.get("at_end"), row.get("has_room")) {
        (None, None, _) => Err(format!("no longer has the binlog {first}")),
        (_, None, _) => Err(format!("has lost the end of its binlog {last}")),
        // The applier may have stopped at the very end of that file.
        (None, _, Some("1")) => can_resend(&read(run, &channel.source).await?, facts, channel),
        (_, _, Some("1")) => Ok(()),
        _ => Err("has no free connection for the replica".to_owned()),
    }
}
