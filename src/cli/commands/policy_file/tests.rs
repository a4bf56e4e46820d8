//! Tests of the policy file's format, and of the changes that applying a file makes.

use super::{
    format::{parse, print},
    plan::{FullPolicy, Plan, Step, cluster_values},
    to_text,
};

fn plan(current: &FullPolicy, file: &str) -> Result<Plan, String> {
    Plan::new(current, parse(file)?)
}

/// Returns the policy after each step. Panics if the nodes would refuse a step.
fn states(current: &FullPolicy, plan: &Plan) -> Vec<FullPolicy> {
    let mut states = vec![current.clone()];
    for step in &plan.steps {
        let mut next = states.last().unwrap().clone();
        match step {
            Step::Group(changes) => {
                let keys = next.group.keys().into_iter().chain(changes.clone()).collect();
                next.group = quorate_model::policy::Policy::from_keys(keys).unwrap();
            }
            Step::Cluster { name, set, unset } => {
                let overrides = next.clusters.entry(name.clone()).or_default();
                overrides.retain(|key, _| !unset.contains(key));
                overrides.extend(set.clone());
            }
        }
        next.clusters.retain(|_, overrides| !overrides.is_empty());
        next.group.check().unwrap();
        for overrides in next.clusters.values() {
            cluster_values(&next.group, overrides).unwrap();
        }
        states.push(next);
    }
    states
}

/// Returns the policy of a new group after `file` has been applied.
fn policy_of(file: &str) -> FullPolicy {
    let new = FullPolicy::default();
    states(&new, &plan(&new, file).unwrap()).pop().unwrap()
}

const FULL_FILE: &str = r#"
silence_ms = "2s"
lag_s = "1m"
block_for_ms = "0"
end_sessions_after_ms = "40s"
never_promote = ["^backup"]
cluster_aliases = [["^db-orders", "orders"]]
lag_by = { table = "percona.heartbeat" }
pre_hooks = [{ command = "fence", timeout_ms = "3s" }]

[datacenters]
"db1.example:3306" = "dc1"
db_s = "dc2"

[sinks.chat]
to = { hooks = [{ command = "page" }] }
give_up_after_ms = "1h"

[clusters."shop.eu"]
lag_by = false
rejoin = true
ask_first = { command = "approve" }

[clusters.orders]
allow_known_loss = false
spared_accounts = ["ops%"]
"#;

#[test]
fn durations_take_the_unit_of_their_key_and_false_means_null() {
    let FullPolicy { group, clusters } = policy_of(FULL_FILE);
    assert_eq!(group.end_sessions_after_ms, 40_000);
    assert_eq!((group.silence_ms, group.lag_s, group.block_for_ms), (2_000, 60, 0));
    assert_eq!((group.pre_hooks[0].timeout_ms, group.sinks["chat"].give_up_after_ms), (3_000, 3_600_000));
    assert_eq!(group.datacenters["db_s"], "dc2");
    assert!(clusters["shop.eu"]["lag_by"].is_null());
}

#[test]
fn neither_the_applied_file_nor_an_export_changes_anything() {
    for file in [FULL_FILE, "# defaults", "failover_stalled_commits_ms = 0"] {
        let policy = policy_of(file);
        for again in [file, &print(&policy).unwrap()] {
            let plan = plan(&policy, again).unwrap();
            assert_eq!((plan.steps, plan.differences), (vec![], vec![]), "{again}");
        }
        assert_eq!(policy_of(&print(&policy).unwrap()), policy);
    }
}

#[test]
fn no_policy_key_is_named_like_the_table_of_overrides() {
    assert!(!FullPolicy::default().group.keys().contains_key("clusters"));
}

#[test]
fn a_cluster_never_has_a_mix_of_old_and_new_values() {
    let files = [
        "# defaults",
        "allow_known_loss = false",
        "[clusters.orders]\nallow_known_loss = false",
        "[clusters.orders]\nsilence_ms = 600",
        "silence_ms = 4000\n[clusters.orders]\nprimary_probe_interval_ms = 2000",
        "silence_ms = 4000\nprimary_probe_interval_ms = 2000\n[clusters.orders]\nrejoin = false",
        "audit_keep = 200\nlag_s = 5\n[clusters.orders]\nlag_s = 7",
    ];
    let values = |policy: &FullPolicy| {
        cluster_values(&policy.group, &policy.clusters.get("orders").cloned().unwrap_or_default()).unwrap()
    };
    for from in files {
        for to in files {
            let (old, new) = (policy_of(from), policy_of(to));
            let states = states(&old, &plan(&old, to).unwrap());
            assert_eq!(states.last(), Some(&new), "{from} -> {to}");
            let allowed = [values(&old), values(&new)];
            assert!(states.iter().all(|state| allowed.contains(&values(state))), "{from} -> {to}");
        }
    }
}

#[test]
fn a_key_that_the_file_does_not_name_gets_its_default_also_from_zero() {
    let off =
        policy_of("failover_stalled_commits_ms = 0\nunprotected_silence_ms = 0\nend_sessions_after_ms = 0");
    assert_eq!(states(&off, &plan(&off, "# defaults").unwrap()).pop(), Some(FullPolicy::default()));
}

#[test]
fn invalid_files_are_refused_with_the_cause() {
    for (file, cause) in [
        (" \n", "is empty"),
        ("lag_s = 1\nlag_s = 2", "line 2"),
        ("silense_ms = 2000", "did you mean silence_ms?"),
        ("[cluster.orders]\nlag_s = 1", "did you mean clusters"),
        ("silence_ms = 100", "must be at least 500"),
        ("silence_ms = 1.500", "whole number"),
        ("lag_s = \"500ms\"", "whole number of seconds"),
        ("rejoin = \"no\"", "policy key `rejoin`: invalid type"),
        ("[datacenters]\ndrain_policy = \"refuse\"", "move it above"),
        ("[datacenters]\ndb1.example = \"dc1\"", "in quotes"),
        ("[clusters]\nlag_s = 1", "one table per cluster"),
        (
            "[clusters.orders]\naudit_keep = 200",
            "cluster orders: policy key `audit_keep` applies to the whole",
        ),
        ("[clusters.orders]\nprimary_probe_interval_ms = 1000", "cluster orders: policy key `silence_ms`"),
    ] {
        let error = plan(&FullPolicy::default(), file).unwrap_err();
        assert!(error.contains(cause), "{file}: {error}");
    }
}

#[test]
fn the_difference_shows_only_the_changed_entries_of_a_table() {
    let old = policy_of("datacenters = { db1 = \"a\", db2 = \"b\" }\n[clusters.orders]\nlag_s = 3");
    let plan = plan(&old, "datacenters = { db1 = \"a\", db2 = \"c\" }").unwrap();
    assert_eq!(
        to_text(&plan, 2, true),
        "group\n  datacenters.\"db2\": \"b\" -> \"c\"\ncluster orders\n  lag_s: 3 -> (not set)\n\
         dry run, nothing was changed; 2 keys would change\n"
    );
}
