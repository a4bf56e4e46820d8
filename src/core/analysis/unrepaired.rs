//! The reason why a problem code has no automatic repair.

use super::{Code, Repair, rows};

/// Returns why a problem is left to operators, or `None` if it is repaired automatically.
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
            "no reachable server can take over"
        }
        UnreachablePrimary
        | UnreachablePrimaryWithLaggingReplicas
        | UnreachableIntermediateSource
        | UnreachableCoPrimary
        | PausedPrimary => "its clients may be unaffected",
        SaturatedPrimary | SaturatedReplica => "a replacement would be overloaded too",
        StalledPrimary => "it may resume and write",
        LoginFailed | ReplicaLoginFailed | MissingGrant | ReplicationAccountRefused => {
            "Quorate does not change accounts"
        }
        PrimaryIdentityChanged | ChangedReplica | AnotherGroupsCluster | MovedByOthers | UnclearPrimary => {
            "only an operator knows what is intended"
        }
        AllPrimaryReplicasNotReplicating | StoppedReplica | UnfollowedSource => "it may be intentional",
        BrokenReplica | ErrantReplica | ReplicaLostItsOwn | QuarantinedServer => "the data may have diverged",
        PrimaryWithoutReplicas
        | NobodyToPromote
        | NoLoggingReplicas
        | NoReplicaByGtid
        | DifferentBinlogFormats
        | DifferentSeries
        | DifferentGtidModes
        | SemiSyncFellBack => "Quorate does not change this configuration",
        UnreachableReplica | ReplacedPrimary | UnseenServer => "the server must be started or made reachable",
        LaggingReplica => "it is already catching up",
        MemberOfServerGroup => "its own replication group repairs it",
        FailingSink => "the delivery is retried",
        Code::DuplicateServerIdentity => "only an operator knows which server should stay",
        Code::HistoryRewritten => "the data may have diverged",
        Code::IncompleteReplica => "only a copy of the data gives them to the replica",
        Code::UnknownSemiSyncReplica => "Quorate cannot read it",
        Code::CannotFailOver => "the fix depends on the reason",
        Code::StalledReplica => "the cause is on its host",
        Code::ScheduledEventsUnknown => "running the wrong event changes data",
        Code::NodeOverloaded => "only an operator can add capacity",
        Code::NodeOutOfResources => "only an operator can raise the limit",
        Code::OutsideChannelDown => "the message gives the cause",
        Code::OwnWritesSuspended | Code::ConditionalProtection => {
            "the message gives the grant or the setting"
        }
        Code::UpgradeAwaitsChoice => "only an operator can accept the loss of writes",
        Code::OfflineReplica => "an operator may have closed it",
        Code::UnnamedReplica => "only an operator can say whose server it is",
        Code::NodeLacksLog
        | Code::NodeDown
        | Code::NoQuorum
        | Code::WritesDown
        | Code::LagNotMeasured
        | Code::CertificateExpires => "an operator must find the cause",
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
