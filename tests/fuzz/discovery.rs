//! Tests discovery and a node's observations against servers that report false or inconsistent facts.

use std::{collections::BTreeMap, sync::Arc};

use quorate_core::analysis::observation::{Observation, ProbeResult};
use quorate_daemon::observe::{
    discovery::{DiscoverError, Discovery},
    observer::watch::Watch,
};
use quorate_model::{
    address::Address,
    facts::{ListedReplica, ServerFacts},
    gtid::GtidSet,
    server::Flavor,
};
use quorate_session::parse_recorded;

use crate::{
    group::{FakeServers, identity, open, ports, server},
    texts::recorded,
};

fn facts(n: u32) -> ServerFacts {
    let (flavor, version, text) = recorded()
        .into_iter()
        .find(|(flavor, version, text)| {
            *flavor == Flavor::MySql && version == "9.7.4" && text.contains("Auto_Position: 1")
        })
        .unwrap();
    let facts = parse_recorded(flavor, &version, &text).unwrap();
    ServerFacts { identity: identity(n), reports_as: None, ..facts }
}

fn address(n: u16) -> Address {
    Address::new("127.0.0.1", n)
}

/// Returns the facts of server `n`, which replicates from `source` and reports `listed` as its replicas.
fn replica_of(n: u32, source: Option<u16>, listed: &[u16]) -> ServerFacts {
    let mut facts = facts(n);
    match source {
        Some(source) => {
            facts.channels[0].source = address(source);
            facts.channels[0].source_uuid = Some(server(source.into()).0);
            facts.channels[0].source_server_id = Some(source.into());
        }
        None => facts.channels.clear(),
    }
    let listed = listed.iter().map(|n| ListedReplica {
        server_id: u32::from(*n),
        address: Some(address(*n)),
        server_uuid: Some(server((*n).into()).0),
    });
    ServerFacts { replicas: Some(listed.collect()), ..facts }
}

async fn crawl(fleet: FakeServers) -> Result<usize, DiscoverError> {
    let folder = tempfile::tempdir().unwrap();
    let (raft, _listener) = open(&folder, 1).await;
    let found = Discovery::new(ports(&raft, fleet)).crawl(&address(1)).await;
    raft.shutdown().await;
    found.map(|found| found.members.len())
}

#[tokio::test]
async fn discovery_rejects_loops_duplicates_and_oversized_topologies() {
    let itself = FakeServers(BTreeMap::from([(address(1), replica_of(1, Some(1), &[1]))]));
    assert!(matches!(crawl(itself).await, Err(DiscoverError::Loop { .. })));
    let circle = BTreeMap::from([
        (address(1), replica_of(1, Some(2), &[2])),
        (address(2), replica_of(2, Some(1), &[1])),
    ]);
    assert!(matches!(crawl(FakeServers(circle)).await, Err(DiscoverError::Loop { .. })));
    let thousands: Vec<u16> = (2..20_000).collect();
    let many = FakeServers(BTreeMap::from([(address(1), replica_of(1, None, &thousands))]));
    assert_eq!(crawl(many).await, Err(DiscoverError::TooLarge));
    // A clone with the same UUID replicates from the original, which lists it under that UUID.
    let mut copied = replica_of(1, None, &[1]);
    copied.replicas.iter_mut().flatten().for_each(|listed| listed.address = Some(address(2)));
    let twins = BTreeMap::from([
        (address(1), copied),
        (
            address(2),
            ServerFacts {
                identity: identity(1),
                reports_as: Some(address(2)),
                ..replica_of(2, Some(1), &[])
            },
        ),
    ]);
    assert!(matches!(crawl(FakeServers(twins)).await, Err(DiscoverError::Duplicate { .. })));
    let healthy = BTreeMap::from([
        (address(1), replica_of(1, None, &[2, 2, 9])),
        (address(2), replica_of(2, Some(1), &[])),
    ]);
    assert_eq!(crawl(FakeServers(healthy)).await, Ok(2), "an unreachable replica is left out");
}

/// Feeds contradictory probe results to a `Watch` and checks what it records.
#[test]
fn contradictory_probe_results_do_not_corrupt_the_gtid_watermark() {
    let (mut watch, mut observation): (Watch, Observation) = Watch::begun(1_000);
    let (expected, mut now) = (identity(1), 1_000);
    let mut probe = |facts: ServerFacts| {
        now += 250;
        watch.attempt(
            &mut observation,
            now,
            ProbeResult::Answered,
            Some(Arc::new(facts)),
            Some(&expected),
            None,
        );
        let watermark = watch.high_water.clone();
        (
            observation.last_attempt.clone().unwrap().1,
            observation.facts.clone().unwrap().executed.clone(),
            watermark.unwrap(),
        )
    };
    let set = |text: &str| GtidSet::parse(Flavor::MySql, &format!("{}:{text}", server(1).0)).unwrap();
    let with_executed = |text: &str| ServerFacts { executed: set(text), channels: Vec::new(), ..facts(1) };
    assert_eq!(probe(with_executed("1-100")), (ProbeResult::Answered, set("1-100"), set("1-100")));
    // A different server responds at the same address. Its facts must not be attributed to this one.
    let other = ServerFacts { identity: identity(7), ..with_executed("1-900") };
    let (end, executed, watermark) = probe(other);
    assert!(matches!(end, ProbeResult::WrongIdentity { .. }));
    assert_eq!((executed, watermark), (set("1-100"), set("1-100")));
    // The server loses and regains transactions, and its start time jumps by years.
    for (started_at_s, text) in [(Some(0), "1-7"), (Some(u64::MAX), "1-2:5"), (None, "1-99")] {
        let (_, executed, watermark) = probe(ServerFacts { started_at_s, ..with_executed(text) });
        assert_eq!((executed, watermark), (set(text), set("1-100")), "the watermark never shrinks");
    }
    assert_eq!(probe(with_executed("1-101")).2, set("1-101"));
}
