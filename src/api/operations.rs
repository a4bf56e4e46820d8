//! The `Operations` service: settings outside the policy, such as downtimes, locks, promotion rules and tags.

use std::collections::BTreeSet;

use tonic::Status;

use super::{
    convert::{
        alias_of,
        cluster::{block, pause, switch},
    },
    dispatcher::{Dispatcher, Mutation, find_target, or_status},
    forward::service,
    status::{bad_field, check_free_text},
};
use quorate_core::replicated::Change;
use quorate_model::{policy::PromotionRule, text::is_printable};
use quorate_proto::v1::{self as pb, operations_client::OperationsClient, operations_server};

pub struct Operations {
    pub dispatcher: Dispatcher,
}

service!(Operations: operations_server::Operations, OperationsClient<crate::backend::LeaderChannel> {
    set_recoveries(SetRecoveriesRequest) -> Changed;
    set_downtime(SetDowntimeRequest) -> Changed;
    set_maintenance(SetMaintenanceRequest) -> Changed;
    set_server_lock(SetServerLockRequest) -> Changed;
    set_promotion_rule(SetPromotionRuleRequest) -> Changed;
    set_tag(SetTagRequest) -> Changed;
    get_settings(GetSettingsRequest) -> Settings;
});

async fn set_recoveries(
    dispatcher: Dispatcher,
    input: pb::SetRecoveriesRequest,
) -> Result<pb::Changed, Status> {
    let pb::SetRecoveriesRequest { cluster, enabled, why, observe, request_id, validate_only, by } = input;
    let mutation = Mutation { request_id: &request_id, validate_only, by: &by };
    if enabled && observe {
        return Err(bad_field("observe", "cannot be combined with `enabled`"));
    }
    if !enabled || !why.is_empty() {
        check_free_text("why", &why, "give a reason for disabling recoveries")?;
    }
    let effect = dispatcher.mutate(mutation, |state| {
        let cluster = match cluster.is_empty() {
            true => None,
            false => Some(or_status(state.find_cluster(&cluster))?.id.clone()),
        };
        Ok(match observe {
            true => Change::ObserveRecoveries { cluster, why },
            false => Change::SetRecoveries { cluster, enabled, why },
        })
    });
    Ok(effect.await?.changed())
}

async fn set_downtime(dispatcher: Dispatcher, input: pb::SetDowntimeRequest) -> Result<pb::Changed, Status> {
    let pb::SetDowntimeRequest { server, for_ms, why, request_id, validate_only, by } = input;
    check_reason(for_ms, &why)?;
    let mutation = Mutation { request_id: &request_id, validate_only, by: &by };
    let effect = dispatcher.mutate(mutation, |state| {
        let member = or_status(state.find_server(&server))?.1;
        let (server, address) = (member.server.clone(), &member.address);
        if for_ms == 0 && state.is_drained(&server) {
            let why = format!(
                "{address} is drained, and would stay barred from promotion; run `quorate return {address}`"
            );
            return or_status(Err(quorate_core::refusal::Refusal::Invalid(why)));
        }
        Ok(Change::SetDowntime { server, for_ms: (for_ms > 0).then_some(for_ms), why })
    });
    Ok(effect.await?.changed())
}

async fn set_maintenance(
    dispatcher: Dispatcher,
    input: pb::SetMaintenanceRequest,
) -> Result<pb::Changed, Status> {
    let pb::SetMaintenanceRequest { cluster, for_ms, why, request_id, validate_only, by } = input;
    check_reason(for_ms, &why)?;
    let mutation = Mutation { request_id: &request_id, validate_only, by: &by };
    let effect = dispatcher.mutate(mutation, |state| {
        let cluster = or_status(state.find_cluster(&cluster))?.id.clone();
        Ok(Change::SetMaintenance { cluster, for_ms: (for_ms > 0).then_some(for_ms), why })
    });
    Ok(effect.await?.changed())
}

async fn set_server_lock(
    dispatcher: Dispatcher,
    input: pb::SetServerLockRequest,
) -> Result<pb::Changed, Status> {
    let pb::SetServerLockRequest { server, for_ms, why, lock, request_id, validate_only, by } = input;
    check_reason(for_ms, &why)?;
    if for_ms > 0 && lock > 0 {
        return Err(bad_field("lock", "names a lock to release, so `for_ms` must be 0"));
    }
    let mutation = Mutation { request_id: &request_id, validate_only, by: &by };
    let effect = dispatcher.mutate(mutation, |state| {
        let server = or_status(state.find_server(&server))?.1.server.clone();
        Ok(match for_ms {
            0 => Change::UnlockServer { server, lock: (lock > 0).then_some(lock) },
            _ => Change::LockServer { server, for_ms, why },
        })
    });
    Ok(effect.await?.changed())
}

fn check_reason(for_ms: u64, why: &str) -> Result<(), Status> {
    match for_ms > 0 || !why.is_empty() {
        true => check_free_text("why", why, "give a reason"),
        false => Ok(()),
    }
}

async fn set_promotion_rule(
    dispatcher: Dispatcher,
    input: pb::SetPromotionRuleRequest,
) -> Result<pb::Changed, Status> {
    let pb::SetPromotionRuleRequest { server, rule, for_ms, request_id, validate_only, by } = input;
    let rule = PromotionRule::from_name(&rule).ok_or_else(|| {
        bad_field("rule", format!("`{rule}` is not one of must, prefer, neutral, prefer_not, must_not"))
    })?;
    let mutation = Mutation { request_id: &request_id, validate_only, by: &by };
    let effect = dispatcher.mutate(mutation, |state| {
        let server = or_status(state.find_server(&server))?.1.server.clone();
        Ok(Change::SetPromotionRule { server, rule, for_ms: (for_ms > 0).then_some(for_ms) })
    });
    Ok(effect.await?.changed())
}

/// The maximum lengths of a tag's name and value.
const TAG_MAX: usize = 100;
const TAG_VALUE_MAX: usize = 500;
/// The size of all tags, which must fit into one response, and what each adds to its text there.
const TAGS_BYTES_MAX: usize = 16 << 20;
const TAG_OVERHEAD: usize = 64;
/// The maximum number of servers and clusters that one call can tag.
const TARGETS_MAX: usize = 1_000;

async fn set_tag(dispatcher: Dispatcher, input: pb::SetTagRequest) -> Result<pb::Changed, Status> {
    let pb::SetTagRequest { targets, tag, tag_value, remove, request_id, validate_only, by } = input;
    let is_valid = |text: &str, max| text.len() <= max && text.chars().all(is_printable);
    if tag.is_empty() || !is_valid(&tag, TAG_MAX) || tag.contains(['=', ',']) || tag.trim() != tag {
        let why = format!(
            "must have 1 to {TAG_MAX} characters, without `=`, `,`, control characters or \
             surrounding spaces"
        );
        return Err(bad_field("tag", why));
    }
    if !is_valid(&tag_value, TAG_VALUE_MAX) {
        return Err(bad_field(
            "tag_value",
            format!("must have at most {TAG_VALUE_MAX} characters and no control characters"),
        ));
    }
    if remove && !tag_value.is_empty() {
        return Err(bad_field(
            "tag_value",
            "must be empty with `remove`, which removes the tag whatever its value",
        ));
    }
    if !(1..=TARGETS_MAX).contains(&targets.len()) {
        return Err(bad_field("targets", format!("must list 1 to {TARGETS_MAX} servers or clusters")));
    }
    let mutation = Mutation { request_id: &request_id, validate_only, by: &by };
    let effect = dispatcher.mutate(mutation, |state| {
        let (mut servers, mut clusters) = (BTreeSet::new(), BTreeSet::new());
        for target in &targets {
            match or_status(find_target(state, target))? {
                (_, Some(member)) => servers.insert(member.server.clone()),
                (cluster, None) => clusters.insert(cluster.id.clone()),
            };
        }
        let size = |(tag, value): (&String, &String)| tag.len() + value.len() + TAG_OVERHEAD;
        let stored = state.tags.values().chain(state.cluster_tags.values()).flatten().map(size);
        if !remove && stored.sum::<usize>() + targets.len() * size((&tag, &tag_value)) > TAGS_BYTES_MAX {
            return Err(bad_field(
                "tag",
                format!("all tags together may take {} MiB; remove some first", TAGS_BYTES_MAX >> 20),
            ));
        }
        Ok(Change::SetTag { servers, clusters, tag, value: (!remove).then_some(tag_value) })
    });
    Ok(effect.await?.changed())
}

async fn get_settings(
    dispatcher: Dispatcher,
    _input: pb::GetSettingsRequest,
) -> Result<pb::Settings, Status> {
    Ok(dispatcher.read_with_time(|state, now| {
        let address = |server: &quorate_model::server::ServerId| {
            let member = state.cluster_of(server).and_then(|c| c.members.get(server));
            member.map(|m| m.address.to_string()).unwrap_or_default()
        };
        let off = state.clusters.values().filter(|c| !c.recoveries.enabled);
        pb::Settings {
            recoveries: Some(switch(&state.recoveries_switch)),
            clusters: off
                .map(|c| pb::ClusterSwitch {
                    cluster: c.id.0.clone(),
                    alias: c.alias.clone().unwrap_or_default(),
                    recoveries: Some(switch(&c.recoveries)),
                })
                .collect(),
            downtimes: state
                .downtimes
                .iter()
                .map(|(server, p)| pb::ServerPause {
                    server: server.0.clone(),
                    address: address(server),
                    pause: Some(pause(p, now)),
                })
                .collect(),
            locks: state
                .locks
                .iter()
                .map(|(server, lock)| pb::ServerLock {
                    id: lock.id,
                    server: server.0.clone(),
                    address: address(server),
                    pause: Some(pause(&lock.pause, now)),
                })
                .collect(),
            maintenance: state
                .maintenance
                .iter()
                .map(|(id, p)| pb::ClusterPause {
                    cluster: id.0.clone(),
                    alias: alias_of(state, id),
                    pause: Some(pause(p, now)),
                })
                .collect(),
            rules: state
                .rules
                .iter()
                .map(|(server, r)| pb::ServerRule {
                    server: server.0.clone(),
                    address: address(server),
                    rule: r.rule.name().to_owned(),
                    by: r.by.clone(),
                    left_ms: r.until_ms.map(|until| until.saturating_sub(now)),
                })
                .collect(),
            blocks: state.cooldowns.values().map(|b| block(state, b, now)).collect(),
            tags: state
                .cluster_tags
                .iter()
                .map(|(id, tags)| (state.clusters.get(id).map_or(&*id.0, |c| c.name()).to_owned(), tags))
                .chain(state.tags.iter().map(|(server, tags)| (address(server), tags)))
                .map(|(target, tags)| pb::Tagged { target, tags: tags.clone().into_iter().collect() })
                .collect(),
        }
    }))
}
