//! Converts the model's servers and nodes to Quorate's types.

use std::collections::BTreeSet;

use quorate_core::{
    agreement::DatedVerdict,
    analysis::{Class, Code, Evidence, Finding, PrimaryEvidence, ReplicaEvidence, Verdict},
    plan::watermarks::{Watermark, Watermarks},
    replicated::State,
    samples,
    structure::{Cluster, Durability, Member, MemberState},
};
use quorate_model::{
    address::Address,
    facts::{Channel, Receiver, SemiSync, ServerFacts},
    gtid::GtidSet,
    policy::Policy,
    server::{ClusterId, Flavor, Identity, ServerId, Version},
};

use crate::servers::{GtidCounts, SERVERS, Server};

/// The number of voters. The third never leads or fences, because it could do nothing that the second does
/// not.
const VOTERS: u64 = 3;

pub fn cluster_id() -> ClusterId {
    ClusterId("c".into())
}

/// Returns the state's only cluster.
pub fn cluster(state: &State) -> &Cluster {
    state.clusters.values().next().expect("the state has a cluster")
}

/// Returns a server's name in traces.
pub fn letter(server: usize) -> &'static str {
    ["P", "A", "B"][server]
}

pub fn id(server: usize) -> ServerId {
    ServerId(format!("00000000-0000-0000-0000-00000000000{server}"))
}

/// Returns the index of the server with this id.
pub fn number(id: &ServerId) -> usize {
    id.0.bytes().last().map(|last| usize::from(last - b'0')).expect("a server id ends with its index")
}

pub fn address(server: usize) -> Address {
    Address::new(letter(server), 3306)
}

/// Returns the index of the server at this address.
pub fn server_at(at: &Address) -> usize {
    (0..SERVERS).find(|server| &address(*server) == at).expect("the address is one of the model's")
}

fn identity(flavor: Flavor, server: usize) -> Identity {
    Identity {
        flavor,
        server_uuid: (flavor == Flavor::MySql).then(|| id(server).0),
        server_id: server as u32 + 1,
        server_uid: None,
    }
}

fn version(flavor: Flavor) -> &'static str {
    match flavor {
        Flavor::MySql => "9.7.4",
        Flavor::MariaDb => "10.11.19-MariaDB",
    }
}

fn member(flavor: Flavor, server: usize) -> Member {
    Member {
        server: id(server),
        identity: identity(flavor, server),
        address: address(server),
        version: version(flavor).into(),
        source: (server > 0).then(|| id(0)),
        channel: String::new(),
        channels: u32::from(server > 0),
        datacenter: None,
        state: MemberState::Normal,
    }
}

/// Converts transaction counts to a GTID set. Each MariaDB server writes in a domain of its own.
pub fn gtid_set(flavor: Flavor, held: GtidCounts) -> GtidSet {
    let parts: Vec<String> = (0..SERVERS)
        .filter(|server| held.0[*server] > 0)
        .map(|server| match flavor {
            Flavor::MySql => format!("{}:1-{}", id(server), held.0[server]),
            Flavor::MariaDb => format!("{server}-{}-{}", server + 1, held.0[server]),
        })
        .collect();
    GtidSet::parse(flavor, &parts.join(",")).expect("a set")
}

/// Returns whether `held` includes every transaction of `goal`.
pub fn holds(held: GtidCounts, goal: &GtidSet) -> bool {
    gtid_set(goal.flavor(), held).contains(goal)
}

/// Returns the nodes' GTID watermarks, which say that no server has restarted since it was last seen caught
/// up.
pub fn caught_up(flavor: Flavor) -> Watermarks {
    let mark = Watermark::new(GtidSet::empty(flavor), BTreeSet::from([1]));
    (0..SERVERS).map(|server| (id(server), mark.clone())).collect()
}

pub fn facts(server: usize, now: &Server) -> ServerFacts {
    let (flavor, replica) = (now.flavor, now.source.is_some());
    let of_mysql = |value: bool| (flavor == Flavor::MySql).then_some(value);
    ServerFacts {
        identity: identity(flavor, server),
        version: version(flavor).parse::<Version>().expect("a version"),
        started_at_s: Some(1),
        offers_tls: None,
        has_innodb_binlog: false,
        uptime_s: Some(86_400),
        reports_as: None,
        read_only: now.read_only,
        super_read_only: of_mysql(now.read_only),
        offline_mode: of_mysql(false),
        gtid_on: true,
        executed: gtid_set(flavor, now.executed),
        purged: None,
        log_bin: true,
        log_replica_updates: true,
        binlog_format: None,
        semi_sync: SemiSync { source_enabled: Some(now.acks.is_some()), ..SemiSync::default() },
        connections: None,
        channels: if replica { vec![channel(now)] } else { Vec::new() },
        replicas: None,
        dump_clients: None,
        durability: None,
        claims: None,
        replication_group: None,
        routine: None,
        replica_connections: None,
        unacknowledged_commits: None,
    }
}

fn channel(now: &Server) -> Channel {
    let source = now.source.expect("a replica");
    Channel {
        name: String::new(),
        source: address(source),
        source_uuid: identity(now.flavor, source).server_uuid,
        source_server_id: Some(source as u32 + 1),
        receiver: if now.receives { Receiver::Running } else { Receiver::Stopped },
        receiver_error: None,
        applier_running: now.applies,
        applier_error: None,
        received: gtid_set(now.flavor, now.received),
        by_gtid: true,
        read_position: (String::new(), 0),
        executed_position: (String::new(), 0),
        lag_s: None,
        lag_by: Default::default(),
        delay_s: 0,
        heartbeat_period_ms: None,
        heartbeats: None,
        has_non_transactional: false,
        has_until_condition: false,
        heartbeat_age_ms: None,
        filtered: false,
        tls: false,
        needs_tls: false,
        is_dialing: false,
        user: "repl".into(),
    }
}

/// Returns a node's verdict that the primary is dead.
pub fn dead_primary_verdict(node: u64, epoch: u64, primary: usize) -> DatedVerdict {
    let replicas = (0..SERVERS).filter(|server| *server != primary);
    let evidence = Evidence {
        primary: PrimaryEvidence::Gone { how: String::new() },
        replicas: replicas.map(|server| (id(server), ReplicaEvidence::Lost)).collect(),
        hard: true,
        urgent_round_done: false,
        needs_canary: false,
        text: String::new(),
    };
    DatedVerdict {
        verdict: Verdict {
            node,
            incarnation: format!("i{node}"),
            sequence: 1,
            cluster: cluster_id(),
            epoch,
            subject: id(primary),
            finding: Finding::Failure { class: Class::Primary, code: Code::DeadPrimary, evidence },
        },
        age_ms: 1,
    }
}

/// Returns the replicated state of a healthy cluster whose primary is P, at the feature level that ships.
pub fn state(flavor: Flavor, policy: Policy, durability: Durability) -> State {
    let cluster = Cluster {
        primary: Some(id(0)),
        members: (0..SERVERS).map(|server| (id(server), member(flavor, server))).collect(),
        durability,
        ..Cluster::new(cluster_id(), flavor)
    };
    State {
        voters: (1..=VOTERS).map(|node| (node, format!("i{node}"))).collect(),
        clusters: [(cluster_id(), cluster)].into(),
        policy,
        ..samples::state()
    }
}

/// Returns a policy whose deadlines all expire within one `Pause` event, but whose block after a recovery
/// never expires.
pub fn policy() -> Policy {
    Policy {
        drain_deadline_ms: 10_000,
        drain_max_ms: 15_000,
        retry_backoff_max_ms: 10_000,
        breaker_recoveries: 1_000,
        block_for_ms: 1_000_000_000,
        audit_keep: 100,
        failover_without_semi_sync: true,
        ..Policy::default()
    }
}
