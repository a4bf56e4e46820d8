//! openraft's own storage suite, run on this store.

use std::io;
use std::sync::Arc;

use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::type_config::TypeConfigExt;
use tempfile::TempDir;

use super::Store;
use super::log::LogStore;
use super::sync::SyncedByFlush;
use crate::machine::{AppliedState, StateMachine};
use crate::types::Types;

struct OnDisk;

impl StoreBuilder<Types, LogStore, StateMachine, TempDir> for OnDisk {
    async fn build(&self) -> Result<(TempDir, LogStore, StateMachine), StorageError<Types>> {
        build().map_err(|error| StorageError::read(Types::err_from_error(&error)))
    }
}

fn build() -> io::Result<(TempDir, LogStore, StateMachine)> {
    let folder = tempfile::tempdir()?;
    let failed = |error| io::Error::other(format!("{error:?}"));
    Store::create(folder.path()).map_err(failed)?;
    let (store, _closed) =
        Store::open(folder.path(), Arc::new(SyncedByFlush), Box::new(())).map_err(failed)?;
    let machine = StateMachine::restore(store.clone(), AppliedState::new())?;
    Ok((folder, LogStore::new(store)?, machine))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn openraft_storage_suite_passes() {
    Suite::test_all(OnDisk).await.expect("suite");
}
