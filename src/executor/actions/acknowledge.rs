//! Enables or disables the replica side of semi-sync.

use std::time::Duration;

use super::{
    receiver::{self, channel},
    sessions, silent_source,
};
use crate::batch::{StepRun, done};
use quorate_core::{plan::applied::stop_would_strand, step::StepEnd, structure::desired::StoppedThreads};
use quorate_model::{facts::Receiver, server::Flavor};

/// Interval between two reads of a receiver that is connecting.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Changes the setting and restarts a running receiver, because the change takes effect only when it
/// reconnects.
///
/// A server has one flag that says whether its receivers expect semi-sync packets, and each start or stop of a receiver
/// sets it. A second receiver then fails on its next packet. So the setting is never enabled on a server with several
/// sources, and disabling it restarts all receivers.
pub(super) async fn set(run: &mut StepRun<'_>, name: &str, on: bool) -> Result<StepEnd, StepEnd> {
    let mut profile = run.profile()?;
    if profile.semi_replica.is_none() {
        profile = run.refresh_profile().await?;
    }
    let Some(names) = profile.semi_replica else {
        if !on {
            run.note("the semi-sync replica plugin is not loaded");
            return Ok(done(run.facts().await?));
        }
        return Err(run.refuse(format!(
            "the semi-sync replica plugin is not loaded. Run {}. If that fails with error 1290, switch \
             super_read_only off while you run it",
            profile.install_semi_sync(false)
        )));
    };
    let facts = sessions::kill_stale_sessions(run).await?;
    if on && facts.channels.len() > 1 {
        return Err(run.refuse("it has several sources, and semi-sync works with only one"));
    }
    let is_receiving = channel(&facts, name).is_some_and(|found| found.receiver != Receiver::Stopped);
    let switch = format!("SET GLOBAL {}_enabled={}", names.replica(), if on { "ON" } else { "OFF" });
    if !is_receiving {
        return Ok(done(run.change_all(&[switch]).await?));
    }
    if run.flavor() == Flavor::MariaDb && StoppedThreads::observed(&facts).applier {
        return Err(run.refuse("its SQL thread is stopped, and restarting the IO thread would start it"));
    }
    if let Some(why) = channel(&facts, name).filter(|_| on).and_then(|found| stop_would_strand(&facts, found))
    {
        return Err(run.refuse(why));
    }
    if run.flavor() == Flavor::MariaDb && channel(&facts, name).is_some_and(|found| !found.applier_running) {
        // These steps protect the relay log of a failed applier.
        receiver::stop(run, name).await?;
        run.change_all(&[switch]).await?;
        receiver::start(run, name).await?;
    } else {
        // One round trip, so that the start runs even if this node dies. The next leader could not tell the stop
        // from an operator's.
        // MariaDB would delete the relay log of a channel whose SQL thread is stopped.
        let (syntax, is_mysql) = (run.syntax()?, run.flavor() == Flavor::MySql);
        let receiving = facts.channels.iter().filter(|found| found.receiver != Receiver::Stopped);
        let receiving = receiving.filter(|found| is_mysql || found.applier_running);
        let mut statements = Vec::new();
        for found in receiving.clone() {
            statements.extend(silent_source::stop_statements(run, &facts, &found.name)?);
        }
        statements.push(switch);
        statements.extend(receiving.map(|found| syntax.control("START", "IO_THREAD", &found.name)));
        run.change_all(&statements).await?;
    }
    let mut facts = run.facts().await?;
    while channel(&facts, name).is_none_or(|found| found.receiver != Receiver::Running) {
        let is_late = run.time_left() <= POLL_INTERVAL * 2;
        // The connection that could acknowledge is closed, whether or not a new one can be made.
        if !on && (is_late || channel(&facts, name).is_some_and(|found| found.receiver_error.is_some())) {
            run.note("its IO thread cannot connect at present");
            break;
        }
        if is_late {
            return Err(
                run.unknown("the setting was changed, but the IO thread has not reconnected yet".to_owned())
            );
        }
        run.sleep(POLL_INTERVAL).await;
        facts = run.facts().await?;
    }
    Ok(done(facts))
}
