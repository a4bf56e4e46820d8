//! Checks that the simulated servers behave like real ones. Scripts of statements and faults run on the
//! simulation and on real MySQL and MariaDB servers, and their observations are compared line by line. If no
//! real server is installed, only the simulated half runs.
//!
//! Set `QUORATE_SCRIPT` to a part of a name to run only the matching scripts.

mod executors;
mod line;
mod mariadb_12;
mod observations;
mod on_live;
mod on_sim;
mod scripts;
mod simulation_only;
mod sql;

use crate::servers as live;
use std::collections::BTreeMap;

use line::{Condition, Script, ScriptAction};
use live::Install;
use quorate_core::step::{Action, SourceOptions};
use quorate_model::{facts::ServerFacts, gtid::GtidSet, server::Flavor};

/// Returns whether a server's facts satisfy a condition. `other` is the executed set of the server that the
/// condition refers to.
fn condition_holds(facts: &ServerFacts, fact: &Condition, other: Option<&GtidSet>) -> bool {
    let channel = facts.channels.first();
    match fact {
        Condition::HasApplied(_) => other.is_some_and(|other| facts.executed.contains(other)),
        Condition::HasReceived(_) => other.is_some_and(|other| facts.executed_or_received().contains(other)),
        Condition::Receiver(state) => channel.is_some_and(|channel| channel.receiver == *state),
        Condition::ReceiverFailed => channel.is_some_and(|channel| channel.receiver_error.is_some()),
        Condition::ReceiverError(code) => {
            channel.is_some_and(|c| c.receiver_error.as_ref().is_some_and(|(seen, _)| seen == code))
        }
        Condition::ApplierStopped => channel.is_some_and(|channel| !channel.applier_running),
        Condition::Ackers(n) => facts.semi_sync.source_clients == Some(*n),
        Condition::ReadOnly => facts.read_only,
        Condition::Heartbeat => channel.is_some_and(|channel| channel.heartbeats > Some(0)),
        Condition::SemiSync(on) => facts.semi_sync.source_status == Some(*on),
        Condition::CommitsWait | Condition::Busy(_) => {
            unreachable!("this condition cannot be derived from facts")
        }
    }
}

/// Converts a script's action into an executor action. `executed` holds the GTID set last read from each
/// server.
fn action(
    flavor: Flavor,
    script_action: &ScriptAction,
    source: impl Fn(usize) -> SourceOptions,
    executed: &BTreeMap<usize, GtidSet>,
) -> Action {
    let channel = String::new();
    let executed_by = |server: &Option<usize>| {
        let known = server.and_then(|server| executed.get(&server).cloned());
        known.unwrap_or_else(|| GtidSet::empty(flavor))
    };
    match script_action {
        ScriptAction::StopReceiver => Action::StopReceiver { channel },
        ScriptAction::StartReceiver => Action::StartReceiver { channel },
        ScriptAction::RestartReceiver => Action::RestartReceiver { channel },
        ScriptAction::ReadFacts | ScriptAction::ReadFactsOf(_) => Action::ReadFacts,
        ScriptAction::Fence => Action::Fence,
        ScriptAction::Unfence(acks) => {
            Action::Unfence { semi_sync_acks: *acks, must_hold: executed_by(&None) }
        }
        ScriptAction::Drain(server) => Action::Drain { channel, until: executed_by(server) },
        ScriptAction::Detach(server) => Action::Detach { channel, until: executed_by(server) },
        ScriptAction::Point(to, semi_sync_replica, wait, position) => {
            let mut options = source(*to);
            if *position && flavor == Flavor::MariaDb {
                options.gtid_slave_pos = Some(executed_by(&Some(*to)).position().to_string());
            }
            Action::Point { channel, options, semi_sync_replica: *semi_sync_replica, wait: *wait }
        }
        ScriptAction::EnableSemiSync(acks) => Action::EnableSemiSyncSource { acks: *acks },
        ScriptAction::DisableSemiSync => Action::DisableSemiSyncSource,
        ScriptAction::MakeWritable => Action::MakeWritable { must_hold: executed_by(&None) },
        ScriptAction::Promote(server) => {
            Action::Promote { channel, must_hold: executed_by(server), test_row: Some(("r1".into(), 2)) }
        }
        ScriptAction::MakeReadOnly(lock_wait_s) => Action::MakeReadOnly { lock_wait_s: *lock_wait_s },
        ScriptAction::VerifyWrite(epoch) => Action::VerifyWrite { recovery: "r1".into(), epoch: *epoch },
        ScriptAction::ListBlockers(older_than_ms) => Action::ListBlockers { older_than_ms: *older_than_ms },
        ScriptAction::KillWriters => Action::KillWriters,
        ScriptAction::KillPredecessors => Action::KillPredecessors,
        ScriptAction::Tend(command) => Action::Tend(command.clone()),
    }
}

/// Describes the first three lines in which two runs differ, if any.
fn difference(simulated: &[String], real: &[String]) -> Option<String> {
    let rows = simulated.len().max(real.len());
    let line = |run: &[String], at: usize| run.get(at).cloned().unwrap_or_else(|| "(nothing)".to_owned());
    let differ = |at: &usize| simulated.get(*at) != real.get(*at);
    let describe =
        |at: usize| format!("  simulated: {}\n  real:      {}", line(simulated, at), line(real, at));
    let all: Vec<String> = (0..rows).filter(differ).map(describe).take(3).collect();
    (!all.is_empty()).then(|| all.join("\n"))
}

/// Runs all scripts for one flavor and describes those whose simulated and real runs differ.
async fn compare(flavor: Flavor) -> Option<String> {
    let name_filter = std::env::var("QUORATE_SCRIPT").unwrap_or_default();
    let chosen: Vec<Script> = scripts::all()
        .into_iter()
        .filter(|script| script.flavors.contains(&flavor) && script.name.contains(&name_filter))
        .collect();
    // The simulated executors have a runtime of their own, which cannot start on a thread of this one.
    let simulate = || chosen.iter().map(|script| on_sim::run(script, flavor)).collect();
    let simulated: Vec<Vec<String>> = std::thread::scope(|scope| scope.spawn(simulate).join()).unwrap();
    let install = Install::find(flavor)?;
    let mut env = on_live::LiveServers::start(&install).await;
    let mut mismatches = Vec::new();
    for (script, simulated) in chosen.iter().zip(&simulated) {
        let began = std::time::Instant::now();
        let real = env.run(script, simulated).await;
        eprintln!("{flavor}: {} ({} ms)", script.name, began.elapsed().as_millis());
        if let Some(difference) = difference(simulated, &real) {
            mismatches.push(format!("{}:\n{difference}", script.name));
        }
    }
    let all = chosen.len();
    (!mismatches.is_empty()).then(|| {
        format!("{flavor}: {} of {all} scripts differ:\n{}", mismatches.len(), mismatches.join("\n"))
    })
}

/// The two flavors run concurrently, because the scripts spend most of their time waiting.
#[tokio::test(flavor = "multi_thread")]
async fn the_simulated_servers_are_like_the_real_ones() {
    let (mysql, mariadb) = tokio::join!(compare(Flavor::MySql), compare(Flavor::MariaDb));
    let wrong: Vec<String> = mysql.into_iter().chain(mariadb).collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
