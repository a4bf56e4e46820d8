//! Tests that a node responds to a vote or an append only when it would survive a power failure.
//!
//! The tests use a disk whose sync can be held back, and which copies the database after each completed sync.
//! The copy is what a power failure right after that sync would leave. The tests script the candidate and the
//! leader.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use crate::messages::AppendResponse;
use openraft::raft::VoteResponse;
use serde::de::DeserializeOwned;
use tonic::{Response, Status};

use super::test_env::{self, DEADLINE, TestEnv};
use crate::store::Store;
use crate::store::sync::{DurableSync, SyncedByFlush};
use crate::types::{LogId, Types, Vote};
use quorate_proto::raft::v1::Frame;

#[derive(Default)]
struct HeldDisk {
    held: Mutex<bool>,
    released: Condvar,
    trace: Mutex<Vec<&'static str>>,
    durable_copy: PathBuf,
}

impl HeldDisk {
    fn hold(&self, held: bool) {
        *self.held.lock().expect("held") = held;
        self.released.notify_all();
    }

    /// Opens the database as a power failure would leave it.
    fn after_power_cut(&self) -> Arc<Store> {
        let opened = Store::open(&self.durable_copy, Arc::new(SyncedByFlush), Box::new(()));
        opened.expect("opens after a power cut").0
    }
}

impl DurableSync for HeldDisk {
    fn sync(&self, folder: &Path, file: &File) -> io::Result<()> {
        let held = self.held.lock().expect("held");
        drop(self.released.wait_while(held, |held| *held).expect("held"));
        file.sync_data()?;
        let _ = fs::remove_dir_all(&self.durable_copy);
        fs::create_dir_all(&self.durable_copy)?;
        for from in fs::read_dir(folder)?.map(|file| file.map(|file| file.path())) {
            let from = from?;
            if from.is_file() {
                fs::copy(&from, self.durable_copy.join(from.file_name().unwrap_or_default()))?;
            }
        }
        self.trace.lock().expect("trace").push("sync");
        Ok(())
    }

    fn promised(&self, what: &'static str) {
        self.trace.lock().expect("trace").push(what);
    }
}

/// Makes the call while syncs are held back, checks that no response arrives until they are released, and
/// returns the response.
async fn assert_responds_after_sync<A: DeserializeOwned, F>(disk: &HeldDisk, call: F) -> A
where
    F: Future<Output = Result<Response<Frame>, Status>> + Send + 'static,
{
    let before = disk.trace.lock().expect("trace").len();
    disk.hold(true);
    let mut call = tokio::spawn(call);
    let early = tokio::time::timeout(Duration::from_millis(100), &mut call).await;
    assert!(early.is_err(), "answered although nothing was synced: {early:?}");
    disk.hold(false);
    let response =
        tokio::time::timeout(DEADLINE, call).await.expect("in time").expect("joined").expect("answered");

    let trace = disk.trace.lock().expect("trace")[before..].to_vec();
    let reply = trace.iter().position(|what| what.ends_with("reply")).expect("a reply was noted");
    assert!(trace[..reply].contains(&"sync"), "reply before sync: {trace:?}");
    rmp_serde::from_slice(&response.into_inner().body).expect("decode")
}

/// A killed process can leave entries and votes in the page cache that are not on disk. The next process
/// relies on them without rewriting them, so it must sync when it opens the store.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn opening_syncs_existing_data_before_it_is_used() {
    let folder = tempfile::tempdir().expect("tempdir");
    let disk = Arc::new(HeldDisk { durable_copy: folder.path().join("survives"), ..HeldDisk::default() });
    let held = disk.clone();
    let env = TestEnv::start(move |options| options.sync = held).await;
    assert_eq!(disk.trace.lock().expect("trace").first(), Some(&"sync"));
    assert_eq!(disk.after_power_cut().last_log_id().expect("last"), None);
    env.raft.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_answered_append_and_vote_survives_a_power_cut() {
    let folder = tempfile::tempdir().expect("tempdir");
    let disk = Arc::new(HeldDisk { durable_copy: folder.path().join("survives"), ..HeldDisk::default() });
    let held = disk.clone();
    let env = TestEnv::start(move |options| options.sync = held).await;
    let append = |vote, previous, entry| {
        assert_responds_after_sync::<AppendResponse, _>(&disk, env.append(vote, previous, entry, None))
    };
    let mut previous = LogId::new_term_index(1, 0);
    let response =
        append(Vote::new_committed(1, 2), None, env.first_entry(vec![BTreeSet::from([1, 2])])).await;
    assert_eq!(response, AppendResponse::Success);

    for round in 1..=12 {
        let term = 1 + round;
        let vote_call = env.vote(Vote::new(term, 2), LogId::new_term_index(term, 1_000));
        let response: VoteResponse<Types> = assert_responds_after_sync(&disk, vote_call).await;
        assert!(response.vote_granted, "{response}");
        let vote = disk.after_power_cut().vote().expect("vote");
        assert_eq!(vote, Some(Vote::new(term, 2)), "a granted vote is lost by a power cut");

        for _ in 0..3 {
            let id = LogId::new_term_index(term, previous.index() + 1);
            let response =
                append(Vote::new_committed(term, 2), Some(previous), test_env::unknown_entry(id)).await;
            assert_eq!(response, AppendResponse::Success);
            let last = disk.after_power_cut().last_log_id().expect("last");
            assert_eq!(last, Some(id), "an acknowledged entry is lost by a power cut");
            previous = id;
        }
    }
    env.raft.shutdown().await;
}
