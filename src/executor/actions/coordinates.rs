//! Moves by file and position: where a server stands in its source's binlogs and in its own at one moment, and going on up to such a
//! place.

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

/// Between two looks at one that goes on.
const LOOK_AFTER: Duration = Duration::from_millis(20);

/// Stops the applier, reads both places, and starts it: in one round trip, so that the server goes on whatever becomes of this node.
/// Parallel workers close their gaps before a stop returns, unless one of them failed: only a stop without an error counts.
pub(super) async fn stand(run: &mut Run<'_>, name: &str) -> Result<StepEnd, StepEnd> {
    let (profile, words) = (run.profile()?, run.words()?);
    let facts = sessions::alone(run).await?;
    if !channel(&facts, name).is_some_and(|found| found.applier_running) {
        return Err(run.refuse("its applier does not run: where it stands would say nothing"));
    }
    let start = words.verb("START", "SQL_THREAD", name);
    let questions = [profile.channels(), profile.binlog_status(), start.as_str()];
    let asked = run.change_and_ask_all(&[words.verb("STOP", "SQL_THREAD", name)], &questions).await;
    let (facts, answers) = asked.map_err(|stopped| run.ended(stopped))?;
    let Some(stand) = read(&answers, name) else {
        run.change_all(&[start]).await?;
        return Err(run.unknown("it does not say where it stands".to_owned()));
    };
    let mut end = done(facts);
    if let StepEnd::Done(report) = &mut end {
        report.stand = Some(stand);
    }
    Ok(end)
}

fn read(answers: &[ResultSet], name: &str) -> Option<Stand> {
    let [channels, own, ..] = answers else { return None };
    let named = |row: &Row<'_>| {
        let called = row.get("channel_name").or_else(|| row.get("connection_name")).unwrap_or_default();
        called.eq_ignore_ascii_case(name)
    };
    let (of_source, own) = (channels.rows().find(named)?, own.first()?);
    let is_at_rest = of_source.get("replica_sql_running") == Some("No")
        && of_source.number("last_sql_errno") == Some(0_u32);
    is_at_rest.then_some(Stand {
        applied: (
            of_source.filled("relay_source_log_file")?.to_owned(),
            of_source.number("exec_source_log_pos")?,
        ),
        written: (own.filled("file")?.to_owned(), own.number("position")?),
    })
}

/// Lets a stopped replica apply what stands before this place of its source's binlogs, and nothing behind it.
pub(super) async fn go_on(run: &mut Run<'_>, name: &str, place: (&str, u64)) -> Result<StepEnd, StepEnd> {
    let (profile, words) = (run.profile()?, run.words()?);
    let mut facts = sessions::alone(run).await?;
    if !stands_at(&facts, name, place) {
        facts = run.change_all(&[until(&profile, &words, name, place)]).await?;
    }
    while !stands_at(&facts, name, place) {
        let Some(found) = channel(&facts, name) else { return Err(run.refuse("there is no such channel")) };
        if let Some((code, text)) = &found.applier_error {
            return Err(run.unknown(format!("it stopped on the way: {text} ({code})")));
        }
        if !found.applier_running || run.left() <= LOOK_AFTER * 3 {
            let (file, position) = &found.executed_position;
            return Err(
                run.unknown(format!("it stands at {file}:{position}, not at {}:{}", place.0, place.1))
            );
        }
        tokio::time::sleep(LOOK_AFTER).await;
        facts = run.facts().await?;
    }
    facts = run.change_all(&[words.verb("STOP", "", name)]).await?;
    match stands_at(&facts, name, place) {
        true => Ok(done(facts)),
        false => Err(run.unknown("it went on beyond that place".to_owned())),
    }
}

fn stands_at(facts: &ServerFacts, name: &str, (file, position): (&str, u64)) -> bool {
    channel(facts, name).is_some_and(|found| {
        (found.executed_position.0.as_str(), found.executed_position.1) == (file, position)
    })
}

fn until(profile: &Profile, words: &Words, name: &str, (file, position): (&str, u64)) -> String {
    let new = profile.flavor == Flavor::MySql && profile.version.at_least((8, 0, 23));
    let noun = if new { "SOURCE" } else { "MASTER" };
    let place = format!("UNTIL {noun}_LOG_FILE={}, {noun}_LOG_POS={position}", literal(file));
    match profile.flavor {
        // Before the channel's name.
        Flavor::MySql => words.verb("START", &place, name),
        Flavor::MariaDb => format!("{} {place}", words.verb("START", "", name)),
    }
}
