//! Draws a shop from a seed. Each part of a step is drawn separately, so no story is written for a known fault.

use super::{
    blueprint::Blueprint,
    rows::{self, Scope},
    shop::{Servers, Setting, Shop},
    story::{Action, Moment, Step},
};
use crate::flavor::Flavor;
use clap::ValueEnum;
use rand::{
    RngExt, SeedableRng,
    rngs::StdRng,
    seq::{IndexedRandom, SliceRandom},
};

/// Actions with their weights. `REPLICA` stands for any one replica.
type Table = &'static [(u32, &'static str)];

const SIZES: &[(u32, usize)] = &[(2, 2), (8, 3), (7, 4), (2, 5), (1, 6)];

/// What is already wrong when a step's main action happens.
const CIRCUMSTANCES: Table = &[
    (8, "lag REPLICA"),
    (1, "lag replicas"),
    (3, "report REPLICA"),
    (2, "report replicas"),
    (2, "backup REPLICA"),
    (2, "write REPLICA"),
    (2, "drift REPLICA"),
    (1, "log-updates replicas"),
    (1, "kill REPLICA"),
    (1, "blind followers"),
    (1, "kill followers"),
    (1, "kill follower"),
    (2, "restart nodes"),
];

const FAULTS: Table = &[
    (16, "kill primary"),
    (2, "shutdown primary"),
    (3, "restart primary"),
    (3, "freeze primary"),
    (3, "pause primary"),
    (2, "isolate primary"),
    (5, "partition primary"),
    (2, "step-clock primary"),
    (2, "kill primary+source"),
    (1, "kill primary+REPLICA"),
    (1, "kill primary+leader"),
    (1, "restart primary+replicas"),
    (2, "kill source"),
    (2, "restart REPLICA"),
    (1, "freeze REPLICA"),
    (1, "isolate REPLICA"),
    (1, "reject REPLICA"),
    (1, "half-open REPLICA"),
    (1, "step-clock REPLICA"),
    (1, "write REPLICA"),
    (1, "restart leader"),
    (1, "isolate leader"),
    (1, "discard REPLICA"),
];

/// Whole steps, in which hosts go down and return without an operator. The order of a power cut's targets is drawn.
const OUTAGES: Table = &[
    (3, "reboot primary"),
    (3, "reboot replicas"),
    (1, "reboot REPLICA"),
    (1, "reboot primary+REPLICA"),
    (2, "restart nodes"),
    (2, "power-cut primary"),
    (1, "power-cut replicas"),
    (1, "power-cut primary+nodes"),
    (2, "power-cut primary+replicas"),
    (3, "power-cut primary+replicas+nodes"),
    (2, "power-cut primary+REPLICA+replicas+nodes"),
    (2, "kill nodes+REPLICA; power-cut primary+REPLICA+nodes"),
];

const SECOND_FAULTS: Table = &[
    (4, "kill candidate"),
    (3, "restart candidate"),
    (1, "freeze candidate"),
    (1, "pause candidate"),
    (2, "kill REPLICA"),
    (2, "restart REPLICA"),
    (1, "kill candidate+REPLICA"),
    (1, "restart primary"),
    (2, "kill leader"),
    (1, "isolate leader"),
];

/// Commands that change the primary.
const PLANNED_CHANGES: Table = &[
    (8, "quorate switchover shop"),
    (4, "quorate switchover shop --to REPLICA"),
    (2, "quorate failover shop --waive verdict"),
    (2, "quorate drain primary --for 1h --why test"),
    (2, "quorate drill shop --yes --wait 5s"),
    (3, "promote candidate"),
];

/// Commands whose effect lasts until `release`.
const HOLDS: Table = &[
    (4, "quorate replica stop REPLICA"),
    (1, "quorate detach REPLICA"),
    (2, "quorate drain REPLICA --for 1h --why test"),
    (2, "quorate downtime REPLICA --for 1h --why test"),
    (2, "quorate maintenance shop --for 1h --why test"),
    (3, "quorate read-only on primary"),
    (1, "quorate recoveries-enabled off --why test"),
];

const OTHER_COMMANDS: Table = &[
    (3, "quorate move REPLICA --below REPLICA"),
    (1, "quorate move REPLICA --up"),
    (1, "quorate regroup primary"),
    (1, "quorate swap REPLICA"),
    (1, "quorate pair REPLICA"),
    (1, "quorate replica restart REPLICA"),
    (1, "quorate replica reset REPLICA"),
    (1, "quorate delay REPLICA 2s"),
    (1, "quorate promotion-rule REPLICA prefer"),
    (1, "quorate semi-sync on shop"),
    (1, "quorate semi-sync off shop"),
    (1, "quorate flush-logs primary"),
    (1, "quorate purge-logs primary"),
    (1, "quorate errant REPLICA --adopt"),
    (2, "quorate reseed former --yes"),
    (1, "quorate reseed REPLICA --yes"),
    (1, "quorate nodes transfer-leader"),
    (1, "release"),
];

/// Returns the shop of a seed. The seed also chooses the flavor, unless one is given.
pub fn shop(seed: u64, flavor: Option<Flavor>) -> Shop {
    let rng = &mut StdRng::seed_from_u64(seed);
    let drawn_flavor = Flavor::ALL[rng.random_range(0..Flavor::ALL.len())];
    let (flavor, servers) = (flavor.unwrap_or(drawn_flavor), weighted(rng, SIZES));
    let mut shop = Shop { flavor, servers, settings: Vec::new(), story: Vec::new() };
    for row in rows::all() {
        let replica = rng.random_range(2..=servers);
        let servers = match (row.scope, rng.random_range(0..4)) {
            (Scope::Replica, _) | (Scope::Servers, 0) => Servers::Only(replica),
            (Scope::Servers, 1) => Servers::Except(replica),
            _ => Servers::All,
        };
        if rng.random_ratio(row.percent, 100) {
            shop.settings.push(Setting { row, servers });
            if Blueprint::of(&shop).is_err() {
                shop.settings.pop();
            }
        }
    }
    shop.story = story(rng, servers);
    shop
}

fn story(rng: &mut StdRng, servers: usize) -> Vec<Step> {
    let length = rng.random_range(3..=8).min(rng.random_range(3..=8));
    let (mut story, mut is_hurt) = (Vec::new(), false);
    while story.len() < length {
        if std::mem::take(&mut is_hurt) && rng.random_bool(0.6) {
            story.push(Step::of(Action::Revive));
            continue;
        }
        let tables = [(10, FAULTS), (4, OUTAGES), (5, PLANNED_CHANGES), (3, HOLDS), (3, OTHER_COMMANDS)];
        let table = weighted(rng, &tables);
        let mut step = Step::try_from(entry(rng, table, servers)).expect("the tables hold valid steps");
        if let Some(Action::PowerCut(targets)) = step.actions.last_mut() {
            targets.shuffle(rng);
        }
        let may_recover = table == PLANNED_CHANGES || table == FAULTS && step.to_string().contains("primary");
        if may_recover && rng.random_bool(0.5) {
            step.actions.insert(0, action(rng, CIRCUMSTANCES, servers));
            // A reconnection matters most while a backlog builds up.
            if step.actions[0].kind() == "report" && rng.random_bool(0.5) {
                step.actions.insert(1, action(rng, &[(1, "reconnect replicas")], servers));
            }
        }
        if may_recover && rng.random_bool(0.25) {
            let moment = *Moment::value_variants().choose(rng).expect("there are moments");
            step.second_fault = Some((moment, action(rng, SECOND_FAULTS, servers)));
        }
        is_hurt = step.all_actions().any(|it| ["kill", "shutdown", "freeze"].contains(&it.kind().as_str()));
        story.push(step);
    }
    story
}

fn action(rng: &mut StdRng, table: Table, servers: usize) -> Action {
    Action::parse(&entry(rng, table, servers)).expect("the tables hold valid actions")
}

/// Draws an entry of a table, and the replicas that it names.
fn entry(rng: &mut StdRng, table: Table, servers: usize) -> String {
    let mut text = weighted(rng, table).to_owned();
    let replicas = (servers - 1).min(3);
    let first = rng.random_range(0..replicas);
    for replica in [first, first + 1] {
        text = text.replacen("REPLICA", &format!("replica-{}", replica % replicas + 1), 1);
    }
    text
}

fn weighted<T: Copy>(rng: &mut StdRng, table: &[(u32, T)]) -> T {
    table.choose_weighted(rng, |(weight, _)| *weight).expect("a table has weights").1
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn a_batch_turns_on_every_row_but_only_a_few_at_a_time() {
        let shops: Vec<Shop> = (0..500).map(|seed| shop(seed, None)).collect();
        let settings = || shops.iter().flat_map(|shop| &shop.settings);
        let drawn: BTreeSet<&str> = settings().map(|setting| setting.row.name).collect();
        assert_eq!(drawn, rows::all().map(|row| row.name).collect());
        assert!((3..=6).contains(&(settings().count() / shops.len())));
        assert!(shops.iter().all(|shop| (3..=8).contains(&shop.story.len())));
    }

    #[test]
    fn a_site_returns_from_a_power_cut_in_every_order() {
        let steps = (0..1_000).flat_map(|seed| shop(seed, None).story).map(|step| step.to_string());
        let is_of_site = |step: &String| step.starts_with("power-cut") && step.matches('+').count() == 2;
        assert_eq!(steps.filter(is_of_site).collect::<BTreeSet<_>>().len(), 6);
    }

    #[test]
    fn a_seed_always_gives_the_same_shop() {
        assert_eq!(shop(7, None), shop(7, None));
        assert_ne!(shop(7, None), shop(8, None));
    }

    #[test]
    fn every_row_excludes_only_rows_that_exist() {
        for name in rows::all().flat_map(|row| row.excludes) {
            assert!(rows::named(name).is_some(), "{name}");
        }
    }
}
