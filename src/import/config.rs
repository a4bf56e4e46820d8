//! Translates orchestrator's configuration into policy keys and settings for the nodes' configuration files,
//! and reports what happens to each key.

use std::{collections::BTreeMap, path::Path};

use serde::Serialize;
use serde_json::{Map, Value, json};

use super::{
    hooks,
    keys::{Migration, migration_of},
};
use quorate_model::{
    address::Address,
    filters::{self, Filter},
    query, shell,
};

/// The report's entry for one configuration key.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Line {
    /// The key as it is spelled in the file.
    pub key: String,
    /// How the key is migrated.
    pub fate: Migration,
    /// An explanation for the user.
    pub note: String,
}

/// The translation of one configuration file.
#[derive(Debug, Default)]
pub struct Config {
    /// The report: one entry per key.
    pub lines: Vec<Line>,
    /// Policy keys with their JSON values.
    pub policy: BTreeMap<&'static str, Value>,
    /// The key `commands` of each node's configuration file.
    pub commands: BTreeMap<String, Vec<String>>,
    /// The policy key `sinks`.
    pub sinks: Map<String, Value>,
    /// The policy key `pre_hooks`.
    pub pre_hooks: Vec<Value>,
    /// The first pre-failover command, for callers that set `ask_first` instead of `pre_hooks`.
    pub asked_first: Option<String>,
    /// The servers from which discovery starts.
    pub seeds: Vec<String>,
    /// The filters for clusters that orchestrator failed over. `None` means that the key is missing, which
    /// selects no cluster.
    pub recovers: Option<Vec<String>>,
    /// Servers that are never promoted.
    never_promoted: Vec<Filter>,
    aliases: Vec<(Filter, String)>,
    scripts: hooks::Scripts,
    /// The queries for the datacenter and for the region.
    site_queries: [Option<String>; 2],
}

/// The keys that select clusters, with their policy keys and with what happens if they select none.
const CLUSTER_FILTERS: [(&str, &str, &str); 2] = [
    ("RecoverMasterClusterFilters", "failover_clusters", "no cluster is failed over automatically"),
    (
        "RecoverIntermediateMasterClusterFilters",
        "source_repair_clusters",
        "no dead intermediate source is repaired automatically",
    ),
];

/// The usual spellings of a filter that selects every cluster.
const MATCH_ALL: [&str; 7] = ["*", ".", ".*", ".+", "^.*$", "^.+$", "alias~=.*"];

/// Options that are always on in Quorate, each with a description of that behavior.
const ALWAYS_ON: [(&str, &str); 3] = [
    (
        "ApplyMySQLPromotionAfterMasterFailover",
        "the promoted server is always made writable and stops replicating",
    ),
    ("UseSuperReadOnly", "MySQL servers are always fenced with super_read_only"),
    ("VerifyReplicationFilters", "replication filters are always checked"),
];

/// The keys of a configuration file.
struct Keys(Map<String, Value>);

impl Keys {
    fn parse(text: &str) -> Result<Self, String> {
        match serde_json::from_str(text).map_err(|error| error.to_string())? {
            Value::Object(keys) => Ok(Self(keys)),
            _ => Err("the file is not a JSON object".to_owned()),
        }
    }

    /// Returns the value of a key that is set. The key's case is ignored.
    fn get(&self, name: &str) -> Option<&Value> {
        self.0
            .iter()
            .find(|(key, value)| key.eq_ignore_ascii_case(name) && !is_unset(value))
            .map(|(_, value)| value)
    }

    fn shell(&self) -> &str {
        self.get("ProcessesShellCommand").and_then(Value::as_str).map_or("bash", str::trim)
    }

    fn default_port(&self) -> Result<Option<u16>, String> {
        let port = |value| u16::try_from(number(value)?).map_err(|_| format!("{value} is not a valid port"));
        self.get("DefaultInstancePort")
            .map(port)
            .transpose()
            .map_err(|why| format!("key DefaultInstancePort: {why}"))
    }
}

fn from_file<T>(file: &Path, parse: impl FnOnce(&str) -> Result<T, String>) -> Result<T, String> {
    let parsed =
        quorate_wire::text_file::read(file).map_err(|error| error.to_string()).and_then(|text| parse(&text));
    parsed.map_err(|why| format!("{}: {why}", file.display()))
}

impl Config {
    /// Reads and translates a configuration file. An error is a message for the user.
    pub fn read(file: &Path) -> Result<Self, String> {
        from_file(file, Self::parse)
    }

    /// Reads only `DefaultInstancePort` from a file.
    pub fn read_default_port(file: &Path) -> Result<Option<u16>, String> {
        from_file(file, |text| Keys::parse(text)?.default_port())
    }

    fn parse(text: &str) -> Result<Self, String> {
        let mut keys = Keys::parse(text)?;
        // A missing filter has an effect, so the report lists it.
        for (name, ..) in CLUSTER_FILTERS {
            if !keys.0.keys().any(|key| key.eq_ignore_ascii_case(name)) {
                keys.0.insert(name.to_owned(), Value::Null);
            }
        }
        let mut config = Self::default();
        for (key, value) in &keys.0 {
            let (fate, note) =
                config.take_key(key, value, &keys).map_err(|why| format!("key {key}: {why}"))?;
            config.lines.push(Line { key: key.clone(), fate, note });
        }
        let sites = match &config.site_queries {
            // Quorate assigns regions to datacenters. Without a datacenter query, each region counts as one
            // datacenter.
            [datacenter, Some(region)] => {
                Some(format!("SELECT ({}), ({region})", datacenter.as_ref().unwrap_or(region)))
            }
            [datacenter, None] => datacenter.clone(),
        };
        config.policy.extend(sites.map(|sql| ("datacenter_query", json!(sql))));
        // Without any source of datacenters, the region pattern names them too.
        if !config.policy.contains_key("datacenter_query")
            && let Some(region) = config.policy.get("region_pattern").cloned()
        {
            config.policy.entry("datacenter_pattern").or_insert(region);
        }
        let hooks::Translated { commands, pre_hooks, sinks } =
            hooks::translate(&config.scripts, keys.shell());
        let asked_first =
            Some(hooks::command_name("PreFailoverProcesses", 1)).filter(|name| commands.contains_key(name));
        Ok(Self { commands, pre_hooks, sinks, asked_first, ..config })
    }

    /// Returns the alias that `ClusterNameToAlias` gives to the cluster with this name.
    pub fn alias(&self, cluster: &str) -> Option<&str> {
        let primary: Address = cluster.parse().ok()?;
        self.aliases
            .iter()
            .find(|(filter, _)| filter.matches_server(&primary))
            .map(|(_, alias)| alias.as_str())
    }

    /// Returns whether the configuration excludes a server from promotion.
    pub fn is_never_promoted(&self, server: &str) -> bool {
        server
            .parse()
            .is_ok_and(|server| self.never_promoted.iter().any(|filter| filter.matches_server(&server)))
    }

    /// Returns whether orchestrator failed this cluster over automatically.
    pub fn recovered(&self, name: &str, alias: &str) -> bool {
        let (primary, alias) = (name.parse().ok(), Some(alias).filter(|alias| !alias.is_empty()));
        self.recovers
            .iter()
            .flatten()
            .any(|filter| Filter::from(filter.as_str()).matches_cluster(primary.as_ref(), alias))
    }

    /// Returns whether orchestrator failed every cluster over, whatever its name.
    pub fn recovered_all(&self) -> bool {
        self.recovers.iter().flatten().any(|filter| MATCH_ALL.contains(&filter.as_str()))
    }

    fn take_key(&mut self, key: &str, value: &Value, keys: &Keys) -> Result<(Migration, String), String> {
        let is = |name: &str| key.eq_ignore_ascii_case(name);
        if let Some((_, policy_key, if_empty)) = CLUSTER_FILTERS.into_iter().find(|(name, ..)| is(name)) {
            return self.cluster_filters(policy_key, if_empty, value);
        }
        if is_unset(value) {
            return Ok((Migration::Needless, "not set".into()));
        }
        if let Some(list) = hooks::list_named(key) {
            return Ok(self.hook_list(list, texts(value)?, keys.shell()));
        }
        if let Some((_, meaning)) = ALWAYS_ON.into_iter().find(|(name, _)| is(name)) {
            return Ok(match switch(value)? {
                true => (Migration::Needless, meaning.to_owned()),
                false => (Migration::NotSupported, format!("false is not supported: {meaning}")),
            });
        }
        let taken = |note: String| Ok((Migration::Taken, note));
        let mut policy = |name: &'static str, value: Value| {
            let note =
                format!("policy {name}={}", value.as_str().map_or_else(|| value.to_string(), str::to_owned));
            self.policy.insert(name, value);
            Ok((Migration::Taken, note))
        };
        match () {
            () if is("RecoveryPeriodBlockSeconds") => {
                let seconds = match number(value)? {
                    0 => keys.get("RecoveryPeriodBlockMinutes").map_or(Ok(60), number)?.saturating_mul(60),
                    seconds => seconds,
                };
                policy("block_for_ms", json!(seconds.saturating_mul(1_000)))
            }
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
                    Migration::Differently,
                    "a candidate always applies its relay log before promotion; see policy drain_policy"
                        .into(),
                ))
            }
            () if is("FailMasterPromotionOnLagMinutes") => match number(value)? {
                0 => Ok((Migration::Needless, "0: no limit".into())),
                minutes => policy("failover_lag_max_s", json!(minutes.saturating_mul(60) - 1)),
            },
            () if is("AutoPseudoGTID") => {
                policy("binlog_marks_ms", json!(if switch(value)? { 5_000 } else { 0 }))
            }
            () if is("ReplicationLagQuery") || is("SlaveLagQuery") => match statement(value) {
                Ok(sql) => policy("lag_by", json!({ "query": sql })),
                Err(why) => Ok((Migration::NotSupported, why)),
            },
            () if is("DetectDataCenterQuery") || is("DetectRegionQuery") => match statement(value) {
                Ok(sql) => {
                    self.site_queries[usize::from(is("DetectRegionQuery"))] = Some(sql);
                    taken("policy datacenter_query".into())
                }
                Err(why) => Ok((Migration::NotSupported, why)),
            },
            () if is("DataCenterPattern") || is("RegionPattern") => {
                let (policy_key, query) = match is("RegionPattern") {
                    true => ("region_pattern", "DetectRegionQuery"),
                    false => ("datacenter_pattern", "DetectDataCenterQuery"),
                };
                let pattern = Filter::from(value.as_str().unwrap_or_default());
                match pattern.check_new(true) {
                    _ if keys.get(query).is_some_and(|sql| statement(sql).is_ok()) => {
                        Ok((Migration::Needless, format!("{query} takes precedence, as in orchestrator")))
                    }
                    Ok(()) => policy(policy_key, json!(pattern)),
                    Err(why) => Ok((Migration::NotSupported, format!("the key {why}"))),
                }
            }
            () if is("DetectClusterAliasQuery") || is("DetectInstanceAliasQuery") => match statement(value) {
                Ok(sql) if is("DetectClusterAliasQuery") => policy("cluster_alias_query", json!(sql)),
                Ok(sql) => policy("server_alias_query", json!(sql)),
                Err(why) => Ok((Migration::NotSupported, why)),
            },
            () if is("RecoveryIgnoreHostnameFilters") => {
                policy("never_recover", json!(server_filters(value)?))
            }
            () if is("PromotionIgnoreHostnameFilters") => {
                self.never_promoted = server_filters(value)?;
                policy("never_promote", json!(self.never_promoted))
            }
            () if is("ClusterNameToAlias") => {
                self.aliases = aliases(value)?;
                policy("cluster_aliases", json!(self.aliases))
            }
            () if is("DiscoverySeeds") => {
                let port = keys.default_port()?.unwrap_or(3_306);
                let address =
                    |seed: &String| Address::parse_with_port(seed, port).map(|address| address.to_string());
                self.seeds = texts(value)?
                    .iter()
                    .map(address)
                    .collect::<Result<_, _>>()
                    .map_err(|error| error.to_string())?;
                taken("discovery starts from these servers".into())
            }
            () if is("ProcessesShellCommand") => match shell::is_shell(keys.shell()) {
                true => taken("used as the shell in `commands`".into()),
                false => Ok((Migration::NotSupported, "hooks need a shell with POSIX quoting".into())),
            },
            () if is("DefaultInstancePort") => match number(value)? {
                3_306 => Ok((Migration::Needless, "Quorate's default port is also 3306".into())),
                port => Ok((
                    Migration::Differently,
                    format!("write HOST:{port}; a server without a port means port 3306"),
                )),
            },
            () => {
                let (fate, note) = migration_of(key);
                Ok((fate, note.to_owned()))
            }
        }
    }

    fn cluster_filters(
        &mut self,
        policy_key: &'static str,
        if_empty: &str,
        value: &Value,
    ) -> Result<(Migration, String), String> {
        // Importing an alias replaces its invalid characters, so a filter for that alias needs the same
        // replacement.
        let adapted = |text: String| match text.strip_prefix("alias=") {
            Some(alias) => format!("alias={}", filters::to_alias(alias)),
            None => text,
        };
        let texts: Vec<String> =
            texts(value)?.into_iter().filter(|text| !text.is_empty()).map(adapted).collect();
        let compiled: Vec<Filter> = texts.iter().map(|text| text.as_str().into()).collect();
        filters::check(compiled.iter())?;
        compiled.iter().try_for_each(|filter| filter.check_new(false))?;
        self.policy.insert(policy_key, json!(texts));
        let note = match texts.is_empty() {
            true => format!("missing or empty, so {if_empty}, as in orchestrator: policy {policy_key}=[]"),
            false if policy_key == "failover_clusters" => {
                format!(
                    "policy {policy_key}={}, and failover_without_semi_sync for those clusters",
                    json!(texts)
                )
            }
            false => format!("policy {policy_key}={}", json!(texts)),
        };
        if policy_key == "failover_clusters" && !value.is_null() {
            self.recovers = Some(texts);
        }
        Ok((Migration::Taken, note))
    }

    fn hook_list(
        &mut self,
        list: &'static str,
        mut scripts: Vec<String>,
        shell: &str,
    ) -> (Migration, String) {
        scripts.retain(|script| !script.trim().is_empty());
        if scripts.is_empty() {
            return (Migration::Needless, "the list has no commands".into());
        }
        if !shell::is_shell(shell) {
            return (
                Migration::NotSupported,
                format!("values cannot be passed safely to scripts of `{shell}`"),
            );
        }
        let note = hooks::note(list, &scripts);
        self.scripts.insert(list, scripts);
        (Migration::Differently, note)
    }
}

/// Returns whether orchestrator treats this value like a missing key.
fn is_unset(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::String(text) => text.trim().is_empty(),
        Value::Array(all) => all.is_empty(),
        Value::Object(all) => all.is_empty(),
        Value::Bool(_) | Value::Number(_) => false,
    }
}

/// Converts a query to the form that the policy accepts.
fn statement(value: &Value) -> Result<String, String> {
    let sql = value.as_str().unwrap_or_default().trim().trim_end_matches(';');
    query::check(sql).map(|()| sql.to_owned()).map_err(|why| format!("the query {why}"))
}

fn number(value: &Value) -> Result<u64, String> {
    let text = value.as_str().map(str::trim).and_then(|text| text.parse().ok());
    // Some tools write 600 as 600.0.
    let whole = value.as_f64().filter(|number| number.fract() == 0.0 && (0.0..1e15).contains(number));
    value
        .as_u64()
        .or(text)
        .or(whole.map(|number| number as u64))
        .ok_or_else(|| format!("{value} is not a whole number"))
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
    all.iter()
        .map(|one| one.as_str().map(str::to_owned).ok_or_else(|| format!("{one} is not a string")))
        .collect()
}

fn server_filters(value: &Value) -> Result<Vec<Filter>, String> {
    let all: Vec<Filter> =
        texts(value)?.into_iter().filter(|text| !text.is_empty()).map(Filter::from).collect();
    filters::check_for_servers(&all)?;
    all.iter().try_for_each(|filter| filter.check_new(false)).map(|()| all)
}

fn aliases(value: &Value) -> Result<Vec<(Filter, String)>, String> {
    let Value::Object(aliases) = value else {
        return Err("expected an object that maps patterns to aliases".into());
    };
    let mut all: Vec<(Filter, String)> = Vec::new();
    for (pattern, alias) in aliases.iter().filter(|(pattern, _)| !pattern.is_empty()) {
        all.push((
            pattern.as_str().into(),
            filters::to_alias(alias.as_str().ok_or("an alias is not a string")?),
        ));
    }
    filters::check(all.iter().map(|(filter, _)| filter))?;
    all.iter().try_for_each(|(filter, _)| filter.check_new(false)).map(|()| all)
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
    fn each_key_is_translated_and_reported() {
        let config = Config::parse(SAMPLE).unwrap();
        let fate = |key: &str| config.lines.iter().find(|line| line.key == key).unwrap().fate;
        assert_eq!((fate("Debug"), fate("Colour")), (Migration::Needless, Migration::Unknown));
        assert_eq!(fate("recoveryperiodblockseconds"), Migration::Taken);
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
        assert_eq!(config.sinks["orchestrator"]["to"]["hooks"][0]["events"][0], "published");
        assert_eq!(config.policy["never_promote"], json!(["backup"]));
        assert_eq!(config.asked_first.as_deref(), Some("prefailover-1"));
    }

    #[test]
    fn queries_become_policy_keys() {
        let text = r#"{"DetectRegionQuery": "select 'eu';", "DetectDataCenterQuery": "select dc from m.h",
            "ReplicationLagQuery": "select lag from m.h", "SlaveLagQuery": "call lag()"}"#;
        let config = Config::parse(text).unwrap();
        assert_eq!(config.policy["datacenter_query"], "SELECT (select dc from m.h), (select 'eu')");
        assert_eq!(config.policy["lag_by"], json!({"query": "select lag from m.h"}));
        assert_eq!(
            config.lines.iter().find(|line| line.key == "SlaveLagQuery").unwrap().note,
            "the query is not a SELECT"
        );
    }

    #[test]
    fn patterns_become_policy_keys_unless_a_query_replaces_them() {
        for (text, expected) in [
            (r#"{"DataCenterPattern": "(a)", "RegionPattern": "(b)"}"#, [Some("(a)"), Some("(b)")]),
            (r#"{"RegionPattern": "(b)"}"#, [Some("(b)"), Some("(b)")]),
            (r#"{"DataCenterPattern": "(a)", "DetectDataCenterQuery": "select 1"}"#, [None, None]),
            (r#"{"DataCenterPattern": "no group"}"#, [None, None]),
        ] {
            let policy = Config::parse(text).unwrap().policy;
            let found = ["datacenter_pattern", "region_pattern"].map(|key| policy.get(key)?.as_str());
            assert_eq!(found, expected, "{text}");
        }
    }

    #[test]
    fn missing_filters_select_no_cluster_and_opposites_are_reported() {
        let config = Config::parse(r#"{"ApplyMySQLPromotionAfterMasterFailover": false}"#).unwrap();
        assert_eq!(
            [&config.policy["failover_clusters"], &config.policy["source_repair_clusters"]],
            [&json!([]); 2]
        );
        assert!(!config.recovered("db1:3306", "orders"));
        assert_eq!((config.lines[0].fate, config.lines.len()), (Migration::NotSupported, 3));
    }

    #[test]
    fn hooks_become_a_valid_policy() {
        let text = r#"{"PreFailoverProcesses": ["a", "b; c &"], "OnFailureDetectionProcesses": ["d"], "PreGracefulTakeoverProcesses": ["e"],
            "PostUnsuccessfulFailoverProcesses": ["f"], "PostIntermediateMasterFailoverProcesses": ["g"]}"#;
        let config = Config::parse(text).unwrap();
        let policy = json!({"pre_hooks": config.pre_hooks, "sinks": config.sinks});
        let policy: quorate_model::policy::Policy = serde_json::from_value(policy).unwrap();
        policy.check().unwrap();
        let order: Vec<&str> = policy.pre_hooks.iter().map(|hook| hook.command.as_str()).collect();
        assert_eq!(
            order,
            ["pregracefultakeover-1", "onfailuredetection-1", "prefailover-1", "prefailover-2"]
        );
        assert_eq!(
            config.commands["prefailover-2"],
            ["/bin/bash", "-c", "(\nb; c \n) </dev/null >/dev/null 2>&1 &"]
        );
    }

    #[test]
    fn encodings_are_accepted_and_errors_name_their_cause() {
        let read = |bytes: &[u8]| {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(&file, bytes).unwrap();
            Config::read(file.path())
        };
        let wide: Vec<u8> = SAMPLE.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [
            [b"\xef\xbb\xbf", SAMPLE.as_bytes()].concat(),
            SAMPLE.replace('\n', "\r\n").into_bytes(),
            SAMPLE.replace("600,", "\"600\",").into_bytes(),
            SAMPLE.replace("600,", "600.0,").into_bytes(),
            [&[0xff, 0xfe][..], &wide].concat(),
        ] {
            assert_eq!(read(&bytes).unwrap().policy["block_for_ms"], json!(600_000));
        }
        for (text, part) in [
            (&b"[1]"[..], "not a JSON object"),
            (b"{\"a\": 1,}", "line 1"),
            (b"{\n\"a\": \"\xe4\"}", "line 2 is not valid UTF-8"),
            (b"{\"RecoveryPeriodBlockSeconds\": \"soon\"}", "not a whole number"),
            (b"{\"PromotionIgnoreHostnameFilters\": [\"db(\"]}", "not a valid regular expression"),
        ] {
            let error = read(text).unwrap_err();
            assert!(error.contains(part), "{error}");
        }
    }
}
