//! Stops the writes of accounts with READ ONLY ADMIN, which MariaDB can do from 12.0 on.
//!
//! `read_only=NO_LOCK_NO_ADMIN` exempts only the applier. It stops Quorate's own account, which has to alter scheduled
//! events and to set `gtid_slave_pos`, and it forbids the `LOCK TABLES` of a dump. It is therefore the last step of a
//! fence, and ends when the server becomes a replica. Every change to a value other than `OFF` takes the global read
//! lock, and so waits for running writes and commits.

use crate::batch::{BatchError, StepRun};
use quorate_core::step::StepEnd;
use quorate_model::facts::ServerFacts;
use quorate_session::Profile;

const LOCK_OUT: &str = "SET GLOBAL read_only=NO_LOCK_NO_ADMIN";
const ADMIT: &str = "SET GLOBAL read_only=ON";

/// Locks privileged accounts out of a read-only server, and returns its facts afterwards. Returns `None` if the server
/// cannot do that, or not within the session's lock timeout. It is then fenced as well as an older version.
pub(super) async fn lock_out(run: &mut StepRun<'_>) -> Result<Option<ServerFacts>, StepEnd> {
    if !run.profile()?.can_lock_out_admins() {
        return Ok(None);
    }
    match run.change(&[LOCK_OUT.to_owned()]).await {
        Ok(after) => Ok(Some(after)),
        Err(BatchError::Statement(_, error)) => {
            run.note(format!("accounts with READ ONLY ADMIN can still write ({error}). Run {LOCK_OUT}"));
            Ok(None)
        }
        Err(failure) => Err(run.fail(failure)),
    }
}

/// Returns the statement that ends a lockout on a read-only server, if its version can have one.
pub(in crate::actions) fn admit(profile: &Profile) -> Option<String> {
    profile.can_lock_out_admins().then(|| ADMIT.to_owned())
}

/// Returns the statements that run `write`, and suspend a lockout for it if there is one.
pub(in crate::actions) async fn suspend_for(
    run: &mut StepRun<'_>,
    write: String,
) -> Result<Vec<String>, StepEnd> {
    if run.profile()?.can_lock_out_admins() {
        let sets = run.query("SELECT @@GLOBAL.read_only AS read_only_level").await?;
        if sets.first().and_then(|set| set.first()?.only()) == Some("NO_LOCK_NO_ADMIN") {
            return Ok(vec![ADMIT.to_owned(), write, LOCK_OUT.to_owned()]);
        }
    }
    Ok(vec![write])
}
