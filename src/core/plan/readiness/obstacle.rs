//! The reasons why a primary would not be replaced, and what an operator can do about each.

use crate::{
    agreement::majority,
    analysis::unsent,
    plan::{applied::how_to_keep_relay_log, proof, proxies::ProxyFault, view::ClusterView},
    refusal::{Considered, Refusal},
    structure::{Durability, Member},
};
use quorate_model::address::Address;

/// The number of ruled-out candidates that a message lists. `quorate plan` lists all.
const CANDIDATES_LISTED: usize = 4;
const PLACE_FIX: &str = "Set `datacenter` in the configuration file of each node, and restart it";
const QUORUM_FIX: &str = "Start or reconnect a majority of the nodes; `quorate nodes status` lists them";

/// The reason why a primary would not be replaced.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum Cause {
    #[error("the cluster has no single primary")]
    NoPrimary,
    #[error("the Quorate nodes have no leader")]
    NoLeader,
    #[error("this node has no current probe results for some of the servers")]
    NotProbed,
    #[error("the primary has no replica in service")]
    NoReplica,
    #[error("none of the primary's replicas would respond")]
    NoReachableReplica,
    /// The analysis would not call the primary dead.
    #[error("the replicas would not confirm the primary's failure")]
    FailureNotProven,
    /// The promotion would fail for lack of a privilege.
    #[error("{candidate} could not be promoted: {why}")]
    MissingGrant { candidate: Address, why: String },
    /// The start of the failover, or the choice of its candidate, would be refused.
    #[error("{}", refusal_text(.0))]
    Refused(Refusal),
    #[error("this node does not know what the other nodes can reach")]
    VotersNotAsked,
    #[error("the Quorate nodes have no quorum: no response from {}", node_list(silent))]
    NoQuorum { silent: Vec<u64> },
    #[error(
        "no node could be elected leader: the disk is nearly full or has stalled on {}",
        node_list(nodes)
    )]
    NoElectableNode { nodes: Vec<u64> },
    #[error(
        "the failover would wait for {candidate}, which has a backlog and has finished no transaction for some seconds"
    )]
    AppliersBlocked { candidate: Address },
    #[error("{primary} is back but stays read-only: {why}")]
    StaysReadOnly { primary: Address, why: String },
    /// The primary would be replaced, but this proxy might refuse its clients.
    #[error("{}", .0.text())]
    ProxyCannotVerify(ProxyFault),
    #[error("the quorum may be lost too, because no datacenter is known for {}", node_list(nodes))]
    NodesNotPlaced { nodes: Vec<u64> },
}

fn node_list(nodes: &[u64]) -> String {
    let ids: Vec<String> = nodes.iter().map(u64::to_string).collect();
    format!("node{} {}", if ids.len() == 1 { "" } else { "s" }, ids.join(", "))
}

/// The origin of an obstacle, which determines whether an operator must act.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Nature {
    /// Something is broken, missing or misconfigured.
    Fault,
    /// An operator has switched automatic failovers off.
    Disabled,
    /// An operator has suspended automatic failovers for a limited time.
    Suspended,
    /// The obstacle ends without an operator, or the nodes' own alerts cover it.
    Temporary,
}

impl Cause {
    /// Returns the stable upper-case name that clients see.
    pub fn reason(&self) -> &'static str {
        match self {
            Self::NoPrimary => "NO_PRIMARY",
            Self::NoLeader | Self::NoQuorum { .. } => "NO_LEADER",
            Self::NotProbed | Self::VotersNotAsked | Self::NodesNotPlaced { .. } => "NOT_PROBED",
            Self::NoElectableNode { .. } => "NO_ELECTABLE_NODE",
            Self::AppliersBlocked { .. } => "APPLIERS_BLOCKED",
            Self::StaysReadOnly { .. } => "STAYS_READ_ONLY",
            Self::ProxyCannotVerify(_) => "PROXY_CANNOT_VERIFY",
            Self::NoReplica => "NO_REPLICA",
            Self::NoReachableReplica => "NO_REACHABLE_REPLICA",
            Self::FailureNotProven => "FAILURE_NOT_PROVEN",
            Self::MissingGrant { .. } => "MISSING_GRANT",
            Self::Refused(refusal) => refusal.reason(),
        }
    }

    pub fn nature(&self) -> Nature {
        match self {
            Self::Refused(Refusal::RecoveriesDisabled { .. } | Refusal::OnlyObserves) => Nature::Disabled,
            Self::Refused(Refusal::Downtime { .. } | Refusal::Maintenance { .. }) => Nature::Suspended,
            Self::Refused(
                Refusal::RecoveryLockHeld { .. } | Refusal::ClusterBlocked { .. } | Refusal::BackOff { .. },
            )
            | Self::NoLeader
            | Self::NoQuorum { .. }
            | Self::VotersNotAsked
            | Self::AppliersBlocked { .. }
            | Self::StaysReadOnly { .. }
            | Self::NotProbed => Nature::Temporary,
            _ => Nature::Fault,
        }
    }
}

/// A reason why a primary would not be replaced, with its fix.
#[derive(Debug, Clone, PartialEq)]
pub struct Obstacle {
    pub cause: Cause,
    /// What to do, as a sentence without its full stop. Empty if the text of the cause says it.
    pub fix: String,
}

impl Obstacle {
    /// Adds the fix to a cause. `datacenter` is the datacenter whose loss is assumed, if any.
    pub(super) fn new(cause: Cause, view: ClusterView<'_>, datacenter: Option<&str>) -> Self {
        let fix = datacenter
            .and_then(|name| datacenter_fix(&cause, view, name))
            .unwrap_or_else(|| fix(&cause, view));
        match (cause, datacenter) {
            (Cause::Refused(refusal), Some(name)) => {
                Self { cause: Cause::Refused(as_assumed(refusal, view, name)), fix }
            }
            (cause, _) => Self { cause, fix },
        }
    }

    pub(super) fn no_leader() -> Self {
        Self { cause: Cause::NoLeader, fix: QUORUM_FIX.into() }
    }

    pub(super) fn unplaced(nodes: Vec<u64>) -> Self {
        Self { cause: Cause::NodesNotPlaced { nodes }, fix: PLACE_FIX.into() }
    }

    /// Returns the cause, followed by the fix.
    pub fn text(&self) -> String {
        match self.fix.as_str() {
            "" => self.cause.to_string(),
            fix => format!("{}. {fix}", self.cause),
        }
    }
}

fn refusal_text(refusal: &Refusal) -> String {
    match refusal {
        Refusal::NoSafeCandidate { considered } if considered.len() > CANDIDATES_LISTED => {
            let listed: Vec<Considered> = considered[..CANDIDATES_LISTED].to_vec();
            let more = considered.len() - CANDIDATES_LISTED;
            format!("{}; and {more} more", Refusal::NoSafeCandidate { considered: listed })
        }
        other => other.to_string(),
    }
}

/// Rewords a refusal that follows from the assumed loss of a datacenter, whose servers and nodes work at present.
fn as_assumed(mut refusal: Refusal, view: ClusterView<'_>, datacenter: &str) -> Refusal {
    let ClusterView { state, cluster, probes } = view;
    let inside = |server| {
        cluster.members.get(server).filter(|it| state.datacenter_of_member(it).as_deref() == Some(datacenter))
    };
    let is_lost = format!("would be lost with {datacenter}");
    match &mut refusal {
        Refusal::NoSafeCandidate { considered } => {
            for one in considered {
                if cluster.members.keys().any(|server| *server == one.server && inside(server).is_some()) {
                    one.why = format!("it {is_lost}");
                }
            }
        }
        Refusal::NoMajority { missing, .. } => {
            let is_inside =
                |node: &u64| probes.node_datacenters.get(node).is_some_and(|own| own == datacenter);
            missing
                .iter_mut()
                .filter(|(node, _)| is_inside(node))
                .for_each(|(_, why)| why.clone_from(&is_lost));
        }
        Refusal::PossibleDataLoss { why } => {
            let ackers: Vec<String> = cluster
                .durability
                .ackers()
                .iter()
                .filter_map(inside)
                .map(|it| it.address.to_string())
                .collect();
            if !ackers.is_empty() {
                *why = format!(
                    "{} may acknowledge writes that no other replica has, and {is_lost}",
                    ackers.join(" and ")
                );
            }
        }
        _ => {}
    }
    refusal
}

/// Returns the fix of an obstacle that the loss of the datacenter itself causes.
fn datacenter_fix(cause: &Cause, view: ClusterView<'_>, datacenter: &str) -> Option<String> {
    let ClusterView { state, cluster, probes } = view;
    let name = cluster.name();
    let survives = |node: &&u64| probes.node_datacenters.get(node).is_none_or(|own| own != datacenter);
    let has_quorum_elsewhere = state.voters.keys().filter(survives).count() >= majority(state.voters.len());
    let is_inside = |member: &Member| state.datacenter_of_member(member).as_deref() == Some(datacenter);
    let mut ackers = cluster.durability.ackers().iter().filter_map(|acker| cluster.members.get(acker));
    Some(match cause {
        Cause::Refused(Refusal::NoMajority { .. }) if !has_quorum_elsewhere => {
            "Spread the Quorate nodes over three datacenters, so that a majority of them survives".into()
        }
        Cause::Refused(Refusal::PossibleDataLoss { .. }) if ackers.any(is_inside) => format!(
            "Let only replicas outside {datacenter} acknowledge: `quorate semi-sync on {name} --across-datacenters`"
        ),
        Cause::NoReachableReplica | Cause::Refused(Refusal::NoSafeCandidate { .. }) => format!(
            "Keep a replica that may be promoted outside {datacenter}; `quorate plan {name}` shows what rules each one out"
        ),
        Cause::FailureNotProven => {
            format!("Keep a replica outside {datacenter} replicating and out of downtime")
        }
        _ => return None,
    })
}

fn fix(cause: &Cause, view: ClusterView<'_>) -> String {
    let (ClusterView { state, cluster, .. }, name) = (view, view.cluster.name());
    let refusal = match cause {
        Cause::Refused(refusal) => refusal,
        Cause::NoPrimary => return "Make every server but one a read-only replica".into(),
        Cause::NoReplica => return "Add a replica, or bring one back into service".into(),
        Cause::NoReachableReplica => return "Start a replica, or make it reachable".into(),
        Cause::FailureNotProven => {
            return format!("Fix the replication that `quorate problems {name}` names");
        }
        Cause::NotProbed | Cause::VotersNotAsked => return "Ask again in a few seconds".into(),
        Cause::NoLeader | Cause::NoQuorum { .. } => return QUORUM_FIX.into(),
        Cause::AppliersBlocked { candidate } if super::cannot_start(cluster, view.probes, candidate) => {
            return how_to_keep_relay_log(candidate);
        }
        Cause::AppliersBlocked { .. } => {
            return "Wait for the long transaction, or end the session whose lock blocks the SQL thread"
                .into();
        }
        Cause::NoElectableNode { .. } => return "Free space in their `data_dir`, or repair the disks".into(),
        Cause::ProxyCannotVerify(fault) => return fault.fix().into(),
        Cause::NodesNotPlaced { .. } => return PLACE_FIX.into(),
        Cause::MissingGrant { .. } | Cause::StaysReadOnly { .. } => return String::new(),
    };
    match refusal {
        Refusal::PossibleDataLoss { .. } => loss_fix(view),
        Refusal::NoSafeCandidate { .. } => {
            format!("Make one replica eligible; `quorate plan {name}` shows what rules each one out")
        }
        Refusal::NoMajority { .. } => {
            format!("Start every node, and let it reach every server; `quorate check {name}` tests that")
        }
        Refusal::TooFewAckers { .. } => {
            "Add a semi-sync replica or let one catch up, or set policy `on_too_few_ackers` to `promote_unprotected`".into()
        }
        Refusal::RecoveriesDisabled { .. } if !state.recoveries_switch.enabled => {
            "To allow failovers, run `quorate recoveries-enabled on`".into()
        }
        Refusal::RecoveriesDisabled { .. } if !cluster.recoveries.enabled => {
            format!("To allow failovers, run `quorate recoveries-enabled on --cluster {name}`")
        }
        Refusal::RecoveriesDisabled { .. } => {
            "To allow failovers, change that key with `quorate policy set`".into()
        }
        Refusal::OnlyObserves => "To allow failovers, restart the nodes without that option".into(),
        Refusal::Maintenance { .. } => format!("To end it now, run `quorate maintenance {name} --end`"),
        Refusal::Downtime { server, .. } => {
            let primary = cluster.members.get(server).map(|member| member.address.to_string());
            format!("To end it now, run `quorate downtime {} --end`", primary.unwrap_or_default())
        }
        Refusal::BackOff { .. } => format!("`quorate recoveries {name}` shows why they did not succeed"),
        _ => String::new(),
    }
}

/// Returns the fix for a failover that could lose transactions.
fn loss_fix(view: ClusterView<'_>) -> String {
    let (ClusterView { state, cluster, .. }, name) = (view, view.cluster.name());
    let ackers = cluster.durability.ackers();
    let members = || ackers.iter().filter_map(|acker| cluster.members.get(acker));
    let is_primary_up = cluster.primary_member().is_some_and(|primary| view.facts(primary).is_some());
    let max_lag_s = view.policy().failover_lag_max_s;
    let lags = |member: &Member| {
        let reported = view.facts(member).and_then(|facts| cluster.channel_of(member, facts)?.lag_s);
        max_lag_s > 0 && view.probes.known.lags.get(&member.server).copied().or(reported) > Some(max_lag_s)
    };
    let accept = format!("accept the risk with `quorate failover {name} --waive loss`");
    let is_unproven =
        proof::refusal(state, cluster).is_some() || proof::is_in_doubt(state, cluster, &view.probes.known);
    if is_unproven && !is_primary_up {
        return format!("Bring the primary back, or {accept}");
    }
    let primary = cluster.primary_member().and_then(|primary| Some((primary, view.facts(primary)?)));
    if let Some((primary, facts)) = primary {
        let is_incomplete = |replica: &&Member| {
            view.facts(replica).is_some_and(|it| unsent::never_reaching(facts, it).is_some())
        };
        if let Some(replica) = cluster.replicas_of(&primary.server).find(is_incomplete) {
            return format!("Copy the primary's data with `quorate reseed {}`", replica.address);
        }
    }
    if proof::needs_choice(state, cluster) {
        let [protect, accept] = proof::choices(name);
        return format!("Protect its writes with `{protect}`, or accept their loss with `{accept}`");
    }
    if is_unproven {
        return format!(
            "Let a replica acknowledge the commits; `quorate problems {name}` says what prevents that"
        );
    }
    match members().find(|acker| view.facts(acker).is_none()).map(|acker| &acker.address) {
        Some(down) if is_primary_up && members().all(|acker| view.facts(acker).is_none()) => {
            format!("Bring {down} back. `quorate retire {down}` works only once another replica acknowledges")
        }
        Some(down) if is_primary_up => {
            format!("Bring {down} back. If it will stay down, run `quorate retire {down}`")
        }
        Some(down) => format!("Bring {down} back, or {accept}"),
        None if cluster.acknowledging_duplicates() > 0 => {
            format!("Stop the server that uses a replica's identity; `quorate problems {name}` names it")
        }
        None if ackers.iter().any(Durability::is_unknown_acker) => {
            "Find the unknown semi-sync replica, and discover it or switch its semi-sync off".into()
        }
        None if cluster.members.values().any(lags) => {
            "Let a replica catch up, or raise policy `failover_lag_max_s`".into()
        }
        None if !is_primary_up => format!("Bring the primary back, or {accept}"),
        None => "Start replication where it is stopped, and let the replicas catch up".into(),
    }
}
