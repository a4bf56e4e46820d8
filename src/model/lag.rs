//! Ways to measure replication lag.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::query;

/// A source of replication lag that the policy selects instead of the replica's own figure.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LagSource {
    /// A `DATABASE.TABLE` in pt-heartbeat's format: one row with `server_id` and `ts` for each server that
    /// writes heartbeats.
    Table(String),
    /// A `SELECT` that returns the lag in seconds.
    Query(String),
}

impl LagSource {
    /// Validates the table name or query. The error message names the policy key.
    pub fn check(&self) -> Result<(), String> {
        let checked = match self {
            Self::Table(name) => table(name).map(drop).ok_or("its `table` is not DATABASE.TABLE".to_owned()),
            Self::Query(sql) => query::check(sql).map_err(|why| format!("its `query` {why}")),
        };
        checked.map_err(|why| format!("policy key `lag_by`: {why}"))
    }

    /// Returns the query to run on a server. Only differences between `ts` values are used, so their time
    /// zone does not matter.
    pub fn sql(&self) -> String {
        match self {
            Self::Table(name) => {
                let (database, table) = table(name).unwrap_or_default();
                format!(
                    "SELECT server_id, TIMESTAMPDIFF(MICROSECOND, '2000-01-01 00:00:00', ts) AS beat_us \
                     FROM `{database}`.`{table}` ORDER BY ts DESC LIMIT 100"
                )
            }
            Self::Query(sql) => sql.clone(),
        }
    }
}

fn table(name: &str) -> Option<(&str, &str)> {
    let plain = |part: &str| {
        (1..=64).contains(&part.len())
            && part.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '$' | '-'))
    };
    name.split_once('.').filter(|(database, table)| plain(database) && plain(table))
}

/// One server's result for [`LagSource::sql`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LagReading {
    /// The latest heartbeat of each `server_id` in the table, in microseconds of the writer's clock.
    Of(BTreeMap<u32, i64>),
    /// The lag in seconds, or `None` if the query returned no value.
    Behind(Option<u64>),
}

/// How a channel's reported lag was measured.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LagBy {
    /// The server's own figure, because the policy selects no other source.
    #[default]
    Server,
    /// The heartbeat table.
    Heartbeat,
    /// The policy's query.
    Query,
    /// The server's own figure, because the source that the policy selects is unusable. Holds the reason.
    ServerSince(String),
}

impl LagBy {
    /// Returns the stable name that the API uses.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Server | Self::ServerSince(_) => "server",
            Self::Heartbeat => "heartbeat",
            Self::Query => "query",
        }
    }

    /// Returns why the policy's lag source was not used, or an empty string if it was.
    pub fn fallback_reason(&self) -> &str {
        match self {
            Self::ServerSince(why) => why,
            _ => "",
        }
    }

    /// Returns whether this is the default, which is omitted from serialized data.
    pub fn is_default(&self) -> bool {
        *self == Self::Server
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_lag_sources_are_refused_with_their_cause() {
        let table = |name: &str| LagSource::Table(name.into()).check();
        let query = |sql: &str| LagSource::Query(sql.into()).check();
        assert_eq!((table("percona.heartbeat"), query("SELECT max(lag) FROM meta.lag")), (Ok(()), Ok(())));
        for wrong in ["heartbeat", "a.b.c", "a.`b", ".b", ""] {
            assert!(table(wrong).unwrap_err().contains("DATABASE.TABLE"), "{wrong}");
        }
        assert!(query("DELETE FROM meta.lag").unwrap_err().contains("not a SELECT"));
        assert!(query("SELECT 1; DROP TABLE t").unwrap_err().contains("one statement"));
    }
}
