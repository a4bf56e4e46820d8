//! The gRPC peer service of the node port: decodes and validates requests, and passes them to `PeerHandler`.
//! Callers that are not members of the group are rejected before they reach this service.

use std::time::Duration;

use tonic::{Request, Response, Status};

use super::PeerHandler;
use crate::{
    act::driver::proxies::{Hold, hold_local_proxies},
    base::{
        group::{Reading, SubmitError},
        ports::{
            Delegation, VerdictBatch, VerdictTime,
            peers::{VERDICT_BYTES_MAX, decode, encode},
        },
    },
};
use quorate_core::{analysis::Verdict, replicated::state::FEATURE_LEVEL};
use quorate_model::server::{ClusterId, ServerId};
use quorate_proto::node::v1::{
    self as v1, DeadSourcesRequest, DeadSourcesResponse, DelegateRequest, DelegateResponse, HelloRequest,
    HelloResponse, MarksRequest, MarksResponse, SubmitRequest, SubmitResponse, UrgentRequest, UrgentResponse,
    peer_server::Peer as PeerService,
};
use quorate_raft::{Peer, Raft};

/// Maximum lengths of `by` and `request_id`, the same as in the client API.
const BY_MAX: usize = 160;
const REQUEST_ID_MAX: usize = 64;

/// The gRPC peer service.
pub struct PeerApi {
    pub raft: Raft,
    /// The handler that executes the requests.
    pub peer_handler: PeerHandler,
}

impl PeerApi {
    /// Decodes and validates a report. Returns `None` if this node does not know the verdict's cluster.
    fn check_report(
        &self,
        peer: &Peer,
        report: &v1::Report,
    ) -> Result<Option<(Verdict, Option<VerdictTime>)>, Status> {
        let bytes = report.verdict_bytes.len();
        if bytes > VERDICT_BYTES_MAX {
            return Err(Status::invalid_argument(format!(
                "a verdict of {bytes} bytes exceeds the limit of {VERDICT_BYTES_MAX}"
            )));
        }
        let verdict: Verdict = decode(&report.verdict_bytes).map_err(Status::invalid_argument)?;
        if peer.node_id != verdict.node || peer.incarnation != verdict.incarnation {
            return Err(not_senders_own());
        }
        let is_known = self.raft.read(|state| state.clusters.contains_key(&verdict.cluster));
        Ok(is_known.then(|| (verdict, verdict_time(report.stamp, report.since_ms))))
    }
}

#[tonic::async_trait]
impl PeerService for PeerApi {
    async fn hello(&self, request: Request<HelloRequest>) -> Result<Response<HelloResponse>, Status> {
        let state = match request.into_inner().with_state {
            true => self.raft.state_hash().await,
            false => None,
        };
        let (state_index, state_hash) = state.unwrap_or_default();
        Ok(Response::new(HelloResponse {
            node_id: self.raft.node_id(),
            group: self.raft.group().to_owned(),
            incarnation: self.raft.incarnation().to_owned(),
            version: env!("CARGO_PKG_VERSION").into(),
            feature_level: FEATURE_LEVEL,
            state_hash,
            state_index,
            supported_level: FEATURE_LEVEL,
            holds_upgrade: self.peer_handler.context.ports.host.holds_upgrade(),
        }))
    }

    async fn report_batch(
        &self,
        request: Request<v1::ReportBatchRequest>,
    ) -> Result<Response<v1::ReportBatchResponse>, Status> {
        let peer = request.extensions().get::<Peer>().cloned().ok_or_else(not_senders_own)?;
        let v1::ReportBatchRequest { reports, renewal } = request.into_inner();
        let mut verdicts = Vec::new();
        for report in &reports {
            verdicts.extend(self.check_report(&peer, report)?);
        }
        // The verdicts on known clusters count at once. The sender repeats the batch for the others.
        let is_complete = verdicts.len() == reports.len();
        let renewal = renewal.filter(|_| is_complete).and_then(|renewal| {
            Some((
                renewal.first_sequence..=renewal.last_sequence,
                verdict_time(renewal.stamp, renewal.since_ms)?,
            ))
        });
        let batch = VerdictBatch { verdicts, renewal };
        let receipt = self.peer_handler.report_batch(peer.node_id, &peer.incarnation, batch).await;
        if !is_complete {
            return Err(unknown_cluster());
        }
        let stamp = receipt.stamp.map(Into::into);
        Ok(Response::new(v1::ReportBatchResponse { accepted: receipt.is_accepted, stamp }))
    }

    async fn urgent(&self, request: Request<UrgentRequest>) -> Result<Response<UrgentResponse>, Status> {
        let UrgentRequest { cluster, bound_ms } = request.into_inner();
        let verdict = self.peer_handler.urgent(ClusterId(cluster), bound_ms).await.ok_or_else(not_watched)?;
        Ok(Response::new(UrgentResponse { verdict_bytes: encode(&verdict) }))
    }

    async fn delegate(
        &self,
        request: Request<DelegateRequest>,
    ) -> Result<Response<DelegateResponse>, Status> {
        let request = request.into_inner();
        let step = decode(&request.step_bytes).map_err(Status::invalid_argument)?;
        let within = Duration::from_millis(request.expires_in_ms.min(request.deadline_ms));
        let delegation = Delegation { recovery: request.recovery, term: request.term, step, within };
        let end = self.peer_handler.delegate(delegation).await;
        Ok(Response::new(DelegateResponse {
            end_bytes: encode(&quorate_core::migrate::step_end::for_peer(end)),
        }))
    }

    async fn marks(&self, request: Request<MarksRequest>) -> Result<Response<MarksResponse>, Status> {
        let cluster = ClusterId(request.into_inner().cluster);
        let watermarks = self.peer_handler.watermarks(cluster).await.ok_or_else(not_watched)?;
        Ok(Response::new(MarksResponse { marks_bytes: encode(&watermarks) }))
    }

    async fn dead_sources(
        &self,
        request: Request<DeadSourcesRequest>,
    ) -> Result<Response<DeadSourcesResponse>, Status> {
        let cluster = ClusterId(request.into_inner().cluster);
        let problems = self.peer_handler.repairable_problems(cluster).await.ok_or_else(not_watched)?;
        let problems = problems
            .into_iter()
            .map(|(code, ServerId(server))| v1::Ailing { code: code.to_string(), server });
        Ok(Response::new(DeadSourcesResponse { problems: problems.collect(), ..Default::default() }))
    }

    async fn reach(
        &self,
        _request: Request<v1::ReachRequest>,
    ) -> Result<Response<v1::ReachResponse>, Status> {
        let unread = self.peer_handler.observer.views().reaches().unread_by(self.raft.node_id());
        let is_starting = unread.is_none();
        let unread_servers = unread.into_iter().flatten().map(|ServerId(server)| server).collect();
        let faults =
            self.peer_handler.context.proxies.local_faults().into_iter().map(|fault| v1::ProxyFault {
                proxy: fault.proxy,
                cluster: fault.cluster,
                server: fault.server.map(|server| server.to_string()).unwrap_or_default(),
                why: fault.why,
            });
        Ok(Response::new(v1::ReachResponse {
            proxy_faults: faults.collect(),
            unread_servers,
            can_lead: self.raft.can_lead(),
            is_fit_to_lead: self.raft.is_fit_to_lead(),
            is_starting,
            lacks_log: self.raft.is_behind(),
        }))
    }

    async fn log_time(
        &self,
        _request: Request<v1::LogTimeRequest>,
    ) -> Result<Response<v1::LogTimeResponse>, Status> {
        let Reading { entry_ms, now_ms, presumed_ms } = self.peer_handler.context.group.log_time_reading();
        Ok(Response::new(v1::LogTimeResponse { entry_ms, now_ms, presumed_ms }))
    }

    async fn hold_clients(
        &self,
        request: Request<v1::HoldClientsRequest>,
    ) -> Result<Response<v1::HoldClientsResponse>, Status> {
        let v1::HoldClientsRequest { cluster, recovery, expires_in_ms } = request.into_inner();
        let hold = Hold { cluster: ClusterId(cluster), recovery, expires_in_ms };
        let confirmed = hold_local_proxies(&self.peer_handler.context, &hold).await;
        Ok(Response::new(v1::HoldClientsResponse { confirmed }))
    }

    async fn submit(&self, request: Request<SubmitRequest>) -> Result<Response<SubmitResponse>, Status> {
        let request = request.into_inner();
        for (name, text, max) in
            [("by", &request.by, BY_MAX), ("request_id", &request.request_id, REQUEST_ID_MAX)]
        {
            if text.len() > max {
                return Err(Status::invalid_argument(format!("`{name}` is longer than {max} bytes")));
            }
        }
        let sent = decode(&request.change_bytes).map_err(Status::invalid_argument)?;
        let change = quorate_core::migrate::decode(sent)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let request_id = Some(request.request_id).filter(|id| !id.is_empty());
        let submitted = self.peer_handler.submit(change, &request.by, request_id).await;
        let (index, outcome) = submitted.map_err(|error| match error {
            SubmitError::Unknown(what) => Status::unknown(what),
            other => Status::unavailable(other.to_string()),
        })?;
        Ok(Response::new(SubmitResponse { index, outcome_bytes: encode(&outcome) }))
    }
}

fn verdict_time(stamp: Option<v1::Stamp>, since_ms: i64) -> Option<VerdictTime> {
    stamp.map(|stamp| VerdictTime { stamp: stamp.into(), since_ms })
}

fn not_senders_own() -> Status {
    Status::permission_denied("a node may report its own verdicts only")
}

fn unknown_cluster() -> Status {
    Status::not_found("this node knows no cluster with that id")
}

fn not_watched() -> Status {
    Status::not_found("this node does not watch that cluster")
}
