//! Reads the facts of a binlog server. It accepts one statement at a time, supports only a few, and fills
//! most columns with constants (MaxScale 21.06).

use std::time::Duration;

use tokio::time::Instant;

use super::{channels, parse::PartResults};
use crate::{Link, ResultSet, SessionError, dialect::Part};
use quorate_model::{
    facts::{Channel, Receiver, SemiSync, ServerFacts},
    gtid::GtidSet,
    server::{Flavor, Identity, Version},
};

pub(super) async fn read(
    session: &mut (dyn Link + 'static),
    timeout: Duration,
) -> Result<ServerFacts, SessionError> {
    let deadline = Instant::now() + timeout;
    let mut sets = Vec::new();
    for sql in ["SELECT @@server_id", "SHOW ALL SLAVES STATUS"] {
        let remaining = deadline.saturating_duration_since(Instant::now());
        sets.push(session.run(sql, remaining).await?.into_iter().next().unwrap_or_default());
    }
    facts(session.version().clone(), &sets)
}

/// Builds the facts from two result sets: the server id and the channel status.
fn facts(version: Version, sets: &[ResultSet]) -> Result<ServerFacts, SessionError> {
    let parts = [Part::Variables, Part::Channels].map(|part| (part, String::new()));
    let results = PartResults::new(Flavor::MariaDb, &parts, sets);
    let server_id = results.get(Part::Variables).and_then(|set| set.first()?.only()?.parse().ok());
    let server_id =
        server_id.ok_or_else(|| SessionError::Protocol("the server returned no server_id".into()))?;
    let status = results.get(Part::Channels).and_then(ResultSet::first);
    let error = status.and_then(|row| channels::error(&row, "last_errno", "last_error"));
    let channels: Vec<Channel> =
        channels::read(&results)?.into_iter().map(|reported| channel(reported, error.clone())).collect();
    Ok(ServerFacts {
        identity: Identity { flavor: Flavor::MariaDb, server_uuid: None, server_id, server_uid: None },
        version,
        started_at_s: None,
        offers_tls: None,
        has_innodb_binlog: false,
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
        replication_group: None,
        routine: None,
        replica_connections: None,
        unacknowledged_commits: None,
    })
}

/// Removes the values that a binlog server invents. Its heartbeat count never grows, which would look like
/// evidence of a dead source. Its source server id is really the origin of the last event. It serves whatever
/// it has received, so there is no applier that could be stopped.
fn channel(reported: Channel, error: Option<(u32, String)>) -> Channel {
    Channel {
        source_server_id: None,
        receiver_error: error.filter(|_| reported.receiver != Receiver::Running),
        applier_running: true,
        executed_position: reported.read_position.clone(),
        lag_s: None,
        heartbeat_period_ms: None,
        heartbeats: None,
        ..reported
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
    fn invented_values_are_dropped_and_the_error_belongs_to_the_receiver() {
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
