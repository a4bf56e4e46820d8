//! Errors between this node and one server. Verdicts depend on the difference between a refused connection, a
//! timeout, a closed connection and an overloaded server (P12).

use std::{io, time::Duration};

use mysql_async::{DriverError, Error, IoError, ServerError};
use mysql_common::proto::codec::error::PacketCodecError;

use super::Resource;
use quorate_model::{
    address::Address,
    text::{redact_passwords, sanitize_text},
};

/// The longest server error message that is kept. Genuine messages have fewer than 512 characters.
const MESSAGE_MAX: usize = 512;
/// The longest plug-in name and SQLSTATE that are kept.
const NAME_MAX: usize = 64;
const STATE_MAX: usize = 5;

/// The reason why a connection or a query failed. Only [`SessionError::Server`] leaves the session usable.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SessionError {
    /// Nothing is listening on the port (ECONNREFUSED).
    #[error("connection refused: nothing is listening on that port")]
    Refused,
    /// The host name does not resolve, or the network reports the host as unreachable.
    #[error("unreachable: {0}")]
    Unreachable(String),
    /// A timeout expired. A statement that was sent may still take effect on the server.
    #[error("{}", timeout_text(awaited, after.as_millis()))]
    Silent {
        /// What did not arrive: `connection`, `greeting`, `login`, `answer` or `binlog`.
        awaited: &'static str,
        /// The time waited.
        after: Duration,
    },
    /// The server, or something in between, closed the connection.
    #[error("connection closed: {0}")]
    Closed(String),
    /// The service on that port does not speak the MySQL protocol.
    #[error("not a MySQL or MariaDB port: {0}")]
    NotMySql(String),
    /// The server refused the login.
    #[error("access denied ({code}): {message}")]
    AccessDenied { code: u16, message: String },
    /// The node has not connected, because it could not tell whether the server may have its password.
    #[error(
        "it gets no password, because no operator has named it and this node has no CA to verify it with. If it is \
         yours, run `quorate discover {0}`"
    )]
    Unnamed(Address),
    /// The server is alive but has reached a connection limit.
    #[error("too many connections ({code}): {message}")]
    TooManyConnections { code: u16, message: String },
    /// The server reports that it is shutting down.
    #[error("the server is shutting down ({code}): {message}")]
    ShuttingDown { code: u16, message: String },
    /// `offline_mode` is on and this account lacks CONNECTION_ADMIN.
    #[error("the server is in offline mode: {message}")]
    OfflineMode { message: String },
    /// The TLS handshake or configuration failed.
    #[error("TLS: {0}")]
    Tls(String),
    /// The server does not offer TLS, which the account requires.
    #[error("TLS: the server offers no TLS, but this node's configuration requires it")]
    NoTls,
    /// A statement failed on the server. The session remains usable.
    #[error("error {code} ({state}): {message}")]
    Server {
        code: u16,
        /// SQLSTATE.
        state: String,
        message: String,
    },
    /// The server's response could not be understood.
    #[error("unexpected response: {0}")]
    Protocol(String),
    /// A statement failed on a server that is older than the oldest supported version.
    #[error("{0}")]
    Unsupported(String),
    /// This node could not connect for lack of its own resources, which says nothing about the server.
    #[error("this node has run out of {0}")]
    Exhausted(Resource),
}

fn timeout_text(awaited: &impl std::fmt::Display, after_ms: u128) -> String {
    match after_ms {
        0 => format!("the deadline had passed before the {awaited} could be awaited"),
        _ => format!("no {awaited} within {after_ms} ms"),
    }
}

impl SessionError {
    /// Returns advice for the operator, if the message alone does not suggest a fix.
    pub fn remedy(&self) -> Option<&'static str> {
        Some(match self {
            Self::Refused => "start the server, or correct the address",
            Self::Unreachable(_) => {
                "correct the host name, or fix the network between this node and the server"
            }
            Self::Silent { .. } => {
                "check whether the server is frozen, or whether a firewall drops this node's packets"
            }
            Self::NotMySql(_) => "use the port on which the server accepts clients",
            Self::AccessDenied { .. } => {
                "correct the user or password in `[servers]` of this node's configuration (or in the \
                 cluster's `[credentials]`), or the account on the server"
            }
            Self::TooManyConnections { .. } => "free connections or raise max_connections, then try again",
            Self::ShuttingDown { .. } => "try again when the server has restarted",
            Self::OfflineMode { .. } => {
                "grant the account CONNECTION_ADMIN (SUPER on MySQL 5.7), or turn offline_mode off"
            }
            Self::Unsupported(_) => "upgrade the server",
            Self::Exhausted(resource) => resource.remedy(),
            Self::Unnamed(_)
            | Self::Closed(_)
            | Self::Tls(_)
            | Self::NoTls
            | Self::Server { .. }
            | Self::Protocol(_) => {
                return None;
            }
        })
    }

    /// Returns the server's error number, if it sent one.
    pub fn code(&self) -> Option<u16> {
        match self {
            Self::AccessDenied { code, .. }
            | Self::TooManyConnections { code, .. }
            | Self::ShuttingDown { code, .. }
            | Self::Server { code, .. } => Some(*code),
            Self::OfflineMode { .. } => Some(3032),
            _ => None,
        }
    }

    /// Returns whether the session is still usable after this error.
    pub fn keeps_session(&self) -> bool {
        matches!(self, Self::Server { .. })
    }

    /// Classifies a server error by its number (MySQL 9.x and MariaDB 10.11 server error references).
    pub(super) fn from_server(code: u16, state: &str, message: &str) -> Self {
        let message = sanitize_text(&redact_passwords(message.trim()), MESSAGE_MAX);
        match code {
            // Wrong password or account, host not allowed or blocked, locked or expired account; 1524: the
            // account's plugin is not loaded; 1698 and 4151: MariaDB.
            1044 | 1045 | 1129 | 1130 | 1524 | 1698 | 1820 | 1862 | 3118 | 4151 => {
                Self::AccessDenied { code, message }
            }
            1040 | 1203 | 1226 => Self::TooManyConnections { code, message },
            1053 | 3168 => Self::ShuttingDown { code, message },
            3032 => Self::OfflineMode { message },
            // Our session was killed, or timed out while idle; 1927: MariaDB.
            1927 | 3169 | 4031 => Self::Closed(format!("{message} ({code})")),
            _ => Self::Server { code, state: sanitize_text(state, STATE_MAX), message },
        }
    }

    /// Returns the error for data that must not be accepted. `what` completes "the server sent".
    pub(super) fn from_violation(what: String) -> Self {
        Self::Protocol(format!("the server sent {what}"))
    }

    /// Classifies an error on a connection that was established.
    pub(super) fn from_open_socket(error: &io::Error) -> Self {
        Resource::lacking_in(error).map_or_else(|| Self::Closed(error.to_string()), Resource::ran_out)
    }

    /// Classifies an error while connecting.
    pub(super) fn from_io(error: &io::Error) -> Self {
        use io::ErrorKind::{
            BrokenPipe, ConnectionAborted, ConnectionRefused, ConnectionReset, UnexpectedEof,
        };
        if let Some(resource) = Resource::lacking_in(error) {
            return resource.ran_out();
        }
        match error.kind() {
            ConnectionRefused => Self::Refused,
            ConnectionReset | ConnectionAborted | BrokenPipe | UnexpectedEof => {
                Self::Closed(error.to_string())
            }
            _ => Self::Unreachable(error.to_string()),
        }
    }
}

impl From<Error> for SessionError {
    fn from(error: Error) -> Self {
        match error {
            Error::Server(ServerError { code, message, state }) => Self::from_server(code, &state, &message),
            // The driver reports a packet above its limit as an I/O error, although the connection has not failed.
            Error::Io(IoError::Io(error))
                if error.kind() == io::ErrorKind::InvalidData
                    || matches!(
                        error.get_ref().and_then(|inner| inner.downcast_ref()),
                        Some(PacketCodecError::PacketTooLarge)
                    ) =>
            {
                Self::Protocol(sanitize_text(&error.to_string(), MESSAGE_MAX))
            }
            Error::Io(IoError::Io(error)) => Self::from_open_socket(&error),
            Error::Io(IoError::Tls(error)) => Self::Tls(format!("{error}")),
            Error::Driver(DriverError::ConnectionClosed) => Self::Closed("end of stream".to_owned()),
            Error::Driver(DriverError::UnknownAuthPlugin { name }) => Self::AccessDenied {
                code: 2059,
                message: format!(
                    // MySQL names a random plug-in for an unknown account, to hide that it is unknown.
                    "the account does not exist for this host, or uses an authentication plug-in that Quorate does not \
                     support (the server asked for `{}`)",
                    sanitize_text(&name, NAME_MAX)
                ),
            },
            // The payload may contain a secret that the server echoed, so only its length is reported.
            Error::Driver(DriverError::UnexpectedPacket { payload }) => {
                Self::Protocol(format!("an unrecognized packet of {} bytes", payload.len()))
            }
            Error::Driver(error) => Self::Protocol(sanitize_text(&error.to_string(), MESSAGE_MAX)),
            Error::Other(error) => Self::Protocol(sanitize_text(&error.to_string(), MESSAGE_MAX)),
            Error::Url(error) => Self::Protocol(error.to_string()),
        }
    }
}
