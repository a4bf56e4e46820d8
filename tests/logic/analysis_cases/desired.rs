//! Scenario keywords for the desired state: `wants_acks=N`, `unknown_acker` and `wants_pair=SERVER` on the
//! primary; `wants_ack=on|off`, `ack=on|off`, `copied` and `server_id=N` on a replica.

use quorate_core::structure::{
    Durability,
    desired::{FOREVER_MS, SemiSyncGoal},
};
use quorate_model::server::ServerId;

use crate::analysis_cases::fixture::Fixture;

/// Applies the keyword if it belongs to this module, and returns whether it did.
pub fn apply_keyword(fleet: &mut Fixture, name: &str, word: &str, value: &str) -> bool {
    let server = ServerId(name.into());
    match word {
        "wants_acks" => {
            fleet.cluster.desired.semi_sync = SemiSyncGoal::On { acks: value.parse().expect("a number") };
            fleet.facts(name).semi_sync.source_timeout_ms = Some(FOREVER_MS);
        }
        "wants_ack" => {
            fleet.cluster.desired.ackers.insert(server, value == "on");
        }
        "ack" => fleet.facts(name).semi_sync.replica_enabled = Some(value == "on"),
        "wants_pair" => fleet.cluster.desired.pair = Some([server, ServerId(value.into())]),
        "copied" => {
            let duplicate = serde_json::json!({"source": fleet.cluster.primary, "may_acknowledge": true});
            fleet.cluster.duplicates.insert(server, serde_json::from_value(duplicate).expect("a duplicate"));
        }
        "server_id" => {
            let member = fleet.cluster.members.get_mut(&server).expect("a member");
            member.identity.server_id = value.parse().expect("a number");
        }
        "unknown_acker" => {
            fleet.cluster.durability =
                Durability::SemiSync { acks: 1, ackers: vec![Durability::unknown_acker(1)] };
        }
        _ => return false,
    }
    true
}
