//! Rules about how servers start: the evidence from each restart, and the settings that MySQL can persist.

use std::collections::BTreeMap;

use super::{
    context::Context,
    intent::{AfterStep, Task},
    rules::Finding,
};
use crate::{
    replicated::{Change, EventKind},
    step::{Action, ServerCommand},
    structure::{
        Member, MemberState, boot_settings::BootSettings, desired::SemiSyncGoal, starts::ServerStart,
    },
};
use quorate_model::{
    access::Access,
    boot::BootObservation,
    facts::{ServerFacts, is_same_start},
    server::Flavor,
};

/// A first reading within this many seconds of a start shows the server's own configuration, even if the
/// leader did not see the server down.
const EARLY_READING_S: u64 = 5;

/// The feature level from which every node stores `ServerStart::lacks_super_read_only`.
const SUPER_READ_ONLY_LEVEL: u32 = 14;

/// Finds members that restarted, or whose persisted settings changed.
pub(super) fn record(cx: &Context<'_>) -> Vec<Finding> {
    let changed = |(member, facts): (&Member, &ServerFacts)| {
        let start = observed(cx, member, facts)?;
        (cx.cluster.starts.servers.get(&member.server) != Some(&start))
            .then(|| (member.server.clone(), start))
    };
    let starts: BTreeMap<_, _> = cx.members().filter_map(changed).collect();
    if starts.is_empty() {
        return Vec::new();
    }
    vec![
        Finding::new(Task::Propose(Change::RecordStarts {
            cluster: cx.cluster.id.clone(),
            starts: starts.clone(),
        }))
        .version(starts),
    ]
}

/// Returns the record of how the member starts, updated from its latest observation.
fn observed(cx: &Context<'_>, member: &Member, facts: &ServerFacts) -> Option<ServerStart> {
    let observation = cx.observation(&member.server)?;
    let boot = observation.boot?;
    let first = ServerStart { started_at_s: boot.started_at_s, ..ServerStart::default() };
    let recorded = cx.cluster.starts.servers.get(&member.server).copied();
    let mut start = recorded.unwrap_or(first);
    let has_restarted = !is_same_start(start.started_at_s, boot.started_at_s);
    if has_restarted {
        start.started_at_s = boot.started_at_s;
        if let Some(read_only) = started_read_only(cx, member, facts, boot) {
            (start.read_only, start.ignores_persisted) = (Some(read_only), start.persisted && !read_only);
            start.lacks_super_read_only = false;
        }
        // A fence sets both variables, so it cannot have caused this.
        if boot.read_only
            && boot.super_read_only == Some(false)
            && is_early(cx, member, boot)
            && cx.state.feature_level >= SUPER_READ_ONLY_LEVEL
        {
            (start.lacks_super_read_only, start.ignores_persisted) = (true, start.persisted);
        }
    }
    // The replica side proves something only while Quorate cannot have changed it in this run.
    let is_untouched =
        has_restarted || recorded.is_none() || cx.cluster.desired.semi_sync == SemiSyncGoal::Unset;
    if has_restarted && boot.semi_sync_replica {
        start.replica_side = is_early(cx, member, boot).then_some(true);
        start.ignores_persisted |=
            start.replica_side.is_some() && start.persisted_replica_side == Some(false);
    } else if is_untouched && !boot.semi_sync_replica {
        start.replica_side = Some(false);
    }
    let is_doubtful = !cx.is_primary(&member.server)
        && (start.found_writable
            || !facts.read_only && (recorded.is_none() || is_split_off(cx, member, facts)));
    start.has_own_writes = is_doubtful && has_own_writes(cx, facts);
    // Another team's primary may start read-only.
    start.found_writable = is_doubtful && (!facts.read_only || start.has_own_writes);
    if let Some(settings) = facts.durability.filter(|_| facts.writable()) {
        start.wrote_unsynced = settings != (1, 1);
    }
    if let Some(access) = &observation.access {
        let persisted =
            |name| access.persisted(name).filter(|_| access.setting("persisted_globals_load") != Some("OFF"));
        start.persisted = persisted("read_only") == Some("ON");
        start.read_only = start.read_only.or(access.is_configured_read_only.then_some(true));
        // The inspection may be from before a restart.
        let is_configured = access.is_configured_to_acknowledge && boot.semi_sync_replica;
        start.replica_side = start.replica_side.or(is_configured.then_some(true));
        let replica_side = persisted("rpl_semi_sync_replica_enabled");
        start.persisted_replica_side = replica_side.map(|value| value != "OFF");
    }
    Some(start)
}

/// Returns whether a member has replicas and no source, beside a primary that accepts writes, and no recovery has
/// left it like that.
fn is_split_off(cx: &Context<'_>, member: &Member, facts: &ServerFacts) -> bool {
    let mut left_behind = cx.state.recoveries_of(&cx.cluster.id).flat_map(|recovery| &recovery.left_behind);
    facts.channels.is_empty()
        && member.is_in_service()
        && cx.cluster.replicas_of(&member.server).next().is_some()
        && cx.primary().is_some_and(|(_, primary)| primary.writable())
        && cx.state.rejoin_task_of(&member.server).is_none()
        && left_behind.all(|(server, _)| *server != member.server)
}

fn has_own_writes(cx: &Context<'_>, facts: &ServerFacts) -> bool {
    let primary = cx.cluster.primary.as_ref().and_then(|primary| cx.observation(primary)?.facts.as_ref());
    // Without GTIDs, only a source shows that a server is no primary.
    !facts.gtid_on && facts.channels.is_empty()
        || primary.is_some_and(|primary| {
            !primary.executed.lost_since(&facts.executed.written_by(&facts.identity)).is_empty()
        })
}

/// Returns whether the first reading of a server's run is early enough to show its own configuration.
fn is_early(cx: &Context<'_>, member: &Member, boot: BootObservation) -> bool {
    boot.uptime_s <= EARLY_READING_S || cx.history.seen_down.contains(&member.server)
}

/// Returns whether a server that has just restarted came up read-only; `None` if the first reading does not
/// prove it.
fn started_read_only(
    cx: &Context<'_>,
    member: &Member,
    facts: &ServerFacts,
    boot: BootObservation,
) -> Option<bool> {
    if !is_early(cx, member, boot) {
        return None;
    }
    if !boot.read_only {
        return Some(false);
    }
    // Another node may have fenced the server before the leader first read it, so the audit log since the
    // server's start is searched. The two extra seconds cover the rounding of the uptime.
    let (address, uptime_ms) =
        (member.address.to_string(), facts.uptime_s.unwrap_or(0).saturating_add(2) * 1_000);
    let recent = cx
        .state
        .audit
        .iter()
        .rev()
        .take_while(|entry| entry.at_ms.saturating_add(uptime_ms) >= cx.state.log_time_ms);
    let mut own = recent.filter(|entry| entry.server.as_ref() == Some(&address));
    let may_be_fenced = cx.state.rejoin_task_of(&member.server).is_some()
        || own.any(|entry| matches!(entry.kind, EventKind::Ordered | EventKind::Fenced));
    (!may_be_fenced).then_some(true)
}

/// Finds MySQL servers of a semi-sync cluster that would not start read-only and with the right semi-sync
/// settings. Operators opt in by granting `PERSIST_RO_VARIABLES_ADMIN`.
pub(super) fn persist(cx: &Context<'_>) -> Vec<Finding> {
    // Without a primary, these steps would occupy the sessions that the failover needs.
    let applies = cx.cluster.flavor == Flavor::MySql && cx.primary().is_some();
    let Some(desired) = cx.desired().filter(|_| applies) else {
        return Vec::new();
    };
    let finding = |(member, facts): (&Member, &ServerFacts)| {
        let access = cx.observation(&member.server)?.access.as_deref()?;
        // A reseed has persisted settings of its own.
        let is_allowed = access.may_persist()
            && !matches!(member.state, MemberState::Changed { .. })
            && (facts.read_only || cx.is_primary(&member.server))
            && cx.state.reseed_holding(&member.server).is_none();
        let settings = desired_boot_settings(desired.semi_sync, facts, access).filter(|_| is_allowed)?;
        let differs = settings.variables().iter().any(|(name, value)| access.persisted(name) != Some(value));
        let task = cx.run(member, Action::Tend(ServerCommand::Persist { settings }), AfterStep::Refresh);
        differs
            .then(|| Finding::new(task).about(&member.address).version((settings, cx.reachability_version())))
    };
    cx.members().filter_map(finding).collect()
}

/// Returns the settings that a member should have at its next start, or `None` if nothing is to be persisted.
///
/// Both sides of semi-sync start off, whatever the member's role, because that role may be another by then. The
/// source side would block the applier of a former primary. The replica side would acknowledge before the
/// replica is on record.
fn desired_boot_settings(goal: SemiSyncGoal, facts: &ServerFacts, access: &Access) -> Option<BootSettings> {
    let acks = match goal {
        SemiSyncGoal::On { acks } => Some(acks),
        // What was persisted while semi-sync was on must not switch it on again.
        SemiSyncGoal::Off if access.persisted("read_only").is_some() => None,
        SemiSyncGoal::Unset | SemiSyncGoal::Off | SemiSyncGoal::BestEffort { .. } => return None,
    };
    // A variable can be persisted only while its plugin is loaded.
    let semi = &facts.semi_sync;
    Some(BootSettings {
        source: semi.source_enabled.map(|_| false),
        replica: semi.replica_enabled.map(|_| false),
        acks: semi.source_enabled.and(acks),
    })
}
