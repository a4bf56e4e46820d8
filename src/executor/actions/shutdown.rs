//! Tells a shutdown of MySQL from a crash. A shutdown ends the wait for acknowledgements, and clients may then see
//! commits succeed that no replica has. Only a shutdown closes the binlog with a `Stop` event.

use crate::{
    core::step::{StepEnd, StepReport},
    executor::{
        batch::StepRun,
        binlog::{LogError, reader::Reader},
    },
    session::{ResultSet, literal},
};

/// The size of a `Stop` event, with and without a checksum.
const STOP_EVENT_BYTES: [u64; 2] = [23, 19];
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
    let note = why.clone().unwrap_or_default();
    Ok(StepEnd::Done(StepReport { note, unmatched: why.map(Into::into), ..StepReport::default() }))
}

/// Returns why the server may have been shut down.
async fn doubt(reader: &mut Reader<'_>, from: Option<&str>) -> Result<Option<String>, LogError> {
    let sets = reader.try_query("SHOW BINARY LOGS").await??;
    let rows = sets.iter().flat_map(ResultSet::rows);
    let files: Vec<(&str, u64)> = rows
        .filter_map(|row| {
            let header = if row.get("encrypted") == Some("Yes") { ENCRYPTION_HEADER_BYTES } else { 0 };
            Some((row.get("log_name")?, row.number::<u64>("file_size")?.saturating_sub(header)))
        })
        .collect();
    let Some((_, closed)) = files.split_last() else { return Ok(None) };
    let first = match from {
        Some(from) => files.iter().position(|(name, _)| *name == from),
        None => Some(closed.len().saturating_sub(1)),
    };
    let Some(first) = first else { return Ok(Some("the binlog of its failure is gone".into())) };
    for (name, end) in &closed[first..] {
        // A file that cannot be read gives the same error as a position without an event.
        reader.try_query(&format!("SHOW BINLOG EVENTS IN {} FROM 4 LIMIT 0,1", literal(name))).await??;
        for position in STOP_EVENT_BYTES.map(|bytes| end.saturating_sub(bytes)) {
            let sql = format!("SHOW BINLOG EVENTS IN {} FROM {position} LIMIT 0,1", literal(name));
            let events = match reader.try_query(&sql).await? {
                Err(error) if error.code() == Some(NO_EVENT_THERE) => continue,
                result => result?,
            };
            if events.iter().flat_map(ResultSet::rows).any(|row| row.get("event_type") == Some("Stop")) {
                return Ok(Some(format!("{name} ends with a shutdown")));
            }
        }
    }
    Ok(None)
}
