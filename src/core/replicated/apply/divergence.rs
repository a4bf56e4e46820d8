//! Applies the command that keeps the record of `replicated::divergence`.

use super::{Applied, members::unknown};
use crate::{
    refusal::Refusal,
    replicated::{State, divergence::Update},
};
use quorate_model::server::ClusterId;

impl State {
    pub(super) fn record_divergence(&mut self, id: &ClusterId, update: &Update) -> Result<Applied, Refusal> {
        let cluster = self.cluster_mut(id)?;
        if let Update::Errant(server, _) = update
            && !cluster.members.contains_key(server)
        {
            return Err(unknown("server", &server.0));
        }
        self.update_divergence(id, update.clone());
        Ok(Applied::default())
    }
}
