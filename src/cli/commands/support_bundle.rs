//! `quorate support-bundle`: one archive with every node's own view, without secrets or rows.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    io,
    path::Path,
    time::UNIX_EPOCH,
};

use flate2::{Compression, write::GzEncoder};
use serde_json::{Value, json};

use super::{arrange, ask, credentials, events::events, nodes::nodes, recovery, reseed, settings, topology};
use crate::{
    Connect, Printer,
    connect::Session,
    error::{CliError, EXIT_UNREACHABLE},
    json::{self, derive, derive_all},
};
use quorate_proto::v1 as pb;
use quorate_wire::private_file::PrivateFile;

/// The number of recent events, and of each other kind of record.
const EVENTS: u32 = 1_000;
const RECORDS: u32 = 100;
/// The number of clusters that get a folder. A node logs in to every server of a cluster to explain it.
const CLUSTERS: usize = 25;

#[derive(Default)]
struct Bundle {
    files: BTreeMap<String, String>,
    /// What could not be collected, and why.
    missing: BTreeMap<String, String>,
}

pub async fn run(connect: &Connect, out: &Printer, file: &Path) -> Result<(), CliError> {
    let unwritable = |error: io::Error| CliError::local(format!("cannot write {}: {error}", file.display()));
    let mut archive = PrivateFile::create(file).map_err(unwritable)?;
    let (mut bundle, mut read, mut tried) = (Bundle::default(), BTreeSet::new(), BTreeSet::new());
    let mut queue: VecDeque<_> = connect.endpoints.iter().map(|endpoint| (0, endpoint.clone())).collect();
    let mut last_error = None;
    while let Some((id, endpoint)) = queue.pop_front() {
        if read.contains(&id) || endpoint.is_empty() || !tried.insert(endpoint.clone()) {
            continue;
        }
        let mut session = Session::new(&Connect { endpoints: vec![endpoint.clone()], ..connect.clone() })?;
        let result = async {
            let group =
                ask!(session, nodes, status, pb::StatusRequest { stale: true, skip_state_hashes: false })?;
            queue.extend(group.nodes.iter().map(|node| (node.id, node.client_address.clone())));
            match read.insert(group.answered_by) {
                true => bundle.add_node(&mut session, &group).await,
                false => Ok(()),
            }
        };
        if let Err(error) = result.await {
            bundle.missing.insert(endpoint, error.text.clone());
            last_error = Some(error);
        }
    }
    last_error.filter(|_| read.is_empty()).map_or(Ok(()), Err)?;
    let summary =
        json!({"client_version": env!("CARGO_PKG_VERSION"), "nodes": read, "missing": bundle.missing});
    bundle.files.insert("summary.json".into(), format!("{summary:#}\n"));
    bundle
        .pack()
        .and_then(|bytes| archive.write(&bytes))
        .and_then(|()| archive.finish_new())
        .map_err(unwritable)?;
    let missing: String =
        bundle.missing.iter().map(|(what, why)| format!("  without {what}: {why}\n")).collect();
    let ids: Vec<String> = read.iter().map(u64::to_string).collect();
    out.print(
        || summary,
        |_| format!("wrote {} with the views of nodes {}\n{missing}", file.display(), ids.join(", ")),
    )
}

impl Bundle {
    /// Adds what one node knows. Fails if the node stops responding.
    async fn add_node(&mut self, session: &mut Session, group: &pb::GroupStatus) -> Result<(), CliError> {
        let path = |name: &str| format!("node-{}/{name}", group.answered_by);
        self.files.insert(path("nodes.json"), format!("{:#}\n", derive(group)));
        let report = ask!(session, nodes, get_node_report, pb::GetNodeReportRequest {});
        if let Some(report) = self.or_missing(&path("configuration.txt"), report)? {
            self.files.extend([
                (path("configuration.txt"), report.configuration),
                (path("metrics.txt"), report.metrics),
            ]);
        }
        // Adds the result of a local read as a file, and returns the response.
        macro_rules! add {
            ($name:expr, $client:expr, $method:ident, $request:ident { $($field:ident: $value:expr),* }, $convert:expr) => {{
                #[allow(clippy::needless_update)]
                let request = pb::$request { $($field: $value,)* stale: true, ..Default::default() };
                let (path, response) = (path(&format!("{}.json", $name)), ask!(session, $client, $method, request));
                let response = self.or_missing(&path, response)?;
                self.files.extend(response.as_ref().map($convert).map(|value| (path, format!("{:#}\n", censored(value)))));
                response
            }};
        }
        add!("policy", settings::policy, get_policy, GetPolicyRequest {}, json::policy);
        add!("settings", settings::operations, get_settings, GetSettingsRequest {}, derive);
        add!("credentials", credentials::client, list_credentials, ListCredentialsRequest {}, |list| {
            derive_all(&list.clusters)
        });
        let problems = add!("problems", topology, list_problems, ListProblemsRequest {}, |list| derive_all(
            &list.problems
        ));
        add!("events", events, list_events, ListEventsRequest { limit: EVENTS, newest: true }, |list| {
            derive_all(&list.events)
        });
        add!("recoveries", recovery, list_recoveries, ListRecoveriesRequest { limit: RECORDS }, |list| {
            derive_all(&list.recoveries)
        });
        add!("drills", recovery, list_drills, ListDrillsRequest { limit: RECORDS }, |list| derive_all(
            &list.drills
        ));
        add!(
            "operations",
            arrange::client,
            list_operations,
            ListOperationsRequest { limit: RECORDS },
            |list| derive_all(&list.operations)
        );
        add!("reseeds", reseed::client, list_reseeds, ListReseedsRequest { limit: RECORDS }, |list| {
            derive_all(&list.reseeds)
        });
        let list = add!("clusters", topology, list_clusters, ListClustersRequest { servers: true }, |list| {
            derive_all(&list.clusters)
        });
        let (detailed, omitted) =
            most_relevant(list.unwrap_or_default().clusters, &problems.unwrap_or_default().problems);
        if omitted > 0 {
            let why = format!(
                "only {CLUSTERS} clusters are described in detail, and clusters.json lists the other {omitted}"
            );
            self.missing.insert(path("CLUSTER"), why);
        }
        for id in detailed {
            add!(
                format!("{id}/topology"),
                topology,
                get_cluster,
                GetClusterRequest { cluster: id.clone() },
                derive
            );
            add!(format!("{id}/verdicts"), recovery, explain, ExplainRequest { cluster: id.clone() }, derive);
            add!(
                format!("{id}/policy"),
                settings::policy,
                get_cluster_policy,
                GetClusterPolicyRequest { cluster: id.clone() },
                json::cluster_policy
            );
        }
        Ok(())
    }

    fn or_missing<T>(&mut self, path: &str, result: Result<T, CliError>) -> Result<Option<T>, CliError> {
        match result {
            Err(error) if error.exit != EXIT_UNREACHABLE => {
                self.missing.insert(path.to_owned(), error.text);
                Ok(None)
            }
            result => result.map(Some),
        }
    }

    fn pack(&self) -> io::Result<Vec<u8>> {
        let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
        for (path, text) in &self.files {
            let mut header = tar::Header::new_gnu();
            header.set_size(text.len() as u64);
            header.set_mode(0o600);
            header.set_mtime(UNIX_EPOCH.elapsed().unwrap_or_default().as_secs());
            archive.append_data(&mut header, format!("quorate-support/{path}"), text.as_bytes())?;
        }
        archive.into_inner()?.finish()
    }
}

/// Returns the ids of the clusters to describe, and the number of the others. `problems` has the most severe first.
fn most_relevant(mut clusters: Vec<pb::ClusterSummary>, problems: &[pb::Problem]) -> (Vec<String>, usize) {
    let ranks: BTreeMap<_, _> = problems.iter().enumerate().rev().map(|(at, it)| (&it.cluster, at)).collect();
    clusters.sort_by_key(|cluster| ranks.get(&cluster.cluster).copied().unwrap_or(usize::MAX));
    let omitted = clusters.len().saturating_sub(CLUSTERS);
    (clusters.into_iter().take(CLUSTERS).map(|cluster| cluster.cluster).collect(), omitted)
}

fn censored(value: Value) -> Value {
    match value {
        Value::String(text) => own_words(text).into(),
        Value::Array(items) => items.into_iter().map(censored).collect(),
        Value::Object(fields) => {
            fields
                .into_iter()
                .map(|(key, value)| {
                    if matches!(&*key, "by" | "requested_by") { (key, value) } else { (key, censored(value)) }
                })
                .collect()
        }
        other => other,
    }
}

/// Ends a message where it may begin to quote a statement, a server's error or a hook's output. Rows can be anywhere
/// in those, with or without quotes.
fn own_words(text: String) -> String {
    let is_quote =
        |at: &usize| !text[*at..].starts_with("'s ") || !text[..*at].ends_with(char::is_alphanumeric);
    let quote = text.match_indices('\'').map(|(at, _)| at).find(is_quote);
    match [quote, text.find(": "), text.find(['"', '(', ';', '\n'])].into_iter().flatten().min() {
        Some(end) => format!("{} [...]", text[..end].trim_end()),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_message_ends_before_foreign_text() {
        for (text, kept) in [
            ("1526: Table has no partition for value 4111", "1526 [...]"),
            ("db1:3306's applier failed on 's ecret'", "db1:3306's applier failed on [...]"),
            ("statement for 9 ms (UPDATE t SET pin=1234)", "statement for 9 ms [...]"),
            ("3e11fa47:1-5,0-1-7", "3e11fa47:1-5,0-1-7"),
        ] {
            assert_eq!(super::own_words(text.into()), kept);
        }
    }

    #[test]
    fn a_large_fleets_bundle_describes_the_clusters_with_the_worst_problems() {
        use quorate_proto::v1::{ClusterSummary, Problem};
        let cluster = |n: usize| ClusterSummary { cluster: n.to_string(), ..Default::default() };
        let problem = |n: usize| Problem { cluster: n.to_string(), ..Default::default() };
        let problems: Vec<_> = [1_999].into_iter().chain(100..2_000).map(problem).collect();
        let (ids, omitted) = super::most_relevant((0..2_000).map(cluster).collect(), &problems);
        assert_eq!((&*ids[0], &*ids[1], ids.len(), omitted), ("1999", "100", 25, 1_975));
    }
}
