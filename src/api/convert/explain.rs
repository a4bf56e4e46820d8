//! Converts the nodes' verdicts, and whether a majority agrees on them, to protobuf messages.

use std::collections::BTreeMap;

use super::Addresses;
use crate::backend::UNKNOWN_AGE;
use quorate_core::{
    agreement::{self, DatedVerdict, VoteContext, majority},
    analysis::{Finding, PrimaryEvidence, ReplicaEvidence, Verdict},
    refusal::Refusal,
    replicated::State,
    structure::Cluster,
};
use quorate_proto::v1 as pb;

/// The reason why a verdict that is known only from the log is not counted.
const AGE_AT_LEADER: &str = "only the leader knows the verdict's age";

/// Converts one node's verdict.
pub(crate) fn node_verdict(verdict: &Verdict, voter: bool, addresses: &Addresses) -> pb::Witness {
    let mut message = pb::Witness {
        node: verdict.node,
        voter,
        finding: verdict.label(),
        epoch: verdict.epoch,
        class: "none".into(),
        ..Default::default()
    };
    match &verdict.finding {
        Finding::Healthy => {}
        Finding::Blind { why } => message.text = why.clone(),
        Finding::Failure { class, evidence, .. } => {
            message.class = class.name().to_owned();
            message.hard = evidence.hard;
            message.text = evidence.text.clone();
            message.primary = match &evidence.primary {
                PrimaryEvidence::Gone { how } => how.clone(),
                PrimaryEvidence::Silent { for_ms } => format!("silent for {for_ms} ms"),
                PrimaryEvidence::CannotCommit { for_ms } => format!("commits stalled for {for_ms} ms"),
            };
            let replicas = evidence.replicas.iter();
            message.replicas = replicas
                .map(|(server, sign)| pb::ReplicaSign {
                    server: server.0.clone(),
                    address: addresses.name(server),
                    sign: sign_name(*sign).to_owned(),
                })
                .collect();
        }
    }
    message
}

fn sign_name(sign: ReplicaEvidence) -> &'static str {
    match sign {
        ReplicaEvidence::Connected => "connected",
        ReplicaEvidence::Lost => "lost",
        ReplicaEvidence::Stopped => "stopped",
        ReplicaEvidence::Unproven => "unproven",
        ReplicaEvidence::Unreachable => "unreachable",
    }
}

const REMOVED_AFTER_MS: u64 = 10_000;

/// Returns every node's verdict, and whether a majority agrees that the primary has failed.
pub fn agreement(
    state: &State,
    cluster: &Cluster,
    dated_verdicts: &[DatedVerdict],
) -> (Vec<pb::Witness>, pb::Agreement) {
    let addresses = Addresses::from_cluster(Some(cluster));
    let mut verdicts: BTreeMap<u64, pb::Witness> = BTreeMap::new();
    for node in state.voters.keys() {
        let silent = pb::Witness {
            node: *node,
            voter: true,
            class: "none".into(),
            not_counted: "no verdict".into(),
            ..Default::default()
        };
        verdicts.insert(*node, silent);
    }
    for dated in dated_verdicts {
        let voter = state.voters.contains_key(&dated.verdict.node);
        // A learner renews its verdict, and a removed node does not.
        if !voter && dated.age_ms > REMOVED_AFTER_MS {
            continue;
        }
        let verdict = node_verdict(&dated.verdict, voter, &addresses);
        let not_counted = if voter { String::new() } else { "does not vote".to_owned() };
        let age_ms = (dated.age_ms != UNKNOWN_AGE).then_some(dated.age_ms);
        verdicts.insert(verdict.node, pb::Witness { age_ms, not_counted, ..verdict });
    }
    let agreement = agreement_of(state, cluster, dated_verdicts, &mut verdicts);
    (verdicts.into_values().collect(), agreement)
}

/// Returns why a forced failover would be refused now unless the verdict is waived, or `None` if a majority
/// agrees.
pub(crate) fn missing_agreement(
    state: &State,
    cluster: &Cluster,
    dated_verdicts: &[DatedVerdict],
) -> Option<Refusal> {
    agreement::agree(&question(state, cluster)?, dated_verdicts).err()
}

/// Returns the question on which the nodes must agree, or `None` if the cluster has no primary.
fn question<'a>(state: &'a State, cluster: &'a Cluster) -> Option<VoteContext<'a>> {
    let subject = cluster.primary.as_ref()?;
    Some(state.vote_context(&cluster.id, cluster.epoch, subject))
}

fn agreement_of(
    state: &State,
    cluster: &Cluster,
    dated_verdicts: &[DatedVerdict],
    verdicts: &mut BTreeMap<u64, pb::Witness>,
) -> pb::Agreement {
    let voters = state.voters.len() as u32;
    let need = majority(state.voters.len()) as u32;
    let not_agreed = |have, text: String| pb::Agreement { have, need, voters, text, ..Default::default() };
    let Some(question) = question(state, cluster) else {
        return not_agreed(0, "the cluster has no primary".into());
    };
    match agreement::agree(&question, dated_verdicts) {
        Ok(agreed) => pb::Agreement {
            agreed: true,
            code: agreed.code.to_string(),
            class: agreed.class.name().to_owned(),
            hard: agreed.hard,
            have: agreed.nodes.len() as u32,
            need,
            voters,
            text: format!("{} of {voters} voters agree on {}", agreed.nodes.len(), agreed.code),
        },
        Err(refusal) => {
            let text = refusal.to_string();
            let mut have = 0;
            if let Refusal::NoMajority { have: agree, missing, .. } = refusal {
                have = agree;
                for (node, why) in missing {
                    if let Some(verdict) = verdicts.get_mut(&node) {
                        let unknown = verdict.not_counted.is_empty() && verdict.age_ms.is_none();
                        verdict.not_counted = if unknown { AGE_AT_LEADER.to_owned() } else { why };
                    }
                }
            }
            not_agreed(have, text)
        }
    }
}
