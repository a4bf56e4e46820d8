//! Reads why a parallel applier of MySQL has failed. `SHOW REPLICA STATUS` only refers to the table of the workers.

use std::time::Duration;

use super::channels;
use crate::{Link, ResultSet, SessionError};
use quorate_model::{facts::ServerFacts, server::Flavor};

const QUERY: &str = "SELECT CHANNEL_NAME AS channel_name, LAST_ERROR_NUMBER AS number, LAST_ERROR_MESSAGE AS message \
    FROM performance_schema.replication_applier_status_by_worker WHERE LAST_ERROR_NUMBER<>0 ORDER BY LAST_ERROR_TIMESTAMP";

/// Replaces the text of each applier error by that of the worker which failed with the same number. This takes a round
/// trip only while an applier has an error.
pub(super) async fn add(
    session: &mut (dyn Link + 'static),
    facts: &mut ServerFacts,
    timeout: Duration,
) -> Result<(), SessionError> {
    if facts.identity.flavor != Flavor::MySql
        || facts.channels.iter().all(|channel| channel.applier_error.is_none())
    {
        return Ok(());
    }
    match session.run(QUERY, timeout).await {
        Ok(sets) => sets.iter().for_each(|set| replace_texts(facts, set)),
        Err(error) if error.keeps_session() => {}
        Err(error) => return Err(error),
    }
    Ok(())
}

/// Removes the advice to read the table of the workers. A step does not read it, and the probes do.
pub(super) fn without_referral((number, mut text): (u32, String)) -> (u32, String) {
    text.truncate(text.find(" See error log and/or performance_schema").unwrap_or(text.len()));
    (number, text)
}

fn replace_texts(facts: &mut ServerFacts, workers: &ResultSet) {
    for channel in &mut facts.channels {
        let Some((number, text)) = &mut channel.applier_error else { continue };
        let own = workers.rows().filter(|row| row.get("channel_name") == Some(&channel.name));
        let mut errors = own.filter_map(|row| channels::error(&row, "number", "message"));
        if let Some((_, cause)) = errors.find(|(found, _)| found == number) {
            *text = cause;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::samples;

    #[test]
    fn the_worker_with_the_channels_error_gives_the_text() {
        let mut facts = samples::facts(Flavor::MySql, 2);
        facts.channels[0].applier_error = Some((1062, "Coordinator stopped".into()));
        let rows = [
            ["other", "1062", "elsewhere"],
            ["", "3030", "an earlier worker failed"],
            ["", "1062", "Duplicate entry"],
        ];
        let rows = rows.map(|row| row.map(|value| Some(value.to_owned())).to_vec()).to_vec();
        replace_texts(
            &mut facts,
            &ResultSet::new(["channel_name", "number", "message"].map(String::from).to_vec(), rows),
        );
        assert_eq!(facts.channels[0].applier_error, Some((1062, "Duplicate entry".into())));
    }
}
