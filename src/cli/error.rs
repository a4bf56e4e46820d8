//! Errors of the client subcommands. Each has a message, a JSON form and an exit code.
use std::{collections::BTreeMap, error::Error as _};

use serde_json::{Value, json};
use tonic::{Code, Status};
use tonic_types::{ErrorInfo, StatusExt as _};

/// The request was refused or failed.
pub const EXIT_FAILED: u8 = 1;
/// The command line is invalid.
pub const EXIT_USAGE: u8 = 2;
/// No node is reachable.
pub const EXIT_UNREACHABLE: u8 = 3;
/// The group has no leader.
pub const EXIT_NO_LEADER: u8 = 4;
/// `check` found problems.
pub(crate) const EXIT_FOUND: u8 = 5;

/// The failure of a subcommand.
#[derive(Debug)]
pub struct CliError {
    /// The process's exit code.
    pub exit: u8,
    /// A stable upper-case identifier, such as `CLUSTER_BLOCKED`.
    pub reason: String,
    /// The human-readable message.
    pub text: String,
    /// Details of a refusal, by name.
    pub metadata: BTreeMap<String, String>,
}

impl CliError {
    /// Creates a usage error that clap cannot detect.
    pub fn usage(text: impl Into<String>) -> Self {
        Self::new(EXIT_USAGE, "USAGE", text)
    }

    /// Creates an error for a failure in the client itself.
    pub fn local(text: impl Into<String>) -> Self {
        Self::new(EXIT_FAILED, "FAILED", text)
    }

    pub fn new(exit: u8, reason: &str, text: impl Into<String>) -> Self {
        Self { exit, reason: reason.into(), text: text.into(), metadata: BTreeMap::new() }
    }

    /// Converts a node's gRPC error.
    pub fn from_status(status: &Status) -> Self {
        let Some(info) = error_info(status) else {
            return Self::local(format!("{}: {}", status.code(), status.message()));
        };
        let exit = match info.reason.as_str() {
            "NO_LEADER" | "NOT_LEADER" | "NO_QUORUM" | "NOT_INITIALISED" | "NOT_A_MEMBER" => EXIT_NO_LEADER,
            _ => EXIT_FAILED,
        };
        let metadata = info.metadata.into_iter().collect();
        Self { exit, reason: info.reason, text: status.message().to_owned(), metadata }
    }

    /// Formats the error for a terminal.
    pub fn human(&self) -> String {
        let what = match (self.exit, self.reason.as_str()) {
            (EXIT_USAGE, _) => "usage",
            (EXIT_FAILED, "FATE_UNKNOWN") => "unknown",
            (EXIT_FAILED, "FAILED" | "NOT_SUCCEEDED" | "INTERNAL") => "failed",
            (EXIT_FAILED, _) => "refused",
            _ => "error",
        };
        format!("{what}: {}", self.text)
    }

    /// Formats the error for `--json`.
    pub fn json(&self) -> Value {
        json!({"error": {"reason": self.reason, "text": self.text, "metadata": self.metadata}})
    }
}

/// Returns the `ErrorInfo` that a node attaches to its errors, or `None` if the error came from the
/// transport.
pub fn error_info(status: &Status) -> Option<ErrorInfo> {
    status.get_details_error_info()
}

/// Returns whether the transport failed: the node was unreachable or the connection broke.
pub fn is_transport(status: &Status) -> bool {
    let codes = [Code::Unavailable, Code::Cancelled, Code::Unknown, Code::DeadlineExceeded];
    // A node's errors have a reason. Only errors raised on this side have a source.
    error_info(status).is_none() && (codes.contains(&status.code()) || status.source().is_some())
}

/// Describes the root cause of a transport failure.
pub(crate) fn transport_text(status: &Status) -> String {
    let mut cause = status.source();
    let mut text = status.message().to_owned();
    while let Some(error) = cause {
        text = error.to_string();
        cause = error.source();
    }
    explain_tls(text)
}

/// Prefixes an error from the TLS or HTTP/2 library with what it means for the user.
fn explain_tls(text: String) -> String {
    // A node that rejects a certificate closes the connection, and its TLS alert does not always arrive
    // first.
    let closed = "the node closed the connection; check that it accepts your certificate, or whether it \
         requires TLS (--tls-ca, --tls-cert and --tls-key)";
    for (pattern, meaning) in [
        ("CertificateExpired", "your certificate has expired"),
        ("UnknownIssuer", "the node's certificate was not signed by the CA in --tls-ca"),
        ("BadSignature", "the node's certificate was not signed by the CA in --tls-ca"),
        ("Expired", "the node's certificate has expired"),
        ("certificate expired", "the node's certificate has expired"),
        ("NotValidYet", "the node's certificate is not valid yet; check the clocks"),
        ("NotValidForName", "the node's certificate is for another name; see --tls-name"),
        ("CertificateRequired", "the node requires a client certificate; pass --tls-cert and --tls-key"),
        ("UnknownCA", "the node does not trust the CA that signed your certificate"),
        ("DecryptError", "the node does not trust the CA that signed your certificate"),
        ("alert: BadCertificate", "the node does not accept your certificate"),
        ("alert: CertificateUnknown", "the node does not accept your certificate"),
        ("InvalidContentType", "the node does not use TLS; omit --tls-ca"),
        ("connection closed", closed),
        ("http2 error", closed),
        ("broken pipe", closed),
        ("reset by peer", closed),
    ] {
        if text.contains(pattern) {
            return format!("{meaning} ({text})");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A client without TLS gets any of these errors, depending on whether its write or the node's alert
    /// comes first.
    #[test]
    fn a_closed_connection_suggests_the_tls_options() {
        for text in
            ["stream closed because of a broken pipe", "connection closed", "connection reset by peer"]
        {
            let message = explain_tls(text.to_owned());
            assert!(message.contains("--tls-ca") && message.contains("certificate"), "{message}");
        }
    }
}
