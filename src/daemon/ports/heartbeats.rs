//! Reads the heartbeat table or lag query that the policy's `lag_by` names, once a second on each watched
//! server. It uses its own connection, so that a locked table cannot block a probe.

use std::{sync::Arc, time::Duration};

use tokio::{sync::mpsc, task::AbortHandle, time::Instant};

use crate::{
    model::{
        lag::{Beats, LagSource},
        text::tame,
    },
    probe::{Outcome, ProbeEvent, ProbeTarget},
    session::{Account, Purpose, ResultSet, Session, SessionError, SessionOptions},
};

/// Interval from the end of one reading to the start of the next.
const EVERY: Duration = Duration::from_secs(1);
/// Timeout of one reading.
const WITHIN: Duration = Duration::from_secs(2);
/// Interval after a failed reading.
const AGAIN: Duration = Duration::from_secs(5);
/// Maximum length of a stored error message.
const WHY_MAX: usize = 200;

/// Reads the lag source of one server until it is dropped.
pub struct BeatReader(AbortHandle);

impl Drop for BeatReader {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl BeatReader {
    /// Starts reading and sends the results to `events`.
    pub fn start(
        account: Arc<Account>,
        node: u64,
        target: ProbeTarget,
        source: LagSource,
        events: mpsc::Sender<ProbeEvent>,
    ) -> Self {
        let work = async move {
            let mut session = None;
            loop {
                let began = Instant::now();
                let read = read(&mut session, &account, node, &target, &source).await;
                let interval = if read.is_ok() { EVERY } else { AGAIN };
                let outcome = Outcome::Beats(read.map_err(|error| tame(&error.to_string(), WHY_MAX)));
                let (server, address) = (target.server.clone(), target.address.clone());
                let event = ProbeEvent {
                    server,
                    address,
                    seq: 0,
                    began,
                    ended: Instant::now(),
                    fresh: false,
                    outcome,
                };
                if events.send(event).await.is_err() {
                    return;
                }
                tokio::time::sleep(interval).await;
            }
        };
        Self(tokio::spawn(work).abort_handle())
    }
}

async fn read(
    cached: &mut Option<Session>,
    account: &Account,
    node: u64,
    target: &ProbeTarget,
    source: &LagSource,
) -> Result<Beats, SessionError> {
    let mut session = match cached.take().filter(Session::is_open) {
        Some(session) => session,
        None => Session::open(&target.address, account, &SessionOptions::new(Purpose::Probe, node)).await?,
    };
    let sets = match session.version().is_binlog_server() {
        true => Err(SessionError::Protocol("a binlog server has no tables".into())),
        false => session.run(&source.sql(), WITHIN).await,
    };
    *cached = Some(session);
    understood(source, sets?.last())
}

fn understood(source: &LagSource, set: Option<&ResultSet>) -> Result<Beats, SessionError> {
    let rows = || set.into_iter().flat_map(ResultSet::rows);
    if let LagSource::Table(_) = source {
        let beat = |row: crate::session::Row<'_>| Some((row.number("server_id")?, row.number("beat_us")?));
        return Ok(Beats::Of(rows().filter_map(beat).collect()));
    }
    let Some(value) = rows().next().and_then(|row| row.only()) else { return Ok(Beats::Behind(None)) };
    match value.trim().parse::<f64>() {
        Ok(seconds) if seconds.is_finite() => Ok(Beats::Behind(Some(seconds.max(0.0) as u64))),
        _ => Err(SessionError::Protocol(format!(
            "the `lag_by` query returned `{}`, which is not a number",
            tame(value, 40)
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_are_understood_or_named() {
        let set = |columns: &[&str], row: &[Option<&str>]| {
            let texts = row.iter().map(|value| value.map(str::to_owned)).collect();
            ResultSet::new(columns.iter().map(|name| (*name).to_owned()).collect(), vec![texts])
        };
        let query = LagSource::Query("SELECT lag".into());
        let parse = |value| understood(&query, Some(&set(&["lag"], &[value])));
        assert_eq!(parse(Some("3.7")).unwrap(), Beats::Behind(Some(3)));
        assert_eq!(parse(Some("-1")).unwrap(), Beats::Behind(Some(0)));
        assert_eq!(parse(None).unwrap(), Beats::Behind(None));
        assert!(parse(Some("soon")).unwrap_err().to_string().contains("`soon`, which is not a number"));
        let table = LagSource::Table("a.b".into());
        let rows = set(&["server_id", "beat_us"], &[Some("7"), Some("-5")]);
        assert_eq!(understood(&table, Some(&rows)).unwrap(), Beats::Of([(7, -5)].into()));
    }
}
