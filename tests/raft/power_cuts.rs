//! Cuts the power of a node with the real store. A child process runs one story while its writes and syncs are recorded. Its
//! directory is then rebuilt for many moments, and must open with everything that the node had acknowledged.
//!
//! `QUORATE_POWER_CUTS` sets the number of cuts for each story.

mod disk;

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process;

use quorate_core::replicated::{Change, Command, EventKind, state::FEATURE_LEVEL};
use quorate_raft::{DisasterRecoveryError, rebuild_unsafe, restore_into};
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;

use self::disk::Disk;
use crate::support::{Group, command, eventually};

const STORY: &str = "QUORATE_TEST_STORY";
/// The file in which the child notes the log time of each acknowledged command.
const ACKNOWLEDGED: &str = "./acknowledged";
/// Sizes of commands. The largest spans several of sled's segments.
const SIZES: [usize; 8] = [10, 100, 900, 5_000, 100, 150_000, 10, 900_000];

fn released(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released/266a121b").join(file)
}

/// Returns a group whose node 1 is not started yet.
async fn group_in(root: &Path) -> Group {
    let data_dir = root.join("node1/data");
    Group::open(0, move |options| {
        (options.group, options.data_dir) = ("released".to_owned(), data_dir.clone());
        (options.snapshot_every, options.keep_behind_snapshot) = (12, 4);
    })
    .await
}

async fn restore(group: &Group) -> Result<(), DisasterRecoveryError> {
    let backup = fs::read(released("state.backup")).expect("a backup");
    restore_into(&group.options(1), &backup, |_| {}).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "the child process of the other tests"]
async fn victim() {
    let (Ok(story), Some(root)) = (std::env::var(STORY), std::env::var_os("JOURNAL_ROOT")) else { return };
    let acknowledged = fs::File::create(Path::new(&root).join(ACKNOWLEDGED)).expect("a file");
    acknowledged.sync_all().expect("the journal begins");
    let mut group = group_in(root.as_ref()).await;
    if story == "restore" {
        restore(&group).await.expect("restored");
    }
    group.start(1).await;
    if story == "new" {
        group.raft(1).init(group.members()).await.expect("init");
    } else if story == "upgrade" {
        group.stop(1).await;
        rebuild_unsafe(&group.options(1), |_| {}).await.expect("rebuilt");
        group.start(1).await;
    }
    for (number, size) in SIZES.into_iter().cycle().take(48).enumerate() {
        if number % 16 == 15 {
            group.stop(1).await;
            group.start(1).await;
        }
        let change = match number {
            // The next snapshot has the new format.
            14 => Change::RaiseLevel { level: FEATURE_LEVEL, defaults: Vec::new(), asynchronous: Vec::new() },
            _ => Change::Note { kind: EventKind::Group, cluster: None, server: None, text: "x".repeat(size) },
        };
        let raft = group.raft(group.leader().await);
        let at_ms = raft.read(|state| state.log_time_ms) + 1;
        if raft.propose(Command { change, ..command(at_ms) }).await.is_ok() {
            acknowledged.write_all_at(&at_ms.to_le_bytes(), 0).expect("noted");
        }
    }
    // A restart may have interrupted each of the snapshots.
    eventually("the log is purged", || async {
        group.commit(0).await;
        group.raft(1).status().purged
    })
    .await;
    group.stop_all().await;
}

/// Runs a story in `folder`, and returns its journal.
fn record(story: &str, folder: &Path) -> Vec<u8> {
    let (library, journal, root) = (folder.join("journal.so"), folder.join("journal"), folder.join("root"));
    for copy in [&root, &folder.join("before")] {
        fs::create_dir(copy).expect("a folder");
        if story == "upgrade" {
            let packed =
                flate2::read::GzDecoder::new(fs::File::open(released("nodes.tar.gz")).expect("an archive"));
            for mut entry in tar::Archive::new(packed).entries().expect("entries").flatten() {
                if entry.path().expect("a path").starts_with("node1/data") {
                    entry.unpack_in(copy).expect("unpacked");
                }
            }
        }
    }
    let mut compiler = process::Command::new("cc");
    compiler.args(["-O1", "-Wall", "-Wextra", "-Werror", "-shared", "-fPIC", "-o"]).arg(&library);
    compiler.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/raft/power_cuts/journal.c"));
    assert!(compiler.status().expect("a C compiler").success());
    let mut child = process::Command::new(std::env::current_exe().expect("this program"));
    child.args(["--exact", "power_cuts::victim", "--ignored"]).env(STORY, story);
    child.envs([("LD_PRELOAD", &library), ("JOURNAL", &journal), ("JOURNAL_ROOT", &root)]);
    let output = child.output().expect("the child starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
    fs::read(journal).expect("a journal")
}

async fn survives_power_cuts(story: &str) {
    let folder = tempfile::tempdir().expect("tempdir");
    let (folder, mut rng) = (folder.path().canonicalize().expect("a path"), StdRng::seed_from_u64(1));
    let (journal, before) = (record(story, &folder), folder.join("before"));
    let events = disk::events(&journal);
    let mut disk = Disk::new(&before);
    let risks: Vec<(usize, (usize, bool))> = (events.iter().enumerate())
        .map(|(moment, event)| {
            // Few cuts at such a moment do damage, so random ones would miss it.
            assert!(
                !disk.overtakes_the_index(*event),
                "event {moment} relies on an index that is not durable"
            );
            disk.apply(*event);
            (moment, disk.at_risk())
        })
        .collect();
    // Half of the cuts come while much is unsynced, and the others while files are created, renamed or removed.
    let count = std::env::var("QUORATE_POWER_CUTS").map_or(16, |count| count.parse().expect("a number"));
    let moments: Vec<usize> = (0..count)
        .map(|number| {
            let weight = |(_, (bytes, has_names)): &(usize, (usize, bool))| match number % 2 {
                0 => *bytes,
                _ => usize::from(*has_names),
            };
            risks.choose_weighted(&mut rng, weight).expect("a moment").0
        })
        .collect();
    let mut disk = Disk::new(&before);
    for (moment, event) in events.iter().enumerate() {
        disk.apply(*event);
        for _ in moments.iter().filter(|cut| **cut == moment) {
            let image = tempfile::tempdir().expect("tempdir");
            disk.cut(image.path(), &mut rng);
            let acknowledged = disk
                .last_write(ACKNOWLEDGED)
                .map(|bytes| u64::from_le_bytes(bytes.try_into().expect("a time")));
            println!("cut at event {moment} of {}, with {:?} at risk", events.len(), disk.at_risk());
            reopen(story, image.path(), acknowledged).await;
        }
    }
    assert!(disk.last_write(ACKNOWLEDGED).is_some());
}

async fn reopen(story: &str, root: &Path, acknowledged: Option<u64>) {
    let mut group = group_in(root).await;
    if story == "restore" && acknowledged.is_none() {
        let repeated = restore(&group).await;
        assert!(matches!(repeated, Ok(()) | Err(DisasterRecoveryError::InUse { .. })), "{repeated:?}");
    }
    group.start(1).await;
    if story == "upgrade" && acknowledged.is_none() {
        group.stop(1).await;
        rebuild_unsafe(&group.options(1), |_| {}).await.expect("rebuilt");
        group.start(1).await;
    }
    if story != "new" || acknowledged.is_some() {
        group.leader().await;
        let (log_ms, clusters) = group.raft(1).read(|state| (state.log_time_ms, state.clusters.len()));
        assert!(
            Some(log_ms) >= acknowledged,
            "the log ends at {log_ms}, but {acknowledged:?} was acknowledged"
        );
        assert!(story == "new" || clusters > 0);
    }
    group.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_node_survives_power_cuts() {
    survives_power_cuts("new").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upgraded_and_rebuilt_node_survives_power_cuts() {
    survives_power_cuts("upgrade").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_node_survives_power_cuts() {
    survives_power_cuts("restore").await;
}
