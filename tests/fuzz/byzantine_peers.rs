//! Byzantine-peer tests: a group member sends invalid requests to the leader's peer service, and invalid
//! responses to the leader's calls.

use std::{sync::atomic::Ordering, time::Duration};

use proptest::prelude::*;
use quorate_core::{
    analysis::{Finding, Verdict},
    replicated::Change,
    step::{Action, Step, StepEnd},
    structure::Target,
};
use quorate_daemon::base::ports::{
    Delegation, Peers as _,
    peers::{GrpcPeers, encode},
};
use quorate_model::{address::Address, server::ClusterId};
use quorate_proto::node::v1::{
    DelegateRequest, HelloRequest, MarksRequest, Report, ReportBatchRequest, Stamp, SubmitRequest,
    UrgentRequest,
};
use tonic::{Code as Grpc, Response, Status};

use crate::{
    corrupt::{cases, corruptions, edge_case_number, edge_case_text},
    group::{DEADLINE, Group, dead_primary_verdict, identity, server},
};

fn report(verdict: &Verdict) -> ReportBatchRequest {
    let report = Report { verdict_bytes: encode(verdict), ..Default::default() };
    ReportBatchRequest { reports: vec![report], ..Default::default() }
}

fn assert_rejected<T: std::fmt::Debug>(
    name: &str,
    response: Result<Response<T>, Status>,
    code: Grpc,
    expected: &str,
) {
    let status = response.expect_err(name);
    assert_eq!(status.code(), code, "{name}: {status}");
    assert!(
        status.message().contains(expected) && status.message().len() < 500,
        "{name}: {}",
        status.message()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_peer_requests_are_rejected_with_a_specific_error() {
    let group = Group::start().await;
    let (mut client, two) = (group.client(), group.two.incarnation().to_owned());
    let index = group.one.status().last_log.expect("a leader has a log");

    let mut send_verdict = async |verdict: &Verdict| client.report_batch(report(verdict)).await;
    assert_rejected(
        "another node's verdict",
        send_verdict(&dead_primary_verdict(3, "x", 1, "c1")).await,
        Grpc::PermissionDenied,
        "its own verdicts only",
    );
    assert_rejected(
        "a verdict from another incarnation",
        send_verdict(&dead_primary_verdict(2, "x", 1, "c1")).await,
        Grpc::PermissionDenied,
        "its own verdicts only",
    );
    for n in 0..200 {
        let unknown = dead_primary_verdict(2, &two, n, &format!("c-{n}-{}", "x".repeat(2_000)));
        assert_rejected("an unknown cluster", send_verdict(&unknown).await, Grpc::NotFound, "no cluster");
    }
    let mut huge = dead_primary_verdict(2, &two, 1, "c1");
    if let Finding::Failure { evidence, .. } = &mut huge.finding {
        evidence.text = "x".repeat(1 << 20);
    }
    assert_rejected("a huge verdict", send_verdict(&huge).await, Grpc::InvalidArgument, "a verdict of");
    let nonsense = Report { verdict_bytes: vec![0xc1; 50], ..Default::default() };
    let many = ReportBatchRequest { reports: vec![nonsense; 3], ..Default::default() };
    assert_rejected("nonsense", client.report_batch(many).await, Grpc::InvalidArgument, "cannot decode");

    let urgent = UrgentRequest { cluster: "nosuch".into(), bound_ms: u64::MAX };
    assert_rejected("an unknown cluster", client.urgent(urgent).await, Grpc::NotFound, "does not watch");
    let marks = MarksRequest { cluster: "\u{0}".repeat(100_000) };
    assert_rejected("an unknown cluster", client.marks(marks).await, Grpc::NotFound, "does not watch");

    let submit = |change_bytes: Vec<u8>, by: &str, id: &str| SubmitRequest {
        change_bytes,
        by: by.into(),
        request_id: id.into(),
    };
    let tick = encode(&Change::Tick);
    assert_rejected(
        "an undecodable change",
        client.submit(submit(vec![0xc1], "b", "")).await,
        Grpc::InvalidArgument,
        "cannot decode",
    );
    assert_rejected(
        "a long name",
        client.submit(submit(tick.clone(), &"b".repeat(9_999), "")).await,
        Grpc::InvalidArgument,
        "`by`",
    );
    assert_rejected(
        "a long id",
        client.submit(submit(tick.clone(), "b", &"i".repeat(9_999))).await,
        Grpc::InvalidArgument,
        "`request_id`",
    );
    let text = "x".repeat(2 << 20);
    let huge = Change::SettleCanary { cluster: ClusterId("c1".into()), canary: 1, said: text };
    assert_rejected(
        "a huge change",
        client.submit(submit(encode(&huge), "b", "")).await,
        Grpc::Unavailable,
        "bytes",
    );
    assert_rejected(
        "a huge message",
        client.submit(submit(vec![0; 5 << 20], "b", "")).await,
        Grpc::OutOfRange,
        "message length too large",
    );

    let step = Step::new(
        Target { server: server(1), identity: identity(1), address: Address::new("x", 1) },
        Action::Fence,
    );
    let delegate = |step_bytes: Vec<u8>, recovery| DelegateRequest {
        recovery,
        term: u64::MAX,
        expires_in_ms: u64::MAX,
        deadline_ms: u64::MAX,
        step_bytes,
    };
    assert_rejected(
        "an empty step",
        client.delegate(delegate(vec![], 1)).await,
        Grpc::InvalidArgument,
        "cannot decode",
    );
    for (recovery, expected) in
        [(1, "is not running"), (u64::MAX, "has not applied log index 18446744073709551615")]
    {
        let end = client.delegate(delegate(encode(&step), recovery)).await.unwrap().into_inner();
        let end: StepEnd = rmp_serde::from_slice(&end.end_bytes).unwrap();
        assert!(matches!(&end, StepEnd::Refused { why } if why.contains(expected)), "{end}");
    }
    // Node 1's own verdict (that it has no probe results) may reach the log at any time, so ignore it.
    let logged = group.one.read(|state| {
        let own = |text: &str| text.starts_with("node 1 cannot assess the primary");
        let new_entries = state.audit.iter().filter(|entry| entry.index > index && !own(&entry.text));
        (
            state.verdicts.values().flat_map(|by_node| by_node.keys()).filter(|node| **node != 1).count(),
            state.recoveries.len(),
            new_entries.map(|entry| entry.text.clone()).collect::<Vec<_>>(),
        )
    });
    assert_eq!(logged, (0, 0, vec![]), "no rejected request may reach the log");
    group.stop().await;
}

/// Node 2's verdict is only one of three. Its forged verdict for node 3, which is down, must not complete a
/// majority.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forged_verdict_does_not_count_towards_a_majority() {
    let group = Group::start().await;
    let two = group.two.incarnation().to_owned();
    let mut client = group.client();
    while group.byzantine.rounds.load(Ordering::SeqCst) < 8 {
        let sequence = group.byzantine.sequence.fetch_add(1, Ordering::SeqCst);
        client.report_batch(report(&dead_primary_verdict(2, &two, sequence, "c1"))).await.unwrap();
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let recorded = group.one.read(|state| {
        (state.recoveries.len(), state.verdicts.values().any(|by_node| by_node.contains_key(&3)))
    });
    assert_eq!(recorded, (0, false), "expected no recovery and no recorded verdict of node 3");
    // Node 2's other responses are garbage, and each is reported as an error.
    let peers = GrpcPeers::new(group.one.clone());
    let cluster = || ClusterId("c1".into());
    let marks = peers.watermarks(2, cluster()).await.unwrap_err().to_string();
    assert!(marks.contains("cannot decode"), "{marks}");
    let submitted = peers.submit(2, Change::Tick, "b".into(), None).await.unwrap_err().to_string();
    assert!(submitted.contains("cannot decode"), "{submitted}");
    let step = Step::new(
        Target { server: server(1), identity: identity(1), address: Address::new("x", 1) },
        Action::Fence,
    );
    let end = peers
        .delegate(2, Delegation { recovery: 1, term: 1, step, within: Duration::from_secs(1) })
        .await
        .unwrap_err()
        .to_string();
    assert!(end.contains("cannot decode"), "{end}");
    group.stop().await;
}

/// Calls the peer service's methods with extreme field values and corrupt payloads.
#[test]
fn corrupt_peer_calls_succeed_or_fail_with_a_known_status() {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let group = runtime.block_on(Group::start());
    let two = group.two.incarnation().to_owned();
    let verdict = encode(&dead_primary_verdict(2, &two, 7, "c1"));
    let step = Step::new(
        Target { server: server(1), identity: identity(1), address: Address::new("x", 1) },
        Action::Fence,
    );
    let step = encode(&step);
    let change = encode(&Change::SetAlias { cluster: ClusterId("c1".into()), alias: Some("orders".into()) });
    proptest!(cases(120), |(call in 0..6_usize, a in edge_case_number(), b in edge_case_number(), text in edge_case_text(), corruptions in corruptions())| {
        let corrupted = |valid: &[u8]| {
            let mut bytes = valid.to_vec();
            corruptions.iter().for_each(|corruption| corruption.apply(&mut bytes));
            bytes
        };
        let status = runtime.block_on(async {
            let mut client = group.client();
            let end = async {
                match call {
                    0 => {
                        let stamp = Some(Stamp { term: a, at_ms: b });
                        let report = Report { verdict_bytes: corrupted(&verdict), stamp, since_ms: (a ^ b).cast_signed() };
                        client.report_batch(ReportBatchRequest { reports: vec![report], renewal: None }).await.err()
                    }
                    1 => client.urgent(UrgentRequest { cluster: text.clone(), bound_ms: a }).await.err(),
                    2 => client.marks(MarksRequest { cluster: text.clone() }).await.err(),
                    3 => client.submit(SubmitRequest { change_bytes: corrupted(&change), by: text.clone(), request_id: String::new() }).await.err(),
                    4 => client.hello(HelloRequest { node_id: a, group: text.clone(), ..Default::default() }).await.err(),
                    _ => {
                        let request = DelegateRequest { recovery: a % 3, term: b, step_bytes: corrupted(&step), expires_in_ms: a, deadline_ms: b };
                        client.delegate(request).await.err()
                    }
                }
            };
            tokio::time::timeout(DEADLINE, end).await.expect("the call returns")
        });
        if let Some(status) = status {
            let known = [Grpc::InvalidArgument, Grpc::NotFound, Grpc::PermissionDenied, Grpc::Unavailable];
            prop_assert!(known.contains(&status.code()), "{}", status);
        }
        prop_assert_eq!(group.one.status().stopped, None);
        prop_assert!(group.one.leadership().borrow().is_leader);
    });
    runtime.block_on(async {
        tokio::time::timeout(DEADLINE, group.one.read_barrier())
            .await
            .expect("the read barrier returns in time")
            .expect("node 1 is still the leader");
        group.stop().await;
    });
}
