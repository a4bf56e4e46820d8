//! etcd by its JSON gateway (`/v3/...`): keys and values in base64, numbers as texts.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};

use super::{Endpoint, Fault, Kept, Pairs, StoreClient};
use crate::{publish::read_login, wire::http::Answer};

/// A token and the login that it was issued for. It is reused, because each login costs etcd a bcrypt hash and a Raft entry.
pub struct Session {
    login: (String, String),
    token: String,
}

fn coded(text: &str) -> String {
    BASE64_STANDARD.encode(text)
}

fn plain(value: &Value) -> Option<String> {
    String::from_utf8(BASE64_STANDARD.decode(value.as_str()?).ok()?).ok()
}

/// All keys that begin so.
pub async fn read(client: &StoreClient, endpoint: &Endpoint, root: &str) -> Result<Kept, Fault> {
    // The end of the range: the next text that does not begin so. A name ends with no byte 255.
    let mut end = root.as_bytes().to_vec();
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    let range = json!({"key": coded(root), "range_end": BASE64_STANDARD.encode(end)});
    let answer = call(client, endpoint, "kv/range", range).await?;
    let one = |kept: &Value| {
        let revision = kept["mod_revision"].as_str()?.parse().ok()?;
        Some((plain(&kept["key"])?, (plain(&kept["value"]).unwrap_or_default(), revision)))
    };
    Ok(answer["kvs"].as_array().into_iter().flatten().filter_map(one).collect())
}

/// Writes all of them at once, unless the key `guard` is no longer as it was; 0: it did not exist.
pub async fn write(
    client: &StoreClient,
    endpoint: &Endpoint,
    pairs: &Pairs,
    guard: &str,
    revision: u64,
) -> Result<bool, Fault> {
    let put =
        |(key, value): (&String, &String)| json!({"request_put": {"key": coded(key), "value": coded(value)}});
    let same = json!({
        "key": coded(guard), "target": "MOD", "result": "EQUAL", "mod_revision": revision.to_string(),
    });
    let puts: Vec<Value> = pairs.iter().map(put).collect();
    let answer = call(client, endpoint, "kv/txn", json!({"compare": [same], "success": puts})).await?;
    Ok(answer["succeeded"] == json!(true))
}

async fn call(client: &StoreClient, endpoint: &Endpoint, path: &str, body: Value) -> Result<Value, Fault> {
    let mut token = current_token(client, endpoint, None).await?;
    let mut answer = post(client, endpoint, path, &body, token.as_deref()).await?;
    if token.is_some() && has_expired(&answer) {
        token = current_token(client, endpoint, token.as_deref()).await?;
        answer = post(client, endpoint, path, &body, token.as_deref()).await?;
    }
    parse(endpoint, &answer, token.as_deref().unwrap_or_default())
}

/// Returns whether the token has expired, or predates a change of etcd's users and roles.
fn has_expired(answer: &Answer) -> bool {
    let body = String::from_utf8_lossy(&answer.body);
    answer.status == StatusCode::UNAUTHORIZED
        || !answer.status.is_success()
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
    let mut session = client.in_time(endpoint, endpoint.session.lock()).await?;
    if let Some(known) =
        session.as_ref().filter(|known| known.login == login && Some(known.token.as_str()) != expired)
    {
        return Ok(Some(known.token.clone()));
    }
    let (name, password) = &login;
    let answer =
        post(client, endpoint, "auth/authenticate", &json!({"name": name, "password": password}), None)
            .await?;
    let token = parse(endpoint, &answer, password)?["token"].as_str().unwrap_or_default().to_owned();
    *session = Some(Session { login, token: token.clone() });
    Ok(Some(token))
}

async fn post(
    client: &StoreClient,
    endpoint: &Endpoint,
    path: &str,
    body: &Value,
    token: Option<&str>,
) -> Result<Answer, Fault> {
    let headers = token.iter().map(|token| ("authorization".to_owned(), (*token).to_owned())).collect();
    client.send(endpoint, Method::POST, &format!("v3/{path}"), headers, body.to_string().into_bytes()).await
}

fn parse(endpoint: &Endpoint, answer: &Answer, credential: &str) -> Result<Value, Fault> {
    if !answer.status.is_success() {
        return Err(endpoint.fault(answer, credential));
    }
    Ok(serde_json::from_slice(&answer.body)
        .map_err(|error| format!("{}: the response is not JSON: {error}", endpoint.name()))?)
}
