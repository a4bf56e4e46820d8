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

#[cfg(test)]
mod tests {
    use quorate_proto::v1 as pb;

    use super::*;

    /// Returns a cluster whose primary has the last address.
    fn cluster(number: usize) -> pb::Cluster {
        let member = |port: u16| pb::Member {
            address: format!("db{number}:{port}"),
            depth: u32::from(port < 10),
            ..Default::default()
        };
        pb::Cluster { members: [10, 9, 8].map(member).into(), ..Default::default() }
    }

    #[test]
    fn a_long_list_is_written_like_a_short_one() {
        for count in [2, POSITIONS_MAX] {
            let listing = Listing::new((0..count).map(cluster).collect(), |_, _| true).sorted_by_depth();
            let body = ApiResponse::servers(listing).unwrap().body;
            assert_eq!(matches!(body, Body::Servers(_)), count == POSITIONS_MAX);
            let written = serde_json::to_value(&body).unwrap();
            assert_eq!(written.as_array().unwrap().len(), 3 * count);
            let keys = [0, 1, count, count + 1].map(|at| written[at]["Key"].clone());
            let expected = ["db0:10", "db1:10", "db0:8", "db0:9"].map(crate::instance::key);
            assert_eq!(keys, expected);
            assert_eq!(written, body.into_value());
        }
    }
}
