//! Taking servers out for work, and back: a few changes one after the other, each of which can be made by itself.

use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tonic::transport::Channel;

use super::{ask, client, show, succeeded, wait};
use crate::{
    cli::{
        Printer,
        args::WorkArgs,
        connect::Session,
        error::{CliError, EXIT_FAILED},
        json,
        show::{cluster_name, paint::Paint},
        verbs::{operate, recovery, topology},
    },
    model::address::Address,
    proto::v1::{
        self as pb,
        arrange_request::{Servers, Wish},
        operations_client::OperationsClient,
    },
};

/// One wait at a node.
const WAIT_MS: u32 = 2_000;

fn operations(channel: Channel) -> OperationsClient<Channel> {
    OperationsClient::new(channel)
}

/// Each change has an id of its own, so that the whole may be asked for again.
fn id(session: &Session, part: &str) -> String {
    let whole = format!("{} {part}", session.request_id);
    Sha256::digest(whole).iter().take(16).map(|byte| format!("{byte:02x}")).collect()
}

/// What was done to the servers of one cluster.
struct Moved {
    cluster: String,
    servers: Vec<String>,
    /// The primary, where it is among them, and what became of that.
    primary: Option<String>,
    switched: Option<pb::RecoveryRecord>,
    /// Not there where only a primary would be switched over: that moves its replicas.
    operation: Option<pb::Operation>,
}

impl Moved {
    fn json(&self) -> Value {
        json!({
            "cluster": self.cluster, "servers": self.servers, "primary": self.primary,
            "switchover": self.switched.as_ref().map(json::recovery),
            "operation": self.operation.as_ref().map(json::operation),
        })
    }

    fn text(&self, paint: Paint) -> String {
        let mut text = String::new();
        if let Some(primary) = &self.primary {
            text = match &self.switched {
                Some(switched) => format!("{} is the primary now, and was {primary}\n", switched.new_primary),
                None => format!(
                    "{primary} is the primary and would be switched over first, which moves its replicas\n"
                ),
            };
        }
        text + &self.operation.as_ref().map(|operation| show::whole(operation, paint)).unwrap_or_default()
    }
}

/// Their cluster, and their whole addresses, by which the cluster and its settings name them.
async fn in_full(
    session: &mut Session,
    servers: Vec<String>,
) -> Result<(pb::Cluster, Vec<String>), CliError> {
    let request = pb::GetClusterRequest { cluster: servers[0].clone(), stale: false };
    let cluster = ask!(session, topology, get_cluster, request)?;
    let whole = |name: String| {
        let is_meant = |member: &&pb::Member| {
            let short = name.parse::<Address>().ok().zip(member.address.parse().ok());
            [&member.address, &member.server].contains(&&name)
                || short.is_some_and(|(short, whole)| short == whole || short.is_short_for(&whole))
        };
        // Whom it does not know the node refuses, with names that are near.
        cluster.members.iter().find(is_meant).map_or(name.clone(), |member| member.address.clone())
    };
    let servers = servers.into_iter().map(whole).collect();
    Ok((cluster, servers))
}

/// Takes servers of one cluster out.
pub async fn out(
    session: &mut Session,
    out: &Printer,
    servers: Vec<String>,
    work: &WorkArgs,
) -> Result<(), CliError> {
    let (cluster, servers) = in_full(session, servers).await?;
    let moved = drained(session, out, &cluster, servers, work).await?;
    let names = moved.servers.join(" ");
    out.print(
        || moved.json(),
        |paint| match work.dry_run {
            true => moved.text(paint),
            false => format!("{}drained; `quorate return {names}` takes it back\n", moved.text(paint)),
        },
    )
}

async fn drained(
    session: &mut Session,
    out: &Printer,
    cluster: &pb::Cluster,
    servers: Vec<String>,
    work: &WorkArgs,
) -> Result<Moved, CliError> {
    let is_primary = |name: &&String| [&cluster.primary, &cluster.primary_server].contains(name);
    let primary = servers.iter().find(is_primary).cloned();
    let name = cluster_name(&cluster.alias, &cluster.cluster).to_owned();
    let mut moved = Moved { cluster: name, servers, primary, switched: None, operation: None };
    if moved.primary.is_some()
        && let Err(error) = arranged(session, out, Wish::Drain(named(&moved)), "check", true).await
        && error.reason == "TOO_FEW_ACKERS"
    {
        // Otherwise the drain would be refused only after the switchover.
        return Err(error);
    }
    if work.dry_run {
        if moved.primary.is_none() {
            moved.operation = Some(arranged(session, out, Wish::Drain(named(&moved)), "move", true).await?);
        }
        return Ok(moved);
    }
    // First of all: none of them is to be the new primary.
    for server in &moved.servers {
        aside(session, server, work).await?;
    }
    let result = emptied(session, out, cluster, &mut moved, work).await;
    if result.is_err() {
        for server in &moved.servers {
            again(session, server, "undo").await?;
        }
    }
    result.map(|()| moved)
}

async fn emptied(
    session: &mut Session,
    out: &Printer,
    cluster: &pb::Cluster,
    moved: &mut Moved,
    work: &WorkArgs,
) -> Result<(), CliError> {
    if let Some(primary) = &moved.primary {
        moved.switched = Some(switch_over(session, out, &cluster.cluster, primary, work).await?);
    }
    moved.operation = Some(arranged(session, out, Wish::Drain(named(moved)), "move", false).await?);
    Ok(())
}

fn named(moved: &Moved) -> Servers {
    Servers { servers: moved.servers.clone() }
}

/// Takes them back.
pub async fn back(
    session: &mut Session,
    out: &Printer,
    servers: Vec<String>,
    dry_run: bool,
) -> Result<(), CliError> {
    let (_, servers) = in_full(session, servers).await?;
    let operation = returned(session, out, &servers, dry_run).await?;
    out.print(
        || json!({"servers": servers, "operation": json::operation(&operation)}),
        |paint| match dry_run {
            true => show::whole(&operation, paint),
            false => format!("{}{} back\n", show::whole(&operation, paint), servers.join(" ")),
        },
    )
}

async fn returned(
    session: &mut Session,
    out: &Printer,
    servers: &[String],
    dry_run: bool,
) -> Result<pb::Operation, CliError> {
    let wish = Wish::GiveBack(Servers { servers: servers.to_vec() });
    let operation = arranged(session, out, wish, &format!("back-{}", servers[0]), dry_run).await?;
    for server in servers.iter().filter(|_| !dry_run) {
        again(session, server, "back").await?;
    }
    Ok(operation)
}

/// The servers of a datacenter, cluster by cluster.
async fn of_datacenter(
    session: &mut Session,
    datacenter: &str,
) -> Result<Vec<(pb::Cluster, Vec<String>)>, CliError> {
    let list = ask!(session, topology, list_clusters, pb::ListClustersRequest::default())?;
    let mut found = Vec::new();
    for summary in list.clusters {
        let request = pb::GetClusterRequest { cluster: summary.cluster, stale: false };
        let cluster = ask!(session, topology, get_cluster, request)?;
        let there = cluster.members.iter().filter(|member| member.datacenter == datacenter);
        let servers: Vec<String> = there.map(|member| member.address.clone()).collect();
        if !servers.is_empty() {
            found.push((cluster, servers));
        }
    }
    match found.is_empty() {
        true => Err(CliError::usage(format!(
            "no server is known to stand in `{datacenter}`; policy key `datacenters` says where each does"
        ))),
        false => Ok(found),
    }
}

/// Takes all of a datacenter out. What one cluster refuses keeps no other one back.
pub async fn evacuate(
    session: &mut Session,
    out: &Printer,
    datacenter: &str,
    work: &WorkArgs,
) -> Result<(), CliError> {
    let mut all = Vec::new();
    let request_id = session.request_id.clone();
    for (cluster, servers) in of_datacenter(session, datacenter).await? {
        let name = cluster_name(&cluster.alias, &cluster.cluster).to_owned();
        session.request_id = format!("{request_id}-{}", cluster.cluster);
        all.push((name, drained(session, out, &cluster, servers, work).await));
    }
    let all = each(all, |moved| (moved.json(), moved.text(Paint(false))));
    tell(out, all)
}

/// Takes all of a datacenter back.
pub async fn refill(
    session: &mut Session,
    out: &Printer,
    datacenter: &str,
    dry_run: bool,
) -> Result<(), CliError> {
    let mut all = Vec::new();
    for (cluster, servers) in of_datacenter(session, datacenter).await? {
        let name = cluster_name(&cluster.alias, &cluster.cluster).to_owned();
        all.push((name, returned(session, out, &servers, dry_run).await));
    }
    let all = each(all, |operation| (json::operation(operation), show::whole(operation, Paint(false))));
    tell(out, all)
}

/// What became of each cluster.
struct Told {
    cluster: String,
    json: Value,
    text: String,
    refused: bool,
}

fn each<T>(all: Vec<(String, Result<T, CliError>)>, show: impl Fn(&T) -> (Value, String)) -> Vec<Told> {
    let told = |(cluster, result): (String, Result<T, CliError>)| match result {
        Ok(done) => {
            let (json, text) = show(&done);
            Told {
                json: json!({"cluster": cluster, "done": json, "refused": null}),
                cluster,
                text,
                refused: false,
            }
        }
        Err(error) => Told {
            json: json!({"cluster": cluster, "done": null, "refused": error.text}),
            text: format!("{}\n", error.text),
            cluster,
            refused: true,
        },
    };
    all.into_iter().map(told).collect()
}

fn tell(out: &Printer, all: Vec<Told>) -> Result<(), CliError> {
    out.print(
        || all.iter().map(|told| told.json.clone()).collect::<Vec<_>>().into(),
        |_| all.iter().map(|told| format!("{}: {}", told.cluster, told.text)).collect(),
    )?;
    let refused: Vec<&str> =
        all.iter().filter(|told| told.refused).map(|told| told.cluster.as_str()).collect();
    match refused.is_empty() {
        true => Ok(()),
        false => {
            let text =
                format!("not done for {} of {} clusters: {}", refused.len(), all.len(), refused.join(", "));
            Err(CliError::new(EXIT_FAILED, "NOT_SUCCEEDED", text))
        }
    }
}

async fn arranged(
    session: &mut Session,
    out: &Printer,
    wish: Wish,
    part: &str,
    dry_run: bool,
) -> Result<pb::Operation, CliError> {
    let request = pb::ArrangeRequest {
        wish: Some(wish),
        request_id: id(session, part),
        validate_only: dry_run,
        by: session.by.clone(),
    };
    let started = ask!(session, client, arrange, request)?;
    let operation = if started.id == 0 { started } else { wait(session, out, started).await? };
    succeeded(&operation).map(|()| operation)
}

/// Nothing is failed over on its account, and it is not promoted: it is in downtime. A preference that a person has set stays.
async fn aside(session: &mut Session, server: &str, work: &WorkArgs) -> Result<(), CliError> {
    let (for_ms, by) = (work.for_.ms(), session.by.clone());
    let request = pb::SetDowntimeRequest {
        server: server.to_owned(),
        for_ms,
        why: work.why.clone(),
        request_id: id(session, &format!("down-{server}")),
        validate_only: false,
        by: by.clone(),
    };
    ask!(session, operations, set_downtime, request)?;
    if rule_of(session, server).await?.is_some() {
        return Ok(());
    }
    let request = pb::SetPromotionRuleRequest {
        server: server.to_owned(),
        rule: "must_not".into(),
        for_ms,
        request_id: id(session, &format!("rule-{server}")),
        validate_only: false,
        by,
    };
    ask!(session, operations, set_promotion_rule, request).map(drop)
}

/// Ends both.
async fn again(session: &mut Session, server: &str, part: &str) -> Result<(), CliError> {
    let by = session.by.clone();
    let request = pb::SetDowntimeRequest {
        server: server.to_owned(),
        request_id: id(session, &format!("{part}-down-{server}")),
        by: by.clone(),
        ..Default::default()
    };
    ask!(session, operations, set_downtime, request)?;
    // Only one that ends by itself is ours.
    let rule = rule_of(session, server).await?;
    if rule.is_none_or(|rule| rule.rule != "must_not" || rule.left_ms.is_none()) {
        return Ok(());
    }
    let request = pb::SetPromotionRuleRequest {
        server: server.to_owned(),
        rule: "neutral".into(),
        request_id: id(session, &format!("{part}-rule-{server}")),
        by,
        ..Default::default()
    };
    ask!(session, operations, set_promotion_rule, request).map(drop)
}

async fn rule_of(session: &mut Session, server: &str) -> Result<Option<pb::ServerRule>, CliError> {
    let all = ask!(session, operations, get_settings, pb::GetSettingsRequest { stale: false })?;
    Ok(all
        .rules
        .into_iter()
        .find(|rule| rule.rule != "neutral" && [&rule.server, &rule.address].contains(&&server.to_owned())))
}

async fn switch_over(
    session: &mut Session,
    out: &Printer,
    cluster: &str,
    primary: &str,
    work: &WorkArgs,
) -> Result<pb::RecoveryRecord, CliError> {
    let request = pb::SwitchoverRequest {
        cluster: cluster.to_owned(),
        waive: operate::switchover_waivers(&work.waive),
        request_id: id(session, "switch"),
        by: session.by.clone(),
        ..Default::default()
    };
    let answer = ask!(session, recovery, switchover, request)?;
    let mut record =
        answer.recovery.ok_or_else(|| CliError::local("the node answered without a recovery"))?;
    if !out.json {
        eprintln!("{primary} is the primary: switchover {} is running ...", record.id);
    }
    while record.state() == pb::RecoveryState::Running {
        let request = pb::WaitRecoveryRequest { recovery: record.id, timeout_ms: WAIT_MS };
        record = ask!(session, recovery, wait_recovery, request)?;
    }
    match record.state() {
        pb::RecoveryState::Succeeded => Ok(record),
        _ => {
            let text = format!("{primary} is the primary still: switchover {}: {}", record.id, record.reason);
            Err(CliError::new(EXIT_FAILED, "NOT_SUCCEEDED", text))
        }
    }
}
