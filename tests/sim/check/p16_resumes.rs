//! P16: when a safe promotion exists, writes resume within a bound and without an operator.
//!
//! This is tried on whatever the faults have left behind. Once a run is quiescent, its primary dies permanently. In some
//! semi-sync runs a replica is frozen first, so that the failover is refused until that replica is back.

use quorate_core::{
    replicated::Change,
    structure::{Durability, MemberState},
};
use quorate_model::policy::{Policy, TooFewAckers};

use super::{Violation, p15_diverged::has_diverged, p22_proof::accepts_loss};
use crate::{
    fleet::{Kill, ServerNo},
    run,
    world::{Sim, World},
};

pub const ID: &str = "P16 writes resume without an operator";
/// The time from the moment at which a promotion is safe to the first acknowledged write. It includes a client's
/// search for the new primary.
const BOUND_MS: u64 = 10_000;
/// The time from the death of the primary until the frozen replica is thawed.
const FROZEN_MS: u64 = 45_000;
/// How long after the faults the operator may still acknowledge recoveries, which ends a backoff.
const LAST_VISIT_MS: u64 = 41_000;
/// The backoff after the refused failover, which writes must not wait for.
const BACKOFF_MS: u64 = 120_000;
/// A replica with more unapplied transactions may need longer than the bound to apply them.
const BACKLOG_MAX: usize = 3;

/// Kills the primary of a quiescent run, and checks that another server takes writes in time.
pub async fn lose_the_primary(sim: &Sim) {
    let freezes = sim.with(|world| world.semi_sync_acks.is_some() && world.seed.is_multiple_of(3));
    if freezes && sim.with(|world| world.safe_to_lose().is_some()) {
        lengthen_backoff(sim).await;
    }
    let lost = sim.with(|world| {
        let (primary, replica) = world.safe_to_lose()?;
        let frozen = freezes.then_some(replica);
        frozen.into_iter().for_each(|no| world.fleet.freeze(no, world.now));
        world.fleet.kill(primary, Kill::Process, world.now);
        world.log_message(format!("THE PRIMARY, SERVER {}, IS LOST; frozen: {frozen:?}", primary.0));
        world.counts.record("primary lost permanently");
        Some((primary, frozen, world.now))
    });
    let Some((primary, frozen, died_ms)) = lost else { return };
    let mut safe_ms = died_ms;
    if let Some(no) = frozen {
        safe_ms += FROZEN_MS;
        sim.run_until(safe_ms).await;
        sim.with(|world| world.fleet.thaw(no, world.now));
    }
    for at in (safe_ms..=safe_ms + BOUND_MS).step_by(500).skip(1) {
        sim.run_until(at).await;
        if sim.with(|world| {
            world.clients.rows.values().rev().take(8).any(|row| row.server != primary && row.at > died_ms)
        }) {
            return;
        }
    }
    let what = format!("no write was acknowledged within {BOUND_MS} ms after a promotion had become safe");
    sim.with(|world| world.violations.push(Violation { at: world.now, check: ID.into(), what }));
}

async fn lengthen_backoff(sim: &Sim) {
    let (change, now) = sim.with(|world| {
        let state = &world.group.state;
        let policy =
            Policy { retry_backoff_ms: BACKOFF_MS, retry_backoff_max_ms: BACKOFF_MS, ..state.policy.clone() };
        (Change::SetPolicy { version: state.policy_version, policy: Box::new(policy) }, world.now)
    });
    let submitted = run::submit(sim.clone(), "backoff".to_owned(), change);
    sim.start(async move {
        submitted.await;
    });
    sim.run_until(now + LAST_VISIT_MS).await;
}

impl World {
    /// Returns the primary and one of its replicas, if the servers themselves show that a promotion would be safe and
    /// no operator has forbidden one.
    fn safe_to_lose(&self) -> Option<(ServerNo, ServerNo)> {
        let (state, primary) = (&self.group.state, self.primary()?);
        let cluster = state.clusters.values().next()?;
        let is_forbidden = state.suspension_refusal(cluster).is_some()
            || state.blocked(&cluster.id)
            || !state.downtimes.is_empty()
            || state.policy.failover_by_position
                && state.policy.on_too_few_ackers == TooFewAckers::Refuse
                && self.semi_sync_acks.is_some()
            || !state.policy.allow_known_loss && cluster.durability.ackers().is_empty();
        let source = &self.fleet.server(primary).spec.address;
        // The primary may still list an impostor whose machine has died, and which then counts as an unknown acker.
        let is_member = |identity| cluster.members.values().any(|member| member.identity.matches(identity));
        if !cluster.duplicates.is_empty()
            && self.fleet.server(primary).dumps.iter().any(|dump| !is_member(&dump.replica))
        {
            return None;
        }
        let mut replicas = Vec::new();
        for member in cluster.members.values().filter(|member| member.address != *source) {
            let no = self.server_at(&member.address)?;
            let [channel] = &self.fleet.server(no).channels[..] else { return None };
            // A replica may not have noticed yet that its connection ended with its source's machine.
            let dumps = &self.fleet.server(self.server_at(&channel.options.source)?).dumps;
            if member.state != MemberState::Normal
                || dumps.iter().all(|dump| Some(dump.stream) != channel.receiver.stream())
                || cluster.history_losses.contains_key(&member.server)
                    && self.fleet.server(no).may_have_lost_writes()
                || has_diverged(self, no, primary)
                || channel.relay.len() > BACKLOG_MAX
            {
                return None;
            }
            // With semi-sync across datacenters, a replica beside the candidate could not acknowledge for it.
            let datacenter = |no: &ServerNo| {
                cluster.member_at(&self.fleet.server(*no).spec.address).map(|member| &member.datacenter)
            };
            let is_redundant = cluster.desired.across_datacenters
                && replicas.iter().any(|other| datacenter(other) == datacenter(&no));
            replicas.extend((channel.options.source == *source && !is_redundant).then_some(no));
        }
        // With semi-sync, the candidate needs replicas of its own.
        let needed = match (&cluster.durability, self.semi_sync_acks) {
            (Durability::SemiSync { acks, .. }, _) => *acks as usize + 1,
            (_, Some(_)) => return None,
            (_, None) if !accepts_loss(state, cluster) => return None,
            (_, None) => 1,
        };
        (!is_forbidden && replicas.len() >= needed).then(|| (primary, replicas[0]))
    }
}
