//! Tests of the store after SIGKILL at a random moment, and after a random bit flip.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use openraft::entry::RaftEntry;
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::log::LogStore;
use super::sync::SyncedByFlush;
use super::{Store, StoreError};
use crate::machine::{AppliedState, SnapshotImage};
use crate::types::{Entry, LogId, Proposal, SnapshotMeta, StoredMembership, Vote};

/// Environment variable that gives the child process its database directory.
const VICTIM: &str = "QUORATE_TEST_CRASH_FOLDER";
const KILLS: usize = 30;

fn entry(term: u64, index: u64) -> Entry {
    // Some entries are larger than the limit for one sled value.
    let times = if index.is_multiple_of(37) { 20_000 } else { 1 + (index % 40) as usize };
    let content = format!("{term}-{index}-").repeat(times);
    let payload = openraft::EntryPayload::Normal(Proposal::raw("0", content.as_bytes()));
    Entry::new(LogId::new_term_index(term, index), payload)
}

fn open(folder: &Path) -> Result<Arc<Store>, StoreError> {
    Store::open(folder, Arc::new(SyncedByFlush), Box::new(())).map(|(store, _)| store)
}

async fn save_snapshot(store: &Arc<Store>, last: LogId) {
    let members_ever = (0..5_000).map(|id| (id, last.to_string())).collect();
    let image = SnapshotImage {
        format: 1,
        version: "0".to_owned(),
        members_ever,
        state: AppliedState::new().pin().image().state,
    };
    let meta = SnapshotMeta { last_log_id: Some(last), last_membership: StoredMembership::default() };
    store.save_snapshot(&meta, &image.encode().expect("encode")).await.expect("snapshot");
}

/// Votes, appends, truncates, snapshots and purges until it is killed. It prints `vote TERM` and `log TERM
/// INDEX` once a vote or the log up to an index is durable, and `cut INDEX` before it truncates the log after
/// an index.
#[tokio::test]
#[ignore = "child process of durable_writes_survive_sigkill"]
async fn victim() {
    let Some(folder) = std::env::var_os(VICTIM) else { return };
    let store = open(Path::new(&folder)).expect("open");
    let mut log = LogStore::new(store.clone()).expect("log");
    let mut out = std::io::stdout().lock();
    let mut report = |line: String| {
        writeln!(out, "{line}").and_then(|()| out.flush()).expect("print");
    };
    let mut term = store.vote().expect("vote").map_or(0, |vote| vote.leader_id.term);
    let mut last = store.last_log_id().expect("last").map(|id| id.index());
    let mut rng = rand::make_rng::<StdRng>();
    loop {
        term += 1;
        log.save_vote(&Vote::new(term, 1)).await.expect("vote");
        report(format!("vote {term}"));
        for _ in 0..rng.random_range(1..20) {
            let begin = last.map_or(0, |last| last + 1);
            let end = begin + rng.random_range(1..30);
            log.blocking_append((begin..end).map(|index| entry(term, index))).await.expect("append");
            last = Some(end - 1);
            report(format!("log {term} {}", end - 1));
        }
        let end = last.expect("appended");
        if rng.random_bool(0.3) && end > 40 {
            let kept = store.entries(end - 30..=end - 10, usize::MAX).expect("entries");
            if let Some(kept) = kept.last() {
                report(format!("cut {}", kept.log_id.index()));
                log.truncate_after(Some(kept.log_id())).await.expect("truncate");
                last = Some(kept.log_id.index());
                store.flusher().flush(None).await.expect("cut");
            }
        }
        if rng.random_bool(0.2)
            && let Some(applied) =
                store.entries(..=last.expect("appended"), usize::MAX).expect("entries").pop()
        {
            save_snapshot(&store, applied.log_id()).await;
            let upto = store
                .entries(..=applied.log_id.index().saturating_sub(50), usize::MAX)
                .expect("entries")
                .pop();
            if let Some(upto) = upto {
                log.purge(upto.log_id()).await.expect("purge");
            }
        }
    }
}

/// The writes that the child reported as durable, across all its runs.
#[derive(Default)]
struct ReportedWrites {
    term: u64,
    last: Option<(u64, u64)>,
    cut: Option<u64>,
}

impl ReportedWrites {
    fn record_line(&mut self, line: &str) {
        let mut words = line.split(' ');
        let (word, mut number) = (words.next(), || words.next().and_then(|word| word.parse::<u64>().ok()));
        match (word, number(), number()) {
            (Some("vote"), Some(term), None) => self.term = term,
            (Some("log"), Some(term), Some(index)) => (self.last, self.cut) = (Some((term, index)), None),
            (Some("cut"), Some(index), None) => self.cut = Some(index),
            // Other lines are libtest's output.
            _ => {}
        }
    }
}

#[test]
fn durable_writes_survive_sigkill() {
    let folder = tempfile::tempdir().expect("tempdir");
    Store::create(folder.path()).expect("create");
    let mut reported = ReportedWrites::default();
    let mut rng = rand::make_rng::<StdRng>();
    for run in 0..KILLS {
        let mut child = Command::new(std::env::current_exe().expect("exe"))
            .args(["--exact", "store::crash::victim", "--ignored", "--nocapture"])
            .env(VICTIM, folder.path())
            .stdout(Stdio::piped())
            .spawn()
            .expect("spawn");
        let mut lines = BufReader::new(child.stdout.take().expect("stdout")).lines();
        let mut line_count = 0;
        // Kill the child after a random number of reports and a further random delay.
        let kill_after = rng.random_range(1..60);
        for line in lines.by_ref() {
            reported.record_line(&line.expect("line"));
            line_count += 1;
            if line_count > kill_after {
                break;
            }
        }
        assert!(line_count > kill_after, "run {run}: the child exited before it was killed");
        std::thread::sleep(Duration::from_micros(rng.random_range(0..20_000)));
        child.kill().expect("kill");
        child.wait().expect("wait");
        // Reports still in the pipe count too. The last line may be incomplete.
        lines.map_while(Result::ok).for_each(|line| reported.record_line(&line));
        check(folder.path(), &reported, run);
    }
    assert!(reported.last.is_some_and(|(_, index)| index > 100), "hardly anything was written");
}

fn check(folder: &Path, reported: &ReportedWrites, run: usize) {
    let store = open(folder).unwrap_or_else(|error| panic!("run {run}: {error:?}"));
    let vote = store.vote().expect("vote").map_or(0, |vote| vote.leader_id.term);
    assert!(
        vote >= reported.term,
        "run {run}: voted in term {}, but the stored vote has term {vote}",
        reported.term
    );
    let (term, index) = reported.last.unwrap_or_default();
    let end = reported.cut.unwrap_or(index);
    let last = store.last_log_id().expect("last").map_or(0, |id| id.index());
    assert!(last >= end, "run {run}: index {end} was durable, but the log ends at {last}");
    for stored in store.entries(.., usize::MAX).expect("no holes") {
        let id = stored.log_id();
        assert_eq!(stored, entry(id.committed_leader_id().term, id.index()), "run {run}");
        if id.index() == index && reported.cut.is_none() {
            assert!(id.committed_leader_id().term >= term, "run {run}: index {index}");
        }
    }
}

/// The durable content of a store, for comparison.
type Content = (Option<Vote>, Vec<Entry>, Option<(SnapshotMeta, bytes::Bytes)>, u64);

fn content(store: &Store) -> Content {
    let entries = store.entries(.., usize::MAX).expect("entries");
    (
        store.vote().expect("vote"),
        entries,
        store.snapshot().expect("snapshot"),
        store.generation().expect("generation"),
    )
}

#[tokio::test]
async fn a_flipped_bit_is_refused_or_harmless_and_never_loses_anything() {
    let folder = tempfile::tempdir().expect("tempdir");
    let original = folder.path().join("original");
    std::fs::create_dir(&original).expect("mkdir");
    Store::create(&original).expect("create");
    let before = {
        let store = open(&original).expect("open");
        let mut log = LogStore::new(store.clone()).expect("log");
        store.save_generation(1).await.expect("generation");
        log.save_vote(&Vote::new(3, 1)).await.expect("vote");
        for index in 0..300 {
            log.blocking_append([entry(3, index)]).await.expect("append");
        }
        save_snapshot(&store, LogId::new_term_index(3, 200)).await;
        log.purge(LogId::new_term_index(3, 100)).await.expect("purge");
        log.save_vote(&Vote::new_committed(3, 1)).await.expect("vote");
        content(&store)
    };

    let db = std::fs::read(original.join("db")).expect("db");
    let used: Vec<usize> = (0..db.len()).filter(|offset| db[*offset] != 0).collect();
    let mut rng = StdRng::seed_from_u64(2);
    let mut outcomes = BTreeMap::new();
    for round in 0..200 {
        // The first rounds flip bits at the end of the file, which sled takes for a torn write and discards.
        let offset =
            if round < 40 { used[used.len() - 1 - round * 7] } else { used[rng.random_range(0..used.len())] };
        let copy = folder.path().join("copy");
        std::fs::create_dir(&copy).expect("mkdir");
        for file in std::fs::read_dir(&original).expect("list").map(|file| file.expect("file").path()) {
            if file.is_file() {
                std::fs::copy(&file, copy.join(file.file_name().expect("name"))).expect("copy");
            }
        }
        let mut bytes = db.clone();
        bytes[offset] ^= 1 << rng.random_range(0..8);
        std::fs::write(copy.join("db"), &bytes).expect("write");
        let outcome = match open(&copy) {
            Ok(store) => {
                assert!(content(&store) == before, "byte {offset}: the store opened with different content");
                "harmless"
            }
            Err(StoreError::Corrupt(_)) => "refused",
            Err(StoreError::Io(error)) => panic!("byte {offset}: {error}"),
        };
        *outcomes.entry(outcome).or_insert(0) += 1;
        std::fs::remove_dir_all(&copy).expect("remove");
    }
    assert!(outcomes.get("refused").is_some_and(|refused| *refused > 50), "{outcomes:?}");
}
