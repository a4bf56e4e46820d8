//! `quorate import orchestrator`: reports how each configuration key is translated, then applies the settings
//! one call at a time. Running it again sets the same values again.

use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};
use tonic::transport::Channel;

use super::{ask, topology};
use crate::{
    Printer,
    args::ImportArgs,
    connect::Session,
    error::{CliError, EXIT_FAILED},
    show::{cluster_name, layout::render, style::sanitize, table},
    write_out,
};
use quorate_import::{self as import, Cluster, Migration, Source, State, config::Config};
use quorate_model::{filters::to_alias, text::is_printable};
use quorate_proto::v1::{self as pb, operations_client::OperationsClient, policy_client::PolicyClient};

/// The reason that is recorded when the import switches to observe mode.
const OBSERVE_REASON: &str =
    "orchestrator is still in charge; run `quorate recoveries-enabled on` once its recoveries are disabled";

/// The policy key with which a cluster is failed over as orchestrator did it, even if that loses writes.
const WITHOUT_SEMI_SYNC: &str = "failover_without_semi_sync";

fn operations(channel: Channel) -> OperationsClient<Channel> {
    OperationsClient::new(channel)
}

fn policy(channel: Channel) -> PolicyClient<Channel> {
    PolicyClient::new(channel)
}

/// Runs the import.
pub async fn run(session: &mut Session, out: &Printer, args: ImportArgs) -> Result<(), CliError> {
    let config = Config::read(&args.config).map_err(CliError::usage)?;
    let source = match (&args.api, &args.sqlite, &args.mysql) {
        (Some(url), _, _) => Some(Source::Api(url)),
        (_, Some(file), _) => Some(Source::Sqlite(file)),
        (_, _, Some(address)) => Some(Source::MySql(address)),
        _ => None,
    };
    let mut state = match &source {
        Some(source) => import::read(source).await.map_err(CliError::local)?,
        None => State::default(),
    };
    add_seeds(&mut state, &config);
    let mut importer = Importer { session, results: Vec::new(), failed: 0, prints_progress: !out.json };
    if importer.prints_progress {
        write_out(&sanitize(&report(&config), false))?;
    }
    for warning in &state.warnings {
        importer.record(format!("warning: {warning}"), Ok(()));
    }
    if args.dry_run {
        importer.dry_run(&state, &config);
    } else {
        importer.apply(&state, &config).await;
    }
    let (told, failed) = (importer.results, importer.failed);
    if out.json {
        let keys = serde_json::to_value(&config.lines).unwrap_or_default();
        let file = json!({"commands": config.commands, "commands_inherit": !config.commands.is_empty()});
        out.print(
            || json!({"keys": keys, "file": file, "sinks": config.sinks, "pre_hooks": config.pre_hooks, "asked_first": config.asked_first, "done": told}),
            |_| String::new(),
        )?;
    }
    match failed {
        0 => Ok(()),
        count => Err(CliError::new(
            EXIT_FAILED,
            "NOT_SUCCEEDED",
            format!("{count} of the items above were not imported"),
        )),
    }
}

/// Adds each discovery seed that orchestrator's state lacks, as a separate cluster.
fn add_seeds(state: &mut State, config: &Config) {
    for seed in &config.seeds {
        if !state.clusters.values().any(|cluster| cluster.servers.contains(seed)) {
            state.clusters.entry(seed.clone()).or_default().servers.push(seed.clone());
        }
    }
}

fn report(config: &Config) -> String {
    let label = |label: Migration| match label {
        Migration::Taken => "imported",
        Migration::Differently => "adapted",
        Migration::Needless => "not needed",
        Migration::NotSupported => "not supported",
        Migration::Unknown => "unknown",
    };
    let rows = config
        .lines
        .iter()
        .map(|line| vec![line.key.clone(), label(line.fate).to_owned(), line.note.clone()]);
    let mut text = render(&table(&["KEY", "RESULT", "NOTE"], &rows.collect::<Vec<_>>()), None);
    if !config.commands.is_empty() {
        let commands = config.commands.iter().map(|(name, words)| format!("{name} = {}", toml_array(words)));
        let commands: Vec<String> = commands.collect();
        text.push_str(&format!(
            "\nAdd this to each node's configuration file, above its first section:\ncommands = {{ \
             {} }}\ncommands_inherit = true\n\nThen restart the nodes and set these keys. Each \
             replaces the key's current value, so include any entries that you already have:\n",
            commands.join(", "),
        ));
    }
    if !config.pre_hooks.is_empty() {
        text.push_str(&format!("quorate policy set pre_hooks='{}'\n", json!(config.pre_hooks)));
    }
    if !config.sinks.is_empty() {
        text.push_str(&format!("quorate policy set sinks='{}'\n", json!(config.sinks)));
    }
    text + "\n"
}

/// Formats a TOML array on one line. JSON's escapes are valid in TOML, but JSON leaves invisible characters
/// unescaped.
fn toml_array(words: &[String]) -> String {
    let escaped = |c: char| if is_printable(c) { c.to_string() } else { format!("\\U{:08X}", u32::from(c)) };
    json!(words).to_string().chars().map(escaped).collect()
}

/// An import in progress, with the results of its steps.
struct Importer<'a> {
    session: &'a mut Session,
    results: Vec<Value>,
    failed: usize,
    prints_progress: bool,
}

impl Importer<'_> {
    fn record(&mut self, what: String, result: Result<(), CliError>) {
        let why = result.err().map(|error| error.text);
        if self.prints_progress {
            let line = match &why {
                None => format!("{what}\n"),
                Some(why) => format!("FAILED {what}: {why}\n"),
            };
            // A closed pipe already exits the program inside `write_out`.
            let _ = write_out(&sanitize(&line, false));
        }
        self.failed += usize::from(why.is_some());
        self.results.push(json!({"what": what, "failed": why}));
    }

    fn dry_run(&mut self, state: &State, config: &Config) {
        for (name, cluster) in &state.clusters {
            let what = format!(
                "would add cluster {} with {} server(s)",
                title(name, cluster, config),
                cluster.servers.len()
            );
            self.record(what, Ok(()));
            let title = title(name, cluster, config);
            if !config.recovered_all() && config.recovered(name, &title) {
                self.record(format!("would set policy {WITHOUT_SEMI_SYNC} for cluster {title}"), Ok(()));
            }
        }
        if config.recovered_all() {
            self.record(format!("would set policy {WITHOUT_SEMI_SYNC} for all clusters"), Ok(()));
        }
        let (rules, downtimes, tags, pools) =
            (state.rules.len(), state.downtimes.len(), state.tags.len(), state.pools.len());
        let what =
            format!("would set {rules} promotion rules, {downtimes} downtimes, {tags} tags, {pools} pools");
        self.record(what, Ok(()));
    }

    /// Imports everything. Observe mode is set first, and nothing is imported if that fails, so that two
    /// tools never recover the same cluster.
    async fn apply(&mut self, state: &State, config: &Config) {
        let (why, by) = (OBSERVE_REASON.to_owned(), self.session.by.clone());
        let request = pb::SetRecoveriesRequest { observe: true, why, by, ..Default::default() };
        let observed = ask!(self.session, operations, set_recoveries, request).map(drop);
        let is_observing = observed.is_ok();
        self.record("automatic recoveries set to observe mode".into(), observed);
        if !is_observing {
            return;
        }
        // The policy may ban servers from promotion, so no cluster is added without all of it.
        if !self.policy(state, config).await {
            let reason =
                "skipped, because the policy is incomplete; fix the failure above and run the import again";
            return self.record("clusters and server settings".into(), Err(CliError::local(reason)));
        }
        for (name, cluster) in &state.clusters {
            self.cluster(name, cluster, config).await;
        }
        self.keep_failovers(config).await;
        self.servers(state).await;
    }

    /// Allows failovers without semi-sync for the clusters that orchestrator failed over, and for no others.
    async fn keep_failovers(&mut self, config: &Config) {
        let setting =
            pb::Setting { key: WITHOUT_SEMI_SYNC.into(), value: "true".into(), default_value: String::new() };
        let (settings, by) = (vec![setting], self.session.by.clone());
        if config.recovered_all() {
            let request = pb::SetPolicyRequest { settings, by, ..Default::default() };
            let set = ask!(self.session, policy, set_policy, request).map(drop);
            return self.record(format!("policy {WITHOUT_SEMI_SYNC} for all clusters"), set);
        }
        if config.recovers.as_ref().is_none_or(Vec::is_empty) {
            return;
        }
        // The list includes the clusters that were discovered before the import.
        let known = match ask!(self.session, topology, list_clusters, pb::ListClustersRequest::default()) {
            Ok(list) => list.clusters,
            Err(error) => return self.record(format!("policy {WITHOUT_SEMI_SYNC}"), Err(error)),
        };
        for found in known.iter().filter(|found| config.recovered(&found.primary, &found.alias)) {
            let (cluster, settings, by) = (found.cluster.clone(), settings.clone(), by.clone());
            let request = pb::SetClusterPolicyRequest { cluster, settings, by, ..Default::default() };
            let set = ask!(self.session, policy, set_cluster_policy, request).map(drop);
            let name = cluster_name(&found.alias, &found.cluster);
            self.record(format!("policy {WITHOUT_SEMI_SYNC} for cluster {name}"), set);
        }
        let later = format!(
            "note: a cluster that is added or named later gets {WITHOUT_SEMI_SYNC} only if you import again"
        );
        self.record(later, Ok(()));
    }

    /// Sets the policy keys, and returns whether all of them were set.
    async fn policy(&mut self, state: &State, config: &Config) -> bool {
        let mut settings: Vec<(String, Value)> =
            config.policy.iter().map(|(key, value)| ((*key).to_owned(), value.clone())).collect();
        if !state.datacenters.is_empty() {
            settings.push(("datacenters".to_owned(), json!(state.datacenters)));
        }
        if !state.regions.is_empty() {
            settings.push(("regions".to_owned(), json!(state.regions)));
        }
        let failed_before = self.failed;
        let current = match ask!(self.session, policy, get_policy, pb::GetPolicyRequest { stale: false }) {
            Ok(document) => document.settings,
            Err(error) => {
                self.record("reading the current policy".into(), Err(error));
                return false;
            }
        };
        for (key, value) in settings {
            let is_replaced = |old: &&pb::Setting| {
                let is_same = serde_json::from_str::<Value>(&old.value).is_ok_and(|old| old == value);
                old.key == key && old.value != old.default_value && !is_same
            };
            let what = match current.iter().find(is_replaced) {
                Some(old) => format!("policy {key}, replacing {}", old.value),
                None => format!("policy {key}"),
            };
            let value = value.to_string();
            let setting = pb::Setting { key, value, default_value: String::new() };
            let by = self.session.by.clone();
            let request = pb::SetPolicyRequest { settings: vec![setting], by, ..Default::default() };
            let set = ask!(self.session, policy, set_policy, request).map(drop);
            self.record(what, set);
        }
        self.failed == failed_before
    }

    /// Discovers a cluster through the first of its servers that responds.
    async fn cluster(&mut self, name: &str, cluster: &Cluster, config: &Config) {
        let title = title(name, cluster, config);
        let alias = if title == name { String::new() } else { title.clone() };
        let mut adopted = Err(CliError::local("the cluster has no servers"));
        for server in &cluster.servers {
            let (address, alias, by) = (server.clone(), alias.clone(), self.session.by.clone());
            let request = pb::DiscoverRequest { address, alias, by, ..Default::default() };
            adopted = ask!(self.session, topology, discover, request);
            if adopted.is_ok() {
                break;
            }
        }
        let id = adopted.as_ref().map(|found| found.cluster.clone()).ok();
        let known_as = adopted.as_ref().map(|found| found.alias.clone()).unwrap_or_default();
        let members = adopted.as_ref().map_or(0, |found| found.members.len());
        self.record(format!("cluster {title}, {members} server(s)"), adopted.map(drop));
        let Some(id) = id else { return };
        if !alias.is_empty() && known_as != alias {
            let (cluster, by) = (id.clone(), self.session.by.clone());
            let request = pb::SetAliasRequest { cluster, alias: alias.clone(), by, ..Default::default() };
            let named = ask!(self.session, topology, set_alias, request).map(drop);
            self.record(format!("alias {alias}"), named);
        }
        if !cluster.domain.is_empty() {
            self.tag(vec![id.clone()], "domain", &cluster.domain).await;
        }
    }

    async fn servers(&mut self, state: &State) {
        for (server, rule) in state.rules.clone() {
            let (what, by) = (format!("promotion rule of {server}: {rule}"), self.session.by.clone());
            let request = pb::SetPromotionRuleRequest { server, rule, by, ..Default::default() };
            let set = ask!(self.session, operations, set_promotion_rule, request).map(drop);
            self.record(what, set);
        }
        let now_s = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
        for downtime in state.downtimes.iter().filter(|downtime| downtime.until_s > now_s) {
            let (server, why) = (downtime.server.clone(), downtime.reason.clone());
            let for_ms = (downtime.until_s - now_s) * 1_000;
            let what = format!("downtime of {server}: {why}");
            let by = downtime.owner.clone();
            let request = pb::SetDowntimeRequest { server, for_ms, why, by, ..Default::default() };
            let set = ask!(self.session, operations, set_downtime, request).map(drop);
            self.record(what, set);
        }
        for (server, name, value) in &state.tags {
            self.tag(vec![server.clone()], name, value).await;
        }
        for (pool, servers) in &state.pools {
            self.tag(servers.clone(), &format!("pool:{pool}"), "").await;
        }
    }

    async fn tag(&mut self, targets: Vec<String>, tag: &str, value: &str) {
        let what = format!("tag {tag} of {}", targets.join(", "));
        let (tag, tag_value, by) = (tag.to_owned(), value.to_owned(), self.session.by.clone());
        let request = pb::SetTagRequest { targets, tag, tag_value, by, ..Default::default() };
        let set = ask!(self.session, operations, set_tag, request).map(drop);
        self.record(what, set);
    }
}

/// Returns the cluster's name in Quorate: its alias, the alias that the configuration's patterns give it, or
/// else its name in orchestrator.
fn title(name: &str, cluster: &Cluster, config: &Config) -> String {
    // An alias query takes precedence over the patterns, and the leader runs it later.
    let has_query = config.policy.contains_key("cluster_alias_query");
    let by_pattern = || config.alias(name).filter(|_| !has_query).map(str::to_owned);
    let alias = Some(cluster.alias.clone()).filter(|alias| !alias.is_empty()).or_else(by_pattern);
    alias.map_or_else(|| name.to_owned(), |alias| to_alias(&alias))
}
