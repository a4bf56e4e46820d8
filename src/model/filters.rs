//! Filters by which the policy selects servers and clusters. They have the syntax of orchestrator's filters.

use std::{net::IpAddr, sync::Arc};

use regex::{Regex, RegexBuilder};
use serde::{Deserialize, Serialize};

use super::address::Address;

/// The server tag that holds the result of policy `server_alias_query`.
pub const ALIAS_TAG: &str = "quorate:alias";

/// The maximum number of filters in one policy key.
const FILTERS_MAX: usize = 1_000;
/// The longest filter, in bytes.
const FILTER_MAX: usize = 1_000;
/// The largest compiled regular expression, in bytes.
const COMPILED_MAX: usize = 1 << 20;
/// The longest alias of a cluster.
const ALIAS_MAX: usize = 64;

/// One filter. It is compiled when the policy is read, so a failover never waits for that.
#[derive(Clone, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct Filter {
    text: String,
    matcher: Matcher,
}

#[derive(Clone)]
enum Matcher {
    Everything,
    Ip(IpAddr),
    Alias(String),
    AliasPattern(Arc<Regex>),
    Pattern(Arc<HostPattern>),
    /// Matches nothing. Reading a log entry must not fail, so [`check`] rejects it later.
    Invalid,
}

/// How the capitals in a policy entry are compared with a host name, which is always in lower case.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Capitals {
    Ignored,
    /// They match nothing, as on the nodes of earlier releases.
    Significant,
}

/// A regular expression for host names.
struct HostPattern {
    as_written: Regex,
    any_case: Option<Regex>,
}

impl HostPattern {
    fn variants(&self, capitals: Capitals) -> impl Iterator<Item = &Regex> {
        [&self.as_written]
            .into_iter()
            .chain(self.any_case.iter().filter(move |_| capitals == Capitals::Ignored))
    }

    fn is_match(&self, name: &str, capitals: Capitals) -> bool {
        self.variants(capitals).any(|pattern| pattern.is_match(name))
    }
}

impl From<String> for Filter {
    fn from(text: String) -> Self {
        let compile = |pattern: &str, ignores_case: bool| {
            let compiled =
                RegexBuilder::new(pattern).case_insensitive(ignores_case).size_limit(COMPILED_MAX).build();
            compiled.ok().filter(|_| !pattern.is_empty() && pattern.len() <= FILTER_MAX)
        };
        let matcher = if text == "*" {
            Matcher::Everything
        } else if let Ok(ip) = text.parse() {
            Matcher::Ip(ip)
        } else if let Some(alias) = text.strip_prefix("alias=") {
            Matcher::Alias(alias.to_owned())
        } else if let Some(pattern) = text.strip_prefix("alias~=") {
            compile(pattern, false).map(Arc::new).map_or(Matcher::Invalid, Matcher::AliasPattern)
        } else {
            compile(&text, false).map_or(Matcher::Invalid, |as_written| {
                Matcher::Pattern(Arc::new(HostPattern { as_written, any_case: compile(&text, true) }))
            })
        };
        Self { text, matcher }
    }
}

impl From<&str> for Filter {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl From<Filter> for String {
    fn from(filter: Filter) -> Self {
        filter.text
    }
}

impl std::fmt::Debug for Filter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.text.fmt(f)
    }
}

impl PartialEq for Filter {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for Filter {}

impl Filter {
    /// Returns whether the filter selects a server. An IP address must be the whole host; a regular
    /// expression may match anywhere in `HOST` or `HOST:PORT`, in upper or lower case.
    pub fn matches_server(&self, address: &Address) -> bool {
        self.selects_server(address, Capitals::Ignored)
    }

    pub fn selects_server(&self, address: &Address, capitals: Capitals) -> bool {
        match &self.matcher {
            Matcher::Everything => true,
            Matcher::Ip(ip) => address.host.parse::<IpAddr>().is_ok_and(|host| host == *ip),
            Matcher::Pattern(pattern) => {
                pattern.is_match(&address.host, capitals) || pattern.is_match(&address.to_string(), capitals)
            }
            Matcher::Alias(_) | Matcher::AliasPattern(_) | Matcher::Invalid => false,
        }
    }

    /// Returns whether the filter selects a cluster, by its alias or by its primary's `HOST:PORT`.
    pub fn matches_cluster(&self, primary: Option<&Address>, alias: Option<&str>) -> bool {
        self.selects_cluster(primary, alias, Capitals::Ignored)
    }

    pub fn selects_cluster(
        &self,
        primary: Option<&Address>,
        alias: Option<&str>,
        capitals: Capitals,
    ) -> bool {
        let name = || primary.map(ToString::to_string).unwrap_or_default();
        // As in orchestrator, the name serves as the alias of a cluster that has none.
        let alias = || alias.map_or_else(name, str::to_owned);
        match &self.matcher {
            Matcher::Everything => true,
            Matcher::Ip(_) => primary.is_some_and(|primary| self.matches_server(primary)),
            Matcher::Alias(wanted) => *wanted == alias(),
            Matcher::AliasPattern(pattern) => pattern.is_match(&alias()),
            Matcher::Pattern(pattern) => {
                self.text == alias() || self.text == name() || pattern.is_match(&name(), capitals)
            }
            Matcher::Invalid => false,
        }
    }

    /// Returns the text that the first group of a regular expression captures in a host name, unless it is empty.
    pub fn capture<'a>(&self, host: &'a str, capitals: Capitals) -> Option<&'a str> {
        let Matcher::Pattern(pattern) = &self.matcher else { return None };
        let captures = pattern.variants(capitals).find_map(|pattern| pattern.captures(host))?;
        Some(captures.get(1)?.as_str()).filter(|text| !text.is_empty())
    }

    /// Validates a filter for [`Self::capture`]. The error completes a sentence about the key that holds it.
    pub fn check_capture(&self) -> Result<(), String> {
        match &self.matcher {
            Matcher::Pattern(pattern) if pattern.as_written.captures_len() > 1 => Ok(()),
            _ => Err(format!(
                "has `{}`, which is not a regular expression with a group in parentheses",
                self.text
            )),
        }
    }

    /// Returns the filter as it was written.
    pub fn text(&self) -> &str {
        &self.text
    }
}

/// Returns the filters that select every cluster.
pub fn everything() -> Vec<Filter> {
    vec!["*".into()]
}

/// Returns whether the filters are exactly those of [`everything`].
pub fn is_everything(filters: &[Filter]) -> bool {
    matches!(filters, [only] if only.text == "*")
}

/// Validates filters for clusters. The error completes a sentence about the key that holds them.
pub fn check<'a>(filters: impl ExactSizeIterator<Item = &'a Filter>) -> Result<(), String> {
    if filters.len() > FILTERS_MAX {
        return Err(format!("has more than {FILTERS_MAX} filters"));
    }
    let mut invalid = filters.filter(|filter| matches!(filter.matcher, Matcher::Invalid));
    invalid.next().map_or(Ok(()), |filter| {
        Err(format!("has `{}`, which is not a valid regular expression", filter.text))
    })
}

/// Validates filters for servers, which cannot name an alias.
pub fn check_for_servers(filters: &[Filter]) -> Result<(), String> {
    check(filters.iter())?;
    match filters.iter().find(|filter| matches!(filter.matcher, Matcher::Alias(_) | Matcher::AliasPattern(_)))
    {
        Some(filter) => {
            Err(format!("has the alias filter `{}`, but this key selects servers by address", filter.text))
        }
        None => Ok(()),
    }
}

/// Converts an external name to a valid cluster alias by replacing invalid characters with `-`.
pub fn to_alias(name: &str) -> String {
    let allowed = |c: char| if c.is_ascii_alphanumeric() || "-_.".contains(c) { c } else { '-' };
    name.trim().chars().map(allowed).take(ALIAS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_are_selected_by_ip_address_or_pattern() {
        for (filter, address, expected) in [
            ("10.0.0.3", "10.0.0.3:3306", true),
            ("10.0.0.3", "10.0.0.38:3306", false),
            ("::1", "[::1]:3306", true),
            (":3307", "db1:3307", true),
            (":3307", "db1:3306", false),
            ("backup$", "db-backup:3306", true),
            ("^backup", "db-backup:3306", false),
        ] {
            assert_eq!(
                Filter::from(filter).matches_server(&address.parse().unwrap()),
                expected,
                "{filter} {address}"
            );
        }
    }

    #[test]
    fn clusters_are_selected_by_alias_or_primary() {
        let primary: Address = "10.0.0.38:3306".parse().unwrap();
        for (filter, expected) in [
            ("*", true),
            (".*", true),
            ("orders", true),
            ("order", false),
            ("alias=orders", true),
            ("alias=order", false),
            ("alias~=^ord", true),
            ("10.0.0.38", true),
            ("10.0.0.3", false),
            (":3306$", true),
        ] {
            assert_eq!(
                Filter::from(filter).matches_cluster(Some(&primary), Some("orders")),
                expected,
                "{filter}"
            );
        }
    }

    #[test]
    fn invalid_filters_are_rejected() {
        for text in ["db(", "", "alias~=[", "alias=orders"] {
            assert!(check_for_servers(&[text.into()]).is_err(), "{text}");
        }
    }
}
