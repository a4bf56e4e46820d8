//! The proxy's own commands in a client's session, whose responses the client never sees.

use std::{future::poll_fn, io, task::Poll};

use bytes::Buf as _;

use super::{Departure, Server, Session, link::Link};
use crate::proxy::protocol::{
    HEADER, Malformed, Reason, command, header, put_packet,
    response::{Format, Response, Shape, Summary},
    snapshot::{ENABLE_TRACKER, Question, RELEASE_LOCKS, Request, parse_row},
    state::Checks,
};

/// The longest response to one of the proxy's commands.
const REPLY_MAX: usize = 4 << 20;

pub struct Reply {
    pub summary: Summary,
    /// The row of a result that has exactly one. Otherwise it is empty.
    pub row: Vec<Option<String>>,
}

impl Reply {
    fn new(summary: Summary, mut packets: &[u8]) -> Self {
        let mut payloads = Vec::new();
        while let Some(payload) = header(packets).and_then(|(length, _)| packets.get(HEADER..HEADER + length))
        {
            payloads.push(payload);
            packets = &packets[HEADER + payload.len()..];
        }
        let row = match payloads[..] {
            [.., row, _] if summary.rows == Some(1) && summary.error.is_none() => parse_row(row),
            _ => None,
        };
        Self { summary, row: row.unwrap_or_default() }
    }

    fn number(&self) -> Option<u64> {
        self.row.first()?.as_ref()?.parse().ok()
    }
}

/// Sends all requests at once, and returns one reply for each.
pub async fn exchange(link: &mut Link, format: Format, requests: &[Request]) -> io::Result<Vec<Reply>> {
    for request in requests {
        put_packet(&mut link.buffers.outbox, 0, &[&[request.code], &request.body]);
    }
    let mut replies = Vec::new();
    for request in requests {
        let shape = if request.code == command::PREPARE { Shape::Prepared(0) } else { Shape::Results };
        let (mut response, mut packets) = (Response::new(shape, format), Vec::new());
        loop {
            let used = response.scan(&link.buffers.inbox, &mut packets)?;
            link.buffers.inbox.advance(used);
            if response.is_complete() {
                break;
            }
            if packets.len() > REPLY_MAX {
                return Err(Malformed("a response of more than 4 MiB").into());
            }
            // The server stops reading requests while its responses are not read.
            let received = poll_fn(|context| match link.poll_send(context) {
                Poll::Ready(Err(_)) => Poll::Ready(0),
                _ => link.poll_receive(context),
            });
            if received.await == 0 {
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the server closed the connection"));
            }
        }
        replies.push(Reply::new(response.summary, &packets));
    }
    Ok(replies)
}

impl Session {
    pub(super) async fn ask(&self, server: &mut Server, requests: &[Request]) -> io::Result<Vec<Reply>> {
        let asking = exchange(&mut server.link, self.relay.login.format, requests);
        let replies = server.registration.unless_replaced(asking).await;
        if replies.is_err() {
            server.link.buffers.inbox.clear();
        }
        replies
    }

    pub(super) async fn enable_tracker(&mut self, server: &mut Server) -> io::Result<()> {
        self.relay.needs_tracker = false;
        let replies = self.ask(server, &[Request::query(ENABLE_TRACKER)]).await?;
        self.relay.state.on_response(&replies[0].summary, 1);
        if replies[0].summary.error.is_some() {
            self.relay.state.obstruct(Reason::UnknownState);
        } else if self.relay.state.needs_snapshot_after_reset() {
            Box::pin(self.take_snapshot(server)).await?;
        }
        Ok(())
    }

    pub(super) async fn take_snapshot(&mut self, server: &mut Server) -> io::Result<()> {
        let question = self.relay.state.question(server.dialect);
        let replies = self.ask(server, &[question.request()]).await?;
        self.record_answer(&question, &replies[0]);
        self.restore_diagnostics(server).await
    }

    fn record_answer(&mut self, question: &Question, reply: &Reply) {
        self.relay.state.on_response(&reply.summary, 0);
        self.relay.state.on_answer(question.parse_answer(&reply.row));
        if let Some(snapshot) = self.relay.state.snapshot() {
            self.relay.statements.set_context(snapshot);
        }
    }

    pub(super) async fn restore_diagnostics(&mut self, server: &mut Server) -> io::Result<()> {
        let requests = self.relay.state.restore_diagnostics();
        for reply in self.ask(server, &requests).await? {
            self.relay.state.on_response(&reply.summary, 0);
            if reply.summary.error.is_some() {
                self.relay.state.on_diagnostics_lost();
            }
        }
        Ok(())
    }

    /// Asks the old primary for everything that a move needs. This releases the session's named locks, so the
    /// session must be closed if it had any.
    pub(super) async fn examine(&mut self, server: &mut Server) -> Result<Checks, Departure> {
        self.password().map_err(Departure::Close)?;
        if let Some(reason) = self.relay.state.obstacle() {
            return Err(Departure::Close(reason));
        }
        let question = self.relay.state.question(server.dialect);
        // An EOF packet cannot carry the tracker's report, which then comes with the ping's OK packet.
        let requests = [
            question.request(),
            Request::ping(),
            server.dialect.count_user_variables(),
            Request::query(RELEASE_LOCKS),
        ];
        let replies = self.ask(server, &requests).await?;
        self.record_answer(&question, &replies[0]);
        self.relay.state.on_response(&replies[1].summary, 0);
        Ok(Checks { user_variables: replies[2].number(), named_locks: replies[3].number() })
    }
}
