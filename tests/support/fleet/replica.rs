//! Replication statements, and the applier.

use quorate_model::{gtid::GtidSet, server::Flavor};

use super::{
    binlog::{FIRST_EVENT, Position},
    channel::{Channel, Receiver},
    execute::{Progress, fail, ok},
    log::Conflict,
    position::Positions,
    server::{Effect, SimServer},
    session::Wait,
    statement::{BackupLock, ChangeSource, Thread, code},
};

/// Duration of STOP REPLICA on MySQL while the receiver connects to a silent host (measured 2.0-2.25 s on
/// 9.7).
const SLOW_STOP_MS: u64 = 2_000;
/// How long a MySQL applier that is told to stop waits for the rest of an incomplete transaction.
const INCOMPLETE_WAIT_MS: u64 = 60_000;
/// How long `STOP` waits for that with the shortest `rpl_stop_replica_timeout`.
const SHORT_STOP_MS: u64 = 4_100;

impl SimServer {
    fn no_channel(&self, name: &str) -> Progress {
        match (self.flavor(), name) {
            (Flavor::MySql, "") => fail(
                code::NOT_CONFIGURED,
                "This operation cannot be performed, the server is not configured as replica",
            ),
            (Flavor::MySql, _) => fail(code::NO_CHANNEL, format!("Replica channel '{name}' does not exist.")),
            (Flavor::MariaDb, "") => {
                fail(code::NOT_CONFIGURED, "Misconfigured slave: MASTER_HOST was not set")
            }
            (Flavor::MariaDb, _) => {
                fail(code::NO_CONNECTION, format!("There is no master connection '{name}'"))
            }
        }
    }

    /// START REPLICA.
    pub(super) fn start_replica(&mut self, name: &str, thread: Thread, now_ms: u64) -> Progress {
        let flavor = self.flavor();
        let applied = self.log.slave_pos().clone();
        if self.channel(name).is_none() {
            return self.no_channel(name);
        }
        let Some(channel) = self.channel_mut(name) else { return ok() };
        if flavor == Flavor::MariaDb && channel.is_stopped() && channel.positions.is_none() {
            // Measured on 10.11: what was received and not applied is deleted, without an error.
            channel.discard_relay(applied);
        }
        if thread.receiver() && channel.receiver == Receiver::Stopped {
            channel.receiver = Receiver::Waiting(now_ms);
            channel.receiver_error = None;
            channel.heartbeats = Default::default();
        }
        if thread.applier() && !channel.applier_running {
            channel.applier_running = true;
            channel.applier_error = None;
            channel.positions.iter_mut().for_each(|positions| positions.until = None);
        }
        self.effects.push(Effect::Wake(now_ms));
        ok()
    }

    /// START REPLICA UNTIL. An applier that already runs ignores the position.
    pub(super) fn start_until(&mut self, name: &str, until: Position, now_ms: u64) -> Progress {
        let was_running = self.channel(name).is_some_and(|channel| channel.applier_running);
        let progress = self.start_replica(name, Thread::Both, now_ms);
        let positions = self.channel_mut(name).and_then(|channel| channel.positions.as_mut());
        positions.filter(|_| !was_running).into_iter().for_each(|positions| positions.until = Some(until));
        progress
    }

    /// STOP REPLICA.
    pub(super) fn stop_replica(
        &mut self,
        name: &str,
        thread: Thread,
        wait: Option<Wait>,
        now_ms: u64,
    ) -> Progress {
        let flavor = self.flavor();
        let Some(channel) = self.channel(name) else {
            return match (flavor, name) {
                // The default channel is always there.
                (_, "") => ok(),
                _ => self.no_channel(name),
            };
        };
        let slow = flavor == Flavor::MySql
            && thread.receiver()
            && matches!(channel.receiver, Receiver::Dialling(..))
            && channel.receiver_error.is_some();
        match wait {
            Some(Wait::SlowStop(at)) if now_ms < at => return Progress::Wait(Wait::SlowStop(at)),
            None if slow => return Progress::Wait(Wait::SlowStop(now_ms + SLOW_STOP_MS)),
            _ => {}
        }
        let locked = flavor == Flavor::MySql && self.is_locked_for_backup(BackupLock::Instance);
        if locked && thread.applier() && channel.applier_running {
            return fail(
                code::LOCKED_FOR_BACKUP,
                "Cannot stop the replica SQL thread while the instance is locked",
            );
        }
        let limit_ms = if self.has_short_stop_timeout { SHORT_STOP_MS } else { INCOMPLETE_WAIT_MS };
        let Some(channel) = self.channel_mut(name) else { return ok() };
        if flavor == Flavor::MySql && thread.applier() && channel.is_inside_incomplete() {
            let gives_up_ms = *channel.gives_up_ms.get_or_insert(now_ms + INCOMPLETE_WAIT_MS);
            self.effects.push(Effect::Wake(gives_up_ms));
            return match wait {
                Some(Wait::ApplierStop(at)) if now_ms >= at => {
                    fail(code::STOP_TIMED_OUT, "STOP REPLICA command execution is incomplete")
                }
                Some(wait @ Wait::ApplierStop(_)) => Progress::Wait(wait),
                _ => Progress::Wait(Wait::ApplierStop(now_ms + limit_ms)),
            };
        }
        if thread.applier() {
            channel.gives_up_ms = None;
            channel.applier_running = false;
            channel.apply_at = None;
        }
        if thread.receiver() {
            let stream = channel.receiver.stream();
            channel.receiver = Receiver::Stopped;
            channel.heartbeats.settle(now_ms);
            channel.heartbeats.on = false;
            self.semi.replica_on = false;
            self.effects.extend(stream.map(Effect::CloseReceiver));
        }
        ok()
    }

    /// Kills the applier. On MySQL that takes SYSTEM_USER, which Quorate's documented grants lack.
    pub(super) fn kill_applier(&mut self) -> Progress {
        match self.flavor() {
            Flavor::MySql if self.spec.by_position.is_some() => {
                for channel in &mut self.channels {
                    (channel.applier_running, channel.apply_at, channel.gives_up_ms) = (false, None, None);
                }
                self.facts_stale = true;
                ok()
            }
            Flavor::MySql => fail(code::NOT_OWNER, "You are not owner of thread 1"),
            Flavor::MariaDb => self.stop_replica("", Thread::Applier, None, 0),
        }
    }

    /// Configures the default channel without starting it.
    pub fn replicate_from(&mut self, change: &ChangeSource) {
        drop(self.change_source("", change));
    }

    /// CHANGE REPLICATION SOURCE TO / CHANGE MASTER TO.
    pub(super) fn change_source(&mut self, name: &str, change: &ChangeSource) -> Progress {
        let (flavor, nothing) = (self.flavor(), GtidSet::empty(self.flavor()));
        if change.sets_auto_position && !self.spec.has_gtids() {
            return fail(
                code::NEEDS_GTIDS,
                "SOURCE_AUTO_POSITION = 1 cannot be used, because GTID_MODE = OFF",
            );
        }
        if change.position.is_some() {
            self.log.sync();
        }
        let Some(channel) = self.channel_mut(name) else {
            self.channels.push(Channel::new(name, change.clone(), nothing));
            self.facts_stale = true;
            return ok();
        };
        let code = if flavor == Flavor::MySql { code::CHANNEL_RUNS } else { code::MUST_STOP };
        if channel.receiver != Receiver::Stopped {
            return fail(code, "This operation cannot be performed with a running replica io thread");
        }
        let needs_applier_stopped =
            flavor == Flavor::MariaDb || change.sets_auto_position || change.position.is_some();
        if channel.applier_running && needs_applier_stopped {
            return fail(code, "This operation cannot be performed with a running replica sql thread");
        }
        if channel.is_stopped() {
            // MariaDB keeps showing the old received position until the channel is started.
            let is_shown = flavor == Flavor::MariaDb && channel.positions.is_none();
            let shown = if is_shown { channel.received.clone() } else { nothing };
            channel.discard_relay(shown);
        }
        if channel.options.source != change.source {
            channel.source_binlog = None;
            channel.source_identity = channel.source_identity.take().map(|(_, id)| (None, id));
        }
        if change.sets_auto_position || change.position.is_some() {
            channel.positions = change.position.map(Positions::new);
        }
        channel.options = change.clone();
        ok()
    }

    pub(super) fn change_position(&mut self, name: &str, position: Position) -> Progress {
        let Some(channel) = self.channel(name) else { return self.no_channel(name) };
        let change = ChangeSource { position: Some(position), ..channel.options.clone() };
        self.change_source(name, &change)
    }

    pub(super) fn change_port(&mut self, name: &str, port: u16) -> Progress {
        let Some(channel) = self.channel(name) else { return self.no_channel(name) };
        // Another source is read from its oldest binlog.
        let position = channel.positions.as_ref().map(|_| (0, FIRST_EVENT));
        let mut change = ChangeSource { sets_auto_position: false, position, ..channel.options.clone() };
        change.source.port = port;
        self.change_source(name, &change)
    }

    /// RESET REPLICA ALL.
    pub(super) fn reset_replica_all(&mut self, name: &str) -> Progress {
        let flavor = self.flavor();
        match self.channel(name) {
            None if name.is_empty() => ok(),
            None => self.no_channel(name),
            Some(channel) if !channel.is_stopped() => {
                let code = if flavor == Flavor::MySql { code::CHANNEL_RUNS } else { code::MUST_STOP };
                fail(code, "This operation cannot be performed as you have a running replica")
            }
            Some(_) => {
                self.channels.retain(|channel| !channel.name.eq_ignore_ascii_case(name));
                self.facts_stale = true;
                ok()
            }
        }
    }

    /// `SET GLOBAL gtid_slave_pos`.
    pub(super) fn set_gtid_slave_pos(&mut self, position: &str) -> Progress {
        if self.flavor() == Flavor::MySql {
            return fail(code::UNKNOWN_VARIABLE, "Unknown system variable 'gtid_slave_pos'");
        }
        if !self.channels.iter().all(Channel::is_stopped) {
            return fail(code::MUST_STOP, "This operation cannot be performed as you have a running slave");
        }
        self.facts_stale = true;
        match self.log.set_slave_pos(position) {
            Ok(()) => ok(),
            Err(why) => fail(code::POSITION_CONFLICT, why),
        }
    }

    /// Runs each applier until it is idle or must wait.
    pub(super) fn run_appliers(&mut self, now_ms: u64) {
        let held = self.applier_held || self.is_locked_for_backup(BackupLock::Writes);
        if !self.runs() || held || self.stalled {
            return;
        }
        for at in 0..self.channels.len() {
            while self.apply_next(at, now_ms) {}
        }
    }

    /// Applies a channel's next transaction if it is due, and returns whether it did.
    fn apply_next(&mut self, at: usize, now_ms: u64) -> bool {
        let (apply_ms, logged) = (self.spec.apply_ms, self.spec.log_bin && self.spec.log_replica_updates);
        let channel = &mut self.channels[at];
        if !channel.applier_running {
            return false;
        }
        if channel.gives_up_ms.is_some_and(|at_ms| at_ms <= now_ms || !channel.is_inside_incomplete()) {
            let error =
                (code::STOPPED_IN_TRANSACTION, "The applier was stopped inside a transaction".to_owned());
            channel.applier_error = channel.is_inside_incomplete().then_some(error);
            (channel.applier_running, channel.gives_up_ms, self.facts_stale) = (false, None, true);
            return false;
        }
        if let Some(positions) = &mut channel.positions {
            self.facts_stale |= positions.skip_to_next();
            if positions.has_reached_until() {
                (channel.applier_running, self.facts_stale) = (false, true);
                return false;
            }
        }
        let Some((_, txn)) = channel.relay.front() else { return false };
        let due =
            *channel.apply_at.get_or_insert_with(|| (now_ms + apply_ms).max(txn.at_ms + channel.delay_ms));
        if due > now_ms {
            self.effects.push(Effect::Wake(due));
            return false;
        }
        let (txn, history_length) = (txn.clone(), self.log.entries().len());
        let result = self.log.apply(&txn, logged, now_ms);
        self.facts_stale = true;
        let channel = &mut self.channels[at];
        channel.apply_at = None;
        match result {
            Ok(()) => {
                channel.relay.pop_front();
                channel.positions.iter_mut().for_each(|positions| positions.on_applied(history_length));
                true
            }
            Err(conflict) => {
                channel.applier_running = false;
                channel.applier_error = Some(applier_error(&conflict, &txn.gtid));
                false
            }
        }
    }
}

fn applier_error(conflict: &Conflict, gtid: &GtidSet) -> (u32, String) {
    match conflict {
        Conflict::Duplicate(row) => (
            u32::from(code::DUPLICATE),
            format!(
                "Could not execute Write_rows event on table app.t; Duplicate entry '{row}' for key 't.PRIMARY' ({gtid})"
            ),
        ),
        Conflict::OutOfOrder(gtid) => (
            u32::from(code::OUT_OF_ORDER),
            format!(
                "An attempt was made to binlog GTID {gtid} which would create an out-of-order sequence number, and gtid strict mode is enabled"
            ),
        ),
    }
}
