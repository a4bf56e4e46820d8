//! Reduces a failing shop to the settings and steps that matter, by turning them off and running it again.

use super::{
    blueprint::Blueprint,
    result::Finding,
    shop::{SERVERS, Shop},
    story::Step,
};
use anyhow::Result;

/// How often the shop is run again before its failure counts as not reproducible.
const CONFIRMATIONS: u32 = 2;

/// Returns a small shop that fails as `shop` did, with its finding; `None` if the failure does not come back.
///
/// `fails` runs a shop and returns its finding of that kind. Its second argument numbers the runs of an equal shop.
pub fn reduce(
    shop: &Shop,
    found: &Finding,
    mut fails: impl FnMut(&Shop, u32) -> Result<Option<Finding>>,
) -> Result<Option<(Shop, Finding)>> {
    let shop = up_to(shop, found);
    // Most faults need only the last step and few settings, so that guess comes first.
    let last_step = Shop { story: shop.story.last().cloned().into_iter().collect(), ..shop.clone() };
    let mut starts = [(&last_step, 0)].into_iter().chain((0..CONFIRMATIONS).map(|attempt| (&shop, attempt)));
    let mut best = loop {
        let Some((start, attempt)) = starts.next() else { return Ok(None) };
        if let Some(found) = fails(start, attempt)? {
            break (up_to(start, &found), found);
        }
    };
    let mut keep_if_failing = |best: &mut (Shop, Finding), smaller: Shop| {
        let is_new = smaller != best.0 && Blueprint::of(&smaller).is_ok();
        let found = if is_new { fails(&smaller, 0)? } else { None };
        anyhow::Ok(found.map(|found| *best = (up_to(&smaller, &found), found)).is_some())
    };
    // Settings go in ever smaller groups, because most of them do not matter.
    let mut groups = vec![best.0.settings.clone()];
    while let Some(group) = groups.pop() {
        let mut smaller = best.0.clone();
        smaller.settings.retain(|setting| !group.contains(setting));
        if !keep_if_failing(&mut best, smaller)? && group.len() > 1 {
            groups.extend(group.chunks(group.len().div_ceil(2)).map(<[_]>::to_vec));
        }
    }
    for at in (0..best.0.story.len()).rev() {
        let mut variant = 0;
        while let Some(simpler) =
            best.0.story.get(at).and_then(|step| simpler_steps(step).into_iter().nth(variant))
        {
            let (mut smaller, is_removal) = (best.0.clone(), simpler.is_none());
            smaller.story.splice(at..=at, simpler);
            match keep_if_failing(&mut best, smaller)? {
                true if is_removal => break,
                true => variant = 1,
                false => variant += 1,
            }
        }
    }
    // Three servers are the plain case. With two, there are other reasons to fail.
    for servers in SERVERS.start() + 1..best.0.servers {
        let smaller = Shop { servers, ..best.0.clone() };
        if keep_if_failing(&mut best, smaller)? {
            break;
        }
    }
    Ok(Some(best))
}

/// Returns the shop without the steps that came after a finding.
pub fn up_to(shop: &Shop, found: &Finding) -> Shop {
    Shop { story: shop.story.iter().take(found.step).cloned().collect(), ..shop.clone() }
}

/// Returns the replacements for a step: first nothing, and then the step without one of its parts.
fn simpler_steps(step: &Step) -> Vec<Option<Step>> {
    let mut simpler = vec![None];
    if step.second_fault.is_some() {
        simpler.push(Some(Step { second_fault: None, ..step.clone() }));
    }
    for at in (0..step.actions.len()).filter(|_| step.actions.len() > 1) {
        let mut shorter = step.clone();
        shorter.actions.remove(at);
        simpler.push(Some(shorter));
    }
    simpler
}

/// Returns whether a shop has everything that a reduced one needs to fail, so that reducing it would teach nothing.
pub fn contains(shop: &Shop, reduced: &Shop) -> bool {
    let has_row = |name: &str| shop.settings.iter().any(|setting| setting.row.name == name);
    let mut actions = shop.story.iter().flat_map(Step::all_actions);
    reduced.settings.iter().all(|setting| has_row(setting.row.name))
        && reduced
            .story
            .iter()
            .flat_map(Step::all_actions)
            .all(|needed| actions.any(|it| it.resembles(needed)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shops::check::Violation;

    fn shop(servers: usize, settings: &[&str], story: &[&str]) -> Shop {
        format!("flavor='mysql'\nservers={servers}\nsettings={settings:?}\nstory={story:?}").parse().unwrap()
    }

    fn finding(step: usize) -> Finding {
        Finding { step, violation: Violation::new("data/tables-differ", "") }
    }

    fn large() -> Shop {
        let story = [
            "quorate replica stop replica-1",
            "restart leader",
            "lag replica-2; kill primary; at decided: kill leader",
            "revive",
        ];
        shop(5, &["positions", "chain", "pool", "events", "idempotent on 2"], &story)
    }

    #[test]
    fn only_what_the_failure_needs_remains() {
        let needed =
            shop(3, &["positions", "idempotent on 2"], &["quorate replica stop replica-1", "kill primary"]);
        let fails = |it: &Shop, _| Ok(contains(it, &needed).then(|| finding(it.story.len())));
        assert_eq!(reduce(&large(), &finding(3), fails).unwrap(), Some((needed.clone(), finding(2))));
    }

    #[test]
    fn a_failure_that_does_not_come_back_is_not_reduced() {
        assert_eq!(reduce(&large(), &finding(3), |_, _| Ok(None)).unwrap(), None);
    }

    #[test]
    fn a_shop_contains_a_story_only_in_its_order() {
        assert!(contains(&large(), &shop(3, &["pool"], &["lag replica-1", "revive"])));
        assert!(!contains(&large(), &shop(3, &["pool"], &["revive", "lag replica-1"])));
        assert!(!contains(&large(), &shop(3, &["semi-sync"], &[])));
    }
}
