//! Problems of a server that its [`ServerView`] alone does not show.

use super::{
    replication,
    server::{ServerReachability, ServerView, format_duration},
};
use crate::analysis::{Code, problem::View};
use quorate_model::facts::Receiver;

/// How long commits that ended without an acknowledgement stay a problem.
const UNACKNOWLEDGED_SHOWN_MS: u64 = 60_000;

/// Returns the codes that apply, each with its message.
pub(super) fn problems<'a>(view: &View<'a>, server: &ServerView<'a>) -> impl Iterator<Item = (Code, String)> {
    let stale = cut_off(view, server).map(|text| (Code::StalledReplica, text));
    let unacknowledged = unacknowledged_commits(view, server).map(|text| (Code::SemiSyncFellBack, text));
    stale.into_iter().chain(unacknowledged)
}

/// Describes a replica that looks healthy, but gets nothing through one of the intermediate sources above it.
fn cut_off<'a>(view: &View<'a>, server: &ServerView<'a>) -> Option<String> {
    let is_replica = !server.is_primary && server.member.is_in_service() && server.task.is_none();
    if !is_replica || view.recoveries_running || replication::is_halted(server) {
        return None;
    }
    let link = |below: &ServerView<'a>| {
        let receives = below.channel.is_none_or(|channel| channel.receiver == Receiver::Running);
        (below.source, receives && below.receiver_silent_ms.is_none())
    };
    let (mut source, mut receives) = server.channel.map(|_| link(server))?;
    // A ring has no end, so the walk is limited.
    for _ in &view.cluster.members {
        let above = source.filter(|source| view.cluster.primary.as_ref() != Some(&source.server))?;
        let above = ServerView::new(view, None, above);
        let is_lost = !receives && matches!(above.presence, ServerReachability::Away { .. });
        let waits_to_rejoin = above.task.is_some()
            && above.channel.is_some_and(|channel| channel.receiver == Receiver::Stopped);
        // A move stops replication on purpose, but may fail to get the replica away from a lost source.
        if is_lost || !server.recovery_runs && (waits_to_rejoin || replication::is_halted(&above)) {
            // A downtime announces that the replicas below it fall behind.
            return above.downtime.is_none().then(|| {
                let state = if is_lost { "unreachable" } else { "not replicating" };
                format!(
                    "{} gets no new writes: it is below {}, which is {state}",
                    server.title(),
                    above.member.address
                )
            });
        }
        (source, receives) = link(&above);
    }
    None
}

fn unacknowledged_commits(view: &View<'_>, server: &ServerView<'_>) -> Option<String> {
    let (count, at_ms) = view.observations.get(&server.member.server)?.pending_commits.unacknowledged()?;
    let age_ms = view.now_ms.saturating_sub(at_ms);
    (server.is_primary && age_ms < UNACKNOWLEDGED_SHOWN_MS).then(|| {
        format!(
            "{} has ended {count} commit{} without an acknowledgement, the last {} ago; after a timeout or a KILL QUERY, the client \
             sees such a commit succeed, and a failover can lose it unless a replica has received it",
            server.title(),
            if count == 1 { "" } else { "s" },
            format_duration(age_ms)
        )
    })
}
