//! Dispatches each [`Chore`] to the function that runs its SQL.

use super::{
    acknowledge,
    channel::{delay, receive_anew, start, stop, unpair},
    coordinates, fence, persist, point, pseudo_gtid, purge, rebuild, semi_sync, skip, write_probe,
};
use crate::{
    core::step::{Chore, StepEnd},
    executor::batch::{Run, done},
    model::gtid::GtidSet,
};

/// How long `ReadOnly` waits for running statements.
const LOCK_WAIT_S: u64 = 2;

pub(super) async fn tend(run: &mut Run<'_>, command: &Chore) -> Result<StepEnd, StepEnd> {
    match command {
        Chore::Replicate { channel, on: true } => start(run, channel).await,
        Chore::Replicate { channel, on: false } => stop(run, channel).await,
        Chore::ReadOnly { on: true } => fence::make_read_only(run, LOCK_WAIT_S).await,
        Chore::ReadOnly { on: false } => fence::make_writable(run, &GtidSet::empty(run.flavor())).await,
        Chore::Delay { channel, seconds } => delay(run, channel, *seconds).await,
        // Without LOCAL, a replica would log the statement under a GTID of its own.
        Chore::FlushLogs => Ok(done(run.change_all(&["FLUSH LOCAL BINARY LOGS".to_owned()]).await?)),
        Chore::PurgeLogs { before, delayed } => purge::purge(run, before, delayed).await,
        Chore::Skip { channel } => {
            skip::skip(run, channel).await?;
            start(run, channel).await
        }
        Chore::ReceiveAnew { channel } => {
            receive_anew(run, channel).await?;
            start(run, channel).await
        }
        Chore::Acknowledge { channel, on } => acknowledge::set(run, channel, *on).await,
        Chore::WaitForAcks { acks: 0 } => semi_sync::disable(run, semi_sync::Waiting::LetGo).await,
        Chore::WaitForAcks { acks } => semi_sync::enable(run, *acks).await,
        Chore::WaitForAcksBestEffort { acks, timeout_ms } => {
            semi_sync::enable_best_effort(run, *acks, *timeout_ms).await
        }
        Chore::DisableSourceSide => semi_sync::disable_on_replica(run).await,
        Chore::ReleaseCommits { held } => semi_sync::release_commits(run, held).await,
        Chore::Persist { settings } => persist::persist(run, settings).await,
        Chore::Pair { channel, options } => point::pair(run, channel, options).await,
        Chore::Mark { name } => pseudo_gtid::mark(run, name).await,
        Chore::FindPlace { behind: wanted } => pseudo_gtid::find(run, wanted.as_ref()).await,
        Chore::Stand { channel } => coordinates::stand(run, channel).await,
        Chore::GoOn { channel, until: (file, position) } => {
            coordinates::go_on(run, channel, (file, *position)).await
        }
        Chore::PointAt { channel, options, file, position } => {
            point::point_at(run, channel, options, (file, *position)).await
        }
        Chore::RebuildWithout { channel, set } => {
            rebuild::without(run, channel, set).await?;
            start(run, channel).await
        }
        Chore::RenewAccount { channel, options } => point::renew_account(run, channel, options).await,
        Chore::WriteProbe => write_probe::write(run).await,
        Chore::Unpair { channel } => unpair(run, channel).await,
        Chore::CommitEmpty { set } => skip::commit_empty(run, set).await,
    }
}
