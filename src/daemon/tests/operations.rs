//! Tests of the leader's execution of operations.

use super::fake_ports::{FakePorts, REFUSED_COMMAND};
use crate::actors;
use quorate_core::{
    replicated::{Change, Job, JobKind, OperationStatus, Outcome, command::StartOperation},
    samples,
    step::ServerCommand,
};
use quorate_model::server::{ClusterId, Flavor};

/// A stall of this node is not a failure of the server, so the step is retried.
#[tokio::test(start_paused = true)]
async fn a_pause_of_this_node_takes_nothing_back() {
    let fakes = FakePorts::new();
    let _actors = actors::start(fakes.ports());
    fakes.stall();
    let wait_for_acks = |acks| ServerCommand::WaitForAcks { acks };
    let kind = JobKind::Tend { command: wait_for_acks(0), back: Some(wait_for_acks(1)) };
    let status = run_job(&fakes, kind, false).await;
    assert!(matches!(status, OperationStatus::Done), "{status:?}");
    assert_eq!(fakes.ran().iter().filter(|step| *step == "tend").count(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_repair_whose_command_fails_is_not_done() {
    let fakes = FakePorts::new();
    let _actors = actors::start(fakes.ports());
    let status = run_job(&fakes, JobKind::Tend { command: REFUSED_COMMAND, back: None }, true).await;
    assert!(matches!(status, OperationStatus::Unfinished { .. }), "{status:?}");
}

async fn run_job(fakes: &FakePorts, kind: JobKind, each: bool) -> OperationStatus {
    let started = fakes.commit(Change::StartOperation(Box::new(StartOperation {
        cluster: ClusterId("c".into()),
        epoch: samples::cluster(Flavor::MySql, 4).epoch,
        description: "a test".into(),
        stages: vec![vec![Job { server: samples::id(1), kind }]],
        through: [].into(),
        drained: [].into(),
        each,
        agreed: Vec::new(),
        across_datacenters: None,
    })));
    let Outcome::Done { id, .. } = started else { panic!("not started: {started:?}") };
    fakes.wait_for_operation(id).await
}
