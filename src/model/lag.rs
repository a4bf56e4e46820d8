//! How far a replica is behind: by what it is measured, and by what it was.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::query;

/// What policy has the lag of replicas read from, in place of what they say themselves.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LagSource {
    /// `DATABASE.TABLE`, written as pt-heartbeat does: each server that is written on has a row, `server_id` and `ts`.
    Table(String),
    /// A `SELECT` of one number, in seconds.
    Query(String),
}

impl LagSource {
    /// Whether it can be asked of a server; the sentence names the key.
    pub fn check(&self) -> Result<(), String> {
        let checked = match self {
            Self::Table(name) => table(name).map(drop).ok_or("its `table` is not DATABASE.TABLE".to_owned()),
            Self::Query(sql) => query::check(sql).map_err(|why| format!("its `query` {why}")),
        };
        checked.map_err(|why| format!("policy key `lag_by`: {why}"))
    }

    /// What is asked. Only differences of `ts` count, so that its time zone does not matter.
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

/// What one server answers to that.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Beats {
    /// The last beat of each server that ever wrote one, by `server_id`: microseconds of its writer's clock.
    Of(BTreeMap<u32, i64>),
    /// So many seconds behind; `None`: the query found nothing.
    Behind(Option<u64>),
}

/// By what the lag that is shown of a channel was measured.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LagBy {
    /// Policy asks for nothing else than the server's own figure.
    #[default]
    Server,
    /// By the heartbeat's table.
    Heartbeat,
    /// By policy's query.
    Query,
    /// By the server's own figure, though policy asks for another: why.
    ServerSince(String),
}

impl LagBy {
    /// Its stable name.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Server | Self::ServerSince(_) => "server",
            Self::Heartbeat => "heartbeat",
            Self::Query => "query",
        }
    }

    /// Why it is not what policy asks for; empty where it is.
    pub fn why(&self) -> &str {
        match self {
            Self::ServerSince(why) => why,
            _ => "",
        }
    }

    /// For fields that are left out where nothing is asked for.
    pub fn is_usual(&self) -> bool {
        *self == Self::Server
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_cannot_be_asked_is_refused_with_its_reason() {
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
