//! The environment variables that override the files.
//!
//! Only these exact names are read. Kubernetes adds others with the same prefix, such as `QUORATE_PORT`, for a
//! service named `quorate`.

use std::{ffi::OsString, fmt::Display, str::FromStr};

use toml::Value;

use super::{
    ConfigError, ListedServer, PeerAddress,
    layers::{Layer, Origin},
};
use quorate_model::address::Address;

const NODE_ID: &str = "QUORATE_NODE_ID";
const NODE_ORDINAL: &str = "QUORATE_NODE_ORDINAL";

/// A function that validates a variable's value and returns it in TOML.
type Convert = fn(&str) -> Result<String, String>;

/// The variables, each with the key that it sets. A later one overrides an earlier one.
const VARIABLES: [(&str, &str, Convert); 8] = [
    (NODE_ORDINAL, "node_id", id_of_ordinal),
    (NODE_ID, "node_id", node_id),
    ("QUORATE_PEERS", "peers", list::<PeerAddress>),
    ("QUORATE_ADVERTISE_NODE", "listen.advertise_node", quoted::<Address>),
    ("QUORATE_ADVERTISE_CLIENT", "listen.advertise_client", quoted::<Address>),
    ("QUORATE_DATACENTER", "datacenter", quoted::<String>),
    ("QUORATE_DISCOVER", "discover", list::<ListedServer>),
    ("QUORATE_HOLD_UPGRADE", "hold_upgrade", boolean),
];

/// The settings from the environment.
#[derive(Default)]
pub struct Overrides {
    /// One layer for each variable that is set.
    pub layers: Vec<Layer>,
    /// The pod's name, if the node's id comes from `QUORATE_NODE_ORDINAL`.
    pub pod: Option<String>,
}

/// Reads the variables through `lookup`. An empty variable counts as unset.
pub fn read(lookup: impl Fn(&str) -> Option<OsString>) -> Result<Overrides, ConfigError> {
    let mut overrides = Overrides::default();
    for (name, key, convert) in VARIABLES {
        let invalid = |why: String| ConfigError::Value {
            file: "environment".into(),
            line: None,
            key: name.to_owned(),
            what: format!("is wrong: {why}"),
        };
        let value = lookup(name).unwrap_or_default();
        let value = value.to_str().ok_or_else(|| invalid("it is not valid UTF-8".into()))?.trim();
        if value.is_empty() {
            continue;
        }
        if value.contains("$(") || value.contains("${") {
            return Err(invalid("it refers to another variable, which was not expanded".into()));
        }
        let text = format!("{key} = {}", convert(value).map_err(invalid)?);
        overrides.layers.push(Layer { origin: Origin::Variable(name), text });
        match name {
            NODE_ORDINAL if value.contains('-') => overrides.pod = Some(value.to_ascii_lowercase()),
            NODE_ID => overrides.pod = None,
            _ => {}
        }
    }
    Ok(overrides)
}

fn node_id(value: &str) -> Result<String, String> {
    let id: u64 = value.parse().map_err(|_| format!("{value:?} is not a whole number"))?;
    Ok(id.to_string())
}

fn id_of_ordinal(value: &str) -> Result<String, String> {
    let number = value.rsplit_once('-').filter(|(name, _)| !name.is_empty()).map_or(value, |(_, last)| last);
    let ordinal: u32 = number
        .parse()
        .map_err(|_| format!("{value:?} is neither a number from 0 nor a pod name such as quorate-0"))?;
    Ok((u64::from(ordinal) + 1).to_string())
}

fn boolean(value: &str) -> Result<String, String> {
    match value.to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Ok("true".into()),
        "false" | "no" | "off" | "0" => Ok("false".into()),
        _ => Err(format!("{value:?} is neither true nor false")),
    }
}

fn quoted<T: FromStr<Err: Display>>(value: &str) -> Result<String, String> {
    value.parse::<T>().map_err(|error| error.to_string())?;
    Ok(Value::from(value).to_string())
}

fn list<T: FromStr<Err: Display>>(value: &str) -> Result<String, String> {
    if value.contains(['"', '\'']) {
        return Err("write the entries without quotes, and separate them with commas".into());
    }
    let entries = value.split([',', '\n']).map(str::trim).filter(|entry| !entry.is_empty());
    Ok(format!("[{}]", entries.map(quoted::<T>).collect::<Result<Vec<_>, _>>()?.join(", ")))
}
