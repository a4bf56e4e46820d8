//! Test fixtures: a healthy cluster with primary `db1` and its replicas. Each test changes the values that it
//! is about.

use std::collections::BTreeSet;

use crate::{
    agreement::DatedVerdict,
    analysis::{Class, Code, Evidence, Finding, PrimaryEvidence, ReplicaEvidence, Verdict},
    plan::watermarks::{Watermark, Watermarks},
    replicated::{
        recovery::{Phase, Recovery, RecoveryKind},
        state::{FEATURE_LEVEL, State},
    },
    structure::{
        Cluster, Member, MemberState,
        rejoin_tasks::{RejoinCause, RejoinTask, RejoinTaskStage},
    },
};
use quorate_model::{
    address::Address,
    facts::{Channel, Receiver, SemiSync, ServerFacts},
    gtid::GtidSet,
    server::{ClusterId, Flavor, Identity, ServerId, Version},
};

/// Returns an empty state at the feature level that this build ships. `State::default()` is the state before the
/// first log entry, and has level 1.
pub fn state() -> State {
    let mut state = State { feature_level: FEATURE_LEVEL, ..State::default() };
    // The sample clusters are asynchronous.
    state.policy.failover_without_semi_sync = true;
    state
}

/// Returns `level`, for a test that is about a group at a lower feature level than this build's.
pub fn older_level(level: u32) -> u32 {
    assert!(level < FEATURE_LEVEL, "level {level} is the current one, which fixtures have by default");
    level
}

/// Returns the id of server `n`.
pub fn id(n: u32) -> ServerId {
    ServerId(format!("00000000-0000-0000-0000-{n:012}"))
}

/// Returns the identity of server `n`. MariaDB has no UUID.
pub fn identity(flavor: Flavor, n: u32) -> Identity {
    let server_uuid = (flavor == Flavor::MySql).then(|| id(n).0);
    Identity { flavor, server_uuid, server_id: n, server_uid: None }
}

/// Returns `dbN:3306`.
pub fn address(n: u32) -> Address {
    Address::new(format!("db{n}"), 3306)
}

/// Parses a MySQL GTID set.
pub fn set(text: &str) -> GtidSet {
    GtidSet::parse(Flavor::MySql, text).expect("a GTID set")
}

/// Returns empty GTID watermarks for servers that a voter has seen caught up since they started.
pub fn caught_up(servers: impl IntoIterator<Item = u32>) -> Watermarks {
    let mark = Watermark::new(GtidSet::empty(Flavor::MySql), BTreeSet::from([1]));
    servers.into_iter().map(|n| (id(n), mark.clone())).collect()
}

/// Returns member `n`. Every other member replicates from member 1.
pub fn member(flavor: Flavor, n: u32) -> Member {
    Member {
        server: id(n),
        identity: identity(flavor, n),
        address: address(n),
        version: version(flavor).into(),
        source: (n > 1).then(|| id(1)),
        channel: String::new(),
        channels: u32::from(n > 1),
        datacenter: None,
        state: MemberState::Normal,
    }
}

/// Returns the asynchronous cluster `c` with this number of members.
pub fn cluster(flavor: Flavor, members: u32) -> Cluster {
    Cluster {
        primary: Some(id(1)),
        members: (1..=members).map(|n| (id(n), member(flavor, n))).collect(),
        ..Cluster::new(ClusterId("c".into()), flavor)
    }
}

/// Returns a failover of [`cluster`] that has just started.
pub fn recovery(flavor: Flavor) -> Recovery {
    Recovery {
        id: 0,
        cluster: ClusterId("c".into()),
        kind: RecoveryKind::Failover,
        class: Class::Primary,
        code: None,
        epoch: 1,
        old_primary: member(flavor, 1).target(),
        requested_by: None,
        waived: vec![],
        to: None,
        shown: None,
        kill_writers: false,
        evidence: vec![],
        revoked: vec![],
        semi_sync: None,
        owner: (1, 1),
        side_effects: false,
        phase: Phase::Started,
        decision: None,
        steps: vec![],
        started_ms: 0,
        started_wall_ms: 0,
        ending: None,
        reason: String::new(),
        ended_ms: None,
        ended_wall_ms: None,
        left_behind: vec![],
        acknowledged: None,
        undo: None,
        supersedes: None,
        passed_over: vec![],
        voters: vec![],
        loss_verdict: None,
    }
}

/// Returns a decision to promote MySQL server `n` without semi-sync.
#[cfg(test)]
pub(crate) fn decision(n: u32) -> crate::replicated::Decision {
    crate::replicated::Decision {
        candidate: member(Flavor::MySql, n).target(),
        channel: String::new(),
        must_hold: set(""),
        lost: set(""),
        semi_sync_acks: None,
        unprotected: None,
        ackers: vec![],
        siblings: vec![],
        considered: vec![],
        special: Default::default(),
    }
}

/// Returns rejoin task 7 for MySQL server `n`, which was replaced and is fenced.
pub fn rejoin_task(n: u32) -> RejoinTask {
    RejoinTask {
        id: 7,
        cluster: ClusterId("c".into()),
        target: member(Flavor::MySql, n).target(),
        epoch: 1,
        recovery: 0,
        semi_sync: false,
        stage: RejoinTaskStage::Fenced,
        since_ms: 0,
        cause: RejoinCause::Replaced,
    }
}

/// Returns the settings of a primary whose commits wait for one acknowledgement, without a time limit.
pub fn lossless_source() -> SemiSync {
    SemiSync {
        source_enabled: Some(true),
        source_status: Some(true),
        source_timeout_ms: Some(crate::structure::desired::FOREVER_MS),
        source_wait_no_replica: Some(true),
        source_wait_for: Some(1),
        ..SemiSync::default()
    }
}

/// Returns a running, up-to-date channel from `source`.
pub fn channel(flavor: Flavor, source: u32) -> Channel {
    Channel {
        name: String::new(),
        source: address(source),
        source_uuid: identity(flavor, source).server_uuid,
        source_server_id: Some(source),
        receiver: Receiver::Running,
        receiver_error: None,
        applier_running: true,
        applier_error: None,
        received: GtidSet::empty(flavor),
        by_gtid: true,
        read_position: ("b.1".into(), 4),
        executed_position: ("b.1".into(), 4),
        lag_s: Some(0),
        lag_by: Default::default(),
        delay_s: 0,
        heartbeat_period_ms: Some(500),
        heartbeats: Some(1),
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

/// Returns a probe result of member `n`. Member 1 is writable; the others are read-only and replicate from
/// it.
pub fn facts(flavor: Flavor, n: u32) -> ServerFacts {
    let replica = n > 1;
    let of_mysql = |value: bool| (flavor == Flavor::MySql).then_some(value);
    ServerFacts {
        identity: identity(flavor, n),
        version: version(flavor).parse::<Version>().expect("a version"),
        started_at_s: Some(1),
        uptime_s: Some(86_400),
        reports_as: None,
        offers_tls: None,
        has_innodb_binlog: false,
        read_only: replica,
        super_read_only: of_mysql(replica),
        offline_mode: of_mysql(false),
        gtid_on: true,
        executed: GtidSet::empty(flavor),
        purged: None,
        log_bin: true,
        log_replica_updates: true,
        binlog_format: Some("ROW".into()),
        semi_sync: SemiSync::default(),
        connections: None,
        channels: if replica { vec![channel(flavor, 1)] } else { Vec::new() },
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

fn version(flavor: Flavor) -> &'static str {
    match flavor {
        Flavor::MySql => "9.7.4",
        Flavor::MariaDb => "10.11.19-MariaDB",
    }
}

/// Returns the verdict of a node that saw `db1` refuse connections and all three replicas lose their
/// connection to it.
pub fn dead(node: u64) -> DatedVerdict {
    let evidence = Evidence {
        primary: PrimaryEvidence::Gone { how: "refused".into() },
        replicas: (2..=4).map(|n| (id(n), ReplicaEvidence::Lost)).collect(),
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
            cluster: ClusterId("c".into()),
            epoch: 1,
            subject: id(1),
            finding: Finding::Failure { class: Class::Primary, code: Code::DeadPrimary, evidence },
        },
        age_ms: 1,
    }
}
