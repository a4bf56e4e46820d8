//! Plans and starts the operations with which procedures move replicas.

use std::collections::BTreeMap;

use super::Leading;
use crate::observe::observer::readiness;
use quorate_api::backend::Failure;
use quorate_core::{
    plan::{
        arrange::change_request::{self, ChangeRequest, ClusterReading},
        readiness::outlook::Outlook,
    },
    refusal::Refusal,
    replicated::{Change, command::StartOperation},
};
use quorate_model::{
    facts::ServerFacts,
    server::{ClusterId, ServerId},
};

impl Leading {
    pub(super) async fn facts(&self, cluster: &ClusterId) -> BTreeMap<ServerId, ServerFacts> {
        self.changes.observer.facts_now(&self.node, cluster).await
    }

    /// Reads the servers of a cluster for the plan of an operation.
    pub(super) async fn read_servers(&self, cluster: &ClusterId) -> Result<ClusterReading, Refusal> {
        let (mut reading, facts) = self.changes.between_repairs(cluster, || self.facts(cluster)).await?;
        reading.facts = facts;
        reading.note_inspections(&readiness::current_probes(
            &self.node,
            &self.changes.observer.views(),
            cluster,
        ));
        Ok(reading)
    }

    /// Plans an operation, and starts it unless it has no stages. Returns it with the notes for the operator.
    pub(super) async fn start_operation(
        &self,
        reading: &ClusterReading,
        request: &ChangeRequest,
        by: &str,
        request_id: Option<String>,
    ) -> Result<(StartOperation, Vec<String>), Failure> {
        let _planning = self.node.requests.planning.lock().await;
        let (start, notes) = self.node.read(|state| change_request::start(state, reading, request))?;
        let probes = readiness::current_probes(&self.node, &self.changes.observer.views(), &start.cluster);
        let outlook = self.node.read(|state| Outlook::new(state, &start.cluster, probes));
        let warnings = outlook.map_or_else(Vec::new, |mut outlook| {
            outlook.drain(&start.drained);
            outlook.run(&start.stages);
            outlook.warnings()
        });
        if start.stages.is_empty() {
            return Ok((start, [notes, warnings].concat()));
        }
        self.commit(Change::StartOperation(Box::new(start.clone())), by, request_id).await?;
        Ok((start, warnings))
    }
}
