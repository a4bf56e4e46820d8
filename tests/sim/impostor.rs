//! Faults that temporarily change server identities (P11): an impostor (a different server) takes over an
//! address, or two servers swap addresses. An impostor is read-only, so it acknowledges no client writes.

use quorate_model::server::{Flavor, Identity};

use super::{
    fault::{ServerSelector, Undo},
    fleet::{ChangeSource, Config, ServerNo, ServerSpec, SimServer, channel::Channel},
    world::World,
};

/// The kind of impostor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ImpostorKind {
    /// A replica rebuilt from a backup, with the old configuration file but a new identity.
    Restored,
    /// An empty server with a different `server_id`.
    Empty,
    /// A clone of another member, with that one's identity.
    Twin,
}

/// All current and past impostors.
#[derive(Debug, Default)]
pub struct Impostors {
    current: Vec<Impostor>,
    /// Past impostors, with the time at which they left.
    gone: Vec<(Impostor, u64)>,
}

/// A server at an address that belongs to another server.
#[derive(Debug, Clone, Copy)]
pub struct Impostor {
    /// The server whose address was taken over.
    pub server: ServerNo,
    /// When the impostor appeared.
    pub since: u64,
}

impl Impostors {
    /// Returns the current impostors.
    pub fn iter(&self) -> impl Iterator<Item = &Impostor> {
        self.current.iter()
    }

    /// Returns since when an impostor has been at this server's address.
    pub fn since(&self, server: ServerNo) -> Option<u64> {
        self.current.iter().find(|impostor| impostor.server == server).map(|impostor| impostor.since)
    }

    /// Returns whether an impostor was at this server's address at time `at`.
    pub fn was_present(&self, server: ServerNo, at: u64) -> bool {
        let gone = self
            .gone
            .iter()
            .any(|(impostor, until)| impostor.server == server && (impostor.since..=*until).contains(&at));
        gone || self.since(server).is_some_and(|since| since <= at)
    }
}

impl World {
    /// Returns the identity that Quorate has recorded for this server's address.
    pub fn recorded_identity(&self, no: ServerNo) -> Option<&Identity> {
        let (_, member) = self.group.state.member_at(&self.fleet.server(no).spec.address)?;
        Some(&member.identity)
    }

    /// Replaces a server with an impostor.
    pub fn put_impostor(&mut self, selector: ServerSelector, kind: ImpostorKind) -> Option<Undo> {
        let no = self.select_server(selector)?;
        let twin = self.select_server(ServerSelector::Other(no.0 + 1)).filter(|twin| *twin != no)?;
        // MariaDB replicas that connect to an impostor of their source stop until an operator intervenes.
        let mysql = self.fleet.server(no).flavor() == Flavor::MySql;
        if self.has_impostor(no) || self.has_impostor(twin) || (self.primary() == Some(no) && !mysql) {
            return None;
        }
        let impostor = self.build_impostor(no, twin, kind);
        let now = self.now;
        let before = self.fleet.replace_server(no, impostor, now);
        self.impostors_arrived(&[no]);
        Some(Box::new(move |world| {
            drop(world.fleet.replace_server(no, before, world.now));
            world.restart_rejected_receivers(no);
            world.impostors_left(&[no])
        }))
    }

    /// Swaps the addresses of two replicas.
    pub fn swap_servers(&mut self, a: ServerSelector, b: ServerSelector) -> Option<Undo> {
        let (a, b) = (self.select_server(a)?, self.select_server(b)?);
        let primary = self.primary();
        let taken = |no: ServerNo| self.has_impostor(no) || primary == Some(no);
        if a == b || taken(a) || taken(b) {
            return None;
        }
        self.fleet.swap(a, b, self.now);
        self.impostors_arrived(&[a, b]);
        Some(Box::new(move |world| {
            world.fleet.swap(a, b, world.now);
            world.impostors_left(&[a, b])
        }))
    }

    /// Restarts the receivers that the impostor rejected, as the operator who restores the real server would.
    /// They do not recover automatically.
    fn restart_rejected_receivers(&mut self, source: ServerNo) {
        let address = self.fleet.server(source).spec.address.clone();
        let was_refused =
            |channel: &Channel| channel.options.source == address && channel.receiver_error.is_some();
        for no in (0..self.fleet.servers().len()).map(ServerNo) {
            if self.fleet.server(no).channels.iter().any(was_refused) {
                self.operator_starts_receiver(no);
            }
        }
    }

    fn build_impostor(&self, no: ServerNo, twin: ServerNo, kind: ImpostorKind) -> SimServer {
        let (old, other) = (&self.fleet.server(no).spec, self.fleet.server(twin));
        let mut spec = ServerSpec { address: old.address.clone(), ..other.spec.clone() };
        let number = 90 + no.0 as u32;
        let fresh = ServerSpec::ordinary(spec.flavor, number);
        match kind {
            ImpostorKind::Restored => {
                // A MariaDB server with the member's address, data and `server_id` counts as that member
                // (docs/reference/limits.md).
                let server_id = if spec.flavor == Flavor::MySql { old.server_id } else { number };
                (spec.server_id, spec.uuid, spec.uid) = (server_id, fresh.uuid, fresh.uid);
            }
            ImpostorKind::Empty => (spec.server_id, spec.uuid, spec.uid) = (number, fresh.uuid, fresh.uid),
            ImpostorKind::Twin => {}
        }
        spec.config =
            Config { read_only: true, super_read_only: spec.flavor == Flavor::MySql, ..Config::default() };
        let mut server = SimServer::new(spec);
        if kind == ImpostorKind::Empty {
            return server;
        }
        server.log = other.log.restored_on(&server.spec);
        let primary = self.primary().filter(|primary| *primary != no && kind == ImpostorKind::Restored);
        if let Some(primary) = primary {
            let source = self.fleet.server(primary).spec.address.clone();
            server.replicate_from(&ChangeSource {
                source,
                heartbeat_ms: 500,
                connect_retry_s: 1,
                sets_auto_position: true,
                position: None,
            });
        }
        server
    }

    fn has_impostor(&self, no: ServerNo) -> bool {
        self.impostors.since(no).is_some()
    }

    fn impostors_arrived(&mut self, servers: &[ServerNo]) {
        for server in servers.iter().copied() {
            self.impostors.current.push(Impostor { server, since: self.now });
            self.fleet.record_statements(server, true);
            self.restarted.insert(server);
        }
        self.counts.record("identity changed");
        if self.group.state.clusters.values().any(|cluster| cluster.active_recovery.is_some()) {
            self.counts.record("identity changed mid-recovery");
        }
    }

    fn impostors_left(&mut self, servers: &[ServerNo]) -> bool {
        let all = std::mem::take(&mut self.impostors.current).into_iter();
        let (gone, there): (Vec<_>, Vec<_>) = all.partition(|impostor| servers.contains(&impostor.server));
        self.impostors.current = there;
        self.impostors.gone.extend(gone.into_iter().map(|impostor| (impostor, self.now)));
        servers.iter().for_each(|server| self.fleet.record_statements(*server, false));
        true
    }
}
