//! `/api/v1/SERVICE/METHOD`: a method of the API, by GET where it only reads and by POST.

use std::sync::Arc;

use axum::{
    body::{Body, HttpBody as _, to_bytes},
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

use super::{Inside, json, refused::Refused, site};
use crate::api::{ANSWER_BYTES_MAX, NameNeeded, REQUEST_BYTES_MAX};

/// Answers one.
pub async fn answer(
    State(inside): State<Arc<Inside>>,
    Path((service, method)): Path<(String, String)>,
    Query(pairs): Query<Vec<(String, String)>>,
    request: Request<Body>,
) -> Result<Response, Refused> {
    let method = json::method(&service, &method).map_err(Refused::unknown)?;
    if method.is_server_streaming() {
        return Err(Refused::unknown(format!(
            "{} answers in a stream, which this port does not carry; events are at /api/v1/events, and `quorate` speaks gRPC",
            method.full_name()
        )));
    }
    let (parts, body) = request.into_parts();
    let answer = match parts.method {
        Method::GET | Method::HEAD if json::reads(&method) => {
            refuse_body(&body)?;
            let input = json::read_query(method.input(), &pairs).map_err(Refused::invalid)?;
            unary(&inside.api, &method, input, &parts).await?
        }
        Method::POST if !pairs.is_empty() => {
            return Err(Refused::invalid(
                "a POST takes its fields as JSON in its body, not from the address",
            ));
        }
        Method::POST => post(&inside.api, &method, body, &parts).await?,
        _ => return Err(not_allowed(&method)),
    };
    let json = HeaderValue::from_static("application/json");
    let fresh = HeaderValue::from_static("no-store");
    Ok(([(header::CONTENT_TYPE, json), (header::CACHE_CONTROL, fresh)], json::write(&answer)).into_response())
}

fn not_allowed(method: &MethodDescriptor) -> Refused {
    let (name, by) = (method.name(), if json::reads(method) { "GET or POST" } else { "POST" });
    let text = format!("{name} is asked by {by}");
    Refused::new(axum::http::StatusCode::METHOD_NOT_ALLOWED, "METHOD_NOT_ALLOWED", text)
}

/// Refuses a GET that has a body, whose fields would be ignored.
pub fn refuse_body(body: &Body) -> Result<(), Refused> {
    match body.size_hint().lower() {
        0 => Ok(()),
        _ => Err(Refused::invalid("a GET takes its fields from the address; send JSON by POST")),
    }
}

/// Calls a method with the JSON in `body`. The body is read only when the API asks for the message, which is after the caller was
/// authorized and the request was counted against the limits.
async fn post(
    api: &Routes,
    method: &MethodDescriptor,
    body: Body,
    came: &Parts,
) -> Result<DynamicMessage, Refused> {
    let (report, mut bad_body) = oneshot::channel();
    let descriptor = method.input();
    let input = stream::once(async move {
        let read = read_message(descriptor, body).await;
        read.map_err(|refused| report.send(refused)).ok()
    });
    let request = from(came, input.filter_map(std::future::ready).boxed());
    let (mut client, path) = client(api, &json::path(method)).await?;
    match client.client_streaming(request, path, Dynamic(method.output())).await {
        Ok(answer) => Ok(answer.into_inner()),
        Err(status) => Err(bad_body.try_recv().unwrap_or_else(|_| status.into())),
    }
}

async fn read_message(descriptor: MessageDescriptor, body: Body) -> Result<DynamicMessage, Refused> {
    let long =
        |_| Refused::invalid(format!("the body broke off, or is longer than {REQUEST_BYTES_MAX} bytes"));
    let bytes = to_bytes(body, REQUEST_BYTES_MAX).await.map_err(long)?;
    json::read(descriptor, &bytes).map_err(Refused::invalid)
}

/// Asks the API as a gRPC client would, over the connection that the request came by.
pub async fn unary(
    api: &Routes,
    method: &MethodDescriptor,
    input: DynamicMessage,
    came: &Parts,
) -> Result<DynamicMessage, Status> {
    let (mut client, path) = client(api, &json::path(method)).await?;
    let answer = client.unary(from(came, input), path, Dynamic(method.output())).await?;
    Ok(answer.into_inner())
}

/// The same with a message as `codec` has it. `named`: whoever asks must have a name.
pub async fn raw<C, M>(
    api: &Routes,
    path: &str,
    (codec, message): (C, M),
    came: &Parts,
    named: bool,
) -> Result<M, Status>
where
    C: Codec<Encode = M, Decode = M>,
    M: Send + Sync + 'static,
{
    let (mut client, path) = client(api, path).await?;
    let mut request = from(came, message);
    if named {
        request.extensions_mut().insert(NameNeeded);
    }
    Ok(client.unary(request, path, codec).await?.into_inner())
}

/// The same for a method that answers in a stream.
pub async fn streaming(
    api: &Routes,
    method: &MethodDescriptor,
    input: DynamicMessage,
    came: &Parts,
) -> Result<Streaming<DynamicMessage>, Status> {
    let (mut client, path) = client(api, &json::path(method)).await?;
    let answer = client.server_streaming(from(came, input), path, Dynamic(method.output())).await?;
    Ok(answer.into_inner())
}

async fn client(api: &Routes, path: &str) -> Result<(Grpc<Routes>, PathAndQuery), Status> {
    let mut client = Grpc::new(api.clone()).max_decoding_message_size(ANSWER_BYTES_MAX);
    let Ok(()) = client.ready().await;
    let path = PathAndQuery::try_from(path).map_err(|error| Status::internal(error.to_string()))?;
    Ok((client, path))
}

/// With what shows who asks: the connection, and the headers but for those that speak of the body.
fn from<T>(came: &Parts, input: T) -> tonic::Request<T> {
    let mut headers = came.headers.clone();
    for own in [header::CONTENT_LENGTH, header::CONTENT_TYPE, header::TRANSFER_ENCODING, header::CONNECTION] {
        headers.remove(own);
    }
    // nginx adds no header of its own by default. Its account on this host must not be taken for the caller.
    if site::is_rewritten(came) {
        headers.entry(header::VIA).or_insert(HeaderValue::from_static("1.1 proxy"));
    }
    let mut extensions = Extensions::new();
    if let Some(info) = came.extensions.get::<TcpConnectInfo>() {
        extensions.insert(info.clone());
    }
    if let Some(info) = came.extensions.get::<TlsConnectInfo<TcpConnectInfo>>() {
        extensions.insert(info.clone());
    }
    tonic::Request::from_parts(MetadataMap::from_headers(headers), extensions, input)
}

/// Messages known by their descriptor only.
#[derive(Clone)]
struct Dynamic(MessageDescriptor);

impl Codec for Dynamic {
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

impl Encoder for Dynamic {
    type Item = DynamicMessage;
    type Error = Status;

    fn encode(&mut self, item: DynamicMessage, into: &mut EncodeBuf<'_>) -> Result<(), Status> {
        item.encode(into).map_err(|error| Status::internal(error.to_string()))
    }
}

impl Decoder for Dynamic {
    type Item = DynamicMessage;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<DynamicMessage>, Status> {
        let read = DynamicMessage::decode(self.0.clone(), from);
        read.map(Some).map_err(|error| Status::internal(error.to_string()))
    }
}
