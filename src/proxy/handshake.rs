//! Finishes the handshake of a server connection that no client will use.
//!
//! A server counts each connection that is closed during the handshake against `max_connect_errors`, and then
//! blocks the proxy's host for all applications. A denied login is not counted, so the proxy tries to log in
//! as an unknown user.

use std::{io, time::Duration};

use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    time::timeout,
};

use super::packet::{ERROR, frame};

/// The user name that appears in the server's log.
const USER: &str = "quorate-proxy-unused-connection";
/// The time within which the server must deny the login.
pub const FINISH_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of packets to read before the server denies the login.
const PACKETS_MAX: usize = 6;
/// `CLIENT_LONG_PASSWORD`, `CLIENT_PROTOCOL_41`, `CLIENT_SECURE_CONNECTION` and `CLIENT_PLUGIN_AUTH`.
const CAPABILITIES: u32 = 0x1 | 0x200 | 0x8000 | 0x8_0000;
const UTF8MB4: u8 = 45; // the collation id of utf8mb4_general_ci
const COM_QUIT: u8 = 1;

/// Attempts a login and closes the connection. The server's greeting may or may not have been read already.
pub async fn finish(mut server: impl AsyncRead + AsyncWrite + Unpin) {
    let _ = timeout(FINISH_TIMEOUT, attempt_login(&mut server)).await;
}

async fn attempt_login(server: &mut (impl AsyncRead + AsyncWrite + Unpin)) -> io::Result<()> {
    server.write_all(&frame(1, &login())).await?;
    for _ in 0..PACKETS_MAX {
        let mut header = [0; 4];
        server.read_exact(&mut header).await?;
        let [low, high, 0, sequence] = header else { return Ok(()) };
        let mut payload = vec![0; usize::from(u16::from_le_bytes([low, high]))];
        server.read_exact(&mut payload).await?;
        let password: &[u8] = match payload.as_slice() {
            [ERROR, ..] => return Ok(()),
            // The greeting.
            _ if sequence == 0 => continue,
            // The server has an anonymous account.
            [0, ..] => return server.write_all(&frame(0, &[COM_QUIT])).await,
            // This plugin counts a signature of another length as a handshake error.
            [0xfe, plugin @ ..] if plugin.starts_with(b"client_ed25519") => &[0; 64],
            _ => &[],
        };
        server.write_all(&frame(sequence.wrapping_add(1), password)).await?;
    }
    Ok(())
}

/// Returns a `HandshakeResponse41` with an empty password.
fn login() -> Vec<u8> {
    let mut payload = CAPABILITIES.to_le_bytes().to_vec();
    payload.extend((1u32 << 16).to_le_bytes());
    payload.push(UTF8MB4);
    payload.extend([0; 23]);
    payload.extend(USER.as_bytes());
    payload.extend(b"\0\0mysql_native_password\0");
    payload
}
