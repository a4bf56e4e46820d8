//! Logins: the client's own, which the server judges, and the proxy's on the next primary.

use std::{io, time::Duration};

use mysql_common::{constants::StatusFlags, crypto, packets::AuthPlugin};
use sha2::{Digest as _, Sha256};
use tokio::{task::spawn_blocking, time::timeout};

use super::{
    Departure, Server, Session,
    link::{Link, Packet},
    settings::{ServerTls, Settings},
};
use crate::{
    dial::{Dial, ServerConnection},
    handshake,
    packet::ERROR,
    protocol::{
        HEADER, Malformed, Reason,
        handshake::{Greeting, Login, asks_for_tls, tls_request},
        put_error,
        relay::Relay,
        response::{OkPacket, error_text},
    },
};
use quorate_model::address::Address;

/// The longest time for a client's login. It is above the servers' own default of 10 s.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum number of packets that the server may send in a login by the proxy.
const ROUNDS_MAX: usize = 8;
const ER_HANDSHAKE_ERROR: u16 = 1043;
const ER_ACCESS_DENIED: u16 = 1045;
/// The errors of a server that is full, shutting down or in `offline_mode`.
const PASSING_DENIALS: [u16; 3] = [1040, 1053, 3032];
const OK: u8 = 0;
const MORE_DATA: u8 = 1;
const SWITCH_PLUGIN: u8 = 0xfe;
/// The messages of `caching_sha2_password`.
const SEND_PUBLIC_KEY: u8 = 2;
const CACHE_HIT: u8 = 3;
const CACHE_MISS: u8 = 4;

/// The server's error for a login by the proxy whose password is wrong.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{0}")]
pub struct WrongPassword(String);

impl From<WrongPassword> for io::Error {
    fn from(error: WrongPassword) -> Self {
        Self::new(io::ErrorKind::PermissionDenied, error)
    }
}

/// The server's error for a login that says nothing about the account.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct PassingDenial(String);

pub fn is_passing_denial(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|cause| cause.is::<PassingDenial>())
}

pub struct LoggedIn {
    pub client: Link,
    pub server: Link,
    pub greeting: Greeting,
    pub relay: Relay,
}

/// Relays a client's login. The client knows its session by `id`.
///
/// Drivers take a Unix socket for secure and may send the password itself, so TLS carries such a session on.
pub(crate) async fn relay_first(
    mut client: Link,
    is_local: bool,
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
        responded = timeout(LOGIN_TIMEOUT, greet(client, is_local, &greeting, id, settings)) => responded,
        _ = server.peek_packet() => return Err(io::Error::other("the server stopped waiting for the login")),
    };
    let (mut client, login, response) = match responded.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        Ok(responded) => responded,
        Err(error) => {
            handshake::finish(server.into_stream()).await;
            return Err(error);
        }
    };
    let mut server = match send_response(
        server,
        &login,
        &login.first(&response.payload),
        address,
        &settings.tls.for_servers,
    )
    .await
    {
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
    let authenticating = relay_authentication(&mut client, &mut server, response.sequence);
    let status = timeout(LOGIN_TIMEOUT, authenticating).await??;
    let status = status.ok_or_else(|| io::Error::other("the server denied the login"))?;
    if login.is_compressed {
        client.start_compression();
    }
    Ok(LoggedIn { client, server, greeting, relay: Relay::new(login, status) })
}

/// Sends the greeting to the client, starts TLS if the client asks for it, and reads its response.
async fn greet(
    mut client: Link,
    is_local: bool,
    greeting: &Greeting,
    id: u32,
    settings: &Settings,
) -> io::Result<(Link, Login, Packet)> {
    client.send_packet(0, &greeting.for_client(id, true)).await?;
    let mut response = client.read_first_packet().await?;
    let uses_tls = asks_for_tls(&response.payload);
    if uses_tls {
        if !greeting.offers_tls() {
            return Err(Malformed("a request for TLS, which was not offered").into());
        }
        client = Link::new(settings.tls.for_clients.accept(client.into_stream()).await?);
        response = client.read_packet().await?;
    }
    match Login::parse(&response.payload, greeting, uses_tls || is_local && greeting.offers_tls()) {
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
    tls: &ServerTls,
) -> io::Result<Link> {
    if login.uses_tls() {
        let name = tls.server_name(address)?;
        server.send_packet(1, tls_request(response)).await?;
        server = Link::new(tls.connector.connect(name, server.into_stream()).await?);
    }
    server.send_packet(1 + u8::from(login.uses_tls()), response).await?;
    Ok(server)
}

/// Passes packets both ways until the server decides. Returns the session's status, or `None` after a denial.
///
/// Each side has its own sequence numbers, because only one of them may have started TLS.
async fn relay_authentication(
    client: &mut Link,
    server: &mut Link,
    mut client_sequence: u8,
) -> io::Result<Option<StatusFlags>> {
    // A command that the client sends ahead has the sequence number 0, and waits in the inbox.
    let (mut expects_client, mut server_sequence) = (true, 0_u8);
    loop {
        tokio::select! {
            packet = server.read_packet() => {
                let Packet { sequence, payload } = packet?;
                (server_sequence, client_sequence) = (sequence, client_sequence.wrapping_add(1));
                client.send_packet(client_sequence, &payload).await?;
                match payload.first() {
                    Some(&OK) => {
                        let ok = OkPacket::parse(&payload).ok_or(Malformed("an OK packet"))?;
                        return Ok(Some(ok.status));
                    }
                    Some(&ERROR) => return Ok(None),
                    _ => {}
                }
            }
            sequence = client.peek_packet(), if expects_client => {
                expects_client = sequence? != 0;
                if expects_client {
                    let Packet { sequence, payload } = client.read_packet().await?;
                    (client_sequence, server_sequence) = (sequence, server_sequence.wrapping_add(1));
                    server.send_packet(server_sequence, &payload).await?;
                }
            }
        }
    }
}

impl Session {
    /// Relays `COM_CHANGE_USER` and the login that follows it.
    pub(super) async fn change_user(&mut self, server: &mut Server) -> Result<(), Departure> {
        let command =
            self.client.read_packet().await.map_err(|_| Departure::Close(Reason::Protocol))?.payload;
        let (login, client, link) = (&self.relay.login, &mut self.client, &mut server.link);
        let change = login.parse_change_user(&command);
        let payload =
            login.change_user(&command, self.has_moved).map_or_else(|| command.clone(), |(_, edited)| edited);
        let unaided = change.as_ref().filter(|_| self.has_moved && !login.has_plugins());
        let password = unaided.and_then(|change| self.sessions.settings().password(change.user));
        let changing = async {
            link.send_packet(0, &payload).await?;
            if let Some((change, password)) = unaided.zip(password) {
                answer_for_client(link, change.proof, &login.nonce, &password).await?;
            }
            relay_authentication(client, link, 0).await
        };
        let changed = server.registration.unless_replaced(changing).await;
        let (Ok(Some(status)), Some(change)) = (&changed, change) else {
            // MariaDB keeps such a session, with a part of its state reset.
            self.relay.state.obstruct(Reason::UnknownState);
            return changed.map(drop).map_err(Departure::from);
        };
        let is_repeatable = self.relay.login.on_user_changed(&change);
        self.relay.on_reset(Some(*status), true);
        if !is_repeatable {
            self.relay.journal.record_unknown();
        }
        Ok(())
    }
}

/// Answers the server's new nonce for a client that cannot, if its `proof` for the old one shows that it knows the
/// password. Otherwise the server's request is left for the client.
async fn answer_for_client(
    server: &mut Link,
    proof: &[u8],
    old_nonce: &[u8],
    password: &str,
) -> io::Result<()> {
    const REQUEST: &[u8] = b"\xfemysql_native_password\0";
    let prove = |nonce: &[u8]| prove(&AuthPlugin::MysqlNativePassword, password, nonce);
    // Comparing digests does not reveal how much of the proof is right.
    let is_proved =
        prove(old_nonce).is_some_and(|expected| Sha256::digest(expected) == Sha256::digest(proof));
    let sequence = server.peek_packet().await?;
    let answer = server.buffers.inbox[HEADER..].strip_prefix(REQUEST).filter(|_| is_proved).and_then(prove);
    let Some(answer) = answer else { return Ok(()) };
    server.read_packet().await?;
    server.send_packet(sequence.wrapping_add(1), &answer).await
}

/// Logs in as the client did. Errors of the kinds `PermissionDenied` and `Unsupported` are permanent.
pub async fn repeat(
    dial: Dial,
    login: &Login,
    address: &Address,
    settings: &Settings,
) -> io::Result<(Link, Greeting)> {
    let unlisted = || io::Error::new(io::ErrorKind::PermissionDenied, "the user has no password");
    let password = settings.password(&login.user).ok_or_else(unlisted)?;
    let ServerConnection { stream, refusal } = dial.finish().await?;
    if let Some(refusal) = refusal {
        return Err(io::Error::other(refusal));
    }
    let mut link = Link::new(stream);
    let greeting = Greeting::parse(&link.read_packet().await?.payload)?;
    if !login.is_supported_by(&greeting) || greeting.dialect.is_mariadb != login.dialect.is_mariadb {
        tokio::spawn(handshake::finish(link.into_stream()));
        return Err(io::Error::new(
            io::ErrorKind::Unsupported,
            "the server lacks a capability of the session",
        ));
    }
    Ok((authenticate(link, &greeting, login, &password, address, &settings.tls.for_servers).await?, greeting))
}

/// Logs in with a password.
pub async fn authenticate(
    server: Link,
    greeting: &Greeting,
    login: &Login,
    password: &str,
    address: &Address,
    tls: &ServerTls,
) -> io::Result<Link> {
    let denied = |text: String| io::Error::new(io::ErrorKind::PermissionDenied, text);
    let mut nonce = greeting.nonce.clone();
    let plugin = match AuthPlugin::from_bytes(&greeting.plugin) {
        AuthPlugin::CachingSha2Password => AuthPlugin::CachingSha2Password,
        _ => AuthPlugin::MysqlNativePassword,
    };
    let response = login.repeated(plugin.as_bytes(), &prove(&plugin, password, &nonce).unwrap_or_default());
    let mut server = send_response(server, login, &response, address, tls).await?;
    for _ in 0..ROUNDS_MAX {
        let Packet { sequence, payload } = server.read_packet().await?;
        let answer = match &payload[..] {
            [OK, ..] => return Ok(server),
            [ERROR, rest @ ..] if rest.starts_with(&ER_ACCESS_DENIED.to_le_bytes()) => {
                return Err(WrongPassword(error_text(&payload)).into());
            }
            [ERROR, low, high, ..] if PASSING_DENIALS.contains(&u16::from_le_bytes([*low, *high])) => {
                return Err(io::Error::new(
                    io::ErrorKind::PermissionDenied,
                    PassingDenial(error_text(&payload)),
                ));
            }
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
