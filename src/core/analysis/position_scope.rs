//! The conditions under which a replica without GTIDs can always be matched on another source. `check`, readiness and the
//! failover all ask here, and docs/reference/without-gtid.md has the same list.
//!
//! A replica that does not meet one is named beforehand. It is moved only if a match is proved all the same.

use super::applier::{ApplierSettings, relay_log_reason};
use quorate_model::{
    access::Access,
    facts::{Channel, ServerFacts},
};

/// The number of newest files of a log that are searched for a marker.
pub const FILES_MAX: usize = 10;

/// A condition that a replica does not meet. The subject of each sentence is the replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Unmet {
    #[error("it has several sources")]
    SeveralSources,
    #[error("no Pseudo-GTID marker was found on it")]
    NoMarker,
    #[error("its delay spans {0} binlogs, and only the last {FILES_MAX} are searched")]
    LongDelay(usize),
    #[error("it ignores replication errors")]
    IgnoresErrors,
    /// Its binlog does not show what it has applied, for this reason.
    #[error("{0}, so it is matched by its relay log")]
    RelayLogOnly(&'static str),
    #[error("it does not sync every commit")]
    Unsynced,
    /// This endangers the other replicas, if it becomes their source.
    #[error("its parallel applier can log transactions out of order")]
    Reorders,
}

impl Unmet {
    /// Returns whether the replica must be expected to stay stopped. The other conditions matter only after a rotation, a
    /// crash or its own promotion.
    pub(crate) fn strands(&self) -> bool {
        matches!(self, Self::SeveralSources | Self::NoMarker | Self::LongDelay(_) | Self::IgnoresErrors)
    }
}

/// Returns the conditions that a replica does not meet, the most serious first.
pub(crate) fn unmet(facts: &ServerFacts, settings: ApplierSettings, has_marker: bool) -> Vec<Unmet> {
    let Some(channel) = facts.channels.first() else { return Vec::new() };
    let reorders = settings.reorders_commits || settings.reorders_domains && channel.by_gtid;
    let has_binlog_filters = facts.routine.as_ref().is_some_and(|inventory| !inventory.unlogged.is_empty());
    let mut found = match &facts.channels[..] {
        channels if channels.iter().all(|channel| channel.by_gtid) => Vec::new(),
        [_, _, ..] => vec![Some(Unmet::SeveralSources)],
        _ => vec![
            (!has_marker).then_some(Unmet::NoMarker),
            files_of_delay(channel).filter(|files| *files >= FILES_MAX).map(Unmet::LongDelay),
            (relay_log_reason(facts, settings, has_binlog_filters).map(Unmet::RelayLogOnly))
                .or(settings.ignores_errors.then_some(Unmet::IgnoresErrors)),
            facts.durability.is_some_and(|it| it != (1, 1)).then_some(Unmet::Unsynced),
        ],
    };
    found.push(reorders.then_some(Unmet::Reorders));
    found.into_iter().flatten().collect()
}

/// Like [`unmet`], with the settings from the replica's last inspection.
pub(crate) fn unmet_by(facts: &ServerFacts, access: Option<&Access>) -> Vec<Unmet> {
    let settings = access.map(|access| ApplierSettings::from_variables(&access.settings)).unwrap_or_default();
    unmet(facts, settings, access.is_some_and(|access| access.has_marker))
}

/// Returns how many of its source's binlogs a delayed channel has received and not applied in full.
fn files_of_delay(channel: &Channel) -> Option<usize> {
    let number = |(file, _): &(String, u64)| file.rsplit_once('.')?.1.parse::<usize>().ok();
    let behind = number(&channel.read_position)?.checked_sub(number(&channel.executed_position)?)?;
    (channel.delay_s > 0).then_some(behind + 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples;
    use quorate_model::server::Flavor;

    #[test]
    fn each_condition_is_named_and_a_uniform_durable_replica_meets_all() {
        type Change = fn(&mut ServerFacts, &mut ApplierSettings);
        let cases: [(Change, &[Unmet]); 8] = [
            (|_, _| (), &[]),
            (|facts, _| facts.channels.push(facts.channels[0].clone()), &[Unmet::SeveralSources]),
            (|facts, _| facts.channels[0].delay_s = 60, &[Unmet::LongDelay(10)]),
            (|_, settings| settings.ignores_errors = true, &[Unmet::IgnoresErrors]),
            (|facts, _| facts.log_bin = false, &[Unmet::RelayLogOnly("it writes no binlog")]),
            (|facts, _| facts.durability = Some((0, 1)), &[Unmet::Unsynced]),
            (|_, settings| settings.reorders_domains = true, &[]),
            (
                |facts, settings| (facts.channels[0].by_gtid, settings.reorders_domains) = (true, true),
                &[Unmet::Reorders],
            ),
        ];
        for (change, expected) in cases {
            let (mut facts, mut settings) = (samples::facts(Flavor::MariaDb, 2), ApplierSettings::default());
            let channel = &mut facts.channels[0];
            (channel.by_gtid, facts.durability) = (false, Some((1, 1)));
            (channel.read_position.0, channel.executed_position.0) =
                ("binlog.000012".into(), "binlog.000003".into());
            assert_eq!(unmet(&facts, settings, false), [Unmet::NoMarker]);
            change(&mut facts, &mut settings);
            assert_eq!(unmet(&facts, settings, true), expected);
        }
    }
}
