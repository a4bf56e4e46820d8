//! Deserializes the merged layers, and builds errors that name the file, the line and the key.
//! The line's text is never shown, because it
//! could contain a password that was written there by mistake.

use std::{
    io,
    ops::Range,
    path::{Path, PathBuf},
};

use serde::Deserialize as _;
use toml::{
    Spanned,
    de::{DeTable, DeValue, Deserializer},
};

use super::{
    Config, ConfigError,
    layers::{self, Layer},
};
use quorate_model::{policy::Policy, suggest::similar_names};

/// The sections, with their keys; `""` is the part above the first section.
const KEYS: [(&str, &[&str]); 12] = [
    (
        "",
        &[
            "node_id",
            "group",
            "data_dir",
            "profile",
            "datacenter",
            "peers",
            "discover",
            "hold_upgrade",
            "listen",
            "tls",
            "servers",
            "replication",
            "credentials",
            "limits",
            "rights",
            "reseed",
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
        &[
            "user",
            "user_file",
            "password_file",
            "password_env",
            "tls",
            "tls_ca",
            "tls_check_names",
            "tls_cert",
            "tls_key",
        ],
    ),
    (
        "replication",
        &[
            "user",
            "user_file",
            "password_file",
            "password_env",
            "tls",
            "tls_ca",
            "tls_cert",
            "tls_key",
            "tls_verify",
        ],
    ),
    ("limits", &["client_connections", "client_streams"]),
    ("rights", &["admins", "operators", "viewers", "operators_of", "users_file", "proxy_header", "proxies"]),
    ("reseed", &["command"]),
    // The keys of these sections are names that the user chooses.
    ("credentials", &[]),
    ("commands", &[]),
    ("webhooks", &[]),
    ("stores", &[]),
];

/// The layers of a configuration, with the main file first.
#[derive(Default)]
pub struct ConfigSource<'a> {
    pub layers: &'a [Layer],
}

impl ConfigSource<'_> {
    /// Merges and deserializes the layers.
    pub fn deserialize(&self) -> Result<Config, ConfigError> {
        // Each text is indented by the length of the earlier ones, so that a span also identifies its layer.
        let texts: Vec<String> =
            self.starts().map(|(layer, start)| " ".repeat(start) + &layer.text).collect();
        let mut merged = DeTable::new();
        for ((layer, start), text) in self.starts().zip(&texts) {
            let table = DeTable::parse(text).map_err(|error| {
                let (file, line) = layer.position(error.span().map(|span| span.start.saturating_sub(start)));
                ConfigError::Syntax { file, line, what: one_line(error.message()) }
            })?;
            layers::merge(&mut merged, table.into_inner());
        }
        Config::deserialize(Deserializer::from(Spanned::new(0..0, merged.clone())))
            .map_err(|error| self.value_error(&error, &merged))
    }

    /// Returns an error for an invalid value of `key`, which includes its section.
    pub fn invalid(&self, key: &str, what: impl Into<String>) -> ConfigError {
        let (file, line) = self.position_of(key);
        ConfigError::Value { file, line, key: key.to_owned(), what: what.into() }
    }

    /// Reads the file that `key` refers to with `reader`.
    pub fn read(
        &self,
        key: &str,
        path: &Path,
        reader: fn(&Path) -> io::Result<String>,
    ) -> Result<String, ConfigError> {
        reader(path).map_err(|source| {
            let (file, line) = self.position_of(key);
            ConfigError::File { file, line, key: key.to_owned(), path: path.to_owned(), source }
        })
    }

    /// Returns each layer with the offset at which its spans begin.
    fn starts(&self) -> impl Iterator<Item = (&Layer, usize)> {
        self.layers.iter().scan(0, |next, layer| {
            let start = *next;
            *next += layer.text.len() + 1;
            Some((layer, start))
        })
    }

    /// Returns the file and the line that set `key` last, or the main file if no layer sets it.
    fn position_of(&self, key: &str) -> (PathBuf, Option<usize>) {
        let in_layer = |layer: &Layer| {
            let offset = offset_of(DeTable::parse(&layer.text).ok()?.get_ref(), key)?;
            Some(layer.position(Some(offset)))
        };
        self.layers.iter().rev().find_map(in_layer).unwrap_or_else(|| self.position_at(None))
    }

    /// Returns the file and the line of an offset in the merged layers, or the main file if there is no offset.
    fn position_at(&self, offset: Option<usize>) -> (PathBuf, Option<usize>) {
        let found = self.starts().take_while(|(_, start)| *start <= offset.unwrap_or(0)).last();
        found.map(|(layer, start)| layer.position(offset.map(|offset| offset - start))).unwrap_or_default()
    }

    /// Converts an error of the deserialization to one that names the key.
    fn value_error(&self, error: &toml::de::Error, merged: &DeTable<'_>) -> ConfigError {
        let message = error.message();
        // An error about the top level has an empty span.
        let span = error.span().filter(|span| !span.is_empty());
        let (file, line) = self.position_at(span.as_ref().map(|span| span.start));
        let mut path = span.and_then(|span| path_to(merged, &span)).unwrap_or_default();
        let expected = message.rsplit_once(", expected ").map_or(vec![], |(_, names)| quoted_names(names));
        let what = if message.starts_with("unknown field")
            && let Some((key, section)) = path.split_last()
        {
            let hint = hint(section, key, &expected);
            return ConfigError::UnknownKey { file, line, key: path.join("."), hint };
        } else if message.starts_with("missing field")
            && let Some(&key) = quoted_names(message).first()
        {
            path.push(key.to_owned());
            match KEYS.iter().any(|(section, _)| *section == key) {
                true => format!("is missing: add a section `[{}]`", path.join(".")),
                false => "is missing".into(),
            }
        } else if path.is_empty() {
            return ConfigError::Syntax { file, line, what: one_line(message) };
        } else if message.starts_with("invalid type") || message.starts_with("invalid value") {
            describe_type_error(message)
        } else if message.starts_with("unknown variant") {
            format!("must be one of {}", expected.join(", "))
        } else {
            // The value was rejected by its own type, such as `Address`.
            format!("is wrong: {message}")
        };
        ConfigError::Value { file, line, key: path.join("."), what }
    }
}

fn one_line(message: &str) -> String {
    message.lines().collect::<Vec<_>>().join(", ")
}

/// Returns the parts of a message that are in backticks.
fn quoted_names(message: &str) -> Vec<&str> {
    message.split('`').skip(1).step_by(2).collect()
}

/// Returns the offset of a key that is written with dots. The names that users choose may contain dots too.
fn offset_of(table: &DeTable<'_>, key: &str) -> Option<usize> {
    table.iter().find_map(|(name, value)| match key.strip_prefix(&**name.get_ref())? {
        "" => Some(name.span().start),
        rest => offset_of(value.get_ref().as_table()?, rest.strip_prefix('.')?),
    })
}

/// Returns the keys that lead to the key or value at `span`.
fn path_to(table: &DeTable<'_>, span: &Range<usize>) -> Option<Vec<String>> {
    table.iter().find_map(|(name, value)| {
        let mut path = path_within(value, span).or_else(|| (name.span() == *span).then(Vec::new))?;
        path.insert(0, name.get_ref().to_string());
        Some(path)
    })
}

fn path_within(value: &Spanned<DeValue<'_>>, span: &Range<usize>) -> Option<Vec<String>> {
    let deeper = match value.get_ref() {
        DeValue::Table(table) => path_to(table, span),
        DeValue::Array(items) => items.iter().find_map(|item| path_within(item, span)),
        _ => None,
    };
    deeper.or_else(|| (value.span() == *span).then(Vec::new))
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
        "a sequence" => "a list in square brackets",
        "a boolean" => "true or false",
        other if other.starts_with("struct ") || other == "a map" => "a table",
        other => other,
    };
    let article = if found.starts_with(['a', 'e', 'i', 'o']) { "an" } else { "a" };
    format!("must be {expected}, not {article} {found}")
}

/// Returns a hint for an unknown key: a likely correction, or the keys that the section allows.
fn hint(path: &[String], key: &str, expected: &[&str]) -> String {
    let keys_of = |section: &str| KEYS.iter().find(|(name, _)| *name == section).map(|(_, keys)| *keys);
    let is_account_key = |section: &str| keys_of(section).is_some_and(|keys| keys.contains(&key));
    let section = &match path {
        [first, set]
            if first == "credentials" && (is_account_key("servers") || is_account_key("replication")) =>
        {
            return format!(
                "it belongs in `[credentials.{set}.servers]` or `[credentials.{set}.replication]`"
            );
        }
        [first, set, _] if first == "credentials" && key == "discover" => {
            return format!("it belongs in `[credentials.{set}]`");
        }
        _ => path.join("."),
    };
    if key.contains("password") && !is_account_key("servers") {
        return "passwords cannot be stored in this file: use `password_file` to name a file, or \
             `password_env` to name an environment variable"
            .into();
    }
    let allowed = keys_of(section).unwrap_or(expected);
    let elsewhere = KEYS.iter().find(|(name, keys)| name != section && keys.contains(&key));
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
    format!("allowed here: {}", allowed.join(", "))
}

fn is_policy(key: &str) -> bool {
    Policy::default().keys().contains_key(key)
}
