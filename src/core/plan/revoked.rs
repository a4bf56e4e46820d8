//! Selects the replicas that a failover or switchover reads: the primary's direct replicas, and the replicas
//! of those that cannot be promoted themselves.

use std::collections::BTreeSet;

use crate::{
    agreement::DatedVerdict,
    analysis::ReplicaEvidence,
    replicated::recovery::Revoked,
    structure::{Cluster, Member, MemberState},
};
use quorate_model::server::ServerId;

/// Returns the direct replicas in service, and the replicas of those that are binlog servers or `gone`
/// (unreachable). The result type is called `Revoked` because a failover stops their IO threads, which cuts
/// them off from the old primary.
///
/// A recorded acker is also read if it has no source or is recorded as replaced, which a failed recovery does to
/// its candidate, or if it was left behind below a former primary. Unread, it would count as unreachable and block every
/// later failover.
///
/// Multi-source replicas are excluded. They are never candidates, the cluster cannot lose what they have from
/// another source, and they are repointed with the others once there is a new primary.
pub fn select(cluster: &Cluster, gone: impl Fn(&ServerId) -> bool) -> Vec<Revoked> {
    let Some(primary) = &cluster.primary else { return Vec::new() };
    let in_service = |m: &Member| !matches!(m.state, MemberState::Quarantined { .. } | MemberState::Replaced);
    let is_second_tier_candidate = |member: &Member| {
        let source = cluster.intermediate_source(primary, member).filter(|source| source.is_in_service());
        member.is_in_service()
            && source.is_some_and(|source| source.is_binlog_server() || gone(&source.server))
    };
    let is_stray_acker = |m: &Member| {
        let has_no_source_in_service = m
            .source
            .as_ref()
            .and_then(|source| cluster.members.get(source))
            .map_or(m.source.is_none(), |source| !in_service(source));
        (m.is_in_service() && has_no_source_in_service || m.is_replaced())
            && m.server != *primary
            && cluster.durability.ackers().contains(&m.server)
    };
    let is_read = |m: &&Member| {
        let is_replica = in_service(m) && (m.source.as_ref() == Some(primary) || is_second_tier_candidate(m));
        m.channels <= 1 && (is_replica || is_stray_acker(m))
    };
    cluster
        .members
        .values()
        .filter(is_read)
        .map(|m| Revoked { target: m.target(), channel: m.channel.clone() })
        .collect()
}

/// Selects the replicas to read, counting a server as gone if it is unreachable for every node that reports
/// the primary's failure.
pub fn by_verdicts(cluster: &Cluster, verdicts: &[DatedVerdict]) -> Vec<Revoked> {
    let current =
        verdicts.iter().map(|dated| &dated.verdict).filter(|verdict| verdict.epoch == cluster.epoch);
    let unreached = current.filter_map(|verdict| verdict.failure()).map(|(_, _, evidence)| {
        let unreachable = evidence
            .replicas
            .iter()
            .filter(|(_, replica_evidence)| *replica_evidence == ReplicaEvidence::Unreachable);
        unreachable.map(|(server, _)| server).collect::<BTreeSet<_>>()
    });
    let gone = unreached.reduce(|all, more| &all & &more).unwrap_or_default();
    select(cluster, |server| gone.contains(server))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        analysis::Finding,
        samples::{self, id},
        structure::Durability,
    };
    use quorate_model::server::Flavor;

    #[test]
    fn an_acker_that_a_failed_recovery_detached_or_replaced_is_read() {
        let mut cluster = samples::cluster(Flavor::MySql, 5);
        cluster.durability = Durability::SemiSync { acks: 1, ackers: vec![id(2), id(3)] };
        for (detached, replaced) in [(2, 3), (4, 5)] {
            cluster.members.get_mut(&id(detached)).unwrap().source = None;
            cluster.members.get_mut(&id(replaced)).unwrap().state = MemberState::Replaced;
        }
        let read: Vec<ServerId> =
            select(&cluster, |_| false).into_iter().map(|read| read.target.server).collect();
        assert_eq!(read, [id(2), id(3)]);
    }

    #[test]
    fn an_acker_that_was_left_behind_below_a_former_primary_is_read() {
        let mut cluster = samples::cluster(Flavor::MariaDb, 5);
        cluster.durability = Durability::SemiSync { acks: 1, ackers: vec![id(2), id(3)] };
        cluster.members.get_mut(&id(5)).unwrap().state = MemberState::Replaced;
        for left_behind in [3, 4] {
            cluster.members.get_mut(&id(left_behind)).unwrap().source = Some(id(5));
        }
        let read: Vec<ServerId> =
            select(&cluster, |_| false).into_iter().map(|read| read.target.server).collect();
        assert_eq!(read, [id(2), id(3)]);
    }

    #[test]
    fn the_second_tier_is_read_behind_a_binlog_server_or_an_unreachable_source() {
        let mut cluster = samples::cluster(Flavor::MariaDb, 6);
        for (n, source) in [(4, 2), (5, 3), (6, 4)] {
            cluster.members.get_mut(&id(n)).unwrap().source = Some(id(source));
        }
        let read = |cluster: &Cluster, signs: [ReplicaEvidence; 2]| -> Vec<u32> {
            let verdicts = [1, 2].map(|node| {
                let mut dated = samples::dead(node);
                let Finding::Failure { evidence, .. } = &mut dated.verdict.finding else {
                    panic!("it is dead")
                };
                evidence.replicas = vec![(id(2), signs[node as usize - 1]), (id(3), ReplicaEvidence::Lost)];
                dated
            });
            by_verdicts(cluster, &verdicts).iter().map(|read| read.target.identity.server_id).collect()
        };
        assert_eq!(read(&cluster, [ReplicaEvidence::Unreachable, ReplicaEvidence::Lost]), [2, 3]);
        assert_eq!(read(&cluster, [ReplicaEvidence::Unreachable; 2]), [2, 3, 4]);
        cluster.members.get_mut(&id(3)).unwrap().version += "-BinlogRouter";
        assert_eq!(read(&cluster, [ReplicaEvidence::Lost; 2]), [2, 3, 5]);
    }
}
