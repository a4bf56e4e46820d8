//! Disaster recovery: creates a new single-node group from a surviving node's data directory or from a
//! backup. The node must be stopped.

use std::{
    os::unix::fs::{MetadataExt as _, lchown},
    path::{Path, PathBuf},
};

use anyhow::Context as _;

use crate::{base::group::SYSTEM_USER, process::settings::raft_options};
use quorate_config::Config;
use quorate_core::{
    replicated::{Ending, Phase, State},
    structure::Switch,
};
use quorate_raft::{self as raft, RebuiltGroup};

/// The new single-node group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoveredGroup {
    /// The id of the new data directory.
    pub incarnation: String,
    /// The number of times that the group has been rebuilt.
    pub generation: u64,
    /// The last log index of the source data.
    pub log_index: u64,
    /// The path to which the old data was moved.
    pub kept: Option<PathBuf>,
}

impl From<RebuiltGroup> for RecoveredGroup {
    fn from(rebuilt: RebuiltGroup) -> Self {
        let RebuiltGroup { incarnation, generation, index, kept } = rebuilt;
        Self { incarnation, generation, log_index: index, kept }
    }
}

/// Turns a surviving node into a new single-node group. UNSAFE: see `quorate nodes rebuild --help`.
pub async fn rebuild(config: &Config) -> anyhow::Result<RecoveredGroup> {
    let options = raft_options(config);
    let owner = owner_of(&config.data_dir);
    let rebuilt =
        raft::rebuild_unsafe(&options, |state| suspend_automation(state, "rebuilt from one survivor")).await;
    restore_ownership(&config.data_dir, owner)?;
    Ok(rebuilt.with_context(|| format!("{} was not rebuilt", config.data_dir.display()))?.into())
}

/// Restores a backup into an empty data directory, as a new single-node group.
pub async fn restore(config: &Config, backup: &Path) -> anyhow::Result<RecoveredGroup> {
    let bytes = std::fs::read(backup).with_context(|| format!("{} cannot be read", backup.display()))?;
    let options = raft_options(config);
    let owner = owner_of(&config.data_dir);
    let rebuilt =
        raft::restore_into(&options, &bytes, |state| suspend_automation(state, "restored from a backup"))
            .await;
    restore_ownership(&config.data_dir, owner)?;
    Ok(rebuilt.with_context(|| format!("{} was not restored", backup.display()))?.into())
}

/// Returns the user and group that own a data directory, or its nearest existing ancestor.
fn owner_of(folder: &Path) -> Option<(u32, u32)> {
    let found = folder.ancestors().find_map(|path| std::fs::metadata(path).ok())?;
    Some((found.uid(), found.gid()))
}

/// Gives the data directory back to its owner. This command is often run as root, while the node runs as
/// another user.
fn restore_ownership(folder: &Path, owner: Option<(u32, u32)>) -> anyhow::Result<()> {
    let Some((user, group)) = owner.filter(|(user, _)| *user != 0 && rustix::process::geteuid().is_root())
    else {
        return Ok(());
    };
    let mut pending = vec![folder.to_owned()];
    while let Some(path) = pending.pop().filter(|path| path.exists()) {
        lchown(&path, Some(user), Some(group))
            .with_context(|| format!("cannot change the owner of {} to user {user}", path.display()))?;
        if path.is_dir() && !path.is_symlink() {
            let entries =
                std::fs::read_dir(&path).with_context(|| format!("{} cannot be read", path.display()))?;
            pending.extend(entries.flatten().map(|entry| entry.path()));
        }
    }
    Ok(())
}

/// Stops all automatic action until an operator has reviewed the state, which may be older than what the lost
/// nodes knew. Disables recoveries, cancels running ones, and drops pending fences, which could hit a server
/// that has been promoted since.
fn suspend_automation(state: &mut State, origin: &str) {
    let why = format!("the group was {origin}; check each cluster, then enable recoveries");
    let at_ms = state.log_time_ms;
    state.recoveries_switch = Switch { enabled: false, by: SYSTEM_USER.into(), why, at_ms, observe: false };
    state.rejoin_tasks.clear();
    state.verdicts.clear();
    for cluster in state.clusters.values_mut() {
        cluster.active_recovery = None;
        cluster.generation += 1;
        // No server is fenced or made writable before it has been seen in its recorded role again.
        cluster.starts.servers.values_mut().for_each(|start| start.found_writable = true);
        cluster.starts.primary = None;
    }
    for recovery in state.recoveries.values_mut().filter(|r| r.running()) {
        recovery.phase = Phase::Ended;
        recovery.ending = Some(Ending::Cancelled);
        recovery.reason = format!(
            "the group was {origin} while this recovery was running, so its effect on the servers \
                 is unknown"
        );
        recovery.ended_ms = Some(at_ms);
    }
}
