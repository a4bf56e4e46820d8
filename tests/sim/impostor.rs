//! Faults that temporarily change server identities (P11): an impostor (a different server) takes over an
//! address, or two servers swap addresses. An impostor is read-only, so it acknowledges no client writes.

use quorate::model::server::{Flavor, Identity};

use super::{
    fault::{Undo, Who},
    fleet::{ChangeSource, Config, ServerNo, ServerSpec, SimServer, channel::Channel},
    world::World,
};

/// The kind of impostor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Guise {
    /// A replica rebuilt from a backup, with the old configuration file but a new identity.
    Restored,
    /// An empty server with a different `server_id`.
    Empty,
    /// A clone of another member, with that one's identity.
    Twin,
}

/// All current and past impostors.
#[derive(Debug, Default)]
pub struct Strangers {
    there: Vec<Stranger>,
    /// Past impostors, with the time at which they left.
    gone: Vec<(Stranger, u64)>,
}

/// A server at an address that belongs to another server.
#[derive(Debug, Clone, Copy)]
pub struct Stranger {
    /// The server whose address was taken over.
    pub server: ServerNo,
    /// When the impostor appeared.
    pub since: u64,
}

impl Strangers {
    /// Returns the current impostors.
    pub fn iter(&self) -> impl Iterator<Item = &Stranger> {
        self.there.iter()
    }

    /// Returns since when an impostor has been at this server's address.
    pub fn since(&self, server: ServerNo) -> Option<u64> {
        self.there.iter().find(|stranger| stranger.server == server).map(|stranger| stranger.since)
    }

    /// Returns whether an impostor was at this server's address at time `at`.
    pub fn stood(&self, server: ServerNo, at: u64) -> bool {
        let gone = self
            .gone
            .iter()
            .any(|(stranger, until)| stranger.server == server && (stranger.since..=*until).contains(&at));
        gone || self.since(server).is_some_and(|since| since <= at)
    }
}

impl World {
    /// Returns the identity that Quorate has recorded for this server's address.
    pub fn bound_at(&self, no: ServerNo) -> Option<&Identity> {
        let (_, member) = self.group.state.member_at(&self.fleet.server(no).spec.address)?;
        Some(&member.identity)
    }

    /// Replaces a server with an impostor.
    pub fn put_stranger(&mut self, who: Who, guise: Guise) -> Option<Undo> {
        let no = self.who(who)?;
        let twin = self.who(Who::Other(no.0 + 1)).filter(|twin| *twin != no)?;
        // MariaDB replicas that connect to an impostor of their source stop until an operator intervenes.
        let mysql = self.fleet.server(no).flavor() == Flavor::MySql;
        if self.is_strange(no) || self.is_strange(twin) || (self.primary() == Some(no) && !mysql) {
            return None;
        }
        let stranger = self.stranger(no, twin, guise);
        let now = self.now;
        let before = self.fleet.put_in(no, stranger, now);
        self.came(&[no]);
        Some(Box::new(move |world| {
            drop(world.fleet.put_in(no, before, world.now));
            world.start_whom_it_refused(no);
            world.left(&[no])
        }))
    }

    /// Swaps the addresses of two replicas.
    pub fn swap_servers(&mut self, a: Who, b: Who) -> Option<Undo> {
        let (a, b) = (self.who(a)?, self.who(b)?);
        let primary = self.primary();
        let taken = |no: ServerNo| self.is_strange(no) || primary == Some(no);
        if a == b || taken(a) || taken(b) {
            return None;
        }
        self.fleet.swap(a, b, self.now);
        self.came(&[a, b]);
        Some(Box::new(move |world| {
            world.fleet.swap(a, b, world.now);
            world.left(&[a, b])
        }))
    }

    /// Restarts the receivers that the impostor rejected, as the operator who restores the real server would.
    /// They do not recover automatically.
    fn start_whom_it_refused(&mut self, source: ServerNo) {
        let address = self.fleet.server(source).spec.address.clone();
        let was_refused =
            |channel: &Channel| channel.options.source == address && channel.receiver_error.is_some();
        for no in (0..self.fleet.servers().len()).map(ServerNo) {
            if self.fleet.server(no).channels.iter().any(was_refused) {
                self.person_starts_receiver(no);
            }
        }
    }

    fn stranger(&self, no: ServerNo, twin: ServerNo, guise: Guise) -> SimServer {
        let (old, other) = (&self.fleet.server(no).spec, self.fleet.server(twin));
        let mut spec = ServerSpec { address: old.address.clone(), ..other.spec.clone() };
        let number = 90 + no.0 as u32;
        let fresh = ServerSpec::ordinary(spec.flavor, number);
        match guise {
            Guise::Restored => {
                // A MariaDB server with the member's address, data and `server_id` counts as that member
                // (docs/failover.md).
                let server_id = if spec.flavor == Flavor::MySql { old.server_id } else { number };
                (spec.server_id, spec.uuid, spec.uid) = (server_id, fresh.uuid, fresh.uid);
            }
            Guise::Empty => (spec.server_id, spec.uuid, spec.uid) = (number, fresh.uuid, fresh.uid),
            Guise::Twin => {}
        }
        spec.config =
            Config { read_only: true, super_read_only: spec.flavor == Flavor::MySql, ..Config::default() };
        let mut server = SimServer::new(spec);
        if guise == Guise::Empty {
            return server;
        }
        server.log = other.log.restored_on(&server.spec);
        let primary = self.primary().filter(|primary| *primary != no && guise == Guise::Restored);
        if let Some(primary) = primary {
            let source = self.fleet.server(primary).spec.address.clone();
            server.replicate_from(&ChangeSource {
                source,
                heartbeat_ms: 500,
                connect_retry_s: 1,
                sets_auto_position: true,
            });
        }
        server
    }

    fn is_strange(&self, no: ServerNo) -> bool {
        self.strangers.since(no).is_some()
    }

    fn came(&mut self, servers: &[ServerNo]) {
        for server in servers.iter().copied() {
            self.strangers.there.push(Stranger { server, since: self.now });
            self.fleet.spy(server, true);
            self.restarted.insert(server);
        }
        self.counts.reach("identity changed");
        if self.group.state.clusters.values().any(|cluster| cluster.slot.is_some()) {
            self.counts.reach("identity changed mid-recovery");
        }
    }

    fn left(&mut self, servers: &[ServerNo]) -> bool {
        let all = std::mem::take(&mut self.strangers.there).into_iter();
        let (gone, there): (Vec<_>, Vec<_>) = all.partition(|stranger| servers.contains(&stranger.server));
        self.strangers.there = there;
        self.strangers.gone.extend(gone.into_iter().map(|stranger| (stranger, self.now)));
        servers.iter().for_each(|server| self.fleet.spy(*server, false));
        true
    }
}
