//! `/api/v1/SERVICE/METHOD`: calls an API method with JSON. Every method accepts POST; read-only methods also
//! accept GET.

use std::sync::Arc;

use axum::{
    body::{Body, HttpBody as _},
    extract::{Path, Query, State},
    http::{Extensions, HeaderValue, Method, Request, header, request::Parts},
    response::{IntoResponse, Response},
};
use futures::{StreamExt as _, stream};
use prost::Message as _;
use prost_reflect::{DynamicMessage, MessageDescriptor, MethodDescriptor};
use tokio::sync::oneshot;
use tonic::{
    Status, Streaming,
    client::Grpc,
    codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
    codegen::http::uri::PathAndQuery,
    metadata::MetadataMap,
    service::Routes,
    transport::server::{TcpConnectInfo, TlsConnectInfo},
};

use super::{HttpState, csrf, error::HttpError, json};
use quorate_api::{Admitted, AuthenticationRequired, DeferredBudget, REQUEST_BYTES_MAX, RESPONSE_BYTES_MAX};
use quorate_proto::PLAN_HEADER;

/// Handles one API request.
pub async fn handle(
    State(state): State<Arc<HttpState>>,
    Path((service, method)): Path<(String, String)>,
    Query(pairs): Query<Vec<(String, String)>>,
    request: Request<Body>,
) -> Result<Response, HttpError> {
    let method = json::method(&service, &method).map_err(HttpError::unknown)?;
    if method.is_server_streaming() {
        return Err(HttpError::unknown(format!(
            "{} returns a stream, which the HTTP port does not support; use /api/v1/events for \
             events, or the `quorate` command, which uses gRPC",
            method.full_name()
        )));
    }
    let (parts, body) = request.into_parts();
    let (plan, response) = match parts.method {
        Method::GET | Method::HEAD if json::is_read_only(&method) => {
            refuse_body(&body)?;
            let input = json::read_query(method.input(), &pairs).map_err(HttpError::invalid)?;
            (None, unary(&state.api, &method, input, &parts).await?)
        }
        Method::POST if !pairs.is_empty() => {
            return Err(HttpError::invalid(
                "a POST request takes its fields as JSON in its body, not in the query string",
            ));
        }
        Method::POST => post(&state.api, &method, body, &parts).await?,
        _ => return Err(not_allowed(&method)),
    };
    let json = HeaderValue::from_static("application/json");
    let no_store = HeaderValue::from_static("no-store");
    let plan = plan.map(|plan| [(PLAN_HEADER, plan)]);
    Ok((plan, [(header::CONTENT_TYPE, json), (header::CACHE_CONTROL, no_store)], json::write(&response))
        .into_response())
}

fn not_allowed(method: &MethodDescriptor) -> HttpError {
    let (name, allowed) = (method.name(), if json::is_read_only(method) { "GET or POST" } else { "POST" });
    let text = format!("{name} must be called with {allowed}");
    HttpError::new(axum::http::StatusCode::METHOD_NOT_ALLOWED, "METHOD_NOT_ALLOWED", text)
}

/// Rejects a GET request that has a body, because the fields in the body would be ignored.
pub(crate) fn refuse_body(body: &Body) -> Result<(), HttpError> {
    match body.size_hint().lower() {
        0 => Ok(()),
        _ => Err(HttpError::invalid(
            "a GET request takes its fields from the query string; use POST to send JSON",
        )),
    }
}

/// Calls a method with the JSON in `body`. The body is read only when the API asks for the message, which is
/// after the caller was authorized and the request was counted against the limits. Also returns the header of the plan.
async fn post(
    api: &Routes,
    method: &MethodDescriptor,
    body: Body,
    parts: &Parts,
) -> Result<(Option<HeaderValue>, DynamicMessage), HttpError> {
    let (report, mut bad_body) = oneshot::channel();
    let descriptor = method.input();
    let budget = DeferredBudget::default();
    let own_budget = budget.clone();
    let input = stream::once(async move {
        let read = read_message(descriptor, body, own_budget).await;
        read.map_err(|refused| report.send(refused)).ok()
    });
    let mut request = grpc_request(parts, input.filter_map(std::future::ready).boxed());
    request.extensions_mut().insert(budget);
    let (mut client, path) = client(api, &json::path(method)).await?;
    match client.client_streaming(request, path, DynamicCodec(method.output())).await {
        Ok(response) => {
            let (headers, message, _) = response.into_parts();
            Ok((headers.into_headers().remove(PLAN_HEADER), message))
        }
        Err(status) => Err(bad_body.try_recv().unwrap_or_else(|_| status.into())),
    }
}

async fn read_message(
    descriptor: MessageDescriptor,
    body: Body,
    budget: DeferredBudget,
) -> Result<DynamicMessage, HttpError> {
    let unreadable = || {
        HttpError::invalid(format!("the request body is incomplete or longer than {REQUEST_BYTES_MAX} bytes"))
    };
    let (mut parts, mut bytes) = (body.into_data_stream(), Vec::new());
    while let Some(part) = parts.next().await {
        let part =
            part.ok().filter(|part| bytes.len() + part.len() <= REQUEST_BYTES_MAX).ok_or_else(unreadable)?;
        budget.0.get().map_or(Ok(()), |budget| budget.take(part.len()))?;
        bytes.extend_from_slice(&part);
    }
    json::read(descriptor, &bytes).map_err(HttpError::invalid)
}

/// Calls a unary method in process, on behalf of the caller of the HTTP request `parts`.
pub async fn unary(
    api: &Routes,
    method: &MethodDescriptor,
    input: DynamicMessage,
    parts: &Parts,
) -> Result<DynamicMessage, Status> {
    let (mut client, path) = client(api, &json::path(method)).await?;
    let response = client.unary(grpc_request(parts, input), path, DynamicCodec(method.output())).await?;
    Ok(response.into_inner())
}

/// Calls a unary method with a message that `codec` encodes. If `require_authentication` is set, anonymous
/// callers are rejected.
pub async fn raw<C, M>(
    api: &Routes,
    path: &str,
    (codec, message): (C, M),
    parts: &Parts,
    require_authentication: bool,
) -> Result<M, Status>
where
    C: Codec<Encode = M, Decode = M>,
    M: Send + Sync + 'static,
{
    let (mut client, path) = client(api, path).await?;
    let mut request = grpc_request(parts, message);
    if require_authentication {
        request.extensions_mut().insert(AuthenticationRequired);
    }
    Ok(client.unary(request, path, codec).await?.into_inner())
}

/// Returns the permissions with which the API admits the caller of the HTTP request `parts`. If
/// `require_authentication` is set, anonymous callers are rejected.
pub(super) async fn admitted(
    api: &Routes,
    parts: &Parts,
    require_authentication: bool,
) -> Result<Admitted, HttpError> {
    // Every role may make this call, and the node answers it from memory, even without a leader.
    let method = json::method("Policy", "GetPolicy").map_err(HttpError::unknown)?;
    let fields = [("stale".to_owned(), "true".to_owned())];
    let input = json::read_query(method.input(), &fields).map_err(HttpError::invalid)?;
    let (mut client, path) = client(api, &json::path(&method)).await?;
    let mut request = grpc_request(parts, input);
    if require_authentication {
        request.extensions_mut().insert(AuthenticationRequired);
    }
    let response = client.unary(request, path, DynamicCodec(method.output())).await?;
    let admitted = response.extensions().get::<Admitted>().cloned();
    admitted.ok_or_else(|| HttpError::from(Status::internal("the API did not identify the caller")))
}

/// Calls a server-streaming method in process, on behalf of the caller of the HTTP request `parts`.
pub async fn streaming(
    api: &Routes,
    method: &MethodDescriptor,
    input: DynamicMessage,
    parts: &Parts,
) -> Result<Streaming<DynamicMessage>, Status> {
    let (mut client, path) = client(api, &json::path(method)).await?;
    let response =
        client.server_streaming(grpc_request(parts, input), path, DynamicCodec(method.output())).await?;
    Ok(response.into_inner())
}

async fn client(api: &Routes, path: &str) -> Result<(Grpc<Routes>, PathAndQuery), Status> {
    let mut client = Grpc::new(api.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX);
    let Ok(()) = client.ready().await;
    let path = PathAndQuery::try_from(path).map_err(|error| Status::internal(error.to_string()))?;
    Ok((client, path))
}

/// Builds a gRPC request that identifies the HTTP caller: it carries the connection info and all headers
/// except those that describe the HTTP body or connection.
fn grpc_request<T>(parts: &Parts, input: T) -> tonic::Request<T> {
    let mut headers = parts.headers.clone();
    for name in [header::CONTENT_LENGTH, header::CONTENT_TYPE, header::TRANSFER_ENCODING, header::CONNECTION]
    {
        headers.remove(name);
    }
    // By default nginx adds no header that reveals it. Mark the request as proxied, so that the proxy's local
    // account is not mistaken for the caller.
    if csrf::is_rewritten(parts) {
        headers.entry(header::VIA).or_insert(HeaderValue::from_static("1.1 proxy"));
    }
    let mut extensions = Extensions::new();
    if let Some(info) = parts.extensions.get::<TcpConnectInfo>() {
        extensions.insert(info.clone());
    }
    if let Some(info) = parts.extensions.get::<TlsConnectInfo<TcpConnectInfo>>() {
        extensions.insert(info.clone());
    }
    tonic::Request::from_parts(MetadataMap::from_headers(headers), extensions, input)
}

/// A codec for messages whose type is only known at run time, from a descriptor.
#[derive(Clone)]
struct DynamicCodec(MessageDescriptor);

impl Codec for DynamicCodec {
    type Encode = DynamicMessage;
    type Decode = DynamicMessage;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        self.clone()
    }

    fn decoder(&mut self) -> Self {
        self.clone()
    }
}

impl Encoder for DynamicCodec {
    type Item = DynamicMessage;
    type Error = Status;

    fn encode(&mut self, item: DynamicMessage, into: &mut EncodeBuf<'_>) -> Result<(), Status> {
        item.encode(into).map_err(|error| Status::internal(error.to_string()))
    }
}

impl Decoder for DynamicCodec {
    type Item = DynamicMessage;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<DynamicMessage>, Status> {
        let read = DynamicMessage::decode(self.0.clone(), from);
        read.map(Some).map_err(|error| Status::internal(error.to_string()))
    }
}
