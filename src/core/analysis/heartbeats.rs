//! Tells a replica's own heartbeats from errant transactions. The primary of a second datacenter often writes a row to the
//! heartbeat table, so that its replicas can measure their lag. Such writes are intended, so they are not reported.
//!
//! Their writer may be promoted without a waiver. Every other decision still treats them as writes of its own.

use std::collections::BTreeMap;

use super::observation::Observation;
use quorate_model::{
    access::Access,
    facts::ServerFacts,
    gtid::GtidSet,
    server::{Identity, ServerId},
};

/// Returns the last other transaction of each member that writes heartbeats.
pub fn writers(observations: &BTreeMap<ServerId, Observation>) -> BTreeMap<ServerId, GtidSet> {
    let other = |seen: &Observation| seen.access.as_ref()?.writes_beside_heartbeats.clone();
    observations.iter().filter_map(|(server, seen)| Some((server.clone(), other(seen)?))).collect()
}

/// Returns whether `ahead`, which a replica has and the primary lacks, is known to consist of heartbeats. `members` has the
/// last inspection of each member.
pub fn explain<'a>(
    ahead: &GtidSet,
    primary: &ServerFacts,
    members: impl Iterator<Item = (&'a Identity, &'a Access)>,
) -> bool {
    let writes_only_heartbeats = |(_, access): &(&Identity, &Access)| {
        access.writes_beside_heartbeats.as_ref().is_some_and(|others| primary.executed.contains(others))
    };
    let writers = members.filter(writes_only_heartbeats);
    writers.fold(ahead.clone(), |rest, (writer, _)| rest.subtract(&rest.written_by(writer))).is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples;
    use quorate_model::server::Flavor;

    #[test]
    fn only_the_verified_heartbeats_of_a_writer_are_explained() {
        let set = |text| GtidSet::parse(Flavor::MariaDb, text).unwrap();
        let (mut primary, writer) = (samples::facts(Flavor::MariaDb, 1), samples::facts(Flavor::MariaDb, 4));
        primary.executed = set("0-1-50,4-4-10");
        for (ahead, others, is_explained) in [
            ("4-4-20", Some(""), true),
            ("4-4-20", Some("4-4-10"), true),
            ("4-4-20", Some("4-4-11"), false),
            ("4-4-20", None, false),
            ("4-4-20,5-5-1", Some(""), false),
        ] {
            let access = Access {
                writes_beside_heartbeats: others.map(set),
                ..Access::new(Flavor::MariaDb, writer.version.clone())
            };
            let members = [(&writer.identity, &access)].into_iter();
            assert_eq!(explain(&set(ahead), &primary, members), is_explained, "{ahead} {others:?}");
        }
    }
}
