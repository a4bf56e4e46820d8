//! HTTP error responses: a status code, and a JSON body with a stable reason, a message and details.

use std::collections::BTreeMap;

use axum::{
    Json,
    extract::Request,
    http::{HeaderValue, StatusCode, Uri, header},
    middleware::Next,
    response::{AppendHeaders, IntoResponse, Response},
};
use serde::Serialize;
use tonic::{Code, Status};

use quorate_api::error_info;

/// An error response. All fields except the status code are serialized as the body.
#[derive(Debug, Serialize)]
pub struct HttpError {
    #[serde(skip)]
    code: StatusCode,
    /// A stable upper-case identifier; see docs/refusals.md.
    reason: String,
    /// A human-readable message.
    text: String,
    /// Machine-readable details, such as the name of an invalid field.
    metadata: BTreeMap<String, String>,
}

impl HttpError {
    /// Creates an error that arises in the HTTP layer rather than in the API.
    pub fn new(code: StatusCode, reason: &str, text: impl Into<String>) -> Self {
        Self { code, reason: reason.to_owned(), text: text.into(), metadata: BTreeMap::new() }
    }

    /// Creates a 400 error for an invalid field, path or body.
    pub fn invalid(text: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "INVALID_ARGUMENT", text)
    }

    /// Creates a 404 error.
    pub fn unknown(text: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, "NOT_FOUND", text)
    }
}

impl From<Status> for HttpError {
    fn from(status: Status) -> Self {
        let (reason, metadata) = match error_info(&status) {
            Some(info) => (info.reason, info.metadata.into_iter().collect()),
            None => (format!("{:?}", status.code()).to_uppercase(), BTreeMap::new()),
        };
        let code =
            if reason == "REQUEST_TOO_SLOW" { StatusCode::REQUEST_TIMEOUT } else { http_code(status.code()) };
        Self { code, reason, text: status.message().to_owned(), metadata }
    }
}

/// Maps a gRPC code to an HTTP status. A refusal maps to 409, because it conflicts with the current state;
/// 400 would suggest that the request is malformed.
fn http_code(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::InvalidArgument => StatusCode::BAD_REQUEST,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted | Code::FailedPrecondition => StatusCode::CONFLICT,
        Code::OutOfRange => StatusCode::GONE,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::DeadlineExceeded | Code::Cancelled => StatusCode::GATEWAY_TIMEOUT,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

const PASSWORD_CHALLENGE: &str = "Basic realm=\"quorate\"";

impl IntoResponse for HttpError {
    fn into_response(self) -> Response {
        // If password authentication is configured, make the browser prompt for credentials.
        let login = self.metadata.contains_key("login");
        let challenge =
            login.then(|| [(header::WWW_AUTHENTICATE, HeaderValue::from_static(PASSWORD_CHALLENGE))]);
        (self.code, challenge.map(AppendHeaders), Json(self)).into_response()
    }
}

/// Responds with 404 to a path below `/api/v1` that names no method. The route of orchestrator's endpoints
/// would otherwise take it.
pub(crate) async fn reject_unknown_api_path(request: Request, next: Next) -> Response {
    let path = request.uri().path();
    if path.split('/').nth(2) != Some("v1") {
        return next.run(request).await;
    }
    let usage = "the API's paths are /api/v1/SERVICE/METHOD, such as /api/v1/Topology/ListClusters";
    HttpError::unknown(format!("{path} was not found; {usage}")).into_response()
}

/// Handles all paths that have no route.
pub async fn not_found(uri: Uri) -> HttpError {
    HttpError::unknown(format!(
        "{} was not found; docs/reference/api.md lists the endpoints of this port",
        uri.path()
    ))
}
