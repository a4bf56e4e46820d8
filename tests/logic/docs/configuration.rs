//! Generates the keys of a node's file and of the policy in docs/reference/configuration.md from their doc
//! comments.

use std::fmt::Write;

use quorate_model::policy::{GROUP_WIDE_KEYS, WholePolicy};
use regex::Regex;
use serde_json::Value;

use crate::docs::{
    generated::{self, wrap},
    read,
    source::{Item, items, variants},
};

const PAGE: &str = "docs/reference/configuration.md";

/// The policy keys that depend on the shop, and come first on the page.
const DECISIONS: &str = "datacenters regions allow_other_datacenter allow_other_region allow_known_loss on_too_few_ackers \
    unprotected_silence_ms block_for_ms failover_by_position auto_reseed_after_ms spared_accounts sinks";

const OTHER_KEYS: &str = "\n### Keys to leave alone\n\nThe defaults of these keys suit most shops. Change one only when a page of this \
    manual or a runbook tells you to.\n";

/// All policy keys by topic, in the order of the page.
const TOPICS: &[(&str, &str)] = &[
    (
        "Failure detection",
        "primary_probe_interval_ms replica_probe_interval_ms inventory_interval_ms silence_ms urgent_round_ms \
         hard_confirm_for_ms soft_confirm_for_ms unprotected_silence_ms verdict_fresh_for_ms witness_pause_ms member_lost_after_ms \
         write_probe_interval_ms failover_stalled_commits_ms lag_s lag_by",
    ),
    (
        "When a recovery may start",
        "failover_clusters source_repair_clusters never_recover start_within_ms block_for_ms retry_backoff_ms \
         retry_backoff_max_ms breaker_recoveries breaker_window_ms breaker_percent breaker_datacenters \
         recoveries_at_once recovery_priority",
    ),
    (
        "Choosing the new primary",
        "allow_known_loss allow_other_datacenter allow_other_region never_promote failover_lag_max_s \
         second_step",
    ),
    (
        "Failover and switchover",
        "revoke_deadline_ms fence_deadline_ms drain_deadline_ms drain_policy drain_max_ms verify_by_write \
         scheduled_events switchover_pause_ms switchover_long_statement_ms failover_by_position \
         end_sessions_after_ms spared_accounts",
    ),
    ("Semi-sync", "semi_sync_acks semi_sync_ackers on_too_few_ackers retire_silent_ackers_ms"),
    (
        "Automatic repairs",
        "rejoin on_dead_source on_writable_replica on_read_only_primary reopen_restarted_primary \
         demote_isolated_ms auto_reseed_after_ms auto_reseeds_at_once",
    ),
    ("Replication and moves", "heartbeat_ms connect_retry_s replication_tls moves_at_once binlog_marks_ms"),
    (
        "Locations and names",
        "datacenters regions datacenter_pattern region_pattern datacenter_query cluster_aliases \
         cluster_alias_query server_alias_query outside_sources",
    ),
    ("Hooks and history", "sinks pre_hooks ask_first audit_keep recoveries_keep"),
];

/// Returns the sections of the configuration file with their keys. The top level comes first and has no name.
fn sections(source: &str) -> Vec<(String, Vec<Item>)> {
    let (mut top_level, mut sections) = (Vec::new(), Vec::new());
    for item in items(source, "Config") {
        match source.contains(&format!("pub struct {} {{", item.type_name)) {
            true => sections.push((item.name, items(source, &item.type_name))),
            false => top_level.push(item),
        }
    }
    sections.insert(0, (String::new(), top_level));
    sections
}

/// Formats a key as a list item that ends with `remark`, with the values of an enum below it.
fn describe(source: &str, key: &Item, remark: &str) -> String {
    let citation = Regex::new(r"docs/((?:[a-z]+/)?([a-z-]+\.md))").unwrap();
    let description = citation.replace_all(&key.description, "[$2](../$1)");
    let mut text = wrap("- ", &format!("**`{}`**: {description}. {remark}", key.name));
    for (value, meaning) in variants(source, &key.type_name) {
        text += &wrap("  - ", &format!("`{value}`: {meaning}."));
    }
    text
}

fn default_of(key: &Item) -> String {
    match key.default.as_deref() {
        None if !key.optional => "Required.".to_owned(),
        None | Some("none") => "Optional.".to_owned(),
        Some(default) if default.starts_with("this or ") => format!("Set either {default}."),
        Some(default) => format!("Default: {}.", default.replace("none: ", "none, so ")),
    }
}

#[test]
fn the_configuration_keys_are_current() {
    let (source, sinks) = (read("src/config/lib.rs"), read("src/config/sinks.rs"));
    let mut sections = sections(&source);
    sections.push(("webhooks.NAME".to_owned(), items(&sinks, "Webhook")));
    sections.push(("stores.NAME".to_owned(), items(&sinks, "Store")));
    let mut text = String::new();
    for (section, keys) in sections {
        let heading = if section.is_empty() { "Top level".to_owned() } else { format!("`[{section}]`") };
        writeln!(text, "\n### {heading}\n").unwrap();
        for key in &keys {
            text += &describe(&source, key, &default_of(key));
        }
    }
    generated::part(PAGE, "file", &text);
}

#[test]
fn the_policy_keys_are_current() {
    let source = read("src/model/policy.rs") + &read("src/model/policy/choices.rs");
    let defaults = WholePolicy::default().keys();
    let mut fields = items(&source, "Policy");
    fields.extend(items(&read("src/model/policy/environment.rs"), "EnvironmentPolicy"));
    assert_eq!(fields.len(), defaults.len(), "each key is a field");
    let mut text = String::new();
    for (topic, names) in [&("Keys to decide", DECISIONS)].into_iter().chain(TOPICS) {
        let is_first = text.is_empty();
        if *topic == TOPICS[0].0 {
            text += OTHER_KEYS;
        }
        writeln!(text, "\n{} {topic}\n", if is_first { "###" } else { "####" }).unwrap();
        let is_decision = |name: &&str| DECISIONS.split_whitespace().any(|other| other == *name);
        for name in names.split_whitespace().filter(|name| is_decision(name) == is_first) {
            let at = fields.iter().position(|field| field.name == name);
            let field = fields.remove(at.unwrap_or_else(|| panic!("`{name}` is unknown or listed twice")));
            let default = match &defaults[&field.name] {
                Value::String(word) => word.clone(),
                other => other.to_string(),
            };
            let scope = if GROUP_WIDE_KEYS.contains(&name) { " Group-wide." } else { "" };
            text += &describe(&source, &field, &format!("Default: `{default}`.{scope}"));
        }
    }
    let missing: Vec<String> = fields.into_iter().map(|field| field.name).collect();
    assert!(missing.is_empty(), "add these keys to TOPICS: {missing:?}");
    generated::part(PAGE, "policy", &text);
}

/// The sample configuration must contain every key, either set or commented out.
#[test]
fn the_sample_file_has_every_key() {
    let sample = read("deploy/quorate.toml");
    for (section, keys) in sections(&read("src/config/lib.rs")) {
        for Item { name, .. } in keys {
            assert!(
                sample.contains(&format!("{name} = ")),
                "deploy/quorate.toml lacks `{name}` of [{section}]"
            );
        }
    }
}
