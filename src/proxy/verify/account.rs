//! The database account with which the proxy reads the semi-sync counters. It needs no privilege.

use std::{fmt, io, path::PathBuf, time::Duration};

use anyhow::Context as _;
use tokio::{task::spawn_blocking, time::timeout};

use crate::{
    dial::{self, ServerConnection},
    handshake,
    protocol::{
        handshake::{Greeting, Login},
        response::Format,
    },
    session::{link::Link, login, settings::ServerTls},
    spec::ServerVerification,
};
use quorate_model::address::Address;
use quorate_wire::{resolver::Resolver, text_file};

pub const NO_ACCOUNT: &str = "the proxy has no database account; give it one with --password-file or \
     QUORATE_PROXY_PASSWORD_FILE, or add the listener option verify=off, with which a failover can lose writes that \
     clients saw succeed";
const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);

pub struct Account {
    user: String,
    /// It is read at every login, so a new password needs no reload.
    password_file: PathBuf,
    tls: ServerTls,
    /// Whether the account logs in only to servers that it has verified.
    verifies: bool,
}

impl fmt::Debug for Account {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Account").field("user", &self.user).finish_non_exhaustive()
    }
}

impl Account {
    /// Fails if a file cannot be read.
    pub fn new(user: String, password_file: PathBuf, server_ca: Option<PathBuf>) -> anyhow::Result<Self> {
        anyhow::ensure!(!user.is_empty(), "--user is empty");
        read_password(password_file.clone())?;
        let verifies = server_ca.is_some();
        let verification = server_ca
            .map_or(ServerVerification::None, |file| ServerVerification::Ca { file, check_name: false });
        Ok(Self {
            user,
            password_file,
            tls: ServerTls::load(&verification).context("cannot set up TLS")?,
            verifies,
        })
    }

    /// Logs in, over TLS if that works with the server. Errors of the kind `PermissionDenied` are about the account.
    pub async fn log_in(&self, server: &Address, proxy_header: &str) -> io::Result<(Link, Greeting, Format)> {
        let file = self.password_file.clone();
        let password = spawn_blocking(move || read_password(file)).await??;
        let mut tries_tls = true;
        loop {
            // A frozen server would count every abandoned attempt against `max_connect_errors` when it thaws.
            let ServerConnection { stream, refusal } =
                dial::connect(Resolver::system(), server, proxy_header).await?;
            if let Some(refusal) = refusal {
                return Err(io::Error::other(refusal));
            }
            let mut link = Link::new(stream);
            let greeting = Greeting::parse(&timeout(LOGIN_TIMEOUT, link.read_packet()).await??.payload)?;
            if self.verifies && !greeting.offers_tls() {
                tokio::spawn(handshake::finish(link.into_stream()));
                return Err(unverified("it offers no TLS"));
            }
            let own = Login::own(&self.user, &greeting, tries_tls && greeting.offers_tls())?;
            let logging_in = login::authenticate(link, &greeting, &own, &password, server, &self.tls);
            match timeout(LOGIN_TIMEOUT, logging_in).await? {
                Ok(link) => return Ok((link, greeting, own.format)),
                Err(error) if self.verifies && error.kind() == io::ErrorKind::InvalidData => {
                    return Err(unverified(error));
                }
                // Old servers offer only versions of TLS that the proxy does not.
                Err(error) if own.uses_tls() && error.kind() == io::ErrorKind::InvalidData => {
                    tries_tls = false
                }
                Err(error) if login::is_passing_denial(&error) => {
                    return Err(io::Error::other(error.to_string()));
                }
                Err(error) => return Err(error),
            }
        }
    }
}

fn unverified(why: impl fmt::Display) -> io::Error {
    io::Error::new(
        io::ErrorKind::PermissionDenied,
        format!("the server cannot be verified with --server-ca: {why}"),
    )
}

/// Reads the first line of the file.
fn read_password(file: PathBuf) -> io::Result<String> {
    text_file::read_secret(&file).map_err(|error| {
        io::Error::new(io::ErrorKind::PermissionDenied, format!("cannot read {}: {error}", file.display()))
    })
}
