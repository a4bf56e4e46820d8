//! The progress of a rolling upgrade of the nodes, and whether it can be finished.
//!
//! An upgrade is finished when the group's feature level rises to that of the new release. Until then every
//! node can be rolled back. A voter with `hold_upgrade = true` keeps the level from rising automatically, and so
//! does a cluster that would lose its failover.

use std::collections::BTreeMap;

/// The most clusters that a message lists.
const CLUSTERS_NAMED: usize = 100;

/// What a node reports about its binary and its configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Release {
    pub version: String,
    /// The highest feature level that the binary supports.
    pub level: u32,
    /// Whether the node is configured with `hold_upgrade = true`.
    pub holds: bool,
}

/// One node of the group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeRelease {
    pub id: u64,
    pub is_voter: bool,
    /// `None` if the node did not respond.
    pub release: Option<Release>,
}

/// The phase of an upgrade.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// The nodes run different releases.
    Mixed,
    /// Every node that responds runs the new release, and a voter holds the feature level.
    Held,
    /// Every node that responds runs the new release, and none of them holds the feature level.
    Finishing,
    /// The group uses the feature level of its release.
    Finished,
}

/// The feature level in force, and the releases of all nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Upgrade {
    pub level: u32,
    pub nodes: Vec<NodeRelease>,
    /// The names of the clusters that the next level would leave without a failover.
    pub undecided: Vec<String>,
}

impl Upgrade {
    fn releases(&self) -> impl Iterator<Item = (u64, &Release)> {
        self.nodes.iter().filter_map(|node| Some((node.id, node.release.as_ref()?)))
    }

    fn unreachable(&self) -> Vec<u64> {
        self.nodes.iter().filter(|node| node.release.is_none()).map(|node| node.id).collect()
    }

    /// Returns the voters that hold the feature level. The setting has no effect on a learner.
    fn holders(&self) -> Vec<u64> {
        let holds = |node: &&NodeRelease| node.is_voter && node.release.as_ref().is_some_and(|r| r.holds);
        self.nodes.iter().filter(holds).map(|node| node.id).collect()
    }

    /// Returns the feature level of the newest release in the group.
    pub fn target(&self) -> u32 {
        self.releases().map(|(_, release)| release.level).fold(self.level, u32::max)
    }

    /// Returns whether a voter that responded holds the feature level.
    pub fn is_held(&self) -> bool {
        !self.holders().is_empty()
    }

    /// Returns the highest feature level that all nodes support, or `None` if one did not respond.
    pub fn common_level(&self) -> Option<u32> {
        self.nodes.iter().map(|node| node.release.as_ref().map(|release| release.level)).min().flatten()
    }

    pub fn phase(&self) -> Phase {
        let mut releases = self.releases().map(|(_, release)| (&release.version, release.level));
        let first = releases.next();
        if releases.any(|other| Some(other) != first) {
            Phase::Mixed
        } else if self.level >= self.target() {
            Phase::Finished
        } else if self.is_held() || !self.undecided.is_empty() {
            Phase::Held
        } else {
            Phase::Finishing
        }
    }

    /// Returns whether a node can run a release that supports only the feature level in force.
    pub fn can_roll_back(&self) -> bool {
        match self.phase() {
            Phase::Mixed => self.releases().all(|(_, release)| release.level >= self.level),
            Phase::Held | Phase::Finishing => true,
            Phase::Finished => false,
        }
    }

    /// Describes the phase in one sentence.
    pub fn summary(&self) -> String {
        let level = self.level;
        let held = format!("held at feature level {level} by {}", name(&self.holders()));
        match self.phase() {
            Phase::Mixed if !self.can_roll_back() => {
                format!("mixed; some nodes do not support feature level {level}, which is in use")
            }
            Phase::Mixed if level >= self.target() && !self.is_held() => {
                format!("mixed; all versions use feature level {level}")
            }
            Phase::Mixed if self.is_held() => format!("mixed, {held}; rollback is possible"),
            Phase::Mixed => "mixed, not held; rollback is possible until the last voter is upgraded".into(),
            Phase::Held if !self.is_held() => {
                format!("waiting at feature level {level} for an operator's choice; rollback is possible")
            }
            Phase::Held => format!("{held}; rollback is possible"),
            Phase::Finishing => format!("not held; feature level {level} is about to rise"),
            Phase::Finished => format!("finished; the group uses feature level {level}"),
        }
    }

    /// Says what the operator does next. Returns `None` if the upgrade is finished.
    pub fn next_step(&self) -> Option<String> {
        let unreachable = self.unreachable();
        Some(match self.phase() {
            Phase::Finished => return None,
            Phase::Mixed if !self.can_roll_back() => format!("upgrade {}", name(&self.outdated())),
            Phase::Mixed if self.is_held() || self.level >= self.target() => {
                format!("continue to upgrade or roll back ({})", self.versions())
            }
            Phase::Mixed => format!(
                "set `hold_upgrade = true` to keep rollback possible; upgrade {}",
                name(&self.outdated())
            ),
            Phase::Held | Phase::Finishing if !unreachable.is_empty() => {
                format!("start or replace {}, which did not respond", name(&unreachable))
            }
            Phase::Held if !self.undecided.is_empty() => choice(&self.undecided),
            Phase::Held => "run `quorate nodes finish-upgrade`, or roll back one node at a time".to_owned(),
            Phase::Finishing => format!("wait until the leader has raised the level to {}", self.target()),
        })
    }

    /// Returns the level to which finishing raises the group, or `None` if the group has that level already.
    /// The error names the nodes that prevent it.
    pub fn finish(&self) -> Result<Option<u32>, String> {
        let target = self.target();
        if self.level >= target {
            return Ok(None);
        }
        let (outdated, unreachable) = (self.outdated(), self.unreachable());
        let causes = [
            (!outdated.is_empty()).then(|| format!("{} must be upgraded first", name(&outdated))),
            (!unreachable.is_empty()).then(|| format!("{} did not respond", name(&unreachable))),
        ];
        let causes: Vec<String> = causes.into_iter().flatten().collect();
        match causes.is_empty() {
            true => Ok(Some(target)),
            false => Err(refusal(&causes.join(", and "))),
        }
    }

    /// Returns the nodes that do not support the level of the newest release.
    fn outdated(&self) -> Vec<u64> {
        let target = self.target();
        self.releases().filter(|(_, release)| release.level < target).map(|(id, _)| id).collect()
    }

    fn versions(&self) -> String {
        let mut by_version: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
        for (id, release) in self.releases() {
            by_version.entry(&release.version).or_default().push(id);
        }
        let each: Vec<String> =
            by_version.iter().map(|(version, ids)| format!("{version} on {}", name(ids))).collect();
        each.join("; ")
    }
}

/// Words the refusal of `nodes finish-upgrade`.
pub fn refusal(cause: &str) -> String {
    format!("the upgrade cannot be finished: {cause}")
}

/// Names the clusters that would lose their failover, and the ways to go on.
pub fn choice(clusters: &[String]) -> String {
    let (named, more) = clusters.split_at(clusters.len().min(CLUSTERS_NAMED));
    let more = if more.is_empty() { String::new() } else { format!(" and {} more", more.len()) };
    format!(
        "this release fails over without lossless semi-sync only on request, which concerns {}{more}. Protect each with \
         `quorate semi-sync on CLUSTER`, or run `quorate nodes finish-upgrade --failover-without-semi-sync=true` to keep \
         failovers that can lose writes, or `=false` to wait for a failed primary",
        named.join(", ")
    )
}

/// Returns `node 1` or `nodes 1, 2`.
pub fn name(ids: &[u64]) -> String {
    let each: Vec<String> = ids.iter().map(u64::to_string).collect();
    format!("{} {}", if ids.len() == 1 { "node" } else { "nodes" }, each.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a group from one letter per node: `o` old, `n` new, `h` new and holding, `-` unreachable. An
    /// upper-case letter is a learner.
    fn group(level: u32, nodes: &str) -> Upgrade {
        let node = |(id, letter): (u64, char)| {
            let release = match letter.to_ascii_lowercase() {
                'o' => Some(Release { version: "0.1.0".into(), level: 7, holds: false }),
                '-' => None,
                new => Some(Release { version: "0.2.0".into(), level: 8, holds: new == 'h' }),
            };
            NodeRelease { id, is_voter: !letter.is_uppercase(), release }
        };
        Upgrade { level, nodes: (1..).zip(nodes.chars()).map(node).collect(), undecided: Vec::new() }
    }

    #[test]
    fn the_phase_says_whether_rollback_is_possible_and_what_comes_next() {
        for (level, nodes, phase, can_roll_back, next) in [
            (7, "hoo", Phase::Mixed, true, Some("0.1.0 on nodes 2, 3; 0.2.0 on node 1")),
            (7, "nno", Phase::Mixed, true, Some("to keep rollback possible; upgrade node 3")),
            (8, "nno", Phase::Mixed, false, Some("upgrade node 3")),
            (7, "nhn", Phase::Held, true, Some("finish-upgrade")),
            (7, "hh-", Phase::Held, true, Some("start or replace node 3")),
            (7, "nn-", Phase::Finishing, true, Some("start or replace node 3")),
            (7, "nnnH", Phase::Finishing, true, Some("raised the level to 8")),
            (8, "hh-", Phase::Finished, false, None),
        ] {
            let upgrade = group(level, nodes);
            assert_eq!((upgrade.phase(), upgrade.can_roll_back()), (phase, can_roll_back), "{nodes}");
            match (upgrade.next_step(), next) {
                (Some(text), Some(part)) => assert!(text.contains(part), "{nodes}: {text}"),
                (text, part) => assert_eq!(text.as_deref(), part, "{nodes}"),
            }
        }
    }

    #[test]
    fn a_cluster_that_would_lose_its_failover_holds_the_upgrade() {
        let upgrade = Upgrade { undecided: vec!["orders".into()], ..group(7, "nnn") };
        assert_eq!(upgrade.phase(), Phase::Held);
        assert!(upgrade.summary().contains("an operator's choice"));
        assert!(upgrade.next_step().unwrap().contains("concerns orders. Protect"));
    }

    #[test]
    fn finishing_needs_every_node_and_is_idempotent() {
        assert_eq!(group(1, "hnh").finish(), Ok(Some(8)));
        assert_eq!(group(8, "hh-").finish(), Ok(None));
        assert_eq!(group(7, "hhhO").finish(), Err(refusal("node 4 must be upgraded first")));
        assert_eq!(
            group(7, "hoo-h").finish(),
            Err(refusal("nodes 2, 3 must be upgraded first, and node 4 did not respond"))
        );
    }

    #[test]
    fn the_common_level_is_unknown_while_a_node_is_unreachable() {
        assert_eq!(group(1, "hno").common_level(), Some(7));
        assert_eq!(group(1, "hn-").common_level(), None);
    }
}
