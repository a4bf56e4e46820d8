//! Responses in orchestrator's format.

use serde::Serialize;
use serde_json::{Value, json};

use super::{completion::POSITIONS_MAX, group::ApiError, instance::Listing, unsupported::UNKNOWN_ENDPOINT};

/// An HTTP status and a JSON body.
#[derive(Debug, Clone, PartialEq)]
pub struct ApiResponse {
    /// The HTTP status code.
    pub status: u16,
    pub body: Body,
}

/// The JSON of a response.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(untagged)]
pub enum Body {
    Value(Value),
    /// Too many servers to read their binlog positions, so that nothing is left to complete.
    Servers(Listing),
}

impl Body {
    pub fn into_value(self) -> Value {
        match self {
            Self::Value(value) => value,
            Self::Servers(servers) => servers.objects().collect(),
        }
    }
}

/// The result of handling a request.
pub type ApiResult = Result<ApiResponse, ApiError>;

impl ApiResponse {
    pub(crate) fn new(status: u16, body: impl Into<Value>) -> Self {
        Self { status, body: Body::Value(body.into()) }
    }

    /// Returns a response whose body is the bare value.
    pub fn plain(body: impl Into<Value>) -> ApiResult {
        Ok(Self::new(200, body))
    }

    /// Returns a response whose body is a list of instance objects.
    pub fn servers(servers: Listing) -> ApiResult {
        if servers.objects().len() > POSITIONS_MAX {
            return Ok(Self { status: 200, body: Body::Servers(servers) });
        }
        Self::plain(servers.objects().collect::<Value>())
    }

    /// Returns orchestrator's `OK` envelope, with a human-readable message and details for scripts.
    pub fn done(message: impl Into<String>, details: impl Into<Value>) -> ApiResult {
        Self::plain(json!({ "Code": "OK", "Message": message.into(), "Details": details.into() }))
    }

    /// Returns orchestrator's `ERROR` envelope. The status is 500 as in orchestrator, except for
    /// authentication and permission errors and unknown endpoints.
    pub fn failed(failed: &ApiError) -> Self {
        let status = match failed.reason.as_str() {
            "NAME_NEEDED" => 401,
            "PERMISSION_DENIED" | "FOREIGN_SITE" => 403,
            UNKNOWN_ENDPOINT => 404,
            _ => 500,
        };
        Self::new(status, json!({ "Code": "ERROR", "Message": failed.text, "Details": failed.details }))
    }
}
