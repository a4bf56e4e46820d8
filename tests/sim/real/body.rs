//! Splits HTTP bodies into frames and reassembles them, so that the simulated network carries the bytes that
//! gRPC really encodes.

use std::{
    future::poll_fn,
    pin::Pin,
    task::{Context, Poll},
};

use http_body::{Body as _, Frame};
use tokio::sync::mpsc;
use tonic::{
    Status,
    body::Body,
    codegen::{Bytes, http::HeaderMap},
};

/// A piece of a body.
#[derive(Debug, Clone)]
pub enum Piece {
    /// Bytes.
    Data(Bytes),
    /// The gRPC trailers.
    Trailers(HeaderMap),
    /// The end of the body.
    End,
}

/// Collects all frames of a body, without `End`. The body must not wait for anything from the other side.
pub async fn collect_frames(mut body: Body) -> Result<Vec<Piece>, Status> {
    let mut pieces = Vec::new();
    while let Some(frame) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
        pieces.push(match frame?.into_data() {
            Ok(data) => Piece::Data(data),
            Err(frame) => Piece::Trailers(frame.into_trailers().unwrap_or_default()),
        });
    }
    Ok(pieces)
}

/// A body whose frames arrive over a channel.
pub struct StreamedBody {
    pieces: mpsc::UnboundedReceiver<Piece>,
    ended: bool,
}

impl StreamedBody {
    /// Returns a sender for frames, and the body that yields them.
    pub fn channel() -> (mpsc::UnboundedSender<Piece>, Body) {
        let (sender, pieces) = mpsc::unbounded_channel();
        (sender, Body::new(StreamedBody { pieces, ended: false }))
    }

    /// Returns a complete body made of these frames.
    pub fn from_pieces(pieces: Vec<Piece>) -> Body {
        let (sender, body) = StreamedBody::channel();
        for piece in pieces.into_iter().chain([Piece::End]) {
            // This cannot fail, because `body` holds the receiver.
            let _ = sender.send(piece);
        }
        body
    }
}

impl http_body::Body for StreamedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.ended {
            return Poll::Ready(None);
        }
        self.pieces.poll_recv(context).map(|piece| match piece {
            Some(Piece::Data(data)) => Some(Ok(Frame::data(data))),
            Some(Piece::Trailers(trailers)) => Some(Ok(Frame::trailers(trailers))),
            Some(Piece::End) => {
                self.ended = true;
                None
            }
            None => {
                self.ended = true;
                Some(Err(Status::unavailable("the connection was lost")))
            }
        })
    }
}
