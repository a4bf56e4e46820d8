//! Readiness in the API: its messages, and the warnings about changes that leave a cluster unable to fail over.

use super::{
    convert::{counted_down, severity_name},
    dispatcher::Dispatcher,
};
use quorate_core::{
    plan::readiness::{Answer, Cause, Obstacle, Readiness, outlook::Outlook},
    replicated::{Change, State, command::StartOperation},
};
use quorate_model::server::{ClusterId, ServerId};
use quorate_proto::v1 as pb;

/// The number of clusters on which a change of the group's policy is tried out. A large fleet would take seconds.
const POLICY_CLUSTERS_MAX: usize = 200;

/// Converts the answers for the loss of the primary and of its datacenter.
pub fn messages(
    readiness: Option<&Readiness>,
    state: &State,
    now_ms: u64,
) -> (Option<pb::Readiness>, Option<pb::Readiness>) {
    let convert = |datacenter: &str, answer: &Answer| {
        let obstacle = |obstacle: &Obstacle| pb::FailoverObstacle {
            reason: obstacle.cause.reason().to_owned(),
            text: match obstacle.cause.clone() {
                Cause::Refused(refusal) => Cause::Refused(counted_down(refusal, state, now_ms)).to_string(),
                other => other.to_string(),
            },
            fix: obstacle.fix.clone(),
            severity: severity_name(answer.severity(obstacle)).to_owned(),
        };
        pb::Readiness {
            ready: answer.is_ready(),
            obstacles: answer.obstacles.iter().map(obstacle).collect(),
            datacenter: datacenter.to_owned(),
            warnings: answer.warnings.clone(),
            unmatchable: answer.unmatchable.iter().map(ToString::to_string).collect(),
        }
    };
    let of_datacenter = readiness.and_then(|readiness| readiness.datacenter_loss.as_ref());
    (
        readiness.map(|readiness| convert("", &readiness.primary_loss)),
        of_datacenter.map(|(datacenter, answer)| convert(datacenter, answer)),
    )
}

/// Returns the warnings about a change of a setting or of the membership.
pub(crate) fn warnings_for_change(dispatcher: &Dispatcher, change: &Change) -> Vec<String> {
    let clusters: Vec<ClusterId> = match change {
        Change::SetDowntime { server, .. }
        | Change::SetPromotionRule { server, .. }
        | Change::ForgetServer { server, .. } => dispatcher.read_state(|state| {
            state.cluster_of(server).map(|cluster| cluster.id.clone()).into_iter().collect()
        }),
        Change::SetClusterPolicy { cluster, .. } => vec![cluster.clone()],
        Change::SetPolicy { .. } => {
            dispatcher.read_state(|state| state.clusters.keys().take(POLICY_CLUSTERS_MAX).cloned().collect())
        }
        _ => Vec::new(),
    };
    clusters.iter().flat_map(|id| warnings(dispatcher, id, |outlook| outlook.apply(change.clone()))).collect()
}

/// Returns the warnings about a reseed, during which its recipient is out of service.
pub(crate) fn warnings_for_reseed(
    dispatcher: &Dispatcher,
    cluster: &ClusterId,
    recipient: &ServerId,
) -> Vec<String> {
    warnings(dispatcher, cluster, |outlook| outlook.take_out_of_service(recipient))
}

/// Returns the warnings about an operation.
pub(crate) fn warnings_for_operation(dispatcher: &Dispatcher, start: &StartOperation) -> Vec<String> {
    warnings(dispatcher, &start.cluster, |outlook| {
        outlook.drain(&start.drained);
        outlook.run(&start.stages);
    })
}

/// Returns the warnings about a drain that begins with a switchover.
pub(crate) fn warnings_for_drain_of_primary(
    dispatcher: &Dispatcher,
    cluster: &ClusterId,
    servers: &[ServerId],
) -> Vec<String> {
    warnings(dispatcher, cluster, |outlook| {
        outlook.drain(servers);
        outlook.switch_over_to_best();
    })
}

fn warnings(dispatcher: &Dispatcher, id: &ClusterId, plan: impl FnOnce(&mut Outlook)) -> Vec<String> {
    let probes = dispatcher.backend.probes(id);
    let outlook = probes.and_then(|probes| dispatcher.read_state(|state| Outlook::new(state, id, probes)));
    outlook.map_or_else(Vec::new, |mut outlook| {
        plan(&mut outlook);
        outlook.warnings()
    })
}
