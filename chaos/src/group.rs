//! A group of nodes, controlled through the `quorate` CLI. Only documented keys of the `--json` output are
//! read here.

use crate::{
    certificates::{self, CertFiles},
    client::mixed::LongTransactions,
    net::Net,
    node::{Node, NodeSpec},
    process,
    run_dir::RunDir,
    topology::Topology,
    wait,
};
use anyhow::{Context, Result, bail};
use serde_json::Value;
use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Running nodes.
pub struct Group {
    /// In order of their ids, from 1.
    pub nodes: Vec<Arc<Node>>,
    /// The clients' long transactions, which each of the [`PLANNED_CHANGES`] suspends.
    pub long_transactions: Arc<LongTransactions>,
    node_spec: NodeSpec,
    name: String,
    /// The CLI's certificate, if the nodes use TLS.
    identity: Option<CertFiles>,
}

/// The subcommands that may switch the primary over, which Quorate refuses during a long transaction.
pub const PLANNED_CHANGES: [&str; 4] = ["switchover", "drain", "evacuate", "drill"];

/// The policy key without which a cluster that lacks semi-sync is not failed over.
pub const WITHOUT_SEMI_SYNC: &str = "failover_without_semi_sync";

/// The problem of a semi-sync cluster whose servers do not sync, for speed, or that the harness's root can write to.
pub const CONDITIONAL: &str = "ConditionalProtection";

/// How often a switchover is tried. On a busy machine a slow commit of the client can cause a refusal.
pub const SWITCHOVER_ATTEMPTS: u32 = 3;

/// Value of `--limit` for events. It exceeds what any run produces; the default is 50.
const EVENT_LIMIT: &str = "10000";

/// Timeout for the group to become ready.
const READY_WITHIN: Duration = Duration::from_secs(60);

/// Timeout for electing a leader.
const ELECTED_WITHIN: Duration = Duration::from_secs(20);
/// How long a switchover that is refused for its candidate's lag is requested again.
const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(30);

/// The exit code of a command that did nothing because there was no quorum.
const NO_MAJORITY: i32 = 4;

/// One recovery, as `recoveries --json` gives it.
#[derive(Clone, Debug)]
pub struct Recovery {
    pub id: String,
    /// `running`, `succeeded`, `failed`, `cancelled`.
    pub state: String,
    /// The primary after the recovery.
    pub new_primary: Option<String>,
    /// Explanation of the result.
    pub reason: String,
    /// Addresses of servers that need an operator's attention.
    pub left_behind: Vec<String>,
}

impl Group {
    /// Starts the nodes, without forming a group yet.
    pub async fn start(
        run_dir: &RunDir,
        net: &Net,
        node_spec: NodeSpec,
        count: u64,
        name: &str,
    ) -> Result<Group> {
        let mut nodes = Vec::new();
        for id in 1..=count {
            nodes.push(Arc::new(Node::start(run_dir, net, &node_spec, id, name).await?));
        }
        let identity =
            node_spec.tls.then(|| certificates::issue(run_dir.path(), "command-line", &["the-rig".into()]));
        Ok(Group {
            nodes,
            long_transactions: Arc::default(),
            node_spec,
            name: name.to_owned(),
            identity: identity.transpose()?,
        })
    }

    /// Starts another node, adds it to the group and makes it a voter.
    pub async fn join(&mut self, run: &RunDir, net: &Net) -> Result<Arc<Node>> {
        let id = self.nodes.len() as u64 + 1;
        let node = Arc::new(Node::start(run, net, &self.node_spec, id, &self.name).await?);
        let (member, number) = (node.member_arg(), id.to_string());
        // The node may not be listening or caught up yet. Such refusals change nothing, so retry.
        for args in [["nodes", "add", &member], ["nodes", "make-voter", &number]] {
            let mut last_error = String::new();
            let what = format!("`{}` to be accepted", args.join(" "));
            let accepted = wait::every(Duration::from_millis(100), &what, READY_WITHIN, async || {
                self.json(&args).await.inspect_err(|e| last_error = format!("{e:#}")).ok().map(drop)
            });
            accepted.await.with_context(|| last_error)?;
        }
        self.nodes.push(node.clone());
        Ok(node)
    }

    /// Starts further nodes that belong to no group.
    pub async fn start_unjoined(&self, run: &RunDir, net: &Net, count: u64, name: &str) -> Result<Group> {
        Group::start(run, net, self.node_spec.clone(), count, &format!("{}-{name}", self.name)).await
    }

    /// Returns the settings that the nodes share.
    pub fn node_spec(&self) -> &NodeSpec {
        &self.node_spec
    }

    /// Returns the node with this id.
    pub fn node(&self, id: u64) -> Arc<Node> {
        self.nodes[id as usize - 1].clone()
    }

    /// Forms the group and waits for a leader that every node follows.
    pub async fn init(&self) -> Result<()> {
        let members: Vec<String> = self.nodes.iter().map(|n| n.member_arg()).collect();
        let args: Vec<&str> =
            ["nodes", "init"].into_iter().chain(members.iter().map(String::as_str)).collect();
        let first = [self.nodes[0].endpoint()];
        // The first node may not be listening yet (exit code 3), nor the others that it contacts. Such
        // refusals change nothing, so retry.
        let mut last_output = String::new();
        wait::every(Duration::from_millis(50), "`nodes init` to be accepted", READY_WITHIN, async || {
            match self.run(&first, &args, 10).await.inspect(|(_, output)| last_output.clone_from(output)) {
                Ok((0, _)) => Some(Ok(())),
                Ok((3, _)) if self.nodes[0].is_running() => None,
                Ok((1, output))
                    if output.contains("is not responding") && self.nodes.iter().all(|n| n.is_running()) =>
                {
                    None
                }
                Ok((code, output)) => Some(Err(anyhow::anyhow!("nodes init: exit code {code}: {output}"))),
                Err(e) => Some(Err(e)),
            }
        })
        .await
        .with_context(|| last_output)??;
        self.wait_ready().await
    }

    /// Waits for a leader and for every running node to take part.
    pub async fn wait_ready(&self) -> Result<()> {
        let mut last = String::new();
        let ready = wait::every(
            Duration::from_millis(50),
            "a leader and all running nodes",
            READY_WITHIN,
            async || {
                let status =
                    self.json(&["nodes", "status"]).await.inspect_err(|e| last = format!("{e:#}")).ok()?;
                last = status.to_string();
                status.get("leader")?.as_u64()?;
                let nodes = status.get("nodes")?.as_array()?;
                let role = |id: u64| {
                    nodes.iter().find(|n| n["id"].as_u64() == Some(id)).and_then(|n| n["role"].as_str())
                };
                let all = self
                    .nodes
                    .iter()
                    .filter(|n| n.is_member())
                    .all(|n| matches!(role(n.id), Some("leader" | "follower")));
                all.then_some(())
            },
        );
        ready.await.with_context(|| format!("last response: {last}"))
    }

    /// Returns the leader's id, as the nodes report it.
    pub async fn leader(&self) -> Result<u64> {
        wait::every(Duration::from_millis(20), "a leader", READY_WITHIN, async || {
            self.json(&["nodes", "status"]).await.ok()?.get("leader")?.as_u64()
        })
        .await
    }

    /// Returns the current Raft term.
    pub async fn term(&self) -> Result<u64> {
        self.json(&["nodes", "status"]).await?["term"].as_u64().context("`nodes status` names no term")
    }

    /// Lets the group fail over clusters without semi-sync. An earlier release lacks the key, and always does.
    pub async fn allow_failovers_without_semi_sync(&self) -> Result<()> {
        if self.json_with_retry(&["policy", "get"]).await?["settings"].get(WITHOUT_SEMI_SYNC).is_some() {
            self.json_with_retry(&["policy", "set", &format!("{WITHOUT_SEMI_SYNC}=true")]).await?;
        }
        Ok(())
    }

    /// Adopts the topology through one of its servers and waits until the group sees all of it, without
    /// problems.
    pub async fn discover(&self, topology: &Topology, through: &str) -> Result<()> {
        self.json(&["discover", through]).await?;
        self.wait_settled(&topology.server(1).address(), topology.servers.len()).await
    }

    /// Waits until the cluster has that primary, that many members and no problem but [`CONDITIONAL`].
    pub async fn wait_settled(&self, primary: &str, members: usize) -> Result<()> {
        let mut last = String::new();
        let what = format!("a cluster of {members} under {primary} without problems");
        let settled = wait::every(Duration::from_millis(50), &what, READY_WITHIN, async || {
            let clusters = self.json(&["clusters"]).await.inspect_err(|e| last = format!("{e:#}")).ok()?;
            last = clusters.to_string();
            let cluster = clusters.as_array()?.iter().find(|c| c["primary"] == primary)?;
            let whole = cluster["members"].as_u64() == Some(members as u64);
            (whole && cluster["problems"].as_array().into_iter().flatten().all(|code| code == CONDITIONAL))
                .then_some(())
        });
        settled.await.with_context(|| format!("last response: {last}"))
    }

    /// Waits until the group reports this durability mode for every cluster.
    pub async fn wait_durability(&self, mode: &str) -> Result<()> {
        let what = format!("the cluster's durability to be {mode}");
        wait::every(Duration::from_millis(50), &what, READY_WITHIN, async || {
            let clusters = self.json(&["clusters"]).await.ok()?;
            clusters.as_array()?.iter().all(|cluster| cluster["durability"] == mode).then_some(())
        })
        .await
    }

    /// Waits until a failover from `primary` can rely on its semi-sync replicas, because a node has seen each
    /// of them caught up since it started.
    pub async fn wait_ackers_known(&self, primary: &str) -> Result<()> {
        let plan = ["failover", primary, "--dry-run"];
        wait::every(
            Duration::from_millis(100),
            "a failover plan that relies on the semi-sync replicas",
            READY_WITHIN,
            async || {
                let (_, output) = self.run_json(&plan).await.ok()?;
                (!output.contains("POSSIBLE_DATA_LOSS")).then_some(())
            },
        )
        .await
    }

    /// Returns all recoveries, newest first.
    pub async fn recoveries(&self) -> Result<Vec<Recovery>> {
        let list = self.json(&["recoveries", "--limit", "500"]).await?;
        let text = |v: &Value| {
            v.as_str().map_or_else(|| if v.is_null() { String::new() } else { v.to_string() }, str::to_string)
        };
        Ok(list
            .as_array()
            .into_iter()
            .flatten()
            .map(|r| Recovery {
                id: text(&r["id"]),
                state: text(&r["state"]),
                new_primary: r["new_primary"].as_str().map(str::to_string),
                reason: text(&r["reason"]),
                left_behind: r["left_behind"]
                    .as_array()
                    .into_iter()
                    .flatten()
                    .map(|left| text(&left["address"]))
                    .collect(),
            })
            .collect())
    }

    /// Returns all events so far.
    pub async fn events(&self) -> Result<Vec<Value>> {
        self.events_with(&[]).await
    }

    /// Returns every event in one node's own copy of the state, which needs no leader.
    pub async fn stale_events(&self) -> Result<Vec<Value>> {
        self.events_with(&["--stale"]).await
    }

    async fn events_with(&self, flags: &[&str]) -> Result<Vec<Value>> {
        let args = [flags, &["--json", "events", "--from", "0", "--limit", EVENT_LIMIT]].concat();
        let (code, text) = self.run(&self.endpoints(), &args, 30).await?;
        if code != 0 {
            bail!("events: exit code {code}: {text}");
        }
        Ok(text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect())
    }

    /// Runs a subcommand and parses its JSON output.
    pub async fn json(&self, args: &[&str]) -> Result<Value> {
        Self::parse_output(args, self.run_json(args).await?)
    }

    /// Like `json`, but retries three refusals that change nothing. On two cores that are shared with starting servers,
    /// the nodes may hold several elections, a client's short transaction may become a long one, and a candidate may lag.
    pub async fn json_with_retry(&self, args: &[&str]) -> Result<Value> {
        let (until, mut attempts) = (Instant::now() + ELECTED_WITHIN, 1..SWITCHOVER_ATTEMPTS);
        let caught_up_by = Instant::now() + CAUGHT_UP_WITHIN;
        loop {
            match self.run_json(args).await? {
                (NO_MAJORITY, _) if Instant::now() < until => {}
                (1, text) if text.contains(r#""reason":"LONG_STATEMENT""#) && attempts.next().is_some() => {}
                (1, text)
                    if text.contains("Wait until it has caught up") && Instant::now() < caught_up_by => {}
                result => return Self::parse_output(args, result),
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    fn parse_output(args: &[&str], (code, text): (i32, String)) -> Result<Value> {
        if code != 0 {
            bail!("quorate {}: exit code {code}: {}", args.join(" "), text.trim());
        }
        serde_json::from_str(&text).with_context(|| format!("quorate --json {}: {text}", args.join(" ")))
    }

    /// Runs a subcommand with `--json` and returns its exit code and output.
    pub async fn run_json(&self, args: &[&str]) -> Result<(i32, String)> {
        let all: Vec<&str> = ["--json"].into_iter().chain(args.iter().copied()).collect();
        self.run(&self.endpoints(), &all, 90).await
    }

    /// Returns whether enough members run to elect a leader.
    pub fn has_majority(&self) -> bool {
        self.endpoints().len() > self.nodes.len() / 2
    }

    /// Returns the client addresses of the running members.
    pub fn endpoints(&self) -> Vec<String> {
        self.nodes.iter().filter(|n| n.is_member()).map(|n| n.endpoint()).collect()
    }

    /// Runs the CLI against these nodes with a timeout in seconds. If it fails, the returned output starts
    /// with its standard error.
    pub async fn run(&self, endpoints: &[String], args: &[&str], seconds: u32) -> Result<(i32, String)> {
        if args.iter().any(|arg| PLANNED_CHANGES.contains(arg)) {
            self.long_transactions.suspend().await;
        }
        // Use `timeout`, so that a hanging CLI cannot hang the harness.
        let mut command = std::process::Command::new("timeout");
        command.args(["-k", "1", &seconds.to_string()]).arg(&self.node_spec.product.program);
        command.args(self.connection_flags(endpoints)).args(args).stdin(std::process::Stdio::null());
        let output = tokio::task::spawn_blocking(move || command.output()).await?.context("run quorate")?;
        let code = output.status.code().unwrap_or(-1);
        let printed = if code == 0 { output.stdout } else { [output.stderr, output.stdout].concat() };
        Ok((code, String::from_utf8_lossy(&printed).into_owned()))
    }

    /// Returns the program and the flags that connect it to these nodes.
    pub fn client(&self) -> (PathBuf, Vec<OsString>) {
        (self.node_spec.product.program.clone(), self.connection_flags(&self.endpoints()))
    }

    fn connection_flags(&self, endpoints: &[String]) -> Vec<OsString> {
        let mut flags: Vec<OsString> =
            endpoints.iter().flat_map(|endpoint| ["--endpoint".into(), endpoint.into()]).collect();
        if let Some(CertFiles { ca, cert, key }) = &self.identity {
            let files = [("--tls-ca", ca), ("--tls-cert", cert), ("--tls-key", key)];
            flags.extend(files.into_iter().flat_map(|(name, file)| [name.into(), file.into()]));
        }
        flags
    }

    /// Returns the last lines of every node's log, for a failing run.
    pub fn log_tails(&self) -> String {
        self.nodes
            .iter()
            .map(|n| format!("--- node {}\n{}\n", n.id, crate::template::tail(&n.log())))
            .collect()
    }

    /// Kills every node and waits until all have exited.
    pub async fn kill_all(&self) -> Result<()> {
        for node in &self.nodes {
            if let Some(process) = node.process() {
                let _ = process::stat(process.pid()).map(|_| process.kill());
            }
        }
        for node in &self.nodes {
            if let Some(process) = node.process() {
                process.wait_end(Duration::from_secs(10)).await?;
            }
        }
        Ok(())
    }
}
