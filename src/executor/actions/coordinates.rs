//! Steps for moves by binlog file and position: reading a replica's coordinates, and applying up to given
//! coordinates.

use std::time::Duration;

use super::{
    applier,
    receiver::{ReplicationSyntax, channel},
    sessions,
};
use crate::batch::{StepRun, done};
use quorate_core::step::{CoordinatePair, StepEnd, position::order};
use quorate_model::{facts::ServerFacts, server::Flavor};
use quorate_session::{Profile, ResultSet, Row, literal};

/// Polling interval for a replica that is applying.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Reads the applier's coordinates in the source's binlogs and in the server's own. The applier is stopped,
/// read and restarted in one round trip, so that it resumes even if this node dies.
///
/// Parallel workers close their gaps before a stop returns, unless one of them failed. So the coordinates are
/// valid only after a stop without an error.
pub(super) async fn read_coordinates(run: &mut StepRun<'_>, name: &str) -> Result<StepEnd, StepEnd> {
    let (profile, syntax) = (run.profile()?, run.syntax()?);
    let facts = sessions::kill_stale_sessions(run).await?;
    if !channel(&facts, name).is_some_and(|found| found.applier_running) {
        return Err(run.refuse("its SQL thread is not running, so its coordinates would be unreliable"));
    }
    applier::prepare_stop(run, name, &facts).await?;
    let start = syntax.control("START", "SQL_THREAD", name);
    let queries = [profile.channels(), profile.binlog_status(), start.as_str()];
    let response = run.change_and_query_all(&[syntax.control("STOP", "SQL_THREAD", name)], &queries).await;
    let (facts, results) = response.map_err(|failure| run.fail(failure))?;
    let Some(pair) = parse_coordinates(&results, name) else {
        run.change_all(&[start]).await?;
        return Err(run.unknown("the server did not report its binlog coordinates".to_owned()));
    };
    let mut end = done(facts);
    if let StepEnd::Done(report) = &mut end {
        report.stand = Some(pair);
    }
    Ok(end)
}

fn parse_coordinates(results: &[ResultSet], name: &str) -> Option<CoordinatePair> {
    let [channels, own, ..] = results else { return None };
    let is_this_channel = |row: &Row<'_>| {
        let channel_name = row.get("channel_name").or_else(|| row.get("connection_name")).unwrap_or_default();
        channel_name.eq_ignore_ascii_case(name)
    };
    let (status, own) = (channels.rows().find(is_this_channel)?, own.first()?);
    let stopped_cleanly =
        status.get("replica_sql_running") == Some("No") && status.number("last_sql_errno") == Some(0_u32);
    stopped_cleanly.then_some(CoordinatePair {
        applied: (
            status.non_empty("relay_source_log_file")?.to_owned(),
            status.number("exec_source_log_pos")?,
        ),
        written: (own.non_empty("file")?.to_owned(), own.number("position")?),
    })
}

/// Lets a stopped replica apply everything before the given coordinates in its source's binlogs, and nothing
/// after them.
pub(super) async fn apply_until(
    run: &mut StepRun<'_>,
    name: &str,
    coordinates: (&str, u64),
) -> Result<StepEnd, StepEnd> {
    let (profile, syntax) = (run.profile()?, run.syntax()?);
    let mut facts = sessions::kill_stale_sessions(run).await?;
    if !has_applied_exactly(&facts, name, coordinates) {
        facts = run.change_all(&[start_until_statement(&profile, &syntax, name, coordinates)]).await?;
    }
    while !has_applied_exactly(&facts, name, coordinates) {
        let Some(found) = channel(&facts, name) else {
            return Err(run.refuse("the replication channel does not exist"));
        };
        if let Some((code, text)) = &found.applier_error {
            return Err(
                run.unknown(format!("the SQL thread stopped before the target position: {text} ({code})"))
            );
        }
        // An applier that was already running, as after a restart, ignores the target.
        let is_past = order(&found.executed_position) > order(&(coordinates.0.to_owned(), coordinates.1));
        if is_past || !found.applier_running || run.time_left() <= POLL_INTERVAL * 3 {
            let (file, position) = &found.executed_position;
            return Err(run.unknown(format!(
                "it has applied up to {file}:{position} instead of {}:{}",
                coordinates.0, coordinates.1
            )));
        }
        run.sleep(POLL_INTERVAL).await;
        facts = run.facts().await?;
    }
    facts = run.change_all(&[syntax.control("STOP", "", name)]).await?;
    match has_applied_exactly(&facts, name, coordinates) {
        true => Ok(done(facts)),
        false => Err(run.unknown("it applied past the target position".to_owned())),
    }
}

fn has_applied_exactly(facts: &ServerFacts, name: &str, (file, position): (&str, u64)) -> bool {
    channel(facts, name).is_some_and(|found| {
        (found.executed_position.0.as_str(), found.executed_position.1) == (file, position)
    })
}

fn start_until_statement(
    profile: &Profile,
    syntax: &ReplicationSyntax,
    name: &str,
    (file, position): (&str, u64),
) -> String {
    let has_new_keywords = profile.flavor == Flavor::MySql && profile.version.at_least((8, 0, 23));
    let prefix = if has_new_keywords { "SOURCE" } else { "MASTER" };
    let clause = format!("UNTIL {prefix}_LOG_FILE={}, {prefix}_LOG_POS={position}", literal(file));
    match profile.flavor {
        // On MySQL the clause goes before `FOR CHANNEL`.
        Flavor::MySql => syntax.control("START", &clause, name),
        Flavor::MariaDb => format!("{} {clause}", syntax.control("START", "", name)),
    }
}
