//! The entries of `peers` and `discover`.

use std::{fmt, str::FromStr};

use serde::{
    Deserialize, Deserializer,
    de::{self, MapAccess, Visitor, value::MapAccessDeserializer},
};

use quorate_model::{address::Address, text::sanitize_text};

/// The port of a listed server that has none.
const SERVER_PORT: u16 = 3306;
/// Maximum number of characters of an entry that an error quotes.
const QUOTED_MAX: usize = 300;

/// An entry of `peers`, written `ID=HOST:PORT`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PeerAddress {
    pub id: u64,
    /// The address of the node port.
    pub address: Address,
}

impl FromStr for PeerAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = |why: &str| {
            let text = sanitize_text(text, QUOTED_MAX);
            format!("`{text}` {why}; write ID=HOST:PORT, such as 1=10.0.0.1:7101")
        };
        if text.contains(',') {
            return Err(invalid("has a comma, but each node needs its own entry"));
        }
        let (id, address) = text.split_once('=').ok_or_else(|| invalid("has no id"))?;
        let id = id.trim().parse().ok().filter(|id| *id > 0);
        let id = id.ok_or_else(|| invalid("has an id that is not a number from 1"))?;
        Ok(Self { id, address: address.trim().parse::<Address>().map_err(|error| error.to_string())? })
    }
}

impl<'de> Deserialize<'de> for PeerAddress {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_str(PeerVisitor)
    }
}

/// A visitor, because only an error that arises in one gets the entry's line instead of the list's.
struct PeerVisitor;

impl Visitor<'_> for PeerVisitor {
    type Value = PeerAddress;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of quoted ID=HOST:PORT entries")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<PeerAddress, E> {
        text.parse().map_err(E::custom)
    }
}

impl fmt::Display for PeerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.id, self.address)
    }
}

/// An entry of `discover`, written `HOST[:PORT]`, `ALIAS=HOST[:PORT]` or as a table.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListedServer {
    /// Any server of the topology.
    pub server: Address,
    /// The name that the cluster gets when it is adopted.
    pub alias: Option<String>,
}

impl ListedServer {
    fn new(server: &str, alias: Option<&str>) -> Result<Self, String> {
        if server.contains([',', '=']) {
            let server = sanitize_text(server, QUOTED_MAX);
            return Err(format!("`{server}` is not one address; each server needs its own entry"));
        }
        let is_alias = |alias: &&str| {
            (1..=64).contains(&alias.len())
                && alias.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.'))
        };
        if let Some(alias) = alias.filter(|alias| !is_alias(alias)) {
            let alias = sanitize_text(alias, QUOTED_MAX);
            return Err(format!(
                "`{alias}` is not a valid alias: use 1 to 64 letters, digits, `-`, `_` or `.`"
            ));
        }
        let server =
            Address::parse_with_port(server.trim(), SERVER_PORT).map_err(|error| error.to_string())?;
        Ok(Self { server, alias: alias.map(str::to_owned) })
    }
}

impl FromStr for ListedServer {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once('=') {
            Some((alias, server)) => Self::new(server, Some(alias.trim())),
            None => Self::new(text, None),
        }
    }
}

impl<'de> Deserialize<'de> for ListedServer {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ListedServerVisitor)
    }
}

struct ListedServerVisitor;

impl<'de> Visitor<'de> for ListedServerVisitor {
    type Value = ListedServer;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a quoted address or a table with `server` and `alias`")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<ListedServer, E> {
        text.parse().map_err(E::custom)
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<ListedServer, A::Error> {
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        struct Table {
            server: String,
            alias: Option<String>,
        }
        let table = Table::deserialize(MapAccessDeserializer::new(map))?;
        ListedServer::new(&table.server, table.alias.as_deref()).map_err(de::Error::custom)
    }
}
