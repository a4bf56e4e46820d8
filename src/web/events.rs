//! `/api/v1/events`: the audit log as server-sent events. An event's id is its log index. A browser that
//! reconnects sends the last id it received, and the stream resumes after it.

use std::{pin::Pin, sync::Arc};

use axum::{
    body::Body,
    extract::{Query, State},
    http::{HeaderName, HeaderValue, Request, header},
    response::{IntoResponse, Response},
};
use futures::{Stream, StreamExt as _, stream};
use prost_reflect::{DynamicMessage, Value};
use tonic::Status;

use super::{HttpState, error::HttpError, json, json_api};

/// Opens the event stream.
pub async fn watch(
    State(state): State<Arc<HttpState>>,
    Query(pairs): Query<Vec<(String, String)>>,
    request: Request<Body>,
) -> Result<Response, HttpError> {
    let (parts, body) = request.into_parts();
    json_api::refuse_body(&body)?;
    let method = json::method("Events", "WatchEvents").map_err(HttpError::unknown)?;
    let asked = request_fields(&pairs, parts.headers.get("last-event-id"))?;
    let input = json::read_query(method.input(), &asked).map_err(HttpError::invalid)?;
    let mut batches = json_api::streaming(&state.api, &method, input, &parts).await?;
    // The first batch arrives immediately, and fails if the requested index is no longer retained.
    let Some(first) = batches.next().await.transpose()? else {
        return Err(Status::unavailable("this node is stopping").into());
    };
    let permit = state.connections.open_stream(&parts.extensions)?;
    let texts = stream::once(async { Ok(first) }).chain(batches).map(move |batch| {
        let _held_until_the_stream_ends = &permit;
        batch.map(|batch| format_batch(&batch))
    });
    let texts: Pin<Box<dyn Stream<Item = Result<String, Status>> + Send>> = Box::pin(texts);
    let content_type = HeaderValue::from_static("text/event-stream");
    let no_store = HeaderValue::from_static("no-store");
    // Without this header nginx delays events until its buffer is full.
    let unbuffered = (HeaderName::from_static("x-accel-buffering"), HeaderValue::from_static("no"));
    let headers = [(header::CONTENT_TYPE, content_type), (header::CACHE_CONTROL, no_store), unbuffered];
    Ok((headers, Body::from_stream(texts)).into_response())
}

/// Converts the query and the `Last-Event-ID` header to the fields of `WatchEventsRequest`.
fn request_fields(
    pairs: &[(String, String)],
    last_event_id: Option<&HeaderValue>,
) -> Result<Vec<(String, String)>, HttpError> {
    let mut fields = Vec::new();
    for (name, value) in pairs {
        let field = match name.as_str() {
            "from" if last_event_id.is_some() => continue,
            "from" => "from_index",
            "only_new" if last_event_id.is_some() => continue,
            "only_new" => "only_new",
            "cluster" => "filter.cluster",
            "kind" => "filter.kinds",
            _ => {
                return Err(HttpError::invalid(format!(
                    "unknown parameter `{name}`; the parameters are from, only_new, cluster and kind"
                )));
            }
        };
        fields.push((field.to_owned(), value.clone()));
    }
    if let Some(last_event_id) = last_event_id {
        let index: Option<u64> = last_event_id.to_str().ok().and_then(|text| text.trim().parse().ok());
        let index = index.ok_or_else(|| HttpError::invalid("`Last-Event-ID` must be a log index"))?;
        fields.push(("from_index".to_owned(), index.saturating_add(1).to_string()));
    }
    Ok(fields)
}

/// Formats a batch as server-sent events with JSON data.
///
/// Of several events with the same index, only the last carries the id, so a client that is disconnected
/// between them receives all of them again. The batch ends with an id of its own, which moves the client's
/// cursor past events that were filtered out.
fn format_batch(batch: &DynamicMessage) -> String {
    let field = |name: &str| batch.get_field_by_name(name);
    let mut text = String::new();
    if let Some(events) = field("events").as_deref().and_then(Value::as_list) {
        let index = |event: &Value| event.as_message()?.get_field_by_name("index")?.as_u64();
        for (n, event) in events.iter().enumerate() {
            let Some(message) = event.as_message() else { continue };
            if events.get(n + 1).and_then(index) != index(event) {
                text.push_str(&format!("id: {}\n", index(event).unwrap_or_default()));
            }
            text.push_str(&format!("data: {}\n\n", String::from_utf8_lossy(&json::write(message))));
        }
    }
    let next = field("next_index").as_deref().and_then(Value::as_u64).unwrap_or_default();
    text.push_str(&format!("id: {}\n\n", next.saturating_sub(1)));
    text
}
