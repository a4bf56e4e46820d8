//! `cargo chaos up` and `cargo chaos demo`: the scenarios' test environment, for interactive use.

use crate::{
    certificates::{self, CertFiles},
    evidence_level::EvidenceLevel,
    flavor::Flavor,
    install,
    net::{Net, firewall::Cut, reexec},
    node::NodeSpec,
    product::Product,
    proxy_app::{App, AppWrite, Proxy, ledger_ids},
    record::{Outcome, Record},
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
/// The alias of the demo's cluster.
const CLUSTER: &str = "orders";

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
        shape: TopologySpec,
    ) -> Result<TestEnv<'a>> {
        let mut record = Record::begin(NAME, self.flavor, self.nodes, 1, 1);
        let setup = Setup {
            run_dir,
            install,
            net,
            node_spec: NodeSpec { http: true, ..NodeSpec::plain(&self.product) },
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
        let env = self.start_env(run_dir, &install, &net, self.shape.clone()).await?;
        self.leave_running(&env).await
    }

    /// Lets an application write through a switchover and a failover, and then looks for its rows on every server.
    pub async fn demo(&self, run_dir: &RunDir, keep: bool) -> Result<()> {
        let install = install::ensure(self.flavor)?;
        let net = if reexec::is_inside() { Net::namespaces()? } else { Net::loopback() };
        print_heading(&format!(
            "Starting {} Quorate nodes and a {} {} cluster with semi-sync: one primary, {} replicas.",
            self.nodes,
            self.flavor,
            install.release,
            self.shape.replicas + self.shape.second_tier_replicas
        ));
        let mut shape = self.shape.clone();
        shape.enable_semi_sync();
        shape.add_option_per_server("`quorate init` sets it", |_| "--binlog-format=ROW".into());
        let mut env = self.start_env(run_dir, &install, &net, shape).await?;
        env.primary().admin(recommended_accounts(self.flavor)).await?;
        env.group.json(&["alias", &env.primary().address(), CLUSTER]).await?;
        Proxy::grant_checks(&env, APP).await?;
        let proxy = Proxy::start_moving_sessions(&env, "proxy", &[APP]).await?;
        let app = App::start(&env, &proxy).await?;
        print_heading(
            "An application inserts rows through `quorate proxy`, and keeps a ledger of\n   those that were confirmed.",
        );
        self.print(&env, &["topology", CLUSTER]).await?;
        self.switch_over(&mut env, &proxy, &app).await?;
        let old = env.primary();
        let partition = self.fail_over(&mut env, &app).await?;
        self.bring_back(&mut env, &old, partition).await?;
        compare_ledger(&mut env, &app.finish().await).await?;
        let violations = &env.record.violations;
        anyhow::ensure!(violations.is_empty(), "the demo has failed:\n{}", violations.join("\n"));
        if keep {
            return self.leave_running(&env).await;
        }
        print_heading("Done. All servers and nodes are stopped and removed.");
        Ok(())
    }

    async fn switch_over(&self, env: &mut TestEnv<'_>, proxy: &Proxy, app: &App) -> Result<()> {
        let next = env.topology.server(2);
        print_heading(&format!("A planned switchover to {}, under load.", next.address()));
        let since = Instant::now();
        self.print(env, &["switchover", CLUSTER, "--to", &next.address()]).await?;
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

    /// Cuts the primary off, or kills it if the hosts share loopback. Returns the partition.
    async fn fail_over(&self, env: &mut TestEnv<'_>, app: &App) -> Result<Option<Cut>> {
        let old = env.primary();
        self.wait_for_no_problems(env).await;
        let newest = env.group.events().await?.iter().filter_map(|e| e["index"].as_u64()).max().unwrap_or(0);
        let begun = Instant::now();
        let partition = if old.host.namespace.is_some() {
            print_heading(&format!(
                "Cutting the primary {} off from the nodes and the replicas.\n   The application still reaches it.",
                old.address()
            ));
            let replicas = env.topology.others(old.number).into_iter().map(|replica| replica.host.ip);
            let others: Vec<_> = replicas.chain(env.group.nodes.iter().map(|node| node.host.ip)).collect();
            Some(Cut::between(&old.host, &others)?)
        } else {
            print_heading(&format!("Killing the primary {} (kill -9).", old.address()));
            old.kill().await?;
            None
        };
        let since = env.mark_fault_at_last_ack(old.number, begun);
        env.await_recovery(&[old.number], since).await?;
        if env.record.outcome != Outcome::Recovered {
            anyhow::bail!("the primary was not replaced: {}\n{}", env.record.reason, env.group.log_tails());
        }
        self.print(env, &["events", "--from", &(newest + 1).to_string()]).await?;
        app.wait_writes(env.primary().server_id(), since).await?;
        print_heading(&format!("The application saw {}.", app.summary(begun)));
        Ok(partition)
    }

    async fn bring_back(&self, env: &mut TestEnv<'_>, old: &Server, partition: Option<Cut>) -> Result<()> {
        if let Some(partition) = partition {
            print_heading("Ending the partition. The old primary has commits that no replica received.");
            partition.heal()?;
        } else {
            print_heading("Starting the old primary again.");
            old.boot(env.run_dir).await?;
        }
        let primary = env.primary();
        env.topology.wait_follows(old, &primary, RECOVER_WITHIN).await?;
        env.group.wait_settled(&primary.address(), env.topology.servers.len()).await?;
        self.wait_for_no_problems(env).await;
        if env.group.json(&["reseeds"]).await?[0].is_object() {
            print_heading("Quorate has saved its unconfirmed commits and undone them, without a copy.");
            self.print(env, &["reseed", &old.address(), "--show"]).await?;
        }
        print_heading("The old primary is a replica again. Acknowledging the failover ends its cooldown.");
        self.print(env, &["ack", "--cluster", CLUSTER, "--comment", "demo"]).await?;
        self.print(env, &["topology", CLUSTER]).await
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
                            .all(|code| code == crate::group::CONDITIONAL)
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

/// Returns the statements that make the harness's accounts like those of `quorate init`.
fn recommended_accounts(flavor: Flavor) -> &'static [&'static str] {
    match flavor {
        Flavor::Mysql => &["GRANT BINLOG_ADMIN, REFERENCES ON *.* TO quorate"],
        Flavor::Mariadb => &[
            "GRANT BINLOG REPLAY, BINLOG ADMIN, REFERENCES ON *.* TO quorate",
            "GRANT SELECT ON mysql.* TO quorate",
            "DROP USER IF EXISTS root@'%'",
        ],
    }
}

/// Reads the application's table on every server, without Quorate. Each must have every confirmed row, and no row
/// that the primary lacks.
async fn compare_ledger(env: &mut TestEnv<'_>, confirmed: &[AppWrite]) -> Result<()> {
    print_heading(&format!("The ledger has {} confirmed rows. Looking for them:", confirmed.len()));
    drop(env.take_client()?);
    let (primary, replicas) = (env.primary(), env.topology.others(env.primary));
    env.topology.wait_equal(&primary, &replicas, RECOVER_WITHIN).await?;
    let mut of_primary = None;
    for server in [primary].into_iter().chain(replicas) {
        let ids = ledger_ids(&server).await?;
        let missing = confirmed.iter().filter(|write| !ids.contains(&write.id)).count();
        let different = ids.symmetric_difference(of_primary.get_or_insert_with(|| ids.clone())).count();
        let result =
            format!("{}: {missing} missing, {different} different from the primary", server.address());
        println!("  {result}");
        env.record.violations.extend((missing + different > 0).then_some(result));
    }
    Ok(())
}

fn print_heading(text: &str) {
    println!("\n== {text}");
}
