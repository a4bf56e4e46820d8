//! The address of a server or node, written `host:port`, with IPv6 addresses in brackets.

use std::{
    fmt,
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher},
    str::FromStr,
};

use serde::{Deserialize, Serialize};

use super::text::sanitize_text;

/// A network address. The host may be a name, which is resolved again for each connection.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Address {
    /// Host name or IP address, without brackets, lower case.
    pub host: String,
    pub port: u16,
}

/// The reason why a text is not a valid address.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{text}` is not an address: {why} (write HOST:PORT, or [IPV6]:PORT)")]
pub struct AddressError {
    text: String,
    why: &'static str,
}

impl Address {
    pub fn new(host: impl Into<String>, port: u16) -> Self {
        Self { host: host.into().to_ascii_lowercase(), port }
    }

    /// Builds an address from values that a server reported. Returns `None` if they are not valid, so every
    /// result can be printed and parsed again.
    pub fn from_reported(host: &str, port: u16) -> Option<Self> {
        let is_valid =
            port != 0 && !host.is_empty() && host.len() <= HOST_MAX && host.chars().all(is_host_char);
        is_valid.then(|| Self::new(host, port))
    }

    /// Returns whether this address is `whole` without its domain suffix, which is how the CLI abbreviates
    /// addresses.
    pub fn is_short_for(&self, whole: &Self) -> bool {
        let is_name = self.host.contains(|c: char| c.is_ascii_alphabetic());
        let rest = whole.host.strip_prefix(&self.host);
        is_name && whole.port == self.port && rest.is_some_and(|rest| rest.starts_with('.'))
    }

    /// Parses `host:port`, or a bare host with `default_port`.
    pub fn parse_with_port(text: &str, default_port: u16) -> Result<Self, AddressError> {
        let bare_v6 = text.matches(':').count() > 1 && !text.starts_with('[');
        let portless = !text.contains(':') || (text.starts_with('[') && text.ends_with(']'));
        match (bare_v6, portless) {
            (true, _) => format!("[{text}]:{default_port}").parse(),
            (_, true) => format!("{text}:{default_port}").parse(),
            _ => text.parse(),
        }
    }

    /// Returns a sort key that is the same in every run and that separates similar addresses.
    pub fn scrambled(&self) -> u64 {
        BuildHasherDefault::<DefaultHasher>::default().hash_one((&self.host, self.port))
    }
}

/// Longest host name (RFC 1035, 2.3.4).
const HOST_MAX: usize = 255;

fn is_host_char(c: char) -> bool {
    super::text::is_printable(c) && !c.is_whitespace() && !matches!(c, '/' | '@' | '[' | ']')
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

impl FromStr for Address {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        let fail = |why| AddressError { text: sanitize_text(text, 300), why };
        let (host, port) = match text.strip_prefix('[') {
            Some(rest) => rest.split_once("]:").ok_or_else(|| fail("no `]:PORT` after the IPv6 address"))?,
            None => text.rsplit_once(':').ok_or_else(|| fail("no port"))?,
        };
        if host.is_empty() {
            return Err(fail("no host"));
        }
        if host.contains(':') && !text.starts_with('[') {
            return Err(fail("an IPv6 address needs brackets"));
        }
        if host.len() > HOST_MAX {
            return Err(fail("the host name is longer than 255 bytes"));
        }
        if !host.chars().all(is_host_char) {
            return Err(fail("the host name has an invalid character"));
        }
        let port: u16 = port.parse().map_err(|_| fail("the port is not a number from 1 to 65535"))?;
        if port == 0 {
            return Err(fail("the port is not a number from 1 to 65535"));
        }
        Ok(Self::new(host, port))
    }
}

impl Serialize for Address {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Address {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_prints_as_it_is_parsed() {
        for text in ["db1:3306", "10.0.0.1:3306", "[::1]:3306", "db.example.com:1"] {
            assert_eq!(text.parse::<Address>().unwrap().to_string(), text);
        }
        assert_eq!("DB1:3306".parse::<Address>().unwrap(), Address::new("db1", 3306));
        assert_eq!(Address::parse_with_port("db1", 3306).unwrap(), Address::new("db1", 3306));
        assert_eq!(Address::parse_with_port("::1", 3306).unwrap(), Address::new("::1", 3306));
        assert_eq!(Address::parse_with_port("[::1]", 3306).unwrap(), Address::new("::1", 3306));
        assert!(Address::parse_with_port("::[", 3306).is_err());
    }

    #[test]
    fn reported_addresses_can_be_parsed_again() {
        let long = "x".repeat(256);
        for host in
            ["db1", "10.0.0.1", "fe80::1%eth0", "a b", "a/b", "a@b", "[::1]", "", "a\nb", "\u{202e}a", &long]
        {
            if let Some(reported) = Address::from_reported(host, 3306) {
                assert_eq!(reported.to_string().parse(), Ok(reported), "{host}");
            } else {
                assert!(!["db1", "10.0.0.1", "fe80::1%eth0"].contains(&host), "{host}");
            }
        }
        assert_eq!(Address::from_reported("db1", 0), None);
    }

    #[test]
    fn invalid_addresses_are_refused_with_their_cause() {
        for (text, why) in [
            ("db1", "no port"),
            (":3306", "no host"),
            ("db1:0", "port is not"),
            ("db1:x", "port is not"),
            ("::1:3306", "brackets"),
            ("[::1]", "no `]:PORT`"),
            ("db 1:3306", "character"),
            ("db\x1b[2J:3306", "character"),
            (&format!("{}:3306", "x".repeat(10_000)), "longer"),
        ] {
            let error = text.parse::<Address>().unwrap_err().to_string();
            assert!(error.contains(why), "{text}: {error}");
        }
    }
}
