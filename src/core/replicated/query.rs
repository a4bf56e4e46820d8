//! Read-only queries on the replicated state.

use std::collections::BTreeMap;

use super::{
    operation::Operation,
    recovery::{Ending, Recovery, RecoveryKind, Waiver},
    state::State,
};
use crate::{
    agreement::VoteContext,
    analysis::{Class, repairable},
    migrate::ApplyRule,
    mutant::{Mutant, is_injected},
    refusal::Refusal,
    structure::{Cluster, Member, Switch},
};
use quorate_model::{
    address::Address,
    filters::{Capitals, Filter},
    ownership::OwnershipMarker,
    policy::{Policy, PromotionRule},
    server::{ClusterId, ServerId},
    suggest::similar_names,
    text::matches_wildcard,
};

/// The number of servers in a datacenter that are examined for its region.
const REGION_SAMPLE: usize = 16;

/// The maximum number of addresses that are suggested for an ambiguous host name.
const SUGGESTIONS_MAX: usize = 10;

impl State {
    /// Returns the policy in force for a cluster: the group's, with the cluster's overrides applied.
    pub fn policy_of(&self, cluster: &ClusterId) -> &Policy {
        self.cluster_policies.get(cluster).map_or(&self.policy, |own| &own.effective)
    }

    /// Returns the policy in force for the cluster that a server belongs to.
    pub fn policy_of_server(&self, server: &ServerId) -> &Policy {
        self.cluster_of(server).map_or(&self.policy, |cluster| self.policy_of(&cluster.id))
    }

    /// Returns this group's ownership marker for a cluster; `None` before the group has an id.
    pub fn ownership_marker(&self, cluster: &ClusterId) -> Option<OwnershipMarker> {
        let name = self.clusters.get(cluster).map_or("", |c| c.name());
        Some(OwnershipMarker {
            group: self.group_id.clone()?,
            cluster: cluster.clone(),
            says: format!("cluster {name}"),
        })
    }

    /// Returns the member at an address, or the only member that the address abbreviates. The CLI prints host
    /// names without their common suffix, and accepts them in that form.
    pub fn member_by_short_address(&self, address: &Address) -> Option<(&Cluster, &Member)> {
        self.member_at(address).or_else(|| {
            let all = self.members_by_host_prefix(&format!("{}.", address.host)).into_iter();
            let mut matches = all.filter(|(_, member)| address.is_short_for(&member.address));
            matches.next().filter(|_| matches.next().is_none())
        })
    }

    /// Returns the context in which verdicts on a cluster's primary are counted.
    pub fn vote_context<'a>(
        &'a self,
        cluster: &'a ClusterId,
        epoch: u64,
        subject: &'a ServerId,
    ) -> VoteContext<'a> {
        VoteContext {
            voters: &self.voters,
            cluster,
            epoch,
            subject,
            fresh_for_ms: self.policy.verdict_fresh_for_ms,
            newest: self.verdicts.get(cluster),
        }
    }

    /// Returns the operations of a cluster that have not ended.
    pub fn active_operations<'a>(&'a self, cluster: &'a ClusterId) -> impl Iterator<Item = &'a Operation> {
        self.operations_of(cluster).filter(|operation| !operation.status.ended())
    }

    /// Returns the id of the latest recovery that left `server` behind in this epoch: the one that started the
    /// epoch, or a cancelled one that could not give the server its source back.
    pub fn left_behind_by(&self, cluster: &ClusterId, epoch: u64, server: &ServerId) -> Option<u64> {
        let counts = |recovery: &Recovery| match recovery.ending {
            Some(Ending::Succeeded) => recovery.epoch + 1 == epoch,
            Some(Ending::Cancelled) => {
                ApplyRule::RollbackLeavesBehind.holds_at(self.feature_level)
                    && recovery.epoch == epoch
                    && (recovery.decision.as_ref().is_some_and(|decision| decision.moves_early(server))
                        || recovery.passed_over.iter().any(|passed| passed.server == *server)
                        // An earlier decision may have had other ackers.
                        || ApplyRule::AckersChosenAgain.holds_at(self.feature_level)
                            && recovery.decision.is_some()
                            && recovery.semi_sync.as_ref().is_some_and(|(_, ackers)| ackers.contains(server)))
            }
            Some(Ending::Failed) | None => false,
        };
        let lists = |recovery: &Recovery| recovery.left_behind.iter().any(|(listed, _)| listed == server);
        self.recoveries_of(cluster).rev().find(|r| lists(r) && counts(r)).map(|recovery| recovery.id)
    }

    /// Returns a cluster's latest recovery if that is an automatic failover of the current primary which has not
    /// chosen a candidate.
    pub fn undecided_failover(&self, cluster: &Cluster) -> Option<&Recovery> {
        self.recoveries_of(&cluster.id).next_back().filter(|recovery| {
            recovery.kind == RecoveryKind::Failover
                && recovery.epoch == cluster.epoch
                && recovery.decision.is_none()
        })
    }

    /// Returns a state with one cluster and the settings that its failover depends on, on which a plan can be
    /// tried out. Cooldowns and the circuit breaker's count are left out.
    pub(crate) fn excerpt(&self, id: &ClusterId) -> Self {
        fn entries<'a, K: Ord + Clone + 'a, V: Clone>(
            map: &BTreeMap<K, V>,
            keys: impl IntoIterator<Item = &'a K>,
        ) -> BTreeMap<K, V> {
            keys.into_iter().filter_map(|key| Some((key.clone(), map.get(key)?.clone()))).collect()
        }
        let members = || self.clusters.get(id).into_iter().flat_map(|cluster| cluster.members.values());
        let servers = || members().map(|member| &member.server);
        let addresses: Vec<String> = members().map(|member| member.address.to_string()).collect();
        Self {
            feature_level: self.feature_level,
            log_time_ms: self.log_time_ms,
            voters: self.voters.clone(),
            recoveries_switch: self.recoveries_switch.clone(),
            policy: self.policy.clone(),
            policy_version: self.policy_version,
            cluster_policies: entries(&self.cluster_policies, [id]),
            clusters: entries(&self.clusters, [id]),
            maintenance: entries(&self.maintenance, [id]),
            recoveries: self.recoveries_of(id).map(|recovery| (recovery.id, recovery.clone())).collect(),
            downtimes: entries(&self.downtimes, servers()),
            rules: entries(&self.rules, servers()),
            sites: entries(&self.sites, &addresses),
            outages: self.outages.clone(),
            reopened_failures: self.reopened_failures.clone(),
            unconfirmed_failures: self.unconfirmed_failures.clone(),
            outside_channels: entries(&self.outside_channels, [id]),
            divergences: entries(&self.divergences, [id]),
            confirmed: entries(&self.confirmed, servers()),
            ..Self::default()
        }
    }

    /// Finds a cluster by id, by alias, or by the address or host name of a member. The refusal suggests
    /// similar names.
    pub fn find_cluster(&self, name: &str) -> Result<&Cluster, Refusal> {
        let by_address =
            || name.parse().ok().and_then(|address| self.member_by_short_address(&address)).map(|(c, _)| c);
        if let Some(cluster) = self.cluster_named(name).or_else(by_address) {
            return Ok(cluster);
        }
        let on_host = self.members_on_host(name);
        match on_host.first() {
            Some(&(first, _)) if on_host.iter().all(|(cluster, _)| cluster.id == first.id) => Ok(first),
            Some(_) => Err(ambiguous_host("cluster", name, &on_host)),
            None => {
                let ids =
                    self.clusters.values().flat_map(|c| [Some(c.id.0.clone()), c.alias.clone()]).flatten();
                let names = ids.chain(self.addresses());
                Err(Refusal::Unknown {
                    what: "cluster".into(),
                    name: name.into(),
                    near: similar_names(name, names),
                })
            }
        }
    }

    /// Finds a member by server id, by address, or by a host name that only one member has. The refusal
    /// suggests similar names.
    pub fn find_server(&self, name: &str) -> Result<(&Cluster, &Member), Refusal> {
        if let Some(found) = self.server_named(name) {
            return Ok(found);
        }
        // Some commands take a server or a cluster. A host must not hide the cluster of the same name from
        // them.
        let on_host =
            if self.cluster_named(name).is_some() { Vec::new() } else { self.members_on_host(name) };
        match on_host[..] {
            [found] => Ok(found),
            [] => Err(Refusal::Unknown {
                what: "server".into(),
                name: name.into(),
                near: similar_names(name, self.addresses()),
            }),
            _ => Err(ambiguous_host("server", name, &on_host)),
        }
    }

    /// Returns the member with this id or address. Unlike [`Self::find_server`], it looks for no similar names.
    pub fn server_named(&self, name: &str) -> Option<(&Cluster, &Member)> {
        let id = ServerId(name.to_owned());
        let by_id = self.cluster_of(&id).and_then(|c| c.members.get(&id).map(|m| (c, m)));
        by_id.or_else(|| self.member_by_short_address(&name.parse().ok()?))
    }

    /// Returns the members on a host that is given without a port. If there is no exact match, the name may
    /// be abbreviated.
    fn members_on_host(&self, name: &str) -> Vec<(&Cluster, &Member)> {
        let Ok(Address { host, .. }) = Address::parse_with_port(name, 1) else { return Vec::new() };
        let with_prefix = self.members_by_host_prefix(&host);
        let matching = |is_match: fn(&Address, &Address) -> bool| -> Vec<_> {
            let members = with_prefix.iter().copied();
            members
                .filter(|(_, member)| {
                    Address::parse_with_port(name, member.address.port)
                        .is_ok_and(|given| is_match(&given, &member.address))
                })
                .collect()
        };
        let exact = matching(Address::eq);
        if exact.is_empty() { matching(Address::is_short_for) } else { exact }
    }

    fn addresses(&self) -> impl Iterator<Item = String> {
        self.clusters.values().flat_map(|c| c.members.values()).map(|m| m.address.to_string())
    }

    /// Returns the promotion rule of a server. Policy `never_promote` overrides the rule that was set.
    pub fn rule_of(&self, server: &ServerId) -> PromotionRule {
        if self.is_never_promoted(server) {
            return PromotionRule::MustNot;
        }
        self.rules.get(server).map(|r| r.rule).unwrap_or_default()
    }

    /// Returns how policy entries are compared with host names. `apply` depends on that, so it changes on all nodes at
    /// the same entry.
    pub(crate) fn capitals(&self) -> Capitals {
        if ApplyRule::CapitalsIgnored.holds_at(self.feature_level) {
            Capitals::Ignored
        } else {
            Capitals::Significant
        }
    }

    pub(crate) fn is_never_promoted(&self, server: &ServerId) -> bool {
        self.cluster_of(server).is_some_and(|cluster| {
            let address = &cluster.members[server].address;
            self.policy_of(&cluster.id)
                .never_promote
                .iter()
                .any(|it| it.selects_server(address, self.capitals()))
        })
    }

    /// Returns whether the switches and the policy's filters allow automatic failovers of a cluster.
    pub fn recovers_primary(&self, cluster: &Cluster) -> bool {
        self.recoveries_switch.enabled && cluster.recoveries.enabled && self.filter_refusal(cluster).is_none()
    }

    /// Returns whether the switches and the policy allow moving the replicas of a cluster's dead intermediate
    /// sources.
    pub fn repairs_sources(&self, cluster: &Cluster) -> bool {
        self.recoveries_switch.enabled
            && cluster.recoveries.enabled
            && repairable::selects_for_repairs(self.policy_of(&cluster.id), cluster, self.capitals())
    }

    /// Returns why the policy's filters exclude a cluster from automatic failovers.
    pub(crate) fn filter_refusal(&self, cluster: &Cluster) -> Option<Refusal> {
        let (policy, capitals) = (self.policy_of(&cluster.id), self.capitals());
        let (primary, alias) =
            (cluster.primary_member().map(|member| &member.address), cluster.alias.as_deref());
        let ignored = primary.and_then(|primary| {
            policy.never_recover.iter().find(|filter| filter.selects_server(primary, capitals))
        });
        let why = match ignored {
            Some(filter) => format!("`{}` in `never_recover` matches the primary", filter.text()),
            None if policy
                .failover_clusters
                .iter()
                .any(|filter| filter.selects_cluster(primary, alias, capitals)) =>
            {
                return None;
            }
            None => "no filter in `failover_clusters` matches the cluster".to_owned(),
        };
        Some(Refusal::RecoveriesDisabled { scope: "for this cluster".into(), by: "policy".into(), why })
    }

    /// Returns the datacenter of an address. The policy is searched for the full address, then for the host,
    /// then for the longest matching pattern. Then `datacenter_pattern` applies, and last the datacenter that the
    /// server reported.
    pub fn datacenter_of(&self, address: &Address) -> Option<String> {
        let captured = || self.location_patterns().0?.capture(&address.host, self.capitals());
        if self.policy.datacenters.is_empty() && self.sites.is_empty() {
            return captured().map(str::to_owned);
        }
        let (all, full_address) = (&self.policy.datacenters, address.to_string());
        let patterns = || {
            let matching = all
                .iter()
                .filter(|(key, _)| self.datacenter_key_selects(key, (&full_address, &address.host)));
            matching.max_by_key(|(key, _)| (!key.contains('*'), key.len())).map(|(_, name)| name)
        };
        let reported = || self.sites.get(&full_address).map(|site| site.datacenter.as_str());
        let listed = all.get(&full_address).or_else(|| all.get(&address.host)).or_else(patterns);
        listed.map(String::as_str).or_else(captured).or_else(reported).map(str::to_owned)
    }

    /// Returns whether a key of `datacenters` with capitals or wildcards selects a server, given its address and its host.
    fn datacenter_key_selects(&self, key: &str, (address, host): (&str, &str)) -> bool {
        let selects = |key: &str| matches_wildcard(address, key) || matches_wildcard(host, key);
        match self.capitals() == Capitals::Ignored && key.bytes().any(|byte| byte.is_ascii_uppercase()) {
            true => selects(&key.to_ascii_lowercase()),
            false => key.contains('*') && selects(key),
        }
    }

    /// Returns the policy's `datacenter_pattern` and `region_pattern`.
    fn location_patterns(&self) -> (Option<&Filter>, Option<&Filter>) {
        (self.policy.datacenter_pattern.as_ref(), self.policy.region_pattern.as_ref())
    }

    /// Returns the region of a datacenter from the policy, or else as its servers report it or are named.
    pub fn region_of(&self, datacenter: &str) -> Option<&str> {
        let reported = || {
            self.sites
                .values()
                .filter(|site| site.datacenter == datacenter)
                .find_map(|site| site.region.as_ref())
        };
        let named = self.policy.regions.get(datacenter).or_else(reported);
        named.map(String::as_str).or_else(|| self.region_of_members(datacenter))
    }

    /// Returns the region of the first servers in a datacenter, if a pattern names the region or the datacenter.
    fn region_of_members(&self, datacenter: &str) -> Option<&str> {
        let (of_datacenter, of_region) = self.location_patterns();
        let has_source = of_region.is_some() || of_datacenter.is_some() && !self.sites.is_empty();
        if !has_source || datacenter.is_empty() {
            return None;
        }
        let members = self.clusters.values().flat_map(|cluster| cluster.members.values());
        let inside =
            members.filter(|member| self.datacenter_of(&member.address).as_deref() == Some(datacenter));
        inside.take(REGION_SAMPLE).find_map(|member| {
            let reported =
                self.sites.get(&member.address.to_string()).and_then(|site| site.region.as_deref());
            reported.or_else(|| of_region?.capture(&member.address.host, self.capitals()))
        })
    }

    /// Returns the refusal if a switch, a policy filter, maintenance or a downtime suspends the automatic
    /// recoveries of a cluster.
    pub fn suspension_refusal(&self, cluster: &Cluster) -> Option<Refusal> {
        self.suspension_refusal_unless(cluster, |switch| switch.enabled)
    }

    /// Returns the refusal for a suspension. `allows` decides whether a switch counts as one.
    pub(crate) fn suspension_refusal_unless(
        &self,
        cluster: &Cluster,
        allows: impl Fn(&Switch) -> bool,
    ) -> Option<Refusal> {
        let disabled = |switch: &Switch, scope: &str| Refusal::RecoveriesDisabled {
            scope: scope.into(),
            by: switch.by.clone(),
            why: match switch.observe {
                true => format!("in observe mode, failovers are only recorded ({})", switch.why),
                false => switch.why.clone(),
            },
        };
        if !allows(&self.recoveries_switch) {
            return Some(disabled(&self.recoveries_switch, "globally"));
        }
        if !allows(&cluster.recoveries) && !is_injected(Mutant::ClusterSwitchIgnored) {
            return Some(disabled(&cluster.recoveries, "for this cluster"));
        }
        if let Some(refusal) = self.filter_refusal(cluster) {
            return Some(refusal);
        }
        let seconds_left = |until: u64| until.saturating_sub(self.log_time_ms) / 1_000;
        if let Some(suspension) = self.maintenance.get(&cluster.id) {
            return Some(Refusal::Maintenance {
                by: suspension.by.clone(),
                why: suspension.why.clone(),
                left_s: seconds_left(suspension.until_ms),
            });
        }
        let primary = cluster.primary.as_ref()?;
        // A drain whose switchover is stuck on a dead primary must not keep the cluster without one.
        let is_by_drain =
            |downtime| self.drains.values().any(|drain| drain.explains(primary, downtime, self.log_time_ms));
        self.downtimes.get(primary).filter(|downtime| !is_by_drain(downtime)).map(|suspension| {
            Refusal::Downtime {
                server: primary.clone(),
                by: suspension.by.clone(),
                why: suspension.why.clone(),
                left_s: seconds_left(suspension.until_ms),
            }
        })
    }

    /// Returns the refusal if a running recovery or operation prevents a start of this kind.
    ///
    /// A recovery that is being rolled back yields to an automatic or forced failover, because its old
    /// primary may stay frozen for hours. It does not yield to a switchover, which needs a primary that is
    /// known to be writable.
    pub fn recovery_lock_refusal(&self, cluster: &Cluster, kind: RecoveryKind) -> Option<Refusal> {
        if kind == RecoveryKind::Switchover
            && let Some(operation) = self.active_operations(&cluster.id).next()
        {
            let (server, by) =
                ("cluster".into(), format!("operation {} ({})", operation.id, operation.description));
            return Some(Refusal::Held { server, by });
        }
        let holder = cluster.active_recovery.and_then(|id| self.recoveries.get(&id))?;
        if holder.is_rolling_back() && kind != RecoveryKind::Switchover {
            return None;
        }
        if is_injected(Mutant::SwitchoverHoldsNoLock) && holder.kind == RecoveryKind::Switchover {
            return None;
        }
        let what = if holder.kind == RecoveryKind::Switchover { "switchover" } else { "recovery" };
        Some(Refusal::RecoveryLockHeld { what: what.into(), id: holder.id })
    }

    /// Returns the maintenance lock that refuses a switchover. A lock never holds back a failover.
    pub fn start_lock_refusal(&self, cluster: &Cluster, kind: RecoveryKind) -> Option<Refusal> {
        let mut members = cluster.members.keys().filter(|_| kind == RecoveryKind::Switchover);
        members.find_map(|server| self.lock_refusal(cluster, server))
    }

    /// Returns the refusal if a cooldown (anti-flapping block) prevents an automatic or forced failover of
    /// this class.
    pub fn block_refusal(&self, cluster: &Cluster, class: Class) -> Option<Refusal> {
        let now = self.log_time_ms;
        let active = self
            .cooldowns_of(&cluster.id)
            .find(|b| b.class == class && b.lifted.is_none() && b.until_ms > now)?;
        Some(Refusal::ClusterBlocked { recovery: active.recovery, left_s: (active.until_ms - now) / 1_000 })
    }

    /// Returns the refusal if a rate limit prevents a recovery of this kind and class. The cooldown also
    /// applies to a forced failover unless it is waived. The backoff and the circuit breaker apply only to
    /// automatic failovers.
    pub fn rate_refusal(
        &self,
        cluster: &Cluster,
        kind: RecoveryKind,
        class: Class,
        waived: &[Waiver],
    ) -> Option<Refusal> {
        match kind {
            RecoveryKind::Failover => self.automatic_rate_refusal(cluster, class),
            RecoveryKind::Forced if waived.contains(&Waiver::Block) => None,
            RecoveryKind::Forced => self.block_refusal(cluster, class),
            RecoveryKind::Switchover => None,
        }
    }

    /// Returns the refusal if the cooldown, the backoff or the circuit breaker prevents an automatic recovery
    /// of this class.
    pub fn automatic_rate_refusal(&self, cluster: &Cluster, class: Class) -> Option<Refusal> {
        let now = self.log_time_ms;
        if let Some(blocked) = self.block_refusal(cluster, class) {
            return Some(blocked);
        }
        if cluster.retry_not_before_ms > now {
            return Some(Refusal::BackOff {
                attempts: cluster.failed_attempts,
                left_ms: cluster.retry_not_before_ms - now,
            });
        }
        self.breaker_refusal(cluster)
    }

    /// Returns whether a cluster is in a cooldown.
    pub fn blocked(&self, cluster: &ClusterId) -> bool {
        self.cooldowns_of(cluster).any(|b| b.lifted.is_none() && b.until_ms > self.log_time_ms)
    }

    /// Returns the log time of the next expiry, at which the leader proposes a tick. The backoff and the
    /// circuit breaker are included: log time advances only with commands, so in an idle group they would
    /// otherwise never expire.
    pub fn next_expiry(&self) -> Option<u64> {
        let is_breaker_open = self.is_breaker_full(0);
        let breaker = self
            .starts
            .front()
            .filter(|_| is_breaker_open)
            .map(|at| at.saturating_add(self.policy.breaker_window_ms));
        let outages =
            self.outages.values().map(|outage| outage.confirmed_ms.saturating_add(self.outage_kept_ms()));
        outages.chain(self.next_cluster_expiry()).chain(breaker).min()
    }
}

/// Returns the refusal for a host name that matches several members. It suggests their addresses.
fn ambiguous_host(what: &str, name: &str, matches: &[(&Cluster, &Member)]) -> Refusal {
    let near = matches.iter().take(SUGGESTIONS_MAX).map(|(_, member)| member.address.to_string()).collect();
    Refusal::Unknown { what: what.into(), name: name.into(), near }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        replicated::{Change, Command},
        samples,
    };
    use quorate_model::server::Flavor;

    #[test]
    fn filters_ban_servers_and_exclude_clusters() {
        let cluster = samples::cluster(Flavor::MySql, 3);
        let mut state = samples::state();
        state.clusters.insert(cluster.id.clone(), cluster.clone());
        state.policy.never_promote = vec!["^db2".into()];
        assert_eq!(state.rule_of(&samples::id(2)), PromotionRule::MustNot);
        assert_eq!(state.rule_of(&samples::id(3)), PromotionRule::Neutral);
        assert_eq!(state.suspension_refusal(&cluster), None);
        state.policy.never_recover = vec!["^db1".into()];
        assert!(state.suspension_refusal(&cluster).unwrap().to_string().contains("never_recover"));
        (state.policy.never_recover, state.policy.failover_clusters) = (Vec::new(), Vec::new());
        assert!(state.suspension_refusal(&cluster).unwrap().to_string().contains("failover_clusters"));
        assert!(state.repairs_sources(&cluster));
        state.policy.source_repair_clusters = vec!["no-such-cluster".into()];
        assert!(!state.repairs_sources(&cluster));
    }

    #[test]
    fn patterns_locate_known_and_later_servers() {
        let mut cluster = samples::cluster(Flavor::MySql, 2);
        cluster.members.get_mut(&samples::id(1)).unwrap().address = Address::new("db1.ams.eu", 3306);
        let mut state = samples::state();
        state.clusters.insert(cluster.id.clone(), cluster.clone());
        let mut policy = state.policy.clone();
        policy.datacenters = [("db8.fra.eu".to_owned(), "listed".to_owned())].into();
        policy.datacenter_pattern = Some("[.]([^.]+)[.]".into());
        policy.region_pattern = Some("[.]([^.]+)$".into());
        let change = Change::SetPolicy { version: 1, policy: Box::new(policy) };
        state.apply_entry(
            1,
            &Command { at_ms: 1, wall_ms: 0, node: 1, term: 1, by: "t".into(), request_id: None, change },
        );
        for (host, expected) in [("db7.fra.eu", Some("fra")), ("db8.fra.eu", Some("listed")), ("db9", None)] {
            assert_eq!(state.datacenter_of(&Address::new(host, 3306)).as_deref(), expected, "{host}");
        }
        assert_eq!((state.region_of("ams"), state.region_of("nyc")), (Some("eu"), None));
        assert_eq!(state.clusters[&cluster.id].members[&samples::id(1)].datacenter.as_deref(), Some("ams"));
    }

    #[test]
    fn a_server_is_found_by_its_abbreviated_host_name() {
        let mut cluster = samples::cluster(Flavor::MySql, 3);
        let hosts = ["db1.dc1.example.com", "db2.dc1.example.com", "db1.dc2.example.com"];
        for (member, host) in cluster.members.values_mut().zip(hosts) {
            member.address = Address::new(host, 3306);
        }
        let mut state = samples::state();
        state.clusters.insert(cluster.id.clone(), cluster);
        let found = |name: &str| state.find_server(name).map(|(_, member)| member.address.host.clone()).ok();
        assert_eq!(found("db2:3306").as_deref(), Some(hosts[1]));
        assert_eq!(found("DB1.dc2:3306").as_deref(), Some(hosts[2]));
        assert_eq!(state.find_cluster("db2:3306").map(|c| c.members.len()), Ok(3));
        for unknown in ["db1:3306", "db2:3307", "db:3306", "db2.dc1.example.com.:3306"] {
            assert_eq!(found(unknown), None, "{unknown}");
        }
    }

    #[test]
    fn a_host_without_a_port_is_accepted_if_it_is_unambiguous() {
        let mut cluster = samples::cluster(Flavor::MySql, 5);
        let addresses =
            ["db1.example.com:3307", "10.0.0.1:3306", "10.0.0.1:3307", "[::1]:3306", "orders:3306"];
        for (member, address) in cluster.members.values_mut().zip(addresses) {
            member.address = address.parse().unwrap();
        }
        cluster.alias = Some("orders".into());
        let state = State { clusters: [(cluster.id.clone(), cluster)].into(), ..samples::state() };
        let find = |name: &str| state.find_server(name).map(|(_, member)| member.address.to_string());
        for (name, index) in [("db1.example.com", 0), ("DB1", 0), ("[::1]", 3), ("orders:3306", 4)] {
            assert_eq!(find(name).as_deref(), Ok(addresses[index]), "{name}");
        }
        assert!(matches!(find("10.0.0.1"), Err(Refusal::Unknown { near, .. }) if near == addresses[1..3]));
        assert!(state.find_cluster("10.0.0.1").is_ok(), "both servers are in one cluster");
        assert!(find("orders").is_err(), "the alias of a cluster takes precedence");
    }
}
