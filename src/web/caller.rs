//! `/api/v1/caller`: the name and the role that this node gives to the caller. The web UI shows them in its
//! header.

use std::sync::Arc;

use axum::{
    Json,
    body::Body,
    extract::State,
    http::{HeaderValue, Request, header},
    response::{IntoResponse, Response},
};
use serde::Serialize;

use super::{HttpState, error::HttpError, json_api};

/// The body of the response.
#[derive(Serialize)]
struct Caller {
    /// The name as it is written in role lists. Empty for an anonymous caller.
    name: String,
    /// The role on all clusters: viewer, operator or admin.
    role: &'static str,
    /// Patterns of the clusters on which the caller is also an operator.
    operator_of: Vec<String>,
    /// Whether the caller has given no password yet, and could.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    can_log_in: bool,
    /// Whether the caller has a session.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    can_log_out: bool,
}

/// Responds with the caller's name and role.
pub async fn handle(
    State(state): State<Arc<HttpState>>,
    request: Request<Body>,
) -> Result<Response, HttpError> {
    let (parts, _) = request.into_parts();
    // A local account is looked up only if a request needs a name, so the first attempt demands one.
    let admitted = match json_api::admitted(&state.api, &parts, true).await {
        Ok(admitted) => admitted,
        Err(_) => json_api::admitted(&state.api, &parts, false).await?,
    };
    let (grant, can_log_in) = (admitted.grant, admitted.can_log_in);
    let caller = Caller {
        can_log_in,
        can_log_out: state.sessions.login(&parts.headers).is_some(),
        name: grant.name.map(|name| name.text()).unwrap_or_default(),
        role: grant.role.map(|role| role.name()).unwrap_or_default(),
        operator_of: grant.clusters,
    };
    Ok(([(header::CACHE_CONTROL, HeaderValue::from_static("no-store"))], Json(caller)).into_response())
}
