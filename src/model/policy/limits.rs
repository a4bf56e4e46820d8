//! The limits that a policy key can declare. Each takes the key's name and value, and names the key in its error.

use std::collections::{BTreeMap, BTreeSet};

use super::Policy;
use crate::{
    filters::{self, Filter},
    lag::LagSource,
    query,
    sinks::{self, AskFirst, PreHook, Sink},
};

type Checked = Result<(), String>;

/// The longest duration, 366 days, so that adding one to a timestamp cannot overflow.
const TIME_MS_MAX: u64 = 366 * 86_400_000;
/// The upper bound of the keys that count records, recoveries or moves.
const COUNT_MAX: u64 = 100_000;
/// The upper bound of MySQL's `rpl_semi_sync_source_wait_for_replica_count`.
pub const ACKS_MAX: u64 = 65_535;
/// The maximum number of entries in a map.
const ENTRIES_MAX: usize = 10_000;
/// The longest key or value in a map.
const NAME_MAX: usize = 300;
/// The maximum number of patterns for accounts, and of characters in each.
const PATTERNS_MAX: usize = 100;

/// Checks the constraints between keys, once each key is within its own limits.
pub fn between_keys(policy: &Policy) -> Checked {
    millis(2 * policy.primary_probe_interval_ms)("silence_ms", &policy.silence_ms)?;
    if policy.demote_isolated_ms > 0 {
        millis(500)("demote_isolated_ms", &policy.demote_isolated_ms)?;
        millis(policy.demote_isolated_ms + 500)("silence_ms", &policy.silence_ms)?;
    }
    millis(policy.retry_backoff_ms)("retry_backoff_max_ms", &policy.retry_backoff_max_ms)?;
    millis(policy.drain_deadline_ms)("drain_max_ms", &policy.drain_max_ms)
}

/// Validates the filters that `before` does not have in the same key, and returns them. Unlike the other limits, this compiles
/// them, so it is for requests and not for `apply`.
pub fn new_filters<'a>(policy: &'a Policy, before: &Policy) -> Result<Vec<&'a Filter>, String> {
    let mut new = Vec::new();
    for ((key, filters, must_capture), (_, known, _)) in
        filters_of(policy).into_iter().zip(filters_of(before))
    {
        let known: BTreeSet<&str> = known.into_iter().map(Filter::text).collect();
        for filter in filters.into_iter().filter(|filter| !known.contains(filter.text())) {
            of_key(key, filter.check_new(must_capture))?;
            new.push(filter);
        }
    }
    Ok(new)
}

/// Returns each key that has filters, and whether they must capture.
fn filters_of(policy: &Policy) -> [(&'static str, Vec<&Filter>, bool); 7] {
    [
        ("failover_clusters", Vec::from_iter(&policy.failover_clusters), false),
        ("source_repair_clusters", Vec::from_iter(&policy.source_repair_clusters), false),
        ("never_promote", Vec::from_iter(&policy.never_promote), false),
        ("never_recover", Vec::from_iter(&policy.never_recover), false),
        ("cluster_aliases", policy.cluster_aliases.iter().map(|(filter, _)| filter).collect(), false),
        ("datacenter_pattern", Vec::from_iter(&policy.datacenter_pattern), true),
        ("region_pattern", Vec::from_iter(&policy.region_pattern), true),
    ]
}

fn of_key(key: &str, checked: Result<(), impl std::fmt::Display>) -> Checked {
    checked.map_err(|why| format!("policy key `{key}` {why}"))
}

/// Accepts every value of the key's type.
pub fn any<T>(_key: &str, _value: &T) -> Checked {
    Ok(())
}

pub fn number<T: Copy + Into<u64>>(least: u64, most: u64) -> impl Fn(&str, &T) -> Checked {
    move |key, value| match (*value).into() {
        value if value > most => of_key(key, Err(format!("is {value}; it must be at most {most}"))),
        value if value < least => of_key(key, Err(format!("is {value}; it must be at least {least}"))),
        _ => Ok(()),
    }
}

pub fn millis(least: u64) -> impl Fn(&str, &u64) -> Checked {
    number(least, TIME_MS_MAX)
}

pub fn seconds(least: u64) -> impl Fn(&str, &u64) -> Checked {
    number(least, TIME_MS_MAX / 1_000)
}

pub fn count<T: Copy + Into<u64>>(least: u64) -> impl Fn(&str, &T) -> Checked {
    number(least, COUNT_MAX)
}

pub fn at_most(most: u64) -> impl Fn(&str, &Option<u32>) -> Checked {
    move |key, value| number(0, most)(key, &value.unwrap_or(0))
}

pub fn select(key: &str, sql: &Option<String>) -> Checked {
    of_key(key, sql.as_deref().map_or(Ok(()), query::check))
}

pub fn server_filters(key: &str, list: &[Filter]) -> Checked {
    of_key(key, filters::check_for_servers(list))
}

pub fn cluster_filters(key: &str, list: &[Filter]) -> Checked {
    of_key(key, filters::check(list.iter()))
}

pub fn alias_filters(key: &str, list: &[(Filter, String)]) -> Checked {
    of_key(key, filters::check(list.iter().map(|(filter, _)| filter)))
}

pub fn names(key: &str, names: &BTreeMap<String, String>) -> Checked {
    let fit = names.len() <= ENTRIES_MAX && names.keys().chain(names.values()).all(|it| it.len() <= NAME_MAX);
    let limit = || {
        format!("allows at most {ENTRIES_MAX} entries, with keys and values of at most {NAME_MAX} characters")
    };
    of_key(key, fit.ok_or_else(limit))
}

pub fn named_clusters<T>(key: &str, clusters: &BTreeMap<String, T>) -> Checked {
    let fit = clusters.len() <= ENTRIES_MAX && clusters.keys().all(|name| name.len() <= NAME_MAX);
    let limit =
        || format!("allows at most {ENTRIES_MAX} entries, with names of at most {NAME_MAX} characters");
    of_key(key, fit.ok_or_else(limit))
}

pub fn accounts(key: &str, patterns: &[String]) -> Checked {
    let is_valid =
        |it: &String| (1..=PATTERNS_MAX).contains(&it.chars().count()) && !it.contains(char::is_control);
    let fit = patterns.len() <= PATTERNS_MAX && patterns.iter().all(is_valid);
    let limit = || {
        format!("allows at most {PATTERNS_MAX} patterns, each of 1 to {PATTERNS_MAX} printable characters")
    };
    of_key(key, fit.ok_or_else(limit))
}

pub fn sink_list(_key: &str, list: &BTreeMap<String, Sink>) -> Checked {
    sinks::check(list)
}

pub fn hook_list(_key: &str, list: &[PreHook]) -> Checked {
    sinks::check_pre_hooks(list)
}

pub fn veto_hook(_key: &str, hook: &Option<AskFirst>) -> Checked {
    hook.as_ref().map_or(Ok(()), AskFirst::check)
}

pub fn lag_source(_key: &str, source: &Option<LagSource>) -> Checked {
    source.as_ref().map_or(Ok(()), LagSource::check)
}
