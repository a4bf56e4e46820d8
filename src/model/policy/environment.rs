//! The policy keys that fit Quorate to a shop: its host names, its network, its applications and its outside sources.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::{ClusterPolicy, GROUP_WIDE_KEYS, Overrides, Policy, describe_changes, validation::TIME_MS_MAX};
use crate::{address::Address, filters::Filter};

/// The maximum number of patterns in `spared_accounts`, and of characters in each.
const PATTERNS_MAX: usize = 100;

/// Each key with its default as JSON, and the feature level that introduced it. A key above [`EnvironmentPolicy::LEVEL`]
/// is not serialized while it has its default, so that older nodes can read the rest.
const KEYS: &[(&str, &str, u32)] = &[
    ("datacenter_pattern", "null", 12),
    ("region_pattern", "null", 12),
    ("unprotected_silence_ms", "5000", 12),
    ("end_sessions_after_ms", "3000", 12),
    ("spared_accounts", r#"["root","%admin%","dba%","%backup%","%dump%"]"#, 12),
    ("outside_sources", "[]", 12),
];

/// As in [`Policy`], the field comments are user documentation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct EnvironmentPolicy {
    /// A regular expression whose first group captures the datacenter in a server's host name: `-(dc[0-9]+)[.]`.
    /// It takes precedence over `datacenter_query`, and `datacenters` over both. Default null.
    pub datacenter_pattern: Option<Filter>,
    /// A regular expression whose first group captures the region of a datacenter in the host names of its servers.
    /// `regions` and `datacenter_query` take precedence. Default null.
    pub region_pattern: Option<Filter>,
    /// How long the primary must be unresponsive before it is replaced if the cluster has no semi-sync, or would have
    /// none after the failover. [A short pause](../deploy/getting-started.md#how-long-to-wait) then costs nothing. A primary that refuses connections is
    /// replaced at once; 0: no longer than a protected one. An upgraded group starts with 0. Default 5000.
    pub unprotected_silence_ms: u64,
    /// [End the applications' sessions](../deploy/applications.md#connection-pools) on a former primary this long after
    /// its demotion. The address that they use must have moved by then; 0: never. An upgraded group starts with 0.
    /// Default 3000.
    pub end_sessions_after_ms: u64,
    /// `LIKE` patterns for the user names of administrators and backups, whose sessions `end_sessions_after_ms` leaves
    /// alone. Default `["root","%admin%","dba%","%backup%","%dump%"]`.
    pub spared_accounts: Vec<String>,
    /// The `HOST:PORT` of servers that [feed a cluster from outside](../operate/outside-source.md). Discovery stops
    /// below them, and never connects to them. Default `[]`.
    pub outside_sources: Vec<Address>,
}

impl Default for EnvironmentPolicy {
    fn default() -> Self {
        Self {
            datacenter_pattern: None,
            region_pattern: None,
            unprotected_silence_ms: 5_000,
            end_sessions_after_ms: 3_000,
            spared_accounts: ["root", "%admin%", "dba%", "%backup%", "%dump%"].map(str::to_owned).into(),
            outside_sources: Vec::new(),
        }
    }
}

impl EnvironmentPolicy {
    /// The feature level that introduced this part of the policy.
    pub const LEVEL: u32 = 12;

    /// Returns the values with which a group behaves as it did before these keys existed.
    pub fn upgraded() -> Self {
        Self { unprotected_silence_ms: 0, end_sessions_after_ms: 0, ..Self::default() }
    }

    pub fn has_key(key: &str) -> bool {
        Self::level_of_key(key).is_some()
    }

    pub fn level_of_key(key: &str) -> Option<u32> {
        KEYS.iter().find(|(known, ..)| *known == key).map(|(.., level)| *level)
    }

    fn written_keys(&self) -> Map<String, Value> {
        let Ok(Value::Object(keys)) = serde_json::to_value(self) else {
            unreachable!("a policy is a plain struct")
        };
        keys
    }

    fn keys(&self) -> Map<String, Value> {
        let mut keys = self.written_keys();
        for (key, default, _) in KEYS {
            keys.entry(*key)
                .or_insert_with(|| serde_json::from_str(default).expect("a default is valid JSON"));
        }
        keys
    }

    /// Applies those of a cluster's overrides that name these keys.
    pub fn with_overrides(&self, overrides: &Overrides) -> Result<Self, String> {
        let mut keys = self.keys();
        // Parsing would compile the patterns again.
        keys.retain(|key, _| !GROUP_WIDE_KEYS.contains(&key.as_str()));
        for (key, value) in &mut keys {
            if let Some(text) = overrides.get(key) {
                *value =
                    serde_json::from_str(text).map_err(|error| format!("policy key `{key}`: {error}"))?;
            }
        }
        let own: Self = serde_json::from_value(keys.into()).map_err(|error| error.to_string())?;
        Ok(Self {
            datacenter_pattern: self.datacenter_pattern.clone(),
            region_pattern: self.region_pattern.clone(),
            ..own
        })
    }

    fn check(&self) -> Result<(), String> {
        for (key, pattern) in
            [("datacenter_pattern", &self.datacenter_pattern), ("region_pattern", &self.region_pattern)]
        {
            pattern
                .as_ref()
                .map_or(Ok(()), Filter::check_capture)
                .map_err(|why| format!("policy key `{key}` {why}"))?;
        }
        let times = [
            ("unprotected_silence_ms", self.unprotected_silence_ms),
            ("end_sessions_after_ms", self.end_sessions_after_ms),
        ];
        if let Some((key, value)) = times.into_iter().find(|(_, value)| *value > TIME_MS_MAX) {
            return Err(format!("policy key `{key}` is {value}; it must be at most {TIME_MS_MAX}"));
        }
        let is_valid = |pattern: &String| {
            (1..=PATTERNS_MAX).contains(&pattern.chars().count()) && !pattern.contains(char::is_control)
        };
        match self.spared_accounts.len() <= PATTERNS_MAX && self.spared_accounts.iter().all(is_valid) {
            true => Ok(()),
            false => Err(format!(
                "policy key `spared_accounts` allows at most {PATTERNS_MAX} patterns, each of 1 to {PATTERNS_MAX} \
                 printable characters"
            )),
        }
    }
}

/// All policy keys, as users see them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WholePolicy {
    #[serde(rename = "released")]
    pub failover: Policy,
    #[serde(rename = "added")]
    pub environment: EnvironmentPolicy,
}

impl WholePolicy {
    pub fn new(failover: Policy, environment: EnvironmentPolicy) -> Self {
        Self { failover, environment }
    }

    /// Parses keys with their values. A missing key has its default.
    pub fn from_keys(keys: Map<String, Value>) -> Result<Self, serde_json::Error> {
        let (environment, failover): (Map<_, _>, Map<_, _>) =
            keys.into_iter().partition(|(key, _)| EnvironmentPolicy::has_key(key));
        Ok(Self::new(serde_json::from_value(failover.into())?, serde_json::from_value(environment.into())?))
    }

    /// Returns every key with its value.
    pub fn keys(&self) -> Map<String, Value> {
        self.failover.keys().into_iter().chain(self.environment.keys()).collect()
    }

    /// Returns the feature level that every voter needs in order to read this policy.
    pub fn level(&self) -> u32 {
        let written = self.environment.written_keys();
        written
            .keys()
            .filter_map(|key| EnvironmentPolicy::level_of_key(key))
            .fold(self.failover.level(), u32::max)
    }

    /// Validates the values. The error message names the key.
    pub fn check(&self) -> Result<(), String> {
        self.failover.check().and_then(|()| self.environment.check())
    }

    /// Returns the validated policy of a cluster with these overrides.
    pub fn with_overrides(&self, overrides: &Overrides) -> Result<Self, String> {
        let environment = self.environment.with_overrides(overrides)?;
        environment.check()?;
        Ok(Self::new(ClusterPolicy::new(&self.failover, overrides.clone())?.effective, environment))
    }

    /// Describes each key whose value differs in `to`, such as `lag_s 10 -> 30`.
    pub fn changes(&self, to: &Self) -> Vec<String> {
        describe_changes(&self.keys(), &to.keys())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn added_and_released_keys_are_read_and_overridden_alike() {
        let overrides = |key: &str, value: &str| Overrides::from([(key.to_owned(), value.to_owned())]);
        let group = WholePolicy::new(Policy { lag_s: 7, ..Policy::default() }, EnvironmentPolicy::upgraded());
        assert_eq!(WholePolicy::from_keys(group.keys()).unwrap(), group);
        let own = group.with_overrides(&overrides("end_sessions_after_ms", "40")).unwrap();
        assert_eq!(group.changes(&own), ["end_sessions_after_ms 0 -> 40"]);
        for (key, value) in [
            ("unprotected_silence_ms", "18446744073709551615"),
            ("spared_accounts", r#"["a\nb"]"#),
            ("spared_accounts", "["),
            ("datacenter_pattern", r#""(dc.)""#),
            ("nonsense", "1"),
        ] {
            assert!(group.with_overrides(&overrides(key, value)).unwrap_err().contains(key), "{key}={value}");
        }
    }

    #[test]
    fn the_table_has_every_key_with_its_default() {
        let listed =
            KEYS.iter().map(|(key, default, _)| (key.to_string(), serde_json::from_str(default).unwrap()));
        let listed: Map<String, Value> = listed.collect();
        assert_eq!(EnvironmentPolicy::default().keys(), listed);
        assert_eq!(
            serde_json::from_value::<EnvironmentPolicy>(listed.into()).unwrap(),
            EnvironmentPolicy::default()
        );
        assert_eq!(
            WholePolicy::default().level(),
            EnvironmentPolicy::LEVEL,
            "a newer key is written with its default"
        );
    }
}
