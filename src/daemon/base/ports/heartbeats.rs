//! Reads the heartbeat table or lag query that the policy's `lag_by` names, once a second on each watched
//! server. It uses its own connection, so that a locked table cannot block a probe.

use std::{sync::Arc, time::Duration};

use tokio::{sync::mpsc, task::AbortHandle, time::Instant};

use quorate_model::{
    lag::{LagReading, LagSource},
    text::sanitize_text,
};
use quorate_probe::{Outcome, ProbeEvent, ProbeLoad, ProbeTarget};
use quorate_session::{
    FileUsage, Purpose, Resource, ResultSet, Session, SessionError, SessionOptions, keyring::Keyring,
    next_tick,
};

/// Interval from the end of one reading to the start of the next.
const INTERVAL: Duration = Duration::from_secs(1);
/// Timeout of one reading.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Interval after a failed reading.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Readings start on multiples of this interval, so that many share one wakeup of the thread.
const TICK: Duration = Duration::from_millis(10);
/// Maximum length of a stored error message.
const MAX_ERROR_LENGTH: usize = 200;

/// Reads the lag source of one server until it is dropped.
pub struct HeartbeatReader(AbortHandle);

impl Drop for HeartbeatReader {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl HeartbeatReader {
    /// Starts reading and sends the results to `events`.
    pub fn start(
        load: Arc<ProbeLoad>,
        keyring: Arc<Keyring>,
        node: u64,
        target: ProbeTarget,
        source: LagSource,
        events: mpsc::Sender<ProbeEvent>,
    ) -> Self {
        let work = async move {
            let mut session = None;
            loop {
                session = session.filter(Session::is_open);
                if session.is_none() {
                    tokio::time::sleep_until(load.reserve_background_login(Instant::now())).await;
                }
                let began = Instant::now();
                let read = Box::pin(read(&mut session, &keyring, node, &target, &source)).await;
                if matches!(read, Err(SessionError::Exhausted(_))) {
                    // The shortage is this node's problem, and says nothing about the lag source.
                    tokio::time::sleep(RETRY_INTERVAL).await;
                    continue;
                }
                let interval = if read.is_ok() { INTERVAL } else { RETRY_INTERVAL };
                let outcome =
                    Outcome::Beats(read.map_err(|error| sanitize_text(&error.to_string(), MAX_ERROR_LENGTH)));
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
                tokio::time::sleep_until(next_tick(Instant::now() + interval, TICK)).await;
            }
        };
        Self(tokio::spawn(work).abort_handle())
    }
}

async fn read(
    cached: &mut Option<Session>,
    keyring: &Keyring,
    node: u64,
    target: &ProbeTarget,
    source: &LagSource,
) -> Result<LagReading, SessionError> {
    let mut session = match cached.take() {
        Some(session) => session,
        None if !FileUsage::now().has_room() => return Err(Resource::Files.ran_out()),
        None => {
            let options = SessionOptions::new(Purpose::Probe, node);
            Session::open(&target.address, &keyring.for_server(&target.address)?.account, &options)
                .await?
                .into_probing()
        }
    };
    let sets = match session.version().is_binlog_server() {
        true => Err(SessionError::Protocol("a binlog server has no tables".into())),
        false => session.run(&source.sql(), TIMEOUT).await,
    };
    *cached = Some(session);
    parse_lag(source, sets?.last())
}

fn parse_lag(source: &LagSource, set: Option<&ResultSet>) -> Result<LagReading, SessionError> {
    let rows = || set.into_iter().flat_map(ResultSet::rows);
    if let LagSource::Table(_) = source {
        let beat = |row: quorate_session::Row<'_>| Some((row.number("server_id")?, row.number("beat_us")?));
        return Ok(LagReading::Of(rows().filter_map(beat).collect()));
    }
    let Some(value) = rows().next().and_then(|row| row.only()) else { return Ok(LagReading::Behind(None)) };
    match value.trim().parse::<f64>() {
        Ok(seconds) if seconds.is_finite() => Ok(LagReading::Behind(Some(seconds.max(0.0) as u64))),
        _ => Err(SessionError::Protocol(format!(
            "the `lag_by` query returned `{}`, which is not a number",
            sanitize_text(value, 40)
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
        let parse = |value| parse_lag(&query, Some(&set(&["lag"], &[value])));
        assert_eq!(parse(Some("3.7")).unwrap(), LagReading::Behind(Some(3)));
        assert_eq!(parse(Some("-1")).unwrap(), LagReading::Behind(Some(0)));
        assert_eq!(parse(None).unwrap(), LagReading::Behind(None));
        assert!(parse(Some("soon")).unwrap_err().to_string().contains("`soon`, which is not a number"));
        let table = LagSource::Table("a.b".into());
        let rows = set(&["server_id", "beat_us"], &[Some("7"), Some("-5")]);
        assert_eq!(parse_lag(&table, Some(&rows)).unwrap(), LagReading::Of([(7, -5)].into()));
    }
}
