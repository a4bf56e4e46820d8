//! Keeps the outside channel on the primary, and on no other server.
//!
//! It is started on a new primary only after each former one has lost it, or refuses connections. A server that is merely
//! silent may be applying it behind a partition.

use std::collections::BTreeMap;

use super::applied::is_applied;
use crate::{
    refusal::Refusal,
    replicated::{State, channels::OutsideChannel, recovery::StepResult},
    structure::{Cluster, Member},
};
use quorate_model::{
    facts::{Channel, Receiver, ServerFacts},
    server::{Flavor, ServerId},
};

/// A reading of one server, with its outside channel.
#[derive(Debug, Clone)]
pub enum Reading {
    Facts(Box<ServerFacts>),
    /// Nothing listens on its port.
    Refused,
    Unknown,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Next<'a> {
    /// Stop and remove the channel on a former primary.
    Remove(&'a Member),
    /// Create the channel on the primary if necessary, and start it unless an operator had stopped it. The second field is the record to commit after that.
    Start(&'a Member, OutsideChannel),
    /// Bring the record up to date, unless it is.
    Record(OutsideChannel),
    /// Record that an operator has removed the channel from the primary.
    End(OutsideChannel),
    /// Delete the record, because no server has the channel any more.
    Forget,
}

/// Returns the next action. The readings must be newer than the cluster's last recovery.
pub fn next<'a>(
    state: &State,
    cluster: &'a Cluster,
    recorded: &OutsideChannel,
    readings: &BTreeMap<ServerId, Reading>,
) -> Next<'a> {
    let mut record = recorded.clone();
    let Some(primary) = cluster.primary_member() else { return Next::Record(record) };
    if let Some(old) = record.holder.take_if(|holder| *holder != primary.server) {
        record.former.insert(old);
        return Next::Record(record);
    }
    let channel_on = |server: &ServerId| match readings.get(server) {
        Some(Reading::Facts(facts)) => Some(recorded.find(cluster, server, facts)),
        _ => None,
    };
    record.former.retain(|server| {
        *server != primary.server && cluster.members.contains_key(server) && channel_on(server) != Some(None)
    });
    let former = || record.former.iter().filter_map(|server| cluster.members.get(server));
    let may_change = !state.is_observed(cluster);
    if let Some(member) = former().find(|member| may_change && channel_on(&member.server).is_some()) {
        return Next::Remove(member);
    }
    if record.is_ended {
        return if record.former.is_empty() { Next::Forget } else { Next::Record(record) };
    }
    let Some(Reading::Facts(facts)) = readings.get(&primary.server) else { return Next::Record(record) };
    let last_recovery = state.last_recovery_id(&cluster.id);
    let is_undisturbed = record.holder.is_some() && record.checked_after == last_recovery;
    let settled = OutsideChannel {
        holder: Some(primary.server.clone()),
        checked_after: last_recovery,
        trouble: None,
        ..record.clone()
    };
    let found = recorded.find(cluster, &primary.server, facts);
    match found {
        None if is_undisturbed => {
            return Next::End(OutsideChannel { is_ended: true, holder: None, ..settled });
        }
        Some(channel)
            if is_undisturbed
                || !(is_stopped(channel) || may_change && may_be_stopping(state, cluster, &record)) =>
        {
            let (by_gtid, is_stopped, trouble) =
                (channel.by_gtid, is_stopped(channel), trouble(primary, channel));
            let acknowledges = facts.semi_sync.replica_enabled == Some(true);
            return Next::Record(OutsideChannel { by_gtid, is_stopped, trouble, acknowledges, ..settled });
        }
        _ => {}
    }
    let undecided = former().find(|member| !matches!(readings.get(&member.server), Some(Reading::Refused)));
    let why = match undecided {
        _ if !may_change => "the cluster is only observed".to_owned(),
        Some(old) => format!(
            "{0} may still be applying it. Once you know that {0} is down, run `quorate forget {0}`, or go on by hand",
            old.address
        ),
        None if found.is_none() && !record.by_gtid => {
            "it uses no GTIDs. After a switchover, the recovery's steps show its position. After a failover, only the new \
             primary's data does, because the old primary may have applied more"
                .to_owned()
        }
        None if !facts.writable() && !cluster.is_read_only_by_request() => {
            "the primary is not writable yet".to_owned()
        }
        None => return Next::Start(primary, settled),
    };
    Next::Record(not_moved(cluster, record, &why))
}

/// Returns whether the last recovery may have left a stop of the primary's channel behind, which takes effect once the
/// applier is no longer blocked.
fn may_be_stopping(state: &State, cluster: &Cluster, record: &OutsideChannel) -> bool {
    let last = state.recoveries_of(&cluster.id).next_back();
    let Some(last) = last.filter(|it| record.holder.as_ref() == Some(&it.old_primary.server)) else {
        return false;
    };
    let address = last.old_primary.address.to_string();
    let is_open =
        last.steps.iter().any(|step| step.server == address && step.result() == StepResult::Unknown);
    is_open && !record.is_stopped && record.former.is_empty()
}

/// Refuses a switchover while the primary's relay log has transactions that the outside source may never send again.
/// Moving the channel deletes that relay log.
pub fn switchover_refusal(
    cluster: &Cluster,
    record: &OutsideChannel,
    primary: &ServerFacts,
) -> Option<Refusal> {
    let channel = record.find(cluster, cluster.primary.as_ref()?, primary)?;
    (channel.receiver != Receiver::Running && !is_applied(primary, channel)).then(|| {
        Refusal::Invalid(format!(
            "the primary is not connected to the outside source {}, and a switchover would delete what it has received \
             from there and not applied. Let it apply that, or remove the channel",
            channel.source
        ))
    })
}

fn is_stopped(channel: &Channel) -> bool {
    (channel.receiver == Receiver::Stopped && channel.receiver_error.is_none())
        || (!channel.applier_running && channel.applier_error.is_none())
}

fn trouble(primary: &Member, channel: &Channel) -> Option<String> {
    let why = match (&channel.applier_error, &channel.receiver_error) {
        _ if channel.replicates() => return None,
        (Some((code, _)), _) if !channel.applier_running => {
            format!("its SQL thread has failed with error {code}")
        }
        (_, Some((code, _))) => format!("its IO thread has error {code}"),
        _ if is_stopped(channel) => "an operator has stopped the channel. Start it, or remove it".to_owned(),
        _ => return None,
    };
    Some(format!("{} does not replicate from the outside source {}: {why}", primary.address, channel.source))
}

/// Returns the record with a problem that gives the reason, and the statement that an operator can run.
pub fn not_moved(cluster: &Cluster, record: OutsideChannel, why: &str) -> OutsideChannel {
    let (setup, primary) = (&record.setup, cluster.primary_member().map(|it| it.address.to_string()));
    let quoted = |text: &str| format!("'{}'", text.replace('\\', "\\\\").replace('\'', "''"));
    let (name, host, user) = (quoted(&setup.name), quoted(&setup.source.host), quoted(&setup.user));
    let position = match (record.by_gtid, cluster.flavor) {
        (true, Flavor::MySql) => "SOURCE_AUTO_POSITION=1",
        (true, Flavor::MariaDb) => "SOURCE_USE_GTID=slave_pos",
        (false, _) => "SOURCE_LOG_FILE='FILE', SOURCE_LOG_POS=POSITION",
    };
    let p = if cluster.flavor == Flavor::MySql { "SOURCE" } else { "MASTER" };
    let in_flavor = |option: &str| option.replacen("SOURCE_", &format!("{p}_"), 1);
    let options = format!(
        "{p}_HOST={host}, {p}_PORT={}, {p}_USER={user}, {p}_PASSWORD='...', {p}_SSL={}, {}",
        setup.source.port,
        u8::from(setup.tls.is_some()),
        position.replace("SOURCE", p)
    );
    let (statements, start) = match cluster.flavor {
        Flavor::MySql => (
            format!("CHANGE REPLICATION SOURCE TO {options} FOR CHANNEL {name}"),
            format!("START REPLICA FOR CHANNEL {name}"),
        ),
        Flavor::MariaDb => (format!("CHANGE MASTER {name} TO {options}"), format!("START SLAVE {name}")),
    };
    let mut others: Vec<String> =
        setup.set_options().map(|(it, value)| format!("{}={value}", in_flavor(it.keyword))).collect();
    others.extend(setup.tls.iter().flatten().map(|(option, value)| format!("{p}_{option}={value}")));
    let had = match others.is_empty() {
        true => String::new(),
        false => format!(" The channel also had {}.", others.join(", ")),
    };
    let mut needed: Vec<String> =
        setup.filters.iter().map(|(filter, list)| format!("{filter}={list}")).collect();
    let progress = record.progress.as_ref().filter(|it| !it.logged.contains(&it.applied));
    needed.extend(progress.map(|it| format!("gtid_slave_pos at {} or later", it.applied)));
    let then = match needed.is_empty() {
        true => format!("; {start}"),
        false => format!(". Start it only with {}", needed.join(" and ")),
    };
    let trouble = format!(
        "the channel from the outside source {} does not run on {}, because {why}.{had} To set it up there: {statements}{then}",
        setup.source,
        primary.unwrap_or_default()
    );
    OutsideChannel { trouble: Some(trouble), ..record }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        replicated::StepRecord,
        samples::{self, id},
    };
    use quorate_model::channel_setup::ChannelSetup;

    /// Returns the facts of server `n`, with a channel from server 9 whose threads run, or not.
    fn facts(n: u32, runs: Option<bool>) -> Reading {
        let channel = |runs| Channel {
            receiver: if runs { Receiver::Running } else { Receiver::Stopped },
            applier_running: runs,
            ..samples::channel(Flavor::MySql, 9)
        };
        let facts = samples::facts(Flavor::MySql, n);
        let channels = runs.map(channel).into_iter().collect();
        Reading::Facts(Box::new(ServerFacts { channels, read_only: false, super_read_only: None, ..facts }))
    }

    /// Returns a cluster whose primary is server 1, and the record of its channel.
    fn fed() -> (State, Cluster, OutsideChannel) {
        let (state, cluster) = (samples::state(), samples::cluster(Flavor::MySql, 3));
        let record =
            OutsideChannel::new(id(1), None, ChannelSetup::new("", samples::address(9), "repl"), true);
        (state, cluster, record)
    }

    #[test]
    fn the_channel_starts_on_a_new_primary_only_when_the_old_one_cannot_be_applying_it() {
        let (state, mut cluster, record) = fed();
        cluster.primary = Some(id(2));
        let Next::Record(record) = next(&state, &cluster, &record, &BTreeMap::new()) else { panic!() };
        let after =
            |record, old| next(&state, &cluster, record, &[(id(1), old), (id(2), facts(2, None))].into());
        for runs in [true, false] {
            assert_eq!(after(&record, facts(1, Some(runs))), Next::Remove(&cluster.members[&id(1)]));
        }
        assert!(matches!(after(&record, facts(1, None)), Next::Start(_, then) if then.former.is_empty()));
        assert!(
            matches!(after(&record, Reading::Refused), Next::Start(_, then) if then.former.contains(&id(1)))
        );
        let by_position = OutsideChannel { by_gtid: false, ..record.clone() };
        for (record, old) in [(&record, Reading::Unknown), (&by_position, Reading::Refused)] {
            let Next::Record(waiting) = after(record, old) else { panic!() };
            assert!(waiting.trouble.unwrap().contains("CHANGE REPLICATION SOURCE TO"));
        }
    }

    #[test]
    fn only_what_a_recovery_has_stopped_is_started_again() {
        let (state, cluster, record) = fed();
        let on_primary = |record, runs| next(&state, &cluster, record, &[(id(1), facts(1, runs))].into());
        assert_eq!(on_primary(&record, Some(true)), Next::Record(record.clone()));
        assert!(matches!(on_primary(&record, None), Next::End(_)));
        let Next::Record(stopped) = on_primary(&record, Some(false)) else { panic!() };
        assert!(stopped.is_stopped && stopped.trouble.is_some());
        let [running, stopped] =
            [record.clone(), stopped].map(|it| OutsideChannel { checked_after: Some(7), ..it });
        assert!(matches!(on_primary(&running, Some(false)), Next::Start(..)));
        assert!(matches!(on_primary(&stopped, Some(false)), Next::Start(_, it) if it.is_stopped));
    }

    #[test]
    fn a_former_primary_loses_the_channel_after_the_migration_has_ended() {
        let (state, cluster, mut record) = fed();
        record.former.insert(id(2));
        let with =
            |record, old| next(&state, &cluster, record, &[(id(1), facts(1, None)), (id(2), old)].into());
        let Next::End(ended) = with(&record, Reading::Refused) else { panic!() };
        assert_eq!(with(&ended, Reading::Refused), Next::Record(ended.clone()));
        assert_eq!(with(&ended, facts(2, Some(true))), Next::Remove(&cluster.members[&id(2)]));
        assert_eq!(with(&ended, facts(2, None)), Next::Forget);
    }

    #[test]
    fn a_switchover_keeps_the_relay_log_of_a_lost_source() {
        let (_, cluster, record) = fed();
        for (is_lost, has_backlog) in [(true, true), (true, false), (false, true)] {
            let Reading::Facts(mut primary) = facts(1, Some(!is_lost)) else { panic!() };
            primary.executed = samples::set(&format!("{}:1-5", id(9).0));
            primary.channels[0].received =
                samples::set(&format!("{}:1-{}", id(9).0, 5 + u8::from(has_backlog)));
            assert_eq!(switchover_refusal(&cluster, &record, &primary).is_some(), is_lost && has_backlog);
        }
    }

    #[test]
    fn a_stop_with_an_unknown_result_is_not_taken_for_an_operators() {
        for (result, restarts) in [(StepResult::Done, false), (StepResult::Unknown, true)] {
            let (mut state, cluster, record) = fed();
            let mut recovery = samples::recovery(Flavor::MySql);
            recovery.steps.push(StepRecord {
                step: "make_read_only".into(),
                server: samples::address(1).to_string(),
                node: 1,
                outcome: String::new(),
                at_ms: 0,
                took_ms: 0,
                result: Some(result),
            });
            state.recoveries.insert(recovery.id, recovery);
            let next = next(&state, &cluster, &record, &[(id(1), facts(1, Some(true)))].into());
            assert_eq!(matches!(next, Next::Start(..)), restarts, "{next:?}");
        }
    }
}
