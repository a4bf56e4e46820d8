//! What somebody should know of a plan before it is carried out: who is waited for, and what is risked.

use super::{Fleet, Plan, rules};
use crate::{
    core::{
        replicated::{Deed, Job},
        step::Chore,
        structure::Durability,
    },
    model::server::{Flavor, ServerId},
};

/// One sentence each.
pub fn of(fleet: &Fleet<'_>, plan: &Plan) -> Vec<String> {
    let jobs = plan.stages.iter().flatten();
    let mut notes: Vec<String> = jobs.filter_map(|job| of_job(fleet, job)).collect();
    notes.extend(fewer_ackers(fleet, plan));
    notes.extend(after_restarts(fleet, plan));
    notes
}

fn of_job(fleet: &Fleet<'_>, job: &Job) -> Option<String> {
    let server = fleet.name(&job.server);
    match &job.deed {
        Deed::Follow { to, .. } => waits(fleet, &job.server, to),
        Deed::Leave { .. } => {
            Some(format!("{server} gets nothing new from then on; `quorate attach {server}` ends that"))
        }
        Deed::Tend { chore, .. } => {
            of_chore(fleet, &job.server, chore).map(|what| format!("{server}: {what}"))
        }
    }
}

/// The new source has to come as far as the server first.
fn waits(fleet: &Fleet<'_>, server: &ServerId, to: &ServerId) -> Option<String> {
    let (below, above) = (fleet.seat(server).ok()?.facts?, fleet.seat(to).ok()?.facts?);
    let lacks = above.executed.lacks(&rules::must_hold(fleet.cluster, below, above));
    (lacks > 0).then(|| {
        let (below, above) = (fleet.name(server), fleet.name(to));
        format!(
            "{above} lacks {lacks} transactions that {below} holds, and is waited for: {} s at most",
            rules::CATCH_UP_S
        )
    })
}

fn of_chore(fleet: &Fleet<'_>, server: &ServerId, chore: &Chore) -> Option<&'static str> {
    let is_primary = fleet.cluster.primary.as_ref() == Some(server);
    Some(match chore {
        Chore::ReadOnly { on: true } if is_primary => {
            "it is the primary: clients can write nowhere until it is opened again"
        }
        Chore::Skip { .. } => {
            "what that transaction changed is missing there from then on: compare the data, or build it anew"
        }
        Chore::CommitEmpty { .. } => "what those transactions wrote stays where it is, and nowhere else",
        Chore::RebuildWithout { .. } => {
            "what those transactions wrote stays there; all its binlogs are deleted"
        }
        Chore::PurgeLogs { .. } => {
            "a replica that was away for longer cannot come back by itself, and no backup is brought further by them"
        }
        Chore::WaitForAcks { acks: 0 } => "a failover may lose commits that clients were told of",
        Chore::WaitForAcks { .. } => {
            "the semi-sync timeout is raised to its maximum (49 days), commits wait even while no replica is connected, and the \
             wait point becomes AFTER_SYNC. Commits hang whenever too few replicas acknowledge"
        }
        Chore::Acknowledge { .. } => "its IO thread is restarted to change the replica side of semi-sync",
        _ => return None,
    })
}

/// Says what happens to the settings of `semi-sync on` when a server restarts.
fn after_restarts(fleet: &Fleet<'_>, plan: &Plan) -> Option<String> {
    let switches_on =
        |job: &Job| matches!(job.deed, Deed::Tend { chore: Chore::WaitForAcks { acks: 1.. }, .. });
    plan.stages.iter().flatten().any(switches_on).then(|| match fleet.cluster.flavor {
        Flavor::MySql => "read_only=ON, super_read_only=ON and the semi-sync settings are persisted for the next start of every \
                          member (SET PERSIST_ONLY), if Quorate's account has PERSIST_RO_VARIABLES_ADMIN"
            .to_owned(),
        Flavor::MariaDb => format!(
            "MariaDB cannot persist settings, so Quorate sets them again after each restart. Every member must start \
             read-only: `quorate check {}` gives the lines for my.cnf",
            fleet.cluster.name()
        ),
    })
}

fn fewer_ackers(fleet: &Fleet<'_>, plan: &Plan) -> Option<String> {
    let Durability::SemiSync { acks, ackers } = &fleet.cluster.durability else { return None };
    let primary = fleet.cluster.primary.as_ref()?;
    let now = ackers.iter().filter(|server| fleet.source_of(server) == Some(primary)).count();
    let goes = |job: &&Job| {
        ackers.contains(&job.server)
            && fleet.source_of(&job.server) == Some(primary)
            && matches!(&job.deed, Deed::Follow { to, .. } if to != primary)
    };
    let gone = plan.stages.iter().flatten().filter(goes).count();
    (gone > 0).then(|| {
        format!("{} of {now} replicas are left to acknowledge commits, of which {acks} must", now - gone)
    })
}
