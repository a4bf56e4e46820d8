//! Chooses the canary replica, whose receiver is restarted to test whether a silent primary still accepts
//! connections. The canary is the replica that is cheapest to lose, and never the one that would be promoted.

use super::{
    choose::DecisionInputs,
    preview::{self, PreviewRequest},
};
use crate::{
    refusal::Refusal,
    replicated::{RecoveryKind, State},
    structure::Cluster,
};
use quorate_model::{
    facts::{Receiver, ServerFacts},
    server::ServerId,
};

/// Returns the canary and the preferred candidate. Refuses if no server could be promoted, because the test
/// would then be pointless.
pub fn choose(
    state: &State,
    cluster: &Cluster,
    request: &PreviewRequest,
    inputs: &DecisionInputs,
) -> Result<(ServerId, ServerId), Refusal> {
    assert_eq!(request.kind, RecoveryKind::Failover, "a canary is used only for an automatic failover");
    let candidate = preview::decide(state, cluster, request, inputs)?.candidate.server;
    let mut reasons = Vec::new();
    let mut eligible: Vec<(bool, &ServerId)> = Vec::new();
    for (server, member) in &cluster.members {
        if cluster.primary.as_ref() == Some(server) {
            continue;
        }
        let facts = inputs.facts.get(server);
        let fits = state
            .check_canary_replica(cluster, server, &candidate)
            .and_then(|()| check_can_restart(facts, &member.channel).map_err(|why| why.to_string()));
        match fits {
            // A replica that does not acknowledge commits is preferred, because restarting it cannot delay
            // clients.
            Ok(()) => eligible.push((is_acker(cluster, server), server)),
            Err(why) => reasons.push(format!("{}: {why}", member.address)),
        }
    }
    match eligible.into_iter().min() {
        Some((_, server)) => Ok((server.clone(), candidate)),
        None => Err(Refusal::NoCanary { why: reasons.join("; ") }),
    }
}

fn is_acker(cluster: &Cluster, server: &ServerId) -> bool {
    matches!(&cluster.durability, crate::structure::Durability::SemiSync { ackers, .. } if ackers.contains(server))
}

/// Why a replica's receiver cannot be restarted safely.
#[derive(Debug, thiserror::Error)]
enum CannotRestart {
    #[error("it is unreachable")]
    Unreachable,
    #[error("it is a binlog server, which cannot be stopped while its source is silent")]
    BinlogServer,
    #[error("it is not a replica")]
    NotReplica,
    #[error("its IO thread is not running")]
    ReceiverStopped,
    #[error("its SQL thread is not running")]
    ApplierStopped,
    #[error("it has not applied its whole relay log")]
    Behind,
}

/// Checks that the replica's receiver can be restarted safely: both threads run, and the relay log is
/// applied.
fn check_can_restart(facts: Option<&ServerFacts>, channel: &str) -> Result<(), CannotRestart> {
    let facts = facts.ok_or(CannotRestart::Unreachable)?;
    if facts.version.is_binlog_server() {
        return Err(CannotRestart::BinlogServer);
    }
    let channel = facts.channels.iter().find(|c| c.name == channel).ok_or(CannotRestart::NotReplica)?;
    if channel.receiver != Receiver::Running {
        return Err(CannotRestart::ReceiverStopped);
    }
    if !channel.applier_running || channel.applier_error.is_some() {
        return Err(CannotRestart::ApplierStopped);
    }
    if !facts.executed.contains(&channel.received) {
        return Err(CannotRestart::Behind);
    }
    Ok(())
}

#[cfg(test)]
mod tests;
