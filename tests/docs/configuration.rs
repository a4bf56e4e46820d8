//! Keys of a node's file and of the policy, with their defaults and bounds.

use std::fmt::Write;

use quorate::model::policy::Policy;
use serde_json::Value;

use crate::{
    generated, read,
    source::{Item, items, values},
};

const PAGE: &str = "docs/configuration.md";

/// Returns the sections of the configuration file, each with its keys and their defaults.
fn sections() -> Vec<(String, Vec<(String, String)>)> {
    let source = read("src/config.rs");
    let (mut top_level, mut sections) = (Vec::new(), Vec::new());
    for item in items(&source, "Config") {
        match source.contains(&format!("pub struct {} {{", item.type_name)) {
            true => sections.push((
                item.name,
                items(&source, &item.type_name).into_iter().map(key_and_default).collect(),
            )),
            false => top_level.push(key_and_default(item)),
        }
    }
    sections.insert(0, (String::new(), top_level));
    sections
}

fn key_and_default(item: Item) -> (String, String) {
    let default = match (item.default, item.optional) {
        (Some(text), _) => text,
        (None, false) => "required".into(),
        (None, true) => "none".into(),
    };
    (item.name, default)
}

#[test]
fn the_table_of_configuration_keys_is_current() {
    let mut table = "| section | keys (default) |\n|---|---|\n".to_owned();
    for (section, keys) in sections() {
        let key = |(name, default): &(String, String)| match default.as_str() {
            "none" => format!("`{name}`"),
            default => format!("`{name}` ({default})"),
        };
        let keys = keys.iter().map(key).collect::<Vec<_>>().join(", ");
        let section = if section.is_empty() { "top level".into() } else { format!("`[{section}]`") };
        writeln!(table, "| {section} | {keys} |").unwrap();
    }
    generated::part(PAGE, "file", &table);
}

#[test]
fn the_table_of_policy_keys_is_current() {
    let source = read("src/model/policy.rs");
    let mut table = "| key | default | meaning |\n|---|---|---|\n".to_owned();
    let defaults = Policy::default().keys();
    let fields = items(&source, "Policy");
    assert_eq!(fields.len(), defaults.len(), "each key is a field");
    for item in fields {
        let default = match &defaults[&item.name] {
            Value::String(text) => text.clone(),
            other => other.to_string(),
        };
        writeln!(
            table,
            "| `{}` | {default} | {}{} |",
            item.name,
            item.description,
            values(&source, &item.type_name)
        )
        .unwrap();
    }
    generated::part(PAGE, "policy", &table);
}

/// The sample configuration must contain every key, either set or commented out.
#[test]
fn the_sample_file_has_every_key() {
    let sample = read("deploy/quorate.toml");
    for (section, keys) in sections() {
        for (name, _) in keys {
            assert!(
                sample.contains(&format!("{name} = ")),
                "deploy/quorate.toml lacks `{name}` of [{section}]"
            );
        }
    }
}
