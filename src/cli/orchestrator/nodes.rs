//! The compatible client's gRPC calls to the nodes. `--noop` is enforced here, below all commands, so that no
//! command can miss it.

use prost::Message as _;
use prost_reflect::{DynamicMessage, Value};
use tokio::sync::Mutex;
use tonic::{client::Grpc, codegen::http::uri::PathAndQuery, transport::Channel};

use crate::{
    connect::Session,
    retry::{ApiRequest, RetrySafety},
};
use quorate_orchestrator::{self as orchestrator, ApiError, Group, RawCodec};
use quorate_proto::{self as proto, Rpc as _, v1 as pb};

/// The error reason with which a dry run stops at its first change. The error's text says what would have
/// been done.
pub(crate) const DRY_RUN: &str = "DRY_RUN";
/// The largest response that is accepted.
const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// A gRPC client of the Quorate group.
pub struct Nodes {
    pub session: Mutex<Session>,
    /// Changes are only validated.
    pub noop: bool,
    /// The name under which changes are recorded.
    pub owner: Option<String>,
}

/// An encoded request that is safe to resend.
#[derive(Clone)]
struct ReadRequest(Vec<u8>);
/// An encoded request that must be sent only once.
#[derive(Clone)]
struct WriteRequest(Vec<u8>);

impl ApiRequest for ReadRequest {
    const FATE: RetrySafety = RetrySafety::Read;

    fn size(&self) -> usize {
        self.0.len()
    }
}

impl ApiRequest for WriteRequest {
    const FATE: RetrySafety = RetrySafety::NonIdempotentWrite;

    fn size(&self) -> usize {
        self.0.len()
    }
}

fn internal(error: impl ToString) -> ApiError {
    ApiError::new("INTERNAL", error.to_string())
}

impl Nodes {
    async fn send(&self, path: &'static str, message: Vec<u8>, is_read: bool) -> Result<Vec<u8>, ApiError> {
        let mut session = self.session.lock().await;
        let send = |channel: Channel, request: tonic::Request<Vec<u8>>| async move {
            let mut client = Grpc::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX);
            client.ready().await.map_err(|error| tonic::Status::unavailable(error.to_string()))?;
            client.unary(request, PathAndQuery::from_static(path), RawCodec).await
        };
        let response = match is_read {
            true => {
                session
                    .call(ReadRequest(message), |channel, request| send(channel, request.map(|m| m.0)))
                    .await
            }
            false => {
                session
                    .call(WriteRequest(message), |channel, request| send(channel, request.map(|m| m.0)))
                    .await
            }
        };
        response.map_err(|error| ApiError::new(&error.reason, error.text))
    }
}

#[tonic::async_trait]
impl Group for Nodes {
    async fn call(&self, path: &'static str, message: Vec<u8>) -> Result<Vec<u8>, ApiError> {
        if orchestrator::is_read_only(path) {
            return self.send(path, message, true).await;
        }
        let method = proto::method(path).ok_or_else(|| internal(format!("unknown method {path}")))?;
        let mut request = DynamicMessage::decode(method.input(), &message[..]).map_err(internal)?;
        if let Some(owner) = &self.owner {
            request.try_set_field_by_name("by", Value::String(owner.clone())).map_err(internal)?;
        }
        let only_validates = request.has_field_by_name("validate_only");
        if !self.noop || only_validates {
            return self.send(path, request.encode_to_vec(), only_validates).await;
        }
        // A request that cannot be validated is not sent at all.
        let plan = match request.try_set_field_by_name("validate_only", Value::Bool(true)) {
            Ok(()) => describe(path, &self.send(path, request.encode_to_vec(), true).await?)?,
            Err(_) => None,
        };
        Err(ApiError::new(DRY_RUN, plan.unwrap_or_else(|| format!("would call {}", method.name()))))
    }

    async fn leads(&self) -> Result<bool, ApiError> {
        let status =
            orchestrator::rpc(self, pb::StatusRequest { stale: true, skip_state_hashes: true }).await?;
        Ok(status.leader != 0 && status.leader == status.answered_by)
    }
}

/// Returns what a validated move or change of the primary would do, or why it would be refused.
fn describe(path: &str, response: &[u8]) -> Result<Option<String>, ApiError> {
    if path == pb::ArrangeRequest::PATH {
        let operation = pb::Operation::decode(response).map_err(internal)?;
        let jobs = operation.jobs.iter().map(|job| format!("\n  {}: {}", job.server, job.text));
        return Ok(Some(format!("{}{}", operation.wish, jobs.collect::<String>())));
    }
    if ![pb::FailoverRequest::PATH, pb::SwitchoverRequest::PATH].contains(&path) {
        return Ok(None);
    }
    let plan = pb::OperationResponse::decode(response).map_err(internal)?.plan.unwrap_or_default();
    match plan.blocked_by.first() {
        Some(refusal) => Err(ApiError::new(&refusal.reason, refusal.text.as_str())),
        None => Ok(Some(format!("would promote {} in place of {}", plan.new_primary, plan.old_primary))),
    }
}
