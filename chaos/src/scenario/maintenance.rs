//! Random maintenance on a semi-sync cluster under load. The run's seed chooses every action and every server.

use super::{Scenario, desired_state::turn_semi_sync_on, settle::wait_until_settled};
use crate::{record::Outcome, server::Server, test_env::TestEnv, wait, wall};
use anyhow::{Context, Result};
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

pub const ALL: &[Scenario] = &[Scenario::new(
    "random-maintenance",
    "Servers of a semi-sync cluster are restarted, drained, returned, moved, attached and killed at random under load: no \
     acknowledged write is lost, and no commit hangs without a problem that says why",
    |env| Box::pin(random_maintenance(env)),
)
.with_duration(Duration::from_secs(300))
.with_outcomes(&[Outcome::Recovered, Outcome::Cancelled, Outcome::Nothing])
.losing_nothing()
// A rebuilt server has its donor's binlogs, whose times are those of the applier. Acknowledgements still may
// not overlap.
.with_two_writers()];

/// When no write has been acknowledged for this long, a problem must say why. Quorate promises one within 5 s.
const EXPLAINED_WITHIN: Duration = Duration::from_secs(8);
/// Problems that say why a cluster takes no writes, besides those of critical severity.
const EXPLANATIONS: [&str; 5] = [
    "LockedSemiSyncPrimary",
    "PrimaryWithTooFewAckers",
    "PrimaryCannotCommit",
    "ReadOnlyPrimary",
    "PausedPrimary",
];
/// The most servers that are down at the same time.
const MAX_DOWN: usize = 2;
const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Clone, Copy, Debug)]
enum Action {
    Restart,
    Kill,
    Drain,
    Return,
    Move,
    /// `quorate detach`; `quorate attach` follows a few actions later.
    Detach,
    /// The server is rebuilt from a copy of a replica, and attached without Quorate.
    Rebuild,
}

const ACTIONS: [Action; 7] = [
    Action::Restart,
    Action::Kill,
    Action::Drain,
    Action::Return,
    Action::Move,
    Action::Detach,
    Action::Rebuild,
];

async fn random_maintenance(env: &mut TestEnv<'_>) -> Result<()> {
    turn_semi_sync_on(env).await?;
    // Failovers follow each other far more closely than the default policy allows.
    env.group.json_with_retry(&["policy", "set", "block_for_ms=1", "breaker_recoveries=1000"]).await?;
    let cluster =
        env.group.json(&["clusters"]).await?[0]["cluster"].as_str().context("no cluster")?.to_owned();
    env.mark_fault();
    env.confirm_fault();
    let rng = StdRng::seed_from_u64(env.rng.random());
    let mut operator = Operator::new(env, &cluster, rng);
    let mut hangs = Vec::new();
    let result = tokio::select! {
        result = operator.work() => result,
        never = watch_for_hangs(env, &cluster, &mut hangs) => match never {},
    };
    let log = operator.log;
    let summary = format!("{} actions", log.len());
    env.actions.extend(log);
    env.record.violations.extend(hangs);
    // Also after an error: the checks must know which server is the primary now.
    env.record.reason = summary;
    wait_until_settled(env).await?;
    result
}

/// Adds a line to `hangs` for each period in which no write is acknowledged and no problem says why.
async fn watch_for_hangs(
    env: &TestEnv<'_>,
    cluster: &str,
    hangs: &mut Vec<String>,
) -> std::convert::Infallible {
    let mut count = env.client().count();
    // The last time at which a write was acknowledged or a problem explained why none was.
    let mut accounted_for = Instant::now();
    let mut is_reported = false;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let asked = Instant::now();
        if env.client().count() > count {
            (count, accounted_for, is_reported) = (env.client().count(), asked, false);
            continue;
        }
        let topology = env.group.json(&["topology", cluster]).await.unwrap_or_default();
        let problems = topology["problems"].as_array().cloned().unwrap_or_default();
        let explains =
            |p: &Value| p["severity"] == "critical" || EXPLANATIONS.iter().any(|code| p["code"] == *code);
        if problems.iter().any(explains) {
            accounted_for = Instant::now();
        } else if asked - accounted_for > EXPLAINED_WITHIN && !is_reported {
            is_reported = true;
            let codes: Vec<&Value> = problems.iter().map(|problem| &problem["code"]).collect();
            hangs.push(format!(
                "at {:.0} (Unix ms) no write had been acknowledged for {EXPLAINED_WITHIN:?} and no problem said why: \
                 primary {}, problems {}",
                wall::now(),
                topology["primary"],
                serde_json::json!(codes),
            ));
        }
    }
}

/// A careless operator that tries any action on any server and accepts every refusal.
struct Operator<'a, 's> {
    env: &'a TestEnv<'s>,
    cluster: &'a str,
    rng: StdRng,
    /// Killed servers, each with the number of actions after which it is started again.
    down: BTreeMap<usize, u32>,
    /// Detached servers, each with the number of actions after which it is attached again.
    detached: BTreeMap<usize, u32>,
    drained: BTreeSet<usize>,
    /// What was done, and when (Unix milliseconds).
    log: Vec<(f64, String)>,
}

impl<'a, 's> Operator<'a, 's> {
    fn new(env: &'a TestEnv<'s>, cluster: &'a str, rng: StdRng) -> Self {
        let (down, detached, drained, log) = Default::default();
        Operator { env, cluster, rng, down, detached, drained, log }
    }

    async fn work(&mut self) -> Result<()> {
        let end = Instant::now() + self.env.duration;
        while Instant::now() < end {
            // Drawn whether they are needed or not, so that a seed gives the same sequence whatever the
            // cluster does.
            let action = *ACTIONS.choose(&mut self.rng).context("no action")?;
            let (server, other) = (self.any_server(), self.any_server());
            let (actions_until_undone, pause_ms) =
                (self.rng.random_range(1..=3), self.rng.random_range(300..3_000));
            self.perform(action, &server, &other, actions_until_undone).await?;
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
            self.undo_what_is_due().await?;
            self.rebuild_quarantined().await?;
        }
        self.down.values_mut().chain(self.detached.values_mut()).for_each(|left| *left = 0);
        self.undo_what_is_due().await?;
        self.return_drained().await
    }

    fn any_server(&mut self) -> Arc<Server> {
        self.env.topology.server(self.rng.random_range(1..=self.env.topology.servers.len()))
    }

    async fn perform(
        &mut self,
        action: Action,
        server: &Server,
        other: &Server,
        undo_after: u32,
    ) -> Result<()> {
        let (address, number) = (server.address(), server.number);
        match action {
            Action::Restart if server.is_running() => {
                self.note(format!("restart server {number}"));
                server.shut_down().await?;
                server.boot(self.env.run_dir).await?;
            }
            Action::Kill if server.is_running() && self.down.len() < MAX_DOWN => {
                self.note(format!("kill server {number}"));
                server.kill().await?;
                self.down.insert(number, undo_after);
            }
            Action::Restart | Action::Kill => {}
            Action::Drain => {
                // A drain that fails may have set its downtime all the same.
                self.run(&["drain", &address, "--for", "1h", "--why", "random maintenance"]).await?;
                self.drained.insert(number);
            }
            Action::Return => self.return_drained().await?,
            Action::Move if number == other.number => drop(self.run(&["move", &address, "--up"]).await?),
            Action::Move => drop(self.run(&["move", &address, "--below", &other.address()]).await?),
            Action::Detach => {
                if self.run(&["detach", &address]).await? {
                    self.detached.insert(number, undo_after);
                }
            }
            Action::Rebuild => self.rebuild(server).await?,
        }
        Ok(())
    }

    async fn undo_what_is_due(&mut self) -> Result<()> {
        for number in take_due(&mut self.down) {
            self.note(format!("start server {number}"));
            self.env.topology.server(number).boot(self.env.run_dir).await?;
        }
        for number in take_due(&mut self.detached) {
            if !self.run(&["attach", &self.env.topology.server(number).address()]).await? {
                self.detached.insert(number, 2);
            }
        }
        Ok(())
    }

    async fn return_drained(&mut self) -> Result<()> {
        for number in self.drained.clone() {
            if self.run(&["return", &self.env.topology.server(number).address()]).await? {
                self.drained.remove(&number);
            }
        }
        Ok(())
    }

    /// Rebuilds former primaries that hold unacknowledged transactions; otherwise the cluster would run out
    /// of servers.
    async fn rebuild_quarantined(&mut self) -> Result<()> {
        let topology = self.env.group.json(&["topology", self.cluster]).await.unwrap_or_default();
        let problems = topology["problems"].as_array().into_iter().flatten();
        for problem in problems.filter(|problem| problem["code"] == "QuarantinedServer") {
            let servers = &self.env.topology.servers;
            if let Some(server) = servers.iter().find(|server| problem["server"] == server.address()) {
                self.rebuild(server).await?;
            }
        }
        Ok(())
    }

    /// Replaces a server's data by a cold copy of a healthy replica's. Does nothing unless the primary takes
    /// writes and there is such a replica: destroying the last copy of a write is not maintenance.
    async fn rebuild(&mut self, server: &Server) -> Result<()> {
        let Some((primary, donor)) = self.primary_and_donor(server).await else { return Ok(()) };
        self.note(format!("rebuild server {} from server {}", server.number, donor.number));
        server.shut_down().await?;
        self.down.remove(&server.number);
        if !self.run(&["forget", "--server", &server.address()]).await? {
            return server.boot(self.env.run_dir).await;
        }
        self.detached.remove(&server.number);
        self.drained.remove(&server.number);
        donor.shut_down().await?;
        server.restore_from(&donor)?;
        tokio::try_join!(donor.boot(self.env.run_dir), server.boot(self.env.run_dir))?;
        // The copy replicates from its donor's source, unless that has failed in the meantime.
        let _ = wait::every(POLL_INTERVAL, "the copy to replicate", Duration::from_secs(5), async || {
            server.follows(&primary).await.then_some(())
        })
        .await;
        self.run(&["discover", &server.address()]).await.map(drop)
    }

    /// Returns the primary's address and a replica of it that has every write which `server` ever acknowledged.
    async fn primary_and_donor(&self, server: &Server) -> Option<(String, Arc<Server>)> {
        let topology = self.env.group.json(&["topology", self.cluster]).await.ok()?;
        let address = topology["primary"].as_str().filter(|primary| *primary != server.address())?;
        let primary = self.env.topology.servers.iter().find(|s| s.address() == address)?;
        let acks = self.env.client().acks();
        let latest =
            acks.last().filter(|ack| ack.server == primary.number && ack.at.elapsed().as_secs() < 1)?;
        let has_latest = format!("SELECT id FROM app.writes WHERE id={}", latest.id);
        for donor in self.env.topology.others(server.number) {
            if donor.is_running() && donor.follows(address).await {
                let mut session = donor.root(Duration::from_secs(2));
                let applied = wait::until("the donor to catch up", Duration::from_secs(1), async || {
                    session.value(&has_latest).await.ok()?
                });
                if applied.await.is_ok() {
                    return Some((address.to_owned(), donor));
                }
            }
        }
        None
    }

    /// Runs a command and returns whether it succeeded. A command that hangs is an error.
    async fn run(&mut self, args: &[&str]) -> Result<bool> {
        let began = wall::now();
        let (code, output) = self.env.group.run_json(args).await?;
        let refusal = if code == 0 { "" } else { output.lines().next().unwrap_or_default() };
        self.log.push((began, format!("quorate {}: exit code {code} {refusal}", args.join(" "))));
        // Exit codes 124 and 137 come from the harness's `timeout`.
        anyhow::ensure!(![124, 137].contains(&code), "`quorate {}` hung", args.join(" "));
        Ok(code == 0)
    }

    fn note(&mut self, action: String) {
        self.log.push((wall::now(), action));
    }
}

/// Counts one action down for each server, and removes and returns the servers that have reached zero.
fn take_due(countdowns: &mut BTreeMap<usize, u32>) -> Vec<usize> {
    countdowns.values_mut().for_each(|left| *left = left.saturating_sub(1));
    countdowns.extract_if(.., |_, left| *left == 0).map(|(number, _)| number).collect()
}
