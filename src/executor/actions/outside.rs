//! Stops, removes and starts the channel through which a primary is fed from outside its cluster.

use super::{
    fence,
    filters::filter_statement,
    point::change::{option_prefix, read_setup, setup_options, statement, tls_options},
    semi_sync, sessions, verify,
};
use crate::batch::{BatchError, StepRun, done};
use quorate_core::step::StepEnd;
use quorate_model::{
    channel_setup::ChannelSetup,
    facts::{Receiver, ServerFacts},
    gtid::GtidSet,
    server::Flavor,
};
use quorate_session::{Account, literal};

/// The name of the credentials for outside channels whose own name no set has.
const OUTSIDE_SET: &str = "outside";
/// How often an applier is read after a kill that may have hit it.
const APPLIER_EXIT_POLLS: u32 = 40;

/// Stops the channel, if the server has it. The applier stops first, because it could not finish a transaction that has
/// arrived in part.
async fn stop(run: &mut StepRun<'_>) -> Result<ServerFacts, StepEnd> {
    let (facts, syntax) = (run.facts().await?, run.syntax()?);
    let running = run.outside.clone().filter(|it| it.applier_running || it.receiver != Receiver::Stopped);
    let Some(channel) = running else { return Ok(facts) };
    let statements = ["SQL_THREAD", "IO_THREAD"].map(|thread| syntax.control("STOP", thread, &channel.name));
    let facts = run.change_all(&statements).await?;
    run.note(format!("stopped the channel from {}", channel.source));
    Ok(facts)
}

/// Stops the channel on a primary that is being demoted. A MariaDB server then forgets the part of its position that no
/// replica can get from it, and that the log has on record.
pub(super) async fn demote(run: &mut StepRun<'_>) -> Result<ServerFacts, StepEnd> {
    let facts = stop(run).await?;
    let is_recorded =
        run.options.outside_channel(&run.target().address).is_some_and(|it| it.progress.is_some());
    let is_only_channel = run.outside.as_ref().is_some_and(|it| it.by_gtid) && facts.channels.is_empty();
    if !(is_recorded && is_only_channel && facts.log_replica_updates) {
        return Ok(facts);
    }
    match run.change(&["SET GLOBAL gtid_slave_pos=@@GLOBAL.gtid_binlog_pos".to_owned()]).await {
        // The server is only compared more strictly then.
        Err(BatchError::Statement(..)) => Ok(facts),
        changed => changed.map_err(|failure| run.fail(failure)),
    }
}

/// Like [`demote`], on a server whose semi-sync replicas may be gone. A commit of the applier would keep it from ever
/// stopping, so semi-sync is off meanwhile. That must wait for the fence.
async fn demote_former_primary(run: &mut StepRun<'_>) -> Result<ServerFacts, StepEnd> {
    let facts = run.facts().await?;
    let could_wait = facts.semi_sync.source_enabled == Some(true)
        && run.outside.as_ref().is_some_and(|channel| channel.applier_running);
    let Some(names) = run.profile()?.semi_source.filter(|_| could_wait) else { return demote(run).await };
    if !facts.read_only {
        return Err(run.refuse("it has not been fenced yet"));
    }
    // A restart can leave `read_only` without `super_read_only`.
    if !fence::is_fenced(&facts) {
        fence::fence(run).await?;
    }
    semi_sync::disable_behind_fence(run).await?;
    demote(run).await?;
    run.change_all(&[format!("SET GLOBAL {}_enabled=ON", names.source())]).await
}

/// Fences the server, and then stops the channel. In the other order, an applier that waits for an acknowledgement would
/// keep the fence away.
pub(super) async fn fence(run: &mut StepRun<'_>) -> Result<StepEnd, StepEnd> {
    let mut end = fence::fence(run).await?;
    if let StepEnd::Done(report) = &mut end {
        let after = demote_former_primary(run).await?;
        let own = |facts: &ServerFacts| facts.executed.written_by(&facts.identity);
        // A privileged account may have committed while semi-sync was off, which the fence has not measured.
        if report.facts.as_deref().map(own) != Some(own(&after)) {
            report.committed_before_fence = None;
        }
        report.facts = Some(Box::new(after));
    }
    Ok(end)
}

/// Removes the channel, if the server has it. The source will send again what is left in the relay log.
pub(super) async fn remove(run: &mut StepRun<'_>) -> Result<ServerFacts, StepEnd> {
    let facts = demote_former_primary(run).await?;
    let Some(channel) = run.outside.clone() else { return Ok(facts) };
    let facts = run.change_all(&[run.syntax()?.reset_all(&channel.name)]).await?;
    let (file, position) = &channel.executed_position;
    run.note(format!(
        "removed the channel from {}, which it had applied up to {file}:{position}",
        channel.source
    ));
    let unapplied = channel.received.subtract(&facts.executed);
    if !unapplied.is_empty() {
        run.note(format!("its relay log also had {unapplied}, which the source must send again"));
    }
    Ok(facts)
}

/// Releases the commits that wait on the primary. The kill that releases a commit of the outside channel also ends its
/// applier, which is therefore started again.
pub(super) async fn release_commits(run: &mut StepRun<'_>, held: &GtidSet) -> Result<StepEnd, StepEnd> {
    run.facts().await?;
    let was_running = run.outside.as_ref().is_some_and(|channel| channel.applier_running);
    // Another leader may not have seen a session without the lock. Its fence makes the server read-only first.
    let not_fenced = run.predecessor().map(|_| verify::writable_guard());
    let end = semi_sync::release_commits(run, held).await;
    for _ in (0..APPLIER_EXIT_POLLS).filter(|_| was_running) {
        let Some(channel) = run.outside.clone().filter(|it| it.receiver != Receiver::Stopped) else { break };
        if !channel.applier_running {
            let start = run.syntax()?.control("START", "SQL_THREAD", &channel.name);
            let started =
                run.change_even_if_late(&Vec::from_iter(not_fenced.into_iter().chain([start]))).await;
            let facts = started.map_err(|failure| run.fail(failure))?;
            return end.map(|_| done(facts));
        }
        run.sleep(sessions::KILL_POLL_INTERVAL).await;
        run.facts().await?;
    }
    end
}

/// Creates the channel on the primary if it is missing, and starts it unless an operator had stopped it.
pub(super) async fn start(run: &mut StepRun<'_>) -> Result<StepEnd, StepEnd> {
    let record = run.options.outside_channel(&run.target().address);
    let record = record.ok_or_else(|| run.refuse("the cluster has no outside channel"))?;
    sessions::kill_stale_sessions(run).await?;
    // An earlier stop may still be waiting for the applier, and would otherwise take effect after this start.
    let (facts, syntax) = (stop(run).await?, run.syntax()?);
    let existing = run.outside.as_ref().map(|channel| channel.name.clone());
    let name = existing.as_ref().unwrap_or(&record.setup.name);
    let mut position = None;
    if run.flavor() == Flavor::MariaDb && run.outside.as_ref().is_none_or(|channel| channel.by_gtid) {
        let found = record.progress.as_ref().and_then(|progress| progress.position_for(&facts.executed));
        let found =
            found.ok_or_else(|| run.refuse("its position in the source's transactions is unknown"))?;
        position = (!facts.executed.contains(&found))
            .then(|| format!("SET GLOBAL gtid_slave_pos={}", literal(&found.to_string())));
    }
    if existing.is_none() {
        if let Some(other) = facts.channel(name) {
            return Err(run.refuse(format!("its channel of that name still points at {}", other.source)));
        }
        let account = account_for(run, &record.setup)?;
        let filters = filter_statement(&record.setup).filter(|_| run.flavor() == Flavor::MySql);
        let statements: Vec<String> =
            [creation(run, &record.setup, &account)?].into_iter().chain(filters).collect();
        run.change_all(&statements).await?;
    }
    // Without the same filters, it would apply what the shop has left out. MariaDB's come from its own variables.
    if read_setup(run, name).await?.is_none_or(|found| found.filters != record.setup.filters) {
        if existing.is_none() {
            run.change_all(&[syntax.reset_all(name)]).await?;
        }
        return Err(StepEnd::Refused { why: "it has other replication filters for that channel".to_owned() });
    }
    // A former acker would otherwise confirm the outside source's commits in place of that source's own replicas.
    let would_acknowledge = !record.acknowledges && facts.semi_sync.replica_enabled == Some(true);
    let replica_side = run.profile()?.semi_replica.filter(|_| would_acknowledge);
    let switch = replica_side.map(|names| format!("SET GLOBAL {}_enabled=OFF", names.replica()));
    let start = (!record.is_stopped).then(|| syntax.control("START", "", name));
    Ok(done(run.change_all(&position.into_iter().chain(switch).chain(start).collect::<Vec<_>>()).await?))
}

/// Returns the first replication account with the channel's user, among the set that is named like the channel, the set
/// `outside` and the cluster's own.
fn account_for(run: &StepRun<'_>, setup: &ChannelSetup) -> Result<Account, StepEnd> {
    let sets = run.options.keyring.sets();
    let named = [setup.name.as_str(), OUTSIDE_SET].into_iter().filter_map(|name| sets.get(name).cloned());
    let mut accounts = named.chain([run.credentials()?]).map(|set| set.replication.clone());
    accounts.find(|account| account.user == setup.user).ok_or_else(|| {
        run.refuse(format!(
            "the node has no password for `{}` (in `[credentials.{OUTSIDE_SET}.replication]`)",
            setup.user
        ))
    })
}

/// Returns the statement that creates the channel. The password comes last, so that no error message quotes it.
fn creation(run: &StepRun<'_>, setup: &ChannelSetup, account: &Account) -> Result<String, StepEnd> {
    let profile = run.profile()?;
    let prefix = option_prefix(&profile);
    let mut parts = vec![
        format!("{prefix}_HOST={}", literal(&setup.source.host)),
        format!("{prefix}_PORT={}", setup.source.port),
        match profile.flavor {
            Flavor::MySql => format!("{prefix}_AUTO_POSITION=1"),
            Flavor::MariaDb => "MASTER_USE_GTID=slave_pos".to_owned(),
        },
        format!("{prefix}_SSL={}", u8::from(setup.tls.is_some())),
    ];
    parts.extend(setup.tls.iter().flat_map(|options| tls_options(&profile, options)));
    parts.extend(setup_options(&profile, &setup.for_another_host(), true));
    parts.push(format!("{prefix}_USER={}", literal(&account.user)));
    parts.push(format!("{prefix}_PASSWORD={}", literal(&account.password.expose())));
    Ok(statement(&profile, &setup.name, &parts))
}
