//! Runs one shop on real servers: sets it up, takes each step of its story, and checks after each.

mod commands;
mod evidence;
mod extra;
mod faults;
mod observe;
mod outages;
mod setup;

use super::{
    applications::{Applications, DRIFT_TABLE},
    blueprint::Blueprint,
    check::{AFTER_EACH_STEP, AT_REST, Check, Violation, hosts_back::NO_WRITES},
    proxy_clients::ProxyClients,
    result::{Finding, ShopResult},
    shop::Shop,
    snapshot::{Ledger, Prediction, ServerState, Snapshot},
    story::{Action, CLUSTER, Fault, Moment, Step, Target},
};
use crate::{
    flavor::Flavor, install, net::Net, product::Product, run_dir::RunDir, server::Server, sql::Db,
    test_env::TestEnv, wall,
};
use anyhow::Result;
use faults::Injected;
use observe::Depth;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// The bound within which every check must hold after an action.
const SETTLE_WITHIN: Duration = Duration::from_secs(25);
/// How long that bound starts again at rest, whenever a replica that is catching up changes its tables.
const CATCH_UP_WITHIN: Duration = Duration::from_secs(120);
/// The servers' default of `replica_net_timeout`.
const NET_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the cluster is watched after an action even if every check holds.
const WATCH_AT_LEAST: Duration = Duration::from_secs(2);
/// How long it is watched while no writes flow, although no check requires them.
const WATCH_OUTAGE: Duration = Duration::from_secs(7);
const POLL_INTERVAL: Duration = Duration::from_millis(700);
const READ_TIMEOUT: Duration = Duration::from_secs(3);
/// The time between two actions of a step, in which Quorate can notice the first.
const BETWEEN_ACTIONS: Duration = Duration::from_secs(3);
/// Readiness calls an applier blocked after 2 s without progress, which it sees between two probes and in whole seconds.
/// It takes about 4 s to learn what another node can reach.
const READINESS_NOTICES: Duration = Duration::from_secs(5);
/// The time for which a lagging replica receives nothing before the next action.
const LAG: Duration = Duration::from_millis(800);
/// A shop that takes longer is considered hung.
const RUN_WITHIN: Duration = Duration::from_secs(600);

/// Runs a shop, and copies its logs to `logs`. If `until` names a kind of violation, the run ends at the first one.
pub async fn run(
    run_dir: &RunDir,
    product: &Product,
    shop: &Shop,
    until: Option<&str>,
    logs: &Path,
) -> ShopResult {
    let began = Instant::now();
    let mut result = ShopResult::default();
    let work = async {
        let (blueprint, net) = (Blueprint::of(shop)?, Net::namespaces()?);
        let install = install::ensure(shop.flavor)?;
        std::fs::create_dir_all(logs)?;
        let mut run =
            Run::new(setup::start(run_dir, &net, &install, product, shop, &blueprint).await?, until);
        let ended = tokio::time::timeout(RUN_WITHIN, run.execute(shop, &blueprint)).await;
        run.report_panics();
        result = std::mem::take(&mut run.result);
        run.save_journal(logs).await?;
        ended.unwrap_or_else(|_| Err(anyhow::anyhow!("the shop did not finish within {RUN_WITHIN:?}")))
    };
    let ended = work.await.and(crate::runner::copy_logs(run_dir, setup::NAME, logs));
    result.unchecked.extend(ended.err().map(|error| format!("{error:#}")));
    result.seconds = began.elapsed().as_secs();
    result
}

struct Run<'a> {
    env: TestEnv<'a>,
    applications: Option<Applications>,
    proxy_clients: Option<ProxyClients>,
    second_source: Option<Arc<Server>>,
    /// A root session on each server.
    sessions: Vec<Db>,
    /// A second fault is injected while the first action runs, so both share this.
    injected: RefCell<Injected>,
    /// The commands that end what the operator holds.
    releases: Vec<Vec<String>>,
    ledger: Ledger,
    latest: Snapshot,
    last_action: Instant,
    /// The ids of the acknowledged writes that are lost.
    lost: BTreeSet<i64>,
    /// The primary and the newest write of another server for which `lost` is up to date.
    counted: Option<(usize, Option<Instant>)>,
    /// The number of steps that have begun.
    step: usize,
    until: Option<String>,
    journal: RefCell<Vec<(f64, String)>>,
    result: ShopResult,
}

impl<'a> Run<'a> {
    fn new(env: TestEnv<'a>, until: Option<&str>) -> Run<'a> {
        Run {
            sessions: env.topology.servers.iter().map(|server| server.root(READ_TIMEOUT)).collect(),
            env,
            applications: None,
            proxy_clients: None,
            second_source: None,
            injected: RefCell::default(),
            releases: Vec::new(),
            ledger: Ledger { primaries: vec![1], ..Ledger::default() },
            latest: Snapshot::default(),
            last_action: Instant::now(),
            lost: BTreeSet::new(),
            counted: None,
            step: 0,
            until: until.map(Into::into),
            journal: RefCell::default(),
            result: ShopResult::default(),
        }
    }

    async fn execute(&mut self, shop: &Shop, blueprint: &Blueprint) -> Result<()> {
        let has = |name| shop.settings.iter().any(|setting| setting.row.name == name);
        self.ledger.has_slow_heartbeats = has("stock-heartbeats");
        self.ledger.allows_lossy_failover = has("lossy-failover");
        self.ledger.forbids_known_loss = has("no-known-loss");
        self.ledger.has_forgotten_position = has("forgotten-position");
        self.ledger.trims_confirmed_writes = has("init-rpl-role");
        self.ledger.trims_binlogs = has("init-rpl-role") || has("durable-init-rpl-role");
        self.ledger.uses_positions = blueprint.servers.iter().any(|server| server.by_position);
        self.ledger.is_recommended =
            !has("init-rpl-role") && !has("lazy-redo") && !self.ledger.uses_positions;
        let plain = blueprint.servers.iter().filter(|it| it.is_plain() && !blueprint.is_fed);
        self.ledger.plain_servers = plain.map(|it| it.number).collect();
        self.ledger.is_rearranging = true;
        self.ledger.has_restricted_applier = has("restricted-applier");
        self.ledger.cancels_commits =
            (has("query-timeouts") || has("query-killer")) && shop.flavor == Flavor::Mariadb;
        self.ledger.requests.is_unattended = has("unattended");
        self.ledger.datacenters = blueprint.datacenters;
        self.ledger.has_temporary_tables = has("temporary-tables");
        self.ledger.has_passing_locks = has("reports") || has("backups");
        if !self.adopt(blueprint).await? {
            (self.result.ended_in_refusal, self.result.is_setup_refused) = (true, true);
            return Ok(());
        }
        self.settle(AFTER_EACH_STEP, Depth::UnderLoad).await;
        if self.latest.writes_flow && self.ledger.protection.is_empty() {
            self.result
                .unchecked
                .push("durability: the primary's semi-sync setting could not be read".into());
        }
        for step in &shop.story {
            if self.is_stuck() || self.has_found_enough() {
                break;
            }
            self.step += 1;
            self.take(step).await?;
        }
        // The operator tidies up, first with the servers that are still there.
        if !self.releases.is_empty() && !self.has_found_enough() {
            self.take(&Step::of(Action::Release)).await?;
        }
        if self.is_anything_down() && !self.has_found_enough() {
            self.take(&Step::of(Action::Revive)).await?;
        }
        if !self.has_found_enough() {
            self.inspect_at_rest().await;
        }
        if self.ledger.proxy_writes == 0 && !self.has_found_enough() {
            self.result.unchecked.push("durability: no client of the proxy has seen a commit".into());
        }
        if !self.has_found_enough() {
            let (violations, unchecked) = self.apply_scenario_checks().await?;
            violations.into_iter().for_each(|violation| self.report(violation));
            self.result.unchecked.extend(unchecked);
        }
        Ok(())
    }

    /// Takes one step, and checks the cluster with the step's faults and after them.
    async fn take(&mut self, step: &Step) -> Result<()> {
        self.note(format!("STEP {step}"));
        (self.ledger.step_began_ms, self.ledger.before_step) = (wall::now(), self.latest.clone());
        self.ledger.disturbed_in_step.clear();
        // A warning from before the first marker must not excuse a plain replica for the rest of the story.
        let is_matched = |it: &ServerState| it.is_full_copy() && self.latest.follows_primary(it);
        self.ledger.unmatchable.retain(|number| !is_matched(self.latest.server(*number)));
        self.ledger.unmatchable.extend(self.latest.unmatchable());
        self.ledger.is_rearranging = step.all_actions().any(Action::rearranges);
        self.ledger.is_promoted_by_hand =
            step.all_actions().any(|it| matches!(it, Action::Fault(Fault::Promote, _)));
        let ackers = self.latest.servers.iter().filter(|server| {
            server.facts.as_ref().is_some_and(|facts| facts.acknowledges && facts.channels.len() > 1)
        });
        self.ledger.multi_source_ackers.extend(ackers.map(|server| server.number));
        for (server, facts) in self.latest.servers.iter().filter_map(|it| Some((it, it.facts.as_ref()?))) {
            match server.source().filter(|_| facts.acknowledges) {
                Some(source) => self.ledger.acked_sources.insert(server.number, source),
                None => self.ledger.acked_sources.remove(&server.number),
            };
        }
        self.env.topology.servers.iter().try_for_each(|server| server.preserve_binlogs())?;
        let (last, earlier) = step.actions.split_last().expect("a step has an action");
        for action in earlier {
            self.act(action, None).await?;
            let pause = match action {
                Action::Fault(Fault::Lag, _) => LAG,
                Action::Fault(Fault::Report | Fault::Backup | Fault::Blind, _) => READINESS_NOTICES,
                _ => BETWEEN_ACTIONS,
            };
            sleep(pause).await;
        }
        if step.second_fault.is_none() && is_failure_of_primary(last) && self.latest.writes_flow {
            self.observe(Depth::UnderLoad).await;
            let readiness = self.latest.status.as_ref().map(|status| status.readiness.clone());
            self.note(format!("readiness: {readiness:?}"));
            self.ledger.prediction =
                readiness.map(|it| Prediction { primary: self.env.primary, readiness: it });
            self.ledger.is_clean_stop = matches!(last, Action::Fault(Fault::Shutdown, _));
        }
        self.act(last, step.second_fault.as_ref()).await?;
        self.settle(AFTER_EACH_STEP, Depth::UnderLoad).await;
        self.ledger.prediction = None;
        let is_refused = self.latest.primary().is_some_and(|primary| primary.is_down);
        self.result.refused_failovers += usize::from(is_refused);
        if !matches!(last, Action::Revive | Action::Release) {
            self.result.ended_in_refusal = is_refused;
        }
        if !self.has_found_enough() && self.lift()? {
            self.settle(AFTER_EACH_STEP, Depth::UnderLoad).await;
        }
        // The operator on call brings the servers back, if writes are still off.
        let is_outage = !self.latest.writes_flow && self.ledger.read_only_since_ms.is_none();
        if (is_outage || !self.has_quorum()) && !self.has_found_enough() && self.revive().await? {
            self.settle(AFTER_EACH_STEP, Depth::UnderLoad).await;
        }
        Ok(())
    }

    async fn act(&mut self, action: &Action, second_fault: Option<&(Moment, Action)>) -> Result<()> {
        let second = match second_fault {
            Some((moment, Action::Fault(fault, targets))) => {
                Some((*moment, *fault, targets, self.victims(targets).await, self.follow_events()?))
            }
            _ => None,
        };
        let this = &*self;
        let second = async {
            let Some((moment, fault, targets, mut victims, events)) = second else { return Ok(()) };
            let Some(named) = events.wait_for(moment).await else { return Ok(()) };
            if moment != Moment::Started && *targets == [Target::Candidate] {
                victims.servers =
                    this.env.topology.servers.iter().filter(|it| it.address() == named).cloned().collect();
            }
            this.inject(fault, victims).await
        };
        let first = async {
            match action {
                Action::Command(words) => return this.command(words, second_fault.is_some()).await.map(Some),
                Action::Fault(fault, targets) => this.inject(*fault, this.victims(targets).await).await?,
                Action::PowerCut(targets) => this.cut_power(targets).await?,
                Action::Revive => drop(this.revive().await?),
                Action::Release => {}
            }
            if matches!(action, Action::Fault(Fault::Report, _)) {
                this.migrate().await;
            }
            Ok(None)
        };
        let (outcome, ()) = tokio::try_join!(first, second)?;
        outcome.into_iter().for_each(|outcome| self.record(outcome));
        if *action == Action::Release {
            self.ledger.read_only_since_ms = None;
            for words in std::mem::take(&mut self.releases).into_iter().rev() {
                let outcome = self.command(&words, false).await?;
                if !outcome.is_done && words[0] == "read-only" {
                    self.ledger.read_only_since_ms = Some(f64::INFINITY);
                }
                self.record(outcome);
            }
        }
        Ok(())
    }

    fn record(&mut self, outcome: commands::Outcome) {
        self.result.commands += 1;
        self.ledger.switched_to_gtids.extend(outcome.switched_to_gtids);
        self.record_attempt(&outcome.args);
        match outcome.is_done {
            true => self.record_command(&outcome.args),
            false => self.result.refused_commands += 1,
        }
        outcome.violation.into_iter().for_each(|violation| self.report(violation));
    }

    /// Takes a snapshot, and adds to the ledger what it shows.
    async fn observe(&mut self, depth: Depth) {
        let previous = std::mem::take(&mut self.latest.events);
        self.latest = self.snapshot(depth).await;
        let (now, ledger) = (&mut self.latest, &mut self.ledger);
        // A node that is behind returns fewer events.
        if now.events.len() < previous.len() {
            now.events = previous;
        }
        let published =
            now.events.iter().filter(|it| it.kind == "published" && it.time_ms >= ledger.step_began_ms);
        let primaries = published.filter_map(|event| now.at(event.server.as_ref()?)).chain(now.primary());
        ledger.primaries.extend(primaries.map(|server| server.number));
        ledger.primaries.dedup();
        let before = &ledger.before_step;
        if before.primary().is_some_and(|old| ledger.primaries.last() != Some(&old.number)) {
            ledger.stopped_in_promotion.extend(&ledger.stopped);
        }
        let is_down = |it: &ServerState| now.server(it.number).is_down;
        if before.primary().is_some_and(|old| is_down(old) && ledger.primaries.last() != Some(&old.number)) {
            let fits = |it: &ServerState| {
                it.facts.as_ref().is_some_and(|facts| facts.logs_only_statements)
                    && before.may_be_promoted(it, ledger)
                    && !before.is_in_downtime(it)
                    && !is_down(it)
            };
            let has_fitting = before.replicas().any(fits);
            ledger.had_to_promote_row_format |= !has_fitting;
        }
        self.env.primary = now.primary().map_or(self.env.primary, |primary| primary.number);
        if now.status.as_ref().is_some_and(|status| status.recovery.is_none()) {
            ledger
                .edges
                .extend(now.servers.iter().filter_map(|server| Some((server.number, server.source()?))));
        }
        ledger.unmatchable.extend(now.unmatchable());
        ledger.inheritances.observe(now);
        if ledger.is_rearranging {
            ledger.inheritances.accept(now, &ledger.primaries);
        }
        {
            let mut injected = self.injected.borrow_mut();
            (ledger.outages, ledger.lagging) = (injected.outages.clone(), injected.lagging.clone());
            let acks = self.env.client.as_ref().map(|client| client.acks()).unwrap_or_default();
            for outage in &ledger.outages {
                let mut ages = acks.iter().map(|ack| outage.from_ms - wall::unix_ms(ack.at));
                ledger.without_commits_ms.insert(outage.server, ages.rfind(|ms| *ms >= 0.0).unwrap_or(0.0));
            }
            // The link stays cut when a promotion reverses its direction.
            let reversed = injected
                .cut_links
                .iter()
                .filter(|(replica, source)| now.server(*source).source() == Some(*replica));
            ledger.lagging.extend(reversed.map(|(_, source)| *source));
            let outage = ledger.last_outage(self.env.primary);
            if now.writes_flow && outage.is_some_and(|it| it.to_ms < now.last_write_ms) {
                injected.crashed.remove(&self.env.primary);
            }
            ledger.lost_redo = &injected.crashed & &ledger.lazy_redo;
            ledger.locked.clone_from(&injected.locked);
            ledger.disturbed_in_step.extend(&injected.lagging | &injected.locked);
            ledger.forgotten.clone_from(&injected.forgotten);
            for (_, given) in
                ledger.given.iter_mut().filter(|(number, _)| injected.logging.contains_key(number))
            {
                let names = ["log_slave_updates", "log_replica_updates"];
                given.variables.extend(names.map(|name| (name.into(), "ON".into())));
            }
            ledger.changed_locally = &injected.written | &injected.drifted;
            ledger.drifted_tables = injected.drifted.iter().map(|_| DRIFT_TABLE.to_owned()).collect();
        }
        ledger.has_holds =
            !self.releases.is_empty() || !ledger.stopped.is_empty() || ledger.read_only_since_ms.is_some();
        if let Some(applications) = &self.applications {
            ledger.protection = applications.protection();
        }
        ledger.has_been_asynchronous |= self.proxy_clients.is_some() && ledger.semi_sync.is_none();
        self.count_losses().await;
        self.count_proxy_losses().await;
        if let Some(violation) = self.unprompted_exit().filter(|it| !self.result.has(it)) {
            self.report(violation);
        }
    }

    /// Reports the first panic in each node's log. A panic may end only one of the node's tasks.
    fn report_panics(&mut self) {
        for node in self.env.group.nodes.clone() {
            let log = std::fs::read(node.log()).unwrap_or_default();
            if let Some(line) = String::from_utf8_lossy(&log).lines().find(|line| line.contains("panicked")) {
                self.report(Violation::new("nodes/panic", format!("node {}: {line}", node.id)));
            }
        }
    }

    /// Watches the cluster until no check fails, and reports what still fails when the time is up. A violation that
    /// was reported before is not waited for again.
    async fn settle(&mut self, checks: &[Check], depth: Depth) {
        self.last_action = Instant::now();
        let began = self.last_action;
        // How long replicas with slow heartbeats took to notice that the primary is down.
        let mut waited = Duration::ZERO;
        let checksums = |now: &Snapshot| -> Vec<_> {
            now.servers.iter().map(|server| server.facts.as_ref().map(|it| it.checksums.clone())).collect()
        };
        loop {
            sleep(POLL_INTERVAL).await;
            let before = checksums(&self.latest);
            self.observe(depth).await;
            if depth == Depth::AtRest
                && checksums(&self.latest) != before
                && began.elapsed() < CATCH_UP_WITHIN
            {
                self.last_action = Instant::now();
            }
            let now = &self.latest;
            let violations = checks.iter().flat_map(|check| check(now, &self.ledger));
            let violations: Vec<Violation> = violations.filter(|it| !self.result.has(it)).collect();
            let status = now.status.as_ref();
            let is_busy = status.is_none_or(|it| it.recovery.is_some())
                || !now.writes_flow && self.ledger.read_only_since_ms.is_none();
            let silent = now.servers.iter().find(|server| !server.is_down && server.facts.is_none());
            let unread = match silent {
                Some(server) => Some(format!("{server} runs, but could not be read")),
                None => {
                    (status.is_none() && now.has_quorum).then(|| "`quorate status` could not be read".into())
                }
            };
            let is_waiting = self.ledger.has_slow_heartbeats && now.primary().is_some_and(|it| it.is_down);
            if is_waiting {
                waited = self.last_action.elapsed().min(NET_TIMEOUT);
            }
            let watch_for = match depth {
                _ if !violations.is_empty() && is_waiting => NET_TIMEOUT + SETTLE_WITHIN,
                _ if !violations.is_empty() || unread.is_some() => waited + SETTLE_WITHIN,
                Depth::AtRest => Duration::ZERO,
                Depth::UnderLoad if is_busy => WATCH_OUTAGE,
                Depth::UnderLoad => WATCH_AT_LEAST,
            };
            let is_acknowledging = !self.ledger.requests.is_unattended
                && status.is_some_and(|it| it.paused.iter().any(|it| it.reason == "CLUSTER_BLOCKED"));
            let elapsed = self.last_action.elapsed();
            if is_acknowledging && now.has_quorum && elapsed < SETTLE_WITHIN {
                let _ = self.quorate(&["ack", "--cluster", CLUSTER, "--comment", "seen"]).await;
            } else if elapsed >= watch_for {
                self.result.unchecked.extend(unread.map(|what| format!("step {}: {what}", self.step)));
                return violations.into_iter().for_each(|violation| self.report(violation));
            }
        }
    }

    /// Waits until a node has probed these servers, so that the first commands are not refused for that.
    async fn wait_until_probed(&mut self, servers: &[usize]) {
        let began = Instant::now();
        while began.elapsed() < WATCH_OUTAGE {
            sleep(POLL_INTERVAL).await;
            self.observe(Depth::UnderLoad).await;
            let now = &self.latest;
            if servers
                .iter()
                .all(|it| now.member(now.server(*it)).is_some_and(|member| member.live.is_some()))
            {
                return;
            }
        }
    }

    /// Pauses the applications, and compares the servers.
    async fn inspect_at_rest(&mut self) {
        self.note("the applications pause".into());
        // Commits that hang have reached replicas, but are not visible on the primary yet.
        let is_writable =
            self.latest.primary().and_then(|it| it.facts.as_ref()).is_some_and(|it| it.is_writable);
        let checks = if is_writable && !self.latest.writes_flow { &AT_REST[1..] } else { AT_REST };
        self.env.client().pause_writes(true).await;
        let _ = self.env.primary().app(READ_TIMEOUT).exec("UPDATE app.control SET is_open=FALSE").await;
        if let Some(source) = self.second_source.as_ref().filter(|_| self.ledger.is_fed) {
            let _ = source.admin(&["SET GLOBAL event_scheduler=OFF"]).await;
        }
        self.settle(checks, Depth::AtRest).await;
    }

    fn is_anything_down(&self) -> bool {
        let (servers, nodes) = (self.remaining_servers(), &self.env.group.nodes);
        servers.iter().any(|server| !server.is_running()) || nodes.iter().any(|node| !node.is_running())
    }

    /// Returns whether writes are off although everything is up, so that further steps would show nothing.
    fn is_stuck(&self) -> bool {
        !self.latest.writes_flow && self.releases.is_empty()
    }

    /// Returns whether the run has found what it was to look for, or the writes have stayed off with every host back.
    /// Such a cluster has chosen no history yet, and its primary may accept no connection, so it cannot be compared.
    fn has_found_enough(&self) -> bool {
        let has_found = |kind: &str| self.result.first(kind).is_some();
        self.until.as_deref().is_some_and(has_found) || has_found(NO_WRITES) && !self.latest.has_recent_write
    }

    fn report(&mut self, violation: Violation) {
        self.note(format!("VIOLATION {}: {}", violation.kind, violation.text));
        for problem in self.latest.status.iter().flat_map(|status| &status.problems) {
            self.note(format!("  problem {}: {}", problem.code, problem.text));
        }
        self.result.findings.push(Finding { step: self.step, violation });
    }

    fn note(&self, text: String) {
        self.journal.borrow_mut().push((wall::now(), text));
    }

    /// Writes the harness's actions between Quorate's events, and the recoveries.
    async fn save_journal(&self, dir: &Path) -> Result<()> {
        let mut lines = self.journal.take();
        let events = self.latest.events.iter().filter(|event| event.kind != "verdict");
        lines.extend(events.map(|it| {
            (it.time_ms, format!("    {} {}: {}", it.kind, it.server.as_deref().unwrap_or("-"), it.text))
        }));
        lines.sort_by(|a, b| a.0.total_cmp(&b.0));
        let first_ms = lines.first().map_or(0.0, |(at_ms, _)| *at_ms);
        let text: String =
            lines.iter().map(|(at_ms, text)| format!("{:7.3} {text}\n", (at_ms - first_ms) / 1e3)).collect();
        let servers = self.env.topology.servers.iter().map(|server| format!("{server}\n"));
        std::fs::write(dir.join("journal.txt"), servers.collect::<String>() + &text)?;
        let (_, recoveries, _) = self.run_quorate(&["--stale", "recoveries"]).await?;
        Ok(std::fs::write(dir.join("recoveries.json"), recoveries)?)
    }
}

/// Returns whether an action is the lasting failure of the primary alone, which is what readiness predicts.
fn is_failure_of_primary(action: &Action) -> bool {
    let Action::Fault(fault, targets) = action else { return false };
    let lasts =
        matches!(fault, Fault::Kill | Fault::Shutdown | Fault::Freeze | Fault::Isolate | Fault::Partition);
    lasts && *targets == [Target::Primary]
}
