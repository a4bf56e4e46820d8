//! The canary test, the last resort when nothing shows whether a silent primary is alive: one replica's
//! receiver is restarted to see whether it can reconnect (ADR 0005). The log and the API call that replica a
//! witness.
//!
//! Only the leader that committed the test restarts the receiver. A later leader only makes sure that the
//! receiver is running again.

use std::{collections::BTreeMap, time::Duration};

use super::{Leader, Message, Proposed, start};
use crate::{
    core::{
        agreement::{self, DatedVerdict},
        operation::{authorization::Warrant, sequence},
        plan::{canary, choose::Sets, preview::Previewed, revoked},
        refusal::Refusal,
        replicated::{Change, Kind, Outcome, State, command::CallWitness},
        structure::{Cluster, Witness},
    },
    daemon::{context::Tools, driver::Driver, group::SELF, observer::ObserverHandle, watermarks},
    model::server::ClusterId,
};

/// Delay before a failed or refused canary task is retried.
const PAUSE: Duration = Duration::from_secs(1);
/// Maximum age of the facts from which a canary replica is chosen.
const FRESH_MS: u64 = 5_000;

impl Leader {
    /// Starts a canary test if a majority of the current verdicts asks for one.
    pub(super) fn consider_witness(&mut self, id: &ClusterId) {
        if self.witnesses.contains(id) || self.gathered.starting.contains(id) {
            return;
        }
        let proposed = Proposed::now(&self.tools);
        let evidence = self.gathered.dated_verdicts(id, proposed.boottime_ms);
        if !evidence.iter().any(asks) {
            return;
        }
        let Some(log_now_ms) = self.tools.group.log_now_ms(self.leadership.term) else { return };
        let cluster = self.tools.read(|state| {
            let cluster = state.clusters.get(id)?;
            agreed(state, cluster, &evidence).then_some(())?;
            state.witness_allowed(cluster, log_now_ms).is_none().then(|| cluster.clone())
        });
        let Some(cluster) = cluster else { return };
        let call = Call {
            tools: self.tools.clone(),
            observer: self.observer.clone(),
            term: self.leadership.term,
            cluster,
            evidence,
            proposed,
        };
        self.attend(id.clone(), async move {
            if let Err(refusal) = call.call().await {
                tracing::info!(cluster = %call.cluster.id, reason = refusal.reason(), %refusal, "the canary replica test was refused");
                call.tools.sleep(PAUSE).await;
            }
        });
    }

    /// Makes sure that canary replicas from earlier tests, by this or a previous leader, have their receiver
    /// running again.
    pub(super) fn tend_witnesses(&mut self) {
        let open: Vec<(ClusterId, Witness)> = self.tools.read(|state| {
            let free =
                state.clusters.values().filter(|c| c.slot.is_none() && !self.witnesses.contains(&c.id));
            free.filter_map(|c| Some((c.id.clone(), c.witness.clone().filter(|w| !w.settled)?))).collect()
        });
        for (cluster, witness) in open {
            let context = self.tools.clone();
            let driver =
                Driver::new(&context, self.leadership.term, Warrant::Witness(cluster.clone(), witness.id));
            self.attend(cluster.clone(), async move {
                if let Err(why) = driver.run(&mut sequence::canary::settle(cluster.clone(), witness)).await {
                    tracing::warn!(%cluster, %why, "could not confirm that the canary replica's IO thread is running again; will retry");
                    context.sleep(PAUSE).await;
                }
            });
        }
    }

    fn attend(&mut self, cluster: ClusterId, work: impl Future<Output = ()> + Send + 'static) {
        self.witnesses.insert(cluster.clone());
        let inbox = self.inbox.clone();
        self.work.spawn(self.tools.task(async move {
            work.await;
            let _ = inbox.send(Message::WitnessDone(cluster)).await;
        }));
    }
}

/// Returns whether a verdict says that only a canary test can decide.
pub(super) fn asks(dated: &DatedVerdict) -> bool {
    dated.verdict.failure().is_some_and(|(_, _, evidence)| evidence.needs_witness)
}

fn agreed(state: &State, cluster: &Cluster, evidence: &[DatedVerdict]) -> bool {
    let Some(subject) = &cluster.primary else { return false };
    let question = state.question(&cluster.id, cluster.epoch, subject);
    agreement::agree_on_witness(&question, evidence).is_ok()
}

struct Call {
    tools: Tools,
    observer: ObserverHandle,
    term: u64,
    cluster: Cluster,
    evidence: Vec<DatedVerdict>,
    /// When the ages of the verdicts in `evidence` were computed.
    proposed: Proposed,
}

impl Call {
    async fn call(&self) -> Result<(), Refusal> {
        let inputs = self.seen().await;
        let request = Previewed {
            kind: Kind::Failover,
            to: None,
            waived: Vec::new(),
            kill_writers: false,
            revoked: revoked::of(&self.cluster, |_| false),
            semi_sync: start::semi_sync(&self.cluster),
        };
        let (replica, candidate) =
            self.tools.read(|state| canary::choose(state, &self.cluster, &request, &inputs))?;
        let Some(subject) = self.cluster.primary.clone() else { return Ok(()) };
        let change = Change::CallWitness(Box::new(CallWitness {
            cluster: self.cluster.id.clone(),
            epoch: self.cluster.epoch,
            generation: self.cluster.generation,
            subject,
            evidence: self.evidence.clone(),
            replica,
            candidate,
        }));
        match self.tools.group.propose(self.term, change, SELF, None).await {
            Ok(committed) => match committed.outcome {
                Outcome::Refused(refusal) => return Err(refusal),
                _ => self.restart().await,
            },
            Err(error) => {
                tracing::info!(cluster = %self.cluster.id, %error, "could not commit the canary replica test")
            }
        }
        Ok(())
    }

    async fn seen(&self) -> Sets {
        let others = watermarks::of_others(&self.tools, &self.cluster.id);
        let (snapshot, others) = tokio::join!(self.observer.look(self.cluster.id.clone()), others);
        let mut snapshot = snapshot.unwrap_or_default();
        others.into_iter().for_each(|watermarks| snapshot.sets.raise(watermarks));
        let fresh = snapshot
            .observations
            .iter()
            .filter(|(_, o)| o.answered_ms.is_some_and(|at| snapshot.now_ms.saturating_sub(at) <= FRESH_MS))
            .filter(|(server, _)| self.cluster.primary.as_ref() != Some(*server))
            .filter_map(|(server, o)| Some((server.clone(), o.facts.as_deref()?.clone())));
        let facts: BTreeMap<_, _> = fresh.collect();
        Sets { facts, ..snapshot.sets }
    }

    /// Restarts the canary's receiver, unless the commit was late: by then the situation may have changed.
    async fn restart(&self) {
        let (witness, within_ms) = self.tools.read(|state| {
            let witness = state.clusters.get(&self.cluster.id).and_then(|c| c.witness.clone());
            (witness, state.policy.start_within_ms)
        });
        let Some(witness) = witness.filter(|w| w.owner == (self.tools.node_id(), self.term)) else { return };
        let cluster = &self.cluster.id;
        if self.proposed.elapsed_ms(&self.tools) > within_ms {
            return tracing::warn!(%cluster, "skipping the canary replica test because its commit took too long");
        }
        let driver = Driver::new(&self.tools, self.term, Warrant::Witness(cluster.clone(), witness.id));
        if let Err(why) = driver.run(&mut sequence::canary::restart(cluster.clone(), witness)).await {
            tracing::warn!(%cluster, %why, "could not confirm the restart of the canary replica's IO thread");
        }
    }
}
