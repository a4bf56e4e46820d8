//! The `Arrange` service: requests to change a topology or a server, and the operations that carry them out.

use std::{collections::BTreeMap, time::Duration};

use futures::future::join_all;
use tokio::time::timeout;
use tonic::{Code, Request, Response, Status, codegen::BoxStream};

use super::{
    convert::arrange::{operation, planned},
    dispatcher::{Dispatcher, Mutation, or_status},
    drain::{drain_servers, return_servers},
    export::export_errant,
    forward::service,
    lists::{self, LIST_MAX},
    readiness,
    retirement::retire_replica,
    set_primary::set_primary,
    status::{bad_field, check_free_text, refused, status},
};
use quorate_core::{
    analysis::Severity,
    plan::arrange::{
        self, MoveRequest, ServerRequest,
        change_request::{self, ChangeRequest as Resolved, ClusterReading},
    },
    plan::drain::DrainView,
    refusal::Refusal,
    replicated::{Change, Outcome, State, drain::DrainUpdate},
};
use quorate_model::{
    binlog_export::ExportSelection,
    server::{ClusterId, Flavor, ServerId},
};
use quorate_proto::v1::{
    self as pb, arrange_client::ArrangeClient, arrange_request::Wish, arrange_server,
    list_errant_response::Transaction,
};

/// How long a request waits for a running automatic repair of its cluster.
const REPAIR_WAIT_MS: u32 = 1_000;
/// The maximum number of times that the servers are read if automatic repairs keep outdating the result.
const READ_ATTEMPTS: u32 = 2;

/// The maximum number of servers whose binlog positions are read in one call, and the timeout for each.
const POSITIONS_MAX: usize = 100;
const POSITION_TIMEOUT: Duration = Duration::from_secs(1);

pub struct Arrange {
    pub dispatcher: Dispatcher,
}

service!(Arrange: arrange_server::Arrange, ArrangeClient<crate::backend::LeaderChannel> {
    arrange(ArrangeRequest) -> Operation;
    list_operations(ListOperationsRequest) -> ListOperationsResponse;
    wait_operation(WaitOperationRequest) -> Operation;
    cancel_operation(CancelOperationRequest) -> Operation;
    list_errant(ListErrantRequest) -> ListErrantResponse;
    get_binlog_positions(GetBinlogPositionsRequest) -> GetBinlogPositionsResponse;
    drain_servers(DrainServersRequest) -> DrainStatus;
    return_servers(ReturnServersRequest) -> DrainStatus;
    retire_replica(RetireReplicaRequest) -> Changed;
    set_primary(SetPrimaryRequest) -> Changed;
}
    type ExportErrantStream = BoxStream<pb::ErrantExportPart>;

    async fn export_errant(
        &self,
        request: Request<pb::ExportErrantRequest>,
    ) -> Result<Response<BoxStream<pb::ErrantExportPart>>, Status> {
        let from_leader = |channel, request| async move {
            let parts = ArrangeClient::new(channel).export_errant(request).await?;
            Ok(parts.map(|parts| Box::pin(parts) as BoxStream<pb::ErrantExportPart>))
        };
        self.dispatcher.dispatch(request, export_errant, from_leader).await
    }
);

pub async fn arrange(dispatcher: Dispatcher, input: pb::ArrangeRequest) -> Result<pb::Operation, Status> {
    match dispatcher.replayed(&input.request_id) {
        Some(Outcome::Done { id, .. }) => return find_operation(&dispatcher, id),
        Some(Outcome::Refused(refusal)) => return Err(refused(&refusal)),
        _ => {}
    }
    let requested = input.wish.ok_or_else(|| bad_field("wish", "is required"))?;
    let (cluster, request) = dispatcher.read_state(|state| NameResolver::new(state).resolve(requested))?;
    if let Resolved::SemiSync(1..) | Resolved::SemiSyncAcrossDatacenters(_) = request {
        check_proxies(&dispatcher, &cluster)?;
    }
    let reading = read_servers(&dispatcher, &cluster).await?;
    let _planning = dispatcher.requests.planning.lock().await;
    let (start, mut notes) = dispatcher
        .read_state(|state| change_request::start(state, &reading, &request))
        .map_err(|why| refused(&why))?;
    let warnings = readiness::warnings_for_operation(&dispatcher, &start);
    notes.extend(warnings.iter().cloned());
    let as_planned = pb::Operation { notes, ..dispatcher.read_state(|state| planned(state, &start)) };
    dispatcher.confirmation.bind((epoch_of(&dispatcher, &cluster), assumed_by(&as_planned)))?;
    if start.stages.is_empty() {
        return Ok(as_planned);
    }
    let mutation =
        Mutation { request_id: &input.request_id, validate_only: input.validate_only, by: &input.by };
    let effect = dispatcher.mutate(mutation, |_| Ok(Change::StartOperation(Box::new(start)))).await?;
    match input.validate_only {
        true => Ok(as_planned),
        false => {
            let advice = dispatcher
                .read_state(|state| change_request::advice(state, state.clusters.get(&cluster)?, &request));
            Ok(pb::Operation {
                notes: warnings.into_iter().chain(advice).collect(),
                ..find_operation(&dispatcher, effect.index)?
            })
        }
    }
}

pub(crate) fn epoch_of(dispatcher: &Dispatcher, id: &ClusterId) -> Option<u64> {
    dispatcher.read_state(|state| Some(state.clusters.get(id)?.epoch))
}

/// Returns what an operation does to each server. The order of its jobs may depend on the lag.
pub(crate) fn assumed_by(plan: &pb::Operation) -> std::collections::BTreeSet<[&String; 3]> {
    plan.jobs.iter().map(|job| [&job.server, &job.from, &job.text]).collect()
}

/// Refuses to switch semi-sync on if a connected proxy would then refuse its clients.
fn check_proxies(dispatcher: &Dispatcher, id: &ClusterId) -> Result<(), Status> {
    let faults = dispatcher.backend.proxy_faults();
    let fault = dispatcher.read_state(|state| {
        let cluster = state.clusters.get(id)?;
        faults.iter().find(|fault| fault.concerns(cluster) && fault.is_on_primary(cluster))
    });
    let Some(fault) = fault else { return Ok(()) };
    let text = format!("{}. With semi-sync, it would refuse its clients. {}", fault.text(), fault.fix());
    Err(status(Code::FailedPrecondition, "PROXY_CANNOT_VERIFY", text, Vec::new(), None))
}

/// Reads the servers of a cluster. A running automatic repair is waited for briefly, so that it does not
/// refuse the request.
pub(super) async fn read_servers(
    dispatcher: &Dispatcher,
    cluster: &ClusterId,
) -> Result<ClusterReading, Status> {
    let no_repair = |state: &State| state.active_operations(cluster).all(|operation| !operation.each);
    let mut attempts = 0;
    loop {
        attempts += 1;
        if !dispatcher.read_state(no_repair) {
            lists::wait(dispatcher, REPAIR_WAIT_MS, no_repair).await?;
        }
        let mut reading =
            or_status(dispatcher.read_state(|state| ClusterReading::begin_now(state, cluster)))?;
        // The observer's facts may predate the last operation.
        reading.facts = dispatcher.backend.facts(cluster).await;
        reading.note_inspections(&dispatcher.backend.probes(cluster).unwrap_or_default());
        if attempts == READ_ATTEMPTS || dispatcher.read_state(|state| reading.is_free_of_repairs(state)) {
            return Ok(reading);
        }
    }
}

fn server_request(want: pb::arrange_request::tend::Want) -> Result<ServerRequest, Status> {
    use pb::arrange_request::tend::Want as Asked;
    Ok(match want {
        Asked::Replicate(true) => ServerRequest::Start,
        Asked::Replicate(false) => ServerRequest::Stop,
        Asked::Restart(true) => ServerRequest::Restart,
        Asked::ReadOnly(on) => ServerRequest::ReadOnly(on),
        Asked::DelayS(seconds) => ServerRequest::Delay(seconds),
        Asked::FlushLogs(true) => ServerRequest::FlushLogs,
        Asked::PurgeLogs(before) => ServerRequest::PurgeLogs(plain_text("purge_logs", before)?),
        Asked::Skip(true) => ServerRequest::Skip,
        Asked::ReceiveAnew(true) => ServerRequest::ReceiveAnew,
        Asked::AdoptErrant(true) => ServerRequest::AdoptErrant,
        Asked::RebuildErrant(true) => ServerRequest::RebuildErrant,
        Asked::RenewAccount(true) => ServerRequest::RenewAccount,
        Asked::Acknowledge(on) => ServerRequest::Acknowledge(on),
        Asked::Pair(on) => ServerRequest::Pair(on),
        Asked::Restart(false)
        | Asked::FlushLogs(false)
        | Asked::Skip(false)
        | Asked::ReceiveAnew(false)
        | Asked::AdoptErrant(false)
        | Asked::RebuildErrant(false)
        | Asked::RenewAccount(false) => {
            return Err(bad_field("want", "this action must be true where it is given"));
        }
    })
}

/// Validates an optional text that ends up in the audit log.
fn plain_text(field: &str, text: String) -> Result<String, Status> {
    if !text.is_empty() {
        check_free_text(field, &text, "is blank")?;
    }
    Ok(text)
}

/// Resolves the server names of a request and checks that they all belong to one cluster.
struct NameResolver<'a> {
    state: &'a State,
    cluster: Option<&'a ClusterId>,
}

impl<'a> NameResolver<'a> {
    fn new(state: &'a State) -> Self {
        Self { state, cluster: None }
    }

    fn resolve(mut self, wish: Wish) -> Result<(ClusterId, Resolved), Status> {
        let request = match wish {
            Wish::Tend(tend) => {
                let server = self.server(&tend.server)?;
                let action = tend.want.ok_or_else(|| bad_field("want", "is required"))?;
                return Ok((self.cluster()?, Resolved::Tend(server, server_request(action)?)));
            }
            Wish::Below(below) => MoveRequest::Below {
                servers: self.servers(&below.servers)?,
                target: self.server(&below.target)?,
            },
            Wish::Replicas(replicas) => MoveRequest::Replicas {
                of: self.server(&replicas.of)?,
                target: self.server(&replicas.target)?,
                matching: Some(plain_text("matching", replicas.matching)?)
                    .filter(|pattern| !pattern.is_empty()),
            },
            Wish::Up(up) => MoveRequest::Up { servers: self.servers(&up.servers)? },
            Wish::Regroup(of) => MoveRequest::Regroup { of: self.server(&of)? },
            Wish::Swap(server) => MoveRequest::Swap { server: self.server(&server)? },
            Wish::Drain(drain) => MoveRequest::Drain { servers: self.servers(&drain.servers)? },
            Wish::GiveBack(back) => MoveRequest::Return { servers: self.servers(&back.servers)? },
            Wish::Attach(attach) => MoveRequest::Attach { servers: self.servers(&attach.servers)? },
            Wish::Detach(detach) => {
                let servers = self.servers(&detach.servers)?;
                return Ok((self.cluster()?, Resolved::Detach(servers)));
            }
            Wish::SemiSync(semi) => {
                let cluster = or_status(self.state.find_cluster(&semi.cluster))?;
                return Ok((cluster.id.clone(), Resolved::SemiSync(semi.acks)));
            }
            Wish::SemiSyncAcrossDatacenters(semi) => {
                let cluster = or_status(self.state.find_cluster(&semi.cluster))?;
                return Ok((cluster.id.clone(), Resolved::SemiSyncAcrossDatacenters(semi.acks)));
            }
            Wish::Tree(tree) => {
                check_length(tree.edges.len())?;
                if !tree.cluster.is_empty() {
                    self.cluster = Some(&or_status(self.state.find_cluster(&tree.cluster))?.id);
                }
                let edges = tree.edges.iter().map(|e| Ok((self.server(&e.server)?, self.server(&e.source)?)));
                MoveRequest::Tree { edges: edges.collect::<Result<_, Status>>()? }
            }
        };
        Ok((self.cluster()?, Resolved::Edges(request)))
    }

    fn cluster(&self) -> Result<ClusterId, Status> {
        self.cluster.cloned().ok_or_else(|| bad_field("wish", "must name at least one server"))
    }

    fn servers(&mut self, names: &[String]) -> Result<Vec<ServerId>, Status> {
        check_length(names.len())?;
        names.iter().map(|name| self.server(name)).collect()
    }

    fn server(&mut self, name: &str) -> Result<ServerId, Status> {
        let (cluster, member) = or_status(self.state.find_server(name))?;
        if *self.cluster.get_or_insert(&cluster.id) != &cluster.id {
            let why = format!("{} belongs to another cluster ({})", member.address, cluster.name());
            return Err(bad_field("wish", why));
        }
        Ok(member.server.clone())
    }
}

fn check_length(names: usize) -> Result<(), Status> {
    match (1..=LIST_MAX as usize).contains(&names) {
        true => Ok(()),
        false => Err(bad_field("wish", format!("must name 1 to {LIST_MAX} servers, not {names}"))),
    }
}

pub(crate) fn find_operation(dispatcher: &Dispatcher, id: u64) -> Result<pb::Operation, Status> {
    dispatcher.read_with_time(|state, now_ms| {
        record(state, id, now_ms).ok_or_else(|| {
            let near = state.operations.keys().rev().take(3).map(u64::to_string).collect();
            refused(&Refusal::Unknown { what: "operation".into(), name: id.to_string(), near })
        })
    })
}

/// Returns an operation, or a drain in the form of one.
fn record(state: &State, id: u64, now_ms: u64) -> Option<pb::Operation> {
    let found = state.operations.get(&id).map(|found| operation(state, found, now_ms));
    found.or_else(|| super::drain::as_operation(state, state.drains.get(&id)?))
}

async fn list_operations(
    dispatcher: Dispatcher,
    input: pb::ListOperationsRequest,
) -> Result<pb::ListOperationsResponse, Status> {
    let pb::ListOperationsRequest { cluster, limit, page_token, .. } = &input;
    let page = lists::RecordQuery { list: "operations", cluster, limit: *limit, page_token }.run(
        &dispatcher,
        |state| {
            let drains =
                state.drains.values().filter_map(|it| Some((it.id, &super::drain::shown_part(it)?.cluster)));
            let all: BTreeMap<_, _> =
                state.operations.iter().map(|(id, it)| (*id, &it.cluster)).chain(drains).collect();
            all.into_iter().collect()
        },
        record,
    )?;
    Ok(pb::ListOperationsResponse {
        operations: page.entries,
        next_page_token: page.next_token,
        total_size: page.total,
    })
}

async fn list_errant(
    dispatcher: Dispatcher,
    input: pb::ListErrantRequest,
) -> Result<pb::ListErrantResponse, Status> {
    let (cluster, member) = dispatcher.read_state(|state| {
        let (cluster, member) = or_status(state.find_server(&input.server))?;
        Ok::<_, Status>((cluster.clone(), member.clone()))
    })?;
    let facts = dispatcher.backend.facts(&cluster.id).await;
    let primary = cluster.primary.as_ref().and_then(|primary| facts.get(primary));
    let (Some(primary), Some(server_facts)) = (primary, facts.get(&member.server)) else {
        let why = format!("{} or its primary is not responding", member.address);
        return Err(refused(&Refusal::Invalid(why)));
    };
    let ExportSelection { wanted: set, shared } =
        arrange::rules::unshared_selection(&cluster, &member.server, server_facts, primary);
    let executed = match set.flavor() {
        Flavor::MySql => server_facts.executed.clone(),
        // The errant transactions start after those that the primary has too.
        Flavor::MariaDb => shared,
    };
    let binlog_entries = match set.is_empty() {
        true => Ok(Vec::new()),
        false => dispatcher.backend.read_transactions(&member.address, executed, set.clone()).await,
    };
    let written_on = |server_id: u32| {
        let writer = cluster.members.values().find(|member| member.identity.server_id == server_id);
        writer.map(|member| member.address.to_string()).unwrap_or_default()
    };
    let unread = binlog_entries.as_ref().err().cloned().unwrap_or_default();
    let transactions = binlog_entries.unwrap_or_default().into_iter().map(|written| Transaction {
        gtid: written.gtid,
        time_unix_ms: u64::from(written.at_s) * 1_000,
        server_id: written.server_id,
        written_on: written_on(written.server_id),
        connection: written.connection.unwrap_or(0),
        tables: written.tables.into_iter().collect(),
        statement: written.statement,
        binlog: written.binlog,
    });
    let (server, set) = (member.address.to_string(), set.to_string());
    Ok(pb::ListErrantResponse { server, set, transactions: transactions.collect(), unread })
}

async fn get_binlog_positions(
    dispatcher: Dispatcher,
    input: pb::GetBinlogPositionsRequest,
) -> Result<pb::GetBinlogPositionsResponse, Status> {
    if input.servers.len() > POSITIONS_MAX {
        return Err(bad_field("servers", format!("at most {POSITIONS_MAX}")));
    }
    let mut addresses = BTreeMap::new();
    for name in &input.servers {
        let (cluster, member) = dispatcher.read_state(|state| {
            or_status(state.find_server(name)).map(|(cluster, member)| (cluster.id.clone(), member.clone()))
        })?;
        // The statement would hang behind stalled commits.
        let is_critical = dispatcher.backend.problems(&cluster).iter().any(|problem| {
            problem.severity == Severity::Critical && problem.server.as_ref() == Some(&member.server)
        });
        if !is_critical && !member.is_binlog_server() {
            addresses.insert(member.server, member.address);
        }
    }
    let backend = &dispatcher.backend;
    let reads = addresses.into_values().map(|address| async move {
        let position = timeout(POSITION_TIMEOUT, backend.binlog_position(&address)).await.ok()??;
        Some((address.to_string(), position))
    });
    Ok(pb::GetBinlogPositionsResponse { positions: join_all(reads).await.into_iter().flatten().collect() })
}

async fn cancel_operation(
    dispatcher: Dispatcher,
    input: pb::CancelOperationRequest,
) -> Result<pb::Operation, Status> {
    let pb::CancelOperationRequest { operation, request_id, validate_only, by } = &input;
    let undo = |operation| Change::UndoOperation {
        operation,
        why: "an operator has cancelled it".into(),
        steps: Vec::new(),
    };
    let change = |state: &State| match state.drains.contains_key(operation) {
        true => Ok(Change::UpdateDrain { drain: *operation, update: Box::new(DrainUpdate::Cancel) }),
        false => Ok(undo(*operation)),
    };
    dispatcher.mutate(Mutation { request_id, validate_only: *validate_only, by }, change).await?;
    let of_drain = dispatcher.read_state(|state| DrainView::current(state, *operation)?.operation_id());
    if let Some(moves) = of_drain.filter(|_| !validate_only) {
        // The log refuses this if the moves have ended, and the drain then ends too.
        dispatcher.backend.submit(undo(moves), by, None).await?;
    }
    find_operation(&dispatcher, *operation)
}

pub async fn wait_operation(
    dispatcher: Dispatcher,
    input: pb::WaitOperationRequest,
) -> Result<pb::Operation, Status> {
    let has_progress = |state: &State| {
        let found = state.operations.get(&input.operation);
        found.is_some_and(|o| o.status.ended() || o.steps.len() > input.steps as usize)
            || state.drains.get(&input.operation).is_some_and(|drain| !drain.is_running())
    };
    lists::wait(&dispatcher, input.timeout_ms, has_progress).await?;
    find_operation(&dispatcher, input.operation)
}
