//! P14: a refused recovery changes no server. Before it has a candidate, a recovery only stops receivers and fences,
//! and P4 and P7 check that a rollback reverts both. A primary that is alive is not even fenced unless a replica
//! holds everything that it has committed.

use std::collections::BTreeSet;

use quorate_core::{
    analysis::Code,
    replicated::{Change, RecoveryKind, command::StartRecovery},
};

use super::{Check, account::applied_command};
use crate::{
    fleet::{SimServer, Statement, Thread},
    trace::Event,
    world::World,
};

/// The time within which the nodes may not have noticed that a server has lost data.
const UNNOTICED_MS: u64 = 5_000;

#[derive(Default)]
pub struct Refused {
    /// The recoveries that have no candidate yet, and no predecessor's work to revert.
    undecided: BTreeSet<u64>,
}

impl Check for Refused {
    fn id(&self) -> &'static str {
        "P14 a refused recovery changes no server"
    }

    fn on_event(&mut self, _: u64, event: &Event, world: &World) -> Result<(), String> {
        match applied_command(event).map(|(index, command, id)| (&command.change, index, id)) {
            Some((Change::StartRecovery(start), index, id)) if index == id => {
                let is_first = world
                    .group
                    .state
                    .recoveries
                    .get(&id)
                    .is_some_and(|recovery| recovery.supersedes.is_none());
                self.undecided.extend(is_first.then_some(id));
                return check_live_primary(start, world);
            }
            Some((Change::DecidePromotion { recovery, .. }, ..)) => drop(self.undecided.remove(recovery)),
            _ => {}
        }
        let Event::Sent { server, permit, statements, .. } = event else { return Ok(()) };
        let is_lasting = |statement: &&Statement| {
            matches!(
                statement,
                Statement::ChangeSource(..)
                    | Statement::ResetAll(_)
                    | Statement::GtidSlavePos(_)
                    | Statement::Stop(_, Thread::Applier | Thread::Both)
            )
        };
        let recovery = permit.recovery.parse().ok().filter(|id| self.undecided.contains(id));
        match recovery.zip(statements.iter().find(is_lasting)) {
            Some((id, statement)) => {
                Err(format!("recovery {id} has no candidate, and sends {statement:?} to server {}", server.0))
            }
            None => Ok(()),
        }
    }
}

fn check_live_primary(start: &StartRecovery, world: &World) -> Result<(), String> {
    let is_alive = start.kind == RecoveryKind::Failover && start.code == Some(Code::PrimaryCannotCommit);
    let member = world
        .group
        .state
        .clusters
        .get(&start.cluster)
        .and_then(|cluster| cluster.members.get(&start.subject));
    let Some(no) = member.filter(|_| is_alive).and_then(|member| world.server_at(&member.address)) else {
        return Ok(());
    };
    let primary = world.fleet.server(no);
    let mut committed = primary
        .log
        .entries()
        .iter()
        .rev()
        .filter(|entry| entry.committed && entry.written_ms + UNNOTICED_MS < world.now);
    let Some(last) = committed.next().map(|entry| &entry.txn) else { return Ok(()) };
    let has_it = |other: &SimServer| {
        other.holds(last.id) || !other.runs() || other.started_ms + UNNOTICED_MS > world.now
    };
    match world.fleet.servers().iter().enumerate().any(|(other, server)| other != no.0 && has_it(server)) {
        true => Ok(()),
        false => Err(format!(
            "the live primary, server {}, is to be fenced although no replica has {}",
            no.0, last.gtid
        )),
    }
}
