//! Tests which settings, accounts and versions make a cluster conditional.

use super::*;
use crate::{
    samples::{self, id},
    structure::retirement::RetirementCause,
};

/// Three servers with the settings of `quorate init`. A case changes the primary.
struct Case {
    cluster: Cluster,
    facts: ServerFacts,
    access: Access,
}

impl Case {
    fn start(&mut self) -> &mut ServerStart {
        self.cluster.starts.servers.entry(id(1)).or_default()
    }

    fn grant_all(&mut self) {
        let accounts = [("app".to_owned(), "%".to_owned())].into();
        self.access.privileged = Privileged::Known { accounts, routines: BTreeSet::new() };
    }

    fn hide(&mut self, connected: &[&str]) {
        self.access.privileged =
            Privileged::Hidden { connected: connected.iter().map(ToString::to_string).collect() };
    }

    fn set(&mut self, name: &str, value: &str) {
        self.access.settings.push((name.to_owned(), value.to_owned()));
    }
}

#[track_caller]
fn assert_causes(flavor: Flavor, change: impl FnOnce(&mut Case), expected: &[&str]) {
    let mut cluster = samples::cluster(flavor, 3);
    let start = ServerStart { read_only: Some(true), replica_side: Some(false), ..ServerStart::default() };
    cluster.starts.servers = (1..=3).map(|n| (id(n), start)).collect();
    let facts = ServerFacts { durability: Some((1, 1)), ..samples::facts(flavor, 1) };
    let mut case = Case { cluster, access: Access::new(flavor, facts.version.clone()), facts };
    change(&mut case);
    let found = of_cluster(&case.cluster, |server| match *server == id(1) {
        true => (Some(&case.facts), Some(&case.access)),
        false => (None, None),
    });
    assert_eq!(found.iter().map(|it| it.cause.name()).collect::<Vec<_>>(), expected);
}

#[test]
fn only_a_departure_from_the_recommended_settings_is_a_condition() {
    for flavor in [Flavor::MySql, Flavor::MariaDb] {
        assert_causes(flavor, |_| {}, &[]);
        assert_causes(flavor, |it| it.facts.durability = Some((0, 1)), &["unsynced_commits"]);
        assert_causes(flavor, |it| it.facts.durability = Some((1, 2)), &["unsynced_commits"]);
        assert_causes(flavor, |it| it.start().read_only = Some(false), &["starts_writable"]);
        assert_causes(flavor, |it| it.start().read_only = None, &["start_unseen"]);
        assert_causes(flavor, |it| it.start().replica_side = Some(true), &["starts_acknowledging"]);
        assert_causes(flavor, |it| it.hide(&[]), &[]);
        for (cause, expected) in
            [(RetirementCause::Silent, &["retired_replica"][..]), (RetirementCause::Stopped, &[])]
        {
            assert_causes(flavor, |it| it.cluster.retired = [(id(3), cause)].into(), expected);
        }
    }
    assert_causes(Flavor::MariaDb, |it| it.set("gtid_strict_mode", "OFF"), &["no_strict_gtids"]);
    assert_causes(Flavor::MariaDb, |it| it.set("rpl_status", "IDLE_SLAVE"), &["trims_binlog"]);
}

#[test]
fn privileged_accounts_count_unless_super_read_only_stops_them() {
    assert_causes(Flavor::MariaDb, Case::grant_all, &["privileged_accounts"]);
    assert_causes(Flavor::MariaDb, |it| it.hide(&["app"]), &["hidden_privileges"]);
    assert_causes(Flavor::MySql, Case::grant_all, &[]);
    assert_causes(Flavor::MySql, |it| it.hide(&["app"]), &[]);
    let gaps: [fn(&mut Case); 2] = [
        |it| it.start().lacks_super_read_only = true,
        |it| (it.facts.read_only, it.facts.super_read_only) = (true, Some(false)),
    ];
    for gap in gaps {
        let and = |change: fn(&mut Case)| {
            move |it: &mut Case| {
                gap(it);
                change(it);
            }
        };
        assert_causes(Flavor::MySql, gap, &[]);
        assert_causes(Flavor::MySql, and(Case::grant_all), &["privileged_accounts", "no_super_read_only"]);
        let hidden = and(|it| it.hide(&["app"]));
        assert_causes(Flavor::MySql, hidden, &["hidden_privileges", "no_super_read_only"]);
    }
}

#[test]
fn mariadb_counts_killed_waits_correctly_from_the_releases_of_february_2024_on() {
    let old =
        ["10.5.29", "10.6.16", "10.10.7", "10.11.6", "11.2.2", "11.4.0"].map(|it| (it, &["old_mariadb"][..]));
    let fixed = ["10.6.17", "10.11.7", "11.2.3", "11.4.1", "12.3.2"].map(|it| (it, &[][..]));
    for (version, expected) in old.into_iter().chain(fixed) {
        assert_causes(Flavor::MariaDb, |it| it.facts.version = version.parse().unwrap(), expected);
    }
}
