//! Reads a node's state without opening its data directory, which a running node may hold.

use std::{fs, io, os::unix::fs::PermissionsExt, path::Path};

use super::{
    disaster_recovery::replay_store,
    options::Options,
    store::dir::{CreationState, DataDir, IDENTITY},
    store::sled_backend::HIGH_WATER_FILE,
};
use quorate_core::replicated::State;

/// Returns the state after every entry in the node's log, committed or not, or `None` if the node has no group yet.
///
/// It opens a copy, and can fail if the node writes while that is made.
pub async fn peek_state(options: &Options) -> io::Result<Option<State>> {
    let identity = options.data_dir.join(IDENTITY);
    if !identity.try_exists()? {
        return Ok(None);
    }
    let copy = tempfile::Builder::new().permissions(fs::Permissions::from_mode(0o700)).tempdir()?;
    let mut of_copy = options.clone();
    of_copy.data_dir = copy.path().to_owned();
    fs::copy(identity, copy.path().join(IDENTITY))?;
    let dir = DataDir::lock(&of_copy).map_err(io::Error::other)?;
    let identity = dir.identity().map_err(io::Error::other)?;
    let Some(identity) = identity.filter(|it| it.state == CreationState::Ready) else { return Ok(None) };
    copy_folder(&options.data_dir.join(&identity.database), &copy.path().join(&identity.database))?;
    let (store, closed) = dir.open_store(&identity, &of_copy).map_err(io::Error::other)?;
    let replayed = replay_store(&store).await;
    drop(store);
    let _ = closed.await;
    Ok(replayed?.map(|replayed| replayed.image.state))
}

/// Copies a folder. The high-water mark comes first, so that it is not ahead of the log.
fn copy_folder(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    let mut entries: Vec<_> = fs::read_dir(from)?.collect::<Result<_, _>>()?;
    entries.sort_by_key(|entry| entry.file_name() != HIGH_WATER_FILE);
    entries.iter().try_for_each(|entry| match entry.path().is_dir() {
        true => copy_folder(&entry.path(), &to.join(entry.file_name())),
        false => fs::copy(entry.path(), to.join(entry.file_name())).map(drop),
    })
}
