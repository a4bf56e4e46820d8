//! Passes a client's commands to the server one at a time, and the responses back.
//!
//! A command that a client sends early waits until the response to the previous one is complete, so the
//! session's state is exact between any two commands.

mod exchange;

use std::sync::Arc;

use bytes::{Buf as _, BytesMut};
use mysql_common::constants::StatusFlags;

use self::exchange::{Exchange, Impact, Kind, Text, Upload};
use super::{
    HEADER, PAYLOAD_MAX, Reason, command,
    effects::{Access, Analyzer, Effects, Kill, Results},
    handshake::Login,
    header,
    journal::{COMMAND_MAX, Journal},
    put_error, put_header, put_packet,
    response::{Response, Shape, Summary},
    snapshot::Request,
    state::{Checks, SessionState},
    statements::Statements,
};

/// How much of a command is read before any of it is passed on. It covers the types of 65,535 parameters.
pub const HEAD_MAX: usize = 256 << 10;
const ER_NO_SUCH_THREAD: u16 = 1094;

/// The buffers of one side of the relay.
#[derive(Debug, Default)]
pub struct Buffers {
    /// Bytes that were received and not handled yet.
    pub inbox: BytesMut,
    /// Bytes to send.
    pub outbox: Vec<u8>,
}

/// The circumstances under which the next command may begin.
pub struct Admission<'a> {
    /// Only a question about the previous statement may begin.
    pub follow_ups_only: bool,
    /// The proxy may delay the command to take a snapshot.
    pub allows_snapshot: bool,
    /// Returns the server's id for the connection id in a `KILL`, or why the `KILL` is refused. The argument is
    /// `None` for a computed id, and the result is then ignored unless it is an error.
    pub translate_kill: &'a dyn Fn(Option<u64>) -> Result<u64, String>,
}

/// The outcome of an attempt to begin the next command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// More input is needed.
    Incomplete,
    /// The command has begun, or the proxy has answered it.
    Begun,
    /// The command is not a follow-up, and stays in the inbox like those of the next three.
    Held,
    NeedsSnapshot,
    ChangeUser,
    /// The proxy cannot follow the command, such as a request for the binlog.
    Opaque,
    Quit,
    Close(Reason),
}

/// The commands that recreate a session's settings and prepared statements.
pub(crate) struct Plan {
    pub requests: Vec<Request>,
    /// The statements that `requests` prepare, in order.
    pub statements: Vec<u32>,
    /// A statement was prepared under settings that the old server has not reported.
    pub relies_on_defaults: bool,
}

/// The protocol state of a session after its login.
#[derive(Debug)]
pub struct Relay {
    pub login: Login,
    pub state: SessionState,
    pub statements: Statements,
    pub(crate) journal: Journal,
    /// Always `false`: the proxy does not use the server's state tracker.
    pub needs_tracker: bool,
    /// The number of commands that have begun.
    pub commands: u64,
    /// The client's outbox has got bytes that may report a commit. The caller resets this.
    pub may_confirm_commit: bool,
    /// The open transaction may have changed data.
    has_written: bool,
    exchange: Option<Exchange>,
}

impl Relay {
    /// Creates the relay for a login that ended with this status.
    pub fn new(login: Login, status: StatusFlags) -> Self {
        Self {
            journal: Journal::new(&login.schema),
            login,
            state: SessionState::new(status),
            statements: Statements::default(),
            needs_tracker: false,
            commands: 0,
            may_confirm_commit: false,
            has_written: false,
            exchange: None,
        }
    }

    pub fn is_busy(&self) -> bool {
        self.exchange.is_some()
    }

    /// Returns whether the server has the whole command and has sent nothing yet.
    pub fn is_executing(&self) -> bool {
        self.exchange
            .as_ref()
            .is_some_and(|exchange| exchange.upload.is_complete() && !exchange.response.has_begun())
    }

    /// Returns whether the client has yet to send a part of the current command.
    pub fn is_uploading(&self) -> bool {
        self.exchange.as_ref().is_some_and(|exchange| !exchange.upload.is_complete())
    }

    /// Returns what keeps the session from being at a boundary at which it could move.
    pub fn open_work(&self) -> Option<Reason> {
        let running = self.is_busy().then_some(Reason::RunningStatement);
        self.state
            .open_work()
            .or(running)
            .or_else(|| self.statements.has_unfinished().then_some(Reason::Cursor))
    }

    /// Records that the server has reset the session.
    pub fn on_reset(&mut self, status: Option<StatusFlags>, is_new_login: bool) {
        if is_new_login {
            self.journal = Journal::new(&self.login.schema);
        } else {
            // Statements that the proxy has not followed may have changed the role or the schema.
            if self.state.access() == Access::Calls || self.state.obstacle().is_some() {
                self.journal.record_unknown();
            }
            self.journal.on_reset();
        }
        self.state.on_reset(status, is_new_login);
        self.statements.clear();
    }

    /// Returns how to recreate the session, unless its own statements have left state that cannot move.
    pub(crate) fn plan(&mut self, checks: Checks) -> Result<Plan, Reason> {
        self.open_work().map_or(Ok(()), Err)?;
        self.state.check_own_state(checks)?;
        let relies_on_defaults = match self.state.snapshot() {
            Some(snapshot) => self.journal.rebase(snapshot, self.statements.positions())?,
            None => false,
        };
        let (requests, statements) = self.statements.restore_within(&self.journal)?;
        Ok(Plan { requests, statements, relies_on_defaults })
    }

    /// Returns the step for a command after which the proxy can only forward bytes, and so cannot translate ids.
    fn stop_following(&self) -> Step {
        if self.statements.is_renumbered { Step::Close(Reason::Protocol) } else { Step::Opaque }
    }

    /// Begins the command at the start of the client's inbox. The relay must not be busy.
    pub fn begin(&mut self, client: &mut Buffers, server: &mut Buffers, admission: &Admission<'_>) -> Step {
        let Some((length, sequence)) = header(&client.inbox) else { return Step::Incomplete };
        let Some(head) = client.inbox.get(HEADER..HEADER + length.min(HEAD_MAX)) else {
            return Step::Incomplete;
        };
        if sequence != 0 {
            return self.stop_following();
        }
        // Servers read an empty packet as the command 0, which they refuse.
        let (&code, body) = head.split_first().unwrap_or((&0, &[]));
        let number = body.first_chunk().map(|bytes| u32::from_le_bytes(*bytes));
        let id = number
            .map_or(0, |id| if self.login.dialect.is_mariadb { self.statements.resolve(id) } else { id });
        let text = self.read_text(code, body, head.len() == length, id);
        if let Some(step) = self.admit(code, text.effects(), admission) {
            return step;
        }
        let Some((kind, shape)) = self.classify(code, head, id, &text) else { return self.stop_following() };
        let kill = match code {
            command::QUERY if head.len() == length => text.effects().and_then(|effects| effects.kill),
            command::EXECUTE => text.effects().and_then(|effects| effects.kill).map(|_| Kill::Computed),
            command::PROCESS_KILL => number.map(|id| Kill::Id { id: id.into(), query: false, soft: false }),
            _ => None,
        };
        let used = HEADER + head.len();
        match kill.map(|kill| translate(code, kill, admission)).transpose() {
            Ok(Some(Some(kill))) if head.len() == length => put_packet(&mut server.outbox, 0, &[&kill]),
            Ok(_) => {
                if let Err(reason) = self.put_head(head, length, id, &mut server.outbox) {
                    return Step::Close(reason);
                }
            }
            Err(_) if head.len() < length => return Step::Close(Reason::Protocol),
            Err(refusal) => {
                put_error(&mut client.outbox, 1, ER_NO_SUCH_THREAD, &refusal);
                self.commands += 1;
                client.inbox.advance(used);
                return Step::Begun;
            }
        }
        let upload =
            Upload { remaining: length - head.len(), is_continued: length == PAYLOAD_MAX, is_file: false };
        let mut response = Response::new(shape, self.login.format);
        response.may_have_cursor = code == command::FETCH
            || code == command::EXECUTE && head.get(5).is_some_and(|flags| flags & 7 != 0);
        let is_long_query = code == command::QUERY && !upload.is_complete();
        let kill_refusal = is_long_query.then(|| (admission.translate_kill)(None).err()).flatten();
        self.exchange = Some(Exchange { kind, text, upload, response, kill_refusal, is_interrupted: false });
        self.commands += 1;
        client.inbox.advance(used);
        Step::Begun
    }

    fn read_text(&mut self, code: u8, body: &[u8], is_whole: bool, id: u32) -> Text {
        match code {
            command::QUERY | command::PREPARE => {
                let mut analyzer = Analyzer::for_server(self.state.backslash_escapes(), self.login.dialect);
                analyzer.feed(body);
                match is_whole {
                    true => Text::Analyzed(Arc::new(analyzer.finish())),
                    false => Text::Partial(Box::new(analyzer)),
                }
            }
            command::EXECUTE => self
                .statements
                .get(id)
                .map_or(Text::None, |statement| Text::Analyzed(statement.effects.clone())),
            command::INIT_DB => Text::Analyzed(Arc::new(Effects::of_schema_change())),
            _ => Text::None,
        }
    }

    /// Returns the reason why the command cannot begin now.
    fn admit(&self, code: u8, effects: Option<&Effects>, admission: &Admission<'_>) -> Option<Step> {
        let is_follow_up = effects.is_some_and(|effects| effects.reads.intersects(Results::FOLLOW_UPS));
        let effects = match code {
            command::QUIT => return Some(Step::Quit),
            // A driver may close a statement before it asks for the warnings.
            command::CLOSE_STATEMENT => return None,
            _ if admission.follow_ups_only && !is_follow_up => return Some(Step::Held),
            command::CHANGE_USER => return Some(Step::ChangeUser),
            command::PREPARE => return None,
            _ => effects?,
        };
        let state = &self.state;
        if admission.allows_snapshot && state.wants_snapshot_before(effects) {
            return Some(Step::NeedsSnapshot);
        }
        state.reads_lost_result(effects).then_some(Step::Close(Reason::PreviousResult))
    }

    fn classify(&mut self, code: u8, head: &[u8], id: u32, text: &Text) -> Option<(Kind, Shape)> {
        Some(match code {
            command::QUERY | command::INIT_DB => {
                let is_kept =
                    head.len() <= COMMAND_MAX && text.effects().is_some_and(|it| it.changes.settings);
                (Kind::Statement(is_kept.then(|| Request { code, body: head[1..].to_vec() })), Shape::Results)
            }
            command::PREPARE => {
                let id = if self.statements.is_renumbered { self.statements.next_id() } else { 0 };
                (Kind::Prepare { id, text: Some(head[1..].to_vec()) }, Shape::Prepared(id))
            }
            command::EXECUTE => (Kind::Execute(id), Shape::Results),
            command::FETCH => (Kind::Fetch(id), Shape::Rows),
            command::RESET_STATEMENT => (Kind::ResetStatement(id), Shape::Results),
            command::SEND_LONG_DATA | command::CLOSE_STATEMENT if head.len() > 4 => {
                (Kind::Silent, Shape::Nothing)
            }
            command::SET_OPTION => (Kind::SetMultiStatements(head.get(1) == Some(&0)), Shape::Results),
            command::RESET_CONNECTION => (Kind::ResetConnection, Shape::Results),
            command::PROCESS_KILL | command::PROCESS_INFO => (Kind::Deprecated, Shape::Results),
            command::PING | command::DEBUG => (Kind::Other, Shape::Results),
            // The flag `REFRESH_READ_LOCK` does not fit into this command's one byte.
            command::REFRESH => (Kind::Deprecated, Shape::Results),
            command::FIELD_LIST => (Kind::Deprecated, Shape::Rows),
            command::STATISTICS => (Kind::Other, Shape::Text),
            command::SEND_LONG_DATA | command::CLOSE_STATEMENT => return None,
            _ if command::STREAMS.contains(&code) => return None,
            _ => (Kind::Unknown, Shape::Results),
        })
    }

    /// Appends the start of a command, with the server's statement id and the parameter types that it lacks.
    fn put_head(&mut self, head: &[u8], length: usize, id: u32, out: &mut Vec<u8>) -> Result<(), Reason> {
        use command::{CLOSE_STATEMENT, EXECUTE, FETCH, RESET_STATEMENT, SEND_LONG_DATA};
        let (code, is_renumbered) = (head.first().copied().unwrap_or(0), self.statements.is_renumbered);
        let start = out.len() + HEADER;
        put_header(out, length, 0);
        out.extend_from_slice(head);
        if !matches!(code, EXECUTE | FETCH | RESET_STATEMENT | SEND_LONG_DATA | CLOSE_STATEMENT)
            || head.len() < 5
        {
            return Ok(());
        }
        // No statement has the id 0, so the server gives its usual error for an unknown one.
        let statement = self.statements.get(id);
        let server_id = statement.as_ref().map_or(0, |statement| statement.server_id);
        if is_renumbered {
            out[start + 1..start + 5].copy_from_slice(&server_id.to_le_bytes());
        }
        match (code, statement) {
            (CLOSE_STATEMENT, _) => self.statements.remove(id),
            (SEND_LONG_DATA, Some(statement)) => statement.is_unfinished = true,
            (EXECUTE, Some(statement)) => {
                let Some((flag_at, types)) = statement.missing_types(head).filter(|_| is_renumbered) else {
                    return Ok(());
                };
                // Growing a command of several packets would shift all of them.
                if length + types.len() >= PAYLOAD_MAX {
                    out.truncate(start - HEADER);
                    return Err(Reason::PreparedStatements);
                }
                out[start - HEADER..start - 1].copy_from_slice(&(length + types.len()).to_le_bytes()[..3]);
                out.splice(start + flag_at..=start + flag_at, [1].iter().chain(types).copied());
            }
            _ => {}
        }
        Ok(())
    }

    /// Notes that a `KILL` has been sent for the current command, if there is one.
    pub(crate) fn on_interruption(&mut self) {
        if let Some(exchange) = &mut self.exchange {
            exchange.is_interrupted = self.login.dialect.is_mariadb;
        }
    }

    /// Passes on what has arrived of the current command and its response.
    pub fn advance(&mut self, client: &mut Buffers, server: &mut Buffers) -> Result<(), Reason> {
        let Some(exchange) = &mut self.exchange else { return Ok(()) };
        let relayed = client.outbox.len();
        let scanned = exchange.response.scan(&server.inbox, &mut client.outbox);
        if client.outbox.len() > relayed {
            let impact = exchange.impact();
            self.has_written |= impact == Impact::Writes;
            self.may_confirm_commit |=
                self.has_written && impact != Impact::None && !exchange.stays_in_transaction();
        }
        server.inbox.advance(scanned.map_err(|_| Reason::Protocol)?);
        // A lost connection tells the client the truth: the outcome is unknown.
        if exchange.confirms_interrupted_commit() {
            client.outbox.truncate(relayed);
            return Err(Reason::RunningStatement);
        }
        exchange.upload.is_file |= exchange.response.take_file_request();
        if !exchange.upload.is_complete() {
            let used = exchange.scan_upload(&mut client.inbox, self.login.is_compressed);
            // The server runs nothing before it has the last byte, so it is not too late to refuse.
            let is_query = matches!(exchange.kind, Kind::Statement(_)) && !exchange.response.has_begun();
            match exchange.text.effects().filter(|_| is_query) {
                Some(effects) if self.state.reads_lost_result(effects) => return Err(Reason::PreviousResult),
                // The start of the command has been passed on, so the id can no longer be translated.
                Some(effects) if effects.kill.is_some() => {
                    if let Some(refusal) = &exchange.kill_refusal {
                        put_error(&mut client.outbox, 1, ER_NO_SUCH_THREAD, refusal);
                        return Err(Reason::Protocol);
                    }
                }
                _ => {}
            }
            server.outbox.extend_from_slice(&client.inbox[..used]);
            client.inbox.advance(used);
        }
        if let Some(done) =
            self.exchange.take_if(|done| done.upload.is_complete() && done.response.is_complete())
        {
            self.record(done.kind, done.text, &done.response);
        }
        Ok(())
    }

    fn record(&mut self, kind: Kind, text: Text, response: &Response) {
        let summary = &response.summary;
        let has_failed = summary.error.is_some();
        let is_open = |status: StatusFlags| status.contains(StatusFlags::SERVER_STATUS_IN_TRANS);
        self.has_written &= has_failed || summary.status.is_none_or(is_open);
        let has_open_cursor = summary.status.is_some_and(|status| response.is_open_cursor(status));
        if let Kind::Execute(id) | Kind::Fetch(id) | Kind::ResetStatement(id) = kind
            && let Some(statement) = self.statements.get(id)
        {
            // After an error, only a reset of the statement is sure to discard a cursor or long data.
            statement.is_unfinished = has_open_cursor || has_failed && statement.is_unfinished;
            if has_failed {
                statement.on_failure();
            }
        }
        match (kind, text) {
            (Kind::Statement(request), Text::Analyzed(effects)) => {
                self.record_statement(&effects, summary, request)
            }
            (Kind::Execute(_), Text::Analyzed(effects)) => self.record_statement(&effects, summary, None),
            (Kind::Prepare { id, text }, Text::Analyzed(effects)) => {
                self.state.on_command(summary);
                self.statements.last_prepared = 0;
                if let Some(prepared) = summary.prepared.filter(|_| !has_failed) {
                    let id = if id == 0 { prepared.0 } else { id };
                    self.statements.add(id, prepared, text, effects, self.journal.mark_prepare());
                }
            }
            (Kind::Silent, _) => {}
            (Kind::Deprecated, _) => self.state.on_command(&Summary { warnings: 1, ..summary.clone() }),
            (Kind::Unknown, _) if !has_failed => self.state.obstruct(Reason::Protocol),
            (Kind::ResetConnection, _) if !has_failed => self.on_reset(summary.status, false),
            (Kind::SetMultiStatements(enabled), _) if !has_failed => {
                self.state.on_command(summary);
                self.state.on_set_option();
                self.login.set_multi_statements(enabled);
            }
            _ => self.state.on_command(summary),
        }
    }

    fn record_statement(&mut self, effects: &Effects, summary: &Summary, request: Option<Request>) {
        if effects.changes.settings && summary.error.is_none() {
            if effects.changes.role && (request.is_none() || self.journal.role().as_ref() != Ok(&request)) {
                self.state.on_role_change(effects);
            }
            self.journal.record(effects, request);
        }
        self.state.on_request(effects, summary);
    }
}

/// Returns the `KILL` to send in place of the client's, `None` to send the client's, or a refusal.
fn translate(code: u8, kill: Kill, admission: &Admission<'_>) -> Result<Option<Vec<u8>>, String> {
    let Kill::Id { id, query, soft } = kill else { return (admission.translate_kill)(None).map(|_| None) };
    let server_id = (admission.translate_kill)(Some(id))?;
    if code == command::PROCESS_KILL {
        return Ok(Some([&[code], &server_id.to_le_bytes()[..4]].concat()));
    }
    let (soft, query) = (if soft { " SOFT" } else { "" }, if query { " QUERY" } else { "" });
    let text = format!("KILL{soft}{query} {server_id}");
    Ok((server_id != id).then(|| [&[command::QUERY], text.as_bytes()].concat()))
}

#[cfg(test)]
mod tests;
