//! Plans `quorate set-primary`, by which an operator declares that a server is already the primary.

use std::collections::BTreeMap;

use crate::{
    refusal::Refusal,
    replicated::{Change, Job, JobKind, command::StartOperation},
    step::ServerCommand,
    structure::{Cluster, Member, MemberState, rejoin_tasks::RejoinCause},
};
use quorate_model::{
    facts::{Channel, Receiver, ServerFacts},
    server::ServerId,
};

use super::{applied::is_applied, arrange::Plan, guard, manual};

/// The changes of the record that an operator's declaration causes.
#[derive(Debug, Clone, PartialEq)]
pub struct Declaration {
    pub change: Change,
    /// The changes of servers that follow, each with a description.
    pub repoints: Vec<(Change, String)>,
    pub warnings: Vec<String>,
}

/// Plans the declaration from fresh readings of the members that respond.
pub fn plan(
    cluster: &Cluster,
    new: &Member,
    facts: &BTreeMap<ServerId, ServerFacts>,
    accepts_loss: bool,
) -> Result<Declaration, Refusal> {
    let (name, refuse) = (&new.address, |why: String| Err(Refusal::Invalid(why)));
    let Some(old) = cluster.primary_member().filter(|old| old.server != new.server) else {
        return refuse(format!("the cluster has no recorded primary, or {name} is already that primary"));
    };
    let Some(new_facts) = facts.get(&new.server) else { return refuse(format!("{name} does not respond")) };
    let receives = new_facts.channels.iter().any(|channel| channel.receiver != Receiver::Stopped);
    if !new_facts.writable() || receives {
        return refuse(format!(
            "{name} is read-only or still replicates, so it is not a primary. To promote it, run `quorate \
             switchover` or `quorate failover` with `--to {name}`"
        ));
    }
    if let Err(hold) = guard::in_service(new) {
        return refuse(format!("{name} is not in service: {hold}"));
    }
    if facts.get(&old.server).is_some_and(ServerFacts::writable) {
        let old = &old.address;
        return refuse(format!("{old} is writable too. Run `quorate read-only on {old}` first"));
    }
    let in_service = || cluster.members.values().filter(|member| member.state == MemberState::Normal);
    let mut warnings = Vec::new();
    let unapplied = new_facts.executed.lost_since(&new_facts.executed_or_received());
    if !unapplied.is_empty() {
        let why = format!("{name} has received {unapplied}, but has not applied them");
        match accepts_loss {
            true => warnings.push(why),
            false => return Err(Refusal::PossibleDataLoss { why: format!("{why}; see --accept-loss") }),
        }
    }
    for member in in_service().filter(|member| member.server != new.server) {
        let Some(other) = facts.get(&member.server) else {
            warnings.push(format!(
                "{} does not respond, and may have transactions that {name} lacks",
                member.address
            ));
            continue;
        };
        // The servers are read at slightly different times, and the new primary is taking writes.
        let mut only_there = new_facts.executed.lost_since(&other.executed_or_received());
        only_there = only_there.subtract(&only_there.written_by(&new.identity));
        if member.server != old.server {
            only_there = only_there.subtract(&only_there.written_by(&member.identity));
        }
        if !only_there.is_empty() {
            let why = format!("{} has {only_there}, which {name} lacks", member.address);
            match accepts_loss {
                true => warnings.push(format!("{why}; it will be quarantined")),
                false => return Err(Refusal::PossibleDataLoss { why: format!("{why}; see --accept-loss") }),
            }
        }
    }
    warnings.extend(cluster.rewind_warning());
    let stays_behind = |member: &&Member| {
        member.server != new.server
            && member.source.as_ref() == Some(&old.server)
            && member.channels <= 1
            && manual::recorded(cluster, &member.server).is_none()
            // A rejoin task could only point a replica by GTID.
            && facts.get(&member.server).is_some_and(|facts| facts.channels.iter().all(|channel| channel.by_gtid))
    };
    let repoint = |member: &Member| {
        let why = format!("{} will be compared with {name} and pointed at it", member.address);
        let (id, epoch, server) = (cluster.id.clone(), cluster.epoch + 1, member.server.clone());
        (
            Change::IssueOrder {
                cluster: id,
                epoch,
                server,
                cause: RejoinCause::LeftBehind,
                why: why.clone(),
            },
            why,
        )
    };
    let change = Change::ReplacePrimary {
        cluster: cluster.id.clone(),
        epoch: cluster.epoch,
        primary: new.server.clone(),
        why: format!(
            "{name} is the primary, as an operator has declared; {} will be fenced, and then rejoined or quarantined",
            old.address
        ),
    };
    // The reconciler removes a leftover channel, but never with relay log that an operator has not given up.
    let has_lost_relay_log = |channel: &&Channel| {
        accepts_loss && cluster.source_of(channel).is_some() && !is_applied(new_facts, channel)
    };
    let remove = |channel: &Channel| {
        let chore = ServerCommand::Unpair { channel: channel.name.clone() };
        let job = Job { server: new.server.clone(), deed: JobKind::Tend { chore, back: None } };
        let why =
            format!("remove the channel of {name} from {}, with its unapplied relay log", channel.source);
        let start = Plan { stages: vec![vec![job]], ..Plan::default() }.into_operation(cluster, why.clone());
        (Change::StartOperation(Box::new(StartOperation { epoch: cluster.epoch + 1, ..start })), why)
    };
    let removals = new_facts.channels.iter().filter(has_lost_relay_log).map(remove);
    let repoints = removals.chain(in_service().filter(stays_behind).map(repoint)).collect();
    Ok(Declaration { change, repoints, warnings })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::{self, id};
    use quorate_model::server::Flavor;

    #[test]
    fn only_a_writable_server_that_lacks_nothing_is_declared() {
        let cluster = samples::cluster(Flavor::MySql, 3);
        let declare = |edit: fn(&mut BTreeMap<ServerId, ServerFacts>), accepts_loss| {
            let mut facts: BTreeMap<_, _> = [2, 3].map(|n| (id(n), samples::facts(Flavor::MySql, n))).into();
            let new = facts.get_mut(&id(2)).unwrap();
            (new.read_only, new.super_read_only, new.channels) = (false, Some(false), Vec::new());
            edit(&mut facts);
            plan(&cluster, &cluster.members[&id(2)], &facts, accepts_loss)
        };
        let planned = declare(|_| {}, false).unwrap();
        assert_eq!((planned.repoints.len(), planned.warnings.len()), (1, 1), "{planned:?}");
        assert!(declare(|facts| facts.get_mut(&id(2)).unwrap().read_only = true, true).is_err());
        assert!(declare(|facts| drop(facts.insert(id(1), facts[&id(2)].clone())), true).is_err());
        let ahead: fn(&mut BTreeMap<ServerId, ServerFacts>) = |facts| {
            facts.get_mut(&id(3)).unwrap().executed.merge(&samples::set(&format!("{}:9000", id(1))));
        };
        assert!(matches!(declare(ahead, false), Err(Refusal::PossibleDataLoss { .. })));
        assert!(declare(ahead, true).is_ok());
    }
}
