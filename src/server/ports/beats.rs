//! Reading of each watched server what policy `lag_by` names, once a second over a connection of its own: a locked table must
//! not hold up a probe.

use std::{sync::Arc, time::Duration};

use tokio::{sync::mpsc, task::AbortHandle, time::Instant};

use crate::{
    model::{
        lag::{Beats, LagSource},
        words::tame,
    },
    probe::{Outcome, ProbeEvent, ProbeTarget},
    session::{Account, Purpose, ResultSet, Session, SessionError, SessionOptions},
};

/// From the end of one reading to the next.
const EVERY: Duration = Duration::from_secs(1);
/// Bound of one.
const WITHIN: Duration = Duration::from_secs(2);
/// Pause after one that failed.
const AGAIN: Duration = Duration::from_secs(5);
/// Longest reason that is kept.
const WHY_MAX: usize = 200;

/// Reads one server until it is dropped.
pub struct BeatReader(AbortHandle);

impl Drop for BeatReader {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl BeatReader {
    /// Begins; what is read goes to `events`.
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
                let pause = if read.is_ok() { EVERY } else { AGAIN };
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
                tokio::time::sleep(pause).await;
            }
        };
        Self(tokio::spawn(work).abort_handle())
    }
}

async fn read(
    held: &mut Option<Session>,
    account: &Account,
    node: u64,
    target: &ProbeTarget,
    source: &LagSource,
) -> Result<Beats, SessionError> {
    let mut session = match held.take().filter(Session::is_open) {
        Some(session) => session,
        None => Session::open(&target.address, account, &SessionOptions::new(Purpose::Probe, node)).await?,
    };
    let sets = match session.version().is_binlog_server() {
        true => Err(SessionError::Protocol("a binlog server has no tables".into())),
        false => session.run(&source.sql(), WITHIN).await,
    };
    *held = Some(session);
    understood(source, sets?.last())
}

fn understood(source: &LagSource, set: Option<&ResultSet>) -> Result<Beats, SessionError> {
    let rows = || set.into_iter().flat_map(ResultSet::rows);
    if let LagSource::Table(_) = source {
        let beat = |row: crate::session::Row<'_>| Some((row.number("server_id")?, row.number("beat_us")?));
        return Ok(Beats::Of(rows().filter_map(beat).collect()));
    }
    let Some(told) = rows().next().and_then(|row| row.only()) else { return Ok(Beats::Behind(None)) };
    match told.trim().parse::<f64>() {
        Ok(seconds) if seconds.is_finite() => Ok(Beats::Behind(Some(seconds.max(0.0) as u64))),
        _ => Err(SessionError::Protocol(format!("policy's query answers `{}`, no number", tame(told, 40)))),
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
        let said = |value| understood(&query, Some(&set(&["lag"], &[value])));
        assert_eq!(said(Some("3.7")).unwrap(), Beats::Behind(Some(3)));
        assert_eq!(said(Some("-1")).unwrap(), Beats::Behind(Some(0)));
        assert_eq!(said(None).unwrap(), Beats::Behind(None));
        assert!(said(Some("soon")).unwrap_err().to_string().contains("`soon`, no number"));
        let table = LagSource::Table("a.b".into());
        let rows = set(&["server_id", "beat_us"], &[Some("7"), Some("-5")]);
        assert_eq!(understood(&table, Some(&rows)).unwrap(), Beats::Of([(7, -5)].into()));
    }
}
