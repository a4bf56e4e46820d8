//! orchestrator's configuration, key by key: what becomes policy at once, what belongs into each node's file, and what is said of the
//! rest.

use std::{collections::BTreeMap, fs, path::Path};

use regex::Regex;
use serde::Serialize;
use serde_json::{Map, Value, json};

use super::keys::{Fate, fate};
use crate::model::query;

/// One key.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Line {
    /// As it is written in the file.
    pub key: String,
    /// What becomes of it.
    pub fate: Fate,
    /// How, or why not.
    pub note: String,
}

/// What is in a file.
#[derive(Debug, Default)]
pub struct Config {
    /// Every key, in order.
    pub lines: Vec<Line>,
    /// Keys of the policy with their values as JSON.
    pub policy: BTreeMap<&'static str, Value>,
    /// Programs for each node's file, by name.
    pub commands: BTreeMap<String, Vec<String>>,
    /// Who is told of what then, for the policy.
    pub sinks: Map<String, Value>,
    /// Which of the programs is asked before a failover.
    pub asked_first: Option<String>,
    /// Servers to begin with.
    pub seeds: Vec<String>,
    /// Clusters whose primary it replaced by itself; none: the key is missing.
    pub recovers: Option<Vec<String>>,
    /// Servers that are never promoted.
    never_promoted: Vec<Regex>,
    aliases: Vec<(Regex, String)>,
    /// For the datacenter, and for the region.
    site_queries: [Option<String>; 2],
}

/// Hooks with the events that tell the same.
const HOOKS: [(&str, &str); 6] = [
    ("OnFailureDetectionProcesses", "recovery_started"),
    ("PostMasterFailoverProcesses", "published"),
    ("PostFailoverProcesses", "recovery_ended"),
    ("PostUnsuccessfulFailoverProcesses", "recovery_ended"),
    ("PostGracefulTakeoverProcesses", "published"),
    ("PreFailoverProcesses", ""),
];

impl Config {
    /// Reads a file; an error is one sentence.
    pub fn read(file: &Path) -> Result<Self, String> {
        let fail = |why: String| format!("{}: {why}", file.display());
        let bytes = fs::read(file).map_err(|error| fail(error.to_string()))?;
        Self::of(&bytes).map_err(fail)
    }

    fn of(bytes: &[u8]) -> Result<Self, String> {
        let text = decoded(bytes)?;
        let value: Value =
            serde_json::from_str(text.trim_start_matches('\u{feff}')).map_err(|error| error.to_string())?;
        let Value::Object(keys) = value else { return Err("is no JSON object of keys".to_owned()) };
        let mut config = Self::default();
        for (key, value) in &keys {
            if is_nothing(value) && !key.eq_ignore_ascii_case("RecoverMasterClusterFilters") {
                config.lines.push(Line { key: key.clone(), fate: Fate::Needless, note: "not set".into() });
                continue;
            }
            let (fate, note) = config.take_key(key, value).map_err(|why| format!("key {key}: {why}"))?;
            config.lines.push(Line { key: key.clone(), fate, note });
        }
        let sites = match &config.site_queries {
            // A region is one of datacenters: where none are named, each is its only one.
            [datacenter, Some(region)] => {
                Some(format!("SELECT ({}), ({region})", datacenter.as_ref().unwrap_or(region)))
            }
            [datacenter, None] => datacenter.clone(),
        };
        config.policy.extend(sites.map(|sql| ("datacenter_query", json!(sql))));
        Ok(config)
    }

    /// The alias that a cluster of this name is given.
    pub fn alias(&self, cluster: &str) -> Option<&str> {
        self.aliases.iter().find(|(pattern, _)| pattern.is_match(cluster)).map(|(_, alias)| alias.as_str())
    }

    /// Whether a server is never promoted.
    pub fn is_never_promoted(&self, server: &str) -> bool {
        self.never_promoted.iter().any(|pattern| pattern.is_match(server))
    }

    /// Whether it replaced a dead primary of this cluster by itself.
    pub fn recovered(&self, name: &str, alias: &str) -> bool {
        let like =
            |pattern: &str, text: &str| Regex::new(pattern).is_ok_and(|pattern| pattern.is_match(text));
        self.recovers.as_ref().is_none_or(|filters| {
            filters.iter().any(|filter| match filter.split_once("alias") {
                Some(("", rest)) if rest.starts_with("~=") => like(&rest[2..], alias),
                Some(("", rest)) if rest.starts_with('=') => &rest[1..] == alias,
                _ => {
                    filter == "*"
                        || filter == name
                        || filter == alias
                        || !filter.is_empty() && like(filter, name)
                }
            })
        })
    }

    fn take_key(&mut self, key: &str, value: &Value) -> Result<(Fate, String), String> {
        let is = |name: &str| key.eq_ignore_ascii_case(name);
        if let Some((hook, event)) = HOOKS.into_iter().find(|(hook, _)| is(hook)) {
            return self.hook(hook, event, &texts(value)?);
        }
        let taken = |note: String| Ok((Fate::Taken, note));
        let mut policy = |name: &'static str, value: Value| {
            let note =
                format!("policy {name}={}", value.as_str().map_or_else(|| value.to_string(), str::to_owned));
            self.policy.insert(name, value);
            Ok((Fate::Taken, note))
        };
        match () {
            () if is("RecoveryPeriodBlockSeconds") => policy("block_for_ms", json!(number(value)? * 1_000)),
            () if is("ReasonableReplicationLagSeconds") => policy("lag_s", json!(number(value)?.max(1))),
            () if is("PreventCrossDataCenterMasterFailover") => {
                policy("allow_other_datacenter", json!(!switch(value)?))
            }
            () if is("PreventCrossRegionMasterFailover") => {
                policy("allow_other_region", json!(!switch(value)?))
            }
            () if is("EnforceExactSemiSyncReplicas") => {
                policy("semi_sync_ackers", json!(if switch(value)? { "exact" } else { "enough" }))
            }
            () if is("RecoverNonWriteableMaster") => {
                policy("on_read_only_primary", json!(if switch(value)? { "open" } else { "tell" }))
            }
            () if is("FailMasterPromotionIfSQLThreadNotUpToDate") && switch(value)? => {
                policy("drain_policy", json!("refuse"))
            }
            () if is("DelayMasterPromotionIfSQLThreadNotUpToDate") && switch(value)? => {
                policy("drain_policy", json!("wait"))
            }
            () if is("FailMasterPromotionIfSQLThreadNotUpToDate")
                || is("DelayMasterPromotionIfSQLThreadNotUpToDate") =>
            {
                Ok((
                    Fate::Differently,
                    "a candidate always applies what it received first: policy drain_policy".into(),
                ))
            }
            () if is("FailMasterPromotionOnLagMinutes") => match number(value)? {
                0 => Ok((Fate::Needless, "0: no limit".into())),
                minutes => policy("failover_lag_max_s", json!(minutes.saturating_mul(60) - 1)),
            },
            () if is("AutoPseudoGTID") => {
                policy("binlog_marks_ms", json!(if switch(value)? { 5_000 } else { 0 }))
            }
            () if is("ReplicationLagQuery") || is("SlaveLagQuery") => match statement(value) {
                Ok(sql) => policy("lag_by", json!({ "query": sql })),
                Err(why) => Ok((Fate::NotSupported, why)),
            },
            () if is("DetectDataCenterQuery") || is("DetectRegionQuery") => match statement(value) {
                Ok(sql) => {
                    self.site_queries[usize::from(is("DetectRegionQuery"))] = Some(sql);
                    taken("policy datacenter_query".into())
                }
                Err(why) => Ok((Fate::NotSupported, why)),
            },
            () if is("RecoverIntermediateMasterClusterFilters") => policy("on_dead_source", json!("move")),
            () if is("RecoverMasterClusterFilters") => {
                self.recovers = Some(texts(value)?);
                taken("clusters that it does not name are left to people: `quorate recoveries-enabled off --cluster`".into())
            }
            () if is("PromotionIgnoreHostnameFilters") => {
                self.never_promoted = patterns(&texts(value)?)?;
                taken("promotion rule must_not for the servers that it names".into())
            }
            () if is("ClusterNameToAlias") => {
                let Value::Object(aliases) = value else {
                    return Err("is no object of patterns and aliases".into());
                };
                for (pattern, alias) in aliases.iter().filter(|(pattern, _)| !pattern.is_empty()) {
                    let alias = alias.as_str().ok_or("an alias is no text")?;
                    self.aliases.push((one_pattern(pattern)?, alias.to_owned()));
                }
                taken("aliases of the clusters".into())
            }
            () if is("DiscoverySeeds") => {
                self.seeds = texts(value)?;
                taken("servers to begin with".into())
            }
            () if is("DefaultInstancePort") => match number(value)? {
                3_306 => Ok((Fate::Needless, "3306 here, too".into())),
                port => {
                    Ok((Fate::Differently, format!("write HOST:{port}: a server without a port is at 3306")))
                }
            },
            () if is("ConsulAddress") || is("KVClusterMasterPrefix") => {
                let note = "a store in each node's file: stores = { kv = { consul = [\"http://HOST:8500\"] } } (docs/publishing.md)";
                Ok((Fate::Differently, note.into()))
            }
            () => {
                let (fate, note) = fate(key);
                Ok((fate, note.to_owned()))
            }
        }
    }

    /// Programs go on where `commands` of each node's file names them.
    fn hook(&mut self, hook: &str, event: &str, scripts: &[String]) -> Result<(Fate, String), String> {
        if scripts.is_empty() {
            return Ok((Fate::Needless, "no program".into()));
        }
        for (n, script) in scripts.iter().enumerate() {
            let name = format!("{}-{}", hook.trim_end_matches("Processes").to_ascii_lowercase(), n + 1);
            self.commands.insert(name.clone(), vec!["bash".into(), "-c".into(), script.clone()]);
            if event.is_empty() {
                self.asked_first.get_or_insert(name);
            } else {
                self.sinks.insert(name.clone(), json!({"to": {"command": name}, "events": [event]}));
            }
        }
        let how = match event {
            "" if scripts.len() > 1 => {
                "policy ask_first asks one program: its first; call the others from there"
            }
            "" => "a program that is asked first: policy ask_first",
            _ if hook == "PostGracefulTakeoverProcesses" => {
                "`commands` of each node's file, and policy sinks; it is told of failovers, too: ORC_COMMAND says which"
            }
            _ => "`commands` of each node's file, and policy sinks",
        };
        Ok((Fate::Differently, how.into()))
    }
}

/// As editors save it: UTF-8, or UTF-16 with its mark.
fn decoded(bytes: &[u8]) -> Result<String, String> {
    let wide = |swap: fn([u8; 2]) -> u16| {
        let words: Vec<u16> = bytes[2..].chunks_exact(2).map(|pair| swap([pair[0], pair[1]])).collect();
        String::from_utf16(&words).map_err(|_| "is no text in UTF-16".to_owned())
    };
    match bytes {
        [0xff, 0xfe, ..] => wide(u16::from_le_bytes),
        [0xfe, 0xff, ..] => wide(u16::from_be_bytes),
        _ => String::from_utf8(bytes.to_vec()).map_err(|error| {
            let line =
                bytes[..error.utf8_error().valid_up_to()].iter().filter(|byte| **byte == b'\n').count() + 1;
            format!("line {line} is no UTF-8: save the file as that")
        }),
    }
}

/// What orchestrator takes for a key that is not there.
fn is_nothing(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::String(text) => text.trim().is_empty(),
        Value::Array(all) => all.is_empty(),
        Value::Object(all) => all.is_empty(),
        Value::Bool(_) | Value::Number(_) => false,
    }
}

/// A query as policy takes it.
fn statement(value: &Value) -> Result<String, String> {
    let sql = value.as_str().unwrap_or_default().trim().trim_end_matches(';');
    query::check(sql).map(|()| sql.to_owned()).map_err(|why| format!("it {why}"))
}

fn number(value: &Value) -> Result<u64, String> {
    let text = value.as_str().map(str::trim).and_then(|text| text.parse().ok());
    // 600.0 is what some programs make of 600.
    let whole = value.as_f64().filter(|number| number.fract() == 0.0 && (0.0..1e15).contains(number));
    value
        .as_u64()
        .or(text)
        .or(whole.map(|number| number as u64))
        .ok_or_else(|| format!("{value} is no whole number"))
}

fn switch(value: &Value) -> Result<bool, String> {
    match value.as_str().map(str::trim) {
        Some("true") => Ok(true),
        Some("false") => Ok(false),
        _ => value.as_bool().ok_or_else(|| format!("{value} is neither true nor false")),
    }
}

fn texts(value: &Value) -> Result<Vec<String>, String> {
    let all = match value {
        Value::Null => return Ok(Vec::new()),
        Value::Array(all) => all.as_slice(),
        one => std::slice::from_ref(one),
    };
    all.iter().map(|one| one.as_str().map(str::to_owned).ok_or_else(|| format!("{one} is no text"))).collect()
}

fn one_pattern(pattern: &str) -> Result<Regex, String> {
    Regex::new(pattern).map_err(|_| format!("`{pattern}` is no regular expression"))
}

fn patterns(all: &[String]) -> Result<Vec<Regex>, String> {
    all.iter().filter(|pattern| !pattern.is_empty()).map(|pattern| one_pattern(pattern)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLE: &str = r#"{
        "Debug": true, "recoveryperiodblockseconds": 600, "PreventCrossDataCenterMasterFailover": true,
        "RecoverMasterClusterFilters": ["alias=orders", "alias~=^shop", "db9"], "PromotionIgnoreHostnameFilters": ["backup"],
        "ClusterNameToAlias": {"db1": "orders"}, "DiscoverySeeds": ["db1.example:3306"], "Colour": 1,
        "PreFailoverProcesses": ["may-i"], "PostMasterFailoverProcesses": ["move-vip {failedHost} >> /tmp/log"]
    }"#;

    #[test]
    fn each_key_is_judged() {
        let config = Config::of(SAMPLE.as_bytes()).unwrap();
        let fate = |key: &str| config.lines.iter().find(|line| line.key == key).unwrap().fate;
        assert_eq!((fate("Debug"), fate("Colour")), (Fate::Needless, Fate::Unknown));
        assert_eq!(fate("recoveryperiodblockseconds"), Fate::Taken);
        assert_eq!(config.policy["block_for_ms"], json!(600_000));
        assert_eq!(config.policy["allow_other_datacenter"], json!(false));
        assert_eq!((config.alias("db1:3306"), config.alias("db2:3306")), (Some("orders"), None));
        assert!(config.is_never_promoted("backup1:3306") && !config.is_never_promoted("db1:3306"));
        for (name, alias, recovered) in [
            ("db1:3306", "orders", true),
            ("x", "shop-eu", true),
            ("db9:3306", "", true),
            ("x", "old", false),
        ] {
            assert_eq!(config.recovered(name, alias), recovered, "{name} {alias}");
        }
        assert_eq!(config.commands["postmasterfailover-1"][2], "move-vip {failedHost} >> /tmp/log");
        assert_eq!(config.sinks["postmasterfailover-1"]["events"][0], "published");
        assert_eq!(config.asked_first.as_deref(), Some("prefailover-1"));
    }

    #[test]
    fn its_queries_become_policy() {
        let text = r#"{"DetectRegionQuery": "select 'eu';", "DetectDataCenterQuery": "select dc from m.h",
            "ReplicationLagQuery": "select lag from m.h", "SlaveLagQuery": "call lag()"}"#;
        let config = Config::of(text.as_bytes()).unwrap();
        assert_eq!(config.policy["datacenter_query"], "SELECT (select dc from m.h), (select 'eu')");
        assert_eq!(config.policy["lag_by"], json!({"query": "select lag from m.h"}));
        assert_eq!(config.lines.last().unwrap().note, "it is not a SELECT");
    }

    #[test]
    fn a_file_is_read_as_it_was_saved_or_says_what_is_wrong() {
        let wide: Vec<u8> = SAMPLE.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [
            [b"\xef\xbb\xbf", SAMPLE.as_bytes()].concat(),
            SAMPLE.replace('\n', "\r\n").into_bytes(),
            SAMPLE.replace("600,", "\"600\",").into_bytes(),
            SAMPLE.replace("600,", "600.0,").into_bytes(),
            [&[0xff, 0xfe][..], &wide].concat(),
        ] {
            assert_eq!(Config::of(&bytes).unwrap().policy["block_for_ms"], json!(600_000));
        }
        for (text, part) in [
            (&b"[1]"[..], "no JSON object"),
            (b"{\"a\": 1,}", "line 1"),
            (b"{\n\"a\": \"\xe4\"}", "line 2 is no UTF-8"),
            (b"{\"RecoveryPeriodBlockSeconds\": \"soon\"}", "no whole number"),
            (b"{\"PromotionIgnoreHostnameFilters\": [\"db(\"]}", "no regular expression"),
        ] {
            let error = Config::of(text).unwrap_err();
            assert!(error.contains(part), "{error}");
        }
    }
}
