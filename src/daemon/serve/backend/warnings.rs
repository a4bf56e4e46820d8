//! The warnings of `check`: limits of a failover that apply to a cluster although nothing is misconfigured.

use std::{collections::BTreeMap, path::Path, time::Duration};

use futures::future::join_all;

use super::NodeBackend;
use quorate_api::backend::CheckFinding;
use quorate_core::{
    analysis::{
        checks::{self, Check, Finding, features, logins, setups, versions},
        members::server::ServerView,
        problem::View,
    },
    plan::{acker_placement, sessions, unused_policy},
    structure::{Cluster, Member},
};
use quorate_model::{
    policy::ScheduledEvents,
    server::{ClusterId, Flavor, ServerId},
    text::sanitize_text,
};

const QUERY_TIMEOUT: Duration = Duration::from_secs(1);
const TABLES_TIMEOUT: Duration = Duration::from_secs(3);
/// The longest list of account names that is shown.
const NAMES_MAX: usize = 300;
/// Lists the scheduled events that kill sessions. Quorate sees only the events for which it has the EVENT privilege.
const KILLING_EVENTS: &str = "SELECT GROUP_CONCAT(EVENT_SCHEMA,'.',EVENT_NAME SEPARATOR ', ') FROM information_schema.EVENTS \
    WHERE STATUS='ENABLED' AND EVENT_DEFINITION REGEXP '(?i)(^|[^a-z])kill([^a-z]|$)'";
/// Lists the application's MEMORY tables, its other tables without transactions, and those without a unique key.
/// Quorate sees only the tables on which it has a privilege.
const RISKY_TABLES: &str = "SELECT GROUP_CONCAT(IF(e='MEMORY',n,NULL) SEPARATOR ', '), \
    GROUP_CONCAT(IF(e IN ('MyISAM','Aria','MRG_MYISAM','CSV','ARCHIVE'),n,NULL) SEPARATOR ', '), \
    GROUP_CONCAT(IF(k IS NULL,n,NULL) SEPARATOR ', ') \
    FROM (SELECT CONCAT(t.TABLE_SCHEMA,'.',t.TABLE_NAME) n, t.ENGINE e, s.TABLE_NAME k FROM information_schema.TABLES t \
    LEFT JOIN (SELECT DISTINCT TABLE_SCHEMA, TABLE_NAME FROM information_schema.STATISTICS WHERE NON_UNIQUE=0) s \
    ON s.TABLE_SCHEMA=t.TABLE_SCHEMA AND s.TABLE_NAME=t.TABLE_NAME WHERE t.TABLE_TYPE='BASE TABLE' \
    AND t.TABLE_SCHEMA NOT IN ('mysql','sys','performance_schema','information_schema','quorate')) a";
/// The risk and the fix for each column of [`RISKY_TABLES`].
const TABLE_RISKS: [(&str, &str); 3] = [
    (
        "a restart empties these MEMORY tables, and a replica then logs that under a GTID of its own, which stops \
         replication in strict mode or counts as errant",
        "ALTER TABLE ... ENGINE=InnoDB",
    ),
    (
        "these tables have no transactions, so after a crash they disagree with the binlog, and replication stops on them",
        "ALTER TABLE ... ENGINE=InnoDB",
    ),
    (
        "these tables have no primary or unique key, so a replica scans them for each changed row, and a failover waits for that",
        "ALTER TABLE ... ADD PRIMARY KEY (...)",
    ),
];

impl NodeBackend {
    /// Returns the warnings about a cluster, or about one server of it, from this node's observations.
    pub(super) async fn warnings(&self, id: &ClusterId, only: Option<&ServerId>) -> Vec<CheckFinding> {
        let Ok(cluster) = self.cluster(id) else { return Vec::new() };
        let snapshot = self.observer.snapshot(id.clone()).await.unwrap_or_default();
        let node = self.raft.node_id();
        let killers = self.killing_events(&cluster).await;
        let mut warnings = self.unavailable_features(&cluster, only).await;
        warnings.extend(self.risky_tables(&cluster, only).await);
        self.raft.read(|state| {
            let view = View {
                cluster: &cluster,
                observations: &snapshot.observations,
                policy: state.policy_of(id),
                downtimes: &state.downtimes,
                rejoin_tasks: &state.rejoin_tasks,
                now_ms: snapshot.now_ms,
                urgent_round_done_ms: None,
                recoveries_running: cluster.active_recovery.is_some(),
                moving: &snapshot.moving,
            };
            let of_cluster = [
                (
                    "setup",
                    setups::warning(&view, state.outside_channel(id).is_some()).filter(|_| only.is_none()),
                ),
                ("tls", logins::warning(&view)),
            ];
            let of_cluster = of_cluster.into_iter().filter_map(|(check, warning)| {
                let (text, mend) = warning?;
                Some(CheckFinding {
                    check: check.to_owned(),
                    server: String::new(),
                    text,
                    mend,
                    nodes: [node].into(),
                })
            });
            warnings.splice(..0, of_cluster);
            for member in
                cluster.members.values().filter(|member| only.is_none_or(|only| *only == member.server))
            {
                let server = ServerView::new(&view, None, member);
                let mut limits = checks::limits(&server);
                let advice = server.is_primary.then(|| acker_placement::standing_advice(state, &cluster));
                limits.extend(killers.iter().filter(|_| server.is_primary).cloned());
                limits.extend(advice.flatten().map(|(what, mend)| Finding {
                    check: Check::Durability,
                    what,
                    mend,
                }));
                warnings.extend(limits.into_iter().map(|limit| CheckFinding {
                    check: limit.check.name().to_owned(),
                    server: member.address.to_string(),
                    text: limit.what,
                    mend: limit.mend,
                    nodes: [node].into(),
                }));
                let untested =
                    server.facts.and_then(|facts| versions::untested(cluster.flavor, &facts.version));
                warnings.extend(untested.map(|(text, mend)| CheckFinding {
                    check: "version".to_owned(),
                    server: member.address.to_string(),
                    text,
                    mend,
                    nodes: [node].into(),
                }));
            }
            let primary =
                cluster.primary_member().filter(|primary| only.is_none_or(|only| *only == primary.server));
            warnings.extend(primary.zip(sessions::advice(state, &cluster)).map(|(primary, (text, mend))| {
                CheckFinding {
                    check: "sessions".to_owned(),
                    server: primary.address.to_string(),
                    text,
                    mend,
                    nodes: [node].into(),
                }
            }));
            let unused = if only.is_none() { unused_policy::entries(state, &cluster) } else { Vec::new() };
            warnings.extend(unused.into_iter().map(|(key, entry)| CheckFinding {
                check: "policy".to_owned(),
                server: String::new(),
                text: format!(
                    "`{}` in the policy `{key}` matches no server",
                    sanitize_text(&entry, NAMES_MAX)
                ),
                mend: format!("correct that entry of `{key}`, or remove it"),
                nodes: [node].into(),
            }));
            warnings
        })
    }

    /// Returns why optional features are unavailable. A reason that holds for every server is given once.
    async fn unavailable_features(&self, cluster: &Cluster, only: Option<&ServerId>) -> Vec<CheckFinding> {
        let Some(copier) = self.context.ports.servers.copier() else { return Vec::new() };
        let moves_events =
            self.raft.read(|state| state.policy_of(&cluster.id).scheduled_events != ScheduledEvents::Leave);
        let of_member = async |member: &Member| {
            let access = copier
                .executor
                .last_inspection(&member.address)
                .filter(|_| only.is_none_or(|only| *only == member.server))?;
            let mut issues = if moves_events { features::scheduled_events(&access) } else { Vec::new() };
            issues.extend(features::rewind(&access));
            if cluster.flavor == Flavor::MariaDb {
                issues.extend(missing_copy_command(&copier.settings.command));
            }
            if let Some(Ok(copy)) =
                self.context.within(TABLES_TIMEOUT, copier.executor.copy_access(&member.address)).await
            {
                issues.extend(features::memory_tables(&access, &copy));
                issues.extend(if cluster.flavor == Flavor::MySql {
                    features::clone(&access, &copy)
                } else {
                    Vec::new()
                });
            }
            Some(issues)
        };
        let mut servers: BTreeMap<_, Vec<String>> = BTreeMap::new();
        for (member, issues) in
            cluster.members.values().zip(join_all(cluster.members.values().map(of_member)).await)
        {
            for issue in issues.into_iter().flatten() {
                servers.entry(issue).or_default().push(member.address.to_string());
            }
        }
        let mut warnings = Vec::new();
        for ((text, mend), servers) in servers {
            let servers = if servers.len() == cluster.members.len() { vec![String::new()] } else { servers };
            warnings.extend(servers.into_iter().map(|server| CheckFinding {
                check: "features".to_owned(),
                server,
                text: text.clone(),
                mend: mend.clone(),
                nodes: [self.raft.node_id()].into(),
            }));
        }
        warnings
    }

    /// Returns what in the application's schema can break or hold up replication.
    async fn risky_tables(&self, cluster: &Cluster, only: Option<&ServerId>) -> Vec<CheckFinding> {
        let primary =
            cluster.primary_member().filter(|primary| only.is_none_or(|only| *only == primary.server));
        let Some(Member { address, .. }) = primary else { return Vec::new() };
        let warning = |text: String, mend: &str| CheckFinding {
            check: "schema".to_owned(),
            server: address.to_string(),
            text,
            mend: mend.to_owned(),
            nodes: [self.raft.node_id()].into(),
        };
        match self
            .context
            .within(TABLES_TIMEOUT, self.context.ports.servers.query(address, RISKY_TABLES))
            .await
        {
            Some(Ok(row)) => (row.into_iter().zip(TABLE_RISKS))
                .filter_map(|(tables, (risk, fix))| {
                    Some(warning(format!("{risk}: {}", sanitize_text(&tables?, NAMES_MAX)), fix))
                })
                .collect(),
            // The findings report a primary that cannot be read.
            Some(Err(_)) => Vec::new(),
            None => vec![warning(
                "its tables could not be listed in time".to_owned(),
                "check that each one uses InnoDB and has a primary key",
            )],
        }
    }

    /// Returns a warning if a scheduled event kills sessions on a MariaDB primary with semi-sync.
    async fn killing_events(&self, cluster: &Cluster) -> Option<Finding> {
        let applies = cluster.flavor == Flavor::MariaDb && !cluster.durability.ackers().is_empty();
        let query = self
            .context
            .ports
            .servers
            .query(&cluster.primary_member().filter(|_| applies)?.address, KILLING_EVENTS);
        let events = self.context.within(QUERY_TIMEOUT, query).await?.ok()?.into_iter().next()??;
        Some(Finding {
            check: Check::Durability,
            what: format!(
                "scheduled events kill sessions ({}). Killing one whose commit waits confirms commits that no replica has",
                sanitize_text(&events, NAMES_MAX)
            ),
            mend: "let them kill only SELECT statements".to_owned(),
        })
    }
}

fn missing_copy_command(command: &[String]) -> Option<(String, String)> {
    let why = match command.first() {
        None => "this node has no copy command".to_owned(),
        Some(program) if !Path::new(program).is_file() => {
            format!("this node's copy command {program} does not exist")
        }
        Some(_) => return None,
    };
    let fix = "set `command` under [reseed] on every node to a program such as /usr/share/quorate/reseed/copy-mariadb";
    Some((format!("`reseed` is unavailable: {why}"), fix.to_owned()))
}
