//! The guard: whether a server may be promoted, attached to a source, or used as an acker or a donor. Failovers,
//! switchovers, rollbacks, rejoins, moves, repairs, `set-primary` and their dry runs all ask here. What a server has
//! received, and how far behind it is, is left to them.

use super::{
    manual::{self, ManualState},
    replacement::{self, Doubt},
};
use crate::{
    replicated::{State, lazy_redo::TableDoubt},
    structure::{Cluster, Member, MemberState},
};
use quorate_model::{facts::ServerFacts, gtid::GtidSet, policy::PromotionRule, server::ServerId};

/// The role that a caller intends to give a server.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Use<'a> {
    Promote,
    Attach { source: &'a ServerId },
    Acknowledge,
    Donate,
}

/// Whether an operator has chosen the server, which overrides its manual state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Chosen {
    Automatically,
    ByOperator,
}

/// Why a server may not be used.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub(crate) enum Hold {
    #[error("its identity changed ({0}); confirm it first")]
    IdentityChanged(String),
    #[error("quarantined: {0}")]
    Quarantined(String),
    #[error("quarantined: has transactions that the primary lacks ({0})")]
    Diverged(String),
    #[error("it is a former primary that has not rejoined")]
    NotRejoined,
    #[error("it is a binlog server, and holds no data")]
    BinlogServer,
    #[error("policy `never_promote` lists it")]
    NeverPromoted,
    #[error("its promotion rule is must_not")]
    MustNot,
    #[error("it is left alone: {0}")]
    Manual(ManualState),
    #[error("it has {0} sources; multi-source servers are never promoted")]
    MultiSource(usize),
    #[error("it {0}")]
    Tables(TableDoubt),
    #[error("it {0}")]
    Data(Doubt),
    /// The disputed GTIDs are `None` if the server was not read.
    #[error("its GTIDs may stand for other transactions than those of that source")]
    Disputed(Option<GtidSet>),
}

/// Checks that `member` may be used as `to` says. Without `facts`, whatever only a reading could rule out holds it
/// back.
pub(crate) fn may(
    state: &State,
    cluster: &Cluster,
    (member, facts): (&Member, Option<&ServerFacts>),
    to: Use<'_>,
    chosen: Chosen,
) -> Result<(), Hold> {
    in_service(member)?;
    let server = &member.server;
    if member.is_binlog_server() && !matches!(to, Use::Attach { .. }) {
        return Err(Hold::BinlogServer);
    }
    if matches!(to, Use::Promote) && state.rule_of(server) == PromotionRule::MustNot {
        return Err(if state.is_never_promoted(server) { Hold::NeverPromoted } else { Hold::MustNot });
    }
    if let Some(manual) =
        manual::of(state, cluster, server, facts).filter(|_| chosen == Chosen::Automatically)
    {
        return Err(Hold::Manual(manual));
    }
    if let Some(doubt) = state.table_doubt(server, facts).filter(|_| matches!(to, Use::Promote | Use::Donate))
    {
        return Err(Hold::Tables(doubt));
    }
    // An applier that runs has got its position from an operator, or from the restored files.
    let unstarted = facts.filter(|facts| facts.channels.iter().all(|channel| !channel.applier_running));
    if let Some(evidence) = unstarted.and_then(|facts| replacement::evidence(state, server, facts)) {
        return Err(Hold::Data(Doubt::Replaced(evidence)));
    }
    let sources = facts.map_or(0, |facts| facts.channels.len()).max(member.channels as usize);
    match to {
        Use::Promote if sources > 1 => Err(Hold::MultiSource(sources)),
        Use::Attach { source } => shares_history(cluster, (server, facts), source),
        Use::Promote | Use::Acknowledge | Use::Donate => Ok(()),
    }
}

/// Checks that a member is in service, which every use requires.
pub(crate) fn in_service(member: &Member) -> Result<(), Hold> {
    match &member.state {
        MemberState::Normal => Ok(()),
        MemberState::Changed { what } => Err(Hold::IdentityChanged(what.clone())),
        MemberState::Quarantined { errant, why } if errant.is_empty() => Err(Hold::Quarantined(why.clone())),
        MemberState::Quarantined { errant, .. } => Err(Hold::Diverged(errant.clone())),
        MemberState::Replaced => Err(Hold::NotRejoined),
    }
}

/// Checks that no history loss separates `server` from `source`, from which it is about to receive.
pub(crate) fn shares_history(
    cluster: &Cluster,
    (server, facts): (&ServerId, Option<&ServerFacts>),
    source: &ServerId,
) -> Result<(), Hold> {
    let disputed = match facts {
        Some(facts) => cluster.disputed(server, facts, source).map(Some),
        None => cluster.history_losses_between(server, source).next().map(|_| None),
    };
    disputed.map_or(Ok(()), |disputed| Err(Hold::Disputed(disputed)))
}

/// Returns whether a replica writes all that it receives to its binlog. Otherwise no failover can use its copy of a
/// transaction.
pub(crate) fn passes_everything_on(facts: &ServerFacts) -> bool {
    facts.log_bin && facts.log_replica_updates && facts.channels.iter().all(|channel| !channel.filtered)
}
