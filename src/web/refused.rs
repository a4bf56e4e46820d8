//! Why a request has no answer of the kind that was asked for: an HTTP status, and a body with a stable reason, one sentence
//! and the numbers.

use std::collections::BTreeMap;

use axum::{
    Json,
    http::{HeaderValue, StatusCode, Uri, header},
    response::{AppendHeaders, IntoResponse, Response},
};
use serde::Serialize;
use tonic::{Code, Status};

use crate::api::error_info;

/// The body.
#[derive(Debug, Serialize)]
pub struct Refused {
    #[serde(skip)]
    code: StatusCode,
    /// Stable upper-case name, see docs/refusals.md.
    reason: String,
    /// One sentence.
    text: String,
    /// The numbers, by name.
    metadata: BTreeMap<String, String>,
}

impl Refused {
    /// What HTTP itself is asked wrongly.
    pub fn new(code: StatusCode, reason: &str, text: impl Into<String>) -> Self {
        Self { code, reason: reason.to_owned(), text: text.into(), metadata: BTreeMap::new() }
    }

    /// A field, a path or a body that makes no sense.
    pub fn invalid(text: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "INVALID_ARGUMENT", text)
    }

    /// Nothing of this name.
    pub fn unknown(text: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, "NOT_FOUND", text)
    }
}

impl From<Status> for Refused {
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

/// A refusal is a conflict with what is: 400 would blame the request.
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

impl IntoResponse for Refused {
    fn into_response(self) -> Response {
        // Where there are users, a browser asks for a name and a password.
        let login = self.metadata.contains_key("login");
        let ask =
            login.then(|| [(header::WWW_AUTHENTICATE, HeaderValue::from_static("Basic realm=\"quorate\""))]);
        (self.code, ask.map(AppendHeaders), Json(self)).into_response()
    }
}

/// For every other path.
pub async fn no_such_page(uri: Uri) -> Refused {
    Refused::unknown(format!("nothing is at {}; docs/api.md lists what this port answers", uri.path()))
}
