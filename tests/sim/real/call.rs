//! RPCs between nodes. A request travels over a simulated connection to the product's gRPC service in the
//! other process.

use std::{collections::BTreeMap, future::pending, io, sync::Arc, time::Duration};

use futures::FutureExt as _;
use quorate_raft::{
    ports::{Net, PeerConnection, PeerTransport, ResponseFuture},
    within,
};
use tokio::{
    sync::{Mutex, mpsc, oneshot},
    time::timeout,
};
use tonic::{
    Status,
    body::Body,
    codegen::{Service as _, StdError, http},
};

use super::{
    body::{Piece, StreamedBody, collect_frames},
    wire::{ConnNo, Direction},
};
use crate::world::{Sim, World};

type Head = http::response::Parts;
type Answered = Result<(Head, Vec<Piece>), String>;

/// The `Net` port of one process.
#[derive(Clone)]
pub struct SimNet {
    pub sim: Sim,
    pub node: u64,
    pub boot: u64,
    /// Connect timeout.
    pub dial_within: Duration,
}

impl Net for SimNet {
    fn dial_lazily(&self, _node_id: u64, address: &str) -> Result<PeerConnection, String> {
        let to = address.strip_prefix("node").and_then(|rest| rest.split(':').next()?.parse().ok());
        let to = to.ok_or_else(|| format!("no node has the address {address:?}"))?;
        Ok(PeerConnection::Other(Arc::new(SimLine { net: self.clone(), to, conn: Arc::default() })))
    }
}

#[derive(Clone)]
struct SimLine {
    net: SimNet,
    to: u64,
    conn: Arc<Mutex<Option<ConnNo>>>,
}

impl PeerTransport for SimLine {
    fn carry(&self, call: http::Request<Body>) -> ResponseFuture {
        let line = self.clone();
        line.carried(call).boxed()
    }
}

impl SimLine {
    async fn carried(self, call: http::Request<Body>) -> Result<http::Response<Body>, StdError> {
        let (head, body) = call.into_parts();
        let pieces = collect_frames(body).await?;
        let conn = self.connected().await?;
        let (reply, answer) = oneshot::channel();
        let no = self.net.sim.with(|world| world.begin_call(conn, head, pieces, reply));
        let mut guard = Guard { sim: self.net.sim.clone(), call: Some(no) };
        let (head, pieces) = match answer.await {
            Ok(Ok(answer)) => answer,
            Ok(Err(what)) => return Err(Status::unavailable(what).into()),
            Err(_) => return Err(Status::unavailable("the connection was lost").into()),
        };
        guard.call = None;
        Ok(http::Response::from_parts(head, StreamedBody::from_pieces(pieces)))
    }

    /// Returns the open connection, connecting first if necessary.
    async fn connected(&self) -> Result<ConnNo, StdError> {
        let mut known = self.conn.lock().await;
        let SimNet { sim, node, boot, dial_within } = &self.net;
        if let Some(conn) = known.filter(|conn| sim.with(|world| world.conn_open(*conn))) {
            return Ok(conn);
        }
        *known = None;
        let (reply, answer) = oneshot::channel();
        sim.with(|world| world.dial_node((*node, *boot), self.to, reply));
        let conn = match timeout(*dial_within, answer).await {
            Ok(Ok(end)) => end.map_err(connect_error)?,
            _ => return Err(connect_error(io::ErrorKind::TimedOut)),
        };
        *known = Some(conn);
        Ok(conn)
    }
}

/// Returns the error that tonic reports for a failed connection attempt.
fn connect_error(kind: io::ErrorKind) -> StdError {
    tonic::ConnectError(io::Error::from(kind).into()).into()
}

/// Cancels a call when its caller stops waiting.
struct Guard {
    sim: Sim,
    call: Option<u64>,
}

impl Drop for Guard {
    fn drop(&mut self) {
        if let Some(call) = self.call {
            self.sim.defer(move |world| world.cancel_call(call));
        }
    }
}

/// A pending call.
struct Call {
    conn: ConnNo,
    reply: oneshot::Sender<Answered>,
    /// Receives the rest of the request body, once the headers have arrived.
    body: Option<mpsc::UnboundedSender<Piece>>,
    /// Cancels the call's handler.
    handler: Option<oneshot::Sender<()>>,
}

/// All calls.
#[derive(Default)]
pub struct Calls {
    calls: BTreeMap<u64, Call>,
    next: u64,
}

impl World {
    fn begin_call(
        &mut self,
        conn: ConnNo,
        head: http::request::Parts,
        pieces: Vec<Piece>,
        reply: oneshot::Sender<Answered>,
    ) -> u64 {
        self.calls.next += 1;
        let no = self.calls.next;
        if !self.conn_open(conn) {
            // Dropping the sender fails the call immediately.
            drop(reply);
            return no;
        }
        self.calls.calls.insert(no, Call { conn, reply, body: None, handler: None });
        let mut pieces = pieces.into_iter();
        let first = pieces.next();
        let rest: Vec<Piece> = pieces.chain([Piece::End]).collect();
        // A short body travels in one packet, and a stream in one packet per frame.
        let (together, apart) = if rest.len() == 1 { (rest, Vec::new()) } else { (Vec::new(), rest) };
        let together: Vec<Piece> = first.into_iter().chain(together).collect();
        self.send_over(conn, Direction::Request, move |world| world.handle(no, head, together));
        for piece in apart {
            self.send_over(conn, Direction::Request, move |world| world.pass_on(no, piece));
        }
        no
    }

    /// Passes a call that has arrived at a node to the product's service.
    fn handle(&mut self, no: u64, head: http::request::Parts, pieces: Vec<Piece>) {
        // The call was cancelled, or its connection was closed.
        let Some(call) = self.calls.calls.get_mut(&no) else { return };
        let conn = call.conn;
        let (body_sender, body) = StreamedBody::channel();
        for piece in &pieces {
            let _ = body_sender.send(piece.clone());
        }
        let (handler, gone) = oneshot::channel();
        call.body = Some(body_sender);
        call.handler = Some(handler);
        let Some((node, _)) = self.receiver(conn, Direction::Request) else { return };
        let Some(process) = self.process(node) else { return };
        let Some(member) = &process.member else { return };
        let (mut service, its_process) = (member.service.clone(), member.process.clone());
        let pipelined = head.headers.contains_key("quorate-pipelined");
        let (path, sim) = (head.uri.path().to_owned(), self.handle.clone());
        let request = pieces.first().cloned();
        let work = async move {
            let answered = within(its_process, service.call(http::Request::from_parts(head, body))).await;
            let (head, body) = match answered {
                Ok(answer) => answer.into_parts(),
                Err(never) => match never {},
            };
            let Ok(pieces) = collect_frames(body).await else { return };
            sim.with(|world| {
                if pipelined {
                    world.counts.record("append pipelined");
                }
                world.inspect_response(node, &path, request.as_ref(), &pieces);
                world.answer(no, conn, head, pieces);
            });
        };
        let task = async move {
            tokio::select! {
                biased;
                () = cancelled(gone) => {}
                () = work => {}
            }
        };
        let process = self.process(node).expect("looked at above");
        tokio::spawn(process.tasks.task(task.boxed()));
    }

    fn pass_on(&mut self, no: u64, piece: Piece) {
        if let Some(body) = self.calls.calls.get(&no).and_then(|call| call.body.as_ref()) {
            // The handler may have ended.
            let _ = body.send(piece);
        }
    }

    fn answer(&mut self, no: u64, conn: ConnNo, head: Head, pieces: Vec<Piece>) {
        self.send_over(conn, Direction::Response, move |world| {
            if let Some(call) = world.calls.calls.remove(&no) {
                let _ = call.reply.send(Ok((head, pieces)));
            }
        });
    }

    /// Cancels a call. Its handler stops when the cancellation arrives.
    fn cancel_call(&mut self, no: u64) {
        if let Some(call) = self.calls.calls.remove(&no)
            && let Some(handler) = call.handler
        {
            self.send_over(call.conn, Direction::Request, move |_| {
                let _ = handler.send(());
            });
        }
    }

    /// Fails the calls of a closed connection. Their handlers on the other side are not notified.
    pub(super) fn calls_lost(&mut self, conn: ConnNo) {
        let lost: Vec<Call> =
            self.calls.calls.extract_if(.., |_, call| call.conn == conn).map(|(_, call)| call).collect();
        for call in lost {
            let _ = call.reply.send(Err("the connection was lost".to_owned()));
        }
    }
}

/// Completes when the signal is sent. Never completes if the sender is dropped.
async fn cancelled(signal: oneshot::Receiver<()>) {
    if signal.await.is_err() {
        pending::<()>().await;
    }
}
