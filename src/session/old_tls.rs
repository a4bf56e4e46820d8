//! Recognizes a TLS handshake that failed because the server offers only TLS 1.0 and 1.1, which rustls does
//! not implement.

use super::{SessionError, greeting::Greeting};
use quorate_model::server::Flavor;

/// How rustls reports a server that selects an older protocol version, or rejects the offered ones.
const VERSION_ERRORS: [&str; 2] = ["ServerDoesNotSupportTls12Or13", "ProtocolVersion"];

/// Returns an error that names the cause, if `error` ended a TLS login because of the server's TLS version.
///
/// MySQL's community builds before 5.7.28 use yaSSL, which has no TLS 1.2. It shares no cipher with rustls,
/// and aborts the handshake without saying why.
pub(super) fn explain(error: &SessionError, greeting: &Greeting) -> Option<SessionError> {
    let may_use_yassl = greeting.flavor == Flavor::MySql && !greeting.version.at_least((5, 7, 28));
    let (SessionError::Tls(why) | SessionError::Closed(why)) = error else { return None };
    let is_old =
        VERSION_ERRORS.iter().any(|name| why.contains(name)) || may_use_yassl && !why.contains("certificate");
    (greeting.tls && is_old).then(|| {
        let fix = match may_use_yassl {
            true => "MySQL community builds before 5.7.28 offer only TLS 1.0 and 1.1: upgrade the server",
            false => "Add TLSv1.2 to the server's tls_version",
        };
        SessionError::Tls(format!("the handshake failed ({why}). Quorate needs TLS 1.2 or later. {fix}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_handshake_failures_of_old_servers_are_explained() {
        let tls = |why: &str| SessionError::Tls(why.to_owned());
        let closed = || SessionError::Closed("tls handshake eof".to_owned());
        for (version, error, fix) in [
            ("5.7.20", closed(), Some("upgrade the server")),
            ("5.7.20", tls("invalid peer certificate: UnknownIssuer"), None),
            ("5.7.44", closed(), None),
            ("8.0.11", tls("received fatal alert: ProtocolVersion"), Some("tls_version")),
        ] {
            let greeting = Greeting { flavor: Flavor::MySql, version: version.parse().unwrap(), tls: true };
            let found = explain(&error, &greeting).map(|error| error.to_string());
            assert_eq!(found.is_some(), fix.is_some(), "{version} {error}");
            assert!(found.zip(fix).is_none_or(|(text, fix)| text.ends_with(fix)), "{version} {error}");
        }
    }
}
