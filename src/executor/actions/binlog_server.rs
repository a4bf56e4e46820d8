//! The actions that a binlog server supports: stop, start, change source and purge. It accepts only one
//! statement per round trip (MaxScale 21.06).

use std::time::Duration;

use crate::batch::{StepRun, done};
use quorate_core::{
    plan::rejoin::FATAL_SOURCE_ERRORS,
    step::{Action, ServerCommand, SourceOptions, StepEnd},
};
use quorate_model::{
    facts::{Receiver, ServerFacts},
    replication_tls::ReplicationTls,
};
use quorate_session::literal;

/// Polling interval for a receiver that is connecting.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The statement that stops replication. It returns when the source sends its next event or heartbeat: within
/// a second, or after `net_timeout` if the source is unresponsive.
const STOP: &str = "STOP SLAVE";
const START: &str = "START SLAVE";

pub(super) async fn perform(run: &mut StepRun<'_>, action: &Action) -> Result<StepEnd, StepEnd> {
    // A session stays connected to the same server, so one identity check covers the whole step.
    let (facts, target) = (run.read().await?, run.target());
    if !target.identity.matches(&facts.identity) {
        return Err(run.refuse(format!(
            "the server at {} has the identity {}, but {} was expected",
            target.address, facts.identity, target.identity
        )));
    }
    let facts = match action {
        // A binlog server cannot list sessions, and a late statement cannot change data there.
        Action::ReadFacts | Action::KillPredecessors => facts,
        Action::StopReceiver { .. } | Action::Tend(ServerCommand::Replicate { on: false, .. }) => {
            send_each(run, &[STOP]).await?
        }
        Action::StartReceiver { .. } => send_each(run, &[START]).await?,
        Action::Tend(ServerCommand::Replicate { on: true, .. }) => {
            let facts = send_each(run, &[START]).await?;
            wait_connected(run, facts).await?
        }
        Action::Tend(ServerCommand::PurgeLogs { before, .. }) => {
            send_each(run, &[&format!("PURGE BINARY LOGS TO {}", literal(before))]).await?
        }
        Action::Point { options, wait, .. } => {
            let facts = point(run, facts, options).await?;
            if *wait { wait_connected(run, facts).await? } else { facts }
        }
        Action::PointByPosition(request) => point(run, facts, &request.options).await?,
        _ => return Err(run.refuse("a binlog server does not support this action")),
    };
    Ok(done(facts))
}

async fn send_each(run: &mut StepRun<'_>, statements: &[&str]) -> Result<ServerFacts, StepEnd> {
    for statement in statements {
        run.query(statement).await?;
        run.changed = true;
    }
    run.read().await
}

/// Changes the source but keeps the replication account, because a binlog server has no escapes in literals
/// and stores passwords in clear text.
async fn point(
    run: &mut StepRun<'_>,
    facts: ServerFacts,
    options: &SourceOptions,
) -> Result<ServerFacts, StepEnd> {
    let Some(before) = facts.channels.first() else {
        return Err(run.refuse(
            "the binlog server has no source. Configure a source and a replication account on it \
             manually, once",
        ));
    };
    let lacks_tls = run.tls_mode()? == ReplicationTls::Required && !before.tls;
    if before.source == options.source && before.receiver == Receiver::Running && !lacks_tls {
        run.note("it already replicates from that source");
        return Ok(facts);
    }
    let (host, port) = (literal(&options.source.host), options.source.port);
    let tls = if lacks_tls { ", MASTER_SSL=1" } else { "" };
    let change =
        format!("CHANGE MASTER TO MASTER_HOST={host}, MASTER_PORT={port}, MASTER_USE_GTID=slave_pos{tls}");
    send_each(run, &[STOP, &change, START]).await
}

/// Waits until the receiver is connected. A binlog server reports it as stopped until the first event
/// arrives, and retries forever whatever error the source returns.
async fn wait_connected(run: &mut StepRun<'_>, mut facts: ServerFacts) -> Result<ServerFacts, StepEnd> {
    loop {
        let Some(channel) = facts.channels.first() else {
            return Err(run.refuse("the binlog server has no source"));
        };
        if channel.receiver == Receiver::Running {
            return Ok(facts);
        }
        let error = channel.receiver_error.as_ref();
        if error.is_some_and(|(code, _)| FATAL_SOURCE_ERRORS.contains(code))
            || run.time_left() <= POLL_INTERVAL * 2
        {
            let why =
                error.map_or("it is still connecting".to_owned(), |(code, text)| format!("{text} ({code})"));
            return Err(run.unknown(format!("replication was started, but nothing is being received: {why}")));
        }
        run.sleep(POLL_INTERVAL).await;
        facts = run.read().await?;
    }
}
