//! The scripts. Those about lost data verify the server behaviour that `docs/` and the executor's comments
//! rely on.

mod backups;
mod replication;
mod semi_sync;
mod sessions;
mod steps;

use quorate_model::server::Flavor;

use crate::fleet::line::Script;

const BOTH: &[Flavor] = &[Flavor::MySql, Flavor::MariaDb];
const MYSQL: &[Flavor] = &[Flavor::MySql];
const MARIADB: &[Flavor] = &[Flavor::MariaDb];

/// Returns all scripts.
pub fn all() -> Vec<Script> {
    let parts = [
        replication::scripts(),
        semi_sync::scripts(),
        sessions::scripts(),
        steps::scripts(),
        backups::scripts(),
    ];
    parts.into_iter().flatten().collect()
}
