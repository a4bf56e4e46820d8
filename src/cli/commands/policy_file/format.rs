//! The policy file: the group's keys at the top level, and each cluster's overrides in `[clusters.NAME]`.

use std::collections::BTreeMap;

use serde_json::Value;

use super::plan::{FullPolicy, Keys};
use quorate_model::{duration, policy::Policy, suggest::similar_names};

/// The table that holds the overrides.
const CLUSTERS: &str = "clusters";
/// The keys whose tables map names of the user's choice to strings.
const NAME_TABLES: [&str; 3] = ["datacenters", "regions", "replication_tls"];
const HEADER: &str = "# Quorate policy, for `quorate policy apply`. Other keys have their defaults.\n";

/// The keys that a file sets. Each value has the form in which the nodes report it.
#[derive(Debug, Default, PartialEq)]
pub struct Declared {
    pub group: Keys,
    /// The overrides, by alias or id of the cluster.
    pub clusters: BTreeMap<String, Keys>,
}

/// Parses a file and checks the name and type of each key.
pub fn parse(text: &str) -> Result<Declared, String> {
    // A failed template or pipe must not reset the policy.
    if text.trim().is_empty() {
        return Err("the file is empty; to reset the whole policy, write a comment into it".to_owned());
    }
    let mut table: toml::Table =
        text.parse().map_err(|error: toml::de::Error| error.to_string().trim_end().to_owned())?;
    let mut clusters = BTreeMap::new();
    let misplaced = || format!("`{CLUSTERS}` takes one table per cluster, such as [{CLUSTERS}.orders]");
    if let Some(sections) = table.remove(CLUSTERS) {
        for (name, section) in sections.as_table().ok_or_else(misplaced)? {
            let keys = parse_keys(section.as_table().ok_or_else(misplaced)?);
            clusters.insert(name.clone(), keys.map_err(|why| format!("cluster {name}: {why}"))?);
        }
    }
    Ok(Declared { group: parse_keys(&table)?, clusters })
}

fn parse_keys(table: &toml::Table) -> Result<Keys, String> {
    let defaults = Policy::default().keys();
    let mut keys = Keys::new();
    for (key, value) in table {
        if !defaults.contains_key(key) {
            let mut similar = similar_names(key, defaults.keys().cloned().chain([CLUSTERS.to_owned()]));
            similar.sort_by_key(|name| name.len().abs_diff(key.len()));
            return Err(match similar.is_empty() {
                true => format!("unknown policy key `{key}`; `quorate policy get` lists the keys"),
                false => format!("unknown policy key `{key}`; did you mean {}?", similar.join(", ")),
            });
        }
        let value = parse_value(key, value, &defaults).map_err(|why| format!("policy key `{key}`: {why}"))?;
        keys.insert(key.clone(), value);
    }
    Ok(keys)
}

fn parse_value(key: &str, value: &toml::Value, defaults: &Keys) -> Result<Value, String> {
    let is_name_table = NAME_TABLES.contains(&key);
    for (name, entry) in value.as_table().into_iter().flatten() {
        // In TOML, every line after a table's header belongs to that table.
        if defaults.contains_key(name) && (is_name_table || !entry.is_table()) {
            return Err(format!("`{name}` is inside this table; move it above the table's header"));
        }
        if is_name_table && entry.is_table() {
            return Err(format!("`{name}` is a table; put a name that contains dots in quotes"));
        }
    }
    let json = match value {
        // TOML has no null.
        toml::Value::Boolean(false) if defaults[key].is_null() => Value::Null,
        _ if is_name_table => serde_json::to_value(value).map_err(|error| error.to_string())?,
        _ => to_json(key, value)?,
    };
    // The round trip checks the type, and fills in the defaults inside sinks and hooks.
    let policy =
        Policy::from_keys(Keys::from_iter([(key.to_owned(), json)])).map_err(|error| error.to_string())?;
    Ok(policy.keys().remove(key).unwrap_or_default())
}

/// Converts a value. A duration becomes a number in the unit that ends the name of its key.
fn to_json(key: &str, value: &toml::Value) -> Result<Value, String> {
    Ok(match value {
        toml::Value::String(text) if key.ends_with("_ms") => duration_in_unit(text, 1)?,
        toml::Value::String(text) if key.ends_with("_s") => duration_in_unit(text, 1_000)?,
        toml::Value::String(text) => text.as_str().into(),
        toml::Value::Integer(number) => (*number).into(),
        toml::Value::Boolean(switch) => (*switch).into(),
        toml::Value::Float(_) => return Err("write a whole number, or a duration such as \"1500ms\"".into()),
        toml::Value::Datetime(time) => return Err(format!("{time} is a date or time, which no key takes")),
        toml::Value::Array(items) => {
            Value::Array(items.iter().map(|item| to_json("", item)).collect::<Result<_, _>>()?)
        }
        toml::Value::Table(table) => {
            let entries = table.iter().map(|(key, value)| Ok((key.clone(), to_json(key, value)?)));
            Value::Object(entries.collect::<Result<_, String>>()?)
        }
    })
}

fn duration_in_unit(text: &str, unit_ms: u128) -> Result<Value, String> {
    // Templates often put numbers in quotes.
    if let Ok(number) = text.parse::<u64>() {
        return Ok(number.into());
    }
    let ms = duration::parse_or_zero(text).map_err(|error| error.to_string())?.as_millis();
    let number = u64::try_from(ms / unit_ms).ok().filter(|_| ms.is_multiple_of(unit_ms));
    number.map(Value::from).ok_or_else(|| format!("`{text}` is not a whole number of seconds"))
}

/// Formats the overrides, and those keys of the group that differ from their defaults.
pub fn print(policy: &FullPolicy) -> Result<String, String> {
    let defaults = Policy::default().keys();
    let mut group = policy.group.keys();
    group.retain(|key, value| defaults.get(key) != Some(&*value));
    let mut sections = vec![to_table(&group)?];
    for (name, overrides) in &policy.clusters {
        let cluster = toml::Table::from_iter([(name.clone(), toml::Value::Table(to_table(overrides)?))]);
        sections.push(toml::Table::from_iter([(CLUSTERS.to_owned(), toml::Value::Table(cluster))]));
    }
    let mut text = HEADER.to_owned();
    for section in sections.iter().filter(|section| !section.is_empty()) {
        text += &format!("\n{section}");
    }
    Ok(text)
}

fn to_table(keys: &Keys) -> Result<toml::Table, String> {
    let entry = |(key, value): (&String, &Value)| {
        let value = if value.is_null() { Value::Bool(false) } else { without_nulls(value) };
        let value = toml::Value::try_from(value).map_err(|error| format!("policy key `{key}`: {error}"))?;
        Ok((key.clone(), value))
    };
    keys.iter().map(entry).collect()
}

/// Removes the optional fields of sinks and hooks that have no value.
fn without_nulls(value: &Value) -> Value {
    match value {
        Value::Array(items) => items.iter().map(without_nulls).collect(),
        Value::Object(fields) => {
            let set = fields.iter().filter(|(_, value)| !value.is_null());
            Value::Object(set.map(|(key, value)| (key.clone(), without_nulls(value))).collect())
        }
        other => other.clone(),
    }
}
