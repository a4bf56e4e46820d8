//! P11: a server is identified by its recorded identity, not by its address. An impostor (a different server
//! at that address) is never changed or promoted, and its responses are never used as evidence.

use quorate_core::{analysis::ReplicaEvidence, replicated::Change};

use super::{Check, account::applied_command};
use crate::{fleet::ServerNo, trace::Event, world::World};

/// Time after which data read before an impostor appeared has expired. A replica is probed at least every two
/// seconds, its facts are valid for three probes plus a second, and a verdict based on them for two more.
const OUTDATED_MS: u64 = 10_000;

#[derive(Default)]
pub struct IdentityNotAddress {
    /// Impostors already reported, so that each is reported once.
    reported: Vec<(ServerNo, u64)>,
}

impl Check for IdentityNotAddress {
    fn id(&self) -> &'static str {
        "P11 identity, not address"
    }

    fn on_event(&mut self, at: u64, event: &Event, world: &World) -> Result<(), String> {
        self.check_impostors_unchanged(world)?;
        let Some((_, command, id)) = applied_command(event) else { return Ok(()) };
        match &command.change {
            Change::StartRecovery(start) => {
                // The record may contain old verdicts, so each is judged by the time at which it was made.
                let dated_evidence = start.evidence.iter().filter_map(|dated| {
                    let (_, _, evidence) = dated.verdict.failure()?;
                    Some((at.saturating_sub(dated.age_ms), evidence))
                });
                let replica_evidence = dated_evidence.flat_map(|(at, evidence)| {
                    evidence.replicas.iter().map(move |observation| (at, observation))
                });
                let responses = replica_evidence
                    .filter(|(_, (_, observation))| *observation != ReplicaEvidence::Unreachable);
                for (at, (server, observation)) in responses {
                    let mut clusters = world.group.state.clusters.values();
                    let member = clusters.find_map(|cluster| cluster.members.get(server));
                    let server_no = member.and_then(|member| world.server_at(&member.address));
                    if let Some(server_no) =
                        server_no.filter(|server_no| is_long_standing_impostor(world, *server_no, at))
                    {
                        return Err(format!(
                            "an impostor at server {} was used as evidence in recovery {id}: {observation:?}",
                            server_no.0
                        ));
                    }
                }
                Ok(())
            }
            Change::Publish { recovery } => {
                let record = world.group.state.recoveries.get(recovery);
                let Some(decision) = record.and_then(|record| record.decision.as_ref()) else {
                    return Ok(());
                };
                let Some(server_no) = world.server_at(&decision.candidate.address) else { return Ok(()) };
                // A late commit is based on what was read before it was proposed.
                let key = (command.node, command.term, command.at_ms);
                let proposed = world.proposed.get(&key).copied().unwrap_or(at);
                match is_long_standing_impostor(world, server_no, proposed) {
                    true => {
                        Err(format!("an impostor at server {} was published as the primary", server_no.0))
                    }
                    false => Ok(()),
                }
            }
            _ => Ok(()),
        }
    }
}

impl IdentityNotAddress {
    /// Checks that no impostor has executed a statement that changes it.
    fn check_impostors_unchanged(&mut self, world: &World) -> Result<(), String> {
        for impostor in world.impostors.iter() {
            let server = world.fleet.server(impostor.server);
            let executed = server.recorded.iter().flatten();
            let already_reported = self.reported.contains(&(impostor.server, impostor.since));
            if let Some(change) = executed
                .into_iter()
                .find(|statement| statement.changes_server())
                .filter(|_| !already_reported)
            {
                self.reported.push((impostor.server, impostor.since));
                let expected_identity =
                    world.recorded_identity(impostor.server).map(ToString::to_string).unwrap_or_default();
                return Err(format!(
                    "{change:?} was executed on {}, an impostor at server {}, instead of on {expected_identity}",
                    server.spec.identity(),
                    impostor.server.0
                ));
            }
        }
        Ok(())
    }
}

/// Returns whether an impostor has been at the address for so long that all earlier probe results have
/// expired.
fn is_long_standing_impostor(world: &World, no: ServerNo, at: u64) -> bool {
    world.impostors.since(no).is_some_and(|since| since + OUTDATED_MS < at)
}
