//! Whose a cluster's data is: the marks in its schema `quorate`.

use super::verify;
use crate::{
    core::step::StepEnd,
    executor::{
        batch::{Run, done},
        write_probe,
    },
    model::{
        claim::Claim,
        facts::{Channel, Receiver, ServerFacts},
        server::Flavor,
    },
    session::literal,
};

/// Each statement is the same on a replica that lacks the schema, or has the table already.
pub(super) async fn mark(
    run: &mut Run<'_>,
    claim: Option<&Claim>,
    instead_of: &[Claim],
) -> Result<StepEnd, StepEnd> {
    let facts = run.facts().await?;
    if !facts.writable() || is_replica(run, &facts).await? {
        return Err(run.refuse("marks are made on a primary that takes writes"));
    }
    let statements = statements(&run.options.group, claim, instead_of).map_err(|why| run.refuse(why))?;
    Ok(done(run.change_all(&statements).await?))
}

/// Returns whether the server receives from a source that is not its own replica. A primary may have a stopped channel, or a
/// co-primary.
async fn is_replica(run: &mut Run<'_>, facts: &ServerFacts) -> Result<bool, StepEnd> {
    let receiving: Vec<&Channel> =
        facts.channels.iter().filter(|c| c.receiver != Receiver::Stopped).collect();
    if receiving.is_empty() {
        return Ok(false);
    }
    let has_new_syntax = run.flavor() == Flavor::MySql && facts.version.at_least((8, 0, 22));
    let answer = run.ask(if has_new_syntax { "SHOW REPLICAS" } else { "SHOW SLAVE HOSTS" }).await?;
    let rows = answer.iter().flat_map(|set| set.rows());
    let replicas: Vec<u32> = rows.filter_map(|row| row.number("server_id")).collect();
    Ok(receiving.iter().any(|channel| channel.source_server_id.is_none_or(|id| !replicas.contains(&id))))
}

/// The new mark is made before others go: a group that finds none in between would make its own again, and both would keep the cluster.
fn statements(group: &str, claim: Option<&Claim>, instead_of: &[Claim]) -> Result<Vec<String>, String> {
    // The table of the proof by a write comes with the schema: made in the midst of a failover it would wait for a backup's lock.
    let mut statements: Vec<String> = verify::CREATE.map(str::to_owned).into();
    statements.push(write_probe::CREATE_TABLE.to_owned());
    if let Some(claim) = claim {
        let table =
            claim.table().ok_or_else(|| format!("no table can be called after cluster {}", claim.cluster))?;
        let says = literal(&format!("Quorate group {group}, {}", claim.says));
        statements.push(format!(
            "CREATE TABLE IF NOT EXISTS quorate.`{table}` (nothing TINYINT NOT NULL PRIMARY KEY) COMMENT={says}"
        ));
    }
    let gone = instead_of.iter().filter(|other| !claim.is_some_and(|claim| claim.is(other)));
    let gone = gone.filter_map(Claim::table);
    statements.extend(gone.map(|table| format!("DROP TABLE IF EXISTS quorate.`{table}`")));
    Ok(statements)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::server::ClusterId;

    #[test]
    fn a_cluster_that_changes_hands_bears_a_mark_at_every_moment() {
        let mark = |group: &str| Claim {
            group: group.into(),
            cluster: ClusterId("c-1".into()),
            says: String::new(),
        };
        let (ours, theirs) = (mark("aa"), [mark("bb"), mark("aa"), mark("cc")]);
        let all = statements("second", Some(&ours), &theirs).unwrap();
        let of_marks = all.iter().filter(|statement| statement.contains("in_care_of_"));
        let verbs: Vec<&str> = of_marks.filter_map(|statement| statement.split(' ').next()).collect();
        assert_eq!(verbs, ["CREATE", "DROP", "DROP"]);
    }
}
