//! Maps problems to orchestrator's names, which its users' alerts and scripts rely on. Some of those names
//! are finer than Quorate's codes; Quorate puts these details in the message.

use super::Code;

/// The facts about a server and its replicas that select among orchestrator's names.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ReplicaSummary {
    /// The number of direct replicas.
    pub all: usize,
    /// The number of replicas that respond.
    pub answer: usize,
    /// The number of replicas whose IO and SQL threads both run.
    pub replicate: usize,
    /// The number of replicas whose IO thread cannot connect.
    pub cannot_connect: usize,
    /// The number of replicas that lag.
    pub lag: usize,
    /// Whether the server is a co-primary.
    pub co_primary: bool,
    /// Whether the server is a direct replica that cannot connect to the primary.
    pub lost_primary: bool,
    /// Whether the server is a binlog server that cannot connect to its source.
    pub binlog_server_lost: bool,
    /// Whether any logging replica uses the binlog format STATEMENT, MIXED and ROW, in that order.
    pub formats: [bool; 3],
}

/// The orchestrator names that no problem maps to, each with the reason.
pub const UNMAPPED_NAMES: [(&str, &str); 1] = [("NoProblem", "healthy servers are not listed")];

/// Returns orchestrator's name for a problem, if it has one.
pub fn name(code: Code, summary: &ReplicaSummary) -> Option<&'static str> {
    let single = summary.all == 1;
    let all_answer = summary.answer == summary.all;
    Some(match code {
        Code::DeadPrimary => "DeadMaster",
        Code::DeadPrimaryAndSomeReplicas => "DeadMasterAndSomeReplicas",
        Code::DeadPrimaryAndReplicas => "DeadMasterAndReplicas",
        Code::DeadPrimaryWithoutReplicas => "DeadMasterWithoutReplicas",
        Code::UnreachablePrimary | Code::StalledPrimary => "UnreachableMaster",
        Code::UnreachablePrimaryWithLaggingReplicas => "UnreachableMasterWithLaggingReplicas",
        Code::AllPrimaryReplicasNotReplicating => match (single, all_answer) {
            (true, true) => "MasterSingleReplicaNotReplicating",
            (true, false) => "MasterSingleReplicaDead",
            (false, true) => "AllMasterReplicasNotReplicating",
            (false, false) => "AllMasterReplicasNotReplicatingOrDead",
        },
        Code::ReadOnlyPrimary => "NoWriteableMasterStructureWarning",
        Code::PrimaryWithoutReplicas => "MasterWithoutReplicas",
        Code::LockedSemiSyncPrimary => "LockedSemiSyncMaster",
        Code::PrimaryWithTooFewAckers => "LockedSemiSyncMasterHypothesis",
        Code::PrimaryWithTooManyAckers => "MasterWithTooManySemiSyncReplicas",
        Code::SemiSyncFellBack => "NotEnoughValidSemiSyncReplicasStructureWarning",
        Code::DeadIntermediateSource => match (single, all_answer) {
            (true, _) if summary.cannot_connect == 1 => {
                "DeadIntermediateMasterWithSingleReplicaFailingToConnect"
            }
            (true, _) => "DeadIntermediateMasterWithSingleReplica",
            (false, true) => "DeadIntermediateMaster",
            (false, false) => "DeadIntermediateMasterAndSomeReplicas",
        },
        Code::DeadIntermediateSourceAndReplicas => "DeadIntermediateMasterAndReplicas",
        Code::UnreachableIntermediateSource if summary.lag == summary.all => {
            "UnreachableIntermediateMasterWithLaggingReplicas"
        }
        Code::UnreachableIntermediateSource => "UnreachableIntermediateMaster",
        Code::UnfollowedSource if summary.co_primary => "AllCoMasterReplicasNotReplicating",
        Code::UnfollowedSource if !single && summary.cannot_connect == summary.answer => {
            "AllIntermediateMasterReplicasFailingToConnectOrDead"
        }
        Code::UnfollowedSource => "AllIntermediateMasterReplicasNotReplicating",
        Code::DeadCoPrimary if all_answer => "DeadCoMaster",
        Code::DeadCoPrimary => "DeadCoMasterAndSomeReplicas",
        Code::UnreachableCoPrimary => "UnreachableCoMaster",
        Code::BrokenReplica if summary.binlog_server_lost => "BinlogServerFailingToConnectToMaster",
        Code::BrokenReplica if summary.lost_primary => "FirstTierReplicaFailingToConnectToMaster",
        Code::MemberOfServerGroup => "DeadReplicationGroupMemberWithReplicas",
        Code::ErrantReplica => "ErrantGTIDStructureWarning",
        Code::NoLoggingReplicas => "NoLoggingReplicasStructureWarning",
        Code::NoReplicaByGtid => "NoFailoverSupportStructureWarning",
        Code::DifferentBinlogFormats => match summary.formats {
            [true, true, _] => "StatementAndMixedLoggingReplicasStructureWarning",
            [true, ..] => "StatementAndRowLoggingReplicasStructureWarning",
            _ => "MixedAndRowLoggingReplicasStructureWarning",
        },
        Code::DifferentSeries => "MultipleMajorVersionsLoggingReplicasStructureWarning",
        Code::DifferentGtidModes => "DifferentGTIDModesStructureWarning",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Every name that orchestrator's analysis can report.
    const ALL: &str = "NoProblem DeadMasterWithoutReplicas DeadMaster DeadMasterAndReplicas DeadMasterAndSomeReplicas \
        UnreachableMasterWithLaggingReplicas UnreachableMaster MasterSingleReplicaNotReplicating MasterSingleReplicaDead \
        AllMasterReplicasNotReplicating AllMasterReplicasNotReplicatingOrDead LockedSemiSyncMasterHypothesis LockedSemiSyncMaster \
        MasterWithTooManySemiSyncReplicas MasterWithoutReplicas DeadCoMaster DeadCoMasterAndSomeReplicas UnreachableCoMaster \
        AllCoMasterReplicasNotReplicating DeadIntermediateMaster DeadIntermediateMasterWithSingleReplica \
        DeadIntermediateMasterWithSingleReplicaFailingToConnect DeadIntermediateMasterAndSomeReplicas \
        DeadIntermediateMasterAndReplicas UnreachableIntermediateMasterWithLaggingReplicas UnreachableIntermediateMaster \
        AllIntermediateMasterReplicasFailingToConnectOrDead AllIntermediateMasterReplicasNotReplicating \
        FirstTierReplicaFailingToConnectToMaster BinlogServerFailingToConnectToMaster DeadReplicationGroupMemberWithReplicas \
        StatementAndMixedLoggingReplicasStructureWarning StatementAndRowLoggingReplicasStructureWarning \
        MixedAndRowLoggingReplicasStructureWarning MultipleMajorVersionsLoggingReplicasStructureWarning \
        NoLoggingReplicasStructureWarning DifferentGTIDModesStructureWarning ErrantGTIDStructureWarning \
        NoFailoverSupportStructureWarning NoWriteableMasterStructureWarning NotEnoughValidSemiSyncReplicasStructureWarning";

    #[test]
    fn every_orchestrator_name_is_mapped_or_explained() {
        let mut found: BTreeSet<&str> = UNMAPPED_NAMES.iter().map(|(name, _)| *name).collect();
        let flags = [false, true];
        for all in 1..=2 {
            for answer in 0..=all {
                for cannot_connect in 0..=answer {
                    for (co_primary, formats) in flags.into_iter().flat_map(|co| {
                        [[true, true, false], [true, false, true], [false, true, true]].map(|f| (co, f))
                    }) {
                        let lag = cannot_connect;
                        let below = ReplicaSummary {
                            all,
                            answer,
                            replicate: 0,
                            cannot_connect,
                            lag,
                            co_primary,
                            lost_primary: true,
                            binlog_server_lost: co_primary,
                            formats,
                        };
                        found.extend(Code::ALL.iter().filter_map(|code| name(*code, &below)));
                    }
                }
            }
        }
        assert_eq!(found, ALL.split_whitespace().collect());
    }
}
