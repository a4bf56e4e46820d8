//! The credentials with which a node logs in to servers. No `Debug` or `Display` output here reveals a
//! secret.

use std::{
    fmt,
    path::PathBuf,
    sync::{Arc, PoisonError, RwLock},
};

/// A password, which always prints as `***`. Clones share the value, so replacing it updates all of them.
#[derive(Clone)]
pub struct Secret(Arc<RwLock<String>>);

impl Secret {
    pub fn new(text: impl Into<String>) -> Self {
        Self(Arc::new(RwLock::new(text.into())))
    }

    /// Returns the password. Use it only for the login packet or a `CHANGE ...` statement.
    pub fn expose(&self) -> String {
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Sets the password for all future logins. Returns whether it changed.
    pub fn replace(&self, text: &str) -> bool {
        let mut current = self.0.write().unwrap_or_else(PoisonError::into_inner);
        let changed = *current != text;
        if changed {
            *current = text.into();
        }
        changed
    }
}

impl PartialEq for Secret {
    fn eq(&self, other: &Self) -> bool {
        self.expose() == other.expose()
    }
}

impl Eq for Secret {}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

/// Whether a connection uses TLS, and which certificates it trusts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Tls {
    /// Plain TCP. `caching_sha2_password` then encrypts the password with the server's RSA key, which a
    /// man-in-the-middle can replace. Use this on trusted networks only.
    Off,
    /// TLS if that works with the server, whose certificate is not verified.
    Preferred,
    /// The login fails without TLS.
    Required {
        /// The PEM file of the CA that signed the servers' certificates. `None` means the public CAs.
        ca: Option<PathBuf>,
        /// The PEM files of this node's client certificate and key, if servers require them.
        identity: Option<(PathBuf, PathBuf)>,
        /// The name to expect in the certificate, instead of the server's host name.
        host_name: Option<String>,
        /// Whether to verify the certificate's name. MySQL's auto-generated certificates have no usable name
        /// (MySQL 8.4 manual, 8.3.3.1), so only their CA can be verified.
        check_name: bool,
    },
}

/// A database account and its TLS settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Account {
    pub user: String,
    pub password: Secret,
    pub tls: Tls,
}

impl Account {
    /// Returns an account that logs in over plain TCP.
    pub fn plain(user: impl Into<String>, password: impl Into<String>) -> Self {
        Self { user: user.into(), password: Secret::new(password), tls: Tls::Off }
    }
}

/// What a session is used for. The server shows it in the connection's attributes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// Reading facts.
    Probe,
    /// Executing steps.
    Executor,
}

impl Purpose {
    /// Returns the value of the connection attribute `quorate_purpose`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Probe => "probe",
            Self::Executor => "executor",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debug_output_hides_the_password() {
        let account = Account::plain("quorate", "canary-5e1f");
        assert!(!format!("{account:?} {account:#?}").contains("canary"));
        let held = account.clone();
        assert!(account.password.replace("canary-77aa") && !account.password.replace("canary-77aa"));
        assert_eq!(held.password.expose(), "canary-77aa", "clones must see the new password");
        account.password.replace("canary-5e1f");
        assert_eq!(account.password.expose(), "canary-5e1f");
    }
}
