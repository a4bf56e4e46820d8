//! Parses a server's first packet before the driver sees it. The packet identifies the server, or says why it
//! refuses the connection.

use quorate_model::server::{Flavor, Version, is_binlog_server_version};

use super::SessionError;

/// The longest valid greeting. Those of MySQL 9.7 and MariaDB 10.11 have about 100 bytes.
const GREETING_MAX: usize = 1024;

/// The error for MaxScale. Behind a proxy, each connection may reach a different server. Binlog routers
/// before 2.5 send the same version string, and use a different protocol.
const MAXSCALE_UNSUPPORTED: &str = "this is MaxScale running as a proxy, or a binlog router older than 2.5; use the addresses of \
     the database servers instead";

/// The capability flag of a server that supports TLS.
const CLIENT_SSL: u16 = 0x0800;

/// The contents of a server's greeting.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Greeting {
    pub(super) flavor: Flavor,
    pub(super) version: Version,
    /// Whether the server supports TLS.
    pub(super) tls: bool,
}

/// Parses the first packet (MySQL internals, `Protocol::HandshakeV10` and `ERR_Packet`). Returns `None` if it
/// is incomplete.
pub(super) fn parse(bytes: &[u8]) -> Option<Result<Greeting, SessionError>> {
    let not_mysql = |why: &str| Some(Err(SessionError::NotMySql(why.to_owned())));
    let [a, b, c, sequence] = bytes.first_chunk::<4>().copied()?;
    let length = usize::from(a) | usize::from(b) << 8 | usize::from(c) << 16;
    if sequence != 0 || length == 0 || length > GREETING_MAX {
        return not_mysql("the service uses another protocol");
    }
    match (bytes.get(4), bytes.get(4..4 + length)) {
        (Some(10 | 0xff), None) | (None, _) => None,
        (Some(10), Some(payload)) => Some(version(&payload[1..])),
        (Some(0xff), Some(payload)) => Some(Err(refusal(&payload[1..]))),
        _ => not_mysql("the service uses another protocol (is this the X Protocol port?)"),
    }
}

fn version(rest: &[u8]) -> Result<Greeting, SessionError> {
    let text = rest.split(|byte| *byte == 0).next().unwrap_or_default();
    // The version and its NUL are followed by the connection id, 8 bytes of salt, a zero, and the lower
    // capability flags.
    let capabilities = rest.get(text.len() + 1 + 13..).and_then(|rest| rest.first_chunk::<2>());
    let tls = capabilities.is_some_and(|bytes| u16::from_le_bytes(*bytes) & CLIENT_SSL != 0);
    let text = String::from_utf8_lossy(text);
    let (lower, is_binlog_server) = (text.to_ascii_lowercase(), is_binlog_server_version(&text));
    if lower.contains("maxscale") && !is_binlog_server {
        return Err(SessionError::NotMySql(MAXSCALE_UNSUPPORTED.to_owned()));
    }
    let flavor = if lower.contains("mariadb") || is_binlog_server { Flavor::MariaDb } else { Flavor::MySql };
    let version = text.parse().map_err(|error| SessionError::NotMySql(format!("{error}")))?;
    Ok(Greeting { flavor, version, tls })
}

/// Parses an error sent instead of a greeting, such as too many connections or a blocked host. Most versions
/// omit the SQLSTATE.
fn refusal(rest: &[u8]) -> SessionError {
    let Some([low, high]) = rest.first_chunk::<2>().copied() else {
        return SessionError::NotMySql("the service sent a malformed error packet".to_owned());
    };
    let text = String::from_utf8_lossy(&rest[2..]).into_owned();
    let message = text.strip_prefix('#').and_then(|text| text.get(5..)).unwrap_or(&text);
    SessionError::from_server(u16::from_le_bytes([low, high]), "08004", message)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn packet(payload: &[u8]) -> Vec<u8> {
        let mut bytes = vec![payload.len() as u8, 0, 0, 0];
        bytes.extend_from_slice(payload);
        bytes
    }

    #[test]
    fn greetings_of_both_flavors_are_parsed() {
        let mysql = parse(&packet(b"\x0a9.7.4-2\0rest")).unwrap().unwrap();
        assert_eq!((mysql.flavor, mysql.version.number), (Flavor::MySql, (9, 7, 4)));
        let maria = parse(&packet(b"\x0a5.5.5-10.6.1-MariaDB\0rest")).unwrap().unwrap();
        assert_eq!((maria.flavor, maria.version.number), (Flavor::MariaDb, (10, 6, 1)));
    }

    #[test]
    fn maxscale_is_accepted_only_as_a_binlog_server() {
        let proxy = parse(&packet(b"\x0a5.5.5-10.4.32 21.06.17-maxscale\0rest")).unwrap().unwrap_err();
        assert!(proxy.to_string().contains("as a proxy"), "{proxy}");
        let router =
            parse(&packet(b"\x0a5.5.5-10.4.32 21.06.17-maxscale-BinlogRouter\0rest")).unwrap().unwrap();
        assert_eq!((router.flavor, router.version.is_binlog_server()), (Flavor::MariaDb, true));
    }

    #[test]
    fn tls_support_is_read_from_the_greeting() {
        for (low, tls) in [(b"\xff\xff", true), (b"\xff\xf7", false)] {
            let whole = [b"\x0a9.7.4\0", &b"idid12345678\0"[..], low, b"rest"].concat();
            assert_eq!(parse(&packet(&whole)).unwrap().unwrap().tls, tls);
        }
    }

    #[test]
    fn an_incomplete_greeting_is_awaited() {
        let whole = packet(b"\x0a9.7.4\0rest");
        for end in 0..whole.len() {
            assert_eq!(parse(&whole[..end]), None, "{end}");
        }
    }

    #[test]
    fn an_error_instead_of_a_greeting_is_classified() {
        let full = parse(&packet(b"\xff\x10\x04Too many connections")).unwrap().unwrap_err();
        assert!(matches!(full, SessionError::TooManyConnections { code: 1040, .. }), "{full}");
        let blocked = parse(&packet(b"\xff\x69\x04#HY000Host 'x' is blocked")).unwrap().unwrap_err();
        assert_eq!(
            blocked,
            SessionError::AccessDenied { code: 1129, message: "Host 'x' is blocked".to_owned() }
        );
    }

    #[test]
    fn other_protocols_are_rejected() {
        for bytes in
            [&b"SSH-2.0-OpenSSH_9.2\r\n"[..], b"HTTP/1.1 400 Bad\r\n", b"\x05\0\0\0\x0b\x08\x05\x1a\0"]
        {
            assert!(matches!(parse(bytes), Some(Err(SessionError::NotMySql(_)))), "{bytes:?}");
        }
    }
}
