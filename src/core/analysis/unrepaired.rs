//! Why nothing is done by itself about a problem. Each code without a repair has its reason.

use super::{Code, Repair, rows};

/// The end of a sentence that begins with *left to people*; `None` where something is done.
pub fn why(code: Code) -> Option<&'static str> {
    use Code::{
        AllPrimaryReplicasNotReplicating, AnotherGroupsCluster, BrokenReplica, ChangedReplica,
        DeadIntermediateSourceAndReplicas, DeadPrimaryAndReplicas, DeadPrimaryWithoutReplicas,
        DifferentBinlogFormats, DifferentGtidModes, DifferentSeries, ErrantReplica, FailingSink,
        LaggingReplica, LoginFailed, MemberOfServerGroup, MissingGrant, MovedByOthers, NoLoggingReplicas,
        NoReplicaByGtid, NobodyToPromote, PausedPrimary, PrimaryIdentityChanged, PrimaryWithoutReplicas,
        QuarantinedServer, ReplacedPrimary, ReplicaLoginFailed, ReplicaLostItsOwn, ReplicationAccountRefused,
        SaturatedPrimary, SaturatedReplica, SemiSyncFellBack, StalledPrimary, StoppedReplica, UnclearPrimary,
        UnfollowedSource, UnreachableCoPrimary, UnreachableIntermediateSource, UnreachablePrimary,
        UnreachablePrimaryWithLaggingReplicas, UnreachableReplica, UnseenServer,
    };
    if rows::repair(code) != Repair::Nothing {
        return None;
    }
    Some(match code {
        DeadPrimaryAndReplicas | DeadPrimaryWithoutReplicas | DeadIntermediateSourceAndReplicas => {
            "nobody can take over"
        }
        UnreachablePrimary
        | UnreachablePrimaryWithLaggingReplicas
        | UnreachableIntermediateSource
        | UnreachableCoPrimary
        | PausedPrimary => "its clients may be well",
        SaturatedPrimary | SaturatedReplica => "the next server would be full",
        StalledPrimary => "it may wake up and write",
        LoginFailed | ReplicaLoginFailed | MissingGrant | ReplicationAccountRefused => {
            "accounts are people's"
        }
        PrimaryIdentityChanged | ChangedReplica | AnotherGroupsCluster | MovedByOthers | UnclearPrimary => {
            "people know who is right"
        }
        AllPrimaryReplicasNotReplicating | StoppedReplica | UnfollowedSource => "it may be on purpose",
        BrokenReplica | ErrantReplica | ReplicaLostItsOwn | QuarantinedServer => "data may differ",
        PrimaryWithoutReplicas
        | NobodyToPromote
        | NoLoggingReplicas
        | NoReplicaByGtid
        | DifferentBinlogFormats
        | DifferentSeries
        | DifferentGtidModes
        | SemiSyncFellBack => "settings are people's",
        UnreachableReplica | ReplacedPrimary | UnseenServer => "it must be started, or reached",
        LaggingReplica => "it is at work already",
        MemberOfServerGroup => "its own group repairs it",
        FailingSink => "it is told again and again",
        Code::UnknownSemiSyncReplica => "Quorate cannot read it",
        Code::StalledReplica => "the cause is on its host",
        Code::ScheduledEventsUnknown => "running the wrong event changes data",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_code_has_a_repair_or_a_reason() {
        for code in Code::ALL {
            assert_eq!(rows::repair(*code) == Repair::Nothing, why(*code).is_some(), "{code}");
        }
    }
}
