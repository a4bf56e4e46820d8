//! A record that was restored from a backup, or rebuilt from one node, may be older than the last failover. It is in
//! doubt until an operator enables recoveries again.

use super::State;
use crate::structure::{Cluster, Member};

/// The name under which Quorate itself acts.
pub const SYSTEM_USER: &str = "quorate";

impl State {
    /// Returns why a cluster's recorded primary must not be published to proxies, stores and health checks.
    pub fn primary_in_doubt(&self, cluster: &Cluster) -> Option<String> {
        let is_restored = !self.recoveries_switch.enabled && self.recoveries_switch.by == SYSTEM_USER;
        let primary = cluster.primary_member().filter(|_| is_restored)?;
        // The restore has marked every member as found writable. That ends when it is seen in its recorded role.
        let is_unconfirmed = |member: &&Member| cluster.was_found_writable(&member.server);
        let mut detached = cluster
            .members
            .values()
            .filter(|m| m.server != primary.server && m.is_in_service() && m.channels == 0);
        match detached.find(is_unconfirmed) {
            Some(Member { address, .. }) => Some(format!(
                "the restored record names {} as the primary, but {address} has no source and has not been seen \
                 read-only. If that is the primary, run `quorate set-primary {address}`",
                primary.address
            )),
            None => is_unconfirmed(&primary).then(|| {
                format!("the primary {} has not responded since the record was restored", primary.address)
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        samples::{self, id},
        structure::Switch,
    };
    use quorate_model::server::Flavor;

    #[test]
    fn a_restored_primary_is_published_only_while_the_servers_confirm_it() {
        // The servers that have not been seen in their recorded roles, and whether server 2 has a source.
        for (by, unconfirmed, has_source, is_doubted) in [
            (SYSTEM_USER, vec![1, 2, 3], true, true),
            (SYSTEM_USER, vec![2, 3], true, false),
            (SYSTEM_USER, vec![2], false, true),
            (SYSTEM_USER, vec![], false, false),
            ("anna", vec![2], false, false),
        ] {
            let mut cluster = samples::cluster(Flavor::MySql, 3);
            cluster.members.get_mut(&id(2)).unwrap().channels = u32::from(has_source);
            for n in &unconfirmed {
                cluster.starts.servers.entry(id(*n)).or_default().found_writable = true;
            }
            let recoveries_switch = Switch { enabled: false, by: by.into(), ..Switch::default() };
            let state = State { recoveries_switch, ..samples::state() };
            assert_eq!(state.primary_in_doubt(&cluster).is_some(), is_doubted, "{by}: {unconfirmed:?}");
        }
    }
}
