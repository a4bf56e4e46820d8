//! Adopts the clusters of the servers in `discover` while this node is the leader.
//!
//! The list only adds clusters. It never changes, renames or removes one that is on record, and it never takes
//! one over from another group. The task shares no queue with the leader's other work, so an unreachable server
//! cannot delay a failover.

use std::{
    collections::BTreeSet,
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use futures::{StreamExt as _, stream::FuturesUnordered};
use tokio::{
    sync::watch,
    task::coop::consume_budget,
    time::{Instant, sleep},
};

use super::backend::NodeBackend;
use crate::base::group::SYSTEM_USER;
use quorate_api::backend::{Backend, DiscoveryRequest};
use quorate_config::{Config, ListedServer};
use quorate_core::replicated::State;
use quorate_model::server::ClusterId;
use quorate_session::keyring;

/// Interval at which the leader compares the list with the recorded clusters.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Backoff after the first failure. It doubles up to [`BACKOFF_MAX`].
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(30);
/// Maximum number of different failures that are logged for one entry.
const FAILURES_MAX: usize = 10;
/// Maximum number of failures that are logged within [`BACKOFF_MAX`]. The others are counted.
const LOGGED_MAX: usize = 20;
/// Maximum number of entries that are adopted at once.
const CONCURRENT_ADOPTIONS_MAX: usize = 32;
/// The check for forgotten clusters lets other tasks run after this many entries.
const ENTRIES_PER_YIELD: usize = 256;

/// The progress of one entry in the current term.
#[derive(Default)]
struct Progress {
    /// The recorded cluster that the server belongs to.
    cluster: Option<ClusterId>,
    backoff: Duration,
    retry_at: Option<Instant>,
    /// The hashes of the failures that have been reported.
    failures: BTreeSet<u64>,
}

/// Limits the log lines about entries that fail.
struct FailureLog(Mutex<(Instant, usize)>);

impl FailureLog {
    /// Counts a failure, and returns whether it gets a line.
    fn admits(&self) -> bool {
        self.summarize();
        let (_, count) = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        *count += 1;
        *count <= LOGGED_MAX
    }

    /// Logs the number of failures without a line, once their period is over.
    fn summarize(&self) {
        let (since, count) = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if since.elapsed() >= BACKOFF_MAX {
            if *count > LOGGED_MAX {
                tracing::warn!(
                    "{} more entries of `discover` were not adopted, and will be tried again. `quorate discover SERVER` \
                     says why",
                    *count - LOGGED_MAX
                );
            }
            (*since, *count) = (Instant::now(), 0);
        }
    }
}

/// An entry of `discover`, with the name of the credentials under which it is listed.
type Listed = (ListedServer, Option<String>);
/// Such an entry with its progress.
type Entry<'a> = (&'a Listed, Progress);

impl Progress {
    fn is_due(&self, now: Instant) -> bool {
        self.cluster.is_none() && self.retry_at.is_none_or(|at| at <= now)
    }

    /// Schedules the next attempt, and returns whether the failure is new and should be logged.
    fn record_failure(&mut self, why: &str, now: Instant) -> bool {
        self.backoff = (self.backoff * 2).clamp(BACKOFF_MIN, BACKOFF_MAX);
        self.retry_at = Some(now + self.backoff);
        self.failures.len() < FAILURES_MAX
            && self.failures.insert(BuildHasherDefault::<DefaultHasher>::new().hash_one(why))
    }
}

/// Runs until the node stops. `list` changes when the configuration is reloaded.
pub(crate) async fn adopt_listed(backend: Arc<NodeBackend>, mut list: watch::Receiver<Config>) {
    let mut leadership = backend.raft.leadership();
    loop {
        let mut servers = list.borrow_and_update().listed_servers();
        // If several entries belong to one cluster, one with an alias should adopt it. Neighbours often belong to
        // one cluster, which would be crawled several times at once, so the order is otherwise scrambled.
        servers.sort_by_cached_key(|(listed, _)| (listed.alias.is_none(), listed.server.scrambled()));
        let is_active = leadership.borrow_and_update().is_leader && !servers.is_empty();
        // A change cancels the running attempt. That is safe, because an adoption is a single log entry.
        let changed = tokio::select! {
            changed = list.changed() => changed,
            changed = leadership.changed() => changed,
            () = keep_adopted(&backend, &servers), if is_active => Ok(()),
        };
        if changed.is_err() {
            return;
        }
    }
}

/// Adopts the clusters of `servers` whenever they are not on record. Never returns.
async fn keep_adopted(backend: &NodeBackend, servers: &[Listed]) {
    backend.context.group.await_level().await;
    let mut applied = backend.raft.applied();
    let mut entries: Vec<Entry<'_>> = servers.iter().map(|listed| (listed, Progress::default())).collect();
    let (mut checked_index, log) = (0, FailureLog(Mutex::new((Instant::now(), 0))));
    loop {
        let index = *applied.borrow_and_update();
        if std::mem::replace(&mut checked_index, index) != index {
            reset_forgotten(backend, &mut entries).await;
        }
        let (with_alias, without) =
            entries.split_at_mut(servers.partition_point(|(listed, _)| listed.alias.is_some()));
        adopt_due(backend, with_alias, &log).await;
        adopt_due(backend, without, &log).await;
        log.summarize();
        sleep(CHECK_INTERVAL).await;
    }
}

/// Makes the entries whose cluster has been forgotten due again.
async fn reset_forgotten(backend: &NodeBackend, entries: &mut [Entry<'_>]) {
    for chunk in entries.chunks_mut(ENTRIES_PER_YIELD) {
        for ((ListedServer { server, .. }, _), progress) in chunk {
            let Some(cluster) = &progress.cluster else { continue };
            if !backend.raft.read(|state| state.clusters.contains_key(cluster)) {
                tracing::warn!(
                    "the cluster of {server} was forgotten, but `discover` lists that server, so it will be \
                     adopted again. To prevent that, remove the entry on all nodes and reload them first"
                );
                *progress = Progress::default();
            }
        }
        tokio::task::yield_now().await;
    }
}

/// Tries each entry that has no cluster and whose backoff has passed.
async fn adopt_due(backend: &NodeBackend, entries: &mut [Entry<'_>], log: &FailureLog) {
    let now = Instant::now();
    // The barrier ensures that a new leader has applied the adoptions of earlier ones.
    if !entries.iter().any(|(_, progress)| progress.is_due(now)) || backend.barrier().await.is_err() {
        return;
    }
    let mut running = FuturesUnordered::new();
    for (listed, progress) in entries {
        if running.len() >= CONCURRENT_ADOPTIONS_MAX {
            running.next().await;
        }
        if progress.is_due(now) {
            running.push(attempt(backend, listed, progress, log));
        }
        consume_budget().await;
    }
    while running.next().await.is_some() {}
}

async fn attempt(
    backend: &NodeBackend,
    (listed, credentials): &Listed,
    progress: &mut Progress,
    log: &FailureLog,
) {
    let server = &listed.server;
    match find_or_adopt(backend, listed, credentials.as_deref()).await {
        Ok(cluster) => {
            if let Some(warning) = backend.raft.read(|state| alias_warning(state, &cluster, listed)) {
                tracing::warn!("{warning}");
            }
            progress.cluster = Some(cluster);
        }
        Err(why) => {
            if progress.record_failure(&why, Instant::now()) && log.admits() {
                tracing::warn!("{server} from `discover` was not adopted, and will be tried again: {why}");
            }
        }
    }
}

/// Returns the cluster that the server belongs to, after adopting it if it is new.
async fn find_or_adopt(
    backend: &NodeBackend,
    listed: &ListedServer,
    credentials: Option<&str>,
) -> Result<ClusterId, String> {
    let server = &listed.server;
    let by_address = |state: &State| Some(state.member_by_short_address(server)?.0.id.clone());
    if let Some(cluster) = backend.raft.read(by_address) {
        return Ok(cluster);
    }
    // A server that carries the marker of a recorded cluster is a member under another address, a forgotten
    // member or a copy. An old primary with a replica of its own must not become a second cluster.
    let (discovery, address) = (backend.discovery.clone(), server.clone());
    let read = keyring::on_behalf_of(credentials, async move { discovery.read(&address).await });
    let reading = backend.discovery.on_own_thread(read).await;
    let facts = reading.map_err(|error| error.to_string())?;
    let by_marker = |state: &State| {
        let own =
            facts.claims.iter().flatten().filter(|marker| Some(&marker.group) == state.group_id.as_ref());
        own.filter_map(|marker| state.clusters.get(&marker.cluster))
            .map(|cluster| (cluster.id.clone(), cluster.name().to_owned()))
            .next()
    };
    if let Some((cluster, name)) = backend.raft.read(by_marker) {
        tracing::info!("{server} from `discover` holds the data of cluster {name}, which is already managed");
        return Ok(cluster);
    }
    let topology =
        backend.crawl_and_check(server, false, credentials).await.map_err(|error| error.to_string())?;
    if let Some(cluster) = backend.raft.read(|state| topology.recorded_cluster(state)) {
        return Ok(cluster);
    }
    if topology.primary.is_none() {
        return Err("its topology has no single primary".into());
    }
    let request = DiscoveryRequest {
        address: server.clone(),
        alias: listed.alias.clone(),
        dry_run: false,
        take_over: false,
        by: SYSTEM_USER.to_owned(),
        request_id: None,
    };
    let found = match backend.commit_found(&request, topology, credentials).await {
        Ok(found) => found,
        // Another entry may have adopted the same cluster at the same time.
        Err(error) => return backend.raft.read(by_address).ok_or_else(|| error.to_string()),
    };
    let name = found.alias.as_deref().unwrap_or(&found.cluster.0);
    tracing::info!(
        "adopted cluster {name} with {} members through {server} from `discover`",
        found.members.len()
    );
    found.warnings.iter().for_each(|warning| tracing::warn!("cluster {name}: {warning}"));
    Ok(found.cluster)
}

/// Returns a warning if the entry gives the cluster another alias than the recorded one.
fn alias_warning(state: &State, cluster: &ClusterId, listed: &ListedServer) -> Option<String> {
    let (name, alias) = (state.clusters.get(cluster)?.name(), listed.alias.as_deref()?);
    (name != alias).then(|| {
        format!(
            "`discover` gives {} the alias {alias}, but its cluster keeps the name {name}. Correct the \
             entry, or run `quorate alias {name} {alias}`",
            listed.server
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_back_off_and_each_cause_is_logged_once() {
        let (mut progress, now) = (Progress::default(), Instant::now());
        let causes = ["refused", "refused", "denied", "refused", "denied", "denied", "denied"];
        let outcomes = causes.map(|why| (progress.record_failure(why, now), progress.backoff.as_secs()));
        let expected = [(true, 1), (false, 2), (true, 4), (false, 8), (false, 16), (false, 30), (false, 30)];
        assert_eq!(outcomes, expected);
        assert_eq!(progress.retry_at, Some(now + BACKOFF_MAX));
    }

    #[tokio::test(start_paused = true)]
    async fn many_failures_get_few_lines() {
        let log = FailureLog(Mutex::new((Instant::now(), 0)));
        assert_eq!((0..100_000).filter(|_| log.admits()).count(), LOGGED_MAX);
        sleep(BACKOFF_MAX).await;
        assert!(log.admits());
    }
}
