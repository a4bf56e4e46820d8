//! Fences a MySQL server that is shutting down, and disconnects its replicas.
//!
//! A shutdown closes the listening socket and flags every session except the replicas' as killed. A flagged session
//! runs one more statement, so the checks and both changes are a single `SET`. MySQL 8.0 and later evaluate all its
//! values first, then assign them in order, and stop at the first error:
//!
//! 1. `SLEEP` returns 1 only in a killed session, so a server that keeps running is never changed.
//! 2. `super_read_only` needs the lock that every commit holds until it has been acknowledged. A killed session cannot
//!    wait for a lock, so success proves that no commit is under way, and none can follow.
//! 3. `offline_mode` disconnects the replicas. The shutdown then ends semi-sync, with no commit left to confirm.
//!
//! Neither setting outlasts the process.

use crate::batch::StepRun;
use quorate_core::step::{StepEnd, StepReport};
use quorate_session::{identity_condition, literal};

pub(super) async fn fence(run: &mut StepRun<'_>, held: &str) -> Result<StepEnd, StepEnd> {
    if !run.flavor().can_fence_while_stopping(&run.profile()?.version) {
        return Err(run.refuse("only MySQL 8.0.29 and later can be fenced during a shutdown"));
    }
    let sql = format!(
        "SET GLOBAL super_read_only=(~0 + IF(SLEEP(0.001)=1 AND {} AND @@GLOBAL.gtid_owned='' \
         AND GTID_SUBSET(@@GLOBAL.gtid_executed,{}),0,1) > 0), GLOBAL offline_mode=ON",
        identity_condition(&run.target().identity),
        literal(held)
    );
    // A guarded batch would use up the session with its first statement.
    match run.query(&sql).await {
        Ok(_) => Ok(StepEnd::Done(StepReport::default())),
        Err(StepEnd::Refused { why }) => Err(run.refuse(format!(
            "the server is not shutting down, or has a commit that its replicas may lack ({why})"
        ))),
        Err(end) => Err(end),
    }
}
