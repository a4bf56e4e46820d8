//! Finds a server from which the replication account may be unable to log in. A node can try the account only from its own
//! host, so the host part of the account that it matched is compared with the server's address.

use core::net::{IpAddr, Ipv4Addr};

use crate::analysis::{checks::Issues, members::server::ServerView};
use quorate_model::{access::Login, facts::Receiver};

/// Finds that the account does not cover the server's address, unless the server is seen to replicate with that user name.
/// This is a warning, because another account of the same name may cover it.
pub(super) fn uncovered(server: &ServerView<'_>) -> Issues {
    let Some(access) = server.access else { return Vec::new() };
    let Login::Works { account, .. } = &access.replication else { return Vec::new() };
    let Some((user, pattern)) = account.rsplit_once('@') else { return Vec::new() };
    let has_connected = server.channel.is_none_or(|channel| channel.receiver == Receiver::Running)
        && access.channels.iter().any(|channel| channel.user == user.trim_matches('\''));
    let host = &server.member.address.host;
    let verb = match covers(pattern.trim_matches('\''), host) {
        Some(false) if !has_connected => "does not",
        None if !has_connected => "may not",
        _ => return Vec::new(),
    };
    let what = format!(
        "the replication account {account} {verb} cover {host}, so this server may be unable to replicate after a change of primary"
    );
    vec![(
        what,
        format!("unless another account named {user} covers this server, create one with REPLICATION SLAVE"),
    )]
}

/// Returns whether the host part of an account matches a host, or `None` if only a name lookup could tell.
fn covers(pattern: &str, host: &str) -> Option<bool> {
    let ip: Option<IpAddr> = host.parse().ok();
    let is_local = |name: &str| matches!(name, "localhost" | "127.0.0.1" | "::1");
    if is_local(pattern) && is_local(host) || is_like(pattern.as_bytes(), host.as_bytes()) {
        return Some(true);
    }
    if let (Some((network, mask)), Some(IpAddr::V4(ip))) = (pattern.split_once('/'), ip) {
        let of_prefix = || Some(u32::MAX.checked_shl(32_u32.checked_sub(mask.parse().ok()?)?).unwrap_or(0));
        let mask = mask.parse().ok().map(Ipv4Addr::to_bits).or_else(of_prefix)?;
        return Some(ip.to_bits() & mask == network.parse::<Ipv4Addr>().ok()?.to_bits());
    }
    let is_numeric = pattern.contains(':') || !pattern.contains(char::is_alphabetic);
    (is_numeric == ip.is_some()).then_some(false)
}

/// Returns whether `text` matches a pattern of SQL's `LIKE`, in any case.
fn is_like(pattern: &[u8], text: &[u8]) -> bool {
    // Whether the pattern so far matches the prefix of each length.
    let mut matched: Vec<bool> = (0..=text.len()).map(|length| length == 0).collect();
    for symbol in pattern {
        let before = matched.clone();
        matched[0] &= *symbol == b'%';
        for (at, byte) in text.iter().enumerate() {
            matched[at + 1] = match symbol {
                b'%' => before[at + 1] || matched[at],
                _ => before[at] && (*symbol == b'_' || symbol.eq_ignore_ascii_case(byte)),
            };
        }
    }
    matched[text.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_part_is_matched_as_the_server_would() {
        for (pattern, host, expected) in [
            ("%", "db1", Some(true)),
            ("10.0.%", "10.0.3.4", Some(true)),
            ("10.0.0._", "10.0.0.14", Some(false)),
            ("10.0.0.0/255.255.255.0", "10.0.1.4", Some(false)),
            ("10.0.0.0/23", "10.0.1.4", Some(true)),
            ("localhost", "127.0.0.1", Some(true)),
            ("%.East.example", "db1.east.example", Some(true)),
            ("%.east.example", "db1.west.example", Some(false)),
            ("10.0.%", "db1", None),
            ("%.east.example", "10.0.3.4", None),
        ] {
            assert_eq!(covers(pattern, host), expected, "{pattern} {host}");
        }
    }
}
