//! Reads the source of a step's target, over a separate connection.

use std::time::Duration;

use tokio::time::Instant;

use crate::{
    executor::batch::StepRun,
    model::{address::Address, facts::ServerFacts, gtid::GtidSet, server::Flavor},
    session::{FactsReader, Link, Purpose, Scope, literal},
};

/// Returns the facts of the server at `address`, including its purged set. The error text is meant to follow
/// that address in a sentence. Given one of its binlogs, everything before that may count as purged.
pub(super) async fn read(
    run: &mut StepRun<'_>,
    address: &Address,
    binlog: Option<&str>,
) -> Result<ServerFacts, String> {
    let (options, within) = (run.options.clone(), run.time_left() / 2);
    let user = options.keyring.for_server(address).map(|set| set.account.user.clone()).unwrap_or_default();
    let read = async {
        let mut session =
            options.connect(address, Purpose::Probe).await.map_err(|error| error.to_string())?;
        let mut reader = FactsReader::new(user);
        if let Some(binlog) = binlog.filter(|_| session.flavor() == Flavor::MariaDb)
            && let Some(facts) = read_while_commits_wait(&mut reader, &mut *session, binlog, within).await
        {
            session.close().await;
            return Ok(facts);
        }
        let scope = Scope { inventory: true, ..Scope::default() };
        let reading = reader.read_scope(&mut *session, scope, within).await;
        session.close().await;
        reading.map(|reading| reading.facts).map_err(|error| error.to_string())
    };
    match options.before(Instant::now() + within, read).await {
        Some(read) => read.map_err(|why| format!("cannot be read ({why})")),
        None => Err("does not respond".to_owned()),
    }
}

/// Reads a MariaDB server whose commits wait for an acknowledgement. They hold a lock that an inventory needs.
async fn read_while_commits_wait(
    reader: &mut FactsReader,
    session: &mut (dyn Link + 'static),
    binlog: &str,
    within: Duration,
) -> Option<ServerFacts> {
    let mut facts = reader.read_scope(session, Scope::default(), within).await.ok()?.facts;
    facts.semi_sync.source_waiting.filter(|waiting| *waiting > 0)?;
    let sets =
        session.run(&format!("SELECT BINLOG_GTID_POS({},4) AS place", literal(binlog)), within).await.ok()?;
    facts.purged = Some(GtidSet::parse(Flavor::MariaDb, sets.first()?.first()?.get("place")?).ok()?);
    Some(facts)
}
