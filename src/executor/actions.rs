//! The SQL for each action. Every action has one function, and the order of its statements matters.
//!
//! In these modules, a parameter `name` is the name of a replication channel unless a comment says otherwise.
//! The receiver is the IO thread and the applier is the SQL thread. An `Err(StepEnd)` ends the step early
//! with that result. A statement of the form `SELECT ~0 + IF(condition,0,1)` is a guard: it raises an
//! overflow error if the condition is false, so that the rest of the batch does not run.

mod acknowledge;
pub(super) mod applications;
pub(super) mod applier;
mod apply;
mod binlog_server;
mod channel;
mod co_primary;
mod committed;
mod connection_limit;
mod continuity;
mod coordinates;
mod delay;
mod errant;
mod events;
mod fence;
mod filters;
mod follow;
mod offline_mode;
mod outside;
mod ownership;
mod persist;
mod point;
mod promote;
mod pseudo_gtid;
mod purge;
mod rebuild;
mod receiver;
mod relay_log;
pub(super) mod reseed;
mod reset;
pub(super) mod rewind;
mod semi_sync;
mod server_command;
mod sessions;
mod shutdown;
mod silent_source;
mod skip;
mod source;
mod stopping;
mod trimmed;
mod verify;
mod write_barrier;
mod write_probe;

pub(super) use self::{
    receiver::ReplicationSyntax,
    sessions::{KILL_POLL_INTERVAL, NO_SUCH_THREAD, kill_own},
};
use super::batch::{StepRun, done};
use quorate_core::plan::{applied::may_reconnect, durability::has_replica_side};
use quorate_core::step::{Action, ServerCommand, StepEnd};
use quorate_model::server::Flavor;

/// Runs one action and returns its result.
pub(super) async fn run(run: &mut StepRun<'_>, action: &Action) -> StepEnd {
    perform(run, action).await.unwrap_or_else(|end| end)
}

async fn perform(run: &mut StepRun<'_>, action: &Action) -> Result<StepEnd, StepEnd> {
    if run.profile()?.version.is_binlog_server() {
        return binlog_server::perform(run, action).await;
    }
    match action {
        Action::Point { options, .. } => source::check_has_no_gap(run, &options.source).await?,
        Action::PointByPosition(request) => source::check_has_no_gap(run, &request.options.source).await?,
        _ => {}
    }
    offline_mode::end_for_promotion(run, action).await?;
    if run.options.outside_channel(&run.target().address).is_some() {
        // An applier writes despite read-only, and a replica has one source.
        match action {
            Action::Fence => return outside::fence(run).await,
            Action::MakeReadOnly { .. } => drop(outside::demote(run).await?),
            Action::Point { .. }
            | Action::PointByPosition(_)
            | Action::Tend(ServerCommand::PointAt { .. }) => {
                outside::remove(run).await?;
            }
            Action::Tend(ServerCommand::ReleaseCommits { held }) if run.flavor() == Flavor::MariaDb => {
                return outside::release_commits(run, held).await;
            }
            Action::Tend(ServerCommand::Pair { .. }) => {
                return Err(run.refuse("a primary that is fed from outside cannot have a co-primary"));
            }
            _ => {}
        }
    }
    match action {
        Action::StopReceiver { channel } => receiver::stop(run, channel).await,
        Action::StartReceiver { channel } => receiver::resume(run, channel).await,
        Action::RestartReceiver { channel } => receiver::restart(run, channel, |_, _| true).await,
        Action::ReadFacts => Ok(done(run.facts().await?)),
        Action::Fence => fence::fence(run).await,
        Action::Unfence { semi_sync_acks, must_hold } => {
            fence::unfence(run, *semi_sync_acks, must_hold).await
        }
        Action::Drain { channel, until } => apply::drain(run, channel, until).await,
        Action::ApplyRelayLog { channel, until } => delay::apply_relay_log(run, channel, until).await,
        Action::RestoreDelay { channel, seconds } => delay::restore(run, channel, *seconds).await,
        Action::SkipPurged { channel, source, errant, runs } => {
            errant::skip(run, channel, source, (errant, runs)).await
        }
        Action::Detach { channel, until } => apply::detach(run, channel, until).await,
        Action::Point { channel, options, semi_sync_replica, wait } => {
            point::point(run, channel, options, *semi_sync_replica, *wait).await
        }
        Action::EnableSemiSyncSource { acks } => semi_sync::enable(run, *acks).await,
        Action::DisableSemiSyncSource => semi_sync::disable(run, semi_sync::WaitingCommits::Refuse).await,
        Action::RestoreSemiSyncSource { before } => semi_sync::restore(run, before).await,
        Action::MakeWritable { must_hold } => fence::make_writable(run, must_hold).await,
        Action::MakeReadOnly { lock_wait_s } => fence::make_read_only(run, *lock_wait_s).await,
        Action::VerifyWrite { recovery, epoch } => verify::write(run, recovery, *epoch).await,
        Action::Mark { claim: marker, instead_of } => {
            ownership::write_markers(run, marker.as_ref(), instead_of).await
        }
        Action::EnableEvents { events } => events::enable(run, events).await,
        Action::ReadPosition => relay_log::read_position(run, None).await,
        Action::DrainByPosition { channel, until } => relay_log::drain(run, channel, until.as_ref()).await,
        Action::PointByPosition(request) => follow::follow(run, request).await,
        Action::Tend(command) => server_command::run_command(run, command).await,
        Action::ListBlockers { older_than_ms } => sessions::list_blockers(run, *older_than_ms).await,
        Action::RefetchTrimmed { channel, options, trimmed } => {
            trimmed::refetch(run, channel, options, trimmed).await
        }
        Action::RemoveOutside => {
            let facts = outside::remove(run).await?;
            run.note("this server may have applied more of it than the primary has");
            Ok(done(facts))
        }
        Action::StartOutside => outside::start(run).await,
        Action::FenceStopping { held } => stopping::fence(run, held).await,
        Action::FindShutdown { from } => shutdown::find(run, from.as_deref()).await,
        Action::FindCrash { from_binlog, was_replica } => {
            shutdown::find_crash(run, *from_binlog, *was_replica).await
        }
        Action::FindLead { channel, candidate } => pseudo_gtid::find_lead(run, channel, candidate).await,
        Action::Reconnect { channel, only_start: true } => receiver::resume(run, channel).await,
        Action::Reconnect { channel, only_start: false } => {
            receiver::restart(run, channel, |facts, it| may_reconnect(facts, it, has_replica_side(facts)))
                .await
        }
        Action::RetryNow { channel } => receiver::retry_now(run, channel).await,
        Action::StartReplication { channel } => receiver::start_both(run, channel).await,
        Action::SetConnectionLimit { from, to } => connection_limit::set(run, *from, *to).await,
        Action::SetOfflineMode { on } => offline_mode::set(run, *on).await,
        Action::KillWriters => sessions::kill_writers(run).await,
        Action::KillPredecessors => sessions::kill_predecessors(run).await,
        Action::Promote { channel, must_hold, test_row } => {
            promote::promote(run, channel, must_hold, test_row.as_ref()).await
        }
    }
}
