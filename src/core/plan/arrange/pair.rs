//! Co-primaries: the primary replicates from one of its replicas, too. Only one of the two takes writes, so that nothing comes that way
//! until they change places.

use super::{
    Plan,
    fleet::{Fleet, Seat},
};
use crate::{
    core::{
        refusal::Refusal,
        replicated::{Deed, Job, State},
        step::{Chore, SourceOptions},
    },
    model::{
        facts::{Receiver, ServerFacts},
        server::ServerId,
    },
};

/// Makes the pair of the primary and that server, or ends it.
pub fn plan(
    state: &State,
    fleet: &Fleet<'_>,
    server: &ServerId,
    on: bool,
) -> Result<(Plan, String), Refusal> {
    let seat = fleet.seat(server)?;
    let name = &seat.member.address;
    let refuse = |why: String| Err(Refusal::CannotFollow { each: vec![why] });
    let Some((primary, facts)) = fleet.cluster.primary_member().zip(fleet.primary()) else {
        return refuse(format!("the primary of {} is not known, or does not answer", fleet.cluster.name()));
    };
    let follows = facts.channels.iter().find(|channel| channel.is_from(&seat.member.identity, name));
    let (chore, back, wish) = match (on, follows) {
        (true, Some(_)) => return Ok((Plan::default(), format!("pair {} with {name}", primary.address))),
        (true, None) => {
            if let Some(why) = hinders(seat, &primary.server, facts) {
                return refuse(format!("{} cannot replicate from {name}: {why}", primary.address));
            }
            let options = SourceOptions::of(name, state.policy_of(&fleet.cluster.id));
            let channel = String::new();
            let back = Chore::Unpair { channel: channel.clone() };
            (Chore::Pair { channel, options }, Some(back), format!("pair {} with {name}", primary.address))
        }
        (false, Some(found)) => {
            let chore = Chore::Unpair { channel: found.name.clone() };
            (chore, None, format!("end the pair of {} and {name}", primary.address))
        }
        // The pair is only desired, for example while the co-primary is down.
        (false, None)
            if fleet.cluster.desired.partner_of(&primary.server) == Some(server)
                && facts.channels.is_empty() =>
        {
            (
                Chore::Unpair { channel: String::new() },
                None,
                format!("end the pair of {} and {name}", primary.address),
            )
        }
        (false, None) => return refuse(format!("{} does not replicate from {name}", primary.address)),
    };
    let job = Job { server: primary.server.clone(), deed: Deed::Tend { chore, back } };
    Ok((Plan { stages: vec![vec![job]], ..Plan::default() }, wish))
}

/// Why the primary may not replicate from that one.
fn hinders(seat: &Seat<'_>, primary: &ServerId, of_primary: &ServerFacts) -> Option<String> {
    let Some(facts) = seat.facts else { return Some("it does not answer".into()) };
    let channel = seat.receives();
    let errant = || {
        let more = facts.in_hand().subtract(&of_primary.in_hand());
        let more = more.subtract(&more.written_by(&of_primary.identity));
        (!more.is_empty()).then(|| format!("it holds {more}, which would spread"))
    };
    let checks = [
        (seat.member.is_binlog_server(), "it is a binlog server, and could never take its place"),
        (seat.source != Some(primary), "it is no direct replica of the primary"),
        (!of_primary.channels.is_empty(), "the primary replicates from another server already"),
        (
            channel.is_none_or(|c| c.receiver != Receiver::Running || !c.applier_running),
            "it does not replicate now",
        ),
        (channel.is_some_and(|c| !c.by_gtid), "it replicates by file and position"),
        (
            !facts.log_bin || !facts.log_replica_updates,
            "it does not log what it applies (log_replica_updates)",
        ),
        (facts.writable(), "it takes clients' writes"),
    ];
    let wrong = checks.into_iter().find(|(wrong, _)| *wrong).map(|(_, why)| why.to_owned());
    wrong.or_else(errant)
}
