//! Forms the group from `peers`, so that nobody has to run `nodes init`.
//!
//! Only the *founder*, the node with the lowest id in the list, creates the group. It does so through the
//! checks of `nodes init`, and only if every listed node responds, has the same list, and has never belonged to
//! a group. Two lists that share a node therefore cannot both become a group. No state is kept here: a founder
//! that crashes has either stored the first membership, and then holds an election, or starts again.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use crate::base::group::SYSTEM_USER;
use quorate_api::backend::Backend;
use quorate_config::PeerAddress;
use quorate_core::replicated::{Change, EventKind};
use quorate_raft::{IdentifiedNode, Raft};

/// Interval between two rounds of calls to the peers.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long a node waits for a call from an existing group before it reports that it is not a member.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the founder tries to record the new group in the audit log.
const AUDIT_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of different reasons for waiting that are logged.
const REASONS_MAX: usize = 100;

/// The next action of a node that belongs to no group.
#[derive(Debug, PartialEq, Eq)]
enum Action {
    /// Create the group.
    Form,
    /// Ask the peers again. The texts say what is missing.
    Wait(Vec<String>),
    /// Never create a group, because this peer belongs or belonged to one.
    StandBy(u64),
}

/// A listed node with its response, or with the reason why there is none.
type Response<'a> = (&'a PeerAddress, Result<IdentifiedNode, String>);

/// Returns the list in the form in which nodes compare it.
pub fn canonical(peers: &[PeerAddress]) -> Vec<String> {
    peers.iter().collect::<BTreeSet<_>>().into_iter().map(ToString::to_string).collect()
}

/// Runs until this node is a member of a group, or is known to have lost its data directory.
pub(crate) async fn form_group(raft: Raft, backend: Arc<dyn Backend>, peers: Vec<PeerAddress>) {
    if peers.is_empty() {
        return;
    }
    if !raft.membership().nodes.is_empty() {
        return warn_of_unlisted_voters(&raft, &peers);
    }
    let list = canonical(&peers);
    let mut logged = BTreeSet::new();
    while !is_settled(&raft) {
        let calls = peers.iter().map(|peer| identify(&raft, peer));
        let reasons = match decide(raft.node_id(), &list, &join_all(calls).await) {
            Action::Form => form(backend.as_ref(), &peers).await.err().into_iter().collect(),
            Action::Wait(reasons) => reasons,
            Action::StandBy(member) => {
                stand_by(&raft, member).await;
                break;
            }
        };
        for reason in reasons {
            if logged.len() < REASONS_MAX && logged.insert(reason.clone()) {
                tracing::info!("waiting to form the group: {reason}");
            }
        }
        sleep(POLL_INTERVAL).await;
    }
    match raft.wiped() {
        Some(wiped) => tracing::error!("this node will neither vote nor form a group: {wiped}"),
        None => tracing::info!("this node is now a member of group {}", raft.group()),
    }
}

async fn identify<'a>(raft: &Raft, peer: &'a PeerAddress) -> Response<'a> {
    let response = raft.identify(peer.id, &peer.address.to_string()).await;
    (peer, response.map_err(|error| error.to_string()))
}

fn is_settled(raft: &Raft) -> bool {
    !raft.membership().nodes.is_empty() || raft.wiped().is_some()
}

/// Chooses the action of node `me`, whose list is `list`, from the responses of all listed nodes.
fn decide(me: u64, list: &[String], responses: &[Response<'_>]) -> Action {
    let mut reasons = Vec::new();
    for (PeerAddress { id, .. }, response) in responses {
        match response {
            Ok(node) if node.initialised || node.wiped.is_some() => return Action::StandBy(*id),
            Ok(node) if node.peers == list => {}
            Ok(node) => reasons.push(format!(
                "node {id} has the `peers` [{}], but this node has [{}]; give all nodes the same list and \
                 restart them",
                node.peers.join(", "),
                list.join(", ")
            )),
            Err(why) => reasons.push(why.clone()),
        }
    }
    let ids: BTreeSet<u64> = responses.iter().map(|(peer, _)| peer.id).collect();
    if !ids.contains(&me) {
        reasons.push(format!("node {me} (this node) is not in `peers`, so it can only be added to a group"));
    }
    match ids.first() {
        Some(founder) if reasons.is_empty() && *founder == me => Action::Form,
        Some(founder) if reasons.is_empty() => {
            Action::Wait(vec![format!("all peers respond, and node {founder} will create the group")])
        }
        _ => Action::Wait(reasons),
    }
}

/// Creates the group and records that in the audit log.
async fn form(backend: &dyn Backend, peers: &[PeerAddress]) -> Result<(), String> {
    let nodes = peers.iter().map(|peer| (peer.id, peer.address.clone())).collect();
    backend.init_group(nodes).await.map_err(|error| error.to_string())?;
    let text = format!("the group was created from `peers` with the nodes {}", canonical(peers).join(", "));
    tracing::info!("{text}");
    let note = Change::Note { kind: EventKind::Group, cluster: None, server: None, text };
    if !matches!(timeout(AUDIT_TIMEOUT, backend.submit(note, SYSTEM_USER, None)).await, Ok(Ok(_))) {
        tracing::warn!("could not record the creation of the group in the audit log");
    }
    Ok(())
}

/// Waits until the group of `member` calls this node, and reports once if that takes long.
async fn stand_by(raft: &Raft, member: u64) {
    let mut report_at = Some(Instant::now() + CONTACT_TIMEOUT);
    while !is_settled(raft) {
        if report_at.take_if(|at| *at <= Instant::now()).is_some() {
            let me = raft.node_id();
            tracing::warn!(
                "this node will not form a group, because node {member} already belongs to one, which has \
                 not called this node. If node {me} is new, run `quorate nodes add {me}=HOST:PORT` or \
                 `quorate nodes replace OLD_ID {me}=HOST:PORT` against that group. If node {me} was a \
                 member before, give it a new id first"
            );
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Warns if the list is outdated. The listed nodes would not notice the other voters' group after losing their
/// data directories while those voters are unreachable.
fn warn_of_unlisted_voters(raft: &Raft, peers: &[PeerAddress]) {
    let voters = raft.membership().voters.into_iter();
    let unlisted: Vec<u64> = voters.filter(|id| peers.iter().all(|peer| peer.id != *id)).collect();
    if !unlisted.is_empty() {
        tracing::warn!(
            "`peers` lacks the voters {}; update the list on all nodes",
            serde_json::json!(unlisted)
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_raft::{NodeInfo, Wiped};

    /// Returns the action of node `me` in a group of three fresh nodes, after `change` to node 3's response.
    fn action(me: u64, change: impl Fn(&mut Result<IdentifiedNode, String>)) -> Action {
        let peers: Vec<PeerAddress> =
            ["2=b:1", "3=c:1", "1=a:1"].iter().map(|text| text.parse().expect("a peer")).collect();
        let list = canonical(&peers);
        let fresh = |peer: &PeerAddress| IdentifiedNode {
            node_id: peer.id,
            info: NodeInfo::default(),
            initialised: false,
            wiped: None,
            version: String::new(),
            peers: list.clone(),
        };
        let mut responses: Vec<Response<'_>> = peers.iter().map(|peer| (peer, Ok(fresh(peer)))).collect();
        change(&mut responses[1].1);
        decide(me, &list, &responses)
    }

    fn edit(change: impl Fn(&mut IdentifiedNode)) -> impl Fn(&mut Result<IdentifiedNode, String>) {
        move |response| change(response.as_mut().expect("a response"))
    }

    fn waits_for(action: Action, text: &str) -> bool {
        matches!(action, Action::Wait(reasons) if reasons.concat().contains(text))
    }

    #[test]
    fn only_the_lowest_listed_id_forms_the_group() {
        assert_eq!(action(1, |_| {}), Action::Form);
        assert!(waits_for(action(2, |_| {}), "node 1 will create"));
        assert!(waits_for(action(4, |_| {}), "is not in `peers`"));
    }

    #[test]
    fn every_peer_must_respond_with_the_same_list() {
        assert!(waits_for(action(1, |response| *response = Err("no such host".into())), "no such host"));
        assert!(waits_for(action(1, edit(|node| node.peers.clear())), "node 3 has the `peers` []"));
        assert!(waits_for(action(1, edit(|node| node.peers.push("4=d:1".into()))), "4=d:1"));
    }

    #[test]
    fn a_trace_of_an_existing_group_rules_out_a_new_one() {
        assert_eq!(action(1, edit(|node| node.initialised = true)), Action::StandBy(3));
        assert_eq!(action(1, edit(|node| node.wiped = Some(Wiped { node: 3, by: 5 }))), Action::StandBy(3));
    }
}
