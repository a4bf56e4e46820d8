//! Shared fuzzing helpers: the number of cases, the seed, and generators of corrupt bytes and edge-case
//! values.
//!
//! By default every run uses the same few cases. `QUORATE_FUZZ=100` runs a hundred times as many, and
//! `QUORATE_FUZZ_SEED=7` selects different ones. A failure prints the smallest input that reproduces it.

use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};

fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok().map(|text| text.parse().expect("a whole number"))
}

/// Returns a proptest configuration with `cases` cases, multiplied by `QUORATE_FUZZ`.
pub fn cases(cases: u32) -> Config {
    let factor = number("QUORATE_FUZZ").map_or(1, |factor| u32::try_from(factor).expect("a factor"));
    let seed = RngSeed::Fixed(number("QUORATE_FUZZ_SEED").unwrap_or(2));
    let max_shrink_iters = 2_000;
    Config {
        cases: cases.saturating_mul(factor),
        rng_seed: seed,
        failure_persistence: None,
        max_shrink_iters,
        ..Config::default()
    }
}

/// One way to corrupt bytes. The first field is an offset, taken modulo the length.
#[derive(Debug, Clone)]
pub enum Corruption {
    /// Flips one bit.
    Flip(usize, u8),
    /// Overwrites one byte.
    Set(usize, u8),
    /// Overwrites eight bytes with the same value, which turns a number into an extreme one.
    Fill(usize, u8),
    /// Truncates at the offset.
    Cut(usize),
    /// Removes a range of the given length.
    Drop(usize, usize),
    /// Duplicates a range of the given length.
    Double(usize, usize),
    /// Inserts bytes.
    Insert(usize, Vec<u8>),
}

/// Generates a corruption, favouring bytes that have a meaning in MessagePack, Protobuf or the MySQL
/// protocol.
pub fn corruption() -> impl Strategy<Value = Corruption> {
    let significant = prop::sample::select(vec![
        0x00, 0x01, 0x7f, 0x80, 0x8f, 0x90, 0x9f, 0xa0, 0xc0, 0xc1, 0xc4, 0xc6, 0xcb, 0xcf, 0xd3, 0xd9, 0xdb,
        0xdc, 0xdd, 0xde, 0xdf, 0xfb, 0xfc, 0xfd, 0xfe, 0xff,
    ]);
    let byte = prop_oneof![any::<u8>(), significant];
    prop_oneof![
        4 => (any::<usize>(), 0..8_u8).prop_map(|(at, bit)| Corruption::Flip(at, bit)),
        4 => (any::<usize>(), byte.clone()).prop_map(|(at, byte)| Corruption::Set(at, byte)),
        2 => (any::<usize>(), byte.clone()).prop_map(|(at, byte)| Corruption::Fill(at, byte)),
        1 => any::<usize>().prop_map(Corruption::Cut),
        1 => (any::<usize>(), 1..40_usize).prop_map(|(at, length)| Corruption::Drop(at, length)),
        1 => (any::<usize>(), 1..200_usize).prop_map(|(at, length)| Corruption::Double(at, length)),
        1 => (any::<usize>(), prop::collection::vec(byte, 1..12)).prop_map(|(at, bytes)| Corruption::Insert(at, bytes)),
    ]
}

impl Corruption {
    /// Corrupts `bytes` in place.
    pub fn apply(&self, bytes: &mut Vec<u8>) {
        let length = bytes.len();
        let at = |at: usize| if length == 0 { 0 } else { at % length };
        match self {
            Corruption::Insert(offset, more) => {
                drop(bytes.splice(at(*offset)..at(*offset), more.iter().copied()))
            }
            _ if length == 0 => {}
            Corruption::Flip(offset, bit) => bytes[at(*offset)] ^= 1 << bit,
            Corruption::Set(offset, byte) => bytes[at(*offset)] = *byte,
            Corruption::Fill(offset, byte) => {
                let from = at(*offset);
                let upto = length.min(from + 8);
                bytes[from..upto].fill(*byte);
            }
            Corruption::Cut(offset) => bytes.truncate(at(*offset)),
            Corruption::Drop(offset, count) => {
                drop(bytes.drain(at(*offset)..length.min(at(*offset) + count)))
            }
            Corruption::Double(offset, count) => {
                let piece = bytes[at(*offset)..length.min(at(*offset) + count)].to_vec();
                bytes.splice(at(*offset)..at(*offset), piece);
            }
        }
    }
}

/// Generates one to five corruptions.
pub fn corruptions() -> impl Strategy<Value = Vec<Corruption>> {
    prop::collection::vec(corruption(), 1..6)
}

/// Generates edge-case strings: empty, very long, or with terminal escapes or characters that are special to
/// a parser.
pub fn edge_case_text() -> impl Strategy<Value = String> {
    prop_oneof![
        4 => prop::sample::select(vec![
            "", " ", "0", "-1", "1", "NULL", "ON", "9e999", "NaN", "18446744073709551615", "18446744073709551616",
            "-9223372036854775808", "9223372036854775807", "4294967296", "\u{0}", "\n", "\x1b[2J\x1b]0;x\x07", "\u{202e}",
            "\u{9b}31m", "'; DROP TABLE t; --", "\\", "%s%n", "../../etc/passwd", "[::1]:3306", "[::1", "a b", "a@b/c",
            "::ffff:1.2.3.4", "😀😀😀", "ÄÖÜ", "00000000-0000-0000-0000-000000000000", "0-1-18446744073709551615",
            "00000000-0000-0000-0000-000000000001:1-9223372036854775806", "true", "{}", "[[[[[[[[", "1:1:1:1",
        ]).prop_map(str::to_owned),
        2 => "\\PC{0,40}",
        1 => prop::collection::vec(any::<char>(), 0..40).prop_map(String::from_iter),
        1 => (any::<char>(), 1_000..20_000_usize).prop_map(|(c, count)| c.to_string().repeat(count)),
    ]
}

/// Generates numbers, favouring those at which arithmetic overflows.
pub fn edge_case_number() -> impl Strategy<Value = u64> {
    prop_oneof![
        prop::sample::select(vec![
            0,
            1,
            2,
            u64::MAX,
            u64::MAX - 1,
            1 << 63,
            (1 << 63) - 1,
            1 << 32,
            (1 << 32) - 1,
            1 << 53
        ]),
        any::<u64>(),
        0..1_000_u64,
    ]
}
