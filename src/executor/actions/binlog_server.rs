//! What a binlog server can be told: to stop, to start, to follow another source, to purge. One statement a round trip (MaxScale 21.06).

use std::time::Duration;

use crate::{
    core::{
        plan::rejoin::SOURCE_REFUSES,
        step::{Action, Chore, SourceOptions, StepEnd},
    },
    executor::batch::{Run, done},
    model::{
        facts::{Receiver, ServerFacts},
        replication_tls::ReplicationTls,
    },
    session::literal,
};

/// Between two looks at a receiver that is connecting.
const LOOK_AFTER: Duration = Duration::from_millis(10);
/// Ends with the next event or heartbeat of the source: up to a second, and `net_timeout` where that is silent.
const STOP: &str = "STOP SLAVE";
const START: &str = "START SLAVE";

pub(super) async fn perform(run: &mut Run<'_>, action: &Action) -> Result<StepEnd, StepEnd> {
    // A session does not change its server: one look guards all that follows.
    let (facts, target) = (run.read().await?, run.target());
    if !target.identity.matches(&facts.identity) {
        return Err(run.refuse(format!("{} is {}, not {}", target.address, facts.identity, target.identity)));
    }
    let facts = match action {
        // It lists no sessions; what lands late there changes no data.
        Action::ReadFacts | Action::KillPredecessors => facts,
        Action::StopReceiver { .. } | Action::Tend(Chore::Replicate { on: false, .. }) => {
            tell(run, &[STOP]).await?
        }
        Action::StartReceiver { .. } => tell(run, &[START]).await?,
        Action::Tend(Chore::Replicate { on: true, .. }) => {
            let facts = tell(run, &[START]).await?;
            wait_connected(run, facts).await?
        }
        Action::Tend(Chore::PurgeLogs { before, .. }) => {
            tell(run, &[&format!("PURGE BINARY LOGS TO {}", literal(before))]).await?
        }
        Action::Point { options, wait, .. } => {
            let facts = point(run, facts, options).await?;
            if *wait { wait_connected(run, facts).await? } else { facts }
        }
        _ => return Err(run.refuse("it is a binlog server, which cannot do that")),
    };
    Ok(done(facts))
}

async fn tell(run: &mut Run<'_>, statements: &[&str]) -> Result<ServerFacts, StepEnd> {
    for statement in statements {
        run.ask(statement).await?;
        run.changed = true;
    }
    run.read().await
}

/// It keeps its account: its literals have no escapes, and it writes a password to its disk in clear text.
async fn point(
    run: &mut Run<'_>,
    facts: ServerFacts,
    options: &SourceOptions,
) -> Result<ServerFacts, StepEnd> {
    let Some(before) = facts.channels.first() else {
        return Err(run.refuse("it replicates from nobody: give it a source and an account by hand, once"));
    };
    let lacks_tls =
        run.options.channels.wish_for(&run.target().server) == ReplicationTls::Required && !before.tls;
    if before.source == options.source && before.receiver == Receiver::Running && !lacks_tls {
        run.note("it follows that source already");
        return Ok(facts);
    }
    let (host, port) = (literal(&options.source.host), options.source.port);
    let tls = if lacks_tls { ", MASTER_SSL=1" } else { "" };
    let change =
        format!("CHANGE MASTER TO MASTER_HOST={host}, MASTER_PORT={port}, MASTER_USE_GTID=slave_pos{tls}");
    tell(run, &[STOP, &change, START]).await
}

/// It calls itself stopped until the first event comes, and tries again for ever, whatever its source answers.
async fn wait_connected(run: &mut Run<'_>, mut facts: ServerFacts) -> Result<ServerFacts, StepEnd> {
    loop {
        let Some(channel) = facts.channels.first() else {
            return Err(run.refuse("it replicates from nobody"));
        };
        if channel.receiver == Receiver::Running {
            return Ok(facts);
        }
        let error = channel.receiver_error.as_ref();
        if error.is_some_and(|(code, _)| SOURCE_REFUSES.contains(code)) || run.left() <= LOOK_AFTER * 2 {
            let why = error.map_or("it is connecting".to_owned(), |(code, text)| format!("{text} ({code})"));
            return Err(run.unknown(format!("started, but it does not receive: {why}")));
        }
        tokio::time::sleep(LOOK_AFTER).await;
        facts = run.read().await?;
    }
}
