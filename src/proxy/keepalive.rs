//! TCP keep-alive for client and server connections. The kernel's defaults take over two hours to notice a
//! lost host.

use std::{io, os::fd::AsFd, time::Duration};

use rustix::net::sockopt::{set_socket_keepalive, set_tcp_keepcnt, set_tcp_keepidle, set_tcp_keepintvl};

const IDLE: Duration = Duration::from_secs(30);
const INTERVAL: Duration = Duration::from_secs(10);
const PROBES: u32 = 3;

/// Makes the kernel close the connection about a minute after its peer has vanished.
pub fn enable(socket: &impl AsFd) -> io::Result<()> {
    set_tcp_keepidle(socket, IDLE)?;
    set_tcp_keepintvl(socket, INTERVAL)?;
    set_tcp_keepcnt(socket, PROBES)?;
    Ok(set_socket_keepalive(socket, true)?)
}
