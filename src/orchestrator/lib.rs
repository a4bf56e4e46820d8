//! Compatibility with orchestrator for existing scripts and dashboards: its `/api/...` endpoints on the HTTP
//! port, and its commands when the program is run under its name. Each request is translated into
//! `quorate.v1` calls; this module makes no decisions.

mod analysis;
mod clusters;
mod completion;
mod errant;
mod failover;
mod group;
mod history;
mod instance;
mod lookup;
mod maintenance;
mod moves;
mod nodes;
mod parameters;
mod policy;
pub mod pseudo_gtid;
mod request;
mod response;
mod settings;
mod tags;
mod tree;
mod unsupported;
mod wait;

pub use self::{
    completion::complete,
    request::{canonical_endpoint, decode},
    unsupported::{is_no_op_or_unsupported, is_unsupported},
};
pub use self::{
    group::{ApiError, Group, RawCodec, is_read_only, rpc},
    request::ApiRequest,
    response::{ApiResponse, Body},
};

/// Handles one request and returns the complete response, which may describe an error.
pub async fn answer(group: &dyn Group, request: &ApiRequest) -> ApiResponse {
    let mut answer = respond(group, request).await.unwrap_or_else(|failed| ApiResponse::failed(&failed));
    if let Body::Value(body) = &mut answer.body {
        complete(group, body).await;
    }
    answer
}

/// Carries out one request. The response lacks the fields that [`complete`] fills in.
pub async fn respond(group: &dyn Group, request: &ApiRequest) -> Result<ApiResponse, ApiError> {
    if let Some(unsupported) = unsupported::unsupported(&request.word) {
        return Err(unsupported);
    }
    parameters::check(request)?;
    dispatch(group, request).await.unwrap_or_else(|| Err(unsupported::unknown(request)))
}

/// Offers the request to each module in turn. Returns `None` if none has the endpoint.
async fn dispatch(group: &dyn Group, request: &ApiRequest) -> Option<response::ApiResult> {
    if let Some(result) = clusters::answer(group, request).await {
        return Some(result);
    }
    if let Some(result) = moves::answer(group, request).await {
        return Some(result);
    }
    if let Some(result) = failover::answer(group, request).await {
        return Some(result);
    }
    if let Some(result) = settings::answer(group, request).await {
        return Some(result);
    }
    if let Some(result) = maintenance::answer(group, request).await {
        return Some(result);
    }
    if let Some(result) = policy::answer(group, request).await {
        return Some(result);
    }
    if let Some(result) = tags::answer(group, request).await {
        return Some(result);
    }
    if let Some(result) = history::answer(group, request).await {
        return Some(result);
    }
    if let Some(result) = nodes::answer(group, request).await {
        return Some(result);
    }
    unsupported::answer(request)
}
