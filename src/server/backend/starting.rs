//! Recoveries that a person asks for.

use tokio::sync::oneshot;

use super::{NodeBackend, not_submitted};
use crate::{
    api::backend::{Failure, RoleChange},
    core::{
        analysis::Class,
        plan::revoked,
        refusal::{GENERATION, Refusal},
        replicated::{Kind, command::StartRecovery, recovery::Waiver, state::DESIRED_STATE_LEVEL},
    },
    server::leader::{Message, StartError, start},
};

/// How often it is planned anew while replicas are being recorded elsewhere.
const PLANS_MAX: u32 = 5;

impl NodeBackend {
    /// Plans it and starts it; once more where the cluster's shape was recorded anew in between, which the next plan knows of.
    /// (Another primary is another matter: who asked saw the old one.)
    pub(super) async fn start_now(
        &self,
        wish: &RoleChange,
        by: &str,
        request_id: Option<&str>,
    ) -> Result<u64, Failure> {
        for _ in 1..PLANS_MAX {
            match self.start_once(wish, by, request_id).await {
                Err(Failure::Refused(Refusal::Outdated { what, .. })) if what == GENERATION => {}
                result => return result,
            }
        }
        self.start_once(wish, by, request_id).await
    }

    async fn start_once(
        &self,
        wish: &RoleChange,
        by: &str,
        request_id: Option<&str>,
    ) -> Result<u64, Failure> {
        let plan = self.plan_now(wish).await?;
        if let Some(refusal) = plan.refused_by.into_iter().next() {
            return Err(refusal.into());
        }
        let cluster = self.cluster(&wish.cluster)?;
        let evidence = match wish.kind {
            Kind::Switchover => Vec::new(),
            _ => self.leader.evidence(&wish.cluster).await,
        };
        let mut waived = wish.waived.clone();
        if self.raft.read(|state| state.feature_level) < DESIRED_STATE_LEVEL {
            // Nodes of the previous release could not read it.
            waived.retain(|waiver| *waiver != Waiver::PreparedXa);
        }
        let start = StartRecovery {
            kind: wish.kind,
            cluster: wish.cluster.clone(),
            class: Class::Primary,
            code: None,
            epoch: cluster.epoch,
            generation: cluster.generation,
            subject: plan.old_primary,
            revoked: revoked::by_verdicts(&cluster, &evidence),
            evidence,
            semi_sync: start::semi_sync(&cluster),
            waived,
            to: wish.to.clone(),
            kill_writers: wish.kill_writers,
        };
        let (reply, answer) = oneshot::channel();
        let message = Message::Operator {
            start: Box::new(start),
            by: by.to_owned(),
            request_id: request_id.map(str::to_owned),
            reply,
        };
        self.leader.tell(message).await;
        match answer.await {
            Ok(Ok(id)) => Ok(id),
            Ok(Err(StartError::Refused(refusal))) => Err(refusal.into()),
            Ok(Err(StartError::NotCommitted(error))) => Err(not_submitted(error.into())),
            Err(_) => Err(Failure::Unknown("this node stopped leading while it was committed".into())),
        }
    }
}
