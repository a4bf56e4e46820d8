//! The choice that an operator must make before a cluster without semi-sync is failed over.

use crate::backend::CheckFinding;
use quorate_core::{plan::proof, replicated::State, structure::Cluster};
use quorate_proto::v1 as pb;

/// The action and the cost of each of [`proof::choices`].
const CHOICES: [(&str, &str); 2] = [
    ("Turn semi-sync on.", "each commit waits for a replica"),
    ("Allow failovers without semi-sync.", "a failover can lose confirmed writes"),
];

/// Returns the choices for a cluster that commands know as `name`; none if it needs no choice.
pub(super) fn open(state: &State, cluster: &Cluster, name: &str) -> Vec<pb::WayOut> {
    if !proof::needs_choice(state, cluster) {
        return Vec::new();
    }
    let choice = |(command, (action, cost)): (String, (&str, &str))| pb::WayOut {
        action: action.to_owned(),
        command,
        cost: cost.to_owned(),
    };
    proof::choices(name).into_iter().zip(CHOICES).map(choice).collect()
}

/// Returns the finding of `quorate check` while the choice is open. Each line of its fix is a command.
pub(super) fn finding(state: &State, cluster: &Cluster, nodes: &[u64]) -> Option<CheckFinding> {
    let choices = open(state, cluster, cluster.name());
    let lines: Vec<String> = choices.iter().map(|it| format!("{}  # {}", it.command, it.cost)).collect();
    (!lines.is_empty()).then(|| CheckFinding {
        check: "failover".to_owned(),
        server: cluster.primary_member().map(|primary| primary.address.to_string()).unwrap_or_default(),
        text: "without semi-sync that never times out, it is not failed over until you run one of these"
            .to_owned(),
        mend: lines.join("\n"),
        nodes: nodes.iter().copied().collect(),
    })
}
