//! Reads orchestrator's state from its HTTP API.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use hyper::{Method, StatusCode};
use serde_json::Value;

use super::{Downtime, State, server};
use quorate_model::datetime;
use quorate_wire::http::{HttpRequest, HttpResponse, send_once};

/// The largest response. A fleet of ten thousand servers takes about 40 MB.
const RESPONSE_BYTES_MAX: usize = 256 << 20;

/// Reads the state from `http://[USER:PASSWORD@]HOST:PORT[/api]`.
pub async fn read(url: &str) -> Result<State, String> {
    let node = Node::new(url);
    let mut state = State::default();
    for info in node.list("clusters-info").await? {
        let (name, alias) = (text(&info, "ClusterName"), text(&info, "ClusterAlias"));
        let cluster = state.clusters.entry(name.clone()).or_default();
        cluster.domain = text(&info, "ClusterDomain");
        cluster.alias = if alias == name { String::new() } else { alias };
    }
    for instance in node.list("all-instances").await? {
        let Some(address) = key(&instance["Key"]) else { continue };
        let datacenter = text(&instance, "DataCenter");
        let region = text(&instance, "Region");
        if !datacenter.is_empty() && !region.is_empty() {
            state.regions.insert(datacenter.clone(), region);
        }
        if !datacenter.is_empty() {
            state.datacenters.insert(address.clone(), datacenter);
        }
        if instance["IsDowntimed"] == true
            && let Some(until_s) = datetime::parse_unix_seconds(&text(&instance, "DowntimeEndTimestamp"))
        {
            let (owner, reason) = (text(&instance, "DowntimeOwner"), text(&instance, "DowntimeReason"));
            state.downtimes.push(Downtime { server: address.clone(), owner, reason, until_s });
        }
        let rule = text(&instance, "PromotionRule");
        if !matches!(rule.as_str(), "" | "neutral") {
            state.rules.insert(address.clone(), rule);
        }
        for tag in node.list(&format!("tags/{}", path(&instance["Key"]))).await? {
            let tag = tag.as_str().unwrap_or_default();
            let (name, value) = tag.split_once('=').unwrap_or((tag, ""));
            state.tags.push((address.clone(), name.to_owned(), value.to_owned()));
        }
        state.clusters.entry(text(&instance, "ClusterName")).or_default().servers.push(address);
    }
    for name in state.clusters.keys() {
        let path = format!("cluster-pool-instances/{name}");
        let response = node.request(&path).await?;
        // orchestrator treats reading the pools as a change, so it refuses when it is read-only or the user is.
        if is_unauthorized(&response) {
            let warning = "pools were skipped because a read-only orchestrator does not list them; use \
                           --sqlite or --mysql to import them";
            state.warnings.push(warning.to_owned());
            break;
        }
        let pools = parse_json(&path, response)?;
        for (pool, members) in pools["Details"].as_object().into_iter().flatten() {
            let members = members.as_array().into_iter().flatten().filter_map(key);
            state.pools.entry(pool.clone()).or_default().extend(members);
        }
    }
    Ok(state)
}

struct Node {
    url: String,
    headers: Vec<(String, String)>,
}

impl Node {
    fn new(url: &str) -> Self {
        let url = url.trim_end_matches('/').trim_end_matches("/api");
        let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
        let (login, authority) =
            rest.rsplit_once('@').map_or((None, rest), |(login, authority)| (Some(login), authority));
        let basic_auth =
            |login| ("authorization".to_owned(), format!("Basic {}", BASE64_STANDARD.encode(login)));
        Self {
            url: format!("{scheme}://{authority}/api"),
            headers: login.map(basic_auth).into_iter().collect(),
        }
    }

    async fn request(&self, path: &str) -> Result<HttpResponse, String> {
        let (url, headers) = (format!("{}/{path}", self.url), self.headers.clone());
        send_once(HttpRequest {
            method: Method::GET,
            url,
            headers,
            body: Vec::new(),
            ca: None,
            most: RESPONSE_BYTES_MAX,
        })
        .await
    }

    async fn list(&self, path: &str) -> Result<Vec<Value>, String> {
        match parse_json(path, self.request(path).await?)? {
            Value::Array(all) => Ok(all),
            // Go encodes an empty list as null.
            Value::Null => Ok(Vec::new()),
            other => Err(format!(
                "the response of /api/{path} is not a list: {}",
                other["Message"].as_str().unwrap_or_default()
            )),
        }
    }
}

fn parse_json(path: &str, response: HttpResponse) -> Result<Value, String> {
    let body = response.into_success_body().map_err(|error| format!("/api/{path}: {error}"))?;
    serde_json::from_slice(&body).map_err(|error| format!("the response of /api/{path} is not JSON: {error}"))
}

/// Returns whether orchestrator refused a request for lack of permission. It usually reports that as status
/// 500 with the message `Unauthorized`.
fn is_unauthorized(response: &HttpResponse) -> bool {
    let status = response.status;
    status == StatusCode::UNAUTHORIZED
        || !status.is_success() && String::from_utf8_lossy(&response.body).contains("Unauthorized")
}

fn text(object: &Value, name: &str) -> String {
    object[name].as_str().unwrap_or_default().trim().to_owned()
}

fn path(key: &Value) -> String {
    format!("{}/{}", text(key, "Hostname"), key["Port"])
}

fn key(key: &Value) -> Option<String> {
    server(key["Hostname"].as_str()?, &key["Port"].to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_read_only_orchestrator_is_read_without_its_pools() {
        use axum::http::Uri;
        let answer = async |uri: Uri| match uri.path() {
            "/api/clusters-info" => {
                (StatusCode::OK, r#"[{"ClusterName": "db1:3306", "ClusterAlias": "s1"}]"#)
            }
            "/api/all-instances" => {
                (StatusCode::OK, r#"[{"Key": {"Hostname": "db1", "Port": 3306}, "ClusterName": "db1:3306"}]"#)
            }
            "/api/tags/db1/3306" => (StatusCode::OK, "[]"),
            _ => (
                StatusCode::INTERNAL_SERVER_ERROR,
                r#"{"Code":"ERROR","Message":"Unauthorized","Details":null}"#,
            ),
        };
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(async move { axum::serve(listener, axum::Router::new().fallback(answer)).await });
        let state = read(&url).await.unwrap();
        assert_eq!(state.clusters["db1:3306"].servers, ["db1:3306"]);
        assert_eq!(state.warnings.len(), 1);
    }

    #[test]
    fn credentials_in_the_url_become_a_header() {
        for url in ["http://anna:pa@ss@q1:3000/api/", "http://anna:pa@ss@q1:3000"] {
            let node = Node::new(url);
            assert_eq!(node.url, "http://q1:3000/api");
            assert_eq!(node.headers[0].1, "Basic YW5uYTpwYUBzcw==");
        }
        assert!(Node::new("q1:3000").headers.is_empty());
    }
}
