//! Responses in orchestrator's format.

use serde_json::{Value, json};

use super::{group::ApiError, unsupported::UNKNOWN_ENDPOINT};

/// An HTTP status and a JSON body.
#[derive(Debug, Clone, PartialEq)]
pub struct ApiResponse {
    /// The HTTP status code.
    pub status: u16,
    pub body: Value,
}

/// The result of handling a request.
pub type ApiResult = Result<ApiResponse, ApiError>;

impl ApiResponse {
    /// Returns a response whose body is the bare value.
    pub fn plain(body: impl Into<Value>) -> ApiResult {
        Ok(Self { status: 200, body: body.into() })
    }

    /// Returns orchestrator's `OK` envelope, with a human-readable message and details for scripts.
    pub fn done(message: impl Into<String>, details: impl Into<Value>) -> ApiResult {
        let body = json!({ "Code": "OK", "Message": message.into(), "Details": details.into() });
        Ok(Self { status: 200, body })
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
        let body = json!({ "Code": "ERROR", "Message": failed.text, "Details": failed.details });
        Self { status, body }
    }
}
