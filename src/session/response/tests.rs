//! Tests the parser with valid, damaged and random responses.

use proptest::prelude::*;

use super::*;

type Rows = Vec<Vec<Option<String>>>;

fn capabilities(deprecate_eof: bool) -> CapabilityFlags {
    let mut capabilities = CapabilityFlags::CLIENT_PROTOCOL_41;
    capabilities.set(CapabilityFlags::CLIENT_DEPRECATE_EOF, deprecate_eof);
    capabilities
}

fn string(text: &str) -> Vec<u8> {
    match u8::try_from(text.len()) {
        Ok(length @ 0..=250) => [&[length], text.as_bytes()].concat(),
        _ => [&[0xfc], &(text.len() as u16).to_le_bytes()[..], text.as_bytes()].concat(),
    }
}

fn packets(payloads: &[Vec<u8>]) -> Vec<u8> {
    let packet = |(index, payload): (usize, &Vec<u8>)| {
        [&(payload.len() as u32).to_le_bytes()[..3], &[(index + 1) as u8], payload].concat()
    };
    payloads.iter().enumerate().flat_map(packet).collect()
}

/// Returns the payloads with which a server sends `tables`.
fn payloads(tables: &[(Vec<String>, Rows)], deprecate_eof: bool) -> Vec<Vec<u8>> {
    let mut all = Vec::new();
    for (index, (columns, rows)) in tables.iter().enumerate() {
        let status = if index + 1 < tables.len() { 10 } else { 2 };
        all.push(vec![columns.len() as u8]);
        all.extend(columns.iter().map(|name| ["def", "", "t", "t", name, ""].map(string).concat()));
        all.extend((!deprecate_eof).then(|| vec![END, 0, 0, 2, 0]));
        let value = |value: &Option<String>| value.as_deref().map_or(vec![NULL], string);
        all.extend(rows.iter().map(|row| row.iter().flat_map(value).collect::<Vec<u8>>()));
        all.push(if deprecate_eof { vec![END, 0, 0, status, 0, 0, 0] } else { vec![END, 0, 0, status, 0] });
    }
    all
}

/// Parses `bytes` in pieces of `step`. Returns `None` if the response is incomplete.
fn parse(bytes: &[u8], step: usize, deprecate_eof: bool) -> Result<Option<BatchResult>, SessionError> {
    let (mut parser, mut is_complete) = (ResponseParser::new(capabilities(deprecate_eof)), false);
    for piece in bytes.chunks(step) {
        is_complete = parser.feed(piece)?;
    }
    is_complete.then(|| BatchResult::new(parser.sets, parser.error)).transpose()
}

fn tables() -> impl Strategy<Value = Vec<(Vec<String>, Rows)>> {
    let value = || prop::option::of(prop::sample::select(vec![0, 1, 125, 126]).prop_map(|n| "ä".repeat(n)));
    let name = || prop::sample::select(vec!["", "id", "Master_Host", "Source_Host"]).prop_map(str::to_owned);
    let table = (1..5_usize).prop_flat_map(move |width| {
        let rows = prop::collection::vec(prop::collection::vec(value(), width), 0..4);
        (prop::collection::vec(name(), width), rows)
    });
    prop::collection::vec(table, 1..4)
}

proptest! {
    #[test]
    fn a_response_is_parsed_however_it_is_split(tables in tables(), step in 1..300_usize, new in any::<bool>()) {
        let bytes = packets(&payloads(&tables, new));
        let expected: Vec<_> = tables.into_iter().map(|(columns, rows)| ResultSet::new(columns, rows)).collect();
        prop_assert_eq!(parse(&bytes, step, new).unwrap().unwrap().sets, expected);
        prop_assert!(parse(&bytes[..bytes.len() - 1], step, new).unwrap().is_none());
    }

    #[test]
    fn a_damaged_response_never_gives_a_row_of_the_wrong_width(
        tables in tables(),
        damage in prop::collection::vec((any::<usize>(), any::<usize>(), prop_oneof![any::<u8>(), 0xfa..=0xff_u8]), 1..4),
        step in 1..300_usize,
        new in any::<bool>(),
    ) {
        let mut payloads = payloads(&tables, new);
        for (packet, at, byte) in damage {
            let packet = packet % payloads.len();
            let at = at % payloads[packet].len();
            payloads[packet][at] = byte;
        }
        if let Ok(Some(result)) = parse(&packets(&payloads), step, new) {
            for set in result.sets {
                prop_assert!(set.rows().all(|row| row.values().len() == set.width()));
            }
        }
    }

    #[test]
    fn random_packets_give_the_same_result_in_any_pieces(
        payloads in prop::collection::vec(prop::collection::vec(prop_oneof![0..3_u8, 0xfa..=0xff_u8], 0..12), 1..6),
        new in any::<bool>(),
    ) {
        let bytes = packets(&payloads);
        prop_assert_eq!(format!("{:?}", parse(&bytes, 1, new)), format!("{:?}", parse(&bytes, 4_096, new)));
    }
}

#[test]
fn violations_and_limits_give_specific_errors() {
    let one_column = || payloads(&[(vec!["id".to_owned()], Vec::new())], true)[..2].to_vec();
    let ok = |status| vec![OK, 0, 0, status, 0, 0, 0];
    for (bytes, expected) in [
        (packets(&[[&[0xfe], &(1_u64 << 40).to_le_bytes()[..]].concat()]), "1099511627776 columns"),
        (packets(&[Vec::new()]), "an empty packet"),
        (packets(&[b"\xfb/etc/passwd".to_vec()]), "a local file"),
        (packets(&[ok(2), ok(2)]), "after the end"),
        (packets(&[ok(2), ok(2)])[11..].to_vec(), "out of order"),
        (packets(&[one_column(), vec![b"\x01a\x01b".to_vec()]].concat()), "a malformed row"),
        (packets(&[one_column(), vec![vec![NULL]; ROWS_MAX + 1]].concat()), "more than 200000 rows"),
        (packets(&vec![ok(10); ROWS_MAX + 1]), "more than 200000 rows"),
        (packets(&[one_column(), vec![string(&"x".repeat(60_000)); 600]].concat()), "longer than 32 MiB"),
        (vec![0xff, 0xff, 0xff, 1], "longer than 16 MiB"),
    ] {
        let error = parse(&bytes, 65_536, true).unwrap_err();
        assert!(matches!(&error, SessionError::Protocol(why) if why.contains(expected)), "{error}");
    }
}

#[test]
fn an_error_keeps_the_earlier_results_unless_it_ends_the_session() {
    let error = |code: u16| [&[ERROR], &code.to_le_bytes()[..], b"#HY000no"].concat();
    let more = vec![OK, 0, 0, 10, 0, 0, 0];
    let denied = parse(&packets(&[more.clone(), error(1227)]), 7, true).unwrap().unwrap();
    assert_eq!((denied.sets.len(), denied.error.and_then(|error| error.code())), (1, Some(1227)));
    let mut unsolicited = packets(&[error(1053)]);
    unsolicited[3] = 0;
    assert!(matches!(parse(&unsolicited, 7, true), Err(SessionError::ShuttingDown { .. })));
    assert!(matches!(parse(&packets(&[more, error(1927)]), 7, true), Err(SessionError::Closed(_))));
}
