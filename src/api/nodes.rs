//! The `Nodes` service: the status and membership of the Raft group.

use std::{pin::Pin, str::FromStr, time::Duration};

use futures::{Stream, StreamExt};
use tokio::time::timeout;
use tonic::{Request, Response, Status};

use super::{
    backend::{GroupChange, GroupView, NodeRole, NodeView},
    dispatcher::Dispatcher,
    forward::service,
    status::{bad_field, no_leader},
};
use quorate_core::plan::proof;
use quorate_core::replicated::{Change, EventKind};
use quorate_model::{
    address::Address,
    upgrade::{NodeRelease, Phase, Release, Upgrade},
};
use quorate_proto::v1::{self as pb, nodes_client::NodesClient, nodes_server};

/// The maximum number of voters in a new group.
const FIRST_NODES_MAX: usize = 7;
/// How long `init` tries to record the new group in the audit log.
const AUDIT_TIMEOUT: Duration = Duration::from_secs(2);

pub struct Nodes {
    pub dispatcher: Dispatcher,
}

service!(Nodes: nodes_server::Nodes, NodesClient<crate::backend::LeaderChannel> {
    init(InitRequest) -> InitResponse;
    status(StatusRequest) -> GroupStatus;
    add(AddNodeRequest) -> NodesChanged;
    make_voter(MakeVoterRequest) -> NodesChanged;
    remove(RemoveNodeRequest) -> NodesChanged;
    replace(ReplaceNodeRequest) -> NodesChanged;
    transfer_leader(TransferLeaderRequest) -> NodesChanged;
    finish_upgrade(FinishUpgradeRequest) -> NodesChanged;
    get_node_report(GetNodeReportRequest) -> NodeReport;
}
    type BackupStream = BackupParts;

    async fn backup(&self, request: Request<pb::BackupRequest>) -> Result<Response<BackupParts>, Status> {
        let from_leader = |channel, request| async move {
            let parts = NodesClient::new(channel).backup(request).await?;
            Ok(parts.map(|parts| Box::pin(parts) as BackupParts))
        };
        self.dispatcher.dispatch(request, backup, from_leader).await
    }
);

type BackupParts = Pin<Box<dyn Stream<Item = Result<pb::BackupPart, Status>> + Send>>;

async fn get_node_report(
    dispatcher: Dispatcher,
    _: pb::GetNodeReportRequest,
) -> Result<pb::NodeReport, Status> {
    Ok(dispatcher.backend.node_report().await)
}

async fn backup(dispatcher: Dispatcher, _input: pb::BackupRequest) -> Result<BackupParts, Status> {
    let (log_index, parts) = dispatcher.backend.backup().await?;
    Ok(Box::pin(parts.enumerate().map(move |(number, part)| {
        let log_index = if number == 0 { log_index } else { 0 };
        part.map(|data| pb::BackupPart { data, log_index }).map_err(Status::from)
    })))
}

async fn init(dispatcher: Dispatcher, input: pb::InitRequest) -> Result<pb::InitResponse, Status> {
    if input.nodes.is_empty() || input.nodes.len() > FIRST_NODES_MAX {
        let why = format!(
            "must list 1 to {FIRST_NODES_MAX} nodes (usually three or five), not {}",
            input.nodes.len()
        );
        return Err(bad_field("nodes", why));
    }
    let mut nodes: Vec<(u64, Address)> = Vec::new();
    for node in &input.nodes {
        let (id, address) = checked_node(node)?;
        if nodes.iter().any(|(other, _)| *other == id) {
            return Err(bad_field("nodes", format!("node {id} is listed twice")));
        }
        if nodes.iter().any(|(_, other)| *other == address) {
            return Err(bad_field("nodes", format!("address {address} is listed twice")));
        }
        nodes.push((id, address));
    }
    let members: Vec<String> = nodes.iter().map(|(id, address)| format!("{id}={address}")).collect();
    let made = dispatcher.backend.init_group(nodes).await?;
    audit_init(&dispatcher, &members, &input.by).await;
    // The nodes are echoed from the request, because this node may not have applied the first membership yet.
    Ok(pb::InitResponse { group: made.group, nodes: input.nodes })
}

/// Records the creation of the group as soon as it has a leader. The group exists in any case, so a failure
/// is only logged.
async fn audit_init(dispatcher: &Dispatcher, members: &[String], by: &str) {
    let text = format!("the group was created with the nodes {}", members.join(", "));
    let note = Change::Note { kind: EventKind::Group, cluster: None, server: None, text };
    let record = async {
        dispatcher.backend.leader().wait_for(Option::is_some).await.ok()?;
        dispatcher.backend.submit(note, by, None).await.ok()
    };
    if !matches!(timeout(AUDIT_TIMEOUT, record).await, Ok(Some(_))) {
        tracing::warn!(by, "could not record the creation of the group in the audit log");
    }
}

async fn status(dispatcher: Dispatcher, input: pb::StatusRequest) -> Result<pb::GroupStatus, Status> {
    let view = match input.skip_state_hashes {
        true => dispatcher.backend.group_without_hashes().await,
        false => dispatcher.backend.group().await,
    };
    Ok(group_status(&dispatcher, view))
}

async fn add(dispatcher: Dispatcher, input: pb::AddNodeRequest) -> Result<pb::NodesChanged, Status> {
    let (id, address) = checked_node(input.node.as_ref().ok_or_else(|| bad_field("node", "is missing"))?)?;
    change(dispatcher, GroupChange::Add { id, address }, &input.by).await
}

async fn make_voter(dispatcher: Dispatcher, input: pb::MakeVoterRequest) -> Result<pb::NodesChanged, Status> {
    change(dispatcher, GroupChange::MakeVoter { id: checked_id("id", input.id)? }, &input.by).await
}

async fn remove(dispatcher: Dispatcher, input: pb::RemoveNodeRequest) -> Result<pb::NodesChanged, Status> {
    change(dispatcher, GroupChange::Remove { id: checked_id("id", input.id)? }, &input.by).await
}

async fn replace(dispatcher: Dispatcher, input: pb::ReplaceNodeRequest) -> Result<pb::NodesChanged, Status> {
    let (id, address) = checked_node(input.node.as_ref().ok_or_else(|| bad_field("node", "is missing"))?)?;
    let old = checked_id("old_id", input.old_id)?;
    // Only a change of address works without a leader.
    let leads = *dispatcher.backend.leader().borrow() == Some(dispatcher.backend.node_id());
    if old != id && !leads {
        return Err(dispatcher.final_error(no_leader()).await);
    }
    change(dispatcher, GroupChange::Replace { old, id, address }, &input.by).await
}

async fn transfer_leader(
    dispatcher: Dispatcher,
    input: pb::TransferLeaderRequest,
) -> Result<pb::NodesChanged, Status> {
    let to = Some(input.to).filter(|to| *to != 0);
    change(dispatcher, GroupChange::TransferLeader { to }, &input.by).await
}

async fn finish_upgrade(
    dispatcher: Dispatcher,
    input: pb::FinishUpgradeRequest,
) -> Result<pb::NodesChanged, Status> {
    let failover_without_semi_sync = input.failover_without_semi_sync;
    change(dispatcher, GroupChange::FinishUpgrade { failover_without_semi_sync }, &input.by).await
}

async fn change(dispatcher: Dispatcher, change: GroupChange, by: &str) -> Result<pb::NodesChanged, Status> {
    let text = dispatcher.backend.change_group(change, by).await?;
    let view = dispatcher.backend.group().await;
    Ok(pb::NodesChanged { text, status: Some(group_status(&dispatcher, view)) })
}

fn checked_id(field: &str, id: u64) -> Result<u64, Status> {
    if id == 0 { Err(bad_field(field, "nodes are numbered from 1")) } else { Ok(id) }
}

fn checked_node(node: &pb::NodeAddress) -> Result<(u64, Address), Status> {
    let id = checked_id("node.id", node.id)?;
    let address = Address::from_str(&node.address).map_err(|error| bad_field("node.address", error))?;
    Ok((id, address))
}

fn group_status(dispatcher: &Dispatcher, view: GroupView) -> pb::GroupStatus {
    let (feature_level, undecided) =
        dispatcher.read_state(|state| (state.feature_level, proof::undecided(state)));
    pb::GroupStatus {
        upgrade: view.initialised.then(|| upgrade_status(feature_level, &view.nodes, undecided)),
        group: view.group,
        leader: view.leader.unwrap_or_default(),
        term: view.term,
        log_index: view.log_index,
        feature_level,
        answered_by: view.node,
        nodes: view.nodes.into_iter().map(node).collect(),
        initialised: view.initialised,
        wiped: view.wiped.unwrap_or_default(),
    }
}

fn upgrade_status(level: u32, nodes: &[NodeView], undecided: Vec<String>) -> pb::UpgradeStatus {
    let node = |view: &NodeView| NodeRelease {
        id: view.id,
        is_voter: view.voter,
        release: view.program.as_ref().map(|program| Release {
            version: program.version.clone(),
            level: program.feature_level,
            holds: program.holds_upgrade,
        }),
    };
    let upgrade = Upgrade { level, nodes: nodes.iter().map(node).collect(), undecided };
    let phase = match upgrade.phase() {
        Phase::Mixed => pb::UpgradePhase::Mixed,
        Phase::Held => pb::UpgradePhase::Held,
        Phase::Finishing => pb::UpgradePhase::Finishing,
        Phase::Finished => pb::UpgradePhase::Finished,
    };
    pb::UpgradeStatus {
        phase: phase.into(),
        can_roll_back: upgrade.can_roll_back(),
        text: upgrade.summary(),
        next_step: upgrade.next_step().unwrap_or_default(),
    }
}

fn node(view: NodeView) -> pb::Node {
    let role = match view.role {
        NodeRole::Leader => pb::NodeRole::Leader,
        NodeRole::Follower => pb::NodeRole::Follower,
        NodeRole::Learner => pb::NodeRole::Learner,
        NodeRole::Unreachable => pb::NodeRole::Unreachable,
        NodeRole::Unknown => pb::NodeRole::Unknown,
    };
    let holds_upgrade = view.program.as_ref().is_some_and(|program| program.holds_upgrade);
    let (version, feature_level, state) =
        view.program.map(|p| (p.version, p.feature_level, p.state)).unwrap_or_default();
    let (state_index, state_hash) = state.map(|s| (s.index, s.hash)).unwrap_or_default();
    pb::Node {
        id: view.id,
        address: view.address,
        client_address: view.client_address,
        role: role.into(),
        voter: view.voter,
        applied: view.applied,
        incarnation: view.incarnation,
        version,
        datacenter: view.datacenter,
        heard_ms: view.heard_ms,
        feature_level,
        state_hash,
        state_index,
        holds_upgrade,
    }
}
