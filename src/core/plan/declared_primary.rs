//! Plans `quorate set-primary`, by which an operator declares that a server is already the primary.

use std::collections::BTreeMap;

use crate::{
    refusal::{Considered, Refusal},
    replicated::{
        Change, Decision, Job, JobKind, State,
        command::StartOperation,
        recovery::{ByPosition, Revoked, SpecialCases},
    },
    step::{
        ServerCommand,
        position::{self, Junction, order},
    },
    structure::{Cluster, Member, rejoin_tasks::RejoinCause},
};
use quorate_model::{
    facts::{Channel, Receiver, ServerFacts},
    gtid::GtidSet,
    server::ServerId,
};

use super::{
    applied::is_applied,
    arrange::Plan,
    choose::by_position,
    compatibility, errant,
    guard::{self, Chosen, Use},
    manual,
    watermarks::Watermarks,
};

/// The changes of the record that an operator's declaration causes.
#[derive(Debug, Clone, PartialEq)]
pub struct Declaration {
    pub change: Change,
    /// The changes of servers that follow, each with a description.
    pub repoints: Vec<(Change, String)>,
    pub warnings: Vec<String>,
}

/// What the nodes have seen earlier, which stands for the members that do not respond.
#[derive(Debug, Default)]
pub struct LastSeen {
    pub facts: BTreeMap<ServerId, ServerFacts>,
    pub watermarks: Watermarks,
}

/// Plans the declaration from fresh readings of the members that respond.
pub fn plan(
    cluster: &Cluster,
    new: &Member,
    facts: &BTreeMap<ServerId, ServerFacts>,
    accepts_loss: bool,
) -> Result<Declaration, Refusal> {
    plan_with_loss(cluster, new, (facts, &LastSeen::default()), accepts_loss)
        .map(|(declaration, _)| declaration)
}

/// Plans the declaration as a recovery, which repoints the replicas itself and leaves the old channel to the reconciler. A group whose upgrade is held gets the
/// rejoin tasks of [`plan`] instead. It also counts what the members that do not respond are known to have.
pub fn plan_with_history(
    state: &State,
    cluster: &Cluster,
    new: &Member,
    (facts, last_seen): (&BTreeMap<ServerId, ServerFacts>, &LastSeen),
    accepts_loss: bool,
) -> Result<Declaration, Refusal> {
    let (mut declaration, lost) = plan_with_loss(cluster, new, (facts, last_seen), accepts_loss)?;
    let Change::ReplacePrimary { why, .. } = &declaration.change else {
        return Ok(declaration);
    };
    let warnings = &mut declaration.warnings;
    let errant = errant_before_promotion(state, cluster, (new, facts), accepts_loss, warnings)?;
    let (accounts, harmless_runs) = errant::to_skip(state, cluster, &new.server, &errant);
    let skipped = if harmless_runs.is_empty() { accounts } else { errant };
    let by_position = works_by_position(state, cluster, facts)
        .then(|| positions(cluster, new, (facts, last_seen), accepts_loss, warnings));
    let by_position = by_position.transpose()?;
    let has_markers = state.has_markers(cluster);
    let (mut siblings, mut left_alone) = (Vec::new(), Vec::new());
    let is_behind = |member: &&Member| {
        let channels = facts.get(&member.server).into_iter().flat_map(|facts| &facts.channels);
        let mut sources = channels.filter_map(|channel| cluster.source_of(channel));
        let source = sources.next().map(|source| &source.server).or(member.source.as_ref());
        member.server != new.server && member.is_in_service() && source == cluster.primary.as_ref()
    };
    for member in cluster.members.values().filter(is_behind) {
        let channel = facts.get(&member.server).and_then(|facts| facts.channel(&member.channel));
        if channel.is_some_and(|channel| !channel.by_gtid) && !(has_markers && by_position.is_some()) {
            // It is not left behind, because a rejoin task could only stop it.
            let why = "without GTIDs or markers, nothing shows where it must continue";
            warnings.push(format!("{} keeps its source: {why}", member.address));
            continue;
        }
        match attachment_obstacle(
            state,
            cluster,
            (member, facts.get(&member.server)),
            (new, &facts[&new.server]),
        ) {
            Some(why) => left_alone.push((member.server.clone(), why)),
            None => siblings.push(Revoked { target: member.target(), channel: member.channel.clone() }),
        }
    }
    let kept = |(server, why): &(ServerId, String)| {
        format!("{} keeps its source: {why}", cluster.members[server].address)
    };
    declaration.warnings.extend(left_alone.iter().map(kept));
    if let Some((old, found)) = cluster.primary_member().zip(by_position.as_ref()) {
        let is_placed = found.junction.on(&old.address) != Some(&position::UNKNOWN);
        let fate = match found.by_gtid {
            true => (!has_markers)
                .then_some("will replicate by GTID, because no markers (binlog_marks_ms) show its position"),
            false => (!has_markers || !is_placed)
                .then_some("will be quarantined, because nothing shows where it must continue"),
        };
        declaration.warnings.extend(fate.map(|fate| format!("{} {fate}", old.address)));
    }
    let decision = Decision {
        candidate: new.target(),
        channel: new.channel.clone(),
        must_hold: facts[&new.server].executed.clone(),
        lost,
        semi_sync_acks: None,
        unprotected: None,
        ackers: Vec::new(),
        siblings,
        considered: vec![Considered {
            server: new.server.clone(),
            address: new.address.to_string(),
            chosen: true,
            why: "an operator has promoted it by hand".to_owned(),
        }],
        special: SpecialCases {
            left_alone,
            skipped_errant: Some(skipped).filter(|skipped| !skipped.is_empty() && by_position.is_none()),
            harmless_runs,
            by_position: by_position.map(Box::new),
            is_history_rewritten: cluster.unresolved_history_loss().is_some(),
            ..SpecialCases::default()
        },
    };
    let (cluster, epoch, decision, why) =
        (cluster.id.clone(), cluster.epoch, Box::new(decision), why.clone());
    declaration.change = Change::DeclarePrimary { cluster, epoch, decision, accepts_loss, why };
    declaration.repoints.clear();
    Ok(declaration)
}

/// Returns the errant transactions that the new primary is on record with from its time as a replica. Refuses if its
/// replicas would get some that may change data, unless `accepts_loss`.
fn errant_before_promotion(
    state: &State,
    cluster: &Cluster,
    (new, facts): (&Member, &BTreeMap<ServerId, ServerFacts>),
    accepts_loss: bool,
    warnings: &mut Vec<String>,
) -> Result<GtidSet, Refusal> {
    let record = state.errant_record(&cluster.id, &new.server).filter(|record| !record.seen.is_empty());
    let Some(record) = record else { return Ok(GtidSet::empty(cluster.flavor)) };
    let mut errant = record.harmless.clone();
    record.harm.iter().for_each(|harm| errant.merge(harm.gtids()));
    let errant = errant.intersection(&facts[&new.server].executed);
    let would_spread = facts.values().any(|other| !other.executed.contains(&errant));
    if let Some(objection) = errant::objection(state, cluster, &new.server, &errant).filter(|_| would_spread)
    {
        let why = format!("{} had errant transactions {errant} as a replica, {objection}", new.address);
        if !accepts_loss {
            return Err(Refusal::PossibleDataLoss { why: format!("{why}; see --accept-loss") });
        }
        warnings.push(format!("{why}; its replicas will run them"));
    }
    Ok(errant)
}

/// Returns whether the servers are repointed by position, going by each member's channel or the last one that it had.
fn works_by_position(state: &State, cluster: &Cluster, facts: &BTreeMap<ServerId, ServerFacts>) -> bool {
    let uses_gtids = |member: &Member| {
        let found = facts.get(&member.server).and_then(|facts| facts.channel(&member.channel));
        found.map(|channel| channel.by_gtid).or_else(|| state.channel_setup(&member.server)?.by_gtid)
    };
    let ways: Vec<bool> = cluster.members.values().filter_map(uses_gtids).collect();
    by_position::applies(state.policy_of(&cluster.id), &ways)
}

/// Returns where the new primary has left the old one's binlogs, which only its stopped channel shows. Refuses if a replica has
/// received more. The new primary's own position at that moment is not known, so each server is matched by markers.
fn positions(
    cluster: &Cluster,
    new: &Member,
    (facts, last_seen): (&BTreeMap<ServerId, ServerFacts>, &LastSeen),
    accepts_loss: bool,
    warnings: &mut Vec<String>,
) -> Result<ByPosition, Refusal> {
    let mut found = ByPosition { by_gtid: facts[&new.server].gtid_on, ..ByPosition::default() };
    let Some(old) = cluster.primary_member() else { return Ok(found) };
    let channel = |member: &Member| {
        facts.get(&member.server).or(last_seen.facts.get(&member.server))?.channel_from(
            &old.identity,
            &old.address,
            &member.channel,
        )
    };
    let left_at = channel(new).map(|channel| &channel.executed_position).filter(|(file, _)| !file.is_empty());
    found.junction = Junction {
        coordinates: vec![(old.target(), left_at.cloned().unwrap_or(position::UNKNOWN))],
        written: None,
    };
    if !found.by_gtid {
        warnings.push(format!(
            "without GTIDs, nothing shows yet whether {} has more than {}",
            old.address, new.address
        ));
    }
    for member in cluster.members.values().filter(|member| member.is_in_service()) {
        let Some(received) = channel(member).filter(|channel| !channel.by_gtid).map(position::received)
        else {
            continue;
        };
        let (address, name) = (&member.address, &new.address);
        match left_at {
            None => {
                warnings.push(format!("{address} may have received more than {name}, whose channel is gone"))
            }
            Some(at) if order(received) > order(at) => {
                let why = format!(
                    "{address} has received up to {}:{}, but {name} has applied only up to {}:{}",
                    received.0, received.1, at.0, at.1
                );
                if !accepts_loss {
                    return Err(Refusal::PossibleDataLoss { why: format!("{why}; see --accept-loss") });
                }
                found.loses_received = true;
                warnings.push(why);
            }
            Some(_) => {}
        }
    }
    Ok(found)
}

/// Returns why a replica of the old primary is not pointed at the new one.
fn attachment_obstacle(
    state: &State,
    cluster: &Cluster,
    (member, facts): (&Member, Option<&ServerFacts>),
    (new, new_facts): (&Member, &ServerFacts),
) -> Option<String> {
    let attach = Use::Attach { source: &new.server };
    if let Err(hold) = guard::may(state, cluster, (member, facts), attach, Chosen::Automatically) {
        return Some(hold.to_string());
    }
    // The recovery tries a replica that was not read, and a rejoin task takes over if that fails.
    compatibility::certain_failure(facts?, new_facts).map(|why| why.to_string())
}

/// Returns the transactions that the new primary lacks, with a warning for each holder. Refuses unless `accepts_loss`.
fn given_up(
    cluster: &Cluster,
    (old, new): (&Member, &Member),
    new_facts: &ServerFacts,
    (facts, last_seen): (&BTreeMap<ServerId, ServerFacts>, &LastSeen),
    accepts_loss: bool,
) -> Result<(GtidSet, Vec<String>), Refusal> {
    let name = &new.address;
    let mut warnings = Vec::new();
    let unapplied = new_facts.executed.lost_since(&new_facts.executed_or_received());
    let mut lost = unapplied.clone();
    if !unapplied.is_empty() {
        let why = format!("{name} has received {unapplied}, but has not applied them");
        match accepts_loss {
            true => warnings.push(why),
            false => return Err(Refusal::PossibleDataLoss { why: format!("{why}; see --accept-loss") }),
        }
    }
    for member in
        cluster.members.values().filter(|member| member.is_in_service() && member.server != new.server)
    {
        let held = facts.get(&member.server).map(ServerFacts::executed_or_received).or_else(|| {
            warnings.push(format!(
                "{} does not respond, and may have transactions that {name} lacks",
                member.address
            ));
            last_seen.watermarks.get(&member.server).map(|watermark| watermark.held.clone())
        });
        let Some(held) = held else { continue };
        // The servers are read at slightly different times, and the new primary is taking writes.
        let mut only_there = new_facts.executed.lost_since(&held);
        only_there = only_there.subtract(&only_there.written_by(&new.identity));
        if member.server != old.server {
            only_there = only_there.subtract(&only_there.written_by(&member.identity));
        }
        lost.merge(&only_there);
        if !only_there.is_empty() {
            let why = format!("{} has {only_there}, which {name} lacks", member.address);
            match accepts_loss {
                true => warnings.push(format!("{why}; it will be quarantined")),
                false => return Err(Refusal::PossibleDataLoss { why: format!("{why}; see --accept-loss") }),
            }
        }
    }
    Ok((lost, warnings))
}

/// Returns the declaration, and the transactions that the operator gives up.
fn plan_with_loss(
    cluster: &Cluster,
    new: &Member,
    (facts, last_seen): (&BTreeMap<ServerId, ServerFacts>, &LastSeen),
    accepts_loss: bool,
) -> Result<(Declaration, GtidSet), Refusal> {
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
    let (lost, mut warnings) = given_up(cluster, (old, new), new_facts, (facts, last_seen), accepts_loss)?;
    warnings.extend(cluster.history_loss_warning());
    let stays_behind = |member: &&Member| {
        member.is_in_service() && member.server != new.server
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
            Change::CreateRejoinTask {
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
        let command = ServerCommand::Unpair { channel: channel.name.clone() };
        let job = Job { server: new.server.clone(), kind: JobKind::Tend { command, back: None } };
        let why =
            format!("remove the channel of {name} from {}, with its unapplied relay log", channel.source);
        let start = Plan { stages: vec![vec![job]], ..Plan::default() }.into_operation(cluster, why.clone());
        (Change::StartOperation(Box::new(StartOperation { epoch: cluster.epoch + 1, ..start })), why)
    };
    let removals = new_facts.channels.iter().filter(has_lost_relay_log).map(remove);
    let repoints = removals.chain(cluster.members.values().filter(stays_behind).map(repoint)).collect();
    Ok((Declaration { change, repoints, warnings }, lost))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        replicated::{Command, Outcome, Phase},
        samples::{self, id},
    };
    use quorate_model::server::Flavor;

    fn plan_recovery(
        state: &State,
        cluster: &Cluster,
        new: &Member,
        facts: &BTreeMap<ServerId, ServerFacts>,
        accepts_loss: bool,
    ) -> Result<Declaration, Refusal> {
        plan_with_history(state, cluster, new, (facts, &LastSeen::default()), accepts_loss)
    }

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

    #[test]
    fn errant_changes_from_its_time_as_a_replica_must_be_accepted() {
        use crate::replicated::divergence::{ErrantRecord, Harm, Update};
        let (cluster, own) = (samples::cluster(Flavor::MySql, 3), samples::set(&format!("{}:1", id(2))));
        let mut state =
            State { clusters: [(cluster.id.clone(), cluster.clone())].into(), ..samples::state() };
        let mut facts: BTreeMap<_, _> = [2, 3].map(|n| (id(n), samples::facts(Flavor::MySql, n))).into();
        let new = facts.get_mut(&id(2)).unwrap();
        (new.read_only, new.super_read_only, new.channels) = (false, Some(false), Vec::new());
        new.executed.merge(&own);
        let declare = |state: &State, accepts| {
            plan_recovery(state, &cluster, &cluster.members[&id(2)], &facts, accepts)
        };
        assert!(declare(&state, false).is_ok(), "it has written as the primary");
        let record = ErrantRecord {
            seen: own.clone(),
            harm: Some(Harm::Data(own)),
            ..ErrantRecord::new(Flavor::MySql)
        };
        state.update_divergence(&cluster.id, Update::Errant(id(2), Some(Box::new(record))));
        assert!(matches!(declare(&state, false), Err(Refusal::PossibleDataLoss { .. })));
        assert!(declare(&state, true).is_ok());
    }

    #[test]
    fn what_the_nodes_have_seen_on_a_dead_server_is_a_known_loss() {
        let cluster = samples::cluster(Flavor::MySql, 3);
        let state = State { clusters: [(cluster.id.clone(), cluster.clone())].into(), ..samples::state() };
        let mut new = samples::facts(Flavor::MySql, 2);
        (new.read_only, new.super_read_only, new.channels) = (false, Some(false), Vec::new());
        let (facts, rejoin_tasks) = ([(id(2), new)].into(), samples::set(&format!("{}:1-20", id(1))));
        let mut last_seen = LastSeen { watermarks: samples::caught_up([3]), ..LastSeen::default() };
        last_seen.watermarks.get_mut(&id(3)).unwrap().held = rejoin_tasks.clone();
        let declare = |accepts_loss| {
            plan_with_history(&state, &cluster, &cluster.members[&id(2)], (&facts, &last_seen), accepts_loss)
        };
        assert!(matches!(declare(false), Err(Refusal::PossibleDataLoss { .. })));
        let Change::DeclarePrimary { decision, .. } = declare(true).unwrap().change else { panic!() };
        assert_eq!(decision.lost, rejoin_tasks);
    }

    #[test]
    fn a_declaration_keeps_replicas_by_position_if_markers_can_place_them() {
        let cluster = samples::cluster(Flavor::MariaDb, 3);
        let clusters = [(cluster.id.clone(), cluster.clone())].into();
        let mut state = State { clusters, ..samples::state() };
        let mut facts: BTreeMap<_, _> = [2, 3].map(|n| (id(n), samples::facts(Flavor::MariaDb, n))).into();
        facts.get_mut(&id(3)).unwrap().channels[0].by_gtid = false;
        let new = facts.get_mut(&id(2)).unwrap();
        (new.read_only, new.super_read_only, new.channels) = (false, None, Vec::new());
        for (binlog_marks_ms, repointed) in [(1_000, 1), (0, 0)] {
            state.policy.binlog_marks_ms = binlog_marks_ms;
            let planned = plan_recovery(&state, &cluster, &cluster.members[&id(2)], &facts, false).unwrap();
            let Change::DeclarePrimary { decision, .. } = &planned.change else { panic!() };
            assert_eq!((decision.special.by_position.is_some(), decision.siblings.len()), (true, repointed));
            let is_named = planned.warnings.iter().any(|it| it.contains("will replicate by GTID"));
            assert_eq!(is_named, binlog_marks_ms == 0, "{planned:?}");
            assert_eq!(decision.special.left_alone, []);
        }

        let mut stopped = Channel { receiver: Receiver::Stopped, ..facts[&id(3)].channels[0].clone() };
        stopped.read_position = stopped.executed_position.clone();
        facts.get_mut(&id(3)).unwrap().channels[0].read_position =
            (stopped.read_position.0.clone(), u64::MAX);
        facts.get_mut(&id(2)).unwrap().channels.push(stopped);
        let declare =
            |accepts_loss| plan_recovery(&state, &cluster, &cluster.members[&id(2)], &facts, accepts_loss);
        assert!(matches!(declare(false), Err(Refusal::PossibleDataLoss { .. })) && declare(true).is_ok());
    }

    #[test]
    fn a_declaration_is_a_published_recovery_that_repoints_what_the_guard_allows() {
        let mut cluster = samples::cluster(Flavor::MySql, 4);
        cluster.desired.stopped.insert(id(4), Default::default());
        cluster.desired.read_only_in_epoch = Some(cluster.epoch);
        let clusters = [(cluster.id.clone(), cluster.clone())].into();
        let mut state = State { clusters, ..samples::state() };
        let mut facts: BTreeMap<_, _> = [2, 3, 4].map(|n| (id(n), samples::facts(Flavor::MySql, n))).into();
        let new = facts.get_mut(&id(2)).unwrap();
        (new.read_only, new.super_read_only, new.channels) = (false, Some(false), Vec::new());
        let planned = plan_recovery(&state, &cluster, &cluster.members[&id(2)], &facts, false).unwrap();
        assert_eq!(planned.repoints, []);
        let (by, change) = ("anna".to_owned(), planned.change);
        let command = Command { at_ms: 1, wall_ms: 0, node: 1, term: 1, by, request_id: None, change };
        assert!(matches!(state.apply_entry(50, &command), Outcome::Done { id: 50, .. }));

        let (recovery, after) = (&state.recoveries[&50], &state.clusters[&cluster.id]);
        assert_eq!(
            (recovery.phase, after.active_recovery, &after.primary),
            (Phase::Published, Some(50), &Some(id(2)))
        );
        assert!(!recovery.has_had_owner() && !after.is_read_only_by_request());
        assert!(state.rejoin_task_of(&id(1)).is_some());
        let Decision { siblings, special, .. } = recovery.decision.as_ref().unwrap();
        assert_eq!(
            (siblings.len(), &siblings[0].target.server, &special.left_alone[0].0),
            (1, &id(3), &id(4))
        );
        assert!(matches!(state.apply_entry(51, &command), Outcome::Refused(Refusal::Outdated { .. })));
    }
}
