//! Finds the targets of a fault, injects it, and ends it.

use super::{NET_TIMEOUT, Run, SETTLE_WITHIN};
use crate::{
    flavor::Flavor,
    net::firewall::{self, Cut},
    node::Node,
    process::{Proc, ProcessSpec},
    server::Server,
    shops::{
        applications::{self, BACKUP, DRIFT_TABLE, LOCAL_WRITES_TABLE, REPORT},
        check::Violation,
        snapshot::Outage,
        story::{CLUSTER, Fault, Moment, Target, name},
    },
    sql::{Db, dialect::ReplicaStatus},
    wait, wall,
};
use anyhow::{Context, Result};
use futures::future::{join_all, try_join_all};
use rustix::process::Signal;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

const PAUSE: Duration = Duration::from_secs(3);
const REBOOT: Duration = Duration::from_secs(8);
/// The time in which the commits in flight end, or in which several new ones begin to wait.
const COMMITS_SETTLE: Duration = Duration::from_millis(300);
pub const CLOCK_STEP_S: i64 = 3;
const ADMIN_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a second fault waits for its moment, which never comes if the recovery is refused.
const MOMENT_WITHIN: Duration = Duration::from_secs(8);

/// The servers and nodes that a fault hits.
#[derive(Default)]
pub struct Victims {
    pub servers: Vec<Arc<Server>>,
    pub nodes: Vec<Arc<Node>>,
}

impl std::fmt::Display for Victims {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let servers = self.servers.iter().map(|server| format!("server {}", server.number));
        let nodes = self.nodes.iter().map(|node| format!("node {}", node.id));
        f.write_str(&servers.chain(nodes).collect::<Vec<_>>().join(", "))
    }
}

/// A process that follows the events, for a second fault.
pub struct EventStream {
    file: PathBuf,
    _process: Proc,
}

impl EventStream {
    /// Waits for an event, and returns the server that it names.
    pub async fn wait_for(&self, moment: Moment) -> Option<String> {
        let kind = moment.event_kind();
        let found = wait::every(Duration::from_millis(2), &kind, MOMENT_WITHIN, async || {
            let text = std::fs::read_to_string(&self.file).ok()?;
            let mut events =
                text.lines().filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
            Some(
                events.find(|event| event["kind"] == kind)?["server"].as_str().unwrap_or_default().to_owned(),
            )
        });
        found.await.ok()
    }
}

impl Run<'_> {
    /// Returns the servers that a target stands for, and at least one.
    pub(super) async fn servers(&self, target: Target) -> Vec<Arc<Server>> {
        let (topology, primary) = (&self.env.topology, self.env.primary);
        let others = self.remaining_replicas();
        let number = match target {
            Target::Primary => Some(primary),
            Target::Replicas => return others,
            Target::Replica2 => Some(others[1 % others.len()].number),
            Target::Replica3 => Some(others[2 % others.len()].number),
            Target::Former => self.ledger.primaries.iter().copied().rfind(|number| *number != primary),
            Target::Source => {
                self.latest.replicas().filter_map(|it| it.source()).find(|source| *source != primary)
            }
            Target::Candidate => {
                let plan = self.run_quorate(&["plan", CLUSTER]).await.map(|(_, stdout, _)| stdout);
                let plan: serde_json::Value =
                    serde_json::from_str(&plan.unwrap_or_default()).unwrap_or_default();
                plan["new_primary"].as_str().and_then(|address| Some(self.latest.at(address)?.number))
            }
            Target::Replica1 | Target::Leader | Target::Follower | Target::Followers | Target::Nodes => None,
        };
        let number = number.filter(|number| !self.injected.borrow().forgotten.contains(number));
        vec![topology.server(number.unwrap_or(others[0].number))]
    }

    /// Returns the servers that the operator has not removed.
    pub(super) fn remaining_servers(&self) -> Vec<Arc<Server>> {
        let forgotten = &self.injected.borrow().forgotten;
        self.env.topology.servers.iter().filter(|it| !forgotten.contains(&it.number)).cloned().collect()
    }

    pub(super) fn remaining_replicas(&self) -> Vec<Arc<Server>> {
        self.remaining_servers().into_iter().filter(|server| server.number != self.env.primary).collect()
    }

    pub(super) async fn victims(&self, targets: &[Target]) -> Victims {
        let mut victims = Victims::default();
        for target in targets {
            if !target.is_node() {
                victims.servers.extend(self.servers(*target).await);
                continue;
            }
            if *target == Target::Nodes {
                victims.nodes.extend(self.env.group.nodes.iter().cloned());
                continue;
            }
            let status = self.run_quorate(&["--stale", "nodes", "status"]).await.map(|(_, stdout, _)| stdout);
            let status: serde_json::Value =
                serde_json::from_str(&status.unwrap_or_default()).unwrap_or_default();
            let leader = status["leader"].as_u64().unwrap_or(1);
            let nodes =
                self.env.group.nodes.iter().filter(|it| (it.id == leader) == (*target == Target::Leader));
            victims
                .nodes
                .extend(nodes.take(if *target == Target::Follower { 1 } else { usize::MAX }).cloned());
        }
        victims.servers.sort_by_key(|server| server.number);
        victims.servers.dedup_by_key(|server| server.number);
        victims.nodes.sort_by_key(|node| node.id);
        victims.nodes.dedup_by_key(|node| node.id);
        victims
    }

    pub(super) fn follow_events(&self) -> Result<EventStream> {
        let (program, mut args) = self.env.group.client();
        let from = self.latest.events.last().map_or(0, |event| event.index + 1).to_string();
        args.extend(["--json", "events", "--follow", "--from", &from].map(Into::into));
        let file = self.env.run_dir.path().join(format!("events-from-{from}"));
        let name = "the stream of events".into();
        let spec = ProcessSpec { name, program, args, env: Vec::new(), log: file.clone(), namespace: None };
        Ok(EventStream { file, _process: Proc::start(self.env.run_dir, spec)? })
    }

    /// Injects a fault. It spares victims that are already down.
    pub(super) async fn inject(&self, fault: Fault, mut victims: Victims) -> Result<()> {
        victims.servers.retain(|server| !self.is_down(server));
        victims.nodes.retain(|node| node.is_member());
        if fault == Fault::Discard {
            // One replica must remain for the targets of later steps.
            victims.servers.truncate(self.remaining_replicas().len() - 1);
        }
        self.note(format!("{}: {victims}", name(&fault)));
        let on_servers = try_join_all(victims.servers.iter().map(|server| self.hurt_server(fault, server)));
        let on_nodes = try_join_all(victims.nodes.iter().map(|node| self.hurt_node(fault, node)));
        tokio::try_join!(on_servers, on_nodes).map(drop)
    }

    async fn hurt_node(&self, fault: Fault, node: &Arc<Node>) -> Result<()> {
        match fault {
            Fault::Kill => {
                self.injected.borrow_mut().killed_nodes.insert(node.id);
                node.kill().await
            }
            Fault::Restart => node.kill().await.and_then(|()| node.launch(self.env.run_dir)),
            Fault::Isolate => {
                node.leave();
                self.injected.borrow_mut().cuts.push(Cut::isolate(&node.host)?);
                Ok(())
            }
            _ => {
                let servers: Vec<IpAddr> = self.env.topology.servers.iter().map(|it| it.host.ip).collect();
                let mut injected = self.injected.borrow_mut();
                injected.cuts.push(Cut::between(&node.host, &servers)?);
                injected.blind_nodes.insert(node.id);
                Ok(())
            }
        }
    }

    async fn hurt_server(&self, fault: Fault, server: &Arc<Server>) -> Result<()> {
        let (number, is_primary) = (server.number, server.number == self.env.primary);
        let begin_outage = |is_pause| self.injected.borrow_mut().begin_outage(number, is_pause);
        match fault {
            Fault::Kill | Fault::Restart => {
                self.injected.borrow_mut().begin_crash(number);
                server.kill().await?;
            }
            Fault::Shutdown | Fault::Reboot => {
                begin_outage(false);
                server.shut_down().await?;
            }
            Fault::Freeze | Fault::Pause => {
                begin_outage(true);
                server.signal(Signal::STOP)?;
                server.process().context("no process")?.wait_stopped().await?;
            }
            Fault::LatePartition => {
                // The first commits to hang lead the commit groups, so they decide what a kill releases.
                let _held = self.env.client().hold_commits().await;
                tokio::time::sleep(COMMITS_SETTLE).await;
                Box::pin(self.hurt_server(Fault::Partition, server)).await?;
                tokio::time::sleep(COMMITS_SETTLE).await;
            }
            Fault::Isolate | Fault::Reject | Fault::Partition => {
                begin_outage(true);
                let others = self.env.topology.others(number).into_iter().map(|it| it.host.ip);
                let hosts: Vec<IpAddr> =
                    others.chain(self.env.group.nodes.iter().map(|it| it.host.ip)).collect();
                let cut = match fault {
                    Fault::Isolate => Cut::isolate(&server.host),
                    Fault::Reject => Cut::reject(&server.host),
                    _ => Cut::between(&server.host, &hosts),
                };
                let mut injected = self.injected.borrow_mut();
                injected.cuts.push(cut?);
                injected.cut_off.insert(number);
            }
            Fault::Lag => {
                let Some(source) = self.latest.server(number).source() else { return Ok(()) };
                let mut injected = self.injected.borrow_mut();
                injected.cuts.push(Cut::between(&server.host, &[self.env.topology.server(source).host.ip])?);
                injected.lagging.insert(number);
                injected.cut_links.push((number, source));
            }
            Fault::StepClock => {
                let mut injected = self.injected.borrow_mut();
                injected.clock_steps.push((number, wall::now()));
                let steps = injected.clock_steps.iter().filter(|(stepped, _)| *stepped == number).count();
                server.clock_controls()?.set_wall(-CLOCK_STEP_S * steps as i64)?;
            }
            _ if is_primary => {}
            Fault::Discard => self.discard(server).await?,
            Fault::HalfOpen => self.drop_connection(server).await?,
            Fault::Reconnect => restart_receivers(server).await?,
            Fault::Write => self.write_locally(number, false).await?,
            Fault::Drift => {
                self.injected.borrow_mut().drifted.insert(number);
                server.exec_unlogged(&[&format!("DELETE FROM {DRIFT_TABLE}")]).await?;
            }
            Fault::Report | Fault::Backup => {
                let session = server.hold(if fault == Fault::Report { REPORT } else { BACKUP }).await?;
                let mut injected = self.injected.borrow_mut();
                injected.locks.push(session);
                injected.locked.insert(number);
            }
            Fault::LogUpdates => {
                let has_binlog = !server.settings_as_options().contains(&"--skip-log-bin".to_owned());
                if has_binlog && self.latest.server(number).facts.as_ref().is_some_and(|it| !it.logs_updates)
                {
                    begin_outage(false);
                    server.shut_down().await?;
                    let option = match server.flavor() {
                        Flavor::Mysql => "--log-replica-updates=ON",
                        Flavor::Mariadb => "--log-slave-updates=ON",
                    };
                    server.add_options("an administrator has enabled it", [option]);
                    self.injected.borrow_mut().logging.insert(number, self.gtids_of_earlier_primaries());
                    self.revive_server(server).await?;
                }
            }
            Fault::Promote => self.promote_by_hand(server).await?,
            Fault::Blind => {}
        }
        match fault {
            Fault::Restart => self.revive_server(server).await,
            Fault::Pause | Fault::Reboot => {
                tokio::time::sleep(if fault == Fault::Pause { PAUSE } else { REBOOT }).await;
                self.revive_server(server).await
            }
            _ => Ok(()),
        }
    }

    /// Returns the last GTIDs that the primary has from its predecessors (MariaDB).
    fn gtids_of_earlier_primaries(&self) -> String {
        let Some(primary) = self.latest.primary().filter(|_| self.ledger.is_mariadb) else {
            return String::new();
        };
        let own = format!("-{}-", self.env.topology.server(primary.number).server_id());
        let gtids = primary.facts.iter().flat_map(|facts| &facts.gtids).flat_map(|state| state.split(','));
        gtids.filter(|gtid| !gtid.contains(&own)).collect::<Vec<_>>().join(",")
    }

    /// Leaves the connection of a replica half-open, and waits until Quorate or the server has replaced it.
    async fn drop_connection(&self, replica: &Server) -> Result<()> {
        let source = self.latest.server(replica.number).source().map(|it| self.env.topology.server(it));
        let Some(source) = source.filter(|source| !self.is_down(source)) else { return Ok(()) };
        if self.injected.borrow().lagging.contains(&replica.number) {
            return Ok(());
        }
        let dump_thread = format!(
            "SELECT CONCAT(ID,' ',SUBSTRING_INDEX(HOST,':',-1)) FROM information_schema.PROCESSLIST \
             WHERE COMMAND LIKE 'Binlog Dump%' AND HOST LIKE '{}:%' ORDER BY ID DESC",
            replica.host.ip
        );
        let mut db = source.root(ADMIN_TIMEOUT);
        let Some(old) = db.value(&dump_thread).await? else { return Ok(()) };
        let (id, port) = old.split_once(' ').context("a dump thread has no port")?;
        self.injected.borrow_mut().cuts.push(Cut::connection(&replica.host, port.parse()?)?);
        db.exec(&format!("KILL {id}")).await?;
        // The checks decide whether a replica may stay disconnected.
        let new = wait::until("a new connection", NET_TIMEOUT + SETTLE_WITHIN, async || {
            db.value(&dump_thread).await.ok()?.filter(|new| *new != old)
        });
        self.note(format!("server {} has reconnected: {}", replica.number, new.await.is_ok()));
        Ok(())
    }

    /// Alters the table that reports hold, and waits until that blocks their servers. This fails harmlessly if the primary takes no writes.
    pub(super) async fn migrate(&self) {
        let _ = self
            .env
            .primary()
            .app(ADMIN_TIMEOUT)
            .exec(&applications::migration(wall::now() as u64 % 1_000_000))
            .await;
        // A replica that lags is blocked only later, and one that is stopped never.
        const BLOCKED: &str = "SELECT 1 FROM information_schema.PROCESSLIST WHERE STATE='Waiting for table metadata lock' LIMIT 1";
        let locked = self.injected.borrow().locked.clone();
        let waits = locked.into_iter().map(async |number| {
            let mut db = self.env.topology.server(number).root(ADMIN_TIMEOUT);
            wait::until("a blocked applier", MOMENT_WITHIN, async || db.value(BLOCKED).await.ok().flatten())
                .await
        });
        join_all(waits).await;
    }

    /// Inserts a row on a replica as root. On MariaDB, a careful administrator uses a GTID domain of that server.
    pub(super) async fn write_locally(&self, number: usize, is_careful: bool) -> Result<()> {
        self.injected.borrow_mut().written.insert(number);
        let server = self.env.topology.server(number);
        let insert = format!("INSERT INTO {LOCAL_WRITES_TABLE} VALUES ({}, {number})", wall::now() as u64);
        let domain = format!("SET SESSION gtid_domain_id={}", 50 + number);
        let statements: &[&str] = match server.flavor() {
            Flavor::Mysql => &["SET GLOBAL super_read_only=OFF", &insert, "SET GLOBAL super_read_only=ON"],
            Flavor::Mariadb if is_careful => &[&domain, &insert],
            Flavor::Mariadb => &[&insert],
        };
        let mut session = server.root(ADMIN_TIMEOUT);
        for statement in statements {
            // Quorate may fence the server in between, or a backup may hold it.
            if let Err(error) = session.exec(statement).await {
                self.note(format!("server {number}: {statement}: {error}"));
            }
        }
        Ok(())
    }

    /// Promotes a replica as a DBA would without Quorate, and then records that with `set-primary`.
    async fn promote_by_hand(&self, new: &Arc<Server>) -> Result<()> {
        let (old, flavor) = (self.env.primary(), new.flavor());
        let state = self.latest.server(new.number);
        if !self.latest.writes_flow
            || self.latest.is_suspended()
            || !self.latest.may_be_promoted(state, &self.ledger)
        {
            return Ok(());
        }
        let Some(channel) = new.replica_status().await.map(|status| status.channel) else { return Ok(()) };
        if self.quorate(&["maintenance", CLUSTER, "--for", "1h", "--why", "by hand"]).await?.refusal.is_some()
        {
            return Ok(());
        }
        self.env.group.long_transactions.suspend().await;
        // A statement that only its client gives up would still take effect later.
        let is_caught_up =
            old.admin(&["SET SESSION lock_wait_timeout=3", flavor.set_read_only()]).await.is_ok()
                && self.has_caught_up(new, &old).await;
        if is_caught_up && new.root(ADMIN_TIMEOUT).exec(&flavor.stop_channel(&channel)).await.is_ok() {
            new.make_writable().await?;
            let record = ["set-primary", &new.address(), "--yes"];
            if self.quorate(&record).await?.refusal.is_some() {
                new.admin(&[&flavor.remove_channel(&channel)]).await?;
                self.quorate(&[&record[..], &["--accept-loss"]].concat()).await?;
            }
        } else {
            self.note("the replica did not catch up, so the administrator gives up".into());
            old.make_writable().await?;
        }
        self.env.group.long_transactions.resume();
        self.quorate(&["maintenance", CLUSTER, "--end"]).await.map(drop)
    }

    /// Waits until a replica has applied its read-only source's whole binlog.
    async fn has_caught_up(&self, replica: &Server, source: &Server) -> bool {
        let flavor = replica.flavor();
        let waited = async {
            let end = source.root(ADMIN_TIMEOUT).named_rows(flavor.binlog_status()).await.ok()?.pop()?;
            let caught_up =
                wait::every(Duration::from_millis(50), "the replica", ADMIN_TIMEOUT, async || {
                    let status =
                        replica.root(ADMIN_TIMEOUT).named_rows(flavor.replica_status()).await.ok()?.pop()?;
                    let cell = |names: [&str; 2]| names.into_iter().find_map(|name| status.get(name));
                    let file = cell(["Relay_Source_Log_File", "Relay_Master_Log_File"]);
                    (file == end.get("File")
                        && cell(["Exec_Source_Log_Pos", "Exec_Master_Log_Pos"]) == end.get("Position"))
                    .then_some(())
                });
            caught_up.await.ok()
        };
        waited.await.is_some()
    }

    pub(super) async fn revive_server(&self, server: &Server) -> Result<()> {
        let has_ended = server.process().is_none_or(|process| process.ended());
        if has_ended {
            server.boot(self.env.run_dir).await?
        } else {
            server.signal(Signal::CONT)?
        }
        self.injected.borrow_mut().end_outage(server.number);
        Ok(())
    }

    /// Starts or resumes every server and node that is down. Returns whether there was any.
    pub(super) async fn revive(&self) -> Result<bool> {
        let nodes: Vec<_> = self.env.group.nodes.iter().filter(|node| !node.is_running()).cloned().collect();
        self.launch_nodes(&nodes)?;
        let servers: Vec<_> =
            self.remaining_servers().into_iter().filter(|server| !server.is_running()).collect();
        try_join_all(servers.iter().map(|server| self.revive_server(server))).await?;
        let has_revived = !nodes.is_empty() || !servers.is_empty();
        if has_revived {
            self.note(format!("revived {} servers and {} nodes", servers.len(), nodes.len()));
        }
        Ok(has_revived)
    }

    /// Ends the faults that last for one step. Returns whether there was any.
    pub(super) fn lift(&self) -> Result<bool> {
        let mut injected = self.injected.borrow_mut();
        if !injected.has_step_faults() {
            return Ok(false);
        }
        firewall::heal(std::mem::take(&mut injected.cuts))?;
        for number in std::mem::take(&mut injected.cut_off) {
            injected.end_outage(number);
        }
        injected.cut_links.clear();
        (injected.locks, injected.lagging, injected.locked, injected.blind_nodes) = Default::default();
        self.env.group.nodes.iter().for_each(|node| node.come_back());
        self.note("the network heals, and locks are released".into());
        Ok(true)
    }

    /// Returns a violation if a node has exited although the story has not killed it.
    pub(super) fn unprompted_exit(&self) -> Option<Violation> {
        let killed = &self.injected.borrow().killed_nodes;
        let node =
            self.env.group.nodes.iter().find(|node| !node.is_running() && !killed.contains(&node.id))?;
        Some(Violation::new("nodes/exit", format!("node {} has exited by itself", node.id)))
    }

    pub(super) fn is_down(&self, server: &Server) -> bool {
        !server.is_running() || self.injected.borrow().cut_off.contains(&server.number)
    }

    pub(super) fn has_quorum(&self) -> bool {
        let (nodes, injected) = (&self.env.group.nodes, self.injected.borrow());
        nodes.iter().filter(|it| it.is_member() && !injected.blind_nodes.contains(&it.id)).count()
            > nodes.len() / 2
    }
}

/// The faults that were injected.
#[derive(Default)]
pub struct Injected {
    cuts: Vec<Cut>,
    /// The sessions of reports and backups.
    locks: Vec<Db>,
    cut_off: BTreeSet<usize>,
    blind_nodes: BTreeSet<u64>,
    pub killed_nodes: BTreeSet<u64>,
    /// Servers whose host is permanently lost, and which the operator has removed.
    pub forgotten: BTreeSet<usize>,
    pub lagging: BTreeSet<usize>,
    /// Each of those replicas with the source from which it was cut off.
    pub cut_links: Vec<(usize, usize)>,
    pub locked: BTreeSet<usize>,
    pub outages: Vec<Outage>,
    /// Servers that were killed since they were last rebuilt or took writes.
    pub crashed: BTreeSet<usize>,
    /// Each server whose clock has stepped back, and when.
    pub clock_steps: Vec<(usize, f64)>,
    /// Servers with a logged local write.
    pub written: BTreeSet<usize>,
    /// Servers with an unlogged local change.
    pub drifted: BTreeSet<usize>,
    /// Servers on which an administrator has enabled `log_replica_updates`.
    /// Each has GTIDs that it applied before, and that neither its binlog nor its position shows.
    pub logging: BTreeMap<usize, String>,
}

impl Injected {
    /// Returns whether a packet filter or a lock is in force, which lasts for one step.
    pub fn has_step_faults(&self) -> bool {
        !self.cuts.is_empty() || !self.locks.is_empty()
    }

    pub fn begin_crash(&mut self, server: usize) {
        self.crashed.insert(server);
        self.begin_outage(server, false);
    }

    fn begin_outage(&mut self, server: usize, is_pause: bool) {
        self.outages.push(Outage { server, from_ms: wall::now(), to_ms: f64::INFINITY, is_pause });
    }

    fn end_outage(&mut self, server: usize) {
        let open = self.outages.iter_mut().filter(|it| it.server == server && it.to_ms.is_infinite());
        open.for_each(|outage| outage.to_ms = wall::now());
    }
}

/// Restarts the IO thread of each channel that replicates. The SQL thread keeps running, and with it the relay log.
async fn restart_receivers(replica: &Server) -> Result<()> {
    let (flavor, mut db) = (replica.flavor(), replica.root(ADMIN_TIMEOUT));
    let rows = db.named_rows(flavor.replica_status()).await?;
    for status in rows.iter().map(ReplicaStatus::read).filter(ReplicaStatus::is_running) {
        for statement in flavor.restart_receiver(&status.channel) {
            db.exec(&statement).await?;
        }
    }
    Ok(())
}
