//! Decides whether an unreachable replica may leave the record of ackers (P6).
//!
//! Whatever the replica acknowledged, the primary had executed before the replica became unreachable. So the
//! replica is not needed once enough other ackers hold what the primary had executed after that.

use super::durability::{self, Progress};
use crate::{
    refusal::Refusal,
    replicated::{Change, State},
    structure::{Cluster, Durability, Member, retirement::RetirementCause, starts::WriteMode},
};
use quorate_model::facts::ServerFacts;

/// Returns the change that retires `member`. `primary` was read after the member had become unreachable, and
/// `read` returns the facts of another member from after that.
pub fn plan<'a>(
    state: &State,
    cluster: &Cluster,
    (member, cause): (&Member, RetirementCause),
    primary: Option<Progress<'_>>,
    read: impl Fn(&Member) -> Option<&'a ServerFacts>,
) -> Result<Change, Refusal> {
    state.retirement_refusal(cluster, member).map_or(Ok(()), Err)?;
    let address = &member.address;
    // A primary that restarted read-only may itself have lost what the replica acknowledged.
    let is_intact = |progress: &Progress<'_>| {
        progress.facts.writable()
            || cluster.primary_run().is_some_and(|run| run.mode == WriteMode::SetReadOnly)
    };
    let (Some(primary), Durability::SemiSync { acks, ackers }) =
        (primary.filter(is_intact), &cluster.durability)
    else {
        return Err(Refusal::PossibleDataLoss {
            why: format!(
                "the primary is unreachable or has restarted, so nothing shows what {address} acknowledged. \
                 Bring either back, or accept the loss: quorate failover {} --waive loss",
                cluster.name()
            ),
        });
    };
    let others = ackers.iter().filter(|acker| **acker != member.server);
    let can_stand_in = |facts: &&ServerFacts| {
        cluster.primary_member().is_some_and(|source| durability::can_stand_in(facts, source, primary))
    };
    let holders = others.filter_map(|acker| read(cluster.members.get(acker)?)).filter(can_stand_in).count();
    if holders < *acks as usize {
        return Err(Refusal::PossibleDataLoss {
            why: format!(
                "a commit waits for {acks} semi-sync replicas, and without {address} only {holders} have \
                 everything that the primary has. Try again when another replica has caught up"
            ),
        });
    }
    let (epoch, server) = (cluster.epoch, member.server.clone());
    Ok(Change::RetireAcker { cluster: cluster.id.clone(), epoch, server, cause })
}
