//! Tests that play both sides of a session, and check what is passed on and whether the session may move.

use super::*;
use crate::proxy::protocol::{
    handshake::Greeting,
    snapshot::{AFFECT_ONE_ROW, Dialect, Request},
    state::Checks,
};

const IN_TRANSACTION: u16 = 1;
const AUTOCOMMIT: u16 = 2;
const ERROR: &[u8] = b"\xff\x26\x04#23000duplicate";
/// An OK packet in which the server's tracker reports a change.
const CHANGED: &[u8] = b"\0\0\0\x02\x40\0\0\0\x03\x02\x011";
/// What the old primary reports in a switchover for a session without locks and user variables.
const CLEAN: Checks = Checks { named_locks: Some(0), user_variables: Some(0) };

fn ok(affected_rows: u8, insert_id: u8, status: u16) -> Vec<u8> {
    [&[0, affected_rows, insert_id][..], &status.to_le_bytes(), &[0, 0]].concat()
}

fn packets(first_sequence: u8, payloads: &[&[u8]]) -> Vec<u8> {
    let mut bytes = Vec::new();
    payloads
        .iter()
        .zip(first_sequence..)
        .for_each(|(payload, sequence)| put_packet(&mut bytes, sequence, &[payload]));
    bytes
}

struct Session {
    relay: Relay,
    client: Buffers,
    server: Buffers,
}

impl Session {
    /// Returns a session with `CLIENT_DEPRECATE_EOF`, whose settings are known.
    fn new() -> Self {
        let greeting = b"\x0a8.4.0\0\x07\0\0\x0001234567\0\xff\xff\x21\x02\0\xff\xff\x15\0\0\0\0\0\0\0\0\0\089abcdefghij\0x\0";
        let response = [&0x0100_8200_u32.to_le_bytes()[..], &[0; 28], b"app\0\0"].concat();
        let login = Login::parse(&response, &Greeting::parse(greeting).unwrap(), false).unwrap();
        let relay = Relay::new(login, StatusFlags::SERVER_STATUS_AUTOCOMMIT);
        let mut session = Self { relay, client: Buffers::default(), server: Buffers::default() };
        session.take_snapshot();
        session
    }

    fn take_snapshot(&mut self) {
        let answer = self.relay.state.question(Dialect::default()).parse_answer(&vec![Some("0".into()); 12]);
        assert!(answer.is_some());
        self.relay.state.on_answer(answer);
    }

    /// Offers a command. The proxy's id 1000 stands for the server's id 7, and the id 8 is refused.
    fn begin(&mut self, command: &[u8]) -> Step {
        self.client.inbox.extend_from_slice(&packets(0, &[command]));
        let translate_kill = |id| if id == Some(1000) { Ok(7) } else { Err("refused".to_owned()) };
        let admission =
            Admission { follow_ups_only: false, allows_snapshot: false, translate_kill: &translate_kill };
        self.relay.begin(&mut self.client, &mut self.server, &admission)
    }

    /// Runs a command, whose response arrives byte by byte. Returns what the server and the client received.
    fn run(&mut self, command: &[u8], response: &[&[u8]]) -> (Vec<u8>, Vec<u8>) {
        assert_eq!(self.begin(command), Step::Begun);
        for byte in packets(1, response) {
            assert!(self.relay.is_busy());
            self.server.inbox.extend_from_slice(&[byte]);
            self.relay.advance(&mut self.client, &mut self.server).unwrap();
        }
        assert!(!self.relay.is_busy());
        (std::mem::take(&mut self.server.outbox), std::mem::take(&mut self.client.outbox))
    }

    fn query(&mut self, text: &str, response: &[u8]) -> Vec<u8> {
        self.run(&[&[command::QUERY], text.as_bytes()].concat(), &[response]).1
    }

    fn obstacle(&self, checks: Checks) -> Option<Reason> {
        self.relay.open_work().or(self.relay.state.verdict(checks).err())
    }
}

#[test]
fn a_result_set_is_passed_on_unchanged() {
    let response: &[&[u8]] = &[b"\x01", b"\x03def", b"\0", b"\xfb", b"\xfe\0\0\x02\0\0\0"];
    let mut session = Session::new();
    assert_eq!(
        session.run(b"\x03SELECT a", response),
        (packets(0, &[b"\x03SELECT a"]), packets(1, response))
    );
    assert_eq!(session.obstacle(Checks::default()), None);
}

#[test]
fn only_the_end_of_a_transaction_is_a_boundary() {
    let mut session = Session::new();
    session.query("BEGIN", &ok(0, 0, AUTOCOMMIT | IN_TRANSACTION));
    assert_eq!(session.obstacle(CLEAN), Some(Reason::Transaction));
    session.query("COMMIT", &ok(0, 0, AUTOCOMMIT));
    assert_eq!(session.obstacle(CLEAN), None);
    // An error has no status, and the statement may have opened a transaction.
    session.query("SET autocommit = 0", &ok(0, 0, 0));
    session.query("DELETE FROM t", ERROR);
    assert_eq!(session.obstacle(CLEAN), Some(Reason::Transaction));
    session.query("ROLLBACK", &ok(0, 0, 0));
    session.begin(b"\x03DELETE FROM t");
    assert_eq!(session.obstacle(CLEAN), Some(Reason::RunningStatement));
}

#[test]
fn a_change_that_the_text_does_not_explain_prevents_a_move() {
    let mut session = Session::new();
    assert_eq!(session.query("SET time_zone = '+01:00'", CHANGED), packets(1, &[&ok(0, 0, AUTOCOMMIT)]));
    session.take_snapshot();
    assert_eq!(session.obstacle(CLEAN), None);
    session.query("DELETE FROM t", CHANGED);
    session.take_snapshot();
    assert_eq!(session.obstacle(CLEAN), Some(Reason::UnknownState));
}

#[test]
fn an_expected_change_does_not_hide_one_by_a_stored_program() {
    let set: (&[u8], &[&[u8]]) = (b"\x03SET autocommit = 1", &[CHANGED]);
    let without_report: &[&[u8]] = &[b"\x01", b"\x03def", b"\xfe\0\0\x02\0", b"\xfe\0\0\x02\0"];
    for exchanges in [
        vec![(&b"\x03SET STATEMENT max_statement_time = 5 FOR CALL p()"[..], &[CHANGED][..])],
        vec![(b"\x03CALL p()", &[ERROR]), set],
        vec![(b"\x03SELECT f()", without_report), set],
    ] {
        let mut session = Session::new();
        session.relay.login.format.deprecates_eof = false;
        for (command, response) in exchanges {
            session.run(command, response);
        }
        session.take_snapshot();
        assert!(matches!(session.obstacle(CLEAN), Some(Reason::UnknownState | Reason::StoredPrograms)));
    }
}

#[test]
fn a_failover_moves_only_a_session_whose_whole_state_is_known() {
    for (text, response, reason) in [
        ("SET time_zone = '+01:00'", CHANGED, Reason::UnknownState),
        ("INSERT INTO t VALUES (NULL)", &ok(1, 5, AUTOCOMMIT), Reason::UnknownState),
        ("DO GET_LOCK('a', 0)", &ok(0, 0, AUTOCOMMIT), Reason::Locks),
        ("DO @a := 1", &ok(0, 0, AUTOCOMMIT), Reason::UserVariables),
        ("CALL p()", &ok(0, 0, AUTOCOMMIT), Reason::StoredPrograms),
    ] {
        let mut session = Session::new();
        session.query(text, response);
        assert_eq!(session.obstacle(Checks::default()), Some(reason), "{text}");
        session.take_snapshot();
        assert_eq!(session.obstacle(CLEAN), None, "{text}");
    }
}

#[test]
fn a_session_that_asks_for_a_lost_result_is_closed() {
    for (affected_rows, expected) in
        [(0, Step::Begun), (1, Step::Begun), (2, Step::Close(Reason::PreviousResult))]
    {
        let mut session = Session::new();
        session.query("DELETE FROM t", &ok(affected_rows, 0, AUTOCOMMIT));
        let requests = session.relay.state.restore_diagnostics();
        assert_eq!(requests.contains(&Request::query(AFFECT_ONE_ROW)), affected_rows == 1);
        assert_eq!(session.begin(b"\x03SELECT ROW_COUNT()"), expected);
    }
    for command in [&b"\x03SELECT @a"[..], b"\x03DO RELEASE_LOCK('a')"] {
        // Only a statement that uses a table can run a trigger.
        for (before, expected) in
            [("DO 1", Step::Begun), ("DELETE FROM t", Step::Close(Reason::PreviousResult))]
        {
            let mut session = Session::new();
            session.query(before, &ok(0, 0, AUTOCOMMIT));
            session.relay.state.on_leaving(Checks::default());
            assert_eq!(session.begin(command), expected);
        }
    }
}

#[test]
fn a_prepared_statement_keeps_its_id_and_its_parameter_types() {
    let prepared = |id: u8| [0, id, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0];
    let execute =
        |id: u8, types: &[u8]| [&[command::EXECUTE, id, 0, 0, 0, 0, 1, 0, 0, 0, 0], types, b"\x05"].concat();
    let (mut session, done) = (Session::new(), ok(0, 0, AUTOCOMMIT));
    let (_, response) = session.run(b"\x16DO ?", &[&prepared(40), b"\x03def"]);
    assert_eq!(response, packets(1, &[&prepared(1), b"\x03def"]));
    assert_eq!(session.run(&execute(1, &[1, 1, 0]), &[&done]).0, packets(0, &[&execute(40, &[1, 1, 0])]));
    assert!(session.relay.statements.on_restored(1, (9, 1)));
    assert_eq!(session.run(&execute(1, &[0]), &[&done]).0, packets(0, &[&execute(9, &[1, 1, 0])]));
    assert_eq!(session.run(&execute(1, &[0]), &[&done]).0, packets(0, &[&execute(9, &[0])]));
    // The server's own id means nothing to the proxy.
    assert_eq!(session.run(&execute(9, &[0]), &[ERROR]).0, packets(0, &[&execute(0, &[0])]));
}

#[test]
fn a_kill_is_translated_or_never_reaches_the_server() {
    let (mut session, done) = (Session::new(), ok(0, 0, AUTOCOMMIT));
    assert_eq!(session.run(b"\x03kill query 1000", &[&done]).0, packets(0, &[b"\x03KILL QUERY 7"]));
    assert_eq!(session.run(b"\x0c\xe8\x03\0\0", &[&done]).0, packets(0, &[b"\x03KILL 7"]));
    for command in [&b"\x03KILL 8"[..], b"\x03KILL 4 + 4", b"\x0c\x08\0\0\0"] {
        let (to_server, to_client) = session.run(command, &[]);
        assert!(to_server.is_empty() && to_client[HEADER..].starts_with(b"\xff\x46\x04"));
    }
    let long = [&b"\x03"[..], &vec![b' '; HEAD_MAX], b"KILL 8"].concat();
    assert_eq!(session.begin(&long), Step::Begun);
    assert_eq!(session.relay.advance(&mut session.client, &mut session.server), Err(Reason::Protocol));
    assert!(!session.server.outbox.ends_with(b"KILL 8"));
}
