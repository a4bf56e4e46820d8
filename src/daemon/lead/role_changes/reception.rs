//! Tests before a switchover that the candidate still receives from the primary. Otherwise writes would pause in vain,
//! or the old primary could not follow the new one. Before a drill, every replica is tested.

use std::time::Duration;

use tokio::time::Instant;

use super::{RoleChanges, planning::READ_TIMEOUT};
use crate::observe::observer::ProbeSnapshot;
use quorate_core::{
    analysis::receiver::heartbeat_due_ms,
    plan::{choose::DecisionInputs, switchover},
    refusal::Refusal,
    replicated::Decision,
    step::{Action, Step, StepEnd},
    structure::Cluster,
};
use quorate_model::{
    address::Address,
    facts::{Channel, ServerFacts},
    gtid::GtidSet,
};

/// The age up to which a transaction of the primary must reach the candidate. An older one may predate its channel.
const RECENT_WRITE_MS: u64 = 5_000;
/// The longest wait for a heartbeat. It suffices for the default period.
const HEARTBEAT_WAIT_MAX_MS: u64 = 1_250;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl RoleChanges {
    /// Returns a refusal if a heartbeat or a transaction is due on the candidate and does not arrive.
    pub(super) async fn silent_receiver_refusal(
        &self,
        cluster: &Cluster,
        decision: &Decision,
        snapshot: &ProbeSnapshot,
        inputs: &DecisionInputs,
    ) -> Option<Refusal> {
        let (address, before) = (&decision.candidate.address, inputs.facts.get(&decision.candidate.server)?);
        let channel = before.channel(&decision.channel)?;
        let due_in = match heartbeat_wait(channel) {
            Some(wait) => wait,
            None if channel.by_gtid => {
                let added = recent_writes(cluster, snapshot, inputs)?;
                switchover::waits_for(&added, before, &decision.channel).then_some(READ_TIMEOUT)?
            }
            None => {
                let read = Step::new(cluster.primary_member()?.target(), Action::ReadPosition);
                let StepEnd::Done(report) = self.read_only_step(read, READ_TIMEOUT).await else {
                    return None;
                };
                switchover::waits_for_position(&report.stand?.written, before, &decision.channel)
                    .then_some(READ_TIMEOUT)?
            }
        };
        let silence = self.silence(address, before, channel, due_in).await?;
        Some(Refusal::Invalid(format!(
            "{silence}. Check its connection to the primary, or name another replica with --to"
        )))
    }

    /// Returns a sentence for each replica on which a heartbeat is due and does not arrive.
    pub(super) async fn silent_replicas(&self, cluster: &Cluster) -> Vec<String> {
        let replicas = cluster.members.values().filter(|it| cluster.primary.as_ref() != Some(&it.server));
        let tests = replicas.map(async |member| {
            let before = self.read_now(cluster, member).await.ok()?;
            let channel = cluster.channel_of(member, &before)?;
            self.silence(&member.address, &before, channel, heartbeat_wait(channel)?).await
        });
        futures::future::join_all(tests).await.into_iter().flatten().collect()
    }

    /// Watches a channel for at most `due_in`, and describes it if nothing has arrived since the reading `before`.
    async fn silence(
        &self,
        address: &Address,
        before: &ServerFacts,
        channel: &Channel,
        due_in: Duration,
    ) -> Option<String> {
        let (until, servers) = (Instant::now() + due_in, &self.node.ports.servers);
        loop {
            let is_last = Instant::now() >= until;
            let after = self.node.within(READ_TIMEOUT, servers.read(address)).await?.ok()?;
            if switchover::has_received(before, &after, &channel.name) {
                return None;
            }
            if is_last {
                return Some(format!(
                    "{address} has received nothing for {} ms, although a transaction or a heartbeat is due",
                    due_in.as_millis()
                ));
            }
            self.node.sleep(POLL_INTERVAL).await;
        }
    }
}

/// Returns how long to wait for a channel's next heartbeat, unless that would be too long.
fn heartbeat_wait(channel: &Channel) -> Option<Duration> {
    let due_ms = heartbeat_due_ms(channel).filter(|ms| *ms <= HEARTBEAT_WAIT_MAX_MS)?;
    Some(Duration::from_millis(due_ms).max(READ_TIMEOUT))
}

/// Returns the GTIDs that the primary has added lately.
fn recent_writes(cluster: &Cluster, snapshot: &ProbeSnapshot, inputs: &DecisionInputs) -> Option<GtidSet> {
    let primary = snapshot.observations.get(cluster.primary.as_ref()?)?;
    let mut added = inputs.old_primary.as_ref()?.position().subtract(&primary.facts.as_ref()?.executed);
    let advance =
        primary.last_advance.iter().filter(|it| snapshot.now_ms.saturating_sub(it.at_ms) < RECENT_WRITE_MS);
    advance.for_each(|advance| added.merge(&advance.added));
    Some(added)
}
