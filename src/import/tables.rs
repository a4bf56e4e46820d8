//! Reads orchestrator's state from its backend database. The tables are the same in SQLite and MySQL.

use std::{path::Path, time::Duration};

use super::{Downtime, State, server, sqlite::Database};
use quorate_model::{address::Address, datetime};
use quorate_session::{Account, Purpose, Session, SessionOptions};

/// The timeout for reading one table.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// The tables and columns to read, in the order that [`join`] expects. A downtime's end is in Unix seconds or
/// is UTC text.
const TABLES: [(&str, &[&str]); 8] = [
    ("database_instance", &["hostname", "port", "cluster_name", "data_center", "region"]),
    ("cluster_alias", &["cluster_name", "alias"]),
    ("cluster_alias_override", &["cluster_name", "alias"]),
    ("cluster_domain_name", &["cluster_name", "domain_name"]),
    ("candidate_database_instance", &["hostname", "port", "promotion_rule"]),
    (
        "database_instance_downtime",
        &["hostname", "port", "downtime_active", "end_timestamp", "owner", "reason"],
    ),
    ("database_instance_tags", &["hostname", "port", "tag_name", "tag_value"]),
    ("database_instance_pool", &["hostname", "port", "pool"]),
];

/// The rows of each table in [`TABLES`].
type Tables = [Vec<Vec<String>>; 8];

/// Reads the state from the SQLite file of an orchestrator node.
pub(crate) fn read_sqlite(file: &Path) -> Result<State, String> {
    let describe = |error| format!("{}: {error}", file.display());
    let database = Database::open(file).map_err(describe)?;
    let mut tables = Tables::default();
    for (rows, (table, columns)) in tables.iter_mut().zip(TABLES) {
        *rows = database.table(table, columns).map_err(describe)?;
    }
    if tables[0].is_empty() {
        return Err(format!("{} lists no servers; is it orchestrator's database?", file.display()));
    }
    Ok(join(&tables))
}

/// Reads the state from a MySQL backend at `USER:PASSWORD@HOST:PORT/SCHEMA`.
pub(crate) async fn read_mysql(address: &str) -> Result<State, String> {
    let usage = || "write --mysql USER:PASSWORD@HOST:PORT/SCHEMA".to_owned();
    let (login, location) = address.rsplit_once('@').ok_or_else(usage)?;
    let (user, password) = login.split_once(':').ok_or_else(usage)?;
    // orchestrator writes the address as `tcp(HOST:PORT)`, which is accepted too.
    let (server, schema) = location.split_once('/').ok_or_else(usage)?;
    let server = server.trim_start_matches("tcp(").trim_end_matches(')');
    let schema = schema.split('?').next().unwrap_or_default();
    if schema.is_empty() || !schema.chars().all(|c| c.is_alphanumeric() || "_-$".contains(c)) {
        return Err(usage());
    }
    let server = Address::parse_with_port(server, 3306).map_err(|error| error.to_string())?;
    let options =
        SessionOptions { login_within: Duration::from_secs(5), ..SessionOptions::new(Purpose::Probe, 0) };
    let opened = Session::open(
        &server,
        &Account { tls: quorate_session::Tls::Preferred, ..Account::plain(user, password) },
        &options,
    )
    .await;
    let mut session = opened.map_err(|error| format!("{server}: {error}"))?;
    let mut tables = Tables::default();
    for (rows, (table, columns)) in tables.iter_mut().zip(TABLES) {
        let each = columns.iter().enumerate().map(|(n, column)| match *column {
            "end_timestamp" => format!("UNIX_TIMESTAMP(end_timestamp) AS c{n}"),
            column => format!("`{column}` AS c{n}"),
        });
        let columns: Vec<String> = each.collect();
        let query = format!("SELECT {} FROM `{schema}`.`{table}`", columns.join(", "));
        let read =
            session.run(&query, READ_TIMEOUT).await.map_err(|error| format!("{schema}.{table}: {error}"))?;
        let value =
            |row: &quorate_session::Row<'_>, n| row.get(&format!("c{n}")).unwrap_or_default().to_owned();
        let found = read.first().into_iter().flat_map(|set| set.rows());
        *rows = found.map(|row| (0..columns.len()).map(|n| value(&row, n)).collect()).collect();
    }
    session.close().await;
    Ok(join(&tables))
}

fn join(tables: &Tables) -> State {
    let [servers, aliases, overrides, domains, rules, downtimes, tags, pools] = tables;
    let mut state = State::default();
    for row in servers {
        let [host, port, cluster, datacenter, region] = &row[..] else { continue };
        let Some(server) = server(host, port) else { continue };
        if !datacenter.is_empty() && !region.is_empty() {
            state.regions.insert(datacenter.clone(), region.clone());
        }
        if !datacenter.is_empty() {
            state.datacenters.insert(server.clone(), datacenter.clone());
        }
        state.clusters.entry(cluster.clone()).or_default().servers.push(server);
    }
    for row in aliases.iter().chain(overrides) {
        if let [name, alias] = &row[..]
            && let Some(cluster) = state.clusters.get_mut(name).filter(|_| alias != name)
        {
            cluster.alias.clone_from(alias);
        }
    }
    for row in domains {
        if let [name, domain] = &row[..]
            && let Some(cluster) = state.clusters.get_mut(name)
        {
            cluster.domain.clone_from(domain);
        }
    }
    let server_of = |row: &[String]| server(row.first()?, row.get(1)?);
    let is_set = |rule: &String| !rule.is_empty() && rule != "neutral";
    state.rules = rules
        .iter()
        .filter_map(|row| Some((server_of(row)?, row.get(2).filter(|r| is_set(r))?.clone())))
        .collect();
    state.tags = tags
        .iter()
        .filter_map(|row| Some((server_of(row)?, row.get(2)?.clone(), row.get(3)?.clone())))
        .collect();
    for row in pools {
        if let (Some(server), Some(pool)) = (server_of(row), row.get(2)) {
            state.pools.entry(pool.clone()).or_default().push(server);
        }
    }
    let active = downtimes.iter().filter(|row| row.get(2).is_some_and(|active| active == "1"));
    let downtime = |row: &Vec<String>| {
        let [_, _, _, until, owner, reason] = &row[..] else { return None };
        let until_s = until.parse().ok().or_else(|| datetime::parse_unix_seconds(until))?;
        Some(Downtime { server: server_of(row)?, owner: owner.clone(), reason: reason.clone(), until_s })
    };
    state.downtimes = active.filter_map(downtime).collect();
    state
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_are_joined_into_clusters() {
        let rows = |rows: &[&[&str]]| -> Vec<Vec<String>> {
            rows.iter().map(|row| row.iter().map(|value| (*value).to_owned()).collect()).collect()
        };
        let state = join(&[
            rows(&[
                &["db1", "3306", "db1:3306", "dc1", "eu"],
                &["db2", "3306", "db1:3306", "", ""],
                &["", "3306", "x", "", ""],
            ]),
            rows(&[&["db1:3306", "db1:3306"]]),
            rows(&[&["db1:3306", "orders"], &["gone:3306", "old"]]),
            rows(&[&["db1:3306", "orders.db.example"]]),
            rows(&[&["db2", "3306", "prefer"], &["db1", "3306", "neutral"]]),
            rows(&[
                &["db2", "3306", "1", "2026-12-23 04:00:00", "anna", "disk"],
                &["db1", "3306", "", "2026-12-23 04:00:00", "anna", "over"],
            ]),
            rows(&[&["db2", "3306", "role", "backup"]]),
            rows(&[&["db2", "3306", "web"]]),
        ]);
        let orders = &state.clusters["db1:3306"];
        assert_eq!((orders.alias.as_str(), orders.domain.as_str()), ("orders", "orders.db.example"));
        assert_eq!(orders.servers, ["db1:3306", "db2:3306"]);
        assert_eq!((state.datacenters.len(), state.regions["dc1"].as_str()), (1, "eu"));
        assert_eq!(
            state.rules.into_iter().collect::<Vec<_>>(),
            [("db2:3306".to_owned(), "prefer".to_owned())]
        );
        assert_eq!((state.downtimes.len(), state.downtimes[0].until_s), (1, 1_797_998_400));
        assert_eq!(state.pools["web"], ["db2:3306"]);
    }
}
