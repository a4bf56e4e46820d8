//! The packet parser of `quorate proxy`, with corrupt logins, commands and responses.

use mysql_common::constants::{CapabilityFlags, StatusFlags};
use proptest::prelude::*;
use quorate_proxy::protocol::{
    effects::Analyzer,
    handshake::{Greeting, Login},
    put_packet,
    relay::{Admission, Buffers, Relay, Step},
    snapshot::{Dialect, Question, parse_row},
    state::Checks,
};

use crate::{
    corrupt::{Corruption, cases, corruptions, edge_case_text},
    mysql::packets::{self, column, end_of_rows, error, ok, row},
};

const MORE_RESULTS: u16 = 8;
const SQL: &[&str] = &[
    "SELECT",
    "SET",
    "KILL",
    "QUERY",
    "CREATE",
    "TEMPORARY",
    "STATEMENT",
    "FOR",
    "SESSION",
    "INTO",
    "GET_LOCK",
    "a",
    "7",
    " ",
    "\n",
    "@",
    "@@",
    "'",
    "\"",
    "`",
    "\\",
    "/*",
    "/*!",
    "/*M!",
    "*/",
    "--",
    "#",
    "(",
    ")",
    ",",
    ";",
    ".",
    ":=",
    "ä",
];

fn corrupted(mut bytes: Vec<u8>, corruptions: &[Corruption]) -> Vec<u8> {
    corruptions.iter().for_each(|corruption| corruption.apply(&mut bytes));
    bytes
}

/// Returns a greeting that offers every capability.
fn greeting() -> Vec<u8> {
    let mut payload = packets::greeting("8.4.0");
    for at in [20, 21, 25, 26] {
        payload[at] = 0xff;
    }
    payload
}

fn login(deprecates_eof: bool) -> Vec<u8> {
    let mut flags = CapabilityFlags::all();
    flags.set(CapabilityFlags::CLIENT_DEPRECATE_EOF, deprecates_eof);
    [&flags.bits().to_le_bytes()[..], &[0; 28], b"app\0\x02pwshop\0plugin\0\x04\x01a\x01b"].concat()
}

/// Returns the bytes of a client and of its server in a session that uses every kind of response.
fn conversation(deprecates_eof: bool) -> (Vec<u8>, Vec<u8>) {
    let eof =
        |more: u16| if deprecates_eof { end_of_rows(more) } else { vec![0xfe, 0, 0, 2 | more as u8, 0] };
    let definitions = || [column("a")].into_iter().chain((!deprecates_eof).then(|| eof(0)));
    let result = |more| [vec![1]].into_iter().chain(definitions()).chain([row(&[None]), eof(more)]);
    let prepared =
        [vec![0, 1, 0, 0, 0, 1, 0, 1, 0, 0, 0, 0]].into_iter().chain(definitions()).chain(definitions());
    let exchanges: [(&[&[u8]], Vec<_>); 11] = [
        (&[b"\x03SELECT a; DO 1"], result(MORE_RESULTS).chain([ok(0)]).collect()),
        (&[b"\x03SET a = 1"], vec![b"\0\0\0\x02\x40\0\0\0\x08\x02\x011\x01\x03\x02db".to_vec()]),
        (&[b"\x16SELECT ?"], prepared.collect()),
        (&[b"\x18\x01\0\0\0\0\0long"], vec![]),
        (&[b"\x17\x01\0\0\0\0\x01\0\0\0\0\x01\xfe\0"], result(0).collect()),
        (&[b"\x1c\x01\0\0\0\x01\0\0\0"], vec![error(1421, "HY000", b"no cursor")]),
        (&[b"\x17\x01\0\0\0\0\x01\0\0\0\0\0\x01a"], result(0).collect()),
        (&[b"\x03LOAD DATA LOCAL INFILE 'f' INTO TABLE t", b"1\n", b""], vec![b"\xfbf".to_vec(), ok(0)]),
        (&[b"\x0c\x07\0\0\0"], vec![ok(0)]),
        (&[b"\x19\x01\0\0\0"], vec![]),
        (&[b"\x1f"], vec![ok(0)]),
    ];
    let (mut client, mut server) = (Vec::new(), Vec::new());
    for (command, response) in exchanges {
        command.iter().zip(0..).for_each(|(payload, sequence)| put_packet(&mut client, sequence, &[payload]));
        response
            .iter()
            .zip(1..)
            .for_each(|(payload, sequence)| put_packet(&mut server, sequence, &[payload]));
    }
    (client, server)
}

/// Relays the bytes, which arrive in pieces, until the relay stops. Returns the number of commands, and what the
/// server and the client received.
fn relay(
    deprecates_eof: bool,
    from_client: &[u8],
    from_server: &[u8],
    piece: usize,
) -> (u64, Vec<u8>, Vec<u8>) {
    let login = Login::parse(&login(deprecates_eof), &Greeting::parse(&greeting()).unwrap(), false).unwrap();
    let mut relay = Relay::new(login, StatusFlags::SERVER_STATUS_AUTOCOMMIT);
    let (mut client, mut server) = (Buffers::default(), Buffers::default());
    let (mut from_client, mut from_server) = (from_client.chunks(piece), from_server.chunks(piece));
    let translate_kill = |id: Option<u64>| id.ok_or_else(String::new);
    let admission =
        Admission { follow_ups_only: false, allows_snapshot: false, translate_kill: &translate_kill };
    while relay.advance(&mut client, &mut server).is_ok() {
        let _ = (
            relay.state.check_own_state(Checks::default()),
            relay.statements.restore_within(&Default::default()),
        );
        let (pieces, inbox) = match relay.is_busy() {
            true if relay.is_uploading() => (&mut from_client, &mut client.inbox),
            true => (&mut from_server, &mut server.inbox),
            false => match relay.begin(&mut client, &mut server, &admission) {
                Step::Begun => continue,
                Step::Incomplete => (&mut from_client, &mut client.inbox),
                _ => break,
            },
        };
        let Some(piece) = pieces.next() else { break };
        inbox.extend_from_slice(piece);
    }
    (relay.commands, server.outbox, client.outbox)
}

#[test]
fn an_intact_conversation_is_followed_to_its_end_in_pieces_of_any_size() {
    for deprecates_eof in [false, true] {
        let (client, server) = conversation(deprecates_eof);
        let bytewise = relay(deprecates_eof, &client, &server, 1);
        assert_eq!(bytewise.0, 11);
        for piece in 2..40 {
            assert_eq!(relay(deprecates_eof, &client, &server, piece), bytewise, "pieces of {piece} bytes");
        }
    }
}

proptest! {
    #![proptest_config(cases(2_000))]

    #[test]
    fn corrupt_traffic_is_relayed_or_refused_without_growing(
        deprecates_eof: bool,
        is_client_corrupt: bool,
        corruptions in corruptions(),
        piece in 1..100_usize,
    ) {
        let (mut client, mut server) = conversation(deprecates_eof);
        let victim = if is_client_corrupt { &mut client } else { &mut server };
        *victim = corrupted(std::mem::take(victim), &corruptions);
        let (_, to_server, to_client) = relay(deprecates_eof, &client, &server, piece);
        prop_assert!(to_server.len() + to_client.len() <= 2 * (client.len() + server.len()));
    }

    #[test]
    fn a_corrupt_login_is_parsed_or_refused(is_client_corrupt: bool, corruptions in corruptions()) {
        let (of_client, of_server) = corruptions.split_at(if is_client_corrupt { corruptions.len() } else { 0 });
        let Ok(greeting) = Greeting::parse(&corrupted(greeting(), of_server)) else { return Ok(()) };
        prop_assert_eq!(Greeting::parse(&greeting.for_client(9, true)).map(|edited| edited.connection_id), Ok(9));
        let response = corrupted(login(true), of_client);
        let Ok(login) = Login::parse(&response, &greeting, false) else { return Ok(()) };
        prop_assert_eq!(login.first(&response).len(), response.len());
        let repeated = Login::parse(&login.repeated(b"plugin", b"proof"), &greeting, false);
        prop_assert_eq!(repeated.map(|repeated| repeated.user), Ok(login.user.clone()));
        login.change_user(&corrupted(b"\x11app\0\x02pwshop\0\x21\0plugin\0\0".to_vec(), &corruptions), true);
    }

    #[test]
    fn sql_has_the_same_effects_wherever_it_is_split(
        words in prop::collection::vec(prop::sample::select(SQL), 0..30),
        backslash_escapes: bool,
        split: usize,
    ) {
        let text = words.concat().into_bytes();
        let (start, end) = text.split_at(split % (text.len() + 1));
        let [whole, halves] = [[&text[..], &[]], [start, end]].map(|pieces| {
            let mut analyzer = Analyzer::new(backslash_escapes);
            pieces.iter().for_each(|piece| analyzer.feed(piece));
            analyzer.finish()
        });
        prop_assert_eq!(whole, halves);
    }

    #[test]
    fn a_setting_from_the_server_never_becomes_sql(value in edge_case_text(), corruptions in corruptions()) {
        let values = ["0", "0", "app", "NONE", "shop"].into_iter().chain([value.as_str(); 7]);
        let intact = row(&values.map(|value| Some(value.into())).collect::<Vec<_>>());
        let question = Question::new(Dialect::of_version("8.4.0"), &[]);
        for payload in [corrupted(intact.clone(), &corruptions), intact] {
            let Some((snapshot, _)) = parse_row(&payload).and_then(|row| question.parse_answer(&row)) else { continue };
            let mut analyzer = Analyzer::new(true);
            analyzer.feed(&snapshot.restore_settings(true).pop().unwrap().body);
            let effects = analyzer.finish();
            prop_assert!(effects.statements == 1 && !effects.doubts.is_unterminated && !effects.uses.stored_programs);
        }
    }
}
