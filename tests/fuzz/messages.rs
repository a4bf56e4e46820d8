//! Fuzzes the messages between nodes (`proto/quorate/node` and `proto/quorate/raft`) and their MessagePack
//! payloads.

use std::collections::BTreeMap;

use proptest::prelude::*;
use prost::Message;
use quorate_core::{
    analysis::Verdict,
    refusal::Refusal,
    replicated::{Change, Outcome},
    step::{Action, Step, StepEnd, StepReport},
};
use quorate_daemon::base::ports::peers::{decode, encode};
use quorate_model::{
    gtid::GtidSet,
    server::{Flavor, ServerId},
};
use quorate_proto::{node::v1 as node, raft::v1 as raft};
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    corrupt::{Corruption, cases, corruptions, edge_case_number, edge_case_text},
    generate::{Draw, Entry, log},
    mutate::{LeafMutation, leaf_mutations, mutated},
    world,
};

/// Corrupts a payload and gives it extreme values. Whatever still decodes must survive another round trip.
fn check_payload<T: Serialize + DeserializeOwned + PartialEq + std::fmt::Debug>(
    value: &T,
    corruptions: &[Corruption],
    mutations: &[LeafMutation],
) {
    let mut bytes = encode(value);
    corruptions.iter().for_each(|corruption| corruption.apply(&mut bytes));
    if let Ok(read) = decode::<T>(&bytes) {
        assert_eq!(decode::<T>(&encode(&read)).as_ref(), Ok(&read));
    }
    if let Some(value) = mutated(value, mutations) {
        assert_eq!(decode::<T>(&encode(&value)).as_ref(), Ok(&value));
    }
}

/// Corrupts a Protobuf message. If it still decodes, it must survive another round trip.
fn check_message<M: Message + Default + PartialEq + std::fmt::Debug>(valid: &M, corruptions: &[Corruption]) {
    let mut bytes = valid.encode_to_vec();
    corruptions.iter().for_each(|corruption| corruption.apply(&mut bytes));
    if let Ok(read) = M::decode(&bytes[..]) {
        assert_eq!(M::decode(&read.encode_to_vec()[..]).as_ref(), Ok(&read));
    }
}

fn verdicts(draws: &[Draw]) -> Vec<Verdict> {
    let verdict = |entry: Entry| match entry {
        Entry::Command(command) => match command.change {
            Change::ReportVerdict { verdict } => Some(verdict),
            Change::StartRecovery(start) => start.evidence.into_iter().next().map(|t| t.verdict),
            _ => None,
        },
        Entry::Voters(_) => None,
    };
    log(draws).into_iter().filter_map(verdict).collect()
}

fn step() -> Step {
    let until = GtidSet::parse(Flavor::MySql, "00000000-0000-0000-0000-000000000001:1-9").unwrap();
    Step::new(world::non_member(), Action::Drain { channel: "c".into(), until })
}

proptest! {
    #![proptest_config(cases(150))]

    #[test]
    fn corrupt_payloads_are_rejected_or_round_trip(
        draws in prop::collection::vec(any::<Draw>(), 1..40), corruptions in corruptions(), mutations in leaf_mutations(), text in edge_case_text(),
    ) {
        for verdict in verdicts(&draws) {
            check_payload(&verdict, &corruptions, &mutations);
        }
        for entry in log(&draws) {
            if let Entry::Command(command) = entry {
                check_payload(&command.change, &corruptions, &mutations);
            }
        }
        check_payload(&step(), &corruptions, &mutations);
        let report = StepReport { note: text.clone(), killed: 3, ..StepReport::default() };
        for end in [StepEnd::Done(report), StepEnd::Refused { why: text.clone() }, StepEnd::Unknown { why: text.clone() }] {
            check_payload(&end, &corruptions, &mutations);
        }
        let refused = Refusal::Maintenance { by: text.clone(), why: text.clone(), left_s: u64::MAX };
        for outcome in [Outcome::None, Outcome::Done { id: 7, acknowledged: vec![1] }, Outcome::Refused(refused)] {
            check_payload(&outcome, &corruptions, &mutations);
        }
        let marks = BTreeMap::from([(ServerId(text), GtidSet::parse(Flavor::MariaDb, "0-1-5,1-2-7").unwrap())]);
        check_payload(&marks, &corruptions, &mutations);
    }

    #[test]
    fn corrupt_messages_are_rejected_or_round_trip(
        a in edge_case_number(), b in edge_case_number(), text in edge_case_text(), bytes in prop::collection::vec(any::<u8>(), 0..60), corruptions in corruptions(),
    ) {
        let (t, p) = (|| text.clone(), || bytes.clone());
        check_message(&node::HelloRequest { node_id: a, group: t(), incarnation: t(), version: t(), feature_level: b as u32, with_state: a & 1 == 1 }, &corruptions);
        check_message(&node::HelloResponse { node_id: a, group: t(), incarnation: t(), version: t(), feature_level: b as u32, state_hash: t(), state_index: a, supported_level: b as u32, holds_upgrade: true }, &corruptions);
        check_message(&node::UrgentRequest { cluster: t(), bound_ms: a }, &corruptions);
        check_message(&node::UrgentResponse { verdict_bytes: p() }, &corruptions);
        check_message(&node::DelegateRequest { recovery: a, term: b, step_bytes: p(), expires_in_ms: a, deadline_ms: b }, &corruptions);
        check_message(&node::DelegateResponse { end_bytes: p() }, &corruptions);
        check_message(&node::MarksRequest { cluster: t() }, &corruptions);
        check_message(&node::MarksResponse { marks_bytes: p() }, &corruptions);
        check_message(&node::SubmitRequest { change_bytes: p(), by: t(), request_id: t() }, &corruptions);
        check_message(&node::SubmitResponse { index: a, outcome_bytes: p() }, &corruptions);
        let stamp = Some(node::Stamp { term: a, at_ms: b });
        check_message(&node::ReportBatchResponse { accepted: true, stamp }, &corruptions);
        let report = node::Report { verdict_bytes: p(), stamp, since_ms: b.cast_signed() };
        check_message(&node::ReportBatchRequest { reports: vec![report; 3], renewal: None }, &corruptions);
        let flags = Some(raft::AppendFlags { is_pipelined: true, lacks_quorum: true, lost_index: Some(a) });
        check_message(&raft::AppendRequest { body: p(), flags }, &corruptions);
        check_message(&raft::Frame { body: p() }, &corruptions);
        check_message(&raft::SnapshotPart { part: Some(raft::snapshot_part::Part::Head(p())) }, &corruptions);
        check_message(&raft::SnapshotPart { part: Some(raft::snapshot_part::Part::Data(p())) }, &corruptions);
        check_message(&raft::ReadIndexResponse { index: a }, &corruptions);
        check_message(&raft::IdentifyRequest { group: t() }, &corruptions);
        check_message(&raft::IdentifyResponse { node_id: a, group: t(), incarnation: t(), version: t(), ..Default::default() }, &corruptions);
    }
}
