//! Tells a shutdown from a crash: only a shutdown closes the binlog with a `Stop` event.
//!
//! A shutdown of MySQL ends the wait for acknowledgements, and clients may then see commits succeed that no replica has. A
//! crash with a lazy redo log leaves the tables behind the binlog.

use crate::{
    batch::StepRun,
    binlog::{LogError, reader::Reader},
};
use quorate_core::step::{Coordinates, Finding, StepEnd, StepReport, position::binlog_number};
use quorate_model::{gtid::GtidSet, server::Flavor};
use quorate_session::{ResultSet, literal};

/// The size of a `Stop` event, with and without a checksum.
const STOP_EVENT_BYTES: [u64; 2] = [23, 19];
/// The same for a `Rotate` event, without the name of the next file.
const ROTATE_EVENT_BYTES: [u64; 2] = [31, 27];
/// The number of newest binlogs that are searched for the end of the previous run.
const FILES_MAX: usize = 100;
/// The number of events at the start of a binlog that are searched for a repeated transaction.
const FIRST_EVENTS: usize = 1_000;
/// The header of an encrypted binlog, which counts towards its size but not towards its positions.
const ENCRYPTION_HEADER_BYTES: u64 = 512;
/// The error for a position at which no event begins.
const NO_EVENT_THERE: u16 = 1220;

pub(super) async fn find(run: &mut StepRun<'_>, from: Option<&str>) -> Result<StepEnd, StepEnd> {
    let search = async {
        let mut reader = Reader::open(&run.options, &run.target().address, run.until).await?;
        let found = doubt(&mut reader, from).await;
        reader.close().await;
        found
    };
    let why = match search.await {
        Ok(why) => why,
        Err(LogError::Permanent(why)) => Some(why),
        Err(LogError::Transient(why)) => return Err(run.refuse(why)),
    };
    Ok(StepEnd::Done(StepReport::of_search(why.map(Finding::PossibleShutdown))))
}

/// Returns why the server may have been shut down.
async fn doubt(reader: &mut Reader<'_>, from: Option<&str>) -> Result<Option<String>, LogError> {
    let files = binlog_ends(reader).await?;
    let Some((_, closed)) = files.split_last() else { return Ok(None) };
    let first = match from {
        Some(from) => files.iter().position(|(name, _)| name == from),
        None => Some(closed.len().saturating_sub(1)),
    };
    let Some(first) = first else { return Ok(Some("the binlog of its failure is gone".into())) };
    for file in &closed[first..] {
        if ends_with(reader, file, "Stop", STOP_EVENT_BYTES).await? {
            return Ok(Some(format!("{} ends with a shutdown", file.0)));
        }
    }
    Ok(None)
}

pub(super) async fn find_crash(
    run: &mut StepRun<'_>,
    from_binlog: Option<u32>,
    was_replica: bool,
) -> Result<StepEnd, StepEnd> {
    // That binlog is recovered together with the tables.
    if run.profile()?.has_innodb_binlog {
        return Ok(StepEnd::Done(StepReport::default()));
    }
    let has_binlog = run.facts().await?.log_bin;
    // Asked first, so that the binlog already shows what the replica has fetched twice.
    let has_caught_up = was_replica && run.flavor() == Flavor::MariaDb && has_refetched(run).await?;
    let search = async {
        if !has_binlog {
            return Ok(Some("it has no binlog that could show a shutdown".to_owned()));
        }
        let mut reader = Reader::open(&run.options, &run.target().address, run.until).await?;
        let found = crash(&mut reader, from_binlog, has_caught_up).await;
        reader.close().await;
        found
    };
    let why = match search.await {
        Ok(why) => why,
        Err(LogError::Permanent(why)) => Some(why),
        Err(LogError::Transient(why)) => return Err(run.refuse(why)),
    };
    Ok(StepEnd::Done(StepReport::of_search(why.map(Finding::PossibleCrash))))
}

/// Returns the evidence of a crash since the binlog with the number `from` was begun. Without a shutdown in the binlogs
/// that are left, the file that would show the crash may have been purged.
async fn crash(
    reader: &mut Reader<'_>,
    from: Option<u32>,
    has_caught_up: bool,
) -> Result<Option<String>, LogError> {
    let files = binlog_ends(reader).await?;
    let mut has_ended = false;
    for (index, pair) in files.windows(2).enumerate().rev().take(FILES_MAX) {
        let [file, (next, _)] = pair else { continue };
        if binlog_number(&file.0).zip(from).is_some_and(|(number, from)| number < from) {
            break;
        }
        if ends_with(reader, file, "Rotate", ROTATE_EVENT_BYTES.map(|bytes| bytes + next.len() as u64))
            .await?
        {
            continue;
        }
        let is_harmless = ends_with(reader, file, "Stop", STOP_EVENT_BYTES).await?
            || has_caught_up && !repeats_gtids(reader, &files[index + 1..]).await?;
        if !is_harmless {
            return Ok(Some(format!("{} ends without a shutdown", file.0)));
        }
        has_ended = true;
    }
    Ok((!has_ended).then(|| "none of its binlogs shows a shutdown".into()))
}

/// Returns whether one of these MariaDB binlogs begins with transactions that an earlier one has. A replica of this
/// server would apply them twice.
async fn repeats_gtids(reader: &mut Reader<'_>, files: &[Coordinates]) -> Result<bool, LogError> {
    for (name, _) in files {
        let sql = format!("SHOW BINLOG EVENTS IN {} FROM 4 LIMIT 0,{FIRST_EVENTS}", literal(name));
        let events = reader.try_query(&sql).await??;
        let mut earlier = GtidSet::empty(Flavor::MariaDb);
        for row in events.iter().flat_map(ResultSet::rows) {
            let parse = |text| GtidSet::parse(Flavor::MariaDb, text).ok();
            match row.get("event_type").zip(row.get("info")) {
                Some(("Gtid_list", list)) => {
                    earlier.merge(&parse(list.trim_matches(['[', ']'])).ok_or_else(|| {
                        LogError::Permanent(format!("{name} begins with an unreadable list of GTIDs"))
                    })?)
                }
                Some(("Gtid", info)) => {
                    let gtid = info.rsplit_once("GTID ").and_then(|(_, rest)| parse(rest.split(' ').next()?));
                    if gtid.is_none_or(|gtid| !gtid.at_or_before(&earlier).is_empty()) {
                        return Ok(true);
                    }
                }
                _ => {}
            }
        }
    }
    Ok(false)
}

/// Returns whether a MariaDB replica's own position has reached the end of its binlog. That position is stored in a table,
/// and a channel by GTID continues from it.
async fn has_refetched(run: &mut StepRun<'_>) -> Result<bool, StepEnd> {
    let facts = run.facts().await?;
    let [channel] = &facts.channels[..] else { return Ok(false) };
    let sets = run.query("SELECT @@gtid_binlog_state AS logged, @@gtid_slave_pos AS applied").await?;
    let read = |column| GtidSet::parse(Flavor::MariaDb, sets.first()?.first()?.get(column)?).ok();
    let Some((logged, applied)) = read("logged").zip(read("applied")).filter(|_| channel.by_gtid) else {
        return Ok(false);
    };
    let logged = logged.subtract(&logged.written_by(&facts.identity));
    match logged.subtract(&logged.at_or_before(&applied)).is_empty() {
        false if channel.replicates() => Err(run.refuse("it is still fetching what its tables have lost")),
        has_all => Ok(has_all),
    }
}

/// Returns each binlog with the position of its end, oldest first.
async fn binlog_ends(reader: &mut Reader<'_>) -> Result<Vec<Coordinates>, LogError> {
    let sets = reader.try_query("SHOW BINARY LOGS").await??;
    let ends = sets.iter().flat_map(ResultSet::rows).filter_map(|row| {
        let header = if row.get("encrypted") == Some("Yes") { ENCRYPTION_HEADER_BYTES } else { 0 };
        Some((row.get("log_name")?.to_owned(), row.number::<u64>("file_size")?.saturating_sub(header)))
    });
    Ok(ends.collect())
}

/// Returns whether a binlog ends with an event of this kind, which has one of these sizes.
async fn ends_with(
    reader: &mut Reader<'_>,
    (name, end): &Coordinates,
    kind: &str,
    sizes: [u64; 2],
) -> Result<bool, LogError> {
    // A file that cannot be read gives the same error as a position without an event.
    reader.try_query(&format!("SHOW BINLOG EVENTS IN {} FROM 4 LIMIT 0,1", literal(name))).await??;
    for position in sizes.map(|bytes| end.saturating_sub(bytes)) {
        let sql = format!("SHOW BINLOG EVENTS IN {} FROM {position} LIMIT 0,1", literal(name));
        let events = match reader.try_query(&sql).await? {
            Err(error) if error.code() == Some(NO_EVENT_THERE) => continue,
            result => result?,
        };
        if events.iter().flat_map(ResultSet::rows).any(|row| row.get("event_type") == Some(kind)) {
            return Ok(true);
        }
    }
    Ok(false)
}
