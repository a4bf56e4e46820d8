//! `quorate nodes`: creates, inspects and changes the Raft group.

use std::{fs, io::Write, os::unix::fs::OpenOptionsExt as _, path::Path};

use futures::StreamExt as _;
use serde_json::json;
use tonic::transport::Channel;

use super::ask;
use crate::{
    Printer,
    args::NodesCommand,
    connect::Session,
    error::{CliError, EXIT_NO_LEADER},
    json, show,
};
use quorate_proto::v1::{self as pb, nodes_client::NodesClient};

/// How long the other endpoints get to answer, once the first one sees no leader.
const OTHERS_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(1);
/// Only the owner may read a backup.
const BACKUP_MODE: u32 = 0o600;

pub fn nodes(channel: Channel) -> NodesClient<Channel> {
    NodesClient::new(channel)
}

/// Runs a subcommand of `nodes`.
pub async fn run(session: &mut Session, out: &Printer, verb: NodesCommand) -> Result<(), CliError> {
    let by = session.by.clone();
    let changed = match verb {
        NodesCommand::Init { nodes } => return init(session, out, &nodes).await,
        NodesCommand::Status => return status(session, out).await,
        NodesCommand::Backup { file } => return backup(session, out, &file).await,
        NodesCommand::Add { node } => {
            ask!(session, nodes, add, pb::AddNodeRequest { node: Some(parse_node(&node)?), by })
        }
        NodesCommand::MakeVoter { id } => ask!(session, nodes, make_voter, pb::MakeVoterRequest { id, by }),
        NodesCommand::Remove { id } => ask!(session, nodes, remove, pb::RemoveNodeRequest { id, by }),
        NodesCommand::Replace { old, node } => {
            let request = pb::ReplaceNodeRequest { old_id: old, node: Some(parse_node(&node)?), by };
            ask!(session, nodes, replace, request)
        }
        NodesCommand::TransferLeader { to } => {
            let request = pb::TransferLeaderRequest { to: to.unwrap_or_default(), by };
            ask!(session, nodes, transfer_leader, request)
        }
        NodesCommand::FinishUpgrade { failover_without_semi_sync } => {
            let request = pb::FinishUpgradeRequest { failover_without_semi_sync, by };
            ask!(session, nodes, finish_upgrade, request)
        }
        NodesCommand::Restore { .. } | NodesCommand::Rebuild { .. } => {
            return Err(CliError::usage("not a client command"));
        }
    };
    let changed = changed?;
    let group = changed.status.clone().unwrap_or_default();
    out.print(
        || json::derive(&changed),
        |paint| format!("{}\n{}", changed.text, show::group::status(&group, paint)),
    )
}

/// Parses `ID=HOST:PORT`.
fn parse_node(text: &str) -> Result<pb::NodeAddress, CliError> {
    let bad = |why: String| {
        CliError::usage(format!("`{text}`: {why}; write ID=HOST:PORT, such as 1=10.0.0.1:7101"))
    };
    let (id, address) = text.split_once('=').ok_or_else(|| bad("the `=` is missing".into()))?;
    let id: u64 = id.parse().map_err(|_| bad(format!("`{id}` is not a number")))?;
    let address: quorate_model::address::Address = address.parse().map_err(|e| bad(format!("{e}")))?;
    Ok(pb::NodeAddress { id, address: address.to_string() })
}

async fn init(session: &mut Session, out: &Printer, texts: &[String]) -> Result<(), CliError> {
    let members = texts.iter().map(|text| parse_node(text)).collect::<Result<_, _>>()?;
    let request = pb::InitRequest { nodes: members, by: session.by.clone() };
    let group = ask!(session, nodes, init, request)?;
    out.print(|| json::derive(&group), |_| show::group::initialised(&group))
}

/// Returns the group as a node sees it that has a leader, if one of the endpoints does. The others may be cut off or removed.
pub(super) async fn group_status(session: &mut Session, out: &Printer) -> Result<pb::GroupStatus, CliError> {
    let request = pb::StatusRequest { stale: session.stale, skip_state_hashes: !out.json };
    let is_in_contact = |group: &pb::GroupStatus| group.leader != 0 && group.wiped.is_empty();
    let first = ask!(session, nodes, status, request);
    if session.stale || first.as_ref().map_or_else(|error| error.exit != EXIT_NO_LEADER, is_in_contact) {
        return first;
    }
    let others =
        (1..session.endpoint_count()).map(|skipped| {
            let mut other = session.clone();
            (0..skipped).for_each(|_| other.next_endpoint());
            async move {
                ask!(other, nodes, status, request).ok().filter(is_in_contact).map(|group| (other, group))
            }
        });
    let answers = futures::stream::FuturesUnordered::from_iter(others).filter_map(std::future::ready);
    let found = tokio::time::timeout(OTHERS_TIMEOUT, std::pin::pin!(answers).next()).await;
    let Ok(Some((other, group))) = found else { return first };
    *session = other;
    Ok(group)
}

async fn status(session: &mut Session, out: &Printer) -> Result<(), CliError> {
    let group = group_status(session, out).await?;
    out.print(|| json::derive(&group), |paint| show::group::status(&group, paint))?;
    if !group.initialised && !session.stale {
        return Err(CliError::new(
            EXIT_NO_LEADER,
            "NOT_INITIALISED",
            format!("node {} is not in a group", group.answered_by),
        ));
    }
    match leaderless(&group).filter(|_| !session.stale) {
        Some(why) => Err(CliError::new(EXIT_NO_LEADER, "NO_LEADER", why)),
        None => Ok(()),
    }
}

/// Returns an error message if the group is initialised but has no leader.
pub fn leaderless(group: &pb::GroupStatus) -> Option<String> {
    if !group.initialised || !group.wiped.is_empty() || group.leader != 0 {
        return None;
    }
    let voters = group.nodes.iter().filter(|node| node.voter).count();
    let (majority, node_id) = (voters / 2 + 1, group.answered_by);
    Some(format!(
        "node {node_id} sees no leader with a quorum. No failover or change is possible until \
         {majority} of the {voters} voters can reach each other"
    ))
}

/// Writes a backup to a temporary file and renames it at the end, so that `file` is never incomplete.
async fn backup(session: &mut Session, out: &Printer, file: &Path) -> Result<(), CliError> {
    let fail =
        |what: &str, error: std::io::Error| CliError::local(format!("{}: {what}: {error}", file.display()));
    if file.exists() {
        return Err(CliError::usage(format!("{} already exists", file.display())));
    }
    let mut parts = ask!(session, nodes, backup, pb::BackupRequest {})?;
    let folder = file.parent().filter(|f| !f.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let name = file.file_name().map(|n| n.to_string_lossy().into_owned()).unwrap_or_default();
    let partial = folder.join(format!(".{name}.partial"));
    // A file left by an interrupted backup would keep its own mode.
    let _usually_absent = fs::remove_file(&partial);
    let created = fs::File::options().write(true).create_new(true).mode(BACKUP_MODE).open(&partial);
    let mut output = created.map_err(|e| fail("cannot be created", e))?;
    let (mut bytes, mut index) = (0u64, 0u64);
    loop {
        let part = match parts.message().await {
            Ok(Some(part)) => part,
            Ok(None) => break,
            Err(status) => {
                let _best_effort = fs::remove_file(&partial);
                return Err(CliError::from_status(&status));
            }
        };
        output.write_all(&part.data).map_err(|e| fail("cannot be written", e))?;
        bytes += part.data.len() as u64;
        index = index.max(part.log_index);
    }
    output.sync_all().map_err(|e| fail("cannot be written", e))?;
    fs::rename(&partial, file).map_err(|e| fail("cannot be renamed", e))?;
    let path = file.display().to_string();
    out.print(
        || json!({"file": path, "bytes": bytes, "log_index": index}),
        |_| format!("{path}: {bytes} bytes, the state as of log index {index}\n"),
    )
}
