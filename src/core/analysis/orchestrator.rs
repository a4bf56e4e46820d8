//! What orchestrator calls each problem: its users' alerts and scripts know those names. It tells some problems apart by more than
//! Quorate's codes do, which say the rest in the sentence.

use super::Code;

/// A server as those names look at it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Below {
    /// How many replicas it has.
    pub all: usize,
    /// Of which so many answer.
    pub answer: usize,
    /// Both of whose threads run.
    pub replicate: usize,
    /// Whose receiver cannot connect.
    pub cannot_connect: usize,
    /// That lag.
    pub lag: usize,
    /// The server is a co-primary.
    pub co_primary: bool,
    /// It cannot connect to the primary, which it replicates from.
    pub lost_primary: bool,
    /// It is a binlog server, and cannot connect to its source.
    pub binlog_server_lost: bool,
    /// Its replicas that log do so by statement, mixed, by row.
    pub formats: [bool; 3],
}

/// Names that no problem here has, and why.
pub const ELSEWHERE: [(&str, &str); 1] = [("NoProblem", "what is well is not listed")];

/// Its name for a problem; `None` where it does not know that one.
pub fn name(code: Code, below: &Below) -> Option<&'static str> {
    let single = below.all == 1;
    let all_answer = below.answer == below.all;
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
            (true, _) if below.cannot_connect == 1 => {
                "DeadIntermediateMasterWithSingleReplicaFailingToConnect"
            }
            (true, _) => "DeadIntermediateMasterWithSingleReplica",
            (false, true) => "DeadIntermediateMaster",
            (false, false) => "DeadIntermediateMasterAndSomeReplicas",
        },
        Code::DeadIntermediateSourceAndReplicas => "DeadIntermediateMasterAndReplicas",
        Code::UnreachableIntermediateSource if below.lag == below.all => {
            "UnreachableIntermediateMasterWithLaggingReplicas"
        }
        Code::UnreachableIntermediateSource => "UnreachableIntermediateMaster",
        Code::UnfollowedSource if below.co_primary => "AllCoMasterReplicasNotReplicating",
        Code::UnfollowedSource if !single && below.cannot_connect == below.answer => {
            "AllIntermediateMasterReplicasFailingToConnectOrDead"
        }
        Code::UnfollowedSource => "AllIntermediateMasterReplicasNotReplicating",
        Code::DeadCoPrimary if all_answer => "DeadCoMaster",
        Code::DeadCoPrimary => "DeadCoMasterAndSomeReplicas",
        Code::UnreachableCoPrimary => "UnreachableCoMaster",
        Code::BrokenReplica if below.binlog_server_lost => "BinlogServerFailingToConnectToMaster",
        Code::BrokenReplica if below.lost_primary => "FirstTierReplicaFailingToConnectToMaster",
        Code::MemberOfServerGroup => "DeadReplicationGroupMemberWithReplicas",
        Code::ErrantReplica => "ErrantGTIDStructureWarning",
        Code::NoLoggingReplicas => "NoLoggingReplicasStructureWarning",
        Code::NoReplicaByGtid => "NoFailoverSupportStructureWarning",
        Code::DifferentBinlogFormats => match below.formats {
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

    /// All that orchestrator's analysis can say.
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
    fn each_of_its_names_has_a_code_or_a_reason() {
        let mut found: BTreeSet<&str> = ELSEWHERE.iter().map(|(name, _)| *name).collect();
        let flags = [false, true];
        for all in 1..=2 {
            for answer in 0..=all {
                for cannot_connect in 0..=answer {
                    for (co_primary, formats) in flags.into_iter().flat_map(|co| {
                        [[true, true, false], [true, false, true], [false, true, true]].map(|f| (co, f))
                    }) {
                        let lag = cannot_connect;
                        let below = Below {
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
