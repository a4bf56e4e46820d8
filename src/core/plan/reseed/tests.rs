//! Tables of cases for the plan of a reseed and for the choice of its donor.

use super::*;
use crate::structure::MemberState;
use crate::{
    samples::{self, address, id},
    structure::{Durability, Suspension},
};
use quorate_model::{
    facts::{ListedReplica, Receiver},
    grants::Grants,
    server::ClusterId,
};

/// A cluster of four servers. `db1` is the primary, and `db4` is to be reseeded.
#[derive(Clone)]
pub(crate) struct Fixture {
    pub state: State,
    pub readings: Readings,
    pub request: ReseedRequest,
}

/// Returns the transactions up to `last` that server `n` wrote.
pub(crate) fn written(flavor: Flavor, n: u32, last: u64) -> GtidSet {
    let text = match flavor {
        Flavor::MySql => format!("{}:1-{last}", id(n)),
        Flavor::MariaDb => format!("0-{n}-{last}"),
    };
    GtidSet::parse(flavor, &text).unwrap()
}

impl Fixture {
    pub fn new(flavor: Flavor) -> Self {
        let cluster = samples::cluster(flavor, 4);
        let mut state = samples::state();
        state.voters = (1..=3).map(|node| (node, String::new())).collect();
        state.clusters.insert(cluster.id.clone(), cluster);
        let facts = |n| ServerFacts {
            executed: written(flavor, 1, 10),
            replicas: Some(Vec::new()),
            ..samples::facts(flavor, n)
        };
        let access = CopyAccess {
            has_clone_plugin: true,
            has_performance_schema: true,
            grants: grants("BACKUP_ADMIN, CLONE_ADMIN, REFERENCES, PERSIST_RO_VARIABLES_ADMIN"),
            ..CopyAccess::default()
        };
        let readings = Readings {
            tail: None,
            recipient: Ok(facts(4)),
            members: (1..=3).map(|n| (id(n), facts(n))).collect(),
            access: (1..=4).map(|n| (address(n), access.clone())).collect(),
            clone: Some(CloneStatus::default()),
            has_command: true,
        };
        let request =
            ReseedRequest { address: address(4), donor: None, discard_unsaved: false, unique: "u".into() };
        Self { state, readings, request }
    }

    pub fn cluster(&mut self) -> &mut Cluster {
        self.state.clusters.values_mut().next().unwrap()
    }

    pub fn member(&mut self, n: u32) -> &mut Member {
        self.cluster().members.get_mut(&id(n)).unwrap()
    }

    pub fn facts(&mut self, n: u32) -> &mut ServerFacts {
        match n {
            4 => self.readings.recipient.as_mut().unwrap(),
            _ => self.readings.members.get_mut(&id(n)).unwrap(),
        }
    }

    pub fn access(&mut self, n: u32) -> &mut CopyAccess {
        self.readings.access.get_mut(&address(n)).unwrap()
    }

    /// Gives server `n` transactions of its own, up to number 12.
    pub(crate) fn diverge(&mut self, n: u32) {
        let flavor = self.cluster().flavor;
        self.facts(n).executed.merge(&written(flavor, n, 12));
    }

    fn diverge_and_purge(&mut self) {
        self.diverge(4);
        self.facts(4).purged = Some(written(self.cluster().flavor, 4, 11));
    }

    /// Makes commits wait for one of these replicas.
    pub fn semi_sync(&mut self, ackers: &[u32]) {
        self.cluster().durability =
            Durability::SemiSync { acks: 1, ackers: ackers.iter().map(|n| id(*n)).collect() };
        self.facts(1).semi_sync.source_enabled = Some(true);
        for n in ackers {
            self.facts(*n).semi_sync.replica_enabled = Some(true);
        }
    }

    /// Turns `db4` into an empty server that is not a member.
    pub fn new_server(&mut self) {
        let flavor = self.cluster().flavor;
        self.cluster().members.remove(&id(4));
        (self.facts(4).channels, self.facts(4).executed) = (Vec::new(), GtidSet::empty(flavor));
    }

    pub fn plan(&self) -> Result<ReseedPlan, Refusal> {
        plan(&self.state, &self.state.clusters[&ClusterId("c".into())], &self.request, &self.readings)
    }
}

fn grants(privileges: &str) -> Grants {
    Grants::parse([format!("GRANT {privileges} ON *.* TO `quorate`@`%`").as_str()])
}

fn listed(server_id: u32) -> Option<Vec<ListedReplica>> {
    Some(vec![ListedReplica { server_id, address: None, server_uuid: None }])
}

/// A change of the fixture, and a part of the text that it must cause.
type Case = (fn(&mut Fixture), &'static str);

fn assert_refusals(flavor: Flavor, cases: &[Case]) {
    for (change, expected) in cases {
        let mut fixture = Fixture::new(flavor);
        change(&mut fixture);
        let text = fixture.plan().map_or_else(|refusal| refusal.to_string(), |_| "planned".to_owned());
        assert!(text.contains(expected), "{flavor}: expected `{expected}`, got `{text}`");
    }
}

#[test]
fn an_unsafe_reseed_is_refused_on_both_flavors() {
    let cases: &[Case] = &[
        (|_| {}, "planned"),
        (|s| s.request.address = address(1), "is the primary"),
        (|s| s.member(3).source = Some(id(4)), "has replicas (db3:3306)"),
        (|s| s.facts(4).replicas = listed(77), "has replicas (server_id 77)"),
        (|s| s.facts(4).replicas = listed(READER_SERVER_ID_BASE + 5), "planned"),
        (|s| s.facts(4).replicas = None, "cannot be listed"),
        (|s| s.cluster().active_recovery = Some(9), "recovery 9 is still running"),
        (|s| s.readings.recipient = Err("refused".into()), "start it first"),
        (|s| drop(s.readings.members.remove(&id(1))), "does not respond"),
        (|s| s.facts(4).log_bin = false, "must write binlogs"),
        (|s| s.facts(4).channels.push(samples::channel(Flavor::MySql, 9)), "has 2 sources"),
        (|s| s.facts(4).identity.server_id = 2, "has server_id 2, like db2:3306"),
        (|s| s.request.donor = Some(id(4)), "its own donor"),
        (|s| s.semi_sync(&[4]), "0 would be left without db4:3306"),
        (|s| s.semi_sync(&[3, 4]), "planned"),
        (Fixture::diverge_and_purge, "--discard-unsaved"),
        (Fixture::new_server, "planned"),
    ];
    assert_refusals(Flavor::MySql, cases);
    assert_refusals(Flavor::MariaDb, cases);
    assert_refusals(Flavor::MariaDb, &[(|s| s.readings.has_command = false, "[reseed]")]);
}

#[test]
fn clone_needs_its_plugin_its_grants_and_innodb() {
    let cases: &[Case] = &[
        (|s| s.readings.has_command = false, "planned"),
        (|s| s.access(4).has_clone_plugin = false, "plugin_load_add"),
        (|s| s.access(4).has_performance_schema = false, "performance_schema is off"),
        (|s| s.access(4).grants = grants("BACKUP_ADMIN"), "GRANT CLONE_ADMIN"),
        (|s| s.access(4).grants = grants("CLONE_ADMIN"), "planned"),
        (
            |s| {
                s.semi_sync(&[2, 3]);
                s.access(4).grants = grants("CLONE_ADMIN");
            },
            "GRANT PERSIST_RO_VARIABLES_ADMIN",
        ),
        (|s| s.readings.clone.as_mut().unwrap().state = CloneState::InProgress, "another CLONE is running"),
        (
            |s| {
                s.request.donor = Some(id(2));
                s.member(2).address.host = "fd00::2".into();
                let (address, access) = (s.member(2).address.clone(), s.access(2).clone());
                s.readings.access.insert(address, access);
            },
            "IPv6",
        ),
        (|s| s.facts(4).version = "5.7.44".parse().unwrap(), "8.0.17"),
        (|s| (1..=3).for_each(|n| s.access(n).grants = grants("BACKUP_ADMIN")), "REFERENCES"),
        (
            |s| (1..=3).for_each(|n| s.access(n).non_innodb_tables = vec!["a.m".into()]),
            "a.m would arrive empty",
        ),
    ];
    assert_refusals(Flavor::MySql, cases);
}

#[test]
fn the_recipient_must_be_able_to_use_the_copy() {
    type Change = fn(&mut CopyAccess);
    let cases: [(Change, &str); 3] = [
        (
            |donor| drop(donor.variables.insert("innodb_page_size".into(), "8192".into())),
            "innodb_page_size=8192",
        ),
        (|donor| donor.is_encrypted = true, "no keyring"),
        (|donor| donor.runs_events = true, "GRANT EVENT"),
    ];
    for (change, reason) in cases {
        let mut fixture = Fixture::new(Flavor::MySql);
        fixture.access(4).variables.insert("innodb_page_size".into(), "16384".into());
        fixture.access(4).settings =
            Some(CloneSettings { is_scheduler_on: true, ..CloneSettings::default() });
        (1..=3).for_each(|n| change(fixture.access(n)));
        let refusal = fixture.plan().unwrap_err().to_string();
        assert!(refusal.contains(reason), "{refusal}");
    }
}

/// Returns the refusal or the warnings of a reseed in which the donors and the recipient have these values.
fn with_setting(mut fixture: Fixture, name: &str, (donor, recipient): (&str, Option<&str>)) -> String {
    for n in 1..=3 {
        fixture.access(n).variables.insert(name.into(), donor.into());
    }
    fixture.access(4).variables.extend(recipient.map(|value| (name.to_owned(), value.to_owned())));
    fixture.plan().map_or_else(|refusal| refusal.to_string(), |plan| format!("planned {:?}", plan.warnings))
}

#[test]
fn the_plan_makes_the_checks_of_the_copy_tool() {
    const FILES: &str = "innodb_data_file_path";
    let (planned, differs) = ("planned", "and the recipient has");
    for (name, values, on_mysql, on_mariadb) in [
        ("version_compile_os", ("Linux", Some("Win64")), differs, planned),
        ("version_compile_machine", ("x86_64", Some("aarch64")), differs, planned),
        ("character_set_server", ("utf8mb4", Some("latin1")), differs, planned),
        ("character_set_filesystem", ("binary", Some("latin1")), differs, planned),
        ("collation_server", ("utf8mb4_bin", Some("utf8mb4_general_ci")), differs, planned),
        ("lower_case_table_names", ("0", Some("1")), differs, differs),
        ("max_allowed_packet", ("2097152", Some("67108864")), planned, planned),
        ("max_allowed_packet", ("1048576", Some("67108864")), "cannot be the donor: CLONE needs", planned),
        ("max_allowed_packet", ("67108864", Some("1048576")), "cannot receive a CLONE", planned),
        ("innodb_read_only", ("OFF", Some("ON")), "innodb_read_only is on", planned),
        ("Innodb_redo_log_enabled", ("OFF", Some("ON")), "redo log is disabled", planned),
        ("Ssl_server_not_after", ("", None), planned, planned),
        (FILES, ("ibdata1:1G:autoextend", Some("ibdata1:12M:autoextend")), planned, planned),
        (FILES, ("ibdata1:12M:autoextend", Some("ibdata1:1G:autoextend")), differs, differs),
        (FILES, ("ibdata1:12M:autoextend", Some("ibdata1:12M")), differs, differs),
        (FILES, ("ibdata1:12M;ibdata2:12M:autoextend", Some("ibdata1:12M:autoextend")), differs, differs),
        (FILES, ("ibdata1:1G", Some("system:1024M")), planned, differs),
    ] {
        for (flavor, expected) in [(Flavor::MySql, on_mysql), (Flavor::MariaDb, on_mariadb)] {
            let text = with_setting(Fixture::new(flavor), name, values);
            assert!(text.contains(expected), "{flavor} {name} {values:?}: {text}");
        }
    }
    let add_collation: fn(&mut CopyAccess) = |donor| donor.collations.extend(["utf8mb4_phone_ci".into()]);
    for (add, expected) in [
        (add_collation, "the collations utf8mb4_phone_ci, which the recipient lacks"),
        (
            |donor| donor.plugins.extend(["audit_log".into()]),
            "the plugins audit_log are active only on the donor",
        ),
    ] {
        let mut fixture = Fixture::new(Flavor::MySql);
        (1..=3).for_each(|n| add(fixture.access(n)));
        let text = with_setting(fixture, "Ssl_server_not_after", ("", None));
        assert!(text.contains(expected), "{text}");
    }
    let mut encrypted = Fixture::new(Flavor::MySql);
    (1..=3).for_each(|n| encrypted.access(n).is_encrypted = true);
    encrypted.access(4).has_keyring = true;
    assert!(with_setting(encrypted, "Ssl_server_not_after", ("", None)).contains("only over TLS"));
    for (version, expected) in [("10.6.18-MariaDB", differs), ("10.11.19-MariaDB", planned)] {
        let mut fixture = Fixture::new(Flavor::MariaDb);
        (1..=4).for_each(|n| fixture.facts(n).version = version.parse().unwrap());
        assert!(with_setting(fixture, "innodb_undo_tablespaces", ("0", Some("3"))).contains(expected));
    }
}

#[test]
fn a_replica_that_has_what_the_primary_lost_is_not_erased() {
    for flavor in [Flavor::MySql, Flavor::MariaDb] {
        let mut fixture = Fixture::new(flavor);
        fixture.facts(4).executed = written(flavor, 1, 12);
        fixture.facts(4).channels[0].receiver = Receiver::Stopped;
        assert!(fixture.plan().unwrap_err().to_string().contains("which the primary has lost"));
    }
}

#[test]
fn an_unrelated_mariadb_server_with_a_members_identity_is_not_erased() {
    let mut fixture = Fixture::new(Flavor::MariaDb);
    fixture.access(4).user_tables = vec!["billing.invoices".into()];
    assert!(fixture.plan().is_ok());
    (fixture.facts(4).channels, fixture.facts(4).executed) = (Vec::new(), written(Flavor::MariaDb, 4, 3));
    assert!(fixture.plan().unwrap_err().to_string().contains("billing.invoices"));
}

#[test]
fn a_server_that_the_cluster_does_not_know_must_be_empty() {
    let cases: &[Case] = &[
        (|_| {}, "planned"),
        (|s| s.access(4).user_tables = vec!["crm.customers".into()], "such as crm.customers"),
        (|s| s.access(4).grants = grants("CLONE_ADMIN"), "GRANT REFERENCES"),
        (|s| s.facts(4).channels.push(samples::channel(Flavor::MySql, 9)), "replicates from db9:3306"),
        (|s| s.readings.recipient = Err("access denied".into()), "must have Quorate's account"),
    ];
    for flavor in [Flavor::MySql, Flavor::MariaDb] {
        for (change, expected) in cases {
            let mut fixture = Fixture::new(flavor);
            fixture.new_server();
            change(&mut fixture);
            let text = fixture.plan().map_or_else(|refusal| refusal.to_string(), |_| "planned".to_owned());
            assert!(text.contains(expected), "{flavor}: expected `{expected}`, got `{text}`");
        }
    }
    // Another server at a member's address is treated alike, and keeps the member's id.
    let mut fixture = Fixture::new(Flavor::MySql);
    (fixture.facts(4).identity.server_uuid, fixture.facts(4).channels) = (Some(id(44).0), Vec::new());
    let member = fixture.plan().unwrap().start.member;
    assert_eq!((member.server, member.identity.server_uuid), (id(4), Some(id(44).0)));
    fixture.access(4).user_tables = vec!["crm.customers".into()];
    assert!(fixture.plan().is_err());
}

#[test]
fn the_donor_is_a_healthy_complete_replica_if_there_is_one() {
    let cases: &[Case] = &[
        (|s| s.member(2).state = MemberState::Replaced, "not in service"),
        (|s| drop(s.readings.members.remove(&id(2))), "does not respond"),
        (|s| s.facts(2).channels[0].receiver = Receiver::Stopped, "not replicating"),
        (|s| s.facts(2).channels[0].delay_s = 60, "delayed"),
        (|s| s.facts(2).channels[0].filtered = true, "filters"),
        (|s| s.facts(2).channels[0].lag_s = Some(301), "lags by 301 s"),
        (|s| s.facts(2).channels[0].lag_s = Some(3), "another replica was preferred"),
        (|s| s.member(2).datacenter = Some("far".into()), "another replica was preferred"),
        (|s| s.diverge(2), "errant"),
        (|s| s.facts(2).version = "8.4.0".parse().unwrap(), "it runs 8.4.0"),
        (|s| s.member(2).version += "-BinlogRouter", "binlog server"),
        (
            |s| {
                drop(
                    s.state
                        .downtimes
                        .insert(id(2), Suspension { by: "t".into(), why: "t".into(), until_ms: 9 }),
                )
            },
            "downtime",
        ),
        // `db4` was the primary, and `db2` has not applied its last writes yet.
        (
            |s| [1, 3, 4].into_iter().for_each(|n| s.facts(n).executed.merge(&written(Flavor::MySql, 4, 5))),
            "server that wrote",
        ),
    ];
    for (change, expected) in cases {
        let mut fixture = Fixture::new(Flavor::MySql);
        assert_eq!(fixture.plan().unwrap().start.donor, id(2));
        change(&mut fixture);
        let plan = fixture.plan().unwrap();
        assert_eq!(plan.start.donor, id(3), "{expected}");
        assert!(plan.donors[1].why.contains(expected), "expected `{expected}`, got `{}`", plan.donors[1].why);
    }
}

#[test]
fn the_primary_is_the_last_resort_and_a_requested_donor_is_never_replaced() {
    let mut fixture = Fixture::new(Flavor::MariaDb);
    fixture.facts(2).channels[0].filtered = true;
    fixture.member(3).source = Some(id(2));
    let plan = fixture.plan().unwrap();
    assert_eq!(plan.start.donor, id(1));
    assert!(plan.donors[2].why.contains("its source db2:3306 has filters"), "{:?}", plan.donors);
    assert!(plan.warnings[0].contains("the donor is the primary"));
    fixture.request.donor = Some(id(2));
    assert_eq!(
        fixture.plan().unwrap_err().to_string(),
        "db2:3306 cannot be the donor: it has replication filters"
    );
}

#[test]
fn the_plan_keeps_the_delay_and_semi_sync_and_names_what_is_lost() {
    let mut fixture = Fixture::new(Flavor::MySql);
    fixture.semi_sync(&[3, 4]);
    fixture.diverge_and_purge();
    (fixture.facts(4).channels[0].delay_s, fixture.request.discard_unsaved) = (3_600, true);
    let plan = fixture.plan().unwrap();
    let options =
        ReseedOptions { is_donor_fixed: false, discard_unsaved: true, delay_s: 3_600, acknowledges: true };
    assert_eq!((plan.start.options, plan.steps.len()), (options, 8));
    assert_eq!(
        (plan.start.errant, plan.unsaved),
        (written(Flavor::MySql, 4, 12), written(Flavor::MySql, 4, 11))
    );
}

#[test]
fn the_plan_warns_about_reused_gtids_on_a_diverged_server_that_did_not_sync() {
    let is_warned = |it: &Fixture| it.plan().unwrap().warnings.iter().any(|text| text.contains("reused"));
    let mut fixture = Fixture::new(Flavor::MySql);
    fixture.cluster().starts.servers.entry(id(4)).or_default().wrote_unsynced = true;
    assert!(!is_warned(&fixture));
    fixture.diverge(4);
    assert!(is_warned(&fixture));
}

pub(crate) fn empty_tail(flavor: Flavor) -> quorate_model::rewind::Tail {
    let none = GtidSet::empty(flavor);
    quorate_model::rewind::Tail {
        executed: none.clone(),
        errant: none.clone(),
        logged_errant: none.clone(),
        after_gap: none.clone(),
        kept: none.clone(),
        binlog_state: none,
        start: None,
        last_restart: None,
        has_returned_to_a_client: false,
        transactions: 0,
        tables: Vec::new(),
    }
}
