//! A client for etcd's JSON gateway (`/v3/...`), which encodes keys and values in base64 and numbers as
//! strings.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};

use super::{Endpoint, Fault, Pairs, StoreClient, StoredKeys};
use crate::read_login;
use quorate_wire::http::HttpResponse;

/// A token and the login that it was issued for. It is reused, because each login costs etcd a bcrypt hash
/// and a Raft entry.
pub struct Session {
    login: (String, String),
    token: String,
}

fn encode(text: &str) -> String {
    BASE64_STANDARD.encode(text)
}

fn decode(value: &Value) -> Option<String> {
    String::from_utf8(BASE64_STANDARD.decode(value.as_str()?).ok()?).ok()
}

/// Reads the given keys at one revision.
pub async fn read(client: &StoreClient, endpoint: &Endpoint, keys: &Pairs) -> Result<StoredKeys, Fault> {
    let gets: Vec<Value> = keys.keys().map(|key| json!({"request_range": {"key": encode(key)}})).collect();
    let response = call(client, endpoint, "kv/txn", json!({"success": gets})).await?;
    let parse_entry = |entry: &Value| {
        let revision = entry["mod_revision"].as_str()?.parse().ok()?;
        Some((decode(&entry["key"])?, (decode(&entry["value"]).unwrap_or_default(), revision)))
    };
    let ranges = response["responses"].as_array().into_iter().flatten();
    Ok(ranges.filter_map(|range| parse_entry(&range["response_range"]["kvs"][0])).collect())
}

/// Writes all pairs atomically if the key `guard` still has `revision` (0: it does not exist). Returns
/// whether it wrote them.
pub async fn write(
    client: &StoreClient,
    endpoint: &Endpoint,
    pairs: &Pairs,
    guard: &str,
    revision: u64,
) -> Result<bool, Fault> {
    let put = |(key, value): (&String, &String)| json!({"request_put": {"key": encode(key), "value": encode(value)}});
    let same = json!({
        "key": encode(guard), "target": "MOD", "result": "EQUAL", "mod_revision": revision.to_string(),
    });
    let puts: Vec<Value> = pairs.iter().map(put).collect();
    let response = call(client, endpoint, "kv/txn", json!({"compare": [same], "success": puts})).await?;
    Ok(response["succeeded"] == json!(true))
}

async fn call(client: &StoreClient, endpoint: &Endpoint, path: &str, body: Value) -> Result<Value, Fault> {
    let mut token = current_token(client, endpoint, None).await?;
    let mut response = post(client, endpoint, path, &body, token.as_deref()).await?;
    if token.is_some() && has_expired(&response) {
        token = current_token(client, endpoint, token.as_deref()).await?;
        response = post(client, endpoint, path, &body, token.as_deref()).await?;
    }
    parse(endpoint, &response, token.as_deref().unwrap_or_default())
}

/// Returns whether the token has expired, or predates a change of etcd's users and roles.
fn has_expired(response: &HttpResponse) -> bool {
    let body = String::from_utf8_lossy(&response.body);
    response.status == StatusCode::UNAUTHORIZED
        || !response.status.is_success()
            && (body.contains("invalid auth token") || body.contains("revision of auth store is old"))
}

/// Returns the token to send, if the store has a login. Logs in if there is no token yet or if it is `expired`.
async fn current_token(
    client: &StoreClient,
    endpoint: &Endpoint,
    expired: Option<&str>,
) -> Result<Option<String>, Fault> {
    let Some(file) = &client.store.login else { return Ok(None) };
    let login = read_login(file).await?;
    let mut session = client.with_timeout(endpoint, endpoint.session.lock()).await?;
    if let Some(known) =
        session.as_ref().filter(|known| known.login == login && Some(known.token.as_str()) != expired)
    {
        return Ok(Some(known.token.clone()));
    }
    let (name, password) = &login;
    let response =
        post(client, endpoint, "auth/authenticate", &json!({"name": name, "password": password}), None)
            .await?;
    let token = parse(endpoint, &response, password)?["token"].as_str().unwrap_or_default().to_owned();
    *session = Some(Session { login, token: token.clone() });
    Ok(Some(token))
}

async fn post(
    client: &StoreClient,
    endpoint: &Endpoint,
    path: &str,
    body: &Value,
    token: Option<&str>,
) -> Result<HttpResponse, Fault> {
    let headers = token.iter().map(|token| ("authorization".to_owned(), (*token).to_owned())).collect();
    client.send(endpoint, Method::POST, &format!("v3/{path}"), headers, body.to_string().into_bytes()).await
}

fn parse(endpoint: &Endpoint, response: &HttpResponse, credential: &str) -> Result<Value, Fault> {
    if !response.status.is_success() {
        return Err(endpoint.fault(response, credential));
    }
    Ok(serde_json::from_slice(&response.body)
        .map_err(|error| format!("{}: the response is not JSON: {error}", endpoint.name()))?)
}
