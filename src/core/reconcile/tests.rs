//! Table tests of the reconcile rules. Each case changes a healthy cluster, and states which task one rule
//! must then produce.

mod aliases;
mod divergence;
mod duplicates;
mod exposure;
mod history;
mod pacing;
mod prepared_xa;
mod records;
mod repairs;
mod replacements;
mod retirement;
mod returns;
mod semi_sync;
mod stopping_primary;
mod world;

use self::world::World;
use super::rules::{CLUSTER_RULES, GROUP_RULES};

/// A test case: its title, the change to the cluster, and text that the rule's final task must contain.
/// [`NOTHING`] means that the rule must not act.
type Case = (&'static str, fn(&mut World), &'static str);
/// The name of a rule, and its cases.
type Table = (&'static str, &'static [Case]);

const NOTHING: &str = "no task";

fn tables() -> impl Iterator<Item = &'static Table> {
    [
        semi_sync::TABLES,
        exposure::TABLES,
        retirement::TABLES,
        divergence::TABLES,
        duplicates::TABLES,
        repairs::TABLES,
        records::TABLES,
        aliases::TABLES,
        history::TABLES,
        returns::TABLES,
        replacements::TABLES,
        prepared_xa::TABLES,
        stopping_primary::TABLES,
    ]
    .into_iter()
    .flatten()
}

#[test]
fn each_rule_acts_as_its_table_says() {
    let mut wrong = Vec::new();
    for (rule, cases) in tables() {
        for (title, change, expected) in *cases {
            let mut world = World::healthy();
            change(&mut world);
            let task = world.task_of(rule).map_or_else(|| NOTHING.to_owned(), |task| format!("{task:?}"));
            if !task.contains(expected) {
                wrong.push(format!("{rule}: {title}: expected `{expected}`, got {task}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn each_rule_has_a_case_in_which_it_acts_and_is_idle_on_a_healthy_cluster() {
    let names = CLUSTER_RULES
        .iter()
        .map(|rule| rule.pacing.name)
        .chain(GROUP_RULES.iter().map(|rule| rule.pacing.name));
    for name in names {
        let mut cases = tables().filter(|(rule, _)| *rule == name).flat_map(|(_, cases)| *cases);
        assert!(cases.any(|(_, _, expected)| *expected != NOTHING), "`{name}` has no table");
        if name != "kill the sessions of earlier leaders" {
            assert_eq!(World::healthy().task_of(name), None, "{name}");
        }
    }
}
