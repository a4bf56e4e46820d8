//! A replication topology: one primary, its replicas, and optionally second-tier replicas.

use crate::{
    flavor::Flavor,
    install::Install,
    my_cnf::because,
    net::Net,
    run_dir::RunDir,
    server::{Server, options::Settings},
    template, wait,
};
use anyhow::{Context, Result};
use std::sync::Arc;
use std::time::Duration;

/// The description of a topology to start.
#[derive(Clone, Debug)]
pub struct TopologySpec {
    /// Replicas of the primary.
    pub replicas: usize,
    /// Further replicas below the first replica.
    pub second_tier_replicas: usize,
    /// Heartbeat period of the replicas' channels.
    pub heartbeat: Duration,
    /// Name of the replicas' channel; empty for the default channel.
    pub channel: &'static str,
    /// Options of every server.
    pub settings: Settings,
    /// Number of topologies like this one that run at the same time.
    pub clusters: usize,
    /// How many times less often than usual the clients write and the servers are polled.
    pub slowdown: u32,
}

impl Default for TopologySpec {
    fn default() -> TopologySpec {
        TopologySpec {
            replicas: 3,
            second_tier_replicas: 0,
            heartbeat: Duration::from_millis(500),
            channel: "",
            settings: Settings::default(),
            clusters: 1,
            slowdown: 1,
        }
    }
}

impl TopologySpec {
    /// Enables semi-sync with one acknowledgement, unless a count was already set.
    pub fn enable_semi_sync(&mut self) {
        self.settings.semi_sync.get_or_insert(1);
    }

    /// Gives each server a further option, by its number from 1.
    pub fn add_option_per_server(&mut self, reason: &'static str, option: impl Fn(usize) -> String) {
        for number in 1..=self.count() {
            self.add_option(number, reason, &option(number));
        }
    }

    /// Gives the server with this number a further option.
    pub fn add_option(&mut self, number: usize, reason: &'static str, option: &str) {
        self.settings.per_server_options.extend(because(reason, [option]).into_iter().map(|it| (number, it)));
    }

    fn count(&self) -> usize {
        1 + self.replicas + self.second_tier_replicas
    }
}

/// A running topology. The first server is the first primary.
pub struct Topology {
    /// All servers, in order of their numbers.
    pub servers: Vec<Arc<Server>>,
    pub flavor: Flavor,
    spec: TopologySpec,
}

/// Timeout for replication to start.
const READY_WITHIN: Duration = Duration::from_secs(60);
/// The number of servers that may use native asynchronous I/O. Linux's default limit suffices for about 28, and two
/// runs share a machine.
const NATIVE_AIO_SERVERS: usize = 10;

impl Topology {
    /// Returns the settings with which the servers were started.
    pub fn settings(&self) -> &Settings {
        &self.spec.settings
    }

    /// Scales an interval chosen for four servers to this run. All servers apply every write on the same
    /// cores, and even idle servers cost CPU, so twenty servers at the rate meant for four would starve the
    /// nodes on a slow machine.
    pub fn scale_interval(&self, interval: Duration) -> Duration {
        interval
            * self.spec.slowdown
            * ((self.servers.len() * self.spec.clusters).saturating_sub(1) / 2).max(1) as u32
    }

    /// Starts the servers without replication, and returns when all of them respond.
    pub async fn launch(
        run: &RunDir,
        install: &Install,
        net: &Net,
        shape: &TopologySpec,
        name: &str,
    ) -> Result<Topology> {
        let template = template::ensure(run, install).await?;
        let (count, mut shape) = (shape.count(), shape.clone());
        if count * shape.clusters > NATIVE_AIO_SERVERS {
            let reason = "so many servers would use up the machine's asynchronous I/O contexts";
            shape.add_option_per_server(reason, |_| "--innodb-use-native-aio=OFF".into());
        }
        let mut servers = Vec::new();
        for number in 1..=count {
            let host = net.allocate_host(run).await?;
            let port = net.port(3306);
            let data = run.path().join(format!("{name}-s{number}"));
            template::copy(&template, &data)?;
            servers.push(Arc::new(Server::start(
                run,
                install,
                shape.settings.clone(),
                number,
                host,
                port,
                data,
            )?));
        }
        let topology = Topology { servers, flavor: install.flavor, spec: shape.clone() };
        for server in &topology.servers {
            server.wait_until_responding().await?;
        }
        Ok(topology)
    }

    /// Starts servers and replication; returns when every replica's threads run and the roles are set.
    pub async fn start(
        run: &RunDir,
        install: &Install,
        net: &Net,
        shape: &TopologySpec,
        name: &str,
    ) -> Result<Topology> {
        let topology = Topology::launch(run, install, net, shape, name).await?;
        // In parallel: on MySQL each CHANGE + START takes tens of milliseconds.
        let mut tasks = tokio::task::JoinSet::new();
        for server in topology.servers.iter().skip(1).cloned() {
            let source = topology.initial_source(server.number);
            let (flavor, heartbeat, channel) = (topology.flavor, shape.heartbeat, shape.channel);
            let acknowledges = shape.settings.semi_sync.is_some();
            tasks.spawn(async move {
                if acknowledges {
                    server.admin(&[flavor.enable_semi_sync_replica()]).await?;
                }
                let change =
                    flavor.change_source(&source.host.ip.to_string(), source.port, heartbeat, channel);
                server.admin(&[&change, &flavor.start_replica(channel)]).await
            });
        }
        while let Some(done) = tasks.join_next().await {
            done.context("setting up a replica")??;
        }
        for server in topology.servers.iter().skip(1) {
            let source = topology.initial_source(server.number);
            topology.wait_follows(server, &source, READY_WITHIN).await?;
        }
        topology.configure_first_primary().await?;
        Ok(topology)
    }

    /// Enables semi-sync on the first primary if the topology has it, and makes that server writable. An operator
    /// does this after each start until Quorate manages the cluster.
    pub async fn configure_first_primary(&self) -> Result<()> {
        let primary = self.server(1);
        if let Some(count) = self.spec.settings.semi_sync {
            for variable in self.flavor.semi_sync_source_variables(count) {
                primary.admin(&[&format!("SET GLOBAL {variable}")]).await?;
            }
            self.wait_semi_sync(&primary, self.spec.replicas).await?;
        }
        primary.make_writable().await
    }

    /// Returns the server with this number, from 1.
    pub fn server(&self, number: usize) -> Arc<Server> {
        self.servers[number - 1].clone()
    }

    /// Returns all servers except this one.
    pub fn others(&self, number: usize) -> Vec<Arc<Server>> {
        self.servers.iter().filter(|s| s.number != number).cloned().collect()
    }

    /// Returns the source from which a server replicates at the start.
    pub fn initial_source(&self, number: usize) -> Arc<Server> {
        if number <= 1 + self.spec.replicas { self.server(1) } else { self.server(2) }
    }

    /// Waits until a replica replicates from that source, both threads running.
    pub async fn wait_follows(&self, replica: &Server, source: &Server, within: Duration) -> Result<()> {
        self.wait_follows_one_of(replica, &[source.address()], within).await
    }

    /// Waits until a replica replicates from one of the `wanted` addresses, with both threads running.
    pub async fn wait_follows_one_of(
        &self,
        replica: &Server,
        wanted: &[String],
        within: Duration,
    ) -> Result<()> {
        let what = format!("{replica} to replicate from {}", wanted.join(" or "));
        let mut last = Vec::new();
        let outcome = wait::every(Duration::from_millis(20), &what, within, async || {
            last = replica.channels().await;
            last.iter().any(|channel| wanted.contains(&channel.source) && channel.is_running()).then_some(())
        })
        .await;
        outcome.with_context(|| format!("last replica status: {last:?}"))
    }

    /// Waits until every given server has executed what the source has.
    pub async fn wait_equal(
        &self,
        source: &Server,
        replicas: &[Arc<Server>],
        within: Duration,
    ) -> Result<()> {
        let query = self.flavor.executed();
        let mut from = source.root(Duration::from_secs(5));
        for replica in replicas {
            let mut db = replica.root(Duration::from_secs(5));
            wait::every(Duration::from_millis(20), &format!("{replica} to catch up"), within, async || {
                let (a, b) = (from.value(query).await.ok()?, db.value(query).await.ok()?);
                (a == b).then_some(())
            })
            .await?;
        }
        Ok(())
    }

    async fn wait_semi_sync(&self, primary: &Server, count: usize) -> Result<()> {
        let mut db = primary.root(Duration::from_secs(5));
        wait::until("semi-sync replicas to register", READY_WITHIN, async || {
            let rows = db.named_rows(self.flavor.semi_sync_clients()).await.ok()?;
            let clients: usize = rows.first()?.get("Value")?.as_ref()?.parse().ok()?;
            (clients >= count).then_some(())
        })
        .await
    }
}
