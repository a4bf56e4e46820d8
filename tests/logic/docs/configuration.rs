//! Generates the keys of a node's file and of the policy in docs/reference/configuration.md from their doc
//! comments.

use std::fmt::Write;

use quorate_model::policy::{Key, Policy, Scope};
use regex::Regex;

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
    let defaults = Policy::default().keys();
    let item = |key: &Key| {
        let description = key.description.trim_end_matches('.').to_owned();
        let (name, type_name) = (key.name.to_owned(), key.type_name.to_owned());
        let default = &defaults[key.name];
        let default = default.as_str().map_or_else(|| default.to_string(), str::to_owned);
        let scope = if key.scope == Scope::Group { " Group-wide." } else { "" };
        let item = Item { name, type_name, description, default: None, optional: true };
        describe("", &item, &format!("Default: `{default}`.{scope}"))
    };
    let decisions: Vec<&str> = DECISIONS.split_whitespace().collect();
    let mut text = "\n### Keys to decide\n\n".to_owned();
    text.extend(decisions.iter().map(|name| item(Policy::key(name).unwrap())));
    text += OTHER_KEYS;
    for keys in Policy::KEYS.chunk_by(|one, next| one.topic == next.topic) {
        writeln!(text, "\n#### {}\n", keys[0].topic).unwrap();
        text.extend(keys.iter().filter(|key| !decisions.contains(&key.name)).map(item));
    }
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
