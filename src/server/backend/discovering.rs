//! What a discovery found, adopted: as a new cluster, as one that is known, or from another group of nodes.

use std::time::Duration;

use super::NodeBackend;
use crate::{
    api::backend::{Backend, DiscoverWish, Discovered, Failure, ServerTrouble},
    core::{
        refusal::Refusal,
        replicated::{Change, Outcome, State},
    },
    model::{
        claim::Claim,
        server::{Alliance, ClusterId},
    },
    server::{
        discovery::{DiscoverError, Found, Unfit},
        leader::{care, left_to},
    },
    session::{self, SessionError},
};

/// How long a take-over waits for the group's own id, milliseconds.
const NAMED_MS: u64 = 5_000;
/// How often it tries to change the marks: a pause of this node voids a permit.
const MARK_TRIES: usize = 3;

impl NodeBackend {
    /// Crawls and commits.
    pub(super) async fn discover_now(&self, wish: DiscoverWish) -> Result<Discovered, Failure> {
        let called = |state: &State| state.member_called(&wish.address).map(|(_, m)| m.address.clone());
        let seed = self.tools.read(called).unwrap_or_else(|| wish.address.clone());
        let found = self.discovery.crawl_for(&seed, wish.take_over).await.map_err(discover_failure)?;
        self.check_grants(&found).await?;
        self.commit_found(&wish, found).await
    }

    /// No moment passes in which a replica could be promoted against a group that elects by itself. Where this is not committed, the
    /// leader sees to it.
    async fn leave_to(&self, id: &ClusterId, alliance: Option<&Alliance>, by: &str) {
        let primary = self.tools.read(|state| state.clusters.get(id)?.primary_member().cloned());
        if let Some((alliance, primary)) = alliance.zip(primary) {
            self.switch_off(id, left_to(alliance, &primary), by).await;
        }
    }

    async fn switch_off(&self, id: &ClusterId, why: String, by: &str) {
        let change = Change::SetRecoveries { cluster: Some(id.clone()), enabled: false, why };
        if let Err(error) = self.tools.group.submit(change, by, None).await {
            tracing::info!(cluster = %id, %error, "its recoveries are not switched off yet");
        }
    }

    /// Changes the marks. Where that fails both groups' may stand, and each would recover the cluster: this one holds back.
    async fn take_over(&self, id: &ClusterId, others: Vec<Claim>, by: &str) -> Result<(), String> {
        let Err(why) = self.change_marks(id, &others).await else { return Ok(()) };
        let why = format!(
            "its marks still name another group ({why}): until they are changed nothing is recovered here. Mend that, then take it \
             over again"
        );
        if !others.is_empty() {
            self.switch_off(id, why.clone(), by).await;
        }
        Err(why)
    }

    /// Puts this group's mark in the place of others'.
    async fn change_marks(&self, id: &ClusterId, others: &[Claim]) -> Result<(), String> {
        // A group that was just made is given its id within seconds.
        let since_ms = self.tools.now_ms();
        while self.tools.read(|state| state.group_id.is_none()) && self.tools.now_ms() < since_ms + NAMED_MS {
            self.tools.sleep(Duration::from_millis(100)).await;
        }
        let (primary, own) = self.tools.read(|state| {
            let primary = state.clusters.get(id).and_then(|cluster| cluster.primary_member().cloned());
            (primary, care::own_claim(state, id))
        });
        let primary = primary.ok_or("the cluster has no known primary")?;
        let own = own.ok_or("not every node of this group runs this version yet")?;
        let mut tries = 1..MARK_TRIES;
        while let Err(why) = care::mark(&self.tools, &primary, Some(own.clone()), others.to_vec()).await {
            tries.next().ok_or(why)?;
        }
        self.observer.inventory(vec![primary.server]).await;
        Ok(())
    }

    /// Adds to a known cluster those that were found and are not on record; who that is, in a sentence.
    async fn take_in(
        &self,
        id: &ClusterId,
        found: &Found,
        wish: &DiscoverWish,
    ) -> Result<Option<String>, Failure> {
        let cluster = self.cluster(id)?;
        let members = self.raft.read(|state| found.new_to(state, &cluster));
        if members.is_empty() {
            return Ok(None);
        }
        let names: Vec<String> = members.iter().map(|member| member.address.to_string()).collect();
        let why = format!("new in the cluster: {}", names.join(", "));
        if wish.dry_run {
            return Ok(Some(format!("would be {why}")));
        }
        let change = Change::UpdateMembers {
            cluster: cluster.id,
            generation: cluster.generation,
            members,
            why: why.clone(),
        };
        Ok(Some(match self.submit(change, &wish.by, None).await? {
            (_, Outcome::Refused(refusal)) => {
                format!("{} could not be taken in now: {refusal}", names.join(", "))
            }
            _ => why,
        }))
    }

    async fn commit_found(&self, wish: &DiscoverWish, found: Found) -> Result<Discovered, Failure> {
        let known = self.raft.read(|state| {
            found.members.iter().find_map(|m| {
                let by_address = state.member_at(&m.address).map(|(c, _)| c.id.clone());
                by_address.or_else(|| state.cluster_of(&m.server).map(|c| c.id.clone()))
            })
        });
        let mut warnings: Vec<String> =
            found.unread.iter().map(|(address, why)| format!("{address} could not be read: {why}")).collect();
        warnings.extend(found.remarks.iter().cloned());
        warnings.extend(
            found.others.iter().map(|o| format!("dump client {o} is no member; listed, not managed")),
        );
        if wish.take_over && wish.dry_run {
            let others = found.claims.iter().map(|claim| format!("{} (group {})", claim.says, claim.group));
            warnings.extend(
                others.map(|other| format!("would be taken over from another group of nodes: {other}")),
            );
        }
        if found.primary.is_none() {
            warnings.push("no single primary was found; nothing is recovered until there is one".into());
        }
        let adopted = known.is_none();
        let cluster = known.unwrap_or_else(|| ClusterId(format!("c-{}", short_id())));
        let mut index = 0;
        if !wish.dry_run && adopted {
            let change = Change::AdoptCluster {
                cluster: cluster.clone(),
                alias: wish.alias.clone(),
                flavor: found.flavor,
                primary: found.primary.clone(),
                members: found.members.clone(),
                durability: found.durability,
            };
            let (at, outcome) = self.submit(change, &wish.by, wish.request_id.as_deref()).await?;
            index = at;
            if let Outcome::Refused(refusal) = outcome {
                return Err(refusal.into());
            }
            self.leave_to(&cluster, found.alliance.as_ref(), &wish.by).await;
        } else if !adopted {
            warnings.extend(self.take_in(&cluster, &found, wish).await?);
            let servers =
                self.raft.read(|s| s.clusters[&cluster].members.keys().cloned().collect::<Vec<_>>());
            self.observer.inventory(servers).await;
            warnings.push("the cluster is known already; an inventory of its members was asked for".into());
        }
        let current = self.raft.read(|state| state.clusters.get(&cluster).cloned());
        if let (Some(cluster), Some(wished), false) = (&current, &wish.alias, adopted)
            && cluster.alias.as_ref() != Some(wished)
        {
            let name = cluster.name();
            warnings
                .push(format!("it keeps the name {name}; `quorate alias {name} {wished}` gives it another"));
        }
        if wish.take_over && !wish.dry_run {
            // It reads the marks with its inventories only.
            warnings.extend((!found.claims.is_empty()).then(|| {
                "the group that had it gives way when it sees the mark, a minute from now at the latest as a rule \
                 (`inventory_interval_ms`): until then two groups would recover this cluster, so stop its nodes if they run"
                    .to_owned()
            }));
            let has_other_owner = !found.claims.is_empty();
            match self.take_over(&cluster, found.claims, &wish.by).await {
                Err(why) if has_other_owner => {
                    let name = current.as_ref().map_or(cluster.0.as_str(), |current| current.name());
                    return Err(Failure::Incomplete(format!(
                        "cluster {name} is on record with automatic recoveries off, but it was not taken over: {why}"
                    )));
                }
                outcome => warnings.extend(outcome.err()),
            }
            let off = |s: &State| {
                s.clusters.get(&cluster).filter(|c| !c.recoveries.enabled).map(|c| c.name().to_owned())
            };
            warnings.extend(self.tools.read(off).map(|name| {
                format!("automatic recoveries are off: `quorate recoveries-enabled on --cluster {name}`")
            }));
        }
        let (alias, primary, members) = match current {
            Some(c) => (c.alias.clone(), c.primary.clone(), c.members.values().cloned().collect()),
            None => (wish.alias.clone(), found.primary, found.members),
        };
        Ok(Discovered { cluster, alias, adopted, primary, members, warnings, index })
    }
}

fn short_id() -> String {
    uuid::Uuid::new_v4().simple().to_string().chars().take(8).collect()
}

fn discover_failure(error: DiscoverError) -> Failure {
    let why = error.to_string();
    let (trouble, address) = match error {
        DiscoverError::Seed { address, why } => {
            let trouble = match &why {
                session::ReadError::Grant(_)
                | session::ReadError::Session(SessionError::AccessDenied { .. }) => {
                    ServerTrouble::LoginFailed
                }
                session::ReadError::Session(SessionError::NotMySql(_)) => ServerTrouble::NotAServer,
                session::ReadError::Session(_) => ServerTrouble::Unreachable,
            };
            let remedy = match &why {
                session::ReadError::Session(error) => error.remedy(),
                session::ReadError::Grant(_) => None,
            };
            let why = std::iter::once(why.to_string()).chain(remedy.map(str::to_owned)).collect::<Vec<_>>();
            return Failure::Server { trouble, address, why: why.join("; ") };
        }
        DiscoverError::Duplicate { first, .. } => (ServerTrouble::DuplicateId, first),
        DiscoverError::Mixed(first, _) => (ServerTrouble::NotAServer, first),
        DiscoverError::Loop { first, .. } => (ServerTrouble::Loop, first),
        DiscoverError::Alone(Unfit::SourceUnread { source_address, .. }) => {
            (ServerTrouble::Unreachable, source_address)
        }
        DiscoverError::Alone(_) | DiscoverError::TooLarge => {
            return Failure::Refused(Refusal::Invalid(why));
        }
    };
    Failure::Server { trouble, address, why }
}
