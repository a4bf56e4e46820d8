//! Carries out one task of the reconciler and returns its outcome.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::join_all;
use tokio::sync::{Semaphore, mpsc};

use crate::{
    act::{
        driver::{Driver, StepError},
        pre_hooks,
    },
    base::{context::NodeContext, group::SYSTEM_USER},
    lead::reconciler::StartSwitchover,
    observe::observer::ObserverHandle,
};
use quorate_core::{
    analysis::repairable::RepairableProblems,
    operation::{
        authorization::Authorization,
        sequence::{reconnect, rejoin::Rejoin, run_end},
    },
    reconcile::{AfterStep, Intent, Key, Outcome, Response, Task},
    replicated::{self, Change, StepRecord, command::StartRecovery},
    step::{Action, ServerCommand, Step, StepEnd},
};
use quorate_model::{
    address::Address,
    server::{ClusterId, ServerId},
};
use quorate_session::keyring;

/// The timeout of reading one server over a new connection.
const READ_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout of a request to another node.
const PEER_TIMEOUT: Duration = Duration::from_millis(500);
/// If pre-hooks take longer than this, the reason for the repair is checked again.
const SLOW_HOOKS_MS: u64 = 500;
/// How many servers run an operator's query at a time.
const MAX_CONCURRENT_QUERIES: usize = 16;
/// How many servers' binlogs are searched for errant transactions at a time.
const MAX_CONCURRENT_EXAMINATIONS: usize = 4;

/// Executes the reconciler's tasks during one term.
#[derive(Clone)]
pub(super) struct Worker {
    pub context: NodeContext,
    pub observer: ObserverHandle,
    pub term: u64,
    switch_over: StartSwitchover,
    queries: Arc<Semaphore>,
    examinations: Arc<Semaphore>,
}

impl From<StepError> for Outcome {
    fn from(error: StepError) -> Self {
        match error {
            StepError::Here(_) => Self::Postponed,
            StepError::There(why) => Self::Failed(why),
        }
    }
}

impl Worker {
    pub fn new(
        context: NodeContext,
        observer: ObserverHandle,
        switch_over: StartSwitchover,
        term: u64,
    ) -> Self {
        Self {
            context,
            observer,
            term,
            switch_over,
            queries: Arc::new(Semaphore::new(MAX_CONCURRENT_QUERIES)),
            examinations: Arc::new(Semaphore::new(MAX_CONCURRENT_EXAMINATIONS)),
        }
    }

    /// Carries out an intent and sends its outcome.
    pub async fn carry_out(
        self,
        Intent { key, task }: Intent,
        outcomes: mpsc::UnboundedSender<(Key, Outcome)>,
    ) {
        let outcome = self.perform(key.cluster.as_ref(), task).await;
        let _ = outcomes.send((key, outcome));
    }

    async fn perform(&self, cluster: Option<&ClusterId>, task: Task) -> Outcome {
        match task {
            Task::Propose(change) => self.propose_after_hooks(change).await,
            Task::Switchover(start) => self.switch_over(start).await,
            Task::Run { warrant, step, timeout_ms, then } => {
                self.run(cluster, warrant, step, Duration::from_millis(timeout_ms), then).await
            }
            Task::Rejoin { task, primary } => {
                let driver = Driver::new(
                    &self.context,
                    self.term,
                    Authorization::Rejoin(task.id, primary.server.clone()),
                );
                driver
                    .run(&mut Rejoin::new(task, primary))
                    .await
                    .map_or_else(Outcome::from, |_| Outcome::Done)
            }
            Task::Refresh(servers) => {
                self.refresh(cluster, servers).await;
                Outcome::Done
            }
            Task::Read(batches) => {
                let credentials =
                    self.context.read(|state| state.clusters.get(cluster?)?.credentials.clone());
                Outcome::Answered(keyring::on_behalf_of(credentials.as_deref(), self.read(batches)).await)
            }
            Task::Query { addresses, sql } => Outcome::Answered(self.query(addresses, &sql).await),
            Task::AskProblems(clusters) => Outcome::Answered(self.fetch_peer_problems(&clusters).await),
            Task::ListBinlogs(address) => {
                let _permit = self.queries.acquire().await;
                let binlogs = self.context.ports.servers.list_binlogs(&address).await;
                Outcome::Answered(Response::Binlogs(binlogs.map_err(|error| error.to_string())))
            }
            Task::Examine(address, selection) => {
                let _permit = self.examinations.acquire().await;
                let found = self.context.ports.servers.examine_transactions(&address, *selection).await;
                Outcome::Answered(Response::Examined(found.map_err(|error| error.to_string())))
            }
            Task::AskReleases => {
                Outcome::Answered(Response::Releases(self.context.releases_of_voters().await))
            }
            Task::Fail(why) => Outcome::Failed(why),
        }
    }

    async fn propose_after_hooks(&self, change: Change) -> Outcome {
        let began_ms = self.context.now_ms();
        if let Err(refusal) = pre_hooks::run_all(&self.context, self.term, &change).await {
            return refusal.into();
        }
        // While slow hooks ran, the dead source may have returned, or an operator may have disabled recoveries.
        if let Change::StartOperation(start) = &change
            && self.context.now_ms().saturating_sub(began_ms) > SLOW_HOOKS_MS
        {
            let problems = self.observer.repairable_problems(start.cluster.clone()).await.unwrap_or_default();
            let is_enabled = self.context.read(|state| {
                state.clusters.get(&start.cluster).is_some_and(|cluster| state.repairs_sources(cluster))
            });
            if !is_enabled
                || !start
                    .agreed
                    .iter()
                    .all(|agreed| problems.contains(&(agreed.code, agreed.subject.clone())))
            {
                return Outcome::Postponed;
            }
        }
        self.propose(change).await
    }

    pub async fn propose(&self, change: Change) -> Outcome {
        let repair = match &change {
            Change::StartOperation(start) => Some((start.cluster.clone(), start.description.clone())),
            _ => None,
        };
        let name = change.name();
        match self
            .context
            .group
            .propose(self.term, change, SYSTEM_USER, None)
            .await
            .map(|committed| committed.outcome)
        {
            Ok(replicated::Outcome::Refused(refusal)) => refusal.into(),
            Ok(_) => {
                if let Some((cluster, repair)) = repair {
                    tracing::warn!(%cluster, repair, "started an automatic repair");
                }
                Outcome::Done
            }
            Err(error) => {
                tracing::debug!(command = name, %error, "a proposal of the reconciler was not committed");
                Outcome::Postponed
            }
        }
    }

    async fn switch_over(&self, start: Box<StartRecovery>) -> Outcome {
        if let Err(refusal) =
            pre_hooks::run_all(&self.context, self.term, &Change::StartRecovery(start.clone())).await
        {
            return refusal.into();
        }
        tracing::info!(cluster = %start.cluster, kind = ?start.kind, "starting an automatic change of the primary");
        (self.switch_over)(start).await
    }

    async fn run(
        &self,
        cluster: Option<&ClusterId>,
        authorization: Authorization,
        step: Step,
        timeout: Duration,
        after_step: AfterStep,
    ) -> Outcome {
        let driver = Driver::new(&self.context, self.term, authorization);
        if let Some(mut sequence) = self.context.read(|state| reconnect::of(state, cluster?, &step)) {
            tracing::info!(server = %step.target.address, "reconnecting a replica to its source");
            let result = driver.run(&mut sequence).await;
            self.refresh(cluster, vec![step.target.server]).await;
            return result.map_or_else(Outcome::from, |_| Outcome::Done);
        }
        if let Some(mut sequence) = self.context.read(|state| run_end::of(state, &step)) {
            return driver.run(&mut sequence).await.map_or_else(Outcome::from, |_| Outcome::Done);
        }
        let began_ms = self.context.now_ms();
        let end = match driver.step(step.clone(), timeout).await {
            Ok(end) => end,
            Err(error) => return error.into(),
        };
        match &step.action {
            Action::KillPredecessors
            | Action::Tend(ServerCommand::WriteProbe | ServerCommand::Mark { .. }) => {}
            _ if !end.is_done() => {}
            Action::Tend(command) => tracing::info!(server = %step.target.address, %end, "{command}"),
            _ => {
                tracing::info!(cluster = self.context.cluster_of(&step.target.server), server = %step.target.address, %step, %end, "a step of the reconciler finished")
            }
        }
        match after_step {
            AfterStep::Nothing => {}
            AfterStep::Refresh => self.refresh(cluster, vec![step.target.server.clone()]).await,
            // The record has the outcome for the operator, so a step that failed is not tried again.
            AfterStep::RecordIn(recovery) => {
                self.observer.inventory(vec![step.target.server.clone()]).await;
                return self.record(recovery, &step, &end, began_ms).await;
            }
        }
        match step.action.obstacle(&end) {
            None => Outcome::Done,
            Some(why) if end.is_done() => Outcome::Failed(format!("{}: {why}", step.target.address)),
            Some(_) => Outcome::Failed(format!("{}: {end}", step.target.address)),
        }
    }

    async fn record(&self, recovery: u64, step: &Step, end: &StepEnd, began_ms: u64) -> Outcome {
        let record = StepRecord {
            step: step.action.name().to_owned(),
            server: step.target.address.to_string(),
            node: self.context.node_id(),
            result: Some(end.into()),
            outcome: end.to_string(),
            at_ms: self.context.read(|state| {
                let started_ms = state.recoveries.get(&recovery).map_or(0, |recovery| recovery.started_ms);
                state.log_time_ms.saturating_sub(started_ms)
            }),
            took_ms: self.context.now_ms().saturating_sub(began_ms),
        };
        self.propose(Change::RecordSteps { recovery, steps: vec![record] }).await
    }

    async fn refresh(&self, cluster: Option<&ClusterId>, servers: Vec<ServerId>) {
        self.observer.inventory(servers).await;
        if let Some(cluster) = cluster {
            self.observer.reprobe(cluster.clone()).await;
        }
    }

    async fn read(&self, batches: Vec<Vec<Address>>) -> Response {
        let request = async |address: Address| {
            let facts =
                match self.context.within(READ_TIMEOUT, self.context.ports.servers.read(&address)).await {
                    Some(facts) => facts.map_err(|error| error.to_string()),
                    None => Err("the read timed out".to_owned()),
                };
            (address, facts)
        };
        let mut read = BTreeMap::new();
        for batch in batches {
            read.extend(join_all(batch.into_iter().map(request)).await);
        }
        Response::Facts { read, unique: self.context.ports.host.unique() }
    }

    async fn query(&self, addresses: Vec<Address>, sql: &str) -> Response {
        let request = async |address: Address| {
            let _permit = self.queries.acquire().await;
            let row = self.context.ports.servers.query(&address, sql).await;
            (address, row.map_err(|error| error.to_string()))
        };
        Response::Rows(join_all(addresses.into_iter().map(request)).await.into_iter().collect())
    }

    async fn fetch_peer_problems(&self, clusters: &[ClusterId]) -> Response {
        let (peers, nodes) = (&self.context.ports.peers, self.context.ports.log.membership().nodes);
        let request = async |node: u64| {
            let requests = clusters
                .iter()
                .map(|id| self.context.within(PEER_TIMEOUT, peers.repairable_problems(node, id.clone())));
            let problems: Option<Vec<RepairableProblems>> =
                join_all(requests).await.into_iter().map(|problems| problems?.ok()).collect();
            Some((node, problems?.into_iter().flatten().collect()))
        };
        let others = nodes.into_keys().filter(|node| *node != self.context.node_id());
        Response::Problems(join_all(others.map(request)).await.into_iter().flatten().collect())
    }
}
