//! Counts and formats the results of `quorate discover --file`.

use std::{collections::BTreeMap, time::Duration};

use serde_json::{Value, json};

use super::file::ListedServer;
use crate::{
    duration::format_duration,
    error::CliError,
    show::{cluster_name, lists, style::Style},
};
use quorate_model::text::count;
use quorate_proto::v1 as pb;

/// The most clusters whose choices the text shows.
const CHOICES_MAX: usize = 5;

/// The results so far.
#[derive(Default)]
pub struct Report {
    /// The number of distinct servers in the file.
    listed: usize,
    is_dry_run: bool,
    adopted_clusters: usize,
    /// The number of members of the adopted clusters, including those that the file does not list.
    adopted_servers: usize,
    /// The number of listed servers whose cluster was managed before this run.
    known: usize,
    /// The number of listed servers that have a result.
    done: usize,
    /// The cluster of every server that a response has named, by address.
    clusters: BTreeMap<String, Membership>,
    /// The number of clusters that are failed over automatically.
    automatic: usize,
    /// The choices of each cluster that needs one before it is failed over, by name.
    choices: BTreeMap<String, Vec<pb::WayOut>>,
    /// The servers that failed, by line.
    failures: BTreeMap<usize, (ListedServer, CliError)>,
    /// The warnings, by line.
    warnings: BTreeMap<usize, Vec<String>>,
}

#[derive(Clone)]
struct Membership {
    cluster_name: String,
    /// Whether this run has adopted the cluster.
    is_new: bool,
}

impl Report {
    pub fn new(listed: usize, is_dry_run: bool) -> Self {
        Self { listed, is_dry_run, ..Self::default() }
    }

    /// Counts the server as done if an earlier response has named it, and returns whether one has.
    pub(crate) fn record_if_named(&mut self, server: &ListedServer) -> bool {
        let Some(membership) = self.clusters.get(&server.address.to_string()).cloned() else { return false };
        self.record_member(server, &membership);
        true
    }

    /// Records the response to the discovery of a server.
    pub fn record(&mut self, server: &ListedServer, found: pb::DiscoverResponse) {
        // Two servers of one cluster may be discovered at once. In a dry run, both report it as new.
        let earlier = found.members.iter().find_map(|member| self.clusters.get(&member.address));
        if earlier.is_none() {
            self.automatic += usize::from(found.automatic_failover);
            if !found.choices.is_empty() {
                self.choices.insert(cluster_name(&found.alias, &found.cluster).to_owned(), found.choices);
            }
        }
        let membership = match earlier.filter(|earlier| earlier.is_new || !found.adopted) {
            Some(earlier) => earlier.clone(),
            None => {
                if found.adopted {
                    self.adopted_clusters += 1;
                    self.adopted_servers += found.members.len();
                    self.warnings.entry(server.line).or_default().extend(found.warnings);
                }
                let cluster_name = cluster_name(&found.alias, &found.cluster).to_owned();
                Membership { cluster_name, is_new: found.adopted }
            }
        };
        self.clusters.extend(found.members.into_iter().map(|member| (member.address, membership.clone())));
        self.record_member(server, &membership);
    }

    fn record_member(&mut self, server: &ListedServer, Membership { cluster_name, is_new }: &Membership) {
        self.done += 1;
        self.known += usize::from(!is_new);
        if let Some(alias) = server.alias.as_ref().filter(|alias| *alias != cluster_name) {
            self.warnings.entry(server.line).or_default().push(format!(
                "the cluster keeps the name {cluster_name}; rename it with `quorate alias {cluster_name} {alias}`"
            ));
        }
    }

    pub fn record_failure(&mut self, server: ListedServer, error: CliError) {
        self.done += 1;
        self.failures.insert(server.line, (server, error));
    }

    pub fn failed(&self) -> usize {
        self.failures.len()
    }

    /// Returns whether any server has a result.
    pub(crate) fn has_results(&self) -> bool {
        self.done > 0
    }

    /// Formats the progress as one line.
    pub fn progress(&self, as_json: bool) -> String {
        let Self { done, listed, adopted_clusters: clusters, .. } = self;
        let failed = self.failed();
        match as_json {
            true => {
                json!({"progress": {"done": done, "listed": listed, "adopted_clusters": clusters, "failed": failed}})
                    .to_string()
            }
            false => format!("{done} of {listed} servers done, {}, {failed} failed", count(*clusters, "new cluster")),
        }
    }

    fn all_warnings(&self) -> impl Iterator<Item = (usize, &String)> {
        self.warnings.iter().flat_map(|(line, texts)| texts.iter().map(move |text| (*line, text)))
    }

    pub fn json(&self, took: Duration) -> Value {
        let failure = |(server, error): &(ListedServer, CliError)| {
            let address = server.address.to_string();
            json!({"line": server.line, "address": address, "reason": error.reason, "text": error.text})
        };
        let warning = |(line, text): (usize, &String)| json!({"line": line, "text": text});
        let choice = |it: &pb::WayOut| json!({"action": it.action, "command": it.command, "cost": it.cost});
        let undecided = |(name, choices): (&String, &Vec<pb::WayOut>)| json!({"cluster": name, "choices": choices.iter().map(choice).collect::<Value>()});
        json!({
            "listed": self.listed,
            "adopted_clusters": self.adopted_clusters,
            "adopted_servers": self.adopted_servers,
            "known": self.known,
            "automatic_failovers": self.automatic,
            "undecided": self.choices.iter().map(undecided).collect::<Value>(),
            "not_tried": self.listed - self.done,
            "failed": self.failures.values().map(failure).collect::<Value>(),
            "warnings": self.all_warnings().map(warning).collect::<Value>(),
            "dry_run": self.is_dry_run,
            "took_ms": took.as_millis() as u64,
        })
    }

    pub fn text(&self, took: Duration, paint: Style) -> String {
        let mut lines: Vec<String> = Vec::new();
        for (line, text) in self.all_warnings() {
            lines.push(format!("{} line {line}: {text}", paint.warn("warning:")));
        }
        for (line, (server, error)) in &self.failures {
            let address = server.address.to_string();
            let why = error.text.strip_prefix(&format!("{address}: ")).unwrap_or(&error.text);
            lines.push(format!("{} line {line}: {address}: {why}", paint.bad("failed:")));
        }
        lines.push(format!(
            "{} with {} {} in {}",
            count(self.adopted_clusters, "cluster"),
            count(self.adopted_servers, "server"),
            if self.is_dry_run { "would be added; checked" } else { "added" },
            format_duration(took.as_millis() as u64)
        ));
        let others = [
            (self.known, "already managed"),
            (self.failed(), "failed"),
            (self.listed - self.done, "not tried"),
        ];
        let others: Vec<String> = others
            .iter()
            .filter(|(number, _)| *number > 0)
            .map(|(number, what)| format!("{number} {what}"))
            .collect();
        if !others.is_empty() {
            lines.push(format!("of {}: {}", count(self.listed, "listed server"), others.join(", ")));
        }
        lines.join("\n") + "\n" + &self.failovers(paint)
    }

    /// Says which clusters are failed over, and how to choose for those that lack semi-sync.
    fn failovers(&self, paint: Style) -> String {
        let mut text = String::new();
        if self.automatic > 0 {
            let clusters = count(self.automatic, "cluster");
            text += &format!(
                "failover: automatic for {clusters}; `quorate recoveries-enabled observe` prevents that\n"
            );
        }
        if !self.choices.is_empty() {
            let clusters = count(self.choices.len(), "cluster");
            text += &format!(
                "failover: none for {clusters} without semi-sync, until you run one command for each:\n"
            );
        }
        text.extend(self.choices.values().take(CHOICES_MAX).map(|choices| lists::choices(choices, paint)));
        if self.choices.len() > CHOICES_MAX {
            text += &format!(
                "  ... and {} more, which --json lists. Without --cluster, `policy set` chooses for all.\n",
                self.choices.len() - CHOICES_MAX
            );
        }
        text
    }
}
