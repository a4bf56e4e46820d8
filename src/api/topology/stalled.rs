//! Corrects the status of replicas that report running replication but receive nothing.

use quorate_core::{
    analysis::Code,
    structure::{Cluster, Member},
};
use quorate_proto::v1 as pb;

/// Shows such replicas as not replicating, with unknown lag. They report a lag of zero themselves, because
/// they have applied everything that they received. Proxies and health checks route readers by this status.
pub(super) fn correct_status(cluster: &mut pb::Cluster) {
    for member in cluster.members.iter_mut().filter(|member| member.role() != pb::Role::Primary) {
        let receives_nothing = receives_nothing(&member.address, &member.source, &cluster.problems);
        if receives_nothing && matches!(member.status.as_str(), "ok" | "lag") {
            member.status = "nonreplicating".to_owned();
            member.live.iter_mut().for_each(|live| live.lag_s = None);
        }
    }
}

/// Returns whether `problems` show that a replica receives nothing.
pub(crate) fn is_stalled(cluster: &Cluster, replica: &Member, problems: &[pb::Problem]) -> bool {
    let source = || {
        let source = replica.source.as_ref().and_then(|source| cluster.members.get(source));
        source.map(|source| source.address.to_string()).unwrap_or_default()
    };
    !problems.is_empty() && receives_nothing(&replica.address.to_string(), &source(), problems)
}

fn receives_nothing(replica: &str, source: &str, problems: &[pb::Problem]) -> bool {
    let has = |server: &str, codes: &[Code]| {
        let of_server = problems.iter().filter(|problem| problem.server == server);
        of_server.filter_map(|problem| Code::from_name(&problem.code)).any(|code| codes.contains(&code))
    };
    has(replica, &[Code::StalledReplica]) || has(source, &[Code::DeadIntermediateSource, Code::DeadCoPrimary])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_that_receives_nothing_is_not_shown_as_up_to_date() {
        for (code, server, status, lag_s) in [
            (Code::StalledReplica, "db3:3306", "nonreplicating", None),
            (Code::DeadIntermediateSource, "db2:3306", "nonreplicating", None),
            (Code::UnreachableIntermediateSource, "db2:3306", "ok", Some(0)),
        ] {
            let member = pb::Member {
                address: "db3:3306".into(),
                source: "db2:3306".into(),
                status: "ok".into(),
                live: Some(pb::Live { lag_s: Some(0), ..Default::default() }),
                ..Default::default()
            };
            let problem = pb::Problem { code: code.to_string(), server: server.into(), ..Default::default() };
            let mut cluster =
                pb::Cluster { members: vec![member], problems: vec![problem], ..Default::default() };
            correct_status(&mut cluster);
            let member = &cluster.members[0];
            assert_eq!(
                (member.status.as_str(), member.live.as_ref().unwrap().lag_s),
                (status, lag_s),
                "{code}"
            );
        }
    }
}
