//! The only data that the proxy generates itself: MySQL packets such as errors for refused clients, and PROXY
//! headers for servers.

use std::net::{IpAddr, SocketAddr};

/// The first byte of an error packet.
pub const ERROR: u8 = 0xff;
/// The MySQL error "Too many connections".
pub(crate) const ER_CON_COUNT_ERROR: u16 = 1040;
/// The MySQL error that is sent when no server is available. Drivers reconnect after it.
pub(crate) const ER_SERVER_SHUTDOWN: u16 = 1053;

/// Returns an error packet to send instead of a greeting. It has no SQLSTATE, because the client has not
/// announced protocol 4.1 yet.
pub fn error(code: u16, text: &str) -> Vec<u8> {
    let text: String = text.chars().take(400).collect();
    frame(0, &[&[ERROR][..], &code.to_le_bytes(), text.as_bytes()].concat())
}

/// Returns a packet with this sequence number.
pub fn frame(sequence: u8, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap_or_default().to_le_bytes();
    [&length[..3], &[sequence], payload].concat()
}

/// Returns the error that a server sent in place of its greeting, if `start` is the start of one.
pub fn refusal(start: &[u8]) -> Option<String> {
    let [_, _, _, 0, ERROR, low, high, text @ ..] = start else { return None };
    Some(format!("error {}: {}", u16::from_le_bytes([*low, *high]), String::from_utf8_lossy(text)))
}

/// Returns a PROXY protocol version 1 header for the client's address and the address that it connected to.
pub fn proxy_header(addresses: Option<(SocketAddr, SocketAddr)>) -> String {
    let addresses = addresses
        .map(|(from, to)| (from.ip().to_canonical(), to.ip().to_canonical(), from.port(), to.port()));
    match addresses {
        Some((from @ IpAddr::V4(_), to @ IpAddr::V4(_), from_port, to_port)) => {
            format!("PROXY TCP4 {from} {to} {from_port} {to_port}\r\n")
        }
        Some((from @ IpAddr::V6(_), to @ IpAddr::V6(_), from_port, to_port)) => {
            format!("PROXY TCP6 {from} {to} {from_port} {to_port}\r\n")
        }
        _ => "PROXY UNKNOWN\r\n".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_packets_are_framed_and_truncated() {
        assert_eq!(error(ER_SERVER_SHUTDOWN, "no"), [5, 0, 0, 0, 0xff, 0x1d, 0x04, b'n', b'o']);
        assert_eq!(error(ER_CON_COUNT_ERROR, &"x".repeat(1_000))[..4], [0x93, 1, 0, 0]);
    }

    #[test]
    fn proxy_headers_match_the_address_family() {
        let ends = |from: &str, to: &str| proxy_header(Some((from.parse().unwrap(), to.parse().unwrap())));
        assert_eq!(ends("10.0.0.1:5", "10.0.0.2:3306"), "PROXY TCP4 10.0.0.1 10.0.0.2 5 3306\r\n");
        assert_eq!(
            ends("[::ffff:10.0.0.1]:5", "[::ffff:10.0.0.2]:6"),
            "PROXY TCP4 10.0.0.1 10.0.0.2 5 6\r\n"
        );
        assert_eq!(ends("[::1]:5", "[::1]:6"), "PROXY TCP6 ::1 ::1 5 6\r\n");
        assert_eq!(proxy_header(None), "PROXY UNKNOWN\r\n");
    }
}
