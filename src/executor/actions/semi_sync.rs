//! Configures the source side of semi-sync.

use super::{
    point::admit_readers,
    sessions::{self, KILL_POLL_INTERVAL},
};
use crate::batch::{BatchError, GUARD_ERROR, StepRun, done};
use quorate_core::{step::StepEnd, structure::boot_settings::TIMEOUT_MAX_MS};
use quorate_model::{facts::SemiSync, gtid::GtidSet, server::Flavor};
use quorate_session::{Profile, READ_ONLY_IS_OFF, SemiSyncNames};

/// The state in the process list of a thread whose commit waits for an acknowledgement.
pub(super) const WAITS_FOR_ACK: &str = "STATE LIKE 'Waiting for semi-sync ACK%'";
/// MariaDB's error for `KILL QUERY ID` of a statement that has already ended.
const NO_SUCH_QUERY: u16 = 1957;

/// Returns the variable names of the source plugin, or a refusal that says how to get it.
pub(super) fn source_names(run: &StepRun<'_>, profile: &Profile) -> Result<SemiSyncNames, StepEnd> {
    if profile.has_innodb_binlog {
        return Err(run.refuse(
            "semi-sync does not work with the InnoDB-based binlog. Remove binlog_storage_engine from my.cnf",
        ));
    }
    profile.semi_source.ok_or_else(|| {
        run.refuse(format!(
            "the semi-sync source plugin is not loaded. Run {}. If that fails with error 1290, switch \
             super_read_only off while you run it",
            profile.install_semi_sync(true)
        ))
    })
}

/// Returns the server's profile, and reads it again if the source plugin was not loaded when the session was
/// opened.
pub(super) async fn profile_with_source_plugin(run: &mut StepRun<'_>) -> Result<Profile, StepEnd> {
    match run.profile()? {
        profile if profile.semi_source.is_some() => Ok(profile),
        _ => run.refresh_profile().await,
    }
}

/// Returns the statements that enable lossless semi-sync (P6). The timeout is the maximum, because a primary
/// that freezes for longer than the timeout confirms commits without a replica. `AFTER_SYNC` hides a commit
/// from other sessions until a replica has it.
pub(super) fn enable_statements(profile: &Profile, names: SemiSyncNames, acks: u32) -> Vec<String> {
    let mut statements = vec![
        format!("SET GLOBAL {}_timeout={TIMEOUT_MAX_MS}", names.source()),
        format!("SET GLOBAL {}=ON", names.wait_no_replica()),
        format!("SET GLOBAL {}_wait_point=AFTER_SYNC", names.source()),
    ];
    if profile.flavor == Flavor::MySql {
        statements.push(format!("SET GLOBAL {}={acks}", names.wait_for()));
    }
    statements.push(format!("SET GLOBAL {}_enabled=ON", names.source()));
    statements
}

/// Refuses a number of acknowledgements that the server's flavor does not support.
pub(super) fn check_acks(run: &StepRun<'_>, acks: u32) -> Result<(), StepEnd> {
    match (run.flavor(), acks) {
        (_, 0) => Err(run.refuse("semi-sync needs at least one acknowledgement")),
        (Flavor::MariaDb, 2..) => {
            Err(run.refuse(format!("MariaDB can only wait for one acknowledgement, not for {acks}")))
        }
        _ => Ok(()),
    }
}

/// Enables the source side.
pub(super) async fn enable(run: &mut StepRun<'_>, acks: u32) -> Result<StepEnd, StepEnd> {
    check_acks(run, acks)?;
    let profile = profile_with_source_plugin(run).await?;
    let names = source_names(run, &profile)?;
    let after = run.change_all(&enable_statements(&profile, names, acks)).await?;
    // A candidate that was fenced after a failed promotion would turn its ackers away.
    let after = admit_readers(run, after).await?;
    match after.semi_sync.source_status {
        Some(true) => Ok(done(after)),
        _ => {
            Err(run.unknown("semi-sync was enabled, but the server reports that it is not active".to_owned()))
        }
    }
}

/// Returns an SQL expression for the number of commits that are waiting for an acknowledgement.
fn waiting_commits(run: &StepRun<'_>, names: SemiSyncNames) -> String {
    let table = match run.flavor() {
        Flavor::MySql => "performance_schema.global_status",
        Flavor::MariaDb => "information_schema.GLOBAL_STATUS",
    };
    format!(
        "(SELECT CAST(VARIABLE_VALUE AS UNSIGNED) FROM {table} WHERE VARIABLE_NAME='{}_wait_sessions')",
        names.source()
    )
}

/// Returns a statement that fails while any commit is waiting, so that the rest of the batch does not run.
pub(super) fn guard_against_waiting(run: &StepRun<'_>, names: SemiSyncNames) -> String {
    // If the server does not report the number, the guard fails too.
    format!("SELECT ~0 + IF({}=0,0,1) AS quorate_waiting", waiting_commits(run, names))
}

/// What to do about waiting commits when the source side is disabled. Disabling it reports them to their
/// clients as successful.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum WaitingCommits {
    /// Refuse the step if a client's commit is waiting. The applier's has no client to mislead.
    Refuse,
    /// Let them complete asynchronously, like all later commits. Used when that was requested.
    Release,
}

/// Disables the source side.
pub(super) async fn disable(run: &mut StepRun<'_>, waiting: WaitingCommits) -> Result<StepEnd, StepEnd> {
    let Some(names) = profile_with_source_plugin(run).await?.semi_source else {
        run.note("the semi-sync source plugin is not loaded");
        return Ok(done(run.facts().await?));
    };
    let off = format!("SET GLOBAL {}_enabled=OFF", names.source());
    if waiting == WaitingCommits::Release {
        return Ok(done(run.change_all(&[off]).await?));
    }
    let statements = [guard_against_waiting(run, names), off];
    match run.change(&statements).await {
        Ok(after) => Ok(done(after)),
        Err(BatchError::Statement(0, error)) if error.code() == Some(GUARD_ERROR) => {
            release_applier(run).await?;
            let after = run.facts().await?;
            match after.semi_sync.source_enabled {
                Some(false) => Ok(done(after)),
                _ => Err(run.refuse(
                    "commits are waiting for an acknowledgement, and disabling semi-sync would confirm \
                     them without one",
                )),
            }
        }
        Err(failure) => Err(run.fail(failure)),
    }
}

/// Disables the source side of a fenced server, on which the applier may wait. Only MariaDB's fence lets privileged
/// clients commit.
pub(super) async fn disable_behind_fence(run: &mut StepRun<'_>) -> Result<(), StepEnd> {
    let waiting = match run.flavor() {
        Flavor::MySql => WaitingCommits::Release,
        Flavor::MariaDb => WaitingCommits::Refuse,
    };
    disable(run, waiting).await.map(drop)
}

/// Restores the source side's settings after a promotion was rolled back. It is always disabled first, which
/// is safe because only the applier's commits can be waiting on a read-only server.
pub(super) async fn restore(run: &mut StepRun<'_>, before: &SemiSync) -> Result<StepEnd, StepEnd> {
    let profile = profile_with_source_plugin(run).await?;
    let Some(names) = profile.semi_source else {
        run.note("the semi-sync source plugin is not loaded");
        return Ok(done(run.facts().await?));
    };
    let facts = run.facts().await?;
    if facts.writable() {
        return Err(run.refuse("it is writable, so clients' commits may be waiting for an acknowledgement"));
    }
    let mut statements = vec![format!("SET GLOBAL {}_enabled=OFF", names.source())];
    statements
        .extend(before.source_timeout_ms.map(|ms| format!("SET GLOBAL {}_timeout={ms}", names.source())));
    if before.source_after_sync == Some(false) {
        statements.push(format!("SET GLOBAL {}_wait_point=AFTER_COMMIT", names.source()));
    }
    let wait = before.source_wait_no_replica.map(u8::from);
    statements.extend(wait.map(|on| format!("SET GLOBAL {}={on}", names.wait_no_replica())));
    if profile.flavor == Flavor::MySql {
        let acks = before.source_wait_for;
        statements.extend(acks.map(|acks| format!("SET GLOBAL {}={acks}", names.wait_for())));
    }
    if before.source_enabled == Some(true) {
        statements.push(format!("SET GLOBAL {}_enabled=ON", names.source()));
    }
    Ok(done(run.change_all(&statements).await?))
}

/// Enables the source side with a finite timeout. The other settings stay as the server's configuration has
/// them.
pub(super) async fn enable_best_effort(
    run: &mut StepRun<'_>,
    acks: u32,
    timeout_ms: u64,
) -> Result<StepEnd, StepEnd> {
    check_acks(run, acks)?;
    let profile = profile_with_source_plugin(run).await?;
    let names = source_names(run, &profile)?;
    let mut statements = vec![format!("SET GLOBAL {}_timeout={timeout_ms}", names.source())];
    if profile.flavor == Flavor::MySql {
        statements.push(format!("SET GLOBAL {}={acks}", names.wait_for()));
    }
    statements.push(format!("SET GLOBAL {}_enabled=ON", names.source()));
    Ok(done(run.change_all(&statements).await?))
}

/// Disables the source side on a replica. It must be read-only, so that only the applier's commits can be
/// waiting.
pub(super) async fn disable_on_replica(run: &mut StepRun<'_>) -> Result<StepEnd, StepEnd> {
    let profile = profile_with_source_plugin(run).await?;
    let names = source_names(run, &profile)?;
    let guard = format!("SELECT ~0 + IF({READ_ONLY_IS_OFF},1,0) AS quorate_writable");
    match run.change(&[guard, format!("SET GLOBAL {}_enabled=OFF", names.source())]).await {
        Ok(after) => Ok(done(after)),
        Err(BatchError::Statement(0, error)) if error.code() == Some(GUARD_ERROR) => {
            Err(run.refuse("it is writable, so clients' commits may be waiting for an acknowledgement"))
        }
        Err(failure) => Err(run.fail(failure)),
    }
}

/// Disables the source side if the applier, and no client, waits for an acknowledgement. That happens on a
/// replica whose own configuration enables the source side, and on a former primary with a co-primary. The waiting applier also holds a lock that blocks
/// `read_only`.
pub(super) async fn release_applier(run: &mut StepRun<'_>) -> Result<(), StepEnd> {
    let profile = run.profile()?;
    let Some(names) = profile.semi_source else { return Ok(()) };
    let guard = format!(
        "SELECT ~0 + IF(COUNT(*)>0 AND SUM(USER<>'system user')=0,0,1) AS quorate_waiting \
         FROM information_schema.PROCESSLIST WHERE {WAITS_FOR_ACK}"
    );
    match run.change(&[guard, format!("SET GLOBAL {}_enabled=OFF", names.source())]).await {
        Ok(_) => run.note(
            "disabled the source side of semi-sync, because the SQL thread was waiting for an \
             acknowledgement",
        ),
        Err(BatchError::Statement(0, error)) if error.code() == Some(GUARD_ERROR) => {}
        Err(failure) => return Err(run.fail(failure)),
    }
    Ok(())
}

/// Releases commits that replicas received before they began to acknowledge. `held` is what enough of them
/// have received. For MySQL, see `executor::write_probe`.
///
/// On MariaDB a second waiting commit keeps every later one out of the binlog, so a new transaction would not
/// help. `KILL QUERY` ends the wait and reports success to the client, which is right only if the replicas
/// hold the commit. It does not reach a write of Quorate's own that has timed out, so that one is disconnected.
pub(super) async fn release_commits(run: &mut StepRun<'_>, held: &GtidSet) -> Result<StepEnd, StepEnd> {
    let query = format!("SELECT QUERY_ID AS id FROM information_schema.PROCESSLIST WHERE {WAITS_FOR_ACK}");
    let mut interrupted = Vec::new();
    loop {
        let result = run.query(&query).await?;
        let waiting: Vec<u64> =
            result.iter().flat_map(|set| set.rows().filter_map(|row| row.number("id"))).collect();
        let timed_out = match waiting.iter().any(|id| interrupted.contains(id)) {
            true => sessions::own_sessions(run, &format!("{WAITS_FOR_ACK} AND COMMAND='Killed'")).await?,
            false => Vec::new(),
        };
        // Read after the lists: the binlog position then includes every commit in them.
        let facts = run.facts().await?;
        if waiting.is_empty()
            || !held.contains(&facts.executed.position())
            || run.time_left() <= KILL_POLL_INTERVAL * 4
        {
            return Ok(done(facts));
        }
        interrupted = match timed_out.is_empty() {
            true => waiting,
            false => sessions::kill(run, &timed_out).await.map(|_| Vec::new())?,
        };
        for id in &interrupted {
            match run.change_even_if_late(&[format!("KILL QUERY ID {id}")]).await {
                Ok(_) => {}
                Err(BatchError::Statement(_, error)) if error.code() == Some(NO_SUCH_QUERY) => {}
                Err(failure) => return Err(run.fail(failure)),
            }
        }
        run.sleep(KILL_POLL_INTERVAL).await;
    }
}
