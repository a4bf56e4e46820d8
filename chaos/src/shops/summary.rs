//! The summary of a batch: failures, refusals, and the pairs of settings that its shops have covered.

use super::{
    batch::Ran,
    blueprint::Blueprint,
    rows::{self, Row, Scope},
    shop::{SERVERS, Servers, Setting, Shop},
};
use crate::flavor::Flavor;
use std::collections::{BTreeMap, BTreeSet};

type Pair = (&'static str, &'static str);

/// Returns the figures of a batch, and the number of shops with each kind of violation.
pub fn figures(ran: &[Ran]) -> String {
    let share = |what: &str, is_counted: fn(&Ran) -> bool| {
        let count = ran.iter().filter(|it| is_counted(it)).count();
        format!("{count:5} ({:3} %) {what}\n", count * 100 / ran.len().max(1))
    };
    let sum = |of: fn(&Ran) -> usize| ran.iter().map(of).sum::<usize>();
    let mut seconds: Vec<u64> = ran.iter().map(|it| it.result.seconds).collect();
    seconds.sort_unstable();
    let mut text =
        format!("{} shops, median {} s each\n", ran.len(), seconds.get(ran.len() / 2).unwrap_or(&0));
    text += &share("failed", |it| !it.result.findings.is_empty());
    text += &share("could not be checked completely", |it| !it.result.unchecked.is_empty());
    text += &share("ended in a refusal", |it| it.result.ended_in_refusal);
    text += &share("had a failed primary that was not replaced", |it| it.result.refused_failovers > 0);
    let (commands, refused) = (sum(|it| it.result.commands), sum(|it| it.result.refused_commands));
    text += &format!("{refused} of {commands} commands were refused or failed\n");
    text +=
        &format!("{} of {} possible pairs of settings were covered\n", covered(ran).len(), possible().len());
    let mut kinds: BTreeMap<&str, usize> = BTreeMap::new();
    for finding in ran.iter().flat_map(|it| it.result.distinct()) {
        *kinds.entry(&finding.violation.kind).or_default() += 1;
    }
    text + &kinds.iter().map(|(kind, count)| format!("{count:5} {kind}\n")).collect::<String>()
}

/// Lists every possible pair of settings with the number of shops that had both.
pub fn pairs(ran: &[Ran]) -> String {
    let covered = covered(ran);
    let line = |pair: Pair| format!("{:5} {} + {}\n", covered.get(&pair).unwrap_or(&0), pair.0, pair.1);
    possible().into_iter().map(line).collect()
}

fn covered(ran: &[Ran]) -> BTreeMap<Pair, usize> {
    let mut covered = BTreeMap::new();
    let ran_as_drawn = |it: &&Ran| it.result.unchecked.is_empty() && !it.result.is_setup_refused;
    for shop in ran.iter().filter(ran_as_drawn).map(|it| &it.shop) {
        let names = || shop.settings.iter().map(|setting| setting.row.name);
        for pair in names().flat_map(|a| names().filter(move |b| a < *b).map(move |b| (a, b))) {
            *covered.entry(pair).or_default() += 1;
        }
    }
    covered
}

/// Returns the pairs that some shop can have.
fn possible() -> BTreeSet<Pair> {
    let placements = |row: &'static Row| {
        let all: &[Servers] = match row.scope {
            Scope::Cluster => &[Servers::All],
            Scope::Servers => &[Servers::All, Servers::Only(2), Servers::Except(2)],
            Scope::Replica => &[Servers::Only(2), Servers::Only(*SERVERS.end())],
        };
        all.iter().map(|servers| Setting { row, servers: *servers }).collect::<Vec<_>>()
    };
    let is_valid = |settings: [Setting; 2]| {
        let fits =
            |servers: &usize| settings.iter().all(|it| it.servers.named().is_none_or(|n| n <= *servers));
        let shop = |flavor, servers| Shop { flavor, servers, settings: settings.into(), story: Vec::new() };
        let mut sizes = [*SERVERS.end(), *SERVERS.start()].into_iter().filter(fits);
        sizes.any(|servers| {
            Flavor::ALL.into_iter().any(|flavor| Blueprint::of(&shop(flavor, servers)).is_ok())
        })
    };
    let rows: Vec<&Row> = rows::all().collect();
    let pairs = rows.iter().enumerate().flat_map(|(at, a)| rows[at + 1..].iter().map(move |b| (*a, *b)));
    let fit = |(a, b): &(&'static Row, &'static Row)| {
        placements(a).into_iter().any(|a| placements(b).into_iter().any(|b| is_valid([a, b])))
    };
    pairs.filter(fit).map(|(a, b)| (a.name.min(b.name), a.name.max(b.name))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shops::{draw, result::ShopResult};

    #[test]
    fn drawn_shops_cover_only_possible_pairs() {
        let ran =
            |seed| Ran { name: String::new(), shop: draw::shop(seed, None), result: ShopResult::default() };
        let (covered, possible) = (covered(&(0..2_000).map(ran).collect::<Vec<_>>()), possible());
        assert_eq!(covered.keys().find(|pair| !possible.contains(pair)), None);
        assert!(
            covered.len() > possible.len() * 9 / 10 && !possible.contains(&("init-rpl-role", "source-bind"))
        );
    }
}
