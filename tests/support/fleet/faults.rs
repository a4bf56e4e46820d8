//! Faults and manual interventions on a simulated server. Each takes effect at `now_ms`.

use super::{
    Fleet, Item,
    channel::Receiver,
    net::ServerNo,
    server::{Process, SimServer},
    spec::Config,
    statement::{BackupLock, Thread},
};

/// How a process ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kill {
    /// SIGKILL: the kernel closes its sockets and keeps what was written.
    Process,
    /// The machine dies: peers are not notified, and nothing responds until it restarts.
    Machine,
    /// Like `Machine`, and recent writes are lost unless `sync_binlog` is 1.
    Power {
        /// Writes from the last this many milliseconds are lost.
        lost_ms: u64,
    },
}

impl Fleet {
    /// Kills the server's process.
    pub fn kill(&mut self, no: ServerNo, how: Kill, now_ms: u64) {
        self.set_time(now_ms);
        let server = &mut self.servers[no.0];
        if let Kill::Power { lost_ms } = how {
            server.power_failed = true;
            server.power_failed_ms = Some(now_ms);
            if server.spec.sync_binlog != 1 && server.process != Process::Down {
                server.log.lose_after(now_ms.saturating_sub(lost_ms));
                let positions = server.channels.iter_mut().filter_map(|channel| channel.positions.as_mut());
                positions.for_each(|positions| positions.loss(server.log.entries().len()));
            }
        }
        server.machine_off = how != Kill::Process;
        self.end_process(no);
    }

    /// Starts `other` at this server's address, and returns the previous server with its process ended.
    pub fn replace_server(&mut self, no: ServerNo, mut other: SimServer, now_ms: u64) -> SimServer {
        self.set_time(now_ms);
        let server = &mut self.servers[no.0];
        server.machine_off = false;
        self.end_process(no);
        let server = &mut self.servers[no.0];
        other.spec.address = server.spec.address.clone();
        other.spec.datacenter.clone_from(&server.spec.datacenter);
        // Keep the pending disconnect notices, and do not reuse connection ids.
        other.effects.append(&mut server.effects);
        other.next_id = other.next_id.max(server.next_id);
        (other.frozen, other.machine_off, other.stalled) = (false, false, false);
        other.external_connections = 0;
        other.process = Process::Starting(now_ms + other.spec.startup_ms);
        let before = std::mem::replace(server, other);
        self.changed(no);
        before
    }

    /// Swaps the addresses of two servers.
    pub fn swap(&mut self, a: ServerNo, b: ServerNo, now_ms: u64) {
        let spec = self.servers[b.0].spec.clone();
        let first = self.replace_server(a, SimServer::new(spec), now_ms);
        let second = self.replace_server(b, first, now_ms);
        drop(self.replace_server(a, second, now_ms));
    }

    /// Starts or stops recording the statements that executor sessions complete on a server.
    pub fn record_statements(&mut self, no: ServerNo, on: bool) {
        self.servers[no.0].recorded = on.then(Vec::new);
    }

    pub(super) fn end_process(&mut self, no: ServerNo) {
        self.servers[no.0].die();
        self.heartbeats_stale = true;
        self.due(Item::Ended(no));
        self.due(Item::Server(no));
        self.schedule_streams_of(no);
    }

    /// Restarts the process and its machine. The server responds after its startup time. A running shutdown
    /// completes first.
    pub fn restart(&mut self, no: ServerNo, now_ms: u64) {
        self.set_time(now_ms);
        if matches!(self.servers[no.0].process, Process::Leaving(_)) {
            self.end_process(no);
        }
        let server = &mut self.servers[no.0];
        server.machine_off = false;
        if server.process == Process::Down {
            let at = now_ms + server.spec.startup_ms;
            server.process = Process::Starting(at);
            self.due(Item::Server(no));
        }
    }

    /// A clean SHUTDOWN. Clients are disconnected at once, and replicas after `replicas_for_ms` (up to 8 s on
    /// real MySQL).
    pub fn shut_down(&mut self, no: ServerNo, replicas_for_ms: u64, now_ms: u64) {
        self.set_time(now_ms);
        let server = &mut self.servers[no.0];
        if server.process == Process::Up {
            server.close_clients("Server shutdown in progress: end of stream");
            server.process = Process::Leaving(now_ms + replicas_for_ms);
            self.heartbeats_stale = true;
            self.due(Item::Server(no));
        }
    }

    /// Freezes the process, like SIGSTOP.
    pub fn freeze(&mut self, no: ServerNo, now_ms: u64) {
        self.set_time(now_ms);
        self.count_heartbeats();
        self.servers[no.0].frozen = self.servers[no.0].process != Process::Down;
        self.heartbeats_stale = true;
    }

    /// Resumes the process, like SIGCONT. Statements sent in the meantime are executed.
    pub fn thaw(&mut self, no: ServerNo, now_ms: u64) {
        self.set_time(now_ms);
        self.servers[no.0].frozen = false;
        self.changed(no);
    }

    /// Hangs the disk: writes block and reads continue.
    pub fn stall(&mut self, no: ServerNo, now_ms: u64) {
        self.set_time(now_ms);
        self.servers[no.0].stalled = true;
    }

    /// Unblocks the disk.
    pub fn unstall(&mut self, no: ServerNo, now_ms: u64) {
        self.set_time(now_ms);
        self.servers[no.0].stalled = false;
        self.changed(no);
    }

    /// Sets the number of connections held by clients outside the simulation.
    pub fn occupy(&mut self, no: ServerNo, connections: u32, now_ms: u64) {
        self.alter(no, now_ms, |server| server.external_connections = connections);
    }

    /// Uses up all of the server's connections.
    pub fn saturate(&mut self, no: ServerNo, now_ms: u64) {
        self.alter(no, now_ms, |server| {
            let own = server.connected() - server.external_connections;
            server.external_connections = (server.max_connections() + 1).saturating_sub(own);
        });
    }

    /// Sets the time that the applier needs per transaction.
    pub fn slow_applier(&mut self, no: ServerNo, apply_ms: u64, now_ms: u64) {
        self.alter(no, now_ms, |server| server.spec.apply_ms = apply_ms);
    }

    /// Blocks or unblocks the appliers, as a row lock would.
    pub fn hold_applier(&mut self, no: ServerNo, held: bool, now_ms: u64) {
        self.alter(no, now_ms, |server| server.applier_held = held);
    }

    /// Takes or releases a backup lock.
    pub fn lock_for_backup(&mut self, no: ServerNo, lock: Option<BackupLock>, now_ms: u64) {
        self.alter(no, now_ms, |server| server.backup = lock);
    }

    /// Sets `SOURCE_DELAY` on every channel.
    pub fn delay_applier(&mut self, no: ServerNo, delay_ms: u64, now_ms: u64) {
        self.alter(no, now_ms, |server| server.channels.iter_mut().for_each(|c| c.delay_ms = delay_ms));
    }

    /// Writes an errant transaction despite `read_only`, under the server's own GTID.
    pub fn write_errant(&mut self, no: ServerNo, row: u64, now_ms: u64) {
        self.write_errant_as(no, row, !self.server(no).channels.is_empty(), now_ms);
    }

    /// Like [`Self::write_errant`]. `is_local` says whether the write counts as one that was made on a replica.
    pub fn write_errant_as(&mut self, no: ServerNo, row: u64, is_local: bool, now_ms: u64) {
        self.alter(no, now_ms, |server| {
            let index = server.log.write(super::log::Payload::Rows(vec![row]), is_local, now_ms);
            server.log.commit(index);
        });
    }

    /// Writes a row without logging it. The applier fails if the source later writes the same row.
    pub fn write_unlogged(&mut self, no: ServerNo, row: u64, now_ms: u64) {
        self.alter(no, now_ms, |server| server.log.write_unlogged(row));
    }

    /// Stops replication threads on every channel, as an operator would.
    pub fn stop_threads(&mut self, no: ServerNo, thread: Thread, now_ms: u64) {
        self.each_channel(no, now_ms, |server, name| drop(server.stop_replica(name, thread, None, now_ms)));
    }

    /// Starts replication threads on every channel, as an operator would.
    pub fn start_threads(&mut self, no: ServerNo, thread: Thread, now_ms: u64) {
        self.each_channel(no, now_ms, |server, name| drop(server.start_replica(name, thread, now_ms)));
    }

    /// Sets the semi-sync timeout, as an operator would.
    pub fn set_semi_sync_timeout(&mut self, no: ServerNo, timeout_ms: u64, now_ms: u64) {
        self.alter(no, now_ms, |server| server.semi.source.timeout_ms = timeout_ms);
    }

    /// Enables the replica side of semi-sync by hand, and restarts the receiver so that it takes effect.
    pub fn enable_semi_sync_replica(&mut self, no: ServerNo, now_ms: u64) {
        self.alter(no, now_ms, |server| server.semi.replica_enabled = true);
        self.stop_threads(no, Thread::Receiver, now_ms);
        self.start_threads(no, Thread::Receiver, now_ms);
    }

    /// Changes the configuration file, which takes effect at the next start.
    pub fn edit_config_file(&mut self, no: ServerNo, edit: impl FnOnce(&mut Config)) {
        edit(&mut self.servers[no.0].spec.config);
    }

    /// Returns whether a replica's packet to `source` has awaited retransmission since `since_ms`. After a
    /// partition that can take two minutes.
    pub fn was_ack_delayed(&self, source: ServerNo, since_ms: u64) -> bool {
        self.streams.iter().any(|stream| stream.was_ack_delayed(source, since_ms))
    }

    /// Sets `read_only` without waiting for writers.
    pub fn set_read_only(&mut self, no: ServerNo, on: bool, now_ms: u64) {
        self.alter(no, now_ms, |server| {
            server.switches.read_only = on;
            server.switches.super_read_only = on && server.flavor() == quorate_model::server::Flavor::MySql;
        });
    }

    /// Purges all binlog files.
    pub fn purge_binlogs(&mut self, no: ServerNo, now_ms: u64) {
        self.alter(no, now_ms, |server| server.log.purge());
    }

    fn each_channel(&mut self, no: ServerNo, now_ms: u64, act: impl Fn(&mut SimServer, &str)) {
        self.alter(no, now_ms, |server| {
            let names: Vec<String> = server.channels.iter().map(|channel| channel.name.clone()).collect();
            names.iter().for_each(|name| act(server, name));
        });
    }

    fn alter(&mut self, no: ServerNo, now_ms: u64, alter: impl FnOnce(&mut SimServer)) {
        self.set_time(now_ms);
        alter(&mut self.servers[no.0]);
        self.changed(no);
    }

    fn changed(&mut self, no: ServerNo) {
        self.servers[no.0].facts_stale = true;
        self.heartbeats_stale = true;
        self.due(Item::Server(no));
        self.schedule_streams_of(no);
    }

    fn count_heartbeats(&mut self) {
        for server in &mut self.servers {
            let running = server.channels.iter_mut().filter(|c| matches!(c.receiver, Receiver::Running(_)));
            running.for_each(|channel| channel.heartbeats.settle(self.now_ms));
        }
    }
}
