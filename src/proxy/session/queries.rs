//! The proxy's own commands in a client's session, whose responses the client never sees. It sends none before
//! the first change of primary.

use std::{future::poll_fn, io, task::Poll};

use bytes::Buf as _;

use super::{Server, Session, link::Link};
use crate::protocol::{
    HEADER, Malformed,
    catalog::Catalog,
    command,
    counters::{self, Counters},
    header, put_packet,
    response::{Format, Response, Shape, Summary},
    snapshot::{
        LIST_USER_VARIABLES, PLAIN_RESULTS, Question, RELEASE_LOCKS, Request, Row, Snapshot, count_assigned,
        parse_row,
    },
    state::Checks,
};

/// The longest response to one of the proxy's commands. The catalog's have the text of all routines.
const REPLY_MAX: usize = 15 << 20;
/// The most user variables that are tested for `NULL`.
const UNSET_VARIABLES_MAX: u64 = 64;

pub struct Reply {
    pub summary: Summary,
    pub rows: Vec<Row>,
    /// The collation of the last column.
    collation: Option<u16>,
}

impl Reply {
    fn new(mut summary: Summary, mut packets: &[u8]) -> Self {
        let mut payloads = Vec::new();
        while let Some(payload) = header(packets).and_then(|(length, _)| packets.get(HEADER..HEADER + length))
        {
            payloads.push(payload);
            packets = &packets[HEADER + payload.len()..];
        }
        payloads.pop();
        let count = summary.rows.filter(|_| summary.error.is_none()).unwrap_or(0) as usize;
        let rows: Option<Vec<Row>> =
            payloads.drain(payloads.len().saturating_sub(count)..).map(parse_row).collect();
        if rows.is_none() {
            summary.error = Some("a row is not in UTF-8".to_owned());
        }
        // A column definition ends with twelve bytes, which start with the collation.
        let fixed = payloads.iter().rev().find_map(|payload| payload.last_chunk::<12>());
        let collation = fixed.map(|[low, high, ..]| u16::from_le_bytes([*low, *high]));
        Self { summary, rows: rows.unwrap_or_default(), collation }
    }

    pub fn answer(&self, question: &Question) -> Option<(Snapshot, u64)> {
        let (mut snapshot, found_rows) = question.parse_answer(self.row())?;
        snapshot.results_collation = self.collation;
        Some((snapshot, found_rows))
    }

    /// Returns the first row, or an empty one.
    fn row(&self) -> &[Option<String>] {
        self.rows.first().map_or(&[], Vec::as_slice)
    }

    fn number(&self) -> Option<u64> {
        self.row().first()?.as_ref()?.parse().ok()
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
                return Err(Malformed("a response of more than 15 MiB").into());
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
            server.link.has_ended = true;
        }
        replies
    }

    /// Learns whether a statement that failed has left a transaction open. This query keeps its error and
    /// `ROW_COUNT()`.
    pub(super) async fn read_status(&mut self, server: &mut Server) -> io::Result<()> {
        let replies = self.ask(server, &[Request::query("SHOW WARNINGS LIMIT 0")]).await?;
        self.relay.state.on_status(&replies[0].summary);
        Ok(())
    }

    /// Learns whether the session has produced a new value of a result that its last move lost.
    pub(super) async fn take_snapshot(&mut self, server: &mut Server) -> io::Result<()> {
        let question = self.relay.state.question(self.relay.login.dialect);
        let replies = self.ask(server, &[question.request()]).await?;
        self.relay.state.on_answer(replies[0].answer(&question));
        self.restore_diagnostics(server).await
    }

    pub(super) async fn restore_diagnostics(&mut self, server: &mut Server) -> io::Result<()> {
        let requests = self.relay.state.restore_diagnostics();
        let is_clean = |reply: &Reply| reply.summary.error.is_none() && reply.summary.warnings == 0;
        if !self.ask(server, &requests).await?.iter().all(is_clean) {
            self.relay.state.on_diagnostics_lost();
        }
        Ok(())
    }

    /// Asks the old primary for everything that a move needs. The session cannot continue there afterwards.
    pub(super) async fn examine(&mut self, link: &mut Link, catalog: &Catalog) -> io::Result<Checks> {
        let (state, format, dialect) =
            (&mut self.relay.state, self.relay.login.format, self.relay.login.dialect);
        let question = state.question(dialect);
        let mut requests = vec![
            question.request(),
            Request::query(PLAIN_RESULTS),
            dialect.count_user_variables(),
            Request::query(RELEASE_LOCKS),
        ];
        requests.extend(state.needs_audit(catalog).then(|| Request::query(counters::QUERY)));
        let replies = exchange(link, format, &requests).await?;
        let mut checks = Checks { user_variables: replies[2].number(), named_locks: replies[3].number() };
        if !dialect.is_mariadb && matches!(checks.user_variables, Some(1..=UNSET_VARIABLES_MAX)) {
            let names = exchange(link, format, &[Request::query(LIST_USER_VARIABLES)]).await?.remove(0).rows;
            let assigned = exchange(link, format, &[count_assigned(&names)]).await?[0].number();
            checks.user_variables = assigned.filter(|_| !names.is_empty()).or(checks.user_variables);
        }
        state.on_answer(replies[0].answer(&question).filter(|_| replies[1].summary.error.is_none()));
        if let Some(reply) = replies.get(4).filter(|_| checks.user_variables.unwrap_or(0) == 0) {
            state.audit(&Counters::parse(&reply.rows), catalog, dialect, self.logged_in_at.elapsed());
        }
        Ok(checks)
    }
}
