//! Dispatches each [`ServerCommand`] to the function that runs its SQL.

use super::{
    acknowledge,
    channel::{delay, discard_relay_log, start, start_applier, stop, unpair},
    coordinates, fence, persist, point, pseudo_gtid, purge, rebuild, semi_sync, skip, write_probe,
};
use crate::batch::{StepRun, done};
use quorate_core::step::{ServerCommand, StepEnd};
use quorate_model::gtid::GtidSet;

/// How long `ReadOnly` waits for running statements.
const LOCK_WAIT_S: u64 = 2;

pub(super) async fn run_command(run: &mut StepRun<'_>, command: &ServerCommand) -> Result<StepEnd, StepEnd> {
    match command {
        ServerCommand::Replicate { channel, on: true } => start(run, channel).await,
        ServerCommand::Replicate { channel, on: false } => stop(run, channel).await,
        ServerCommand::StartApplier { channel } => start_applier(run, channel).await,
        ServerCommand::ReadOnly { on: true } => fence::make_read_only(run, LOCK_WAIT_S).await,
        ServerCommand::ReadOnly { on: false } => {
            fence::make_writable(run, &GtidSet::empty(run.flavor())).await
        }
        ServerCommand::Delay { channel, seconds } => delay(run, channel, *seconds).await,
        // Without LOCAL, a replica would log the statement under a GTID of its own.
        ServerCommand::FlushLogs => Ok(done(run.change_all(&["FLUSH LOCAL BINARY LOGS".to_owned()]).await?)),
        ServerCommand::PurgeLogs { before, delayed } => purge::purge(run, before, delayed).await,
        ServerCommand::Skip { channel } => {
            skip::skip(run, channel).await?;
            start(run, channel).await
        }
        ServerCommand::ReceiveAnew { channel } => {
            discard_relay_log(run, channel).await?;
            start(run, channel).await
        }
        ServerCommand::Acknowledge { channel, on } => acknowledge::set(run, channel, *on).await,
        ServerCommand::WaitForAcks { acks: 0 } => {
            semi_sync::disable(run, semi_sync::WaitingCommits::Release).await
        }
        ServerCommand::WaitForAcks { acks } => semi_sync::enable(run, *acks).await,
        ServerCommand::WaitForAcksBestEffort { acks, timeout_ms } => {
            semi_sync::enable_best_effort(run, *acks, *timeout_ms).await
        }
        ServerCommand::DisableSourceSide => semi_sync::disable_on_replica(run).await,
        ServerCommand::ReleaseCommits { held } => semi_sync::release_commits(run, held).await,
        ServerCommand::Persist { settings } => persist::persist(run, settings).await,
        ServerCommand::Pair { channel, options } => point::pair(run, channel, options).await,
        ServerCommand::Mark { name } => pseudo_gtid::write_marker(run, name).await,
        ServerCommand::FindPlace { behind: wanted } => pseudo_gtid::find(run, wanted.as_ref()).await,
        ServerCommand::Stand { channel } => coordinates::read_coordinates(run, channel).await,
        ServerCommand::GoOn { channel, until: (file, position) } => {
            coordinates::apply_until(run, channel, (file, *position)).await
        }
        ServerCommand::PointAt { channel, options, file, position } => {
            point::point_at(run, channel, options, (file, *position)).await
        }
        ServerCommand::RebuildWithout { channel, set } => {
            rebuild::remove_gtids(run, channel, set).await?;
            start(run, channel).await
        }
        ServerCommand::RenewAccount { channel, options } => point::renew_account(run, channel, options).await,
        ServerCommand::WriteProbe => write_probe::write(run).await,
        ServerCommand::Unpair { channel } => unpair(run, channel).await,
        ServerCommand::CommitEmpty { set } => skip::commit_empty(run, set).await,
    }
}
