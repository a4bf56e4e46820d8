//! The packets of a login: the server's greeting, the client's response, and `COM_CHANGE_USER`.
//!
//! The first login is passed on with as few bytes changed as possible, so its packets are edited in place.

use mysql_common::{
    constants::{CapabilityFlags as Flags, MariadbCapabilities},
    io::{BufMutExt as _, ParseBuf},
    packets::HandshakePacket,
};

use super::{Malformed, response::Format, snapshot::Dialect};

/// The capabilities that change the protocol in ways that the proxy does not follow.
const NOT_FOLLOWED: Flags = Flags::CLIENT_ZSTD_COMPRESSION_ALGORITHM
    .union(Flags::CLIENT_OPTIONAL_RESULTSET_METADATA)
    .union(Flags::CLIENT_QUERY_ATTRIBUTES)
    .union(Flags::CLIENT_PROGRESS_OBSOLETE);
/// The only extension of MariaDB that is offered. It changes nothing but the content of column definitions.
const EXTENSIONS: MariadbCapabilities = MariadbCapabilities::MARIADB_CLIENT_EXTENDED_METADATA;
/// The capabilities on which the client and the proxy rely after the login.
const RELIED_ON: Flags = Flags::CLIENT_DEPRECATE_EOF
    .union(Flags::CLIENT_SESSION_TRACK)
    .union(Flags::CLIENT_SSL)
    .union(Flags::CLIENT_FOUND_ROWS)
    .union(Flags::CLIENT_MULTI_STATEMENTS)
    .union(Flags::CLIENT_MULTI_RESULTS)
    .union(Flags::CLIENT_PS_MULTI_RESULTS);
/// The length of the fixed part of a client's response. A request for TLS has only this part.
const FIXED_PART: usize = 32;
/// Offsets in the greeting, from the connection id on.
const LOW_FLAGS_AT: usize = 13;
const HIGH_FLAGS_AT: usize = 18;
const NONCE_LENGTH_AT: usize = 20;
const EXTENSIONS_AT: usize = 27;

/// A server's first packet.
#[derive(Debug, Clone)]
pub struct Greeting {
    payload: Vec<u8>,
    /// The offset of the connection id in the payload.
    id_at: usize,
    flags: Flags,
    extensions: MariadbCapabilities,
    pub connection_id: u32,
    pub dialect: Dialect,
    pub nonce: Vec<u8>,
    pub plugin: Vec<u8>,
}

impl Greeting {
    pub fn parse(payload: &[u8]) -> Result<Self, Malformed> {
        let malformed = Malformed("the server's greeting");
        let id_at = payload.iter().position(|byte| *byte == 0).ok_or(malformed)? + 1;
        // The library's parser overflows on a larger nonce length.
        if payload[0] != 10 || payload.get(id_at + NONCE_LENGTH_AT).is_none_or(|length| *length > 127) {
            return Err(malformed);
        }
        let packet: HandshakePacket<'_> = ParseBuf(payload).parse(()).map_err(|_| malformed)?;
        Ok(Self {
            payload: payload.to_vec(),
            id_at,
            flags: packet.capabilities(),
            extensions: packet.mariadb_ext_capabilities(),
            connection_id: packet.connection_id(),
            dialect: Dialect::of_version(&packet.server_version_str()),
            nonce: packet.nonce(),
            plugin: packet.auth_plugin_name_ref().unwrap_or_default().to_vec(),
        })
    }

    pub(crate) fn offers_tls(&self) -> bool {
        self.flags.contains(Flags::CLIENT_SSL)
    }

    fn offered(&self, has_certificate: bool) -> Flags {
        let offered = self.flags.difference(NOT_FOLLOWED);
        if has_certificate { offered } else { offered.difference(Flags::CLIENT_SSL) }
    }

    /// Returns the greeting for the client, with this connection id and only the capabilities that the proxy
    /// follows.
    pub fn for_client(&self, connection_id: u32, has_certificate: bool) -> Vec<u8> {
        let mut payload = self.payload.clone();
        let mut put =
            |at: usize, bytes: &[u8]| payload[self.id_at + at..][..bytes.len()].copy_from_slice(bytes);
        let flags = self.offered(has_certificate).bits().to_le_bytes();
        put(0, &connection_id.to_le_bytes());
        put(LOW_FLAGS_AT, &flags[..2]);
        put(HIGH_FLAGS_AT, &flags[2..]);
        put(EXTENSIONS_AT, &self.extensions.intersection(EXTENSIONS).bits().to_le_bytes());
        payload
    }
}

/// Returns whether the client's first packet asks for TLS.
pub fn asks_for_tls(payload: &[u8]) -> bool {
    ParseBuf(payload).checked_eat_u32_le().is_some_and(|flags| flags & Flags::CLIENT_SSL.bits() != 0)
}

/// What a client's login agreed on, which a login on another server must repeat.
#[derive(Debug, Clone)]
pub struct Login {
    /// The capabilities towards the server.
    flags: Flags,
    extensions: MariadbCapabilities,
    /// The maximum packet size and the collation.
    limits: [u8; 5],
    attributes: Vec<u8>,
    pub user: Vec<u8>,
    pub(super) schema: Vec<u8>,
    pub format: Format,
    /// The client compresses its packets.
    pub(crate) is_compressed: bool,
    /// The nonce in the greeting that the client got.
    pub(crate) nonce: Vec<u8>,
    /// The dialect of the session's current server.
    pub(crate) dialect: Dialect,
}

/// The fields of `COM_CHANGE_USER`.
pub(crate) struct ChangeUser<'a> {
    pub user: &'a [u8],
    pub proof: &'a [u8],
    schema: &'a [u8],
    collation: Option<u16>,
    attributes: &'a [u8],
}

impl Login {
    /// Parses the client's response to `greeting`. `uses_tls` says whether the server gets it over TLS.
    pub fn parse(payload: &[u8], greeting: &Greeting, uses_tls: bool) -> Result<Self, Malformed> {
        let malformed = Malformed("the client's login");
        let (fixed, rest) = payload.split_first_chunk::<FIXED_PART>().ok_or(malformed)?;
        let number = |at: usize| ParseBuf(&fixed[at..]).eat_u32_le();
        // MariaDB clears `CLIENT_LONG_PASSWORD` to announce its extensions, and its clients do the same.
        let mut flags =
            Flags::from_bits_retain(number(0)) & (greeting.offered(false) | Flags::CLIENT_LONG_PASSWORD);
        if !flags.contains(Flags::CLIENT_PROTOCOL_41 | Flags::CLIENT_SECURE_CONNECTION) {
            return Err(Malformed("a login from before MySQL 4.1"));
        }
        let is_compressed = flags.contains(Flags::CLIENT_COMPRESS);
        let wanted = Flags::from_bits_retain(number(0)) & greeting.flags;
        if wanted.contains(Flags::CLIENT_ZSTD_COMPRESSION_ALGORITHM) && !is_compressed {
            return Err(Malformed(
                "a login with zstd compression, which this listener does not offer; use zlib",
            ));
        }
        let format = Format {
            deprecates_eof: flags.contains(Flags::CLIENT_DEPRECATE_EOF),
            tracks_session: flags.contains(Flags::CLIENT_SESSION_TRACK),
        };
        flags.remove(Flags::CLIENT_COMPRESS);
        flags.set(Flags::CLIENT_SSL, uses_tls);
        let mut rest = ParseBuf(rest);
        let user = rest.eat_null_str().to_vec();
        let (schema, attributes) = schema_and_attributes(rest, flags).unwrap_or_default();
        Ok(Self {
            flags,
            extensions: MariadbCapabilities::from_bits_retain(number(28)) & greeting.extensions & EXTENSIONS,
            limits: [fixed[4], fixed[5], fixed[6], fixed[7], fixed[8]],
            attributes: attributes.to_vec(),
            schema: schema.to_vec(),
            is_compressed,
            nonce: greeting.nonce.clone(),
            dialect: greeting.dialect,
            user,
            format,
        })
    }

    /// Returns the login for a session of the proxy's own.
    pub(crate) fn own(user: &str, greeting: &Greeting, uses_tls: bool) -> Result<Self, Malformed> {
        const UTF8MB4: u8 = 45;
        let flags = Flags::CLIENT_LONG_PASSWORD | Flags::CLIENT_PROTOCOL_41 | Flags::CLIENT_SECURE_CONNECTION;
        let (flags, packet_max) = (flags.bits().to_le_bytes(), (1_u32 << 24).to_le_bytes());
        Self::parse(
            &[&flags[..], &packet_max, &[UTF8MB4], &[0; 23], user.as_bytes(), &[0; 2]].concat(),
            greeting,
            uses_tls,
        )
    }

    pub fn uses_tls(&self) -> bool {
        self.flags.contains(Flags::CLIENT_SSL)
    }

    /// Returns whether the client can answer a request to switch the authentication plugin.
    pub(crate) fn has_plugins(&self) -> bool {
        self.flags.contains(Flags::CLIENT_PLUGIN_AUTH)
    }

    /// Records the effect of `COM_SET_OPTION`.
    pub fn set_multi_statements(&mut self, enabled: bool) {
        self.flags.set(Flags::CLIENT_MULTI_STATEMENTS, enabled);
    }

    /// Returns whether a session with this login can continue on the server that sent `greeting`.
    pub fn is_supported_by(&self, greeting: &Greeting) -> bool {
        greeting.flags.contains(self.flags & RELIED_ON) && greeting.extensions.contains(self.extensions)
    }

    fn fixed_part(&self, flags: Flags) -> Vec<u8> {
        [&flags.bits().to_le_bytes()[..], &self.limits, &[0; 19], &self.extensions.bits().to_le_bytes()]
            .concat()
    }

    /// Returns the client's own response with the capabilities for the server. Its fixed part alone is the
    /// request for TLS.
    pub fn first(&self, payload: &[u8]) -> Vec<u8> {
        [&self.fixed_part(self.flags)[..], payload.get(FIXED_PART..).unwrap_or_default()].concat()
    }

    /// Returns the response for a login by the proxy. It names no schema, because access to the schema may
    /// depend on a role that is set later.
    pub fn repeated(&self, plugin: &[u8], proof: &[u8]) -> Vec<u8> {
        let added = Flags::CLIENT_PLUGIN_AUTH
            | Flags::CLIENT_PLUGIN_AUTH_LENENC_CLIENT_DATA
            | Flags::CLIENT_CONNECT_ATTRS;
        let mut payload = self.fixed_part(self.flags.union(added).difference(Flags::CLIENT_CONNECT_WITH_DB));
        payload.extend([&self.user[..], b"\0"].concat());
        payload.put_lenenc_str(proof);
        payload.extend([plugin, b"\0"].concat());
        payload.put_lenenc_str(&self.attributes);
        payload
    }

    /// Parses `COM_CHANGE_USER`, and returns its user and the payload for the server.
    ///
    /// After a move, the client's proof is for the nonce of another server. Naming a plugin that no account
    /// uses makes the server send its own nonce.
    pub fn change_user(&self, payload: &[u8], has_moved: bool) -> Option<(Vec<u8>, Vec<u8>)> {
        let ChangeUser { user, schema, collation, attributes, .. } = self.parse_change_user(payload)?;
        if !has_moved {
            return Some((user.to_vec(), payload.to_vec()));
        }
        let collation = collation.unwrap_or(self.limits[4].into()).to_le_bytes();
        let mut edited =
            [&payload[..1], user, b"\0\0", schema, b"\0", &collation, b"quorate_proxy\0"].concat();
        edited.put_lenenc_str(attributes);
        Some((user.to_vec(), edited))
    }

    pub(crate) fn parse_change_user<'a>(&self, payload: &'a [u8]) -> Option<ChangeUser<'a>> {
        let mut rest = ParseBuf(payload.get(1..)?);
        let (user, proof, schema) = (rest.eat_null_str(), rest.checked_eat_u8_str()?, rest.eat_null_str());
        let collation = rest.checked_eat_u16_le();
        if self.has_plugins() {
            rest.eat_null_str();
        }
        Some(ChangeUser {
            user,
            proof,
            schema,
            collation,
            attributes: rest.checked_eat_lenenc_str().unwrap_or_default(),
        })
    }

    /// Records a successful `COM_CHANGE_USER`. Returns whether a login can repeat its collation.
    pub(crate) fn on_user_changed(&mut self, change: &ChangeUser<'_>) -> bool {
        (self.user, self.schema) = (change.user.to_vec(), change.schema.to_vec());
        let collation = change.collation.and_then(|number| u8::try_from(number).ok());
        self.limits[4] = collation.unwrap_or(self.limits[4]);
        collation.is_some()
    }
}

/// Returns the request for TLS that precedes this response to a greeting.
pub fn tls_request(response: &[u8]) -> &[u8] {
    &response[..FIXED_PART.min(response.len())]
}

/// Returns the schema and the connection attributes from the part of a login that follows the user.
fn schema_and_attributes(mut rest: ParseBuf<'_>, flags: Flags) -> Option<(&[u8], &[u8])> {
    match flags.contains(Flags::CLIENT_PLUGIN_AUTH_LENENC_CLIENT_DATA) {
        true => rest.checked_eat_lenenc_str()?,
        false => rest.checked_eat_u8_str()?,
    };
    let [schema, _plugin] = [Flags::CLIENT_CONNECT_WITH_DB, Flags::CLIENT_PLUGIN_AUTH]
        .map(|field| if flags.contains(field) { rest.eat_null_str() } else { &[] });
    let attributes = rest.checked_eat_lenenc_str().filter(|_| flags.contains(Flags::CLIENT_CONNECT_ATTRS));
    Some((schema, attributes.unwrap_or_default()))
}
