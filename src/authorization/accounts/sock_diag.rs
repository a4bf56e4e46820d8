//! Asks the kernel for the owner of one TCP socket (see sock_diag(7)). Unlike a search of `/proc/net/tcp`,
//! this takes the same time however many sockets the host has.

use std::net::{IpAddr, SocketAddr};

use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink, recv, send, socket_with,
};

use super::canonical;

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;
const IPPROTO_TCP: u8 = 6;
/// The size of `nlmsghdr` and `inet_diag_req_v2`.
const REQUEST_BYTES: u32 = 72;
/// The size of `nlmsghdr` and `inet_diag_msg`.
const RESPONSE_BYTES: usize = 88;

/// Returns the user id that owns the open socket bound to `from` and connected to `to`. Returns `None` if there
/// is no such socket, or if the kernel does not respond to the query.
pub(super) fn owner(from: SocketAddr, to: SocketAddr) -> Option<u32> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket =
        socket_with(AddressFamily::NETLINK, SocketType::DGRAM, flags, Some(netlink::SOCK_DIAG)).ok()?;
    send(&socket, &request(from, to), SendFlags::empty()).ok()?;
    // The kernel has queued its response by the time `send` returns.
    let mut response = [0; RESPONSE_BYTES];
    let (length, _) = recv(&socket, &mut response[..], RecvFlags::empty()).ok()?;
    parse_response(&response[..length], from, to)
}

fn request(from: SocketAddr, to: SocketAddr) -> Vec<u8> {
    let padded = |address: SocketAddr| match address.ip() {
        IpAddr::V4(ip) => [&ip.octets()[..], &[0; 12]].concat(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    };
    let family = if from.is_ipv4() { AF_INET } else { AF_INET6 };
    let (sequence_and_sender, all_states, any_interface, no_cookie) = ([0; 8], [0xff; 4], [0; 4], [0xff; 8]);
    [
        &REQUEST_BYTES.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &NLM_F_REQUEST.to_ne_bytes(),
        &sequence_and_sender,
        &[family, IPPROTO_TCP, 0, 0],
        &all_states,
        &from.port().to_be_bytes(),
        &to.port().to_be_bytes(),
        &padded(from),
        &padded(to),
        &any_interface,
        &no_cookie,
    ]
    .concat()
}

fn parse_response(response: &[u8], from: SocketAddr, to: SocketAddr) -> Option<u32> {
    fn field<const N: usize>(response: &[u8], offset: usize) -> Option<[u8; N]> {
        response.get(offset..)?.first_chunk().copied()
    }
    if u16::from_ne_bytes(field(response, 4)?) != SOCK_DIAG_BY_FAMILY {
        return None;
    }
    let address = |port_offset: usize, ip_offset: usize| {
        let ip = match field(response, 16)? {
            [AF_INET] => IpAddr::from(field::<4>(response, ip_offset)?),
            _ => IpAddr::from(field::<16>(response, ip_offset)?),
        };
        Some(canonical(SocketAddr::new(ip, u16::from_be_bytes(field(response, port_offset)?))))
    };
    let (uid, inode) = (u32::from_ne_bytes(field(response, 80)?), u32::from_ne_bytes(field(response, 84)?));
    // Without such a connection, the kernel describes a socket that listens on `from`. A socket that its
    // process has closed has no inode, and the kernel reports it as root's.
    (address(20, 24)? == from && address(22, 40)? == to && inode != 0).then_some(uid)
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn only_a_connection_has_an_owner() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (from, to) = (stream.local_addr().unwrap(), stream.peer_addr().unwrap());
        assert_eq!(owner(from, to), Some(rustix::process::geteuid().as_raw()));
        assert_eq!(owner(to, to), None, "a listening socket");
    }

    #[test]
    fn a_closed_socket_has_no_owner() {
        let (from, to) = ("127.0.0.1:4096".parse().unwrap(), "127.0.0.1:7301".parse().unwrap());
        let response = |inode: u32| {
            let request = request(from, to);
            [&request[..20], &request[24..], &[0; 12], &33u32.to_ne_bytes(), &inode.to_ne_bytes()].concat()
        };
        assert_eq!([4711, 0].map(|inode| parse_response(&response(inode), from, to)), [Some(33), None]);
    }
}
