//! The limits of a failover that the servers impose and that apply to this cluster. They are warnings:
//! nothing is misconfigured, but an operator should know of them before a failure.

use crate::analysis::{
    checks::Issues,
    conditions::{self, Cause},
    members::server::ServerView,
};
use quorate_model::server::Flavor;

/// Finds the limits of detecting stalled commits on the primary, and of failing over because of them.
pub(super) fn stalled_commits(server: &ServerView<'_>) -> Issues {
    let Some(facts) = server.facts.filter(|_| server.is_primary) else { return Vec::new() };
    let (cluster, policy) = (server.cluster, server.policy);
    let name = cluster.name();
    let mut found = Vec::new();
    let undetected = "stalled commits are only detected when an application commits";
    if policy.write_probe_interval_ms == 0 {
        let fix = format!("quorate policy set --cluster {name} write_probe_interval_ms=1000");
        found.push((format!("probe writes are switched off, so {undetected}"), fix));
    } else if facts.binlog_format.as_deref().is_some_and(|format| format.eq_ignore_ascii_case("STATEMENT")) {
        let what = format!("binlog_format=STATEMENT rules out probe writes, so {undetected}");
        found.push((what, "in my.cnf: binlog_format=ROW".to_owned()));
    }
    let is_async = cluster.durability.ackers().is_empty();
    if cluster.flavor == Flavor::MariaDb && is_async && policy.failover_stalled_commits_ms > 0 {
        let fix = format!("quorate semi-sync on {name}");
        let what = "MariaDB cannot keep clients out while its disk hangs. If the disk recovers after a failover, a client that \
                    reconnected directly may see a write succeed on the old primary";
        found.push((what.to_owned(), format!("{fix}; or connect through `quorate proxy`")));
        if !policy.allow_known_loss {
            let what = "MariaDB gives GTIDs to commits that a full disk then fails. They count as lost, so \
                        allow_known_loss=false refuses the failover from a primary with a full disk";
            found.push((what.to_owned(), fix));
        }
    }
    found
}

/// Finds a time limit for statements on MariaDB. It makes a commit that waits look like one whose client is gone.
pub(super) fn statement_time_limit(server: &ServerView<'_>) -> Issues {
    let applies = server.cluster.flavor == Flavor::MariaDb && !server.cluster.durability.ackers().is_empty();
    let limit = server.access.filter(|_| applies).and_then(|access| access.setting("max_statement_time"));
    let Some(seconds) = limit.and_then(|it| it.parse::<f64>().ok()).filter(|it| *it > 0.0) else {
        return Vec::new();
    };
    let what = format!(
        "max_statement_time is {seconds} s. A COMMIT that waits longer for its acknowledgement shows as Killed, but its \
         client is still connected. Killing any waiting session then confirms commits that no replica has"
    );
    vec![(
        what,
        "let no job, driver or operator kill sessions that write; the limit itself can stay".to_owned(),
    )]
}

/// Finds the unmet conditions of the guarantee that no other check reports. Accounts are the same on every server.
pub(super) fn unmet_conditions(server: &ServerView<'_>) -> Issues {
    let is_shown = |cause: &Cause| match cause {
        Cause::PrivilegedAccounts(_) | Cause::PrivilegedRoutines(_) | Cause::HiddenPrivileges { .. } => {
            server.is_primary
        }
        Cause::NoSuperReadOnly => true,
        Cause::KilledWaitsCountAsAcknowledged => !server.cluster.durability.ackers().is_empty(),
        _ => false,
    };
    let causes = conditions::of_member(server.cluster, server.member, (server.facts, server.access));
    causes.into_iter().filter(is_shown).map(|cause| cause.describe(server.cluster.flavor)).collect()
}

/// Finds a semi-sync replica whose IO thread may be impossible to stop. A failover could then not determine
/// what the replica has acknowledged.
pub(super) fn stalled_acker(server: &ServerView<'_>) -> Issues {
    let is_acker = server.cluster.durability.ackers().contains(&server.member.server);
    if !is_acker || !server.source_answers || server.receiver_silent_ms.is_none() {
        return Vec::new();
    }
    let what = "it is a semi-sync replica and receives nothing. If its relay log disk is full, its IO thread cannot be \
                stopped, and a failover that depends on it is refused";
    vec![(what.to_owned(), "free space on its relay log disk".to_owned())]
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, sync::Arc};

    use crate::{
        analysis::{
            checks,
            members::server::ServerView,
            observation::{Observation, ProbeResult},
            problem::View,
            receiver::ReceiverIdle,
        },
        samples::{self, id},
        structure::{Cluster, Durability, desired::SemiSyncGoal, starts::ServerStart},
    };
    use quorate_model::{
        access::Access,
        policy::Policy,
        server::{Flavor, ServerId},
    };

    const NOW_MS: u64 = 100_000;

    struct Case {
        cluster: Cluster,
        policy: Policy,
        observations: BTreeMap<ServerId, Observation>,
    }

    impl Case {
        fn semi_sync(&mut self) {
            self.cluster.durability = Durability::SemiSync { acks: 1, ackers: vec![id(2)] };
        }

        /// Makes both servers start read-only and sync every commit, in a semi-sync cluster.
        fn protect(&mut self) {
            self.semi_sync();
            self.cluster.desired.semi_sync = SemiSyncGoal::On { acks: 1 };
            for (server, observation) in &mut self.observations {
                let start = ServerStart { read_only: Some(true), ..ServerStart::default() };
                self.cluster.starts.servers.insert(server.clone(), start);
                Arc::make_mut(observation.facts.as_mut().unwrap()).durability = Some((1, 1));
            }
        }

        /// Gives the MariaDB primary the result of an access check.
        fn inspect(&mut self, version: &str, settings: &[(&str, &str)]) {
            self.observations.get_mut(&id(1)).unwrap().access = Some(Arc::new(Access {
                account: "'quorate'@'%'".into(),
                settings: settings
                    .iter()
                    .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
                    .collect(),
                ..Access::new(Flavor::MariaDb, version.parse().unwrap())
            }));
        }

        fn stall_replica(&mut self) {
            self.observations.get_mut(&id(2)).unwrap().receiver_idle =
                Some(ReceiverIdle { since_ms: NOW_MS - 9_000, missing_since_ms: Some(NOW_MS - 9_000) });
        }
    }

    /// Asserts that the warnings about a primary and its replica begin with the expected texts.
    #[track_caller]
    fn assert_warns(flavor: Flavor, change: impl FnOnce(&mut Case), expected: &[&str]) {
        assert_finds(checks::limits, flavor, change, expected);
    }

    #[track_caller]
    fn assert_finds(
        check: fn(&ServerView<'_>) -> Vec<checks::Finding>,
        flavor: Flavor,
        change: impl FnOnce(&mut Case),
        expected: &[&str],
    ) {
        let observe = |n| Observation {
            facts: Some(Arc::new(samples::facts(flavor, n))),
            answered_ms: Some(NOW_MS),
            last_attempt: Some((NOW_MS, ProbeResult::Answered)),
            ..Observation::default()
        };
        let observations = [1, 2].map(|n| (id(n), observe(n))).into();
        let mut case = Case { cluster: samples::cluster(flavor, 2), policy: Policy::default(), observations };
        change(&mut case);
        let view = View {
            cluster: &case.cluster,
            observations: &case.observations,
            policy: &case.policy,
            downtimes: &BTreeMap::new(),
            rejoin_tasks: &BTreeMap::new(),
            now_ms: NOW_MS,
            urgent_round_done_ms: None,
            recoveries_running: false,
            moving: &Default::default(),
        };
        let members = case.cluster.members.values();
        let found: Vec<_> = members.flat_map(|m| check(&ServerView::new(&view, None, m))).collect();
        assert_eq!(found.len(), expected.len(), "{found:?}");
        for (finding, start) in found.iter().zip(expected) {
            assert!(finding.what.starts_with(start), "{finding}");
        }
    }

    #[test]
    fn a_primary_without_probe_writes_gets_a_warning() {
        assert_warns(Flavor::MySql, |_| {}, &[]);
        assert_warns(Flavor::MySql, |case| case.policy.write_probe_interval_ms = 0, &["probe writes are"]);
        let by_statement = |case: &mut Case| {
            let facts = case.observations.get_mut(&id(1)).unwrap().facts.as_mut().unwrap();
            Arc::make_mut(facts).binlog_format = Some("STATEMENT".into());
        };
        assert_warns(Flavor::MySql, by_statement, &["binlog_format=STATEMENT"]);
    }

    #[test]
    fn only_asynchronous_mariadb_is_warned_about_the_failover_after_a_stall() {
        let (reconnects, gtids) = ("MariaDB cannot keep clients out", "MariaDB gives GTIDs");
        assert_warns(Flavor::MariaDb, |_| {}, &[reconnects]);
        assert_warns(Flavor::MariaDb, |case| case.policy.allow_known_loss = false, &[reconnects, gtids]);
        assert_warns(Flavor::MariaDb, |case| case.policy.failover_stalled_commits_ms = 0, &[]);
        assert_warns(Flavor::MariaDb, Case::semi_sync, &[]);
    }

    #[test]
    fn init_rpl_role_is_never_recommended_and_its_hazards_are_named() {
        let may_not_start = "it has init_rpl_role=SLAVE, so it may not start";
        let loses_commits = "it has init_rpl_role=SLAVE, so a crash can remove commits";
        let starts_writable = "it has init_rpl_role=SLAVE, but is not known to start read-only";
        let (unseen, role) = ("it has not been seen to start read-only", [("rpl_status", "IDLE_SLAVE")]);
        let warns = |version: &str, settings: &[(&str, &str)], change: fn(&mut Case), expected: &[&str]| {
            let prepare = |case: &mut Case| {
                case.protect();
                case.inspect(version, settings);
                change(case);
            };
            assert_warns(Flavor::MariaDb, prepare, expected);
        };
        for version in ["10.6.19", "10.11.9", "11.4.3", "11.8.6", "12.3.2"] {
            warns(version, &[], |_| {}, &[]);
            warns(version, &role, |_| {}, &[may_not_start]);
        }
        let flushing = |value| [role[0], ("innodb_flush_log_at_trx_commit", value)];
        warns("11.8.6", &flushing("1"), |_| {}, &[may_not_start, loses_commits]);
        warns("11.8.6", &flushing("3"), |_| {}, &[may_not_start]);
        for version in ["10.5.29", "10.6.18", "10.11.8", "11.4.2"] {
            warns(version, &role, |_| {}, &[]);
        }
        let never_started =
            |case: &mut Case| case.cluster.starts.servers.retain(|server, _| *server != id(1));
        warns("11.8.6", &[], never_started, &[unseen]);
        warns("11.8.6", &role, never_started, &[unseen, may_not_start, starts_writable]);
    }

    #[test]
    fn a_stalled_replica_gets_a_warning_only_if_it_acknowledges() {
        assert_warns(Flavor::MySql, Case::stall_replica, &[]);
        let stalled_acker = |case: &mut Case| {
            case.semi_sync();
            case.stall_replica();
        };
        assert_warns(Flavor::MySql, stalled_acker, &["it is a semi-sync replica"]);
    }
}
