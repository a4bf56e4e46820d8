//! Reads a quarantined server until its automatic reseed can be announced, and reports what prevents that.

use std::{sync::Arc, time::Duration};

use super::{Leading, Procedure, Turn, reseed::readings};
use crate::base::{group::SYSTEM_USER, ports::copier::Copier};
use quorate_core::{
    operation::reseed::ReadScope,
    plan::reseed::automatic::{self, NextBinlog},
    replicated::{Change, EventKind},
    step::position::next_binlog_name,
    structure::Target,
};
use quorate_model::gtid::GtidSet;
use quorate_session::literal;

/// The interval from which on an obstacle has lasted long enough for an alert.
const REPORTED_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct Announcer {
    leading: Leading,
    copier: Arc<Copier>,
    task: u64,
    has_reported: bool,
}

impl Procedure for Announcer {
    const MAX_INTERVAL: Duration = Duration::from_secs(30);

    async fn turn(&mut self, interval: Duration) -> Turn {
        let node = &self.leading.node;
        let found = node.read(|state| {
            let task = state.rejoin_tasks.get(&self.task)?;
            let last_binlog = state.check_automatic_start(task).ok()?.last_binlog.clone();
            Some((task.clone(), state.clusters.get(&task.cluster)?.clone(), last_binlog))
        });
        let Some((task, cluster, last_binlog)) = found else { return Turn::Waiting };
        let (address, next_binlog) =
            (&task.target.address, self.read_next_binlog(&task.target, &last_binlog).await);
        let readings =
            readings::read(&*node.ports.servers, &self.copier, &cluster, (address, None), ReadScope::Cluster)
                .await;
        match node.read(|state| automatic::plan(state, &task, &readings, &next_binlog)) {
            Ok(start) => self
                .leading
                .commit(Change::StartAutomaticReseed(Box::new(start)), SYSTEM_USER, None)
                .await
                .into(),
            Err(refusal) if interval >= REPORTED_INTERVAL && !self.has_reported => {
                let note = Change::Note {
                    kind: EventKind::Alert,
                    cluster: Some(cluster.id),
                    server: Some(address.to_string()),
                    text: format!("{address} cannot be reseeded automatically: {refusal}"),
                };
                self.has_reported = self.leading.commit(note, SYSTEM_USER, None).await.is_ok();
                Turn::Waiting
            }
            Err(_) => Turn::Waiting,
        }
    }

    fn is_due(&self) -> bool {
        false
    }
}

impl Announcer {
    /// Returns `None` if the node's servers cannot be copied.
    pub(super) fn new(leading: Leading, task: u64) -> Option<Self> {
        Some(Self { copier: leading.node.ports.servers.copier()?, leading, task, has_reported: false })
    }

    async fn read_next_binlog(&self, server: &Target, last: &str) -> NextBinlog {
        let (servers, address) = (&self.leading.node.ports.servers, &server.address);
        // Each version of the servers knows at least one of these.
        for sql in ["SHOW BINARY LOG STATUS", "SHOW MASTER STATUS"] {
            if matches!(servers.query(address, sql).await.as_deref(), Ok([Some(file), ..]) if file == last) {
                return NextBinlog::None;
            }
        }
        let Some(next) = next_binlog_name(last) else { return NextBinlog::Unknown };
        // An encrypted MariaDB binlog has one more event before the list.
        for index in 1..=2 {
            let sql = format!("SHOW BINLOG EVENTS IN {} LIMIT {index},1", literal(&next));
            let Ok(row) = servers.query(address, &sql).await else { break };
            if let [_, _, Some(kind), _, _, Some(list)] = &row[..]
                && (kind == "Previous_gtids" || kind == "Gtid_list")
            {
                let before = GtidSet::parse(server.identity.flavor, list.trim_matches(['[', ']']));
                return before.map_or(NextBinlog::Unknown, NextBinlog::After);
            }
        }
        NextBinlog::Unknown
    }
}
