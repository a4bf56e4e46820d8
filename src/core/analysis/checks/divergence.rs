//! Finds replicas whose data differs from the primary's in a way that no failover can keep.

use crate::analysis::{checks::Issues, members::server::ServerView, unsent};

pub(super) fn of(server: &ServerView<'_>) -> Issues {
    let (member, mut issues) = (server.member, Vec::new());
    if server.is_primary || member.source.is_none() || member.source != server.cluster.primary {
        return issues;
    }
    if let Some(gone) =
        server.primary.zip(server.facts).and_then(|(primary, own)| unsent::never_reaching(primary, own))
    {
        issues.push((
            format!("it lacks {gone}, which the primary has executed but has in no binlog"),
            format!("copy the primary's data with `quorate reseed {}`", member.address),
        ));
    }
    if server.cluster.was_found_writable(&member.server) {
        issues.push((
            "it is writable. If it takes writes of its own, a failover may leave it and its replicas behind, and lose what \
             only they have received"
                .to_owned(),
            format!("move those writes to the primary and run `quorate read-only on {}`, or move it below another replica", member.address),
        ));
    }
    issues
}
