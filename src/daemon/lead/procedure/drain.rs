//! Carries out a drain or a return. `core::plan::drain` decides.

use std::time::Duration;

use super::{Leading, Procedure, Turn};
use quorate_api::backend::{Failure, RoleChange};
use quorate_core::{
    plan::{
        arrange::change_request::{ChangeRequest, ClusterReading},
        catching_up::CatchUp,
        drain::{DrainAction, DrainView, check_ackers},
    },
    refusal::Refusal,
    replicated::{
        Change, RecoveryKind,
        drain::{DrainFailure, DrainGoal, DrainUpdate, MovePlan},
    },
};
use quorate_model::server::{ClusterId, ServerId};

/// How long a new leader keeps trying a step that is refused. It may not have read the servers yet, or may still be
/// taking over the work of its predecessor.
const TAKEOVER_GRACE_MS: u64 = 5_000;

pub(super) struct Runner {
    leading: Leading,
    id: u64,
    /// The time until which refusals are retried, if this leader has inherited the drain.
    grace_until_ms: Option<u64>,
    /// The wait of a return, with the index of its part.
    catch_up: Option<(usize, CatchUp)>,
}

/// What the next action needs to know about the current part.
struct Part {
    index: usize,
    cluster: ClusterId,
    servers: Vec<ServerId>,
    /// The primary epoch in which the action was decided.
    epoch: Option<u64>,
    goal: DrainGoal,
    request: ChangeRequest,
    by: String,
}

impl Runner {
    pub(super) fn new(leading: Leading, id: u64) -> Self {
        let is_inherited =
            leading.node.read(|state| state.drains.get(&id).is_some_and(|drain| drain.term != leading.term));
        let grace_until_ms = is_inherited.then(|| leading.node.now_ms() + TAKEOVER_GRACE_MS);
        Self { leading, id, grace_until_ms, catch_up: None }
    }

    fn view<T>(&self, read: impl FnOnce(DrainView<'_>) -> T) -> Option<T> {
        self.leading.node.read(|state| DrainView::current(state, self.id).map(read))
    }

    fn next_action(&self, view: &DrainView<'_>) -> DrainAction {
        view.next_action(self.leading.log_now_ms(view.state), self.leading.node.ports.host.wall_ms())
    }

    async fn commit(&self, part: &Part, update: DrainUpdate) -> Result<(), Failure> {
        self.leading
            .commit(Change::UpdateDrain { drain: self.id, update: Box::new(update) }, &part.by, None)
            .await
    }

    async fn check_and_begin(&self, part: &Part) -> Result<(), Failure> {
        let reading = self.leading.read_servers(&part.cluster).await?;
        self.leading.node.read(|state| check_ackers(state, &reading, &part.request))?;
        self.commit(part, DrainUpdate::Begin { part: part.index }).await
    }

    async fn has_caught_up(&mut self, part: &Part) -> Result<bool, Failure> {
        let reading = self.leading.read_servers(&part.cluster).await?;
        let (node, earlier) =
            (&self.leading.node, self.catch_up.take().filter(|(index, _)| *index == part.index));
        let (_, wait) =
            self.catch_up.insert(earlier.unwrap_or_else(|| (part.index, CatchUp::new(node.now_ms()))));
        Ok(node.read(|state| wait.is_over(state, &reading, &part.servers, node.now_ms()))?)
    }

    async fn switch_over(&self, part: &Part, request_id: &str) -> Result<(), Failure> {
        let DrainGoal::Drain { waived, .. } = part.goal.clone() else { return Ok(()) };
        let (kind, cluster) = (RecoveryKind::Switchover, part.cluster.clone());
        let shown = self.view(|view| view.drain.successors.get(&cluster).cloned()).flatten();
        let request = RoleChange { kind, cluster, to: None, shown, waived, kill_writers: false };
        // If a failover has replaced the primary meanwhile, its successor is not to be switched over.
        self.leading.changes.start(&request, part.epoch, &part.by, Some(request_id)).await.map(drop)
    }

    async fn move_replicas(&self, part: &Part, request_id: String) -> Result<(), Failure> {
        let mut reading = self.leading.read_servers(&part.cluster).await?;
        if let Some(wait_s @ 1..) = self.view(|view| view.seconds_until_trusted(&reading.facts)) {
            self.leading.node.sleep(Duration::from_secs(wait_s)).await;
            reading = self.leading.read_servers(&part.cluster).await?;
        }
        let (start, notes) =
            self.leading.start_operation(&reading, &part.request, &part.by, Some(request_id)).await?;
        self.commit(
            part,
            DrainUpdate::Planned {
                part: part.index,
                plan: MovePlan { description: start.description, notes },
            },
        )
        .await
    }
}

impl Procedure for Runner {
    async fn turn(&mut self, _: Duration) -> Turn {
        let node = self.leading.node.clone();
        let next = self.view(|view| {
            let (cluster, goal, by) =
                (view.part.cluster.clone(), view.drain.goal.clone(), view.drain.by.clone());
            let epoch = view.state.clusters.get(&cluster).map(|cluster| cluster.epoch);
            (
                self.next_action(&view),
                Part {
                    index: view.index,
                    cluster,
                    servers: view.part.servers.clone(),
                    epoch,
                    goal,
                    request: view.move_request(),
                    by,
                },
            )
        });
        let Some((action, part)) = next else { return Turn::Ended };
        let began = node.read(|state| ClusterReading::begin_now(state, &part.cluster));
        let met_repair = || began.is_ok_and(|began| !node.read(|state| began.is_free_of_repairs(state)));
        let result = match action {
            DrainAction::Wait => return Turn::Waiting,
            DrainAction::CheckAndBegin => self.check_and_begin(&part).await,
            DrainAction::CatchUpAndBegin => match self.has_caught_up(&part).await {
                Ok(true) => self.commit(&part, DrainUpdate::Begin { part: part.index }).await,
                Ok(false) => return Turn::Retry,
                Err(failure) => Err(failure),
            },
            DrainAction::SwitchOver { request_id } => self.switch_over(&part, &request_id).await,
            DrainAction::Move { request_id } => self.move_replicas(&part, request_id).await,
            DrainAction::Commit(update) => self.commit(&part, update).await,
        };
        let is_in_grace = self.grace_until_ms.is_some_and(|until_ms| node.now_ms() < until_ms);
        let is_held_by_repair = matches!(result, Err(Failure::Refused(Refusal::Held { .. }))) && met_repair();
        match result {
            // The drain's own downtime sets off repairs, such as that of the ackers.
            _ if is_held_by_repair => Turn::Retry,
            // The cluster has changed since the decision, which is made again.
            Err(Failure::Refused(Refusal::Outdated { .. })) => Turn::Retry,
            Err(Failure::Refused(_))
                if self.view(|view| self.next_action(&view)) == Some(DrainAction::Wait) =>
            {
                Turn::Retry
            }
            Err(Failure::Refused(refusal)) if !is_in_grace || matches!(refusal, Refusal::Vetoed { .. }) => {
                let failure = Some(DrainFailure::Refused(refusal));
                self.commit(&part, DrainUpdate::End { part: part.index, failure, notes: Vec::new() })
                    .await
                    .into()
            }
            result => result.into(),
        }
    }

    fn is_due(&self) -> bool {
        self.view(|view| self.next_action(&view)) != Some(DrainAction::Wait)
    }
}
