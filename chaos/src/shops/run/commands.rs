//! Runs the operator's `quorate` commands, each after its dry run, and remembers what they hold.

use super::Run;
use crate::{
    group::{PLANNED_CHANGES, SWITCHOVER_ATTEMPTS},
    shops::{
        check::{
            Violation,
            predictions::{self, Answer},
        },
        snapshot::SemiSync,
        story::{CLUSTER, Target},
    },
    wait, wall,
};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::time::Duration;

/// The time in seconds after which the operator gives up waiting for a command.
const COMMAND_TIMEOUT: &str = "60";
const EXIT_USAGE: i32 = 2;
/// The commands that have no `--dry-run`.
const WITHOUT_DRY_RUN: [&str; 6] =
    ["downtime", "maintenance", "recoveries-enabled", "promotion-rule", "nodes", "ack"];
/// Reasons that describe the moment rather than the cluster, so that a dry run cannot foresee them.
const MOMENTARY: [&str; 5] = ["LONG_STATEMENT", "NO_LEADER", "NO_QUORUM", "FATE_UNKNOWN", "NO_ANSWER"];
/// The reasons with which a locked or lagging candidate is refused.
const OF_LOCKS: [&str; 2] = ["NO_SAFE_CANDIDATE", "INVALID_ARGUMENT"];
/// The cause of a switchover's rollback if a lock was taken on its candidate after the start, and of a drill's refusal.
const LATE_LOCK: &str = "writes would wait for a lock";
/// The refusal of a candidate that is still catching up.
const LAGS: &str = " lags by ";
/// A plan's warning about a stopped candidate, and the cause of the rollback that it announces.
const MUST_CATCH_UP: &str = "must catch up while writes pause";
const NOT_CAUGHT_UP: &str = "did not apply its relay log within";
/// A plan's warning about starting an SQL thread that has failed.
const FAILS_AGAIN: &str = "will fail again unless the cause is fixed";
/// What precedes the GTIDs in the failure of a reseed whose recipient is still being written to.
const STILL_WRITTEN: &str = "keeps taking writes despite read_only (";
/// The error of an applier on a copy that was made while the application had its temporary table.
const NO_TEMPORARY_TABLE: &str = "'app.scratch' doesn't exist";
/// The problems that refuse a drill but end without an operator, and how long the operator waits for that.
const PASSING_PROBLEMS: [&str; 2] = ["ReplicaSemiSyncDrift", "PausedPrimary"];
const PROBLEMS_PASS_WITHIN: Duration = Duration::from_secs(12);

impl Run<'_> {
    /// Runs `quorate --json` against the nodes that can be reached, and returns its exit code and both outputs.
    pub(super) async fn run_quorate(&self, args: &[&str]) -> Result<(i32, String, String)> {
        if self.env.group.endpoints().is_empty() {
            return Ok((-1, String::new(), "no node can be reached".into()));
        }
        let (program, flags) = self.env.group.client();
        let mut command = std::process::Command::new("timeout");
        command.args(["-k", "1", COMMAND_TIMEOUT]).arg(program).args(flags).arg("--json").args(args);
        command.stdin(std::process::Stdio::null());
        let output = tokio::task::spawn_blocking(move || command.output()).await?.context("run quorate")?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Ok((output.status.code().unwrap_or(-1), text(&output.stdout), text(&output.stderr)))
    }

    /// Runs a command and notes its result in the journal.
    pub(super) async fn quorate(&self, args: &[&str]) -> Result<Answer> {
        let (code, stdout, stderr) = self.run_quorate(args).await?;
        let output: Value = serde_json::from_str(&stdout).unwrap_or_default();
        let error: Value =
            stderr.lines().find_map(|line| serde_json::from_str(line).ok()).unwrap_or_default();
        let read = |it: &Value| Some((it["reason"].as_str()?.to_owned(), it["text"].as_str()?.to_owned()));
        let refusal = match code {
            0 => read(&output["blocked_by"][0]),
            _ => read(&error["error"])
                .or_else(|| Some(("NO_ANSWER".into(), format!("exit code {code}: {stderr}")))),
        };
        let result = refusal.as_ref().map_or("done".into(), |(reason, text)| format!("{reason}: {text}"));
        ensure!(code != EXIT_USAGE, "`quorate {}` is no valid command: {result}", args.join(" "));
        self.note(format!("quorate {}: {result}", args.join(" ")));
        Ok(Answer { refusal, output })
    }

    /// Runs a command of the story. Its dry run must agree with it, unless a second fault may intervene.
    pub(super) async fn command(&self, words: &[String], is_disturbed: bool) -> Result<Outcome> {
        let mut args = Vec::new();
        for word in words {
            args.push(match Target::parse(word).filter(|target| !target.is_node()) {
                Some(target) => self.servers(target).await[0].address(),
                None => word.clone(),
            });
        }
        let borrowed: Vec<&str> = args.iter().map(String::as_str).collect();
        if borrowed[0] == "drill" {
            // Such a problem could otherwise end between the dry run and the run. If it stays, both are refused.
            let _ = wait::until("the end of passing problems", PROBLEMS_PASS_WITHIN, async || {
                let (_, listed, _) = self.run_quorate(&["problems"]).await.ok()?;
                PASSING_PROBLEMS.iter().all(|code| !listed.contains(code)).then_some(())
            })
            .await;
        }
        let group = &self.env.group;
        if PLANNED_CHANGES.contains(&borrowed[0]) {
            group.long_transactions.suspend().await;
        }
        let is_momentary =
            |answer: &Answer| answer.refusal.as_ref().is_some_and(|it| MOMENTARY.contains(&&*it.0));
        let mut attempts = 1..SWITCHOVER_ATTEMPTS;
        let (plan, run) = loop {
            let plan = match WITHOUT_DRY_RUN.contains(&borrowed[0]) {
                true => None,
                false => Some(self.quorate(&[&borrowed[..], &["--dry-run"]].concat()).await?),
            };
            let run = self.supervised(&borrowed).await?;
            if run.refusal.as_ref().is_none_or(|it| it.0 != MOMENTARY[0]) || attempts.next().is_none() {
                break (plan, run);
            }
        };
        group.long_transactions.resume();
        let text = plan.as_ref().map(|plan| plan.output.to_string()).unwrap_or_default();
        let named = self
            .latest
            .servers
            .iter()
            .filter(|it| text.contains(&format!("{} will replicate by GTID", it.address)));
        let switched_to_gtids = named.map(|server| server.number).collect();
        let plan = plan.filter(|plan| !is_disturbed && !is_momentary(plan) && !is_momentary(&run));
        let may_be_locked = |answer: &Answer| {
            self.ledger.has_passing_locks
                && answer.refusal.as_ref().is_some_and(|it| {
                    OF_LOCKS.contains(&&*it.0)
                        || ["NOT_SUCCEEDED", "NOT_READY_FOR_DRILL"].contains(&&*it.0)
                            && it.1.contains(LATE_LOCK)
                })
        };
        let plan = plan.filter(|plan| !may_be_locked(plan) && !may_be_locked(&run));
        let says =
            |answer: &Answer, cause: &str| answer.refusal.as_ref().is_some_and(|it| it.1.contains(cause));
        let is_announced = text.contains(MUST_CATCH_UP) && says(&run, NOT_CAUGHT_UP)
            || text.contains(FAILS_AGAIN) && run.refusal.as_ref().is_some_and(|it| it.0 == "NOT_SUCCEEDED");
        let lacks_table = self.ledger.has_temporary_tables
            && borrowed[0] == "reseed"
            && run.output.to_string().contains(NO_TEMPORARY_TABLE);
        let plan = plan.filter(|_| !lacks_table);
        let plan = plan.filter(|plan| !is_announced && !says(plan, LAGS) && !self.has_met_a_heartbeat(&run));
        let violation =
            plan.and_then(|plan| predictions::dry_run(&self.latest, &words.join(" "), &plan, &run));
        Ok(Outcome { args, is_done: run.refusal.is_none(), violation, switched_to_gtids })
    }

    /// Returns whether a command has failed only because of a heartbeat that was written through `read_only` meanwhile.
    fn has_met_a_heartbeat(&self, run: &Answer) -> bool {
        let Some(writer) = self.ledger.heartbeat_writer else { return false };
        let heartbeats = format!("{writer}-{}-", self.env.topology.server(writer).server_id());
        let are_heartbeats = |gtids: &str| gtids.split(',').all(|gtid| gtid.starts_with(&heartbeats));
        let output = run.output.to_string();
        let written = output.split_once(STILL_WRITTEN).and_then(|(_, rest)| rest.split(')').next());
        let lost = run.output["lost"].as_str().filter(|_| run.output["state"] == "succeeded");
        run.refusal.is_some()
            && (written.is_some_and(|it| it.contains(&heartbeats)) || lost.is_some_and(are_heartbeats))
    }

    /// Runs a command. During a reseed, it also restarts the recipient as systemd would.
    async fn supervised(&self, args: &[&str]) -> Result<Answer> {
        let servers = &self.env.topology.servers;
        let recipient =
            servers.iter().find(|it| args[0] == "reseed" && args.contains(&it.address().as_str()));
        match recipient
            .filter(|server| server.is_running())
            .zip(self.env.group.node_spec().database_hosts.as_ref())
        {
            Some((recipient, hosts)) => hosts.supervise(&self.env, recipient, self.quorate(args)).await,
            None => self.quorate(args).await,
        }
    }

    /// Records in the ledger what a command may have caused even if it has failed or got no answer.
    pub(super) fn record_attempt(&mut self, args: &[String]) {
        let args: Vec<&str> = args.iter().map(String::as_str).collect();
        let requests = &mut self.ledger.requests;
        match args[..] {
            ["drain", server, ..] | ["downtime", server, "--for", ..] => {
                requests.downtimes.extend(self.latest.at(server).map(|it| it.number));
            }
            ["maintenance", _, "--for", ..] => requests.has_maintenance = true,
            ["recoveries-enabled", "off", ..] => requests.has_disabled_recoveries = true,
            ["failover", ..] => {
                self.ledger.has_forced_failover = true;
                self.ledger.has_waived_loss |= args.contains(&"loss");
            }
            ["semi-sync", "off", ..] => self.ledger.has_been_asynchronous = true,
            _ => {}
        }
    }

    /// Records in the ledger what a successful command has asked for, and how to release it.
    pub(super) fn record_command(&mut self, args: &[String]) {
        let args: Vec<&str> = args.iter().map(String::as_str).collect();
        let number = |address: &str| self.latest.at(address).map(|server| server.number).unwrap_or_default();
        if let ["reseed" | "confirm", server, ..] = args[..] {
            self.injected.borrow_mut().crashed.remove(&number(server));
        }
        let release = match args[..] {
            ["replica", "stop", server] => {
                self.ledger.stopped.insert(number(server));
                format!("replica start {server}")
            }
            ["detach", server] => {
                self.ledger.stopped.insert(number(server));
                format!("attach {server}")
            }
            ["replica", "start" | "restart", server] | ["attach" | "reseed", server, ..] => {
                self.ledger.stopped.remove(&number(server));
                return;
            }
            ["read-only", "on", server] if self.latest.primary().is_some_and(|it| it.address == server) => {
                self.ledger.read_only_since_ms.get_or_insert(wall::now());
                "read-only off primary".into()
            }
            ["drain", server, ..] => format!("return {server}"),
            ["downtime", server, "--for", ..] => format!("downtime {server} --end"),
            ["maintenance", _, "--for", ..] => format!("maintenance {CLUSTER} --end"),
            ["recoveries-enabled", "off", ..] => "recoveries-enabled on".into(),
            ["downtime", server, "--end"] => {
                self.ledger.requests.downtimes.remove(&number(server));
                return;
            }
            ["maintenance", _, "--end"] => return self.ledger.requests.has_maintenance = false,
            ["recoveries-enabled", "on", ..] => return self.ledger.requests.has_disabled_recoveries = false,
            ["promotion-rule", server, rule, ..] => {
                self.ledger.requests.rules.insert(number(server), rule.into());
                return;
            }
            ["errant", server, "--adopt", ..] => {
                self.ledger.requests.adopted.insert(number(server));
                return;
            }
            ["semi-sync", "on", ..] => {
                let acks =
                    args.iter().skip_while(|it| **it != "--acks").nth(1).and_then(|it| it.parse().ok());
                let across_datacenters = args.contains(&"--across-datacenters");
                return self.ledger.semi_sync =
                    Some(SemiSync { acks: acks.unwrap_or(1), across_datacenters });
            }
            ["semi-sync", "off", ..] => return self.ledger.semi_sync = None,
            ["pair", _] => return self.ledger.is_paired = true,
            ["delay", server, _] => {
                let given =
                    self.ledger.given.get_mut(&number(server)).and_then(|given| given.channel.as_mut());
                return given.into_iter().for_each(|options| drop(options.remove("SQL_Delay")));
            }
            _ => return,
        };
        self.releases.push(release.split(' ').map(Into::into).collect());
    }
}

/// The result of a command of the story.
pub struct Outcome {
    /// Its arguments, with the targets' addresses.
    pub args: Vec<String>,
    pub is_done: bool,
    pub violation: Option<Violation>,
    /// The servers of which its dry run has said that they will use GTIDs instead of positions.
    pub switched_to_gtids: Vec<usize>,
}
