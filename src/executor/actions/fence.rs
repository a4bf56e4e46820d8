//! Makes a server reject client writes, even when sessions block that, and makes it writable again.

pub(super) mod admin_lockout;
pub(super) mod own_writes;

use std::{collections::BTreeSet, time::Duration};

use super::{
    committed, events,
    semi_sync::{
        check_acks, enable_statements, guard_against_waiting, profile_with_source_plugin, release_applier,
        source_names,
    },
    sessions::{self, Client},
    write_barrier, write_probe,
};
use crate::batch::{BatchError, GUARD_ERROR, StepRun, done};
use quorate_core::{
    mutant::{Mutant, is_injected},
    plan::watermarks,
    step::{StepEnd, StepReport},
};
use quorate_model::{
    facts::{Receiver, ServerFacts},
    gtid::GtidSet,
    server::Flavor,
};
use quorate_session::{Profile, ResultSet};

/// The `lock_wait_timeout` of each attempt to set read-only. One second is the minimum.
const LOCK_WAIT_S: u64 = 1;
/// Lock wait timeout exceeded.
const LOCK_WAIT_TIMEOUT: u16 = 1205;
/// Polling interval for sessions that are being killed.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The time before the deadline at which a fence gives up on sessions that it may not kill, so that it can name them.
const REPORT_RESERVE: Duration = Duration::from_millis(200);

/// Returns the statements that make the server read-only.
fn read_only_on(profile: &Profile, lock_wait_s: u64) -> Vec<String> {
    let switch = match profile.flavor {
        Flavor::MySql => "SET GLOBAL super_read_only=ON",
        // A repeated fence must not let privileged accounts in again.
        Flavor::MariaDb if profile.can_lock_out_admins() => {
            "SET GLOBAL read_only=IF(@@GLOBAL.read_only='OFF','ON',@@GLOBAL.read_only)"
        }
        Flavor::MariaDb => "SET GLOBAL read_only=ON",
    };
    vec![format!("SET SESSION lock_wait_timeout={}", lock_wait_s.max(1)), switch.to_owned()]
}

pub(super) fn is_fenced(facts: &ServerFacts) -> bool {
    facts.read_only && facts.super_read_only != Some(false)
}

/// Returns the queries that follow a fence in the same round trip. They find what read-only does not stop.
fn follow_up_queries(run: &StepRun<'_>) -> Vec<&'static str> {
    let mut queries = vec![sessions::xa_query(run.flavor())];
    if run.flavor() == Flavor::MariaDb {
        queries.extend(events::fence_queries(run));
    }
    queries
}

/// Reports prepared XA transactions and disables scheduled events, given the results of [`follow_up_queries`].
/// Returns whether there were enabled events to disable. A replica's events are left alone, because they are
/// local to it.
async fn handle_remaining_writers(
    run: &mut StepRun<'_>,
    facts: &ServerFacts,
    results: &[ResultSet],
    may_log: bool,
) -> Result<bool, StepEnd> {
    let Some((prepared, running)) = results.split_first() else { return Ok(false) };
    if let Some(prepared) = sessions::prepared_xa(run, prepared).await {
        run.fence.has_prepared_xa = true;
        run.note(prepared);
    }
    let is_replica = facts.channels.iter().any(|channel| channel.receiver != Receiver::Stopped);
    if run.flavor() == Flavor::MySql || is_replica {
        return Ok(false);
    }
    if running.first().and_then(ResultSet::first).is_some()
        && let Some(admit) = admin_lockout::admit(&run.profile()?)
    {
        run.change_all(&[admit]).await?;
    }
    events::stop(run, running, may_log).await
}

/// Reads the facts again if [`follow_up_queries`] listed a prepared transaction, which may have committed since.
async fn facts_after_xa(
    run: &mut StepRun<'_>,
    facts: ServerFacts,
    results: &[ResultSet],
) -> Result<ServerFacts, StepEnd> {
    if results.first().and_then(ResultSet::first).is_some() { run.facts().await } else { Ok(facts) }
}

fn fenced(facts: ServerFacts, killed: u32) -> StepEnd {
    StepEnd::Done(StepReport { facts: Some(Box::new(facts)), killed, ..StepReport::default() })
}

/// Makes the server read-only without killing any session. Gives up after `lock_wait_s`.
pub(super) async fn make_read_only(run: &mut StepRun<'_>, lock_wait_s: u64) -> Result<StepEnd, StepEnd> {
    let (statements, queries) = (read_only_on(&run.profile()?, lock_wait_s), follow_up_queries(run));
    match run.change_and_query_all(&statements, &queries).await {
        // The next primary will wait for everything written here before the facts are read, so logging is
        // safe.
        Ok((after, results)) if is_fenced(&after) => {
            let after = match handle_remaining_writers(run, &after, &results, true).await? {
                true => events::wait_for_running_events(run, Duration::from_secs(lock_wait_s)).await?,
                false => facts_after_xa(run, after, &results).await?,
            };
            Ok(done(admin_lockout::lock_out(run).await?.unwrap_or(after)))
        }
        Ok(_) => {
            Err(run.unknown("read-only was set, but the server still reports that it is writable".to_owned()))
        }
        Err(BatchError::Statement(1, error)) if error.code() == Some(LOCK_WAIT_TIMEOUT) => {
            let facts = run.facts().await?;
            match is_fenced(&facts) || facts.read_only {
                true => Err(run.unknown(format!("the server is only partly read-only: {error}"))),
                // Only a session variable was set, so the server is unchanged.
                false => Err(StepEnd::Refused {
                    why: format!(
                        "running statements or commits did not finish within {lock_wait_s} s: {error}"
                    ),
                }),
            }
        }
        Err(failure) => Err(run.fail(failure)),
    }
}

/// Makes the server writable if it has executed all of `must_hold`. The check is skipped if this session has
/// already seen that. On a new session it is repeated, because a power failure can lose transactions without
/// `sync_binlog=1`.
pub(super) async fn make_writable(run: &mut StepRun<'_>, must_hold: &GtidSet) -> Result<StepEnd, StepEnd> {
    if !run.has_seen_executed(must_hold) && !is_injected(Mutant::ShortenedCandidatePromoted) {
        let lost = must_hold.subtract(&run.facts().await?.executed);
        if !lost.is_empty() {
            return Err(run.refuse(format!(
                "it has lost the required transactions {lost} since it applied its relay log"
            )));
        }
    }
    let statements = writable_statements(run.flavor());
    let after = enable_writes(run, &statements).await.map_err(|failure| run.fail(failure))?;
    check_writable(run, after).await
}

/// Returns the statements that make a server writable.
pub(super) fn writable_statements(flavor: Flavor) -> Vec<String> {
    // On MySQL this also switches `super_read_only` off (MySQL 8.4 manual, 7.1.8). A replica may additionally
    // be protected by `transaction_read_only`. On MariaDB only SUPER may change that.
    let mut statements = vec!["SET GLOBAL read_only=OFF".to_owned()];
    if flavor == Flavor::MySql {
        statements.insert(0, "SET GLOBAL transaction_read_only=OFF".to_owned());
    }
    statements
}

/// Returns success if the facts read after [`writable_statements`] show that clients can write.
/// `offline_mode` is switched off first, because the fence of a failed candidate can have left it on.
pub(super) async fn check_writable(
    run: &mut StepRun<'_>,
    mut after: ServerFacts,
) -> Result<StepEnd, StepEnd> {
    if after.offline_mode == Some(true) && !run.keeps_manual_state {
        after = run.change_all(&["SET GLOBAL offline_mode=OFF".to_owned()]).await?;
    }
    match after.writable() {
        true => Ok(done(after)),
        false => Err(run.unknown("read_only is off, but offline_mode still rejects clients".to_owned())),
    }
}

/// Runs `statements`, which make the server writable, and enables the scheduled events that a fence had
/// disabled.
pub(super) async fn enable_writes(
    run: &mut StepRun<'_>,
    statements: &[String],
) -> Result<ServerFacts, BatchError> {
    if run.flavor() == Flavor::MySql {
        return run.change(statements).await;
    }
    let (after, results) = run.change_and_query_all(statements, &[events::DISABLED_BY_FENCE]).await?;
    if let Some(stopped) = results.first().filter(|_| after.writable()) {
        events::reenable(run, stopped).await?;
    }
    Ok(after)
}

/// Fences the server. The first attempt kills no session and is a single round trip, so a frozen server
/// applies it when it resumes, unless commits are waiting there.
pub(super) async fn fence(run: &mut StepRun<'_>) -> Result<StepEnd, StepEnd> {
    let mut statements = read_only_on(&run.profile()?, LOCK_WAIT_S);
    if let Some(names) = run.profile()?.semi_source {
        statements.insert(0, guard_against_waiting(run, names));
    }
    let queries = follow_up_queries(run);
    match run.change_and_query_all(&statements, &queries).await {
        Ok((after, results)) if is_fenced(&after) => {
            handle_remaining_writers(run, &after, &results, false).await?;
            let after = facts_after_xa(run, after, &results).await?;
            return kill_clients_on_mariadb(run, after, 0).await;
        }
        Ok(_) => {
            return Err(
                run.unknown("read-only was set, but the server still reports that it is writable".to_owned())
            );
        }
        Err(BatchError::Statement(0, error)) if error.code() == Some(GUARD_ERROR) => {
            if is_injected(Mutant::WaitingCommitsNotFenced) {
                return Err(run.unknown("commits are waiting".to_owned()));
            }
            run.fence.was_blocked = true;
            run.note("commits were waiting for a semi-sync acknowledgement");
        }
        Err(BatchError::Statement(_, error)) if error.code() == Some(LOCK_WAIT_TIMEOUT) => {
            run.fence.was_blocked = true;
            run.note(format!("read-only was blocked: {error}"));
        }
        Err(failure) => return Err(run.fail(failure)),
    }
    match run.flavor() {
        Flavor::MySql => write_barrier::around(run, force_fence_mysql).await,
        Flavor::MariaDb => {
            let (after, results, killed) = write_barrier::around(run, force_fence_mariadb).await?;
            handle_remaining_writers(run, &after, &results, false).await?;
            let mut end = kill_clients_on_mariadb(run, after, killed).await?;
            // Without the barrier, the kills can confirm a commit that has just arrived.
            if let StepEnd::Done(report) = &mut end
                && run.has_blocked_writes
            {
                report.committed_before_fence = committed::read(run).await.map(Box::new);
            }
            Ok(end)
        }
    }
}

/// Kills all client sessions on MariaDB. Its `read_only=ON` does not stop accounts with READ ONLY ADMIN, and the
/// documented grants cannot read which accounts have that, so any writer must at least log in again. MySQL's
/// `super_read_only` stops every account. The lockout follows the kills, because a running write would block it.
async fn kill_clients_on_mariadb(
    run: &mut StepRun<'_>,
    facts: ServerFacts,
    mut killed: u32,
) -> Result<StepEnd, StepEnd> {
    if run.flavor() == Flavor::MariaDb {
        let clients = sessions::clients(run).await?;
        killed +=
            sessions::kill(run, &sessions::ids(&clients, |client| !client.is_disconnected())).await?.count;
        admin_lockout::lock_out(run).await?;
    }
    Ok(fenced(facts, killed))
}

/// Fences a blocked MySQL server. `offline_mode` disconnects the clients without an OK. Only when none is
/// left to receive one is semi-sync disabled, which ends the waits. (Measured on 9.7: after KILL alone the
/// commits keep waiting and keep their lock.) Only the write barrier stops a privileged client that reconnects
/// meanwhile. While a hung disk blocks `read_only` instead, semi-sync stays on, because a privileged account can still write.
async fn force_fence_mysql(run: &mut StepRun<'_>) -> Result<StepEnd, StepEnd> {
    run.change_all(&["SET GLOBAL offline_mode=ON".to_owned()]).await?;
    run.note("offline_mode is on until the server is rejoined or unfenced");
    let mut killed = wait_for_clients_killed(run).await?;
    write_probe::kill_hung(run).await?;
    let queries = follow_up_queries(run);
    loop {
        let mut statements = read_only_on(&run.profile()?, LOCK_WAIT_S);
        if let Some(names) = run.profile()?.semi_source
            && run.facts().await?.semi_sync.source_waiting != Some(0)
        {
            if !run.has_blocked_writes {
                killed += wait_for_clients_killed(run).await?;
            }
            statements.insert(0, format!("SET GLOBAL {}_enabled=OFF", names.source()));
        }
        match run.change_and_query_all(&statements, &queries).await {
            Ok((after, results)) if is_fenced(&after) => {
                handle_remaining_writers(run, &after, &results, false).await?;
                return Ok(fenced(facts_after_xa(run, after, &results).await?, killed));
            }
            Ok(_) => {
                return Err(run.unknown(
                    "read-only was set, but the server still reports that it is writable".to_owned(),
                ));
            }
            Err(BatchError::Statement(_, error))
                if error.code() == Some(LOCK_WAIT_TIMEOUT) && !run.time_left().is_zero() => {}
            Err(failure) => return Err(run.fail(failure)),
        }
    }
}

/// Fences a blocked MariaDB server. `KILL CONNECTION` ends a waiting commit without an OK, whereas `KILL
/// QUERY` would send one. Every client is killed: the process list shows neither an idle one's table locks, nor whether
/// one that is `Killed` is still connected.
///
/// Returns the facts, the results of [`follow_up_queries`] and the number of sessions killed.
async fn force_fence_mariadb(run: &mut StepRun<'_>) -> Result<(ServerFacts, Vec<ResultSet>, u32), StepEnd> {
    let (mut killed, queries, mut is_first) = (0, follow_up_queries(run), true);
    let statements = read_only_on(&run.profile()?, LOCK_WAIT_S);
    let mut disconnected = BTreeSet::new();
    loop {
        let mut clients = sessions::ids(&sessions::clients(run).await?, |client| !client.is_disconnected());
        clients.retain(|id| disconnected.insert(*id));
        killed += match std::mem::take(&mut is_first) {
            true => committed::note_and_kill(run, &clients).await?,
            false => sessions::kill(run, &clients).await?.count,
        };
        write_probe::kill_hung(run).await?;
        sessions::kill_own_waiting(run).await?;
        release_applier(run).await?;
        match run.change_and_query_all(&statements, &queries).await {
            Ok((after, results)) if is_fenced(&after) => return Ok((after, results, killed)),
            Ok(_) => {
                return Err(run.unknown(
                    "read-only was set, but the server still reports that it is writable".to_owned(),
                ));
            }
            Err(BatchError::Statement(_, error))
                if error.code() == Some(LOCK_WAIT_TIMEOUT) && !run.time_left().is_zero() => {}
            Err(failure) => return Err(run.fail(failure)),
        }
    }
}

/// Waits until every client session is gone or being killed, and kills those that `offline_mode` spares. An
/// idle session that this account may not kill is tolerated: it is not waiting for an OK, and no fence stops
/// its account anyway. So is a backup, whose lock waits for the very commits that the fence is about to end.
async fn wait_for_clients_killed(run: &mut StepRun<'_>) -> Result<u32, StepEnd> {
    let mut killed = 0;
    let mut not_ours: Vec<u64> = Vec::new();
    let mut before_barrier: Option<Vec<u64>> = None;
    loop {
        let mut clients = sessions::clients(run).await?;
        // A client that connects behind the barrier cannot begin a write.
        if run.has_blocked_writes {
            let earlier = before_barrier.get_or_insert_with(|| sessions::ids(&clients, |_| true));
            clients.retain(|client| earlier.contains(&client.id()));
        }
        let spared =
            |client: &Client| not_ours.contains(&client.id()) && (client.is_idle() || client.only_locks());
        let alive = sessions::ids(&clients, |client| !client.is_disconnected() && !spared(client));
        if alive.is_empty() {
            if !not_ours.is_empty() {
                run.note(format!("{}; these connections remain: {not_ours:?}", sessions::NOT_KILLED));
            }
            return Ok(killed);
        }
        let round = sessions::kill(run, &alive).await?;
        killed += round.count;
        not_ours.extend(round.not_allowed);
        not_ours.sort_unstable();
        not_ours.dedup();
        let busy: Vec<&u64> = alive.iter().filter(|id| not_ours.contains(id)).collect();
        if !busy.is_empty() && run.time_left() <= REPORT_RESERVE {
            return Err(run.unknown(format!("{}; end these connections: {busy:?}", sessions::NOT_KILLED)));
        }
        if run.time_left() <= POLL_INTERVAL {
            return Err(run.unknown(format!("{} client sessions could not be confirmed killed", alive.len())));
        }
        run.sleep(POLL_INTERVAL).await;
    }
}

/// Undoes a fence.
pub(super) async fn unfence(
    run: &mut StepRun<'_>,
    acks: Option<u32>,
    must_hold: &GtidSet,
) -> Result<StepEnd, StepEnd> {
    if let Some(why) = watermarks::reason_to_stay_read_only(&run.facts().await?, must_hold) {
        return Err(StepEnd::Refused { why });
    }
    let mut statements = Vec::new();
    if let Some(acks) = acks {
        check_acks(run, acks)?;
        let profile = profile_with_source_plugin(run).await?;
        let names = source_names(run, &profile)?;
        // Semi-sync must be on before the first write can commit.
        statements.extend(enable_statements(&profile, names, acks));
    }
    statements.push("SET GLOBAL read_only=OFF".to_owned());
    if run.flavor() == Flavor::MySql {
        statements.push("SET GLOBAL offline_mode=OFF".to_owned());
    }
    let after = enable_writes(run, &statements).await.map_err(|failure| run.fail(failure))?;
    match after.writable() {
        true => Ok(done(after)),
        false => Err(run.unknown(
            "the fence was removed, but the server reports that clients still cannot write".to_owned(),
        )),
    }
}
