//! Measures lag with a heartbeat table, as the difference between the newest heartbeat on the primary and on
//! the replica.
//!
//! Only the row that is advancing on the primary counts. Rows left by former primaries and a stopped
//! heartbeat therefore do not appear as lag. No clocks are compared, because one clock wrote both timestamps.

use std::collections::BTreeMap;

use quorate_model::{
    lag::{LagBy, LagReading},
    server::ServerId,
};

/// A heartbeat that has not advanced for this long counts as stopped, and a reading of this age as stale.
const STALE_AFTER_MS: u64 = 10_000;

/// The newest heartbeat on the primary.
#[derive(Debug, Clone, Copy)]
struct NewestHeartbeat {
    server_id: u32,
    heartbeat_us: i64,
    /// When the heartbeat was last seen to advance.
    advanced_ms: Option<u64>,
}

/// The lag in seconds and its source, or the reason why it could not be measured.
type Measured = Result<(u64, LagBy), String>;

/// The lag of a cluster's servers, as one node reads it.
#[derive(Debug, Default)]
pub struct Lags {
    newest: Option<NewestHeartbeat>,
    measured: BTreeMap<ServerId, (u64, Measured)>,
}

impl Lags {
    /// Records a server's heartbeat reading, taken at `at_ms`.
    pub fn record(
        &mut self,
        server: &ServerId,
        is_primary: bool,
        reading: Result<LagReading, String>,
        at_ms: u64,
    ) {
        if let (true, Ok(LagReading::Of(rows))) = (is_primary, &reading) {
            self.track_primary(rows, at_ms);
        }
        let measured = match reading {
            Ok(LagReading::Behind(Some(lag_s))) => Ok((lag_s, LagBy::Query)),
            Ok(LagReading::Behind(None)) => Err("the lag query in policy returned no result".to_owned()),
            Ok(LagReading::Of(rows)) => self.lag_behind_primary(&rows, at_ms),
            Err(why) => Err(why),
        };
        self.measured.insert(server.clone(), (at_ms, measured));
    }

    fn track_primary(&mut self, rows: &BTreeMap<u32, i64>, at_ms: u64) {
        let Some((server_id, beat_us)) = rows.iter().max_by_key(|(_, beat_us)| **beat_us) else { return };
        let (server_id, beat_us) = (*server_id, *beat_us);
        self.newest = Some(match self.newest {
            Some(last) if (last.server_id, last.heartbeat_us) == (server_id, beat_us) => last,
            Some(_) => NewestHeartbeat { server_id, heartbeat_us: beat_us, advanced_ms: Some(at_ms) },
            // On the first reading it is unknown whether the heartbeat still advances.
            None => NewestHeartbeat { server_id, heartbeat_us: beat_us, advanced_ms: None },
        });
    }

    fn lag_behind_primary(&self, rows: &BTreeMap<u32, i64>, now_ms: u64) -> Measured {
        let is_advancing = |newest: &&NewestHeartbeat| {
            newest.advanced_ms.is_some_and(|at| now_ms.saturating_sub(at) <= STALE_AFTER_MS)
        };
        let newest = self
            .newest
            .as_ref()
            .filter(is_advancing)
            .ok_or("the heartbeat on the primary is not advancing")?;
        let own_us = rows.get(&newest.server_id).ok_or_else(|| {
            format!("no heartbeat from server_id {} has reached this replica", newest.server_id)
        })?;
        let behind_us = newest.heartbeat_us.saturating_sub(*own_us).max(0);
        Ok((behind_us.unsigned_abs() / 1_000_000, LagBy::Heartbeat))
    }

    /// Returns a server's lag and how it was measured. The fallback is `own_s`, the lag that the server
    /// itself reports.
    pub fn lag_of(&self, server: &ServerId, own_s: Option<u64>, now_ms: u64) -> (Option<u64>, LagBy) {
        let why = match self.measured.get(server) {
            Some((at_ms, _)) if now_ms.saturating_sub(*at_ms) > STALE_AFTER_MS => {
                "no recent heartbeat reading".to_owned()
            }
            Some((_, Ok((lag_s, by)))) => return (Some(*lag_s), by.clone()),
            Some((_, Err(why))) => why.clone(),
            None => "the heartbeat has not been read yet".to_owned(),
        };
        (own_s, LagBy::ServerSince(why))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::id;

    /// Returns a reading with one heartbeat for each `(server_id, second)`.
    fn rows(of: &[(u32, i64)]) -> Result<LagReading, String> {
        Ok(LagReading::Of(of.iter().map(|(id, s)| (*id, s * 1_000_000)).collect()))
    }

    fn why((lag_s, by): (Option<u64>, LagBy)) -> (Option<u64>, String) {
        assert_eq!(by.name(), "server");
        (lag_s, by.fallback_reason().to_owned())
    }

    #[test]
    fn a_replica_is_as_far_behind_as_its_last_beat() {
        let mut lags = Lags::default();
        lags.record(&id(1), true, rows(&[(1, 100)]), 1_000);
        lags.record(&id(2), false, rows(&[(1, 100)]), 1_100);
        assert_eq!(
            why(lags.lag_of(&id(2), Some(7), 1_200)).0,
            Some(7),
            "the heartbeat may have stopped long ago"
        );
        lags.record(&id(1), true, rows(&[(1, 101)]), 2_000);
        lags.record(&id(2), false, rows(&[(1, 71)]), 2_100);
        assert_eq!(lags.lag_of(&id(2), Some(0), 2_200), (Some(30), LagBy::Heartbeat));
        assert_eq!(
            why(lags.lag_of(&id(2), Some(0), 13_000)),
            (Some(0), "no recent heartbeat reading".into())
        );
    }

    #[test]
    fn rows_of_former_primaries_do_not_count_as_lag() {
        let mut lags = Lags::default();
        lags.record(&id(1), true, rows(&[(1, 100)]), 1_000);
        lags.record(&id(1), true, rows(&[(1, 101)]), 2_000);
        // Server 2 is now the primary and has written no heartbeat yet, so all rows are old on every server.
        lags.record(&id(2), true, rows(&[(1, 101)]), 13_000);
        lags.record(&id(3), false, rows(&[(1, 50)]), 13_100);
        let (lag_s, reason) = why(lags.lag_of(&id(3), Some(0), 13_200));
        assert_eq!((lag_s, reason.as_str()), (Some(0), "the heartbeat on the primary is not advancing"));
        // The new primary's first heartbeat has not reached the replica yet.
        lags.record(&id(2), true, rows(&[(1, 101), (2, 115)]), 15_000);
        lags.record(&id(3), false, rows(&[(1, 101)]), 15_001);
        assert_eq!(
            why(lags.lag_of(&id(3), Some(0), 15_100)).1,
            "no heartbeat from server_id 2 has reached this replica"
        );
        lags.record(&id(3), false, rows(&[(1, 101), (2, 115)]), 16_000);
        assert_eq!(lags.lag_of(&id(3), None, 16_100), (Some(0), LagBy::Heartbeat));
    }

    #[test]
    fn the_result_of_a_custom_lag_query_is_used_directly() {
        let mut lags = Lags::default();
        lags.record(&id(2), false, Ok(LagReading::Behind(Some(12))), 1_000);
        assert_eq!(lags.lag_of(&id(2), Some(0), 1_100), (Some(12), LagBy::Query));
        lags.record(&id(2), false, Err("1142: SELECT denied".into()), 2_000);
        assert_eq!(why(lags.lag_of(&id(2), None, 2_100)), (None, "1142: SELECT denied".into()));
    }
}
