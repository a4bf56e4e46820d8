//! Asking servers where they stand, where policy has a query for it: a new one at once, all again with each inventory.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures::future::join_all;

use super::Leader;
use crate::{
    core::{
        replicated::{Change, State, audit::EventKind},
        structure::{Member, Target},
    },
    model::{server::ServerId, site::Site, words::tame},
    server::{group::SELF, tools::Tools},
};

/// Servers that are asked at a time.
const AT_ONCE: usize = 16;
/// Between two looks for servers that are due.
const PAUSE: Duration = Duration::from_millis(500);
/// Longest reason that is kept.
const WHY_MAX: usize = 200;

impl Leader {
    /// One task asks, for as long as this node leads and the query stays.
    pub(super) fn tend_sites(&mut self) {
        if self.sites.as_ref().is_some_and(|task| !task.is_finished()) {
            return;
        }
        let Some(sql) = self.tools.read(|state| state.policy.datacenter_query.clone()) else { return };
        let survey =
            Survey { tools: self.tools.clone(), term: self.leadership.term, sql, has_alerted: false };
        self.sites = Some(self.work.spawn(self.tools.task(survey.run())));
    }
}

struct Survey {
    tools: Tools,
    term: u64,
    sql: String,
    /// A wrong query fails on every server: that is told once.
    has_alerted: bool,
}

impl Survey {
    async fn run(mut self) {
        let (mut asked, mut since_ms) = (BTreeSet::new(), self.tools.now_ms());
        while let Some(due) = self.tools.read(|state| self.due(state, &asked)) {
            for some in due.chunks(AT_ONCE) {
                self.ask(some).await;
            }
            asked.extend(due.into_iter().map(|target| target.server));
            self.tools.sleep(PAUSE).await;
            if self.tools.now_ms() >= since_ms + self.tools.read(|state| state.policy.inventory_interval_ms) {
                (asked, since_ms) = (BTreeSet::new(), self.tools.now_ms());
            }
        }
    }

    /// `None` once policy has another query.
    fn due(&self, state: &State, asked: &BTreeSet<ServerId>) -> Option<Vec<Target>> {
        state.policy.datacenter_query.as_ref().filter(|sql| **sql == self.sql)?;
        let members = state.clusters.values().flat_map(|cluster| cluster.members.values());
        // A binlog server answers any name with that name.
        let due = members.filter(|member| !asked.contains(&member.server) && !member.is_binlog_server());
        Some(due.map(Member::target).collect())
    }

    /// Who does not answer stays where it said last.
    async fn ask(&mut self, targets: &[Target]) {
        let asked = targets.iter().map(|target| self.tools.ports.servers.query(&target.address, &self.sql));
        let (answers, mut sites) = (join_all(asked).await, BTreeMap::new());
        for (target, answer) in targets.iter().zip(answers) {
            let address = target.address.to_string();
            let known = self.tools.read(|state| state.sites.get(&address).cloned());
            match answer.and_then(|row| Site::read(&row)) {
                Ok(site) if known.as_ref() != Some(&site) => drop(sites.insert(target.server.clone(), site)),
                Err(why) if known.is_none() && !self.has_alerted => {
                    self.has_alerted = true;
                    let text = format!(
                        "{address} does not say where it stands (policy datacenter_query): {}",
                        tame(&why, WHY_MAX)
                    );
                    self.commit(Change::Note {
                        kind: EventKind::Alert,
                        cluster: None,
                        server: Some(address),
                        text,
                    })
                    .await;
                }
                _ => {}
            }
        }
        if !sites.is_empty() {
            self.commit(Change::RecordSites { sites }).await;
        }
    }

    async fn commit(&self, change: Change) {
        if let Err(error) = self.tools.group.propose(self.term, change, SELF, None).await {
            tracing::info!(%error, "where servers stand is not recorded yet");
        }
    }
}
