//! Stops the applier without leaving a statement that hangs.
//!
//! `STOP` waits until the applier has finished its transaction. If the source died while it was sending that
//! transaction, a parallel MySQL applier, and any applier that has changed a non-transactional table, waits a
//! minute for the rest. The statement cannot be killed, and meanwhile holds the channel and this node's session
//! lock, so no later step could use the server.
//!
//! No replica acknowledges an incomplete transaction, so discarding one loses nothing that a client was promised.

use std::time::Duration;

use super::{receiver::channel, sessions};
use crate::batch::{BatchError, StepRun};
use quorate_core::step::StepEnd;
use quorate_model::{
    facts::{Channel, Receiver, ServerFacts},
    gtid::GtidSet,
    server::Flavor,
};

/// The first interval between polls of the applier. It doubles up to the maximum.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(40);
/// The lowest stop timeout that MySQL accepts.
const MIN_STOP_TIMEOUT_S: u64 = 2;
/// MySQL's default stop timeout.
const DEFAULT_STOP_TIMEOUT_S: u64 = 31_536_000;
/// How long `STOP` takes with that timeout (measured on 9.7).
const STOP_WAIT: Duration = Duration::from_millis(4_100);
/// The applier has been told to stop, and is still running.
const STOP_TIMED_OUT: u16 = 1875;
/// Time reserved before the deadline for the last response, so that the session survives.
const RESERVE: Duration = Duration::from_millis(200);

/// Returns the GTID of the transaction that a MySQL channel has received only in part, according to the last
/// reading. The set is empty if there is none.
pub(crate) fn incomplete_gtid(run: &StepRun<'_>, facts: &ServerFacts, found: &Channel) -> GtidSet {
    let Some(open) = run.open_transactions() else { return GtidSet::empty(run.flavor()) };
    let mut begun = open.queueing(&found.name);
    // The server does not say which channel owns a GTID.
    if facts.channels.len() == 1 {
        begun.merge(&open.owned());
    }
    begun.subtract(&begun.written_by(&facts.identity)).subtract(&facts.executed_or_received())
}

/// Returns whether the running applier has only an incomplete transaction left, whose rest is not arriving.
pub(crate) fn is_in_incomplete_transaction(run: &StepRun<'_>, facts: &ServerFacts, found: &Channel) -> bool {
    found.applier_running
        && found.receiver != Receiver::Running
        && facts.executed.contains(&found.received)
        && match run.flavor() {
            Flavor::MySql => !incomplete_gtid(run, facts, found).is_empty(),
            Flavor::MariaDb => {
                let ((read_file, read), (executed_file, executed)) =
                    (&found.read_position, &found.executed_position);
                found.by_gtid && read_file == executed_file && read > executed
            }
        }
}

/// Makes sure that a following `STOP` of the applier returns soon: waits for a long transaction to end, and kills
/// an applier that is inside an incomplete one. `facts` is the step's latest reading.
pub(super) async fn prepare_stop(
    run: &mut StepRun<'_>,
    name: &str,
    facts: &ServerFacts,
) -> Result<(), StepEnd> {
    wait_until_stoppable(run, name, facts, false).await
}

/// Like [`prepare_stop`], for a channel that is about to be removed. An applier that cannot be killed is told to
/// stop, which it does up to a minute later. A channel that is kept must not stop unexpectedly like that.
pub(super) async fn prepare_removal(
    run: &mut StepRun<'_>,
    name: &str,
    facts: &ServerFacts,
) -> Result<(), StepEnd> {
    wait_until_stoppable(run, name, facts, run.flavor() == Flavor::MySql).await
}

async fn wait_until_stoppable(
    run: &mut StepRun<'_>,
    name: &str,
    facts: &ServerFacts,
    may_stop_later: bool,
) -> Result<(), StepEnd> {
    if !channel(facts, name).is_some_and(|found| found.applier_running) {
        return Ok(());
    }
    let mut facts = match run.flavor() == Flavor::MySql && run.open_transactions().is_none() {
        true => run.watch_applier().facts().await?,
        false => facts.clone(),
    };
    // Only the transactions that are open now are awaited, because a busy applier always has some.
    let awaited = run.open_transactions().map(|open| open.owned()).filter(|_| facts.channels.len() == 1);
    let awaited = awaited.map(|owned| owned.subtract(&owned.written_by(&facts.identity)));
    let (mut interval, mut was_killed) = (POLL_INTERVAL, None);
    while let Some(found) = channel(&facts, name).filter(|found| found.applier_running) {
        let is_incomplete = is_in_incomplete_transaction(run, &facts, found);
        let still_open = awaited.as_ref().zip(run.open_transactions());
        let is_busy =
            still_open.is_some_and(|(awaited, open)| !awaited.intersection(&open.owned()).is_empty());
        if !is_incomplete && !is_busy && was_killed != Some(true) {
            break;
        }
        if is_incomplete && was_killed.is_none() {
            was_killed = Some(kill(run, &facts).await?);
        }
        let is_stuck = is_incomplete && was_killed == Some(false);
        if is_stuck && may_stop_later && run.time_left() > STOP_WAIT + RESERVE {
            facts = request_stop(run, name).await?;
        } else if run.time_left() > RESERVE {
            run.sleep(interval).await;
            interval = (interval * 2).min(MAX_POLL_INTERVAL);
            facts = run.facts().await?;
        } else {
            let why = match (was_killed == Some(true), is_stuck) {
                (true, _) => "is still rolling back a transaction that it received only in part",
                (_, true) if may_stop_later => {
                    "is inside a transaction that it received only in part. MySQL waits 60 s for the rest, unless \
                     Quorate's account has SYSTEM_USER"
                }
                (_, true) => {
                    "waits for the rest of a transaction that it received only in part. Give it a live source first"
                }
                _ => "is still applying a long transaction",
            };
            return Err(run.refuse(format!("the SQL thread {why}")));
        }
    }
    Ok(())
}

/// Kills an applier that is inside an incomplete transaction, and does not wait for the rollback. Returns
/// `false` if its threads cannot be told from another channel's, or if the account may not kill them, which
/// takes SYSTEM_USER since MySQL 8.0.16.
pub(super) async fn kill(run: &mut StepRun<'_>, facts: &ServerFacts) -> Result<bool, StepEnd> {
    let [only] = &facts.channels[..] else { return Ok(false) };
    let commands = match run.flavor() {
        // A MySQL receiver looks like an applier in the process list.
        Flavor::MySql if only.receiver != Receiver::Stopped => return Ok(false),
        Flavor::MySql => "'Connect','Query'",
        // Parallel workers are shared, and roll back when the SQL thread ends.
        Flavor::MariaDb => "'Slave_SQL'",
    };
    let sql = format!(
        "SELECT ID AS id FROM information_schema.PROCESSLIST WHERE USER='system user' AND COMMAND IN ({commands}) \
         ORDER BY ID"
    );
    let sets = run.query(&sql).await?;
    let threads: Vec<u64> =
        sets.iter().flat_map(|set| set.rows()).filter_map(|row| row.number("id")).collect();
    let Some((first, workers)) = threads.split_first() else { return Ok(false) };
    if !sessions::kill(run, &[*first]).await?.not_allowed.is_empty() {
        return Ok(false);
    }
    sessions::kill(run, workers).await?;
    run.note("killed the SQL thread, which was inside a transaction that it had received only in part");
    Ok(true)
}

/// Stops an applier that the caller has found inside an incomplete transaction, as soon as the server allows it.
pub(super) async fn abort(
    run: &mut StepRun<'_>,
    name: &str,
    mut facts: ServerFacts,
) -> Result<ServerFacts, StepEnd> {
    let runs = |facts: &ServerFacts| channel(facts, name).is_some_and(|found| found.applier_running);
    let must_ask = runs(&facts) && !kill(run, &facts).await? && run.flavor() == Flavor::MySql;
    while runs(&facts) {
        if must_ask && run.time_left() > STOP_WAIT + RESERVE {
            facts = request_stop(run, name).await?;
        } else if run.time_left() > RESERVE {
            run.sleep(MAX_POLL_INTERVAL).await;
            facts = run.facts().await?;
        } else {
            let why = "the SQL thread is inside a transaction that it received only in part. MySQL waits 60 s for the \
                       rest, unless Quorate's account has SYSTEM_USER";
            return Err(run.unknown(why.into()));
        }
    }
    Ok(facts)
}

/// Tells a MySQL applier to stop, and waits for at most [`STOP_WAIT`]. The request stays in force after that. The
/// timeout exists only as a global variable, which is restored at once.
async fn request_stop(run: &mut StepRun<'_>, name: &str) -> Result<ServerFacts, StepEnd> {
    let variable = match run.profile()?.version.at_least((8, 0, 26)) {
        true => "rpl_stop_replica_timeout",
        false => "rpl_stop_slave_timeout",
    };
    let statements = [
        // The lowest value is taken for the remains of an attempt that was interrupted.
        format!(
            "SELECT CAST(IF(@@GLOBAL.{variable}={MIN_STOP_TIMEOUT_S},{DEFAULT_STOP_TIMEOUT_S},@@GLOBAL.{variable}) \
             AS UNSIGNED) INTO @quorate_stop_timeout"
        ),
        format!("SET GLOBAL {variable}={MIN_STOP_TIMEOUT_S}"),
        run.syntax()?.control("STOP", "SQL_THREAD", name),
    ];
    let failure = match run.change(&statements).await {
        Ok(_) => None,
        Err(BatchError::Statement(2, error)) if error.code() == Some(STOP_TIMED_OUT) => None,
        Err(failure @ BatchError::Statement(2, _)) => Some(failure),
        Err(failure) => return Err(run.fail(failure)),
    };
    let facts = run.change_all(&[format!("SET GLOBAL {variable}=@quorate_stop_timeout")]).await?;
    failure.map_or(Ok(facts), |failure| Err(run.fail(failure)))
}
