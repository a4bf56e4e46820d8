//! Errant transactions in orchestrator's definition and format.

use quorate_model::{gtid::GtidSet, server::Flavor};
use quorate_proto::v1 as pb;

/// Returns the transactions that a server has but neither the primary nor its own source has. Errant
/// transactions are thus reported where they originated, and not on every replica below.
pub fn gtid_set(cluster: &pb::Cluster, member: &pb::Member) -> String {
    let ahead = member.live.as_ref().map_or("", |live| &live.gtid_ahead);
    let Some(set) = GtidSet::parse(Flavor::MySql, ahead).ok().filter(|set| !set.is_empty()) else {
        return ahead.to_owned();
    };
    let source = cluster.members.iter().find(|other| other.server == member.source_server);
    let inherited =
        source.and_then(|source| GtidSet::parse(Flavor::MySql, &source.live.as_ref()?.gtid_ahead).ok());
    as_mysql_prints(&inherited.iter().fold(set, |set, inherited| set.subtract(inherited)).to_string())
}

/// Formats a GTID set as MySQL does: each UUID once, followed by all its tags.
fn as_mysql_prints(set: &str) -> String {
    let parts: Vec<(&str, &str)> = set.split(',').filter_map(|part| part.split_once(':')).collect();
    let joined = |same: &[(&str, &str)]| {
        same.iter().fold(same[0].0.to_owned(), |text, (_, rest)| format!("{text}:{rest}"))
    };
    parts.chunk_by(|a, b| a.0 == b.0).map(joined).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errant_transactions_are_reported_only_at_their_origin() {
        const A: &str = "3e11fa47-71ca-11e1-9e33-c80aa9429562";
        let member = |server: &str, source: &str| pb::Member {
            server: server.into(),
            source_server: source.into(),
            live: Some(pb::Live { gtid_ahead: format!("{A}:1,{A}:job:4-5"), ..Default::default() }),
            ..Default::default()
        };
        let cluster = pb::Cluster { members: vec![member("2", "1"), member("3", "2")], ..Default::default() };
        assert_eq!(gtid_set(&cluster, &cluster.members[0]), format!("{A}:1:job:4-5"));
        assert_eq!(gtid_set(&cluster, &cluster.members[1]), "");
    }
}
