//! Implements the `Peers` port with the gRPC peer service of the node port (`quorate.node.v1`).

use std::error::Error as _;

use futures::future::{BoxFuture, FutureExt as _};
use tonic::{Response, Status};

use super::{BatchReceipt, Delegation, LeaderTimestamp, PeerError, Peers, VerdictBatch, VerdictTime};
use quorate_core::{
    analysis::{Code, Verdict, repairable::RepairableProblems},
    migrate::step_end,
    plan::watermarks::Watermarks,
    replicated::{Change, Outcome, state::FEATURE_LEVEL},
    step::StepEnd,
};
use quorate_model::server::{ClusterId, ServerId};
use quorate_model::upgrade::Release;
use quorate_proto::node::v1::{
    self as v1, DeadSourcesRequest, DelegateRequest, HelloRequest, MarksRequest, Report, ReportBatchRequest,
    SubmitRequest, UrgentRequest, peer_client::PeerClient,
};
use quorate_raft::{PeerChannel, Raft};

/// Maximum size of a verdict. It is stored in the log, and may carry evidence from a thousand replicas.
pub(crate) const VERDICT_BYTES_MAX: usize = 256 * 1024;

/// A client for the other nodes of the group.
#[derive(Clone)]
pub struct GrpcPeers {
    raft: Raft,
}

impl GrpcPeers {
    /// Creates a client for the nodes in `raft`'s membership.
    pub fn new(raft: Raft) -> Self {
        Self { raft }
    }

    fn client(&self, node: u64) -> Result<PeerClient<PeerChannel>, PeerError> {
        self.raft
            .peer_channel(node)
            .map(PeerClient::new)
            .map_err(|error| PeerError::NoAnswer(error.to_string()))
    }
}

/// Encodes verdicts. One that is too large is left out, because the leader would reject the whole message.
fn reports(verdicts: &[(Verdict, Option<VerdictTime>)]) -> Vec<Report> {
    let report = |(verdict, time): &(Verdict, Option<VerdictTime>)| {
        let verdict_bytes = encode(verdict);
        if verdict_bytes.len() > VERDICT_BYTES_MAX {
            let (cluster, bytes) = (&verdict.cluster, verdict_bytes.len());
            tracing::warn!(%cluster, bytes, "dropped a verdict that is too large to send to the leader");
            return None;
        }
        let (stamp, since_ms) = time.map_or((None, 0), |time| (Some(time.stamp.into()), time.since_ms));
        Some(Report { verdict_bytes, stamp, since_ms })
    };
    verdicts.iter().filter_map(report).collect()
}

pub(crate) fn release_of(hello: &quorate_proto::node::v1::HelloResponse) -> Release {
    // A node of 0.5.0 that holds the upgrade understates `feature_level`.
    let level = hello.feature_level.max(hello.supported_level);
    Release { version: hello.version.clone(), level, holds: hello.holds_upgrade }
}

impl Peers for GrpcPeers {
    fn report_batch(
        &self,
        node: u64,
        batch: VerdictBatch,
    ) -> BoxFuture<'static, Result<BatchReceipt, PeerError>> {
        let renewal = batch.renewal.map(|(sequences, time)| v1::Renewal {
            first_sequence: *sequences.start(),
            last_sequence: *sequences.end(),
            stamp: Some(time.stamp.into()),
            since_ms: time.since_ms,
        });
        let client = self.client(node);
        async move {
            let request = ReportBatchRequest { reports: reports(&batch.verdicts), renewal };
            let v1::ReportBatchResponse { accepted, stamp } =
                into_message(client?.report_batch(request).await)?;
            Ok(BatchReceipt { is_accepted: accepted, stamp: stamp.map(LeaderTimestamp::from) })
        }
        .boxed()
    }

    /// Asks `node` to probe the cluster's primary at once, within the timeout `bound_ms`, and returns its
    /// verdict.
    fn urgent(
        &self,
        node: u64,
        cluster: ClusterId,
        bound_ms: u64,
    ) -> BoxFuture<'static, Result<Verdict, PeerError>> {
        let request = UrgentRequest { cluster: cluster.0, bound_ms };
        let client = self.client(node);
        async move { decode_response(&into_message(client?.urgent(request).await)?.verdict_bytes) }.boxed()
    }

    fn delegate(&self, node: u64, delegation: Delegation) -> BoxFuture<'static, Result<StepEnd, PeerError>> {
        let within_ms = delegation.within.as_millis() as u64;
        let request = DelegateRequest {
            recovery: delegation.recovery,
            term: delegation.term,
            step_bytes: encode(&delegation.step),
            expires_in_ms: within_ms,
            deadline_ms: within_ms,
        };
        let client = self.client(node);
        async move {
            decode_response(&into_message(client?.delegate(request).await)?.end_bytes)
                .map(step_end::from_peer)
        }
        .boxed()
    }

    /// Returns the GTID watermarks of `node`: the highest GTID set that it has seen on each member.
    fn watermarks(&self, node: u64, cluster: ClusterId) -> BoxFuture<'static, Result<Watermarks, PeerError>> {
        let request = MarksRequest { cluster: cluster.0 };
        let client = self.client(node);
        async move { decode_response(&into_message(client?.marks(request).await)?.marks_bytes) }.boxed()
    }

    /// Returns the automatically repairable problems that `node` sees, other than a failed primary.
    fn repairable_problems(
        &self,
        node: u64,
        cluster: ClusterId,
    ) -> BoxFuture<'static, Result<RepairableProblems, PeerError>> {
        let request = DeadSourcesRequest { cluster: cluster.0 };
        let client = self.client(node);
        async move {
            let response = into_message(client?.dead_sources(request).await)?;
            // Skip codes that only a newer node knows, because this node could not repair them.
            let problems = response
                .problems
                .into_iter()
                .filter_map(|problem| Some((Code::from_name(&problem.code)?, ServerId(problem.server))));
            Ok(dead_sources_of_0_5(response.servers).chain(problems).collect())
        }
        .boxed()
    }

    fn release(&self, node: u64) -> BoxFuture<'static, Result<Release, PeerError>> {
        let request = HelloRequest {
            node_id: self.raft.node_id(),
            group: self.raft.group().to_owned(),
            incarnation: self.raft.incarnation().to_owned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            feature_level: FEATURE_LEVEL,
            with_state: false,
        };
        let client = self.client(node);
        async move { Ok(release_of(&into_message(client?.hello(request).await)?)) }.boxed()
    }

    fn hold_clients(
        &self,
        node: u64,
        cluster: ClusterId,
        recovery: u64,
        expires_in_ms: u64,
    ) -> BoxFuture<'static, Result<bool, PeerError>> {
        let request = v1::HoldClientsRequest { cluster: cluster.0, recovery, expires_in_ms };
        let client = self.client(node);
        async move { Ok(into_message(client?.hold_clients(request).await)?.confirmed) }.boxed()
    }

    fn submit(
        &self,
        node: u64,
        change: Change,
        by: String,
        request_id: Option<String>,
    ) -> BoxFuture<'static, Result<(u64, Outcome), PeerError>> {
        let client = self.client(node);
        async move {
            let change_bytes = encode(&change);
            let request = SubmitRequest { change_bytes, by, request_id: request_id.unwrap_or_default() };
            let response = into_message(client?.submit(request).await)?;
            Ok((response.index, decode_response(&response.outcome_bytes)?))
        }
        .boxed()
    }
}

/// For 0.5.0, which lists dead intermediate sources apart from the other problems.
fn dead_sources_of_0_5(servers: Vec<String>) -> impl Iterator<Item = (Code, ServerId)> {
    servers.into_iter().map(|server| (Code::DeadIntermediateSource, ServerId(server)))
}

impl From<LeaderTimestamp> for v1::Stamp {
    fn from(LeaderTimestamp { term, at_ms }: LeaderTimestamp) -> Self {
        Self { term, at_ms }
    }
}

impl From<v1::Stamp> for LeaderTimestamp {
    fn from(v1::Stamp { term, at_ms }: v1::Stamp) -> Self {
        Self { term, at_ms }
    }
}

/// Returns the response's message, or its error. Only a status that the transport has made has a source.
fn into_message<T>(response: Result<Response<T>, Status>) -> Result<T, PeerError> {
    response.map(Response::into_inner).map_err(|status| match status.source() {
        Some(_) => PeerError::NoAnswer(status.message().to_owned()),
        None => PeerError::Failed(status.message().to_owned()),
    })
}

fn decode_response<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> Result<T, PeerError> {
    decode(bytes).map_err(PeerError::NoAnswer)
}

/// Encodes a payload between nodes as MessagePack with named fields.
pub fn encode<T: serde::Serialize>(value: &T) -> Vec<u8> {
    rmp_serde::to_vec_named(value).expect("core types always serialize")
}

/// Decodes a payload from [`encode`]. Malformed input from a peer is an error, never a panic.
pub fn decode<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    rmp_serde::from_slice(bytes).map_err(|e| format!("cannot decode a message from another node: {e}"))
}
