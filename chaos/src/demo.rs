//! `cargo chaos up` and `cargo chaos demo`: the scenarios' test environment, for interactive use.

use crate::{
    certificates::{self, CertFiles},
    evidence_level::EvidenceLevel,
    flavor::Flavor,
    gather, install,
    net::Net,
    node::NodeSpec,
    product::Product,
    proxy_app::{App, Proxy},
    record::{Outcome, Record},
    run_dir::RunDir,
    server::options::Tls,
    test_env::{Setup, TestEnv},
    topology::TopologySpec,
    wait,
};
use anyhow::{Context, Result};
use std::process::{Command, Stdio};
use std::time::Duration;

/// The parameters of `up` and `demo`.
pub struct Demo {
    pub flavor: Flavor,
    /// Number of nodes.
    pub nodes: u64,
    /// The topology.
    pub shape: TopologySpec,
    /// The binary.
    pub product: Product,
}

impl Demo {
    async fn start_env<'a>(
        &'a self,
        run_dir: &'a RunDir,
        install: &'a install::Install,
        net: &'a Net,
    ) -> Result<TestEnv<'a>> {
        let mut record = Record::begin("demo", self.flavor, self.nodes, 1, 1);
        let setup = Setup {
            run_dir,
            install,
            net,
            node_spec: NodeSpec { http: true, ..NodeSpec::plain(&self.product) },
            shape: self.shape.clone(),
            nodes: self.nodes,
            name: "demo".into(),
            seed: u64::from(std::process::id()),
            pause_dir: None,
            evidence_level: EvidenceLevel::Light,
            test_case: None,
        };
        TestEnv::start(setup, &mut record).await
    }

    /// Starts everything, prints the commands to try, and waits to be interrupted.
    pub async fn up(&self, run_dir: &RunDir) -> Result<()> {
        let (install, net) = (install::ensure(self.flavor)?, Net::loopback());
        let env = self.start_env(run_dir, &install, &net).await?;
        self.leave_running(&env).await
    }

    /// Runs one failover from beginning to end and prints what happens.
    pub async fn demo(&self, run_dir: &RunDir, keep: bool) -> Result<()> {
        let (install, net) = (install::ensure(self.flavor)?, Net::loopback());
        print_heading(&format!(
            "Starting {} Quorate nodes and a {} {} cluster: one primary, {} replicas.",
            self.nodes,
            self.flavor,
            install.release,
            self.shape.replicas + self.shape.second_tier_replicas
        ));
        let mut env = self.start_env(run_dir, &install, &net).await?;
        let cluster = env.primary().address();
        let proxy = Proxy::start(&env)?;
        let app = App::start(&env, &proxy).await?;
        print_heading(
            "The topology as Quorate sees it. Two clients write every 5 ms. One finds the\n   primary by trying each server; the other knows only the address of",
        );
        println!("   `quorate proxy --listen 127.0.0.1:{}={cluster}`.", proxy.port);
        self.print(&env, &["topology", &cluster])?;

        print_heading(&format!("Killing the primary {cluster} (kill -9).",));
        let newest = env.group.events().await?.iter().filter_map(|e| e["index"].as_u64()).max().unwrap_or(0);
        let from = (newest + 1).to_string();
        let follow =
            self.command(&env, &["events", "--follow", "--from", &from]).stdin(Stdio::null()).spawn();
        let since = env.mark_fault();
        env.primary().kill().await?;
        env.await_recovery(&[1], since).await?;
        env.read_event_times(&gather::events(&env.group).await.unwrap_or_default());
        if let Ok(mut follow) = follow {
            // Give the last event time to be printed.
            tokio::time::sleep(Duration::from_millis(200)).await;
            let _ = follow.kill();
            let _ = follow.wait();
        }
        let record = &env.record;
        if record.outcome != Outcome::Recovered {
            anyhow::bail!("the primary was not replaced: {}\n{}", record.reason, env.group.log_tails());
        }
        let at = |t: Option<f64>| t.map_or("-".to_string(), |t| format!("{t:.0} ms"));
        print_heading("Failover complete. Time since the kill:");
        println!("  failure detected              {}", at(record.detected_ms));
        println!("  recovery started              {}", at(record.started_ms));
        println!("  new primary accepts writes    {}", at(record.writable_ms));
        println!("  first client write succeeds   {}", at(record.first_write_ms));
        println!("  all replicas repointed        {}", at(record.repointed_ms));
        let new_primary = env.primary().address();
        app.wait_writes(env.primary().server_id(), since).await?;
        println!("The proxy now routes to {new_primary}. Its client saw {}.", app.summary(since));
        self.wait_for_no_problems(&env).await;
        self.print(&env, &["topology", &new_primary])?;

        print_heading("A cooldown now blocks further automatic failovers of this cluster.");
        self.print(&env, &["clusters"])?;
        print_heading("Acknowledging the failover, which ends the cooldown.");
        self.print(&env, &["ack", "--cluster", &new_primary, "--comment", "demo"])?;

        print_heading("Restarting the old primary, with read_only=ON as the manual recommends.");
        env.old_primary_returns(1, async |env| {
            let old = env.topology.server(1);
            old.add_options(&["--read-only=ON"]);
            old.launch(env.run_dir)?;
            old.wait_until_responding().await.map(|()| None)
        })
        .await?;
        if env.topology.server(1).replica_status().await.is_some_and(|s| s.source == new_primary) {
            println!("  It has no write that the new primary lacks, and has rejoined as a replica.");
        } else {
            println!("  It is quarantined: it died with writes that no replica had received yet.");
        }
        self.wait_for_no_problems(&env).await;
        self.print(&env, &["topology", &new_primary])?;
        for violation in &env.record.violations {
            println!("  VIOLATION: {violation}");
        }
        if keep {
            return self.leave_running(&env).await;
        }
        print_heading("Done. All servers and nodes are stopped and removed.");
        if env.record.violations.is_empty() {
            Ok(())
        } else {
            anyhow::bail!("the demo ended with violations")
        }
    }

    /// Waits briefly until the group has probed every server again, so that the printed topology is current.
    async fn wait_for_no_problems(&self, env: &TestEnv<'_>) {
        let _ = wait::every(
            Duration::from_millis(100),
            "a cluster without problems",
            Duration::from_secs(5),
            async || {
                let clusters = env.group.json(&["clusters"]).await.ok()?;
                clusters
                    .as_array()?
                    .iter()
                    .all(|c| c["problems"].as_array().into_iter().flatten().all(concerns_old_primary))
                    .then_some(())
            },
        )
        .await;
    }

    async fn leave_running(&self, env: &TestEnv<'_>) -> Result<()> {
        let program = self.product.program.file_name().unwrap_or_default().display();
        let primary = env.primary();
        print_heading("Everything is running. Each node serves the web UI:");
        for node in &env.group.nodes {
            println!("  http://{}/", node.http_endpoint());
        }
        if env.topology.settings().tls != Tls::ServerDefault {
            let CertFiles { ca, cert, key } =
                certificates::issue(env.run_dir.path(), "proxy", &["127.0.0.1".into()])?;
            print_heading("The CA of the servers, and a certificate and key for a proxy:");
            for file in [ca, cert, key] {
                println!("  {}", file.display());
            }
        }
        print_heading("Things to try in another shell:");
        if let Some(dir) = self.product.program.parent() {
            println!("  export PATH='{}':$PATH", dir.display().to_string().replace('\'', r"'\''"));
        }
        println!("  export QUORATE_ENDPOINTS={}", env.group.endpoints().join(","));
        for subcommand in [
            "status",
            &format!("topology {}", primary.address()),
            &format!("check {}", primary.address()),
            "recoveries",
            "events --follow",
        ] {
            println!("  {program} {subcommand}");
        }
        println!("  {program} switchover {}", primary.address());
        if let Some(node) = env.group.nodes.first() {
            println!("  curl http://{}/metrics", node.http_endpoint());
            println!("  curl -N http://{}/api/v1/events", node.http_endpoint());
        }
        for server in &env.topology.servers {
            if let Some(process) = server.process() {
                println!("  kill -9 {}    # {server}", process.pid());
            }
        }
        for node in &env.group.nodes {
            if let Some(process) = node.process() {
                println!("  kill -9 {}    # node {}, log {}", process.pid(), node.id, node.log().display());
            }
        }
        print_heading("Ctrl-C stops and removes everything.");
        std::future::pending().await
    }

    fn command(&self, env: &TestEnv<'_>, args: &[&str]) -> Command {
        let mut command = Command::new(&self.product.program);
        for endpoint in env.group.endpoints() {
            command.args(["--endpoint", &endpoint]);
        }
        command.args(args);
        command
    }

    fn print(&self, env: &TestEnv<'_>, args: &[&str]) -> Result<()> {
        println!("$ quorate {}", args.join(" "));
        let status = self.command(env, args).stdin(Stdio::null()).status().context("run quorate")?;
        anyhow::ensure!(status.success(), "quorate {}: {status}", args.join(" "));
        Ok(())
    }
}

/// Returns whether a problem only says that the old primary is down or quarantined, which waiting cannot change.
fn concerns_old_primary(problem: &serde_json::Value) -> bool {
    problem == "ReplacedPrimary" || problem == "QuarantinedServer"
}

fn print_heading(text: &str) {
    println!("\n== {text}");
}
