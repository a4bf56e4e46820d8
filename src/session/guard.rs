//! Validates the data that a server sends, before it reaches the driver. The driver trusts its input, and
//! some inputs would abort the process or block a thread for minutes (mysql_async 0.37, mysql_common 0.37).
//! The guard limits the size of each response, and checks the start of each packet.

use super::SessionError;

/// The largest response: two GTID sets of the maximum packet size.
const RESPONSE_BYTES_MAX: u64 = 32 << 20;
/// The maximum total of rows and result sets in one response. A process list has at most 100,000 rows
/// (`max_connections`).
pub(super) const ROWS_MAX: usize = 200_000;
/// The maximum number of columns in a result set (MySQL 8.4 manual, 10.4.7). The driver allocates memory for
/// the announced number, and a failed allocation aborts the process.
const COLUMNS_MAX: u64 = 4_096;
/// The largest work factor for `parsec` authentication, in which the client hashes its password `1024 <<
/// factor` times. 2^18 rounds take about 0.2 s; the driver would accept 2^30.
const PARSEC_FACTOR_MAX: u8 = 8;
/// The maximum number of consecutive server packets during login. `caching_sha2_password` sends a success
/// marker before its OK.
const LOGIN_PACKETS_MAX: u8 = 2;
/// The payload length of a packet that continues in the next one.
pub(super) const FULL: usize = 0xff_ffff;
/// How much of each packet is inspected: the header, and enough payload for a column count or the start of
/// parsec's salt packet.
const PREFIX_MAX: usize = 4 + 9;

/// Tracks the data that the server sends on one connection, after its greeting.
#[derive(Debug, Default)]
pub(super) struct Guard {
    /// The bytes received since the driver last sent anything.
    response_bytes: u64,
    /// The first bytes of the current packet.
    prefix: Vec<u8>,
    /// The bytes of the current packet that have not arrived yet.
    left: usize,
    /// Whether the last packet header announced a continuation packet.
    continued: bool,
    /// During login, how many more packets the server may send before the driver replies.
    login_packets_left: u8,
}

impl Guard {
    pub(super) fn new() -> Self {
        Self { login_packets_left: LOGIN_PACKETS_MAX, ..Self::default() }
    }

    /// Records that the driver has sent data, so the next bytes begin a new response.
    pub(super) fn on_request(&mut self) {
        (self.response_bytes, self.login_packets_left) = (0, LOGIN_PACKETS_MAX);
    }

    /// Checks bytes from the server, and returns the reason if they must not reach the driver. `logged_in` is
    /// set once they are responses to statements.
    pub(super) fn inspect(&mut self, bytes: &[u8], logged_in: bool) -> Result<(), String> {
        self.response_bytes = self.response_bytes.saturating_add(bytes.len() as u64);
        check_response_size(self.response_bytes)?;
        self.packets(bytes, logged_in)
    }

    fn packets(&mut self, mut bytes: &[u8], logged_in: bool) -> Result<(), String> {
        while !bytes.is_empty() {
            if self.left == 0 && self.prefix.len() < 4 {
                self.fill_prefix(&mut bytes, 4);
                let [a, b, c, _] = self.prefix[..] else { return Ok(()) };
                self.left = usize::from(a) | usize::from(b) << 8 | usize::from(c) << 16;
                if self.left == 0 && !self.continued {
                    return Err("an empty packet".to_owned());
                }
                self.continued = self.left == FULL;
            }
            let before = self.prefix.len();
            self.fill_prefix(&mut bytes, (before + self.left).min(PREFIX_MAX));
            self.left -= self.prefix.len() - before;
            if before < PREFIX_MAX && (self.prefix.len() == PREFIX_MAX || self.left == 0) {
                if !logged_in {
                    self.count_login_packet()?;
                }
                check(&self.prefix, logged_in)?;
            }
            if self.prefix.len() == PREFIX_MAX {
                let skipped = self.left.min(bytes.len());
                bytes = &bytes[skipped..];
                self.left -= skipped;
            }
            if self.left == 0 {
                self.prefix.clear();
            }
        }
        Ok(())
    }

    /// Enforces that the server and the driver alternate during login. An early packet would stay in the
    /// buffer and be read as the response to the first statement, without having been checked as one.
    fn count_login_packet(&mut self) -> Result<(), String> {
        self.login_packets_left = match (self.login_packets_left, self.prefix.get(4..)) {
            // An error may come at any time, and ends the connection.
            (turns, Some([0xff, ..])) => turns,
            (0, _) => return Err("an unexpected extra packet during the login".to_owned()),
            // The fast authentication of `caching_sha2_password` succeeded, and an OK packet follows.
            (turns, Some([0x01, 0x03])) => turns - 1,
            _ => 0,
        };
        Ok(())
    }

    fn fill_prefix(&mut self, bytes: &mut &[u8], upto: usize) {
        let (taken, rest) = bytes.split_at(bytes.len().min(upto.saturating_sub(self.prefix.len())));
        self.prefix.extend_from_slice(taken);
        *bytes = rest;
    }
}

pub(super) fn check_response_size(bytes: u64) -> Result<(), String> {
    match bytes > RESPONSE_BYTES_MAX {
        true => Err(format!("a response longer than {} MiB", RESPONSE_BYTES_MAX >> 20)),
        false => Ok(()),
    }
}

pub(super) fn check_column_count(columns: u64) -> Result<(), String> {
    match columns > COLUMNS_MAX {
        true => Err(format!("a result set of {columns} columns")),
        false => Ok(()),
    }
}

pub(super) fn too_many_rows() -> SessionError {
    SessionError::from_violation(format!("more than {ROWS_MAX} rows"))
}

/// Checks the start of a packet, including its header.
fn check(prefix: &[u8], logged_in: bool) -> Result<(), String> {
    let (header, payload) = prefix.split_at(prefix.len().min(4));
    match (logged_in, payload) {
        // An eight-byte column count. The packet that ends a result set starts with the same byte but is
        // shorter.
        (true, [0xfe, number @ ..]) if number.len() == 8 => {
            check_column_count(number.iter().rev().fold(0, |sum, byte| sum << 8 | u64::from(*byte)))
        }
        (false, [0x01, b'P', factor, ..]) if header[..3] == [21, 0, 0] => parsec(*factor),
        (false, [b'P', factor, ..]) if header[..3] == [20, 0, 0] => parsec(*factor),
        _ => Ok(()),
    }
}

fn parsec(factor: u8) -> Result<(), String> {
    match factor > PARSEC_FACTOR_MAX {
        true => Err(format!(
            "a `parsec` login challenge with 1024 << {factor} rounds; the limit is 1024 << \
             {PARSEC_FACTOR_MAX}"
        )),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn packet(payload: &[u8]) -> Vec<u8> {
        let mut bytes = (payload.len() as u32).to_le_bytes()[..3].to_vec();
        bytes.push(1);
        bytes.extend_from_slice(payload);
        bytes
    }

    /// Passes the bytes through a guard, and asserts that the result does not depend on how they are split.
    fn guard_result(bytes: &[u8], logged_in: bool) -> Result<(), String> {
        let whole = |step: usize| {
            let mut guard = Guard::new();
            bytes.chunks(step).try_for_each(|chunk| guard.inspect(chunk, logged_in))
        };
        let first = whole(1);
        for step in 2..=bytes.len().min(40) {
            assert_eq!(whole(step), first, "in pieces of {step}");
        }
        first
    }

    fn columns(count: u64) -> Vec<u8> {
        let mut payload = vec![0xfe];
        payload.extend_from_slice(&count.to_le_bytes());
        packet(&payload)
    }

    #[test]
    fn input_that_would_crash_the_driver_is_rejected() {
        let row = packet(b"\x03abc");
        for count in [4_097, 1 << 32, 1 << 58, u64::MAX] {
            let bytes = [row.clone(), columns(count)].concat();
            assert_eq!(guard_result(&bytes, true), Err(format!("a result set of {count} columns")));
            assert_eq!(
                guard_result(&columns(count), false),
                Ok(()),
                "a login may be switched to another method"
            );
        }
        assert!(guard_result(&[&row[..], &[0, 0, 0, 2]].concat(), true).unwrap_err().contains("empty"));
        let mut salt = vec![b'P', 9];
        salt.extend_from_slice(&[7; 18]);
        assert!(guard_result(&packet(&salt), false).unwrap_err().contains("parsec"));
        assert!(guard_result(&packet(&[&[1], &salt[..]].concat()), false).unwrap_err().contains("parsec"));
        salt[1] = 3;
        assert_eq!(guard_result(&packet(&salt), false), Ok(()));
    }

    /// A packet sent together with the end of the login would be read as the response to the first statement.
    #[test]
    fn a_response_before_its_request_is_rejected() {
        let (greeting, ok, content) =
            (packet(b"\x0a9.7.4\0abcdefgh"), packet(b"\0\0\0\x02\0\0\0"), packet(&[1, 3]));
        let denied = packet(b"\xff\x15\x04#28000x");
        for early in [columns(1 << 40), ok.clone(), packet(b"caching_sha2_password")] {
            for end in [vec![&ok], vec![&content, &ok], vec![&content, &content], vec![&greeting]] {
                let bytes = end.into_iter().chain([&early]).flatten().copied().collect::<Vec<_>>();
                assert!(guard_result(&bytes, false).unwrap_err().contains("during the login"));
            }
        }
        for end in [[&ok, &denied].as_slice(), &[&content, &ok, &denied], &[&denied]] {
            let bytes = end.iter().flat_map(|packet| packet.iter().copied()).collect::<Vec<_>>();
            assert_eq!(guard_result(&bytes, false), Ok(()));
        }
        let mut guard = Guard::new();
        for turn in [&greeting, &columns(9), &ok] {
            assert_eq!(guard.inspect(turn, false), Ok(()));
            guard.on_request();
        }
    }

    #[test]
    fn ordinary_responses_pass() {
        let mut bytes = Vec::new();
        for payload in [
            &[0x02][..],
            b"\x03def\0\0",
            b"\x01a\x01b",
            b"\xfe\0\0\x02\0\0\0",
            b"\0\0\0\x02\0\0\0",
            b"\xff\x10\x04#08004x",
        ] {
            bytes.extend_from_slice(&packet(payload));
        }
        bytes.extend_from_slice(&columns(4_096));
        assert_eq!(guard_result(&bytes, true), Ok(()));
        let mut guard = Guard::new();
        let full = [&[0xff, 0xff, 0xff, 1][..], &vec![b'x'; FULL], &[0, 0, 0, 2], &row_after()].concat();
        assert_eq!(guard.inspect(&full, true), Ok(()), "an empty packet may end a full one");
    }

    fn row_after() -> Vec<u8> {
        packet(b"\x01a")
    }

    #[test]
    fn the_response_size_is_limited() {
        let mut guard = Guard::new();
        let much = packet(&vec![b'x'; (1 << 20) - 4]).repeat(32);
        assert_eq!(guard.inspect(&much, true), Ok(()));
        assert!(guard.inspect(&[0], true).unwrap_err().contains("32 MiB"));
        guard.on_request();
        assert_eq!(guard.inspect(&much, true), Ok(()));
    }
}
