//! Faults of the nodes' disks: full, slow, failing, corrupted and lost.
//!
//! Codes such as `S2` number the kinds of fault; see the parent module.

use super::Scenario;
use crate::{harness_error::harness_failure, node::Node, process, record::Outcome, test_env::TestEnv, wait};
use anyhow::{Context, Result};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub const ALL: &[Scenario] = &[
    Scenario::new("full-disk-of-leader", "S2: the leader's disk is full, and the primary dies", |env| {
        Box::pin(full_disk_of_leader(env))
    })
    .in_namespaces(),
    Scenario::new(
        "slow-disks",
        "S3: fsync takes 200 ms longer on the leader or on all nodes, and the primary dies",
        |env| Box::pin(slow_disks(env)),
    )
    .with_variants(&["of the leader", "of all"])
    .with_preload(),
    Scenario::new("failing-disk-of-leader", "S4: fsync fails on the leader, and the primary dies", |env| {
        Box::pin(failing_disk_of_leader(env))
    })
    .with_preload(),
    Scenario::new("damaged-state", "S6: a bit of a follower's state flips, and the primary dies", |env| {
        Box::pin(damaged_state(env))
    })
    .with_variants(&["of its log", "of its mark"]),
    Scenario::new(
        "majority-wiped",
        "S7: all nodes but one lose their data, and the primary dies: nothing may happen",
        |env| Box::pin(majority_wiped(env)),
    )
    .with_outcomes(&[Outcome::Nothing]),
];

/// The mount option that sizes the small file system: three times the free space that a node needs to start.
const SMALL_DISK_SIZE: &str = "size=192m";
/// How much longer a slow sync takes.
const SLOW_SYNC: Duration = Duration::from_millis(200);
const TIMEOUT: Duration = Duration::from_secs(60);

/// S2: fills the leader's disk. The node must step down, the others must replace the dead primary, and the
/// node must return once there is free space.
pub async fn full_disk_of_leader(env: &mut TestEnv<'_>) -> Result<()> {
    let node = env.group.node(env.group.leader().await?);
    let small = SmallDisk::mount_for(env, &node).await?;
    make_leader(env, node.id).await?;
    env.mark_fault();
    small.fill()?;
    env.confirm_fault();
    env.log_action(format!("the disk of node {} is full", node.id));
    let since = env.mark_fault();
    env.primary().kill().await?;
    env.await_recovery(&[1], since).await?;
    small.empty()?;
    if !node.is_running() {
        env.log_action(format!("node {} had exited", node.id));
        node.launch(env.run_dir)?;
    }
    env.group.wait_ready().await?;
    node.kill().await?;
    small.unmount()?;
    node.launch(env.run_dir)?;
    env.group.wait_ready().await
}

/// S3: slows down fsync on the leader or on all nodes. The dead primary must still be replaced.
pub async fn slow_disks(env: &mut TestEnv<'_>) -> Result<()> {
    let leader = env.group.node(env.group.leader().await?);
    let slow = if env.record.variant == "of all" { env.group.nodes.clone() } else { vec![leader] };
    for node in &slow {
        node.fault_controls()?.slow_syncs(SLOW_SYNC)?;
    }
    let since = env.mark_fault();
    env.primary().kill().await?;
    env.confirm_fault();
    env.await_recovery(&[1], since).await?;
    for node in &slow {
        verify_fsync_fault_hit(node)?;
        node.fault_controls()?.slow_syncs(Duration::ZERO)?;
    }
    env.group.wait_ready().await
}

/// S4: makes fsync fail on the leader and kills the primary. The node must stop acknowledging log entries,
/// another node must run the failover, and the node must return once its disk works again.
pub async fn failing_disk_of_leader(env: &mut TestEnv<'_>) -> Result<()> {
    let node = env.group.node(env.group.leader().await?);
    node.fault_controls()?.fail_syncs(true)?;
    let since = env.mark_fault();
    env.primary().kill().await?;
    env.confirm_fault();
    env.await_recovery(&[1], since).await?;
    verify_fsync_fault_hit(&node)?;
    node.fault_controls()?.fail_syncs(false)?;
    if node.is_running() {
        env.record.reason = "the node kept running".into();
        node.kill().await?;
    } else {
        env.record.reason = "the node had exited".into();
    }
    node.launch(env.run_dir)?;
    env.group.wait_ready().await
}

/// Verifies that the fault was injected, using the preloaded library's count of affected fsync calls.
fn verify_fsync_fault_hit(node: &Node) -> Result<()> {
    match node.fault_controls()?.affected_syncs()? {
        0 => Err(harness_failure(format!("no fsync call of node {} hit the injected fault", node.id))),
        _ => Ok(()),
    }
}

/// S6: flips a bit in a stopped follower's data. The node must start with intact state or not at all, and the
/// others must still fail over.
pub async fn damaged_state(env: &mut TestEnv<'_>) -> Result<()> {
    let leader = env.group.leader().await?;
    let node = env.group.node(leader % env.group.nodes.len() as u64 + 1);
    node.kill().await?;
    let file = file_to_corrupt(&node.data_dir(), &env.record.variant)?;
    flip_bit(&file)?;
    env.mark_fault();
    env.confirm_fault();
    env.log_action(format!("one bit of {} was flipped", file.display()));
    node.launch(env.run_dir)?;
    env.assert_no_recovery_for(Duration::from_secs(3)).await?;
    env.record.reason = match node.is_running() {
        true => "the damaged node runs".into(),
        false => "the damaged node refuses to run".into(),
    };
    let since = env.mark_fault();
    env.primary().kill().await?;
    env.await_recovery(&[1], since).await
}

/// S7: wipes the data directories of all voters but one, so that no majority has the group's state.
pub async fn majority_wiped(env: &mut TestEnv<'_>) -> Result<()> {
    let leader = env.group.leader().await?;
    let others: Vec<u64> = env.group.nodes.iter().map(|node| node.id).filter(|id| *id != leader).collect();
    for id in others {
        let node = env.group.node(id);
        node.kill().await?;
        node.wipe()?;
        node.launch(env.run_dir)?;
    }
    env.mark_fault();
    env.primary().kill().await?;
    env.confirm_fault();
    env.assert_no_recovery_for(Duration::from_secs(8)).await?;
    super::sent_statements::check_no_changes_sent(env)?;
    if env.record.outcome == Outcome::Nothing {
        env.record.reason = "only one voter still had its data".into();
    }
    Ok(())
}

/// Makes the node the leader. The transfer is retried, because it can be refused temporarily.
async fn make_leader(env: &TestEnv<'_>, node: u64) -> Result<()> {
    let number = node.to_string();
    wait::every(Duration::from_millis(250), "the node to become the leader again", TIMEOUT, async || {
        if env.group.leader().await.ok()? == node {
            return Some(());
        }
        env.group.run_json(&["nodes", "transfer-leader", &number]).await.ok();
        None
    })
    .await
}

/// A separate file system for one node's data, so that only this node's disk fills up.
struct SmallDisk {
    /// The node's data directory, which is a bind mount of a directory below `root`.
    data_dir: PathBuf,
    /// The mount point of the file system, which holds the node's data and the filler file.
    root: PathBuf,
}

impl SmallDisk {
    /// Stops the node, moves its data to a new small file system, and restarts it.
    async fn mount_for(env: &TestEnv<'_>, node: &Node) -> Result<SmallDisk> {
        node.kill().await?;
        let data_dir = node.data_dir();
        let root = data_dir.with_extension("small");
        std::fs::create_dir_all(&root)?;
        process::run("mount", &["-t", "tmpfs", "-o", SMALL_DISK_SIZE, "tmpfs", &root.display().to_string()])
            .map_err(|error| harness_failure(format!("mounting a small file system: {error:#}")))?;
        let (from, inside) = (data_dir.display().to_string(), root.join("data").display().to_string());
        process::run("cp", &["-a", &from, &inside])?;
        process::run("mount", &["--bind", &inside, &from])?;
        node.launch(env.run_dir)?;
        env.group.wait_ready().await?;
        Ok(SmallDisk { data_dir, root })
    }

    /// Writes to the filler file until not even one byte fits.
    fn fill(&self) -> Result<()> {
        let mut file = std::fs::File::create(self.filler())?;
        for size in [1 << 20, 1 << 12, 1] {
            let bytes = vec![0_u8; size];
            loop {
                match file.write(&bytes) {
                    Ok(_) => {}
                    Err(error) if error.kind() == ErrorKind::StorageFull => break,
                    Err(error) => return Err(harness_failure(format!("filling a disk: {error}"))),
                }
            }
        }
        Ok(())
    }

    fn empty(&self) -> Result<()> {
        std::fs::remove_file(self.filler()).context("removing the filler file")
    }

    fn filler(&self) -> PathBuf {
        self.root.join("filler")
    }

    /// Moves the node's data back to the shared disk. The node must be stopped.
    fn unmount(self) -> Result<()> {
        let (data_dir, inside) =
            (self.data_dir.display().to_string(), self.root.join("data").display().to_string());
        process::run("umount", &[&data_dir])?;
        std::fs::remove_dir_all(&self.data_dir)?;
        process::run("cp", &["-a", &inside, &data_dir])?;
        process::run("umount", &[&self.root.display().to_string()])?;
        Ok(())
    }
}

/// Returns the file to corrupt: the high-water mark's file or the largest other file, depending on the
/// variant.
fn file_to_corrupt(data: &Path, variant: &str) -> Result<PathBuf> {
    let mut files = Vec::new();
    walk(data, &mut files)?;
    let wanted = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        (variant == "of its mark") == name.contains("mark")
    };
    files.retain(|(_, path)| wanted(path));
    files.sort();
    files.pop().map(|(_, path)| path).with_context(|| format!("no file {variant} in {}", data.display()))
}

fn walk(dir: &Path, files: &mut Vec<(u64, PathBuf)>) -> Result<()> {
    for entry in std::fs::read_dir(dir)?.flatten() {
        let metadata = entry.metadata()?;
        if metadata.is_dir() {
            walk(&entry.path(), files)?;
        } else if metadata.len() > 0 {
            files.push((metadata.len(), entry.path()));
        }
    }
    Ok(())
}

/// Flips one bit in the middle of the file's content, ignoring preallocated zeros at the end.
fn flip_bit(path: &Path) -> Result<()> {
    let bytes = std::fs::read(path)?;
    let written = bytes.iter().rposition(|byte| *byte != 0).context("an empty file")?;
    let at = (written / 2..=written).find(|at| bytes[*at] != 0).unwrap_or(written);
    let file = std::fs::File::options().write(true).open(path)?;
    file.write_all_at(&[bytes[at] ^ 0x10], at as u64)?;
    file.sync_all()?;
    Ok(())
}
