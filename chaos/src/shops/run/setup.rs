//! Starts a shop's servers and nodes, and lets the group adopt the cluster.

use super::{Run, observe};
use crate::{
    client::Workload,
    evidence_level::EvidenceLevel,
    flavor::Flavor,
    harness_error::HarnessError,
    install::Install,
    my_cnf::because,
    net::Net,
    node::NodeSpec,
    product::Product,
    record::Record,
    reseed::{self, DatabaseHosts},
    run_dir::RunDir,
    server::{Server, options::Tls},
    shops::{
        applications::{self, Application, Applications},
        blueprint::{Blueprint, ServerPlan},
        proxy_clients::ProxyClients,
        rows::{LAZY_REDO, RELAY_LOG_RECOVERY},
        shop::Shop,
        snapshot::GivenOptions,
        story::{Action, CLUSTER, Fault},
    },
    sql::dialect::Positioning,
    test_env::{Setup, TestEnv},
    topology::{Topology, TopologySpec},
};
use anyhow::{Context, Result};
use futures::future::try_join_all;
use std::sync::Arc;
use std::time::Duration;

/// The prefix of the run's files.
pub const NAME: &str = "shop";
/// How many times slower than in a scenario the clients write, so that several shops can share two cores.
const SLOWDOWN: u32 = 5;
const REPLICATE_WITHIN: Duration = Duration::from_secs(30);
const SECOND_SOURCE: usize = 10;
/// Keeps Quorate out of the outside source, and makes it write once a second.
const OUTSIDE_WRITER: &[&str] = &[
    "DROP USER quorate",
    "SET GLOBAL event_scheduler=ON",
    "CREATE EVENT west.writer ON SCHEDULE EVERY 1 SECOND DO INSERT INTO west.fed VALUES ()",
];
const NO_GTIDS: &str = "--gtid-mode=OFF";

/// Starts the servers with their replication, and the nodes.
pub async fn start<'a>(
    run_dir: &'a RunDir,
    net: &'a Net,
    install: &'a Install,
    product: &Product,
    shop: &Shop,
    blueprint: &Blueprint,
) -> Result<TestEnv<'a>> {
    let shape = shape(shop, blueprint);
    let replicating = async {
        let topology = Topology::launch(run_dir, install, net, &shape, NAME).await?;
        replicate(&topology, blueprint, shape.heartbeat).await?;
        anyhow::Ok(topology)
    };
    let topology =
        replicating.await.context(HarnessError::Failed("the shop's servers did not replicate".into()))?;
    let hosts = DatabaseHosts::create(run_dir, NAME, shop.flavor)?;
    topology.servers.iter().try_for_each(|server| hosts.write_login(server))?;
    let setup = Setup {
        run_dir,
        install,
        net,
        node_spec: NodeSpec { database_hosts: Some(hosts), ..NodeSpec::plain(product) },
        shape,
        nodes: blueprint.nodes,
        name: NAME.into(),
        seed: 0,
        pause_dir: None,
        evidence_level: EvidenceLevel::Full,
        test_case: None,
    };
    let mut record = Record::begin(NAME, shop.flavor, blueprint.nodes, 1, 0);
    let env = TestEnv::assemble(setup, vec![topology], &mut record).await?;
    env.group.init().await.context("the group did not form")?;
    Ok(env)
}

fn shape(shop: &Shop, blueprint: &Blueprint) -> TopologySpec {
    let mut shape =
        TopologySpec { replicas: shop.servers - 1, slowdown: SLOWDOWN, ..TopologySpec::default() };
    let mut actions = shop.story.iter().flat_map(|step| step.all_actions());
    shape.settings.has_clock_controls =
        actions.any(|action| matches!(action, Action::Fault(Fault::StepClock, _)));
    shape.settings.general_log = true;
    shape.settings.named_channels = true;
    if blueprint.offers_tls {
        shape.settings.tls = Tls::Offered;
    }
    reseed::add_server_options(shop.flavor, &mut shape);
    shape.add_option_per_server("many shops share the machine's asynchronous I/O contexts", |_| {
        "--innodb-use-native-aio=OFF".into()
    });
    shape.add_option_per_server("the clients leave a session behind for each commit that hangs", |_| {
        "--max-connections=1000".into()
    });
    for server in &blueprint.servers {
        server.options.iter().for_each(|option| shape.add_option(server.number, "the shop has it", option));
    }
    shape
}

async fn replicate(topology: &Topology, blueprint: &Blueprint, heartbeat: Duration) -> Result<()> {
    let flavor = blueprint.flavor;
    let grants: &[&str] = match flavor {
        Flavor::Mysql => &[reseed::CLONE_GRANT, "GRANT BINLOG_ADMIN ON *.* TO quorate"],
        Flavor::Mariadb => &["GRANT BINLOG ADMIN, BINLOG REPLAY, REFERENCES ON *.* TO quorate"],
    };
    let prepare = async |server: &Arc<Server>| {
        // The binlogs of real servers have unrelated numbers.
        let rotations = vec!["FLUSH LOCAL BINARY LOGS"; server.number * 3 % 5];
        server
            .exec_unlogged(&[applications::SCHEMA, grants, &blueprint.local_statements, &rotations].concat())
            .await
    };
    try_join_all(topology.servers.iter().map(prepare)).await?;
    let connect = async |plan: &ServerPlan| {
        let Some(source) = plan.source.map(|number| topology.server(number)) else { return Ok(()) };
        let (server, channel) = (topology.server(plan.number), blueprint.channel_name);
        let positioning = if plan.by_position { Positioning::FileAndPosition } else { Positioning::Gtid };
        let host = source.host.ip.to_string();
        server
            .admin(&[&flavor.change_source_by(positioning, &host, source.port, heartbeat, channel)])
            .await?;
        let mut period = format!("MASTER_HEARTBEAT_PERIOD={}", heartbeat.as_secs_f64());
        for option in &plan.channel_options {
            let mut option = option.replace("{host}", &server.host.ip.to_string());
            // MariaDB resets the heartbeat period in every change that does not name it.
            if flavor == Flavor::Mariadb {
                if option.starts_with("MASTER_HEARTBEAT_PERIOD") {
                    period.clone_from(&option);
                } else {
                    option = format!("{option}, {period}");
                }
            }
            server.admin(&[&flavor.change_channel(channel, &option)]).await?;
        }
        server.admin(&plan.channel_statements).await?;
        if plan.joins_late { Ok(()) } else { start_replica(topology, blueprint, plan).await }
    };
    try_join_all(blueprint.servers.iter().map(connect)).await?;
    topology.configure_first_primary().await?;
    topology.server(1).admin(&blueprint.logged_statements).await
}

async fn start_replica(topology: &Topology, blueprint: &Blueprint, plan: &ServerPlan) -> Result<()> {
    let (server, source) = (topology.server(plan.number), plan.source.context("a replica has no source")?);
    server.admin(&[&blueprint.flavor.start_replica(blueprint.channel_name)]).await?;
    topology.wait_follows(&server, &topology.server(source), REPLICATE_WITHIN).await
}

impl Run<'_> {
    /// Notes the options that the shop has given, adopts the cluster and starts the applications. Returns false if
    /// Quorate refuses the cluster.
    pub(super) async fn adopt(&mut self, blueprint: &Blueprint) -> Result<bool> {
        let first = self.snapshot(observe::Depth::AtRest).await;
        for server in &first.servers {
            let facts =
                server.facts.as_ref().context(HarnessError::Failed(format!("{server} does not respond")))?;
            let channel = server.channel().map(|channel| channel.options.clone());
            self.ledger
                .given
                .insert(server.number, GivenOptions { variables: facts.variables.clone(), channel });
            self.ledger.given_events += facts.running_events;
        }
        self.ledger.lazy_redo = blueprint.with_option(LAZY_REDO);
        self.ledger.discard_relay_logs = blueprint.with_option(RELAY_LOG_RECOVERY);
        self.ledger.discard_relay_logs.retain(|number| blueprint.servers[number - 1].by_position);
        self.ledger.heartbeat_writer =
            blueprint.applications.iter().find_map(|application| match application {
                Application::LagHeartbeats(server) => Some(*server),
                _ => None,
            });
        self.ledger.is_mariadb = blueprint.flavor == crate::flavor::Flavor::Mariadb;
        self.ledger.is_paired = first.server(1).channel().is_some();

        let servers = self.env.topology.servers.clone();
        if blueprint.is_fed {
            self.add_second_source(&servers[0], "outside", true).await?;
            self.second_source.as_ref().context("no outside source")?.exec_unlogged(OUTSIDE_WRITER).await?;
            servers[0].make_writable().await?;
            self.ledger.is_fed = true;
        }
        let mut policy: Vec<String> = blueprint.policy.iter().map(|&key| key.into()).collect();
        if !blueprint.datacenters.is_empty() {
            let places = servers
                .iter()
                .map(|server| server.address())
                .zip(blueprint.datacenters.iter().map(|&name| name.into()));
            policy.push(format!("datacenters={}", serde_json::Value::Object(places.collect())));
        }
        if !policy.is_empty() {
            let keys = policy.iter().map(String::as_str);
            self.env
                .group
                .json_with_retry(&["policy", "set"].into_iter().chain(keys).collect::<Vec<_>>())
                .await?;
        }
        if self.quorate(&["discover", &servers[0].address(), "--alias", CLUSTER]).await?.refusal.is_some() {
            return Ok(false);
        }
        self.env.start_load(if blueprint.has_large_transactions {
            Workload::Mixed
        } else {
            Workload::NothingLarge
        });
        self.applications =
            Some(Applications::start(&blueprint.applications, &servers, &self.env.client().handle()));
        let (late, first): (Vec<_>, Vec<_>) = blueprint.servers.iter().partition(|plan| plan.joins_late);
        self.wait_until_probed(&first.iter().map(|plan| plan.number).collect::<Vec<_>>()).await;
        if let Some(command) = blueprint.semi_sync {
            self.set_up_with(command).await?;
        }
        self.proxy_clients = Some(ProxyClients::start(&self.env).await?);
        for plan in late {
            start_replica(&self.env.topology, blueprint, plan).await?;
            self.set_up_with(&format!("discover server-{}", plan.number)).await?;
            self.wait_until_probed(&[plan.number]).await;
        }
        for command in &blueprint.commands {
            self.set_up_with(command).await?;
        }
        for plan in &blueprint.servers {
            if plan.has_second_source {
                let has_gtids = plan.options.iter().all(|option| option != NO_GTIDS);
                self.add_second_source(&servers[plan.number - 1], "west", has_gtids).await?;
            }
            if plan.has_local_write {
                self.write_locally(plan.number, true).await?;
            }
        }
        Ok(true)
    }

    /// Runs a `quorate` command of the set-up, in which `server-N` stands for an address.
    async fn set_up_with(&mut self, command: &str) -> Result<()> {
        let resolve = |word: &str| match word.strip_prefix("server-").and_then(|n| n.parse().ok()) {
            Some(number) => self.env.topology.server(number).address(),
            None => word.to_owned(),
        };
        let words: Vec<String> = command.split(' ').map(resolve).collect();
        match self.quorate(&words.iter().map(String::as_str).collect::<Vec<_>>()).await?.refusal {
            Some(_) => self.result.is_setup_refused = true,
            None => self.record_command(&words),
        }
        Ok(())
    }

    async fn add_second_source(&mut self, replica: &Server, channel: &str, has_gtids: bool) -> Result<()> {
        let domain = (replica.flavor() == Flavor::Mariadb).then_some("--gtid-domain-id=77");
        let mut options = because("each source needs its own GTID domain", domain);
        options.extend(because("its replica has no GTIDs", (!has_gtids).then_some(NO_GTIDS)));
        let source = replica.start_standalone(self.env.run_dir, self.env.net, SECOND_SOURCE, options).await?;
        source.make_writable().await?;
        source
            .admin(&["CREATE DATABASE west", "CREATE TABLE west.fed (id INT AUTO_INCREMENT PRIMARY KEY)"])
            .await?;
        let positioning = if has_gtids { Positioning::Gtid } else { Positioning::FileAndPosition };
        replica.follow_by(positioning, &source, channel).await?;
        self.second_source = Some(source);
        Ok(())
    }
}
