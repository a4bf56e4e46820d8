//! Tests that play both sides of a session, and check what is passed on and whether the session may move.

use super::*;
use crate::protocol::{catalog::Catalog, handshake::Greeting};

const IN_TRANSACTION: u16 = 1;
const AUTOCOMMIT: u16 = 2;
const ERROR: &[u8] = b"\xff\x26\x04#23000duplicate";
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
    /// Returns a session with `CLIENT_DEPRECATE_EOF`.
    fn new() -> Self {
        let greeting = b"\x0a8.4.0\0\x07\0\0\x0001234567\0\xff\xff\x21\x02\0\xff\xff\x15\0\0\0\0\0\0\0\0\0\089abcdefghij\0x\0";
        let response = [&0x0100_8200_u32.to_le_bytes()[..], &[0; 28], b"app\0\0"].concat();
        let login = Login::parse(&response, &Greeting::parse(greeting).unwrap(), false).unwrap();
        let relay = Relay::new(login, StatusFlags::SERVER_STATUS_AUTOCOMMIT);
        Self { relay, client: Buffers::default(), server: Buffers::default() }
    }

    /// Moves the session as a failover does, in a database without stored code.
    fn fail_over(&mut self) -> Result<Vec<String>, Reason> {
        let (plan, dialect) = (self.relay.plan(Checks::default())?, self.relay.login.dialect);
        let lost = self.relay.state.check_stored_code(Checks::default(), &Catalog::default(), dialect)?;
        self.relay.state.restore_diagnostics();
        self.relay.state.on_moved(&plan.requests, dialect, lost, Arc::default());
        self.relay.statements.on_moved();
        Ok(plan.requests.into_iter().map(|request| String::from_utf8(request.body).unwrap()).collect())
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
        self.relay.open_work().or(self.relay.state.check_own_state(checks).err())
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
fn mariadb_does_not_confirm_a_commit_that_a_kill_may_have_released() {
    for (is_mariadb, text, response, is_passed_on) in [
        (true, "INSERT INTO t VALUES (1)", ok(1, 0, AUTOCOMMIT), false),
        (true, "COMMIT", ok(0, 0, AUTOCOMMIT), false),
        (true, "INSERT INTO t VALUES (1)", ERROR.to_vec(), true),
        (true, "INSERT INTO t VALUES (1)", ok(1, 0, IN_TRANSACTION), true),
        (true, "DO SLEEP(9)", ok(0, 0, AUTOCOMMIT), true),
        (false, "COMMIT", ok(0, 0, AUTOCOMMIT), true),
    ] {
        let mut session = Session::new();
        session.relay.login.dialect.is_mariadb = is_mariadb;
        session.begin(&[&[command::QUERY], text.as_bytes()].concat());
        session.relay.on_interruption();
        session.server.inbox.extend_from_slice(&packets(1, &[&response]));
        let result = session.relay.advance(&mut session.client, &mut session.server);
        assert_eq!(
            (result.is_ok(), !session.client.outbox.is_empty()),
            (is_passed_on, is_passed_on),
            "{text}"
        );
    }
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
fn the_flags_of_a_procedure_do_not_end_its_response() {
    let done = ok(0, 0, AUTOCOMMIT);
    // A cursor inside the procedure, and MySQL's output parameters.
    for (after_columns, after_rows) in
        [(b"\xfe\0\0\x4a\0", b"\xfe\0\0\x4a\0"), (b"\xfe\0\0\x0a\x10", b"\xfe\0\0\x02\0")]
    {
        let response: &[&[u8]] = &[b"\x01", b"\x03def", after_columns, b"\x016", after_rows, &done];
        let mut session = Session::new();
        session.relay.login.format.deprecates_eof = false;
        assert_eq!(session.run(b"\x03CALL p()", response).1, packets(1, response));
    }
}

#[test]
fn a_failover_moves_only_a_session_whose_whole_state_is_known() {
    for (text, reason) in [
        ("SET time_zone = LEFT(NOW(), 0)", Reason::UnknownState),
        ("SUBSCRIBE TO future_feature", Reason::UnknownState),
        ("DO GET_LOCK('a', 0)", Reason::Locks),
        ("DO @a := 1", Reason::UserVariables),
        ("CALL p()", Reason::StoredPrograms),
    ] {
        let mut session = Session::new();
        session.query(text, &ok(0, 0, AUTOCOMMIT));
        assert_eq!(session.fail_over(), Err(reason), "{text}");
    }
}

#[test]
fn settings_that_a_pool_repeats_are_kept_once_and_in_order() {
    let (mut session, done) = (Session::new(), ok(0, 0, AUTOCOMMIT));
    session.query("USE first", &done);
    session.run(b"\x16DO 1", &[&[0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]]);
    for tenant in 0..500 {
        for text in [&format!("USE t{tenant}"), "SET a = 1", "SET a = 0"] {
            session.query(text, &done);
        }
    }
    assert_eq!(session.fail_over().unwrap(), ["USE first", "DO 1", "USE t499", "SET a = 1", "SET a = 0"]);
    (0..500).for_each(|value| drop(session.query(&format!("SET a = {value}"), &done)));
    assert_eq!(session.fail_over(), Err(Reason::UnknownState));
}

#[test]
fn a_session_that_asks_for_a_lost_result_is_closed() {
    for (affected_rows, expected) in
        [(0, Step::Begun), (1, Step::Begun), (2, Step::Close(Reason::PreviousResult))]
    {
        let mut session = Session::new();
        session.query("DELETE FROM t", &ok(affected_rows, 0, AUTOCOMMIT));
        session.fail_over().unwrap();
        assert_eq!(session.begin(b"\x03SELECT ROW_COUNT()"), expected);
    }
    for command in [&b"\x03SELECT @a"[..], b"\x03DO RELEASE_LOCK('a')"] {
        // Only a statement that uses a table can run a trigger.
        for (before, expected) in
            [("DO 1", Step::Begun), ("DELETE FROM t", Step::Close(Reason::PreviousResult))]
        {
            let mut session = Session::new();
            session.query(before, &ok(0, 0, AUTOCOMMIT));
            session.fail_over().unwrap();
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
    let (_, response) = session.run(b"\x16DO ?", &[&prepared(1), b"\x03def"]);
    assert_eq!(response, packets(1, &[&prepared(1), b"\x03def"]));
    assert_eq!(session.run(&execute(1, &[1, 1, 0]), &[&done]).0, packets(0, &[&execute(1, &[1, 1, 0])]));
    session.fail_over().unwrap();
    assert!(session.relay.statements.on_restored(1, (9, 1)));
    // The server refuses `COM_TIME`, and the ids are still translated afterwards.
    session.run(b"\x0f", &[ERROR]);
    assert_eq!(session.run(&execute(1, &[0]), &[&done]).0, packets(0, &[&execute(9, &[1, 1, 0])]));
    assert_eq!(session.run(&execute(1, &[0]), &[&done]).0, packets(0, &[&execute(9, &[0])]));
    // The server's own id means nothing to the proxy.
    assert_eq!(session.run(&execute(9, &[0]), &[ERROR]).0, packets(0, &[&execute(0, &[0])]));
}

#[test]
fn a_kill_is_translated_or_never_reaches_the_server() {
    let (mut session, done) = (Session::new(), ok(0, 0, AUTOCOMMIT));
    assert_eq!(session.run(b"\x03kill query 1000", &[&done]).0, packets(0, &[b"\x03KILL QUERY 7"]));
    assert_eq!(session.run(b"\x0c\xe8\x03\0\0", &[&done]).0, packets(0, &[b"\x0c\x07\0\0\0"]));
    for command in [&b"\x03KILL 8"[..], b"\x03KILL 4 + 4", b"\x0c\x08\0\0\0"] {
        let (to_server, to_client) = session.run(command, &[]);
        assert!(to_server.is_empty() && to_client[HEADER..].starts_with(b"\xff\x46\x04"));
    }
    let long = [&b"\x03"[..], &vec![b' '; HEAD_MAX], b"KILL 8"].concat();
    assert_eq!(session.begin(&long), Step::Begun);
    assert_eq!(session.relay.advance(&mut session.client, &mut session.server), Err(Reason::Protocol));
    assert!(!session.server.outbox.ends_with(b"KILL 8"));
}

#[test]
fn only_a_response_that_may_report_a_commit_needs_verification() {
    const OPEN: u16 = AUTOCOMMIT | IN_TRANSACTION;
    let write =
        [("BEGIN", OPEN, false), ("UPDATE t SET a = 1", OPEN, false), ("SELECT a FROM t", OPEN, false)];
    let mut cases = vec![
        vec![("SELECT a FROM t", AUTOCOMMIT, false), ("INSERT INTO t VALUES (1)", AUTOCOMMIT, true)],
        vec![("BEGIN", OPEN, false), ("SELECT a FROM t", OPEN, false), ("COMMIT", AUTOCOMMIT, false)],
        vec![("DELETE FROM t", AUTOCOMMIT, true), ("SET autocommit = 1", AUTOCOMMIT, false)],
    ];
    for text in [
        "SELECT f()",
        "SELECT NEXT VALUE FOR s",
        "CALL p()",
        "XA PREPARE 'x'",
        "SET PASSWORD = 'x'",
        "SET STATEMENT max_statement_time = 1 FOR INSERT INTO t VALUES (1)",
        "BEGIN NOT ATOMIC INSERT INTO t VALUES (1); END",
    ] {
        cases.push(vec![(text, AUTOCOMMIT, true)]);
    }
    for (text, status) in [
        ("COMMIT", AUTOCOMMIT),
        ("COMMIT AND CHAIN", OPEN),
        ("BEGIN", OPEN),
        ("SET autocommit = 1", AUTOCOMMIT),
        ("LOCK TABLES t READ", OPEN),
        ("UNLOCK TABLES", AUTOCOMMIT),
        ("COMMIT; SELECT 1", AUTOCOMMIT),
    ] {
        cases.push([&write[..], &[(text, status, true)]].concat());
    }
    for case in cases {
        let mut session = Session::new();
        for (text, status, expected) in case {
            session.query(text, &ok(0, 0, status));
            assert_eq!(std::mem::take(&mut session.relay.may_confirm_commit), expected, "{text}");
        }
    }
}
