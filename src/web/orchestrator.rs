//! orchestrator's `/api/...` endpoints, for `orchestrator-client` and dashboards.
//!
//! These endpoints make changes on GET requests, because that client does. Changes are therefore allowed only
//! for authenticated callers, never from a browser, and can be disabled in the node's configuration file.

use std::sync::Arc;

use axum::{
    Json,
    body::Body,
    extract::{Query, State},
    http::{HeaderMap, HeaderValue, Request, StatusCode, header, request::Parts},
    response::{IntoResponse, Response},
};
use tonic::Status;

use super::{HttpState, csrf, json_api};
use quorate_api::error_info;
use quorate_orchestrator::{self as orchestrator, ApiError, ApiRequest, ApiResponse, Group, RawCodec};

/// Headers that reveal a browser. Every browser sends one of them or identifies itself in `User-Agent`.
const BROWSER_HEADERS: [&str; 4] = ["sec-fetch-site", "sec-fetch-mode", "origin", "referer"];

/// Handles one request to an orchestrator endpoint.
pub async fn handle(State(inside): State<Arc<HttpState>>, request: Request<Body>) -> Response {
    let (parts, _) = request.into_parts();
    let response = match parse_request(&inside, &parts) {
        Ok(parsed) => orchestrator::answer(&Caller { state: &inside, parts: &parts }, &parsed).await,
        Err(failed) => ApiResponse::failed(&failed),
    };
    let status = StatusCode::from_u16(response.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let no_store = [(header::CACHE_CONTROL, HeaderValue::from_static("no-store"))];
    (status, no_store, Json(response.body)).into_response()
}

fn parse_request(state: &HttpState, parts: &Parts) -> Result<ApiRequest, ApiError> {
    if is_browser(&parts.headers) {
        let authority = parts.uri.authority().map(ToString::to_string);
        let admitted = csrf::admit(&parts.method, &parts.headers, authority.as_deref(), &state.names);
        admitted.map_err(|why| ApiError::new("FOREIGN_SITE", why))?;
    }
    let path = parts.uri.path().trim_start_matches("/api/");
    let query = Query::<Vec<(String, String)>>::try_from_uri(&parts.uri);
    let Query(query) = query.map_err(|error| ApiError::invalid(error.to_string()))?;
    ApiRequest::parse(path, query)
}

/// Returns whether the request comes from a browser. Browsers send GET requests without the user's intent,
/// for example for a link in an email or an image on another site.
fn is_browser(headers: &HeaderMap) -> bool {
    let name = headers.get(header::USER_AGENT).and_then(|name| name.to_str().ok()).unwrap_or_default();
    name.contains("Mozilla/") || BROWSER_HEADERS.iter().any(|header_name| headers.contains_key(*header_name))
}

/// The sender of an HTTP request, on whose behalf the API is called.
struct Caller<'a> {
    state: &'a HttpState,
    parts: &'a Parts,
}

impl Caller<'_> {
    fn may_change(&self) -> Result<(), ApiError> {
        let deny = |reason, text: &str| Err(ApiError::new(reason, text));
        match () {
            () if !self.state.changes_by_get => deny(
                "PERMISSION_DENIED",
                "changes through GET requests are disabled on this node (key \
                     `listen.http_changes_by_get`)",
            ),
            () if is_browser(&self.parts.headers) => deny(
                "FOREIGN_SITE",
                "a browser may not make changes through these endpoints; use the web UI at /",
            ),
            () => Ok(()),
        }
    }
}

#[tonic::async_trait]
impl Group for Caller<'_> {
    async fn call(&self, path: &'static str, message: Vec<u8>) -> Result<Vec<u8>, ApiError> {
        let changes = !orchestrator::is_read_only(path);
        if changes {
            self.may_change()?;
        }
        json_api::raw(&self.state.api, path, (RawCodec, message), self.parts, changes)
            .await
            .map_err(|status| failed(&status))
    }

    async fn leads(&self) -> Result<bool, ApiError> {
        Ok(*self.state.node.leader().borrow() == Some(self.state.node.node_id()))
    }
}

fn failed(status: &Status) -> ApiError {
    let reason =
        error_info(status).map_or_else(|| format!("{:?}", status.code()).to_uppercase(), |info| info.reason);
    ApiError::new(&reason, status.message())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn browsers_are_distinguished_from_other_clients() {
        let browser = "Mozilla/5.0 (X11; Linux x86_64; rv:145.0) Gecko/20100101 Firefox/145.0";
        for (name, value, is) in [
            ("user-agent", "curl/8.14.1", false),
            ("user-agent", "Go-http-client/1.1", false),
            ("user-agent", browser, true),
            ("sec-fetch-site", "none", true),
            ("referer", "http://mail.example/", true),
        ] {
            let headers = HeaderMap::from_iter([(name.parse().unwrap(), value.parse().unwrap())]);
            assert_eq!(is_browser(&headers), is, "{name}: {value}");
        }
    }
}
