//! Serves the calls that other nodes forward on a thread of their own. The node port runs on the thread of Raft, which
//! must do no work in proportion to the fleet or to a request.

use std::{
    collections::VecDeque,
    future::poll_fn,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use axum::{
    Router,
    body::Body,
    extract::{Request, State},
    middleware::{self, Next},
    response::Response,
};
use bytes::Bytes;
use http_body::{Body as _, Frame};

use super::WorkerThread;
use quorate_proto::{Rpc as _, v1 as pb};

/// The methods whose responses are too long to be encoded at once.
const STREAMS: [&str; 4] = [
    pb::BackupRequest::PATH,
    pb::ExportErrantRequest::PATH,
    pb::WatchEventsRequest::PATH,
    pb::WatchHoldsRequest::PATH,
];

/// Moves `routes` to their own thread.
pub fn on_own_thread(routes: Router) -> Router {
    routes.layer(middleware::from_fn_with_state(Arc::new(WorkerThread::new("forwarded")), handle))
}

async fn handle(State(thread): State<Arc<WorkerThread>>, request: Request, next: Next) -> Response {
    if STREAMS.contains(&request.uri().path()) {
        return next.run(request).await;
    }
    let respond = async move {
        // tonic encodes a message when its body is polled, so the body is read on this thread too.
        let (parts, mut body) = next.run(request).await.into_parts();
        let mut frames = VecDeque::new();
        while let Some(frame) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
            frames.push_back(frame);
        }
        Response::from_parts(parts, Body::new(EncodedBody(frames)))
    };
    thread.run(respond).await
}

/// A body whose frames are complete.
struct EncodedBody(VecDeque<Result<Frame<Bytes>, axum::Error>>);

impl http_body::Body for EncodedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Poll::Ready(self.0.pop_front())
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_empty()
    }
}
