//! A record that was restored from a backup, or rebuilt from one node, may be older than the last failover. It is in
//! doubt until an operator enables recoveries again.

use super::State;
use crate::structure::{Cluster, Member, starts::WriteMode};

/// The name under which Quorate itself acts.
pub const SYSTEM_USER: &str = "quorate";

impl State {
    /// Returns why a cluster's recorded primary must not be published to proxies, stores and health checks.
    pub fn primary_in_doubt(&self, cluster: &Cluster) -> Option<String> {
        let is_restored = !self.recoveries_switch.enabled && self.recoveries_switch.by == SYSTEM_USER;
        let primary = cluster.primary_member().filter(|_| is_restored)?;
        // The restore has marked every member as found writable. That ends when it is seen in its recorded role.
        let is_unconfirmed = |member: &&Member| cluster.was_found_writable(&member.server);
        let others = cluster.members.values().filter(|it| it.server != primary.server && it.is_in_service());
        let mode = cluster.primary_run().map(|run| run.mode);
        let takes_writes =
            mode == Some(WriteMode::Writable) || mode.is_some() && cluster.is_read_only_by_request();
        let named = format!("the restored record names {} as the primary", primary.address);
        match others.filter(is_unconfirmed).min_by_key(|member| member.channels) {
            Some(Member { address, channels: 0, .. }) => Some(format!(
                "{named}, but {address} has no source and has not been seen read-only. If that is the primary, run \
                 `quorate set-primary {address}`"
            )),
            _ if !takes_writes => Some(format!("{named}, but it has not been seen writable since")),
            Some(Member { address, .. }) => Some(format!(
                "{named}, but {address} has not been seen read-only since. If the record is right, run \
                 `quorate recoveries-enabled true`"
            )),
            None => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        samples::{self, id},
        structure::{Switch, starts::PrimaryRun},
    };
    use quorate_model::server::Flavor;

    #[test]
    fn a_restored_primary_is_published_only_while_the_servers_confirm_it() {
        use WriteMode::{SetReadOnly, Writable};
        // How the primary was seen, the replicas that have not been seen read-only, and whether server 2 has a source.
        for (by, mode, unconfirmed, has_source, is_doubted) in [
            (SYSTEM_USER, None, vec![], true, true),
            (SYSTEM_USER, Some(SetReadOnly), vec![], true, true),
            (SYSTEM_USER, Some(Writable), vec![2], true, true),
            (SYSTEM_USER, Some(Writable), vec![2], false, true),
            (SYSTEM_USER, Some(Writable), vec![], false, false),
            ("anna", None, vec![2], false, false),
        ] {
            let mut cluster = samples::cluster(Flavor::MySql, 3);
            cluster.members.get_mut(&id(2)).unwrap().channels = u32::from(has_source);
            cluster.starts.primary =
                mode.map(|mode| PrimaryRun { epoch: cluster.epoch, started_at_s: 0, mode });
            for n in &unconfirmed {
                cluster.starts.servers.entry(id(*n)).or_default().found_writable = true;
            }
            let recoveries_switch = Switch { enabled: false, by: by.into(), ..Switch::default() };
            let state = State { recoveries_switch, ..samples::state() };
            assert_eq!(state.primary_in_doubt(&cluster).is_some(), is_doubted, "{by}: {unconfirmed:?}");
        }
    }
}
