//! Schedules the detection hooks and the pre-hooks of an automatic failover, one at a time for each cluster.
//!
//! Each pre-hook starts only while a majority still agrees on the failure and nothing else refuses the
//! failover.

use std::collections::{BTreeMap, VecDeque};

use super::{Leader, Message};
use crate::{act::pre_hooks, base::ports::HookResult};
use quorate_core::{
    analysis::Code,
    publish::pre_hooks::{HookTrigger, selected},
    refusal::Refusal,
    structure::Cluster,
};
use quorate_model::{
    server::ClusterId,
    sinks::{ChangeKind, PreHook},
};

/// How long the result of a pre-hook is valid. After that, the list runs again from its first hook.
const RESULT_VALIDITY_MS: u64 = 10_000;

/// The hooks of each cluster whose primary has failed.
#[derive(Debug, Default)]
pub(super) struct HookRuns(BTreeMap<ClusterId, HookRun>);

#[derive(Debug, Default)]
struct HookRun {
    epoch: u64,
    /// The failure, from its detection until the primary is healthy again.
    detected: Option<HookTrigger>,
    detection_hooks: VecDeque<PreHook>,
    /// The pre-hooks that have not run yet.
    remaining: VecDeque<PreHook>,
    running: Option<(PreHook, ChangeKind)>,
    /// The time at which the last pre-hook ended, and its result.
    last: Option<(u64, Result<(), Refusal>)>,
}

impl HookRuns {
    pub(super) fn is_running(&self, id: &ClusterId) -> bool {
        self.0.get(id).is_some_and(|run| run.running.is_some())
    }

    /// Returns whether a failure of the cluster's primary was detected and has not been forgotten.
    pub(super) fn has_failure(&self, id: &ClusterId) -> bool {
        self.0.contains_key(id)
    }

    fn for_cluster(&mut self, cluster: &Cluster) -> &mut HookRun {
        let run = self.0.entry(cluster.id.clone()).or_default();
        if run.epoch != cluster.epoch {
            *run = HookRun { epoch: cluster.epoch, ..HookRun::default() };
        }
        run
    }
}

impl Leader {
    /// Reports a failure that a majority agrees on, once, even if `refusal` prevents the failover.
    ///
    /// Nothing is reported during a downtime or maintenance, where the failure is expected, or for an
    /// observed cluster, where another tool runs the hooks.
    pub(super) fn on_failure_agreed(&mut self, cluster: &Cluster, code: Code, refusal: Option<&Refusal>) {
        let is_expected = refusal.is_some()
            && self.context.read(|state| {
                state.is_observed(cluster)
                    || state.maintenance.contains_key(&cluster.id)
                    || cluster.primary.as_ref().is_some_and(|primary| state.downtimes.contains_key(primary))
            });
        if is_expected
            || self.context.ports.servers.only_observed()
            || self.hook_runs.for_cluster(cluster).detected.is_some()
        {
            return;
        }
        let detection = HookTrigger::failover(cluster, code).detection();
        if let Some(note) = pre_hooks::detection_event(&self.context, cluster, &detection) {
            self.commit_in_background(note);
        }
        let run = self.hook_runs.for_cluster(cluster);
        run.detection_hooks =
            self.context.read(|state| selected(state, &cluster.id, ChangeKind::Detection)).into();
        run.detected = Some(detection);
        self.start_detection_hook(cluster);
    }

    /// Forgets a failure that has ended, so that the next one runs all hooks again.
    pub(super) fn on_failure_over(&mut self, id: &ClusterId) {
        match self.hook_runs.0.get_mut(id) {
            Some(run) if run.running.is_some() => {}
            _ => drop(self.hook_runs.0.remove(id)),
        }
    }

    /// Returns whether all pre-hooks have allowed the failover. If one has yet to run, starts it.
    pub(super) fn pre_hooks_passed(&mut self, cluster: &Cluster, code: Code) -> bool {
        if self.context.ports.servers.only_observed() {
            // The start will be refused, so no hook may fence the primary.
            return true;
        }
        let now = self.context.now_ms();
        let run = self.hook_runs.for_cluster(cluster);
        if run.running.is_some() {
            return false;
        }
        match run.last.clone().filter(|(at, _)| now.saturating_sub(*at) < RESULT_VALIDITY_MS) {
            Some((_, Ok(()))) => {}
            Some((_, Err(veto))) => {
                self.report_refusal(&cluster.id, &veto);
                return false;
            }
            None => {
                run.remaining =
                    self.context.read(|state| selected(state, &cluster.id, ChangeKind::Failover)).into()
            }
        }
        let Some(hook) = run.remaining.pop_front() else { return true };
        self.start_hook(cluster, hook, &HookTrigger::failover(cluster, code));
        false
    }

    fn start_detection_hook(&mut self, cluster: &Cluster) {
        let run = self.hook_runs.for_cluster(cluster);
        if run.running.is_none()
            && let Some(detection) = run.detected.clone()
            && let Some(hook) = run.detection_hooks.pop_front()
        {
            self.start_hook(cluster, hook, &detection);
        }
    }

    fn start_hook(&mut self, cluster: &Cluster, hook: PreHook, trigger: &HookTrigger) {
        let running = pre_hooks::run(&self.context, &hook, cluster, trigger);
        self.hook_runs.for_cluster(cluster).running = Some((hook, trigger.kind));
        let (inbox, id, epoch) = (self.inbox.clone(), cluster.id.clone(), cluster.epoch);
        self.work.spawn(self.context.task(async move {
            let hook_result = running.await;
            let _ = inbox.send(Message::Consent { cluster: id, epoch, said: hook_result }).await;
        }));
    }

    /// Handles the end of a hook, and continues with the next hook or with the failover.
    pub(super) fn on_hook_finished(&mut self, id: &ClusterId, epoch: u64, hook_result: HookResult) {
        let Some(run) = self.hook_runs.0.get_mut(id).filter(|run| run.epoch == epoch) else { return };
        let Some((hook, kind)) = run.running.take() else { return };
        let result = pre_hooks::evaluate(&hook, kind, id, hook_result);
        if kind != ChangeKind::Detection {
            run.last = Some((self.context.now_ms(), result.clone().map(drop)));
        }
        if let Ok(Some(alert)) = result {
            self.commit_in_background(alert);
        }
        if let Some(cluster) = self.context.read(|state| state.clusters.get(id).cloned()) {
            self.start_detection_hook(&cluster);
        }
        // A pre-hook runs only after admission. A second wait in the queue could outlast its result.
        match kind {
            ChangeKind::Detection => self.queue_if_agreed(id),
            _ => self.start_admitted(id),
        }
        self.concerned.insert(id.clone());
    }

    /// Forgets all results, because a new term runs the hooks again.
    pub(super) fn clear_hook_runs(&mut self) {
        self.hook_runs.0.clear();
    }
}
