//! Writes the ownership markers: tables in the `quorate` schema that say which group manages a cluster.

use super::verify;
use crate::{
    batch::{StepRun, done},
    write_probe,
};
use quorate_core::{plan::channels::WriteObstacle, step::StepEnd};
use quorate_model::{
    facts::{Channel, Receiver, ServerFacts},
    ownership::OwnershipMarker,
    server::Flavor,
};
use quorate_session::literal;

/// Creates `marker` and drops the markers in `instead_of`. Every statement also succeeds on a replica
/// that lacks the schema or already has the table.
pub(super) async fn write_markers(
    run: &mut StepRun<'_>,
    marker: Option<&OwnershipMarker>,
    instead_of: &[OwnershipMarker],
) -> Result<StepEnd, StepEnd> {
    let facts = run.facts().await?;
    if !facts.writable() || is_replica(run, &facts).await? {
        return Err(run.refuse("ownership markers can only be written on a writable primary"));
    }
    let statements = statements(&run.options.group, marker, instead_of).map_err(|why| run.refuse(why))?;
    match run.options.write_obstacle(&run.target().address) {
        None => Ok(done(run.change_all(&statements).await?)),
        Some(unknown @ WriteObstacle::Unknown(_)) => Err(run.refuse(unknown.to_string())),
        Some(WriteObstacle::Replica(_)) => write_unlogged(run, statements).await,
    }
}

/// Writes the marker on this server alone. The tables for later writes are left out, because the replicas would lack them.
async fn write_unlogged(run: &mut StepRun<'_>, mut statements: Vec<String>) -> Result<StepEnd, StepEnd> {
    statements
        .retain(|statement| ![verify::CREATE[1], write_probe::CREATE_TABLE].contains(&statement.as_str()));
    statements.insert(0, "SET SESSION sql_log_bin=0".to_owned());
    statements.push("SET SESSION sql_log_bin=1".to_owned());
    let written = run.change_all(&statements).await;
    if written.is_err() {
        run.close_session();
    }
    Ok(done(written?))
}

/// Returns whether the server receives from a source that is not its own replica. A primary may have a
/// stopped channel, or a co-primary.
async fn is_replica(run: &mut StepRun<'_>, facts: &ServerFacts) -> Result<bool, StepEnd> {
    let receiving: Vec<&Channel> =
        facts.channels.iter().filter(|c| c.receiver != Receiver::Stopped).collect();
    if receiving.is_empty() {
        return Ok(false);
    }
    let has_new_syntax = run.flavor() == Flavor::MySql && facts.version.at_least((8, 0, 22));
    let result = run.query(if has_new_syntax { "SHOW REPLICAS" } else { "SHOW SLAVE HOSTS" }).await?;
    let rows = result.iter().flat_map(|set| set.rows());
    let replicas: Vec<u32> = rows.filter_map(|row| row.number("server_id")).collect();
    Ok(receiving.iter().any(|channel| channel.source_server_id.is_none_or(|id| !replicas.contains(&id))))
}

/// Returns the statements. The new marker is created before others are dropped: a group that found none in
/// between would recreate its own, and both groups would manage the cluster.
fn statements(
    group: &str,
    marker: Option<&OwnershipMarker>,
    instead_of: &[OwnershipMarker],
) -> Result<Vec<String>, String> {
    // The table for the test write is created now. Creating it during a failover could wait for a backup's
    // lock.
    let mut statements: Vec<String> = verify::CREATE.map(str::to_owned).into();
    statements.push(write_probe::CREATE_TABLE.to_owned());
    if let Some(marker) = marker {
        let table = marker
            .table()
            .ok_or_else(|| format!("the cluster id {} cannot be used in a table name", marker.cluster))?;
        let comment = literal(&format!("Quorate group {group}, {}", marker.says));
        statements.push(format!(
            "CREATE TABLE IF NOT EXISTS quorate.`{table}` (nothing TINYINT NOT NULL PRIMARY KEY) COMMENT={comment}"
        ));
    }
    let to_drop =
        instead_of.iter().filter(|other| !marker.is_some_and(|marker| marker.has_same_owner(other)));
    let to_drop = to_drop.filter_map(OwnershipMarker::table);
    statements.extend(to_drop.map(|table| format!("DROP TABLE IF EXISTS quorate.`{table}`")));
    Ok(statements)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_model::server::ClusterId;

    #[test]
    fn new_marker_is_created_before_old_ones_are_dropped() {
        let marker = |group: &str| OwnershipMarker {
            group: group.into(),
            cluster: ClusterId("c-1".into()),
            says: String::new(),
        };
        let (ours, theirs) = (marker("aa"), [marker("bb"), marker("aa"), marker("cc")]);
        let all = statements("second", Some(&ours), &theirs).unwrap();
        let marker_statements = all.iter().filter(|statement| statement.contains("in_care_of_"));
        let verbs: Vec<&str> =
            marker_statements.filter_map(|statement| statement.split(' ').next()).collect();
        assert_eq!(verbs, ["CREATE", "DROP", "DROP"]);
    }
}
