//! Faults that switch whole hosts off: a power cut, and the permanent loss of a host.

use super::{READINESS_NOTICES, Run, faults::Victims};
use crate::{
    net::firewall::{self, Cut},
    node::Node,
    server::Server,
    shops::story::Target,
};
use anyhow::Result;
use futures::future::try_join_all;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// How long the primary receives no acknowledgements before it loses power, so that it dies inside a commit.
const LAST_COMMITS: Duration = Duration::from_millis(200);
const POWER_OFF: Duration = Duration::from_secs(5);
/// The time between the start of one target of a power cut and that of the next.
const BOOT_INTERVAL: Duration = Duration::from_secs(3);
/// How long the operator leaves the cluster alone after `forget`.
const AFTER_FORGET: Duration = Duration::from_secs(10);

impl Run<'_> {
    /// Switches the targets off together, and on again one after the other. That includes those that were down before.
    pub(super) async fn cut_power(&self, targets: &[Target]) -> Result<()> {
        let mut groups = Vec::new();
        for target in targets {
            groups.push(self.victims(&[*target]).await);
        }
        let all = self.victims(targets).await;
        self.note(format!("power-cut: {all}"));
        let primary = self.env.primary();
        // MariaDB cannot trim its binlog cleanly beside a DDL statement.
        let no_ddl = match self.ledger.trims_binlogs {
            true => Some(self.env.client().hold_ddl().await),
            false => None,
        };
        let mut cuts = Vec::new();
        if all.servers.iter().any(|server| server.number == primary.number) {
            let others = self.env.topology.others(primary.number);
            let replicas: Vec<IpAddr> = others.iter().map(|server| server.host.ip).collect();
            cuts.push(Cut::from(&primary.host, &replicas)?);
            sleep(LAST_COMMITS).await;
        }
        // A host without power closes no connection.
        for host in all.servers.iter().map(|it| &it.host).chain(all.nodes.iter().map(|it| &it.host)) {
            cuts.push(Cut::isolate(host)?);
        }
        tokio::try_join!(
            try_join_all(all.servers.iter().map(|server| self.switch_off(server))),
            try_join_all(all.nodes.iter().filter(|node| node.is_running()).map(|node| node.kill())),
        )?;
        drop(no_ddl);
        sleep(POWER_OFF).await;
        firewall::heal(cuts)?;
        for (at, group) in groups.iter().enumerate() {
            if at > 0 {
                sleep(BOOT_INTERVAL).await;
            }
            self.switch_on(group).await?;
        }
        Ok(())
    }

    /// Destroys a replica's host, and removes the replica with `forget`. The server is merely dead if Quorate
    /// refuses that.
    pub(super) async fn discard(&self, server: &Server) -> Result<()> {
        let cut = Cut::isolate(&server.host)?;
        self.switch_off(server).await?;
        sleep(READINESS_NOTICES).await;
        if self.quorate(&["forget", "--server", &server.address()]).await?.refusal.is_some() {
            return cut.heal();
        }
        self.injected.borrow_mut().forgotten.insert(server.number);
        sleep(AFTER_FORGET).await;
        Ok(())
    }

    async fn switch_off(&self, server: &Server) -> Result<()> {
        if server.process().is_none_or(|process| process.ended()) {
            return Ok(());
        }
        self.injected.borrow_mut().begin_crash(server.number);
        server.kill().await
    }

    async fn switch_on(&self, hosts: &Victims) -> Result<()> {
        self.note(format!("power returns: {hosts}"));
        self.launch_nodes(&hosts.nodes)?;
        try_join_all(hosts.servers.iter().map(|server| self.revive_server(server))).await.map(drop)
    }

    /// Starts those of these nodes that do not run.
    pub(super) fn launch_nodes(&self, nodes: &[Arc<Node>]) -> Result<()> {
        for node in nodes.iter().filter(|node| !node.is_running()) {
            node.launch(self.env.run_dir)?;
            self.injected.borrow_mut().killed_nodes.remove(&node.id);
        }
        Ok(())
    }
}
