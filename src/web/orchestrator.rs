//! `/api/...` as orchestrator had it, for `orchestrator-client` and dashboards. It changes things by GET, as that client does: for
//! callers with a name only, never through a browser, and not at all where the node's file says so.

use std::sync::Arc;

use axum::{
    Json,
    body::Body,
    extract::{Query, State},
    http::{HeaderMap, HeaderValue, Request, StatusCode, header, request::Parts},
    response::{IntoResponse, Response},
};
use tonic::Status;

use super::{Inside, call, site};
use crate::{
    api::error_info,
    orchestrator::{self, Answer, Asked, Failed, Group, Raw},
};

/// What every browser sends, in one of these or in its name.
const OF_BROWSERS: [&str; 4] = ["sec-fetch-site", "sec-fetch-mode", "origin", "referer"];

/// Answers one request.
pub async fn answer(State(inside): State<Arc<Inside>>, request: Request<Body>) -> Response {
    let (came, _) = request.into_parts();
    let told = match read(&inside, &came) {
        Ok(asked) => orchestrator::answer(&Caller { inside: &inside, came: &came }, &asked).await,
        Err(failed) => Answer::failed(&failed),
    };
    let status = StatusCode::from_u16(told.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let fresh = [(header::CACHE_CONTROL, HeaderValue::from_static("no-store"))];
    (status, fresh, Json(told.body)).into_response()
}

fn read(inside: &Inside, came: &Parts) -> Result<Asked, Failed> {
    if is_browser(&came.headers) {
        let called = came.uri.authority().map(ToString::to_string);
        let judged = site::admit(&came.method, &came.headers, called.as_deref(), &inside.names);
        judged.map_err(|why| Failed::new("FOREIGN_SITE", why))?;
    }
    let path = came.uri.path().trim_start_matches("/api/");
    let query = Query::<Vec<(String, String)>>::try_from_uri(&came.uri);
    let Query(query) = query.map_err(|error| Failed::invalid(error.to_string()))?;
    Asked::read(path, query)
}

/// A link in a mail, or a picture on another site, is opened by a browser without asking anybody.
fn is_browser(headers: &HeaderMap) -> bool {
    let name = headers.get(header::USER_AGENT).and_then(|name| name.to_str().ok()).unwrap_or_default();
    name.contains("Mozilla/") || OF_BROWSERS.iter().any(|sign| headers.contains_key(*sign))
}

/// Whoever sent the request, on the way to the API.
struct Caller<'a> {
    inside: &'a Inside,
    came: &'a Parts,
}

impl Caller<'_> {
    fn may_change(&self) -> Result<(), Failed> {
        let no = |reason, text: &str| Err(Failed::new(reason, text));
        match () {
            () if !self.inside.changes_by_get => {
                no("PERMISSION_DENIED", "nothing is changed by GET here (key `listen.http_changes_by_get`)")
            }
            () if is_browser(&self.came.headers) => {
                no("FOREIGN_SITE", "a browser changes nothing by opening an address: the page at / does")
            }
            () => Ok(()),
        }
    }
}

#[tonic::async_trait]
impl Group for Caller<'_> {
    async fn call(&self, path: &'static str, message: Vec<u8>) -> Result<Vec<u8>, Failed> {
        let changes = !orchestrator::reads(path);
        if changes {
            self.may_change()?;
        }
        call::raw(&self.inside.api, path, (Raw, message), self.came, changes)
            .await
            .map_err(|status| failed(&status))
    }

    async fn leads(&self) -> Result<bool, Failed> {
        Ok(*self.inside.node.leader().borrow() == Some(self.inside.node.node_id()))
    }
}

fn failed(status: &Status) -> Failed {
    let reason =
        error_info(status).map_or_else(|| format!("{:?}", status.code()).to_uppercase(), |info| info.reason);
    Failed::new(&reason, status.message())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn browsers_are_told_from_programs() {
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
