//! The states after a failed recovery in which no server is a safe primary, so that an operator must choose one. They
//! are taken from the servers' real contents, not from what Quorate says.

use quorate_core::replicated::{Decision, Ending};
use quorate_model::{gtid::GtidSet, policy::TooFewAckers};

use super::i16_relay_log::executed_or_received;
use crate::{fleet::ServerNo, world::World};

/// Returns whether the candidate of a failed recovery has written something that the primary lacks, and cannot take over.
pub fn awaits_choice_of_history(world: &World) -> bool {
    let recoveries = world.group.state.recoveries.values().rev();
    let recent = recoveries.take_while(|recovery| recovery.ending != Some(Ending::Succeeded));
    let mut failed =
        recent.filter(|recovery| recovery.ending == Some(Ending::Failed)).flat_map(|it| &it.decision);
    failed.any(|decision| {
        let servers = world.primary().zip(world.server_at(&decision.candidate.address));
        servers.is_some_and(|(primary, candidate)| {
            Histories { world, decision, primary, candidate }.need_choice()
        })
    })
}

struct Histories<'a> {
    world: &'a World,
    decision: &'a Decision,
    primary: ServerNo,
    candidate: ServerNo,
}

impl Histories<'_> {
    fn need_choice(&self) -> bool {
        let Self { world, primary, candidate, .. } = *self;
        let state = &world.group.state;
        let is_protected = state.clusters.values().any(|cluster| !cluster.durability.ackers().is_empty());
        let switches = &world.fleet.server(primary).switches;
        let is_half_fenced = switches.offline && !switches.read_only;
        let may_be_confirmed = match is_protected {
            true => self.replica_has_more(primary, candidate),
            false => (!state.policy.allow_known_loss || is_half_fenced) && self.has_more(primary, candidate),
        };
        let is_short_of_ackers = is_protected && state.policy.on_too_few_ackers == TooFewAckers::Refuse;
        self.has_more(candidate, primary)
            && (may_be_confirmed || self.is_mixed() || self.has_rejoined_and_written())
            || is_short_of_ackers && self.has_lost_writes()
    }

    fn executed(&self, server: ServerNo) -> GtidSet {
        self.world.fleet.server(server).log.executed_as_read()
    }

    fn writes_of(&self, writer: ServerNo, held: &GtidSet) -> GtidSet {
        held.written_by(&self.world.fleet.server(writer).spec.identity())
    }

    /// Returns whether `writer` has a write of its own that `other` lacks.
    fn has_more(&self, writer: ServerNo, other: ServerNo) -> bool {
        !self.executed(other).contains(&self.writes_of(writer, &self.executed(writer)))
    }

    /// Returns whether a third server has received a write of `writer` that `other` lacks.
    fn replica_has_more(&self, writer: ServerNo, other: ServerNo) -> bool {
        let servers = (0..self.world.fleet.servers().len()).map(ServerNo);
        let mut replicas = servers.filter(|no| ![self.primary, self.candidate].contains(no));
        replicas.any(|no| {
            !self.executed(other).contains(&self.writes_of(writer, &executed_or_received(self.world, no)))
        })
    }

    /// Returns whether the candidate's old channel has fetched later writes of the primary.
    fn is_mixed(&self) -> bool {
        let fetched = self.writes_of(self.primary, &executed_or_received(self.world, self.candidate));
        !self.world.fleet.server(self.candidate).channels.is_empty()
            && !self.decision.must_hold.contains(&fetched)
    }

    /// Returns whether the candidate has taken an errant write as a replica of the primary.
    fn has_rejoined_and_written(&self) -> bool {
        let primary = &self.world.fleet.server(self.primary).spec.address;
        self.world.errant.contains_key(&self.candidate)
            && self.world.fleet.server(self.candidate).channels.iter().any(|it| it.options.source == *primary)
    }

    /// Returns whether a power failure has cost the candidate writes that its replicas have.
    fn has_lost_writes(&self) -> bool {
        self.world.fleet.server(self.candidate).power_failed_ms.is_some()
            && self.replica_has_more(self.candidate, self.candidate)
    }
}
