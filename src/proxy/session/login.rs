//! Logins: the client's own, which the server judges, and the proxy's on the next primary.

use std::{io, time::Duration};

use mysql_common::{constants::StatusFlags, crypto, packets::AuthPlugin};
use tokio::{task::spawn_blocking, time::timeout};

use super::{
    Departure, Server, Session,
    link::{Link, Packet},
    settings::Settings,
};
use crate::{
    model::address::Address,
    proxy::{
        handshake,
        packet::ERROR,
        protocol::{
            Malformed, Reason,
            handshake::{Greeting, Login, asks_for_tls, tls_request},
            put_error,
            relay::Relay,
            response::{Format, OkPacket, error_text},
        },
    },
};

/// The longest time for a client's login. It is above the servers' own default of 10 s.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum number of packets that the server may send in a login by the proxy.
const ROUNDS_MAX: usize = 8;
const ER_HANDSHAKE_ERROR: u16 = 1043;
const OK: u8 = 0;
const MORE_DATA: u8 = 1;
const SWITCH_PLUGIN: u8 = 0xfe;
/// The messages of `caching_sha2_password`.
const SEND_PUBLIC_KEY: u8 = 2;
const CACHE_HIT: u8 = 3;
const CACHE_MISS: u8 = 4;

pub struct LoggedIn {
    pub client: Link,
    pub server: Link,
    pub greeting: Greeting,
    pub relay: Relay,
}

/// Relays a client's login. The client knows its session by `id`.
pub async fn relay_first(
    mut client: Link,
    mut server: Link,
    address: &Address,
    id: u32,
    settings: &Settings,
) -> io::Result<LoggedIn> {
    let first = server.read_packet().await?;
    if first.payload.first() == Some(&ERROR) {
        client.send_packet(first.sequence, &first.payload).await?;
        return Err(io::Error::other(error_text(&first.payload)));
    }
    let greeting = Greeting::parse(&first.payload)?;
    let responded = tokio::select! {
        responded = timeout(LOGIN_TIMEOUT, greet(client, &greeting, id, settings)) => responded,
        _ = server.peek_packet() => return Err(io::Error::other("the server stopped waiting for the login")),
    };
    let (mut client, login, response) = match responded.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        Ok(responded) => responded,
        Err(error) => {
            handshake::finish(server.into_stream()).await;
            return Err(error);
        }
    };
    let mut server =
        match send_response(server, &login, &login.first(&response.payload), address, settings).await {
            Ok(server) => server,
            Err(error) => {
                tracing::warn!(server = %address, "cannot pass a client's login to the server: {error}");
                let text = format!("cannot connect to {address}: {error}");
                put_error(
                    &mut client.buffers.outbox,
                    response.sequence.wrapping_add(1),
                    ER_HANDSHAKE_ERROR,
                    &text,
                );
                client.flush().await?;
                return Err(error);
            }
        };
    let status =
        timeout(LOGIN_TIMEOUT, relay_authentication(&mut client, &mut server, login.format)).await??;
    let status = status.ok_or_else(|| io::Error::other("the server denied the login"))?;
    Ok(LoggedIn { client, server, greeting, relay: Relay::new(login, status) })
}

/// Sends the greeting to the client, starts TLS if the client asks for it, and reads its response.
async fn greet(
    mut client: Link,
    greeting: &Greeting,
    id: u32,
    settings: &Settings,
) -> io::Result<(Link, Login, Packet)> {
    client.send_packet(0, &greeting.for_client(id, settings.tls.is_some())).await?;
    let mut response = client.read_first_packet().await?;
    let uses_tls = asks_for_tls(&response.payload);
    if uses_tls {
        let tls = settings.tls.as_ref().ok_or(Malformed("a request for TLS, which was not offered"))?;
        client = Link::new(tls.for_clients.accept(client.into_stream()).await?);
        response = client.read_packet().await?;
    }
    match Login::parse(&response.payload, greeting, uses_tls) {
        Ok(login) => Ok((client, login, response)),
        Err(error) => {
            let sequence = response.sequence.wrapping_add(1);
            put_error(&mut client.buffers.outbox, sequence, ER_HANDSHAKE_ERROR, &error.to_string());
            client.flush().await?;
            Err(error.into())
        }
    }
}

/// Responds to a server's greeting, over TLS if the client uses it.
async fn send_response(
    mut server: Link,
    login: &Login,
    response: &[u8],
    address: &Address,
    settings: &Settings,
) -> io::Result<Link> {
    if login.uses_tls() {
        let tls = settings.tls.as_ref().ok_or(Malformed("TLS is not configured"))?;
        let name = tls.server_name(address)?;
        server.send_packet(1, tls_request(response)).await?;
        server = Link::new(tls.for_servers.connect(name, server.into_stream()).await?);
    }
    server.send_packet(1 + u8::from(login.uses_tls()), response).await?;
    Ok(server)
}

/// Passes packets both ways until the server decides. Returns the session's status, or `None` after a denial.
async fn relay_authentication(
    client: &mut Link,
    server: &mut Link,
    format: Format,
) -> io::Result<Option<StatusFlags>> {
    // A command that the client sends ahead has the sequence number 0, and waits in the inbox.
    let mut expects_client = true;
    loop {
        tokio::select! {
            packet = server.read_packet() => {
                let Packet { sequence, payload } = packet?;
                if payload.first() == Some(&OK) {
                    let ok = OkPacket::parse(&payload, format).ok_or(Malformed("an OK packet"))?;
                    client.send_packet(sequence, &ok.for_client.unwrap_or(payload)).await?;
                    return Ok(Some(ok.status));
                }
                client.send_packet(sequence, &payload).await?;
                if payload.first() == Some(&ERROR) {
                    return Ok(None);
                }
            }
            sequence = client.peek_packet(), if expects_client => {
                expects_client = sequence? != 0;
                if expects_client {
                    let Packet { sequence, payload } = client.read_packet().await?;
                    server.send_packet(sequence, &payload).await?;
                }
            }
        }
    }
}

impl Session {
    /// Relays `COM_CHANGE_USER` and the login that follows it.
    pub(super) async fn change_user(&mut self, server: &mut Server) -> Result<(), Departure> {
        let unfollowed = || Departure::Close(Reason::Protocol);
        let command = self.client.read_packet().await.map_err(|_| unfollowed())?;
        let (user, payload) =
            self.relay.login.change_user(&command.payload, self.has_moved).ok_or_else(unfollowed)?;
        let (client, link, format) = (&mut self.client, &mut server.link, self.relay.login.format);
        let changing = async move {
            link.send_packet(0, &payload).await?;
            relay_authentication(client, link, format).await
        };
        let changed = server.registration.unless_replaced(changing).await;
        let Ok(Some(status)) = changed else {
            // MariaDB keeps such a session, with a part of its state reset.
            self.relay.state.obstruct(Reason::UnknownState);
            return changed.map(drop).map_err(Departure::from);
        };
        self.relay.login.user = user;
        self.relay.on_reset(Some(status), true);
        Ok(())
    }
}

/// Logs in as the client did. An error of the kind `PermissionDenied` is permanent.
pub async fn repeat(
    server: Link,
    greeting: &Greeting,
    login: &Login,
    password: &str,
    address: &Address,
    settings: &Settings,
) -> io::Result<Link> {
    let denied = |text: String| io::Error::new(io::ErrorKind::PermissionDenied, text);
    let mut nonce = greeting.nonce.clone();
    let plugin = match AuthPlugin::from_bytes(&greeting.plugin) {
        AuthPlugin::CachingSha2Password => AuthPlugin::CachingSha2Password,
        _ => AuthPlugin::MysqlNativePassword,
    };
    let response = login.repeated(plugin.as_bytes(), &prove(&plugin, password, &nonce).unwrap_or_default());
    let mut server = send_response(server, login, &response, address, settings).await?;
    for _ in 0..ROUNDS_MAX {
        let Packet { sequence, payload } = server.read_packet().await?;
        let answer = match &payload[..] {
            [OK, ..] => return Ok(server),
            [ERROR, ..] => return Err(denied(error_text(&payload))),
            [SWITCH_PLUGIN, request @ ..] => {
                let mut parts = request.splitn(2, |byte| *byte == 0);
                let name = parts.next().unwrap_or_default();
                nonce = parts.next().unwrap_or_default().to_vec();
                let unsupported = || denied(format!("the plugin {} is not supported", name.escape_ascii()));
                prove(&AuthPlugin::from_bytes(name), password, &nonce).ok_or_else(unsupported)?
            }
            [MORE_DATA, CACHE_HIT] => continue,
            [MORE_DATA, CACHE_MISS] if login.uses_tls() => [password.as_bytes(), b"\0"].concat(),
            [MORE_DATA, CACHE_MISS] => vec![SEND_PUBLIC_KEY],
            [MORE_DATA, key @ ..] if key.starts_with(b"-----BEGIN") => encrypt(password, &nonce, key).await?,
            _ => return Err(Malformed("a packet of the login").into()),
        };
        server.send_packet(sequence.wrapping_add(1), &answer).await?;
    }
    Err(Malformed("a login that does not end").into())
}

/// The length of the nonce of the two common plugins. The server sends a NUL after it.
const NONCE_LENGTH: usize = 20;

/// Returns the answer to a server's nonce. Plugins that would send the password itself are not supported.
fn prove(plugin: &AuthPlugin<'_>, password: &str, nonce: &[u8]) -> Option<Vec<u8>> {
    let nonce = match plugin {
        AuthPlugin::MysqlNativePassword | AuthPlugin::CachingSha2Password => nonce.get(..NONCE_LENGTH)?,
        AuthPlugin::Ed25519 => nonce,
        _ => return None,
    };
    Some(plugin.gen_data(Some(password), nonce).map(|proof| proof.to_vec()).unwrap_or_default())
}

/// Encrypts the password with the server's RSA key, for a login without TLS.
async fn encrypt(password: &str, nonce: &[u8], key: &[u8]) -> io::Result<Vec<u8>> {
    let nonce = nonce.iter().take(NONCE_LENGTH).cycle();
    let masked: Vec<u8> = password.bytes().chain([0]).zip(nonce).map(|(byte, mask)| byte ^ mask).collect();
    let key = key.to_vec();
    // The library panics on a malformed key. A task of its own turns that into an error.
    let encrypted = spawn_blocking(move || crypto::encrypt(&masked, &key)).await;
    encrypted
        .map_err(|_| io::Error::new(io::ErrorKind::PermissionDenied, "the server's RSA key is not usable"))
}
