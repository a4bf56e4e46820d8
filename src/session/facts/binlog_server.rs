//! The facts of a binlog server. It takes one statement at a time, knows few, and fills most columns with constants (MaxScale 21.06).

use std::time::Duration;

use tokio::time::Instant;

use super::{channels, parse::Answers};
use crate::{
    model::{
        facts::{Channel, Receiver, SemiSync, ServerFacts},
        gtid::GtidSet,
        server::{Flavor, Identity, Version},
    },
    session::{ResultSet, Session, SessionError, dialect::Part},
};

/// Asks it.
pub(super) async fn read(session: &mut Session, within: Duration) -> Result<ServerFacts, SessionError> {
    let until = Instant::now() + within;
    let mut sets = Vec::new();
    for sql in ["SELECT @@server_id", "SHOW ALL SLAVES STATUS"] {
        let left = until.saturating_duration_since(Instant::now());
        sets.push(session.run(sql, left).await?.into_iter().next().unwrap_or_default());
    }
    facts(session.version().clone(), &sets)
}

/// `sets`: its number, and its channel.
fn facts(version: Version, sets: &[ResultSet]) -> Result<ServerFacts, SessionError> {
    let parts = [Part::Variables, Part::Channels].map(|part| (part, String::new()));
    let answers = Answers::new(Flavor::MariaDb, &parts, sets);
    let server_id = answers.of(Part::Variables).and_then(|set| set.first()?.only()?.parse().ok());
    let server_id = server_id.ok_or_else(|| SessionError::Protocol("the server gave no server_id".into()))?;
    let status = answers.of(Part::Channels).and_then(ResultSet::first);
    let error = status.and_then(|row| channels::error(&row, "last_errno", "last_error"));
    let channels: Vec<Channel> =
        channels::read(&answers)?.into_iter().map(|told| channel(told, error.clone())).collect();
    Ok(ServerFacts {
        identity: Identity { flavor: Flavor::MariaDb, server_uuid: None, server_id, server_uid: None },
        version,
        started_at_s: None,
        uptime_s: None,
        reports_as: None,
        read_only: true,
        super_read_only: None,
        offline_mode: None,
        gtid_on: true,
        executed: channels
            .first()
            .map_or(GtidSet::empty(Flavor::MariaDb), |channel| channel.received.clone()),
        purged: None,
        log_bin: true,
        log_replica_updates: true,
        binlog_format: None,
        semi_sync: SemiSync::default(),
        connections: None,
        channels,
        replicas: None,
        dump_clients: None,
        durability: None,
        claims: None,
        alliance: None,
        routine: None,
    })
}

/// Without what it makes up: heartbeats that never grow would testify to a dead source. The number that it gives for its source is
/// that of whoever wrote the last event. What it has received it serves: it has no applier that could stand.
fn channel(told: Channel, error: Option<(u32, String)>) -> Channel {
    Channel {
        source_server_id: None,
        receiver_error: error.filter(|_| told.receiver != Receiver::Running),
        applier_running: true,
        executed_position: told.read_position.clone(),
        lag_s: None,
        heartbeat_period_ms: None,
        heartbeats: None,
        ..told
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn one_row(pairs: &[(&str, &str)]) -> ResultSet {
        let (names, values) =
            pairs.iter().map(|(name, value)| ((*name).into(), Some((*value).into()))).unzip();
        ResultSet::new(names, vec![values])
    }

    #[test]
    fn its_constants_are_no_facts_and_its_error_is_the_receivers() {
        let status = one_row(&[
            ("Master_Host", "db1"),
            ("Master_Port", "3306"),
            ("Slave_IO_Running", "Connecting"),
            ("Last_Errno", "2002"),
            ("Last_Error", "no way there"),
            ("Last_IO_Errno", "0"),
            ("Seconds_Behind_Master", "0"),
            ("Master_Server_Id", "7"),
            ("Using_Gtid", "Slave_Pos"),
            ("Gtid_IO_Pos", "0-7-120"),
            ("Slave_received_heartbeats", "42"),
            ("Slave_heartbeat_period", "1"),
        ]);
        let version = "10.11.19-MariaDB-BinlogRouter".parse().unwrap();
        let facts = facts(version, &[one_row(&[("@@server_id", "900")]), status]).unwrap();
        assert_eq!((facts.identity.server_id, facts.executed.to_string()), (900, "0-7-120".into()));
        let [channel] = &facts.channels[..] else { panic!("{:?}", facts.channels) };
        assert_eq!(channel.receiver_error, Some((2002, "no way there".into())));
        assert_eq!((channel.heartbeats, channel.heartbeat_period_ms, channel.lag_s), (None, None, None));
        assert_eq!(channel.source_server_id, None);
    }
}
