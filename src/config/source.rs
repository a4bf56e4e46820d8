//! Builds configuration errors that name the line and the key. The line's text is never shown, because it
//! could contain a password that was written there by mistake.

use std::path::Path;

use super::ConfigError;
use crate::{
    model::{policy::Policy, suggest::similar_names},
    wire::pem,
};

/// The sections, with their keys; `""` is the part above the first section.
const KEYS: [(&str, &[&str]); 10] = [
    (
        "",
        &[
            "node_id",
            "group",
            "data_dir",
            "profile",
            "datacenter",
            "listen",
            "tls",
            "servers",
            "replication",
            "limits",
            "rights",
            "commands",
            "commands_inherit",
            "webhooks",
            "stores",
        ],
    ),
    (
        "listen",
        &[
            "node",
            "client",
            "advertise_node",
            "advertise_client",
            "http",
            "http_names",
            "http_without_leader",
            "http_changes_by_get",
        ],
    ),
    ("tls", &["plaintext", "node_ca", "node_cert", "node_key", "client_ca", "client_cert", "client_key"]),
    (
        "servers",
        &["user", "password_file", "password_env", "tls", "tls_ca", "tls_check_names", "tls_cert", "tls_key"],
    ),
    (
        "replication",
        &["user", "password_file", "password_env", "tls", "tls_ca", "tls_cert", "tls_key", "tls_verify"],
    ),
    ("limits", &["client_connections", "client_streams"]),
    ("rights", &["admins", "operators", "viewers", "operators_of", "users_file", "proxy_header", "proxies"]),
    // The keys of these sections are names that the user chooses.
    ("commands", &[]),
    ("webhooks", &[]),
    ("stores", &[]),
];

/// The configuration file's path and text.
pub struct ConfigSource<'a> {
    pub file: &'a Path,
    pub text: &'a str,
}

impl ConfigSource<'_> {
    /// Returns an error for an invalid value of `key`, which includes its section.
    pub fn invalid(&self, key: &str, what: impl Into<String>) -> ConfigError {
        let (file, line) = (self.file.to_owned(), self.line_of(key));
        ConfigError::Value { file, line, key: key.to_owned(), what: what.into() }
    }

    /// Reads and normalizes the file that `key` refers to.
    pub fn read(&self, key: &str, path: &Path) -> Result<Vec<u8>, ConfigError> {
        pem::read(path).map_err(|source| ConfigError::File {
            file: self.file.to_owned(),
            line: self.line_of(key),
            key: key.to_owned(),
            path: path.to_owned(),
            source,
        })
    }

    /// Returns the number of the line that sets `key`.
    fn line_of(&self, key: &str) -> Option<usize> {
        let (section, name) = key.rsplit_once('.').unwrap_or(("", key));
        let mut current_section = String::new();
        for (line, number) in self.text.lines().zip(1..) {
            if let Some(header) = header_of(line) {
                current_section = header.to_owned();
            } else if current_section == section && key_of(line) == Some(name) {
                return Some(number);
            }
        }
        None
    }

    /// Converts a TOML error to an error that names the key.
    pub fn toml_error(&self, error: &toml::de::Error) -> ConfigError {
        let message = error.message();
        let offset = error.span().map(|span| span.start.min(self.text.len()));
        let line =
            offset.map(|offset| self.text.bytes().take(offset).filter(|byte| *byte == b'\n').count() + 1);
        let mut section = line.map(|line| self.section_at(line)).unwrap_or_default();
        let file = self.file.to_owned();
        let quoted: Vec<&str> = message.split('`').skip(1).step_by(2).collect();
        // For an unknown section, the header itself is the unknown key.
        if message.starts_with("unknown field") && quoted.first() == Some(&section.as_str()) {
            section.clear();
        }
        let qualified =
            |key: &str| if section.is_empty() { key.to_owned() } else { format!("{section}.{key}") };
        if message.starts_with("unknown field")
            && let Some(key) = quoted.first()
        {
            let hint = hint(&section, key);
            return ConfigError::UnknownKey { file, line, key: qualified(key), hint };
        }
        if message.starts_with("missing field")
            && let Some(key) = quoted.first()
        {
            let what = match KEYS.iter().any(|(section, _)| section == key) {
                true => format!("is missing: add a section `[{key}]`"),
                false => "is missing".into(),
            };
            // The error points at the section that lacks it.
            return ConfigError::Value {
                file,
                line: line.filter(|_| !section.is_empty()),
                key: qualified(key),
                what,
            };
        }
        match line.and_then(|line| self.text.lines().nth(line - 1)).and_then(key_of) {
            Some(key) if message.starts_with("invalid type") || message.starts_with("invalid value") => {
                ConfigError::Value { file, line, key: qualified(key), what: describe_type_error(message) }
            }
            Some(key) if message.starts_with("unknown variant") => {
                let allowed: Vec<&str> = quoted.iter().skip(1).copied().collect();
                let what = format!("must be one of {}", allowed.join(", "));
                ConfigError::Value { file, line, key: qualified(key), what }
            }
            // The file is valid TOML, so the value was rejected by its own type, such as `Address`.
            Some(key) if self.text.parse::<toml::Table>().is_ok() => {
                ConfigError::Value { file, line, key: qualified(key), what: format!("is wrong: {message}") }
            }
            _ => ConfigError::Syntax { file, line, what: message.lines().collect::<Vec<_>>().join(", ") },
        }
    }

    fn section_at(&self, line: usize) -> String {
        let above = self.text.lines().take(line).filter_map(header_of);
        above.last().unwrap_or_default().to_owned()
    }
}

fn header_of(line: &str) -> Option<&str> {
    line.trim().strip_prefix('[')?.split_once(']').map(|(name, _)| name.trim())
}

fn key_of(line: &str) -> Option<&str> {
    line.split_once('=').map(|(key, _)| key.trim()).filter(|key| !key.is_empty() && !key.starts_with('#'))
}

/// Rewords a message such as `invalid type: string "5", expected u64` so that it omits the value.
fn describe_type_error(message: &str) -> String {
    let expected = message.rsplit_once("expected ").map_or(message, |(_, expected)| expected);
    let found = message
        .split(": ")
        .nth(1)
        .and_then(|rest| rest.split([' ', ',']).next())
        .unwrap_or("value of another type");
    let expected = match expected {
        "u64" | "u32" | "u16" | "usize" => "a whole number",
        "path string" | "a string" => "a quoted string",
        "a boolean" => "true or false",
        other => other,
    };
    let article = if found.starts_with(['a', 'e', 'i', 'o']) { "an" } else { "a" };
    format!("must be {expected}, not {article} {found}")
}

/// Returns a hint for an unknown key: a likely correction, or the keys that the section allows.
fn hint(section: &str, key: &str) -> String {
    if key.contains("password") {
        return "passwords cannot be stored in this file: use `password_file` to name a file, or \
             `password_env` to name an environment variable"
            .into();
    }
    let allowed = KEYS.iter().find(|(name, _)| *name == section).map(|(_, keys)| *keys).unwrap_or_default();
    let elsewhere = KEYS.iter().find(|(name, keys)| *name != section && keys.contains(&key));
    let suggestions = similar_names(key, allowed.iter().map(|k| (*k).to_owned()));
    if !suggestions.is_empty() {
        return format!(
            "did you mean `{}`? (allowed here: {})",
            suggestions.join("`, `"),
            allowed.join(", ")
        );
    }
    if let Some((other, _)) = elsewhere {
        let other =
            if other.is_empty() { "above the first section".into() } else { format!("in `[{other}]`") };
        return format!("it belongs {other} (allowed here: {})", allowed.join(", "));
    }
    if is_policy(key) {
        return format!(
            "this is a policy key, shared by all nodes: set it with `quorate policy set {key}=...`"
        );
    }
    match allowed {
        [] => format!("the sections are {}", sections().join(", ")),
        keys => format!("allowed here: {}", keys.join(", ")),
    }
}

fn sections() -> Vec<String> {
    KEYS.iter().filter(|(name, _)| !name.is_empty()).map(|(name, _)| format!("[{name}]")).collect()
}

fn is_policy(key: &str) -> bool {
    Policy::default().keys().contains_key(key)
}
