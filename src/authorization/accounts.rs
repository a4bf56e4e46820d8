//! Finds the local account that owns the other end of a loopback connection, from the kernel's socket
//! tables. A user who is logged in on this host, or connects through an SSH tunnel, is thereby
//! authenticated without any configuration.

mod sock_diag;

use std::{
    fs,
    net::{IpAddr, SocketAddr},
    os::unix::fs::MetadataExt as _,
};

/// The user ids of human users: `UID_MIN` to `UID_MAX` of login.defs(5), and the range of systemd-homed that
/// follows it. systemd's dynamic users (61184 to 65519) and `nobody` are above this range.
const HUMAN_UIDS: std::ops::RangeInclusive<u32> = 1_000..=60_513;

/// An account of this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Account {
    /// The login name, or the user id if it has none.
    pub name: String,
    /// Whether the account belongs to a service, which may be relaying the requests of others. Root and the
    /// account that runs this process do not count: both can read the node's keys.
    pub is_system: bool,
}

/// Returns the account that connected from `from` to `to`, if both are loopback addresses.
pub fn find(from: SocketAddr, to: SocketAddr) -> Option<Account> {
    let (from, to) = (canonical(from), canonical(to));
    if !from.ip().is_loopback() || !to.ip().is_loopback() {
        return None;
    }
    let read = |file: &str| fs::read_to_string(file).unwrap_or_default();
    // A sandbox may forbid netlink. The files list every socket of the host (see proc(5)), which is slow on a
    // node that watches thousands of servers.
    let in_file = |file: &str| owner(&read(file), from, to);
    let uid = sock_diag::owner(from, to)
        .or_else(|| in_file("/proc/net/tcp"))
        .or_else(|| in_file("/proc/net/tcp6"))?;
    let own = fs::metadata("/proc/self").map(|process| process.uid()).ok();
    Some(account(&read("/etc/passwd"), uid, own))
}

fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

/// Returns the user id that owns the socket bound to `from` and connected to `to`.
fn owner(table: &str, from: SocketAddr, to: SocketAddr) -> Option<u32> {
    let row = |line: &str| {
        let mut cells = line.split_whitespace().skip(1);
        let (local, remote) = (parse_socket_address(cells.next()?)?, parse_socket_address(cells.next()?)?);
        let uid = cells.nth(4)?.parse().ok()?;
        // A socket that its process has closed has no inode, and the kernel lists it as root's.
        let is_open = cells.nth(1)? != "0";
        (local == from && remote == to && is_open).then_some(uid)
    };
    table.lines().skip(1).find_map(row)
}

/// Parses an address such as `0100007F:1C85`: 32-bit words in native byte order, then the port, all in
/// hexadecimal.
fn parse_socket_address(text: &str) -> Option<SocketAddr> {
    let (address, port) = text.split_once(':')?;
    let word = |n: usize| u32::from_str_radix(address.get(n * 8..n * 8 + 8)?, 16).ok().map(u32::to_ne_bytes);
    let ip: IpAddr = match address.len() {
        8 => word(0)?.into(),
        32 => {
            let words = [word(0)?, word(1)?, word(2)?, word(3)?].concat();
            <[u8; 16]>::try_from(words).ok()?.into()
        }
        _ => return None,
    };
    Some(canonical(SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?)))
}

/// Looks `uid` up in the text of /etc/passwd. `own` is the user id of this process.
fn account(passwd: &str, uid: u32, own: Option<u32>) -> Account {
    let mut entries = passwd.lines().map(|line| line.split(':').collect::<Vec<_>>());
    let entry = entries.find(|cells| cells.get(2).is_some_and(|id| id.parse() == Ok(uid)));
    let shell = entry.as_ref().and_then(|cells| cells.get(6)).copied().unwrap_or_default();
    let is_person = HUMAN_UIDS.contains(&uid) && !shell.ends_with("/nologin") && !shell.ends_with("/false");
    Account {
        name: entry.map_or_else(|| uid.to_string(), |cells| cells[0].to_owned()),
        is_system: !is_person && uid != 0 && Some(uid) != own,
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn the_owner_of_the_other_end_is_found() {
        let login_name =
            |from, to| find(from, to).filter(|account| !account.is_system).map(|account| account.name);
        for address in ["127.0.0.1:0", "[::1]:0"] {
            let Ok(listener) = TcpListener::bind(address) else { continue };
            let stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            let (from, to) = (stream.local_addr().unwrap(), stream.peer_addr().unwrap());
            let own = fs::metadata("/proc/self").unwrap().uid();
            let own = account(&fs::read_to_string("/etc/passwd").unwrap(), own, None).name;
            assert_eq!(login_name(from, to), Some(own));
            assert_eq!(login_name(to, to), None);
        }
        assert_eq!(login_name("10.0.0.1:5".parse().unwrap(), "127.0.0.1:7301".parse().unwrap()), None);
    }

    #[test]
    fn service_accounts_are_distinguished_from_human_users() {
        let passwd = "root:x:0:0:root:/root:/bin/bash\nanna:x:1000:1000::/home/anna:/bin/sh\n\
                      exporter:x:1002:1002::/:/usr/sbin/nologin\nquorate:x:998:998::/:/usr/sbin/nologin\n";
        for (uid, name, is_system) in [
            (0, "root", false),
            (998, "quorate", false),
            (1_000, "anna", false),
            (1_001, "1001", false),
            (1_002, "exporter", true),
            (33, "33", true),
            (61_184, "61184", true),
            (65_519, "65519", true),
            (65_534, "65534", true),
        ] {
            assert_eq!(account(passwd, uid, Some(998)), Account { name: name.into(), is_system });
        }
    }

    #[test]
    fn a_closed_socket_has_no_owner() {
        let (from, to) = ("127.0.0.1:4096".parse().unwrap(), "127.0.0.1:7301".parse().unwrap());
        let ip = u32::from_ne_bytes([127, 0, 0, 1]);
        let table = |rest: &str| format!("head\n 0: {ip:08X}:1000 {ip:08X}:1C85 {rest}\n");
        assert_eq!(
            owner(&table("01 00000000:00000000 00:00000000 00000000 33 0 4711 1"), from, to),
            Some(33)
        );
        assert_eq!(owner(&table("05 00000000:00000000 03:00001770 00000000 0 0 0 3"), from, to), None);
    }
}
