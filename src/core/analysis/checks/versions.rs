//! Finds a server that is newer than any with which Quorate has been tested.

use quorate_model::server::{Flavor, Version};

/// Returns a warning and its fix if the version is of a later series than any in docs/reference/tested.md.
pub fn untested(flavor: Flavor, version: &Version) -> Option<(String, String)> {
    let (name, (tested_major, tested_minor)) = match flavor {
        Flavor::MySql => ("MySQL", (9, 7)),
        Flavor::MariaDb => ("MariaDB", (11, 8)),
    };
    let (major, minor, _) = version.number;
    ((major, minor) > (tested_major, tested_minor) && !version.is_binlog_server()).then(|| {
        (
            format!(
                "{name} {major}.{minor} is newer than any version with which Quorate has been tested (up to \
                 {tested_major}.{tested_minor})"
            ),
            "try a switchover and a failover on a test cluster of this version before you rely on them"
                .to_owned(),
        )
    })
}
