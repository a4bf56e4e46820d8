//! Steps for moves by binlog file and position: reading a replica's coordinates, and applying up to given
//! coordinates.

use std::time::Duration;

use super::{
    receiver::{Words, channel},
    sessions,
};
use crate::{
    core::step::{Stand, StepEnd},
    executor::batch::{Run, done},
    model::{facts::ServerFacts, server::Flavor},
    session::{Profile, ResultSet, Row, literal},
};

/// Polling interval for a replica that is applying.
const LOOK_AFTER: Duration = Duration::from_millis(20);

/// Reads the applier's coordinates in the source's binlogs and in the server's own. The applier is stopped,
/// read and restarted in one round trip, so that it resumes even if this node dies.
///
/// Parallel workers close their gaps before a stop returns, unless one of them failed. So the coordinates are
/// valid only after a stop without an error.
pub(super) async fn stand(run: &mut Run<'_>, name: &str) -> Result<StepEnd, StepEnd> {
    let (profile, syntax) = (run.profile()?, run.words()?);
    let facts = sessions::alone(run).await?;
    if !channel(&facts, name).is_some_and(|found| found.applier_running) {
        return Err(run.refuse("its SQL thread is not running, so its coordinates would be unreliable"));
    }
    let start = syntax.verb("START", "SQL_THREAD", name);
    let queries = [profile.channels(), profile.binlog_status(), start.as_str()];
    let response = run.change_and_ask_all(&[syntax.verb("STOP", "SQL_THREAD", name)], &queries).await;
    let (facts, results) = response.map_err(|stopped| run.ended(stopped))?;
    let Some(pair) = read(&results, name) else {
        run.change_all(&[start]).await?;
        return Err(run.unknown("the server did not report its binlog coordinates".to_owned()));
    };
    let mut end = done(facts);
    if let StepEnd::Done(report) = &mut end {
        report.stand = Some(pair);
    }
    Ok(end)
}

fn read(results: &[ResultSet], name: &str) -> Option<Stand> {
    let [channels, own, ..] = results else { return None };
    let is_this_channel = |row: &Row<'_>| {
        let channel_name = row.get("channel_name").or_else(|| row.get("connection_name")).unwrap_or_default();
        channel_name.eq_ignore_ascii_case(name)
    };
    let (status, own) = (channels.rows().find(is_this_channel)?, own.first()?);
    let stopped_cleanly =
        status.get("replica_sql_running") == Some("No") && status.number("last_sql_errno") == Some(0_u32);
    stopped_cleanly.then_some(Stand {
        applied: (status.filled("relay_source_log_file")?.to_owned(), status.number("exec_source_log_pos")?),
        written: (own.filled("file")?.to_owned(), own.number("position")?),
    })
}

/// Lets a stopped replica apply everything before the given coordinates in its source's binlogs, and nothing
/// after them.
pub(super) async fn go_on(
    run: &mut Run<'_>,
    name: &str,
    coordinates: (&str, u64),
) -> Result<StepEnd, StepEnd> {
    let (profile, syntax) = (run.profile()?, run.words()?);
    let mut facts = sessions::alone(run).await?;
    if !stands_at(&facts, name, coordinates) {
        facts = run.change_all(&[until(&profile, &syntax, name, coordinates)]).await?;
    }
    while !stands_at(&facts, name, coordinates) {
        let Some(found) = channel(&facts, name) else {
            return Err(run.refuse("the replication channel does not exist"));
        };
        if let Some((code, text)) = &found.applier_error {
            return Err(
                run.unknown(format!("the SQL thread stopped before the target position: {text} ({code})"))
            );
        }
        if !found.applier_running || run.left() <= LOOK_AFTER * 3 {
            let (file, position) = &found.executed_position;
            return Err(run.unknown(format!(
                "it has applied up to {file}:{position} instead of {}:{}",
                coordinates.0, coordinates.1
            )));
        }
        tokio::time::sleep(LOOK_AFTER).await;
        facts = run.facts().await?;
    }
    facts = run.change_all(&[syntax.verb("STOP", "", name)]).await?;
    match stands_at(&facts, name, coordinates) {
        true => Ok(done(facts)),
        false => Err(run.unknown("it applied past the target position".to_owned())),
    }
}

fn stands_at(facts: &ServerFacts, name: &str, (file, position): (&str, u64)) -> bool {
    channel(facts, name).is_some_and(|found| {
        (found.executed_position.0.as_str(), found.executed_position.1) == (file, position)
    })
}

fn until(profile: &Profile, syntax: &Words, name: &str, (file, position): (&str, u64)) -> String {
    let has_new_keywords = profile.flavor == Flavor::MySql && profile.version.at_least((8, 0, 23));
    let prefix = if has_new_keywords { "SOURCE" } else { "MASTER" };
    let clause = format!("UNTIL {prefix}_LOG_FILE={}, {prefix}_LOG_POS={position}", literal(file));
    match profile.flavor {
        // On MySQL the clause goes before `FOR CHANNEL`.
        Flavor::MySql => syntax.verb("START", &clause, name),
        Flavor::MariaDb => format!("{} {clause}", syntax.verb("START", "", name)),
    }
}
