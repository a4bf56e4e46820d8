//! Taking servers out of replication, as jobs, or why not.

use super::{Plan, fleet::Fleet, rules};
use crate::{
    core::{
        refusal::Refusal,
        replicated::{Deed, Job},
    },
    model::server::ServerId,
};

/// Lets these servers replicate from nobody. Who follows them has no other source: nobody may.
pub fn plan(fleet: &Fleet<'_>, servers: &[ServerId]) -> Result<Plan, Refusal> {
    let (mut jobs, mut wrong) = (Vec::new(), Vec::new());
    for server in servers {
        let seat = fleet.seat(server)?;
        let address = &seat.member.address;
        let Some(from) = seat.source else {
            // Detached before.
            match seat.member.channels {
                0 if fleet.cluster.primary.as_ref() != Some(server) => {}
                _ => wrong.push(format!("{address} replicates from no member of this cluster")),
            }
            continue;
        };
        if let Err(why) = rules::may_leave(seat) {
            wrong.push(why);
        }
        let below: Vec<String> =
            fleet.replicas_of(server).map(|seat| seat.member.address.to_string()).collect();
        if !below.is_empty() {
            wrong.push(format!(
                "{address} has replicas ({}), which would get nothing new; `quorate drain {address}` moves them first",
                below.join(", ")
            ));
        }
        let deed = Deed::Leave { channel: seat.member.channel.clone(), from: from.clone() };
        jobs.push(Job { server: server.clone(), deed });
    }
    if !wrong.is_empty() {
        return Err(Refusal::CannotFollow { each: wrong });
    }
    let stages = if jobs.is_empty() { Vec::new() } else { vec![jobs] };
    Ok(Plan { stages, ..Plan::default() })
}
