//! A client for Consul's key-value store: `/v1/kv` reads, and `/v1/txn` writes all keys of a cluster
//! atomically.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};

use super::{Endpoint, Fault, Pairs, StoreClient, StoredKeys};
use crate::read_first_line;
use quorate_wire::http::HttpResponse;

/// Reads the key `root` and those below it. The epoch comes first, so that a change in between fails the write.
pub async fn read(client: &StoreClient, endpoint: &Endpoint, root: &str) -> Result<StoredKeys, Fault> {
    let root = percent_encode(root);
    let mut stored = get(client, endpoint, &format!("kv/{root}/?recurse=true")).await?;
    stored.extend(get(client, endpoint, &format!("kv/{root}")).await?);
    Ok(stored)
}

async fn get(client: &StoreClient, endpoint: &Endpoint, path: &str) -> Result<StoredKeys, Fault> {
    let is_missing = |response: &HttpResponse| response.status == StatusCode::NOT_FOUND;
    let Some(body) = call(client, endpoint, Method::GET, path, vec![], is_missing).await? else {
        return Ok(StoredKeys::new());
    };
    let all: Vec<Value> = serde_json::from_slice(&body)
        .map_err(|_| format!("{}: the response is not a list of keys", endpoint.name()))?;
    let parse_entry = |entry: &Value| {
        // Consul returns an empty value as null.
        let value = entry["Value"].as_str().and_then(|text| BASE64_STANDARD.decode(text).ok());
        let value = String::from_utf8(value.unwrap_or_default()).ok()?;
        Some((entry["Key"].as_str()?.to_owned(), (value, entry["ModifyIndex"].as_u64()?)))
    };
    Ok(all.iter().filter_map(parse_entry).collect())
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
    let set = |(key, value): (&String, &String)| {
        let value = BASE64_STANDARD.encode(value);
        match key == guard {
            true => json!({"KV": {"Verb": "cas", "Key": key, "Value": value, "Index": revision}}),
            false => json!({"KV": {"Verb": "set", "Key": key, "Value": value}}),
        }
    };
    let all: Vec<Value> = pairs.iter().map(set).collect();
    // Every rolled-back transaction is a 409, including one that lacks a permission.
    let is_stale = |answer: &HttpResponse| {
        answer.status == StatusCode::CONFLICT
            && String::from_utf8_lossy(&answer.body).contains("index is stale")
    };
    let body = Value::Array(all).to_string().into_bytes();
    Ok(call(client, endpoint, Method::PUT, "txn", body, is_stale).await?.is_some())
}

/// Returns the body of a successful response, or `None` for an error that `is_expected` accepts.
async fn call(
    client: &StoreClient,
    endpoint: &Endpoint,
    method: Method,
    path: &str,
    body: Vec<u8>,
    is_expected: fn(&HttpResponse) -> bool,
) -> Result<Option<Vec<u8>>, Fault> {
    let token = match &client.store.login {
        Some(file) => Some(read_first_line(file).await?),
        None => None,
    };
    let headers = token.iter().map(|token| ("x-consul-token".to_owned(), token.clone())).collect();
    let response = client.send(endpoint, method, &format!("v1/{path}"), headers, body).await?;
    if response.status.is_success() {
        Ok(Some(response.body))
    } else if is_expected(&response) {
        Ok(None)
    } else {
        Err(endpoint.fault(&response, token.as_deref().unwrap_or_default()))
    }
}

/// Percent-encodes a key for use in a URL path.
fn percent_encode(key: &str) -> String {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~/".contains(&byte);
    let one = |byte: u8| if plain(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") };
    key.bytes().map(one).collect()
}
