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
    reseed::{self, DatabaseHosts},
    run_dir::RunDir,
    server::{Server, options::Tls},
    sql::APP,
    test_env::{RECOVER_WITHIN, Setup, TestEnv},
    topology::TopologySpec,
    wait,
};
use anyhow::{Context, Result};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// The name of the run, with which its directories begin.
const NAME: &str = "demo";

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
        database_hosts: Option<DatabaseHosts>,
    ) -> Result<TestEnv<'a>> {
        let mut record = Record::begin(NAME, self.flavor, self.nodes, 1, 1);
        let mut shape = self.shape.clone();
        // The demo has the recommended setup, whereas `up` has what its options say.
        if database_hosts.is_some() {
            shape.enable_semi_sync();
            shape.add_option_per_server("`quorate init` sets it", |_| "--binlog-format=ROW".into());
            reseed::add_server_options(self.flavor, &mut shape);
        }
        let setup = Setup {
            run_dir,
            install,
            net,
            node_spec: NodeSpec { http: true, database_hosts, ..NodeSpec::plain(&self.product) },
            shape,
            nodes: self.nodes,
            name: NAME.into(),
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
        let env = self.start_env(run_dir, &install, &net, None).await?;
        self.leave_running(&env).await
    }

    /// Runs a switchover, a failover and a reseed, and prints what happens.
    pub async fn demo(&self, run_dir: &RunDir, keep: bool) -> Result<()> {
        let (install, net) = (install::ensure(self.flavor)?, Net::loopback());
        let hosts = DatabaseHosts::create(run_dir, NAME, self.flavor)?;
        print_heading(&format!(
            "Starting {} Quorate nodes and a {} {} cluster with semi-sync: one primary, {} replicas.",
            self.nodes,
            self.flavor,
            install.release,
            self.shape.replicas + self.shape.second_tier_replicas
        ));
        let mut env = self.start_env(run_dir, &install, &net, Some(hosts.clone())).await?;
        hosts.prepare(&env).await?;
        if self.flavor == Flavor::Mariadb {
            // `quorate init` has this optional grant, without which the protection stays conditional. A root account
            // for other hosts has the same effect.
            let statements =
                ["GRANT SELECT ON mysql.* TO quorate", "RENAME USER root@'%' TO root@'127.0.0.1'"];
            env.primary().admin(&statements).await?;
        }
        Proxy::grant_checks(&env, APP).await?;
        let proxy = Proxy::start_moving_sessions(&env, "proxy", &[APP]).await?;
        let app = App::start(&env, &proxy).await?;
        print_heading(
            "The topology as Quorate sees it. An application writes through\n   `quorate proxy`, which moves its sessions to each new primary.",
        );
        self.print(&env, &["topology", &env.primary().address()]).await?;
        self.switch_over(&mut env, &proxy, &app).await?;
        let old = env.primary();
        self.fail_over(&mut env, &app).await?;
        // Two cores cannot apply the writes of the application on all servers and catch up with them too.
        drop(app);
        self.rebuild(&mut env, &hosts, &old).await?;
        for violation in &env.record.violations {
            println!("  VIOLATION: {violation}");
        }
        if keep {
            return self.leave_running(&env).await;
        }
        print_heading("Done. All servers and nodes are stopped and removed.");
        anyhow::ensure!(env.record.violations.is_empty(), "the demo ended with violations");
        Ok(())
    }

    async fn switch_over(&self, env: &mut TestEnv<'_>, proxy: &Proxy, app: &App) -> Result<()> {
        let (cluster, next) = (env.primary().address(), env.topology.server(2));
        print_heading(&format!("A planned switchover to {}, under load.", next.address()));
        let since = Instant::now();
        self.print(env, &["switchover", &cluster, "--to", &next.address()]).await?;
        app.wait_writes(next.server_id(), since).await?;
        env.primary = next.number;
        print_heading(&format!("The application saw {}.", app.summary(since)));
        println!("   The proxy moved {} sessions to the new primary.", proxy.session_counts().await?.moved);
        let errors = app.errors().into_iter().filter(|(at, _)| *at >= since);
        env.record
            .violations
            .extend(errors.map(|(_, error)| format!("the switchover caused an error: {error}")));
        env.group.wait_settled(&next.address(), env.topology.servers.len()).await
    }

    async fn fail_over(&self, env: &mut TestEnv<'_>, app: &App) -> Result<()> {
        let old = env.primary();
        print_heading(&format!("Killing the primary {} (kill -9).", old.address()));
        let newest = env.group.events().await?.iter().filter_map(|e| e["index"].as_u64()).max().unwrap_or(0);
        let from = (newest + 1).to_string();
        let follow = self.command(env, &["events", "--follow", "--from", &from]).stdin(Stdio::null()).spawn();
        let since = env.mark_fault();
        old.kill().await?;
        env.await_recovery(&[old.number], since).await?;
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
        println!("The application saw {}.", app.summary(since));
        self.wait_for_no_problems(env).await;
        self.print(env, &["topology", &new_primary]).await?;

        print_heading("A cooldown now blocks further automatic failovers of this cluster.");
        self.print(env, &["clusters"]).await?;
        print_heading("Acknowledging the failover, which ends the cooldown.");
        self.print(env, &["ack", "--cluster", &new_primary, "--comment", "demo"]).await
    }

    async fn rebuild(&self, env: &mut TestEnv<'_>, hosts: &DatabaseHosts, old: &Server) -> Result<()> {
        print_heading("Restarting the old primary, with read_only=ON as the manual recommends.");
        env.old_primary_returns(old.number, async |env| old.boot(env.run_dir).await.map(|()| None)).await?;
        let (address, primary) = (old.address(), env.primary());
        if env.is_quarantined(old).await {
            println!(
                "  It is quarantined: it died with commits that no replica had, and no client saw succeed."
            );
            print_heading("One command saves those writes, and rebuilds the server from a replica.");
        } else {
            println!("  It has no write that the new primary lacks, and has rejoined as a replica.");
            print_heading(
                "Otherwise one command would save such writes and rebuild the server.\n   Running it anyway.",
            );
        }
        self.wait_for_no_problems(env).await;
        hosts.supervise(env, old, self.print(env, &["reseed", &address, "--yes"])).await?;
        env.topology.wait_follows(old, &primary, RECOVER_WITHIN).await?;
        env.group.wait_settled(&primary.address(), env.topology.servers.len()).await?;
        print_heading("The old primary is rebuilt and replicating.");
        self.print(env, &["topology", &primary.address()]).await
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
                    .all(|c| {
                        c["problems"]
                            .as_array()
                            .into_iter()
                            .flatten()
                            .all(|code| concerns_old_primary(code) || code == crate::group::CONDITIONAL)
                    })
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

    async fn print(&self, env: &TestEnv<'_>, args: &[&str]) -> Result<()> {
        println!("$ quorate {}", args.join(" "));
        let mut command = self.command(env, args);
        let status = tokio::task::spawn_blocking(move || command.stdin(Stdio::null()).status());
        let status = status.await?.context("run quorate")?;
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
