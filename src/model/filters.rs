//! Filters by which the policy selects servers and clusters. They have the syntax of orchestrator's filters.

mod pattern;

use std::{net::IpAddr, sync::Arc};

use serde::{Deserialize, Serialize};

use self::pattern::Pattern;
pub use self::pattern::compile_new;
use super::{address::Address, text::sanitize_text};

/// The server tag that holds the result of policy `server_alias_query`.
pub const ALIAS_TAG: &str = "quorate:alias";

/// The maximum number of filters in one policy key.
const FILTERS_MAX: usize = 1_000;
/// The most characters of a filter that an error quotes.
const QUOTED_MAX: usize = 100;
/// The longest alias of a cluster.
const ALIAS_MAX: usize = 64;

/// One filter. Reading, copying and comparing it compile nothing.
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
    AliasPattern(Arc<Pattern>),
    Pattern(Arc<Pattern>),
}

/// How the capitals in a policy entry are compared with a host name, which is always in lower case.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Capitals {
    Ignored,
    /// They match nothing, as on the nodes of earlier releases.
    Significant,
}

impl From<String> for Filter {
    fn from(text: String) -> Self {
        let matcher = if text == "*" {
            Matcher::Everything
        } else if let Ok(ip) = text.parse() {
            Matcher::Ip(ip)
        } else if let Some(alias) = text.strip_prefix("alias=") {
            Matcher::Alias(alias.to_owned())
        } else if let Some(pattern) = text.strip_prefix("alias~=") {
            Matcher::AliasPattern(Pattern::shared(pattern))
        } else {
            Matcher::Pattern(Pattern::shared(&text))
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
            Matcher::Alias(_) | Matcher::AliasPattern(_) => false,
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
            Matcher::AliasPattern(pattern) => pattern.is_match(&alias(), Capitals::Significant),
            Matcher::Pattern(pattern) => {
                self.text == alias() || self.text == name() || pattern.is_match(&name(), capitals)
            }
        }
    }

    /// Returns the text that the first group of a regular expression captures in a host name, unless it is empty.
    pub fn capture<'a>(&self, host: &'a str, capitals: Capitals) -> Option<&'a str> {
        let Matcher::Pattern(pattern) = &self.matcher else { return None };
        pattern.capture(host, capitals).filter(|text| !text.is_empty())
    }

    /// Validates a filter that is new to the policy, which compiles it. The error completes a sentence about the key that
    /// holds it. With `must_capture`, it is one for [`Self::capture`].
    pub fn check_new(&self, must_capture: bool) -> Result<(), String> {
        let has = |why: &str| format!("has `{}`, which {why}", sanitize_text(&self.text, QUOTED_MAX));
        let groups = match &self.matcher {
            Matcher::Pattern(pattern) | Matcher::AliasPattern(pattern) if pattern.text().is_empty() => {
                return Err(has("is not a valid regular expression"));
            }
            Matcher::Pattern(pattern) => compile_new(pattern.text()).map_err(has)?.captures_len() - 1,
            Matcher::AliasPattern(pattern) => compile_new(pattern.text()).map(|_| 0).map_err(has)?,
            Matcher::Everything | Matcher::Ip(_) | Matcher::Alias(_) => 0,
        };
        match must_capture && groups == 0 {
            true => Err(has("is not a regular expression with a group in parentheses")),
            false => Ok(()),
        }
    }

    /// Returns whether release 0.5.0, which compiles for all of Unicode, accepts a valid filter too.
    pub fn suits_release_0_5(&self) -> bool {
        match &self.matcher {
            Matcher::Pattern(pattern) | Matcher::AliasPattern(pattern) => pattern.fits_with_unicode(),
            Matcher::Everything | Matcher::Ip(_) | Matcher::Alias(_) => true,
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

/// Validates filters for clusters, as far as that needs no compiling. The error completes a sentence about the key that holds them.
pub fn check<'a>(filters: impl ExactSizeIterator<Item = &'a Filter>) -> Result<(), String> {
    if filters.len() > FILTERS_MAX { Err(format!("has more than {FILTERS_MAX} filters")) } else { Ok(()) }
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
        for text in ["db(", "", "alias~=[", "(a{99}){99}", r"\p{L}", &"a".repeat(1_001)] {
            assert!(Filter::from(text).check_new(false).is_err(), "{text}");
        }
        assert!(check_for_servers(&["alias=orders".into()]).is_err());
        for text in [r"^db-\w{1,63}\.example$", &"ab|".repeat(333), &r"\w".repeat(500)] {
            assert_eq!(Filter::from(text).check_new(false), Ok(()), "{text}");
        }
        assert!(!Filter::from(r"\w{1,63}").suits_release_0_5());
    }
}
