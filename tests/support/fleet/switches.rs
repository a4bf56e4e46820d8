//! `SET GLOBAL` for the read-only, offline-mode and semi-sync variables.

use super::channel::{Channel, Receiver};
use quorate_model::server::Flavor;

use super::{
    execute::{Progress, fail, ok},
    server::SimServer,
    session::Wait,
    spec::Account,
    statement::{Statement, code},
};

impl SimServer {
    /// Sets `read_only`, `super_read_only` or `offline_mode`.
    pub(super) fn switch(
        &mut self,
        id: u64,
        statement: &Statement,
        wait: Option<Wait>,
        now_ms: u64,
    ) -> Progress {
        let mysql = self.flavor() == Flavor::MySql;
        let mut after = self.switches;
        match statement {
            Statement::ReadOnly(on) => {
                after.read_only = *on;
                // MySQL 8.4 manual, 7.1.8: read_only=OFF switches super_read_only off too.
                after.super_read_only &= *on;
            }
            Statement::SuperReadOnly(on) if mysql => {
                after.super_read_only = *on;
                after.read_only |= *on;
            }
            Statement::OfflineMode(on) if mysql => return self.switch_offline_mode(id, *on),
            _ => return fail(code::UNKNOWN_VARIABLE, "Unknown system variable"),
        }
        let becomes_read_only = (after.read_only && !self.switches.read_only)
            || (after.super_read_only && !self.switches.super_read_only);
        if becomes_read_only && let Some(progress) = self.wait_for_writers(id, wait, now_ms) {
            return progress;
        }
        self.switches = after;
        self.facts_stale = true;
        ok()
    }

    /// Returns a wait or a timeout if other sessions are writing, because the global read lock waits for
    /// them.
    pub(super) fn wait_for_writers(&self, id: u64, wait: Option<Wait>, now_ms: u64) -> Option<Progress> {
        let is_stuck = |channel: &Channel| {
            channel.is_inside_incomplete() && !matches!(channel.receiver, Receiver::Running(_))
        };
        if !self.sessions.values().any(|other| other.id != id && other.blocks_switch())
            && !self.channels.iter().any(is_stuck)
        {
            return None;
        }
        let lock_wait_ms = self.sessions.get(&id).map_or(0, |session| session.lock_wait_ms);
        let until = match wait {
            Some(Wait::Switch(until)) => until,
            _ => now_ms.saturating_add(lock_wait_ms),
        };
        Some(match now_ms >= until {
            true => fail(code::LOCK_WAIT_OVER, "Lock wait timeout exceeded; try restarting transaction"),
            false => Progress::Wait(Wait::Switch(until)),
        })
    }

    /// Sets `offline_mode`. Enabling it disconnects unprivileged clients without an OK, including replicas.
    fn switch_offline_mode(&mut self, own: u64, on: bool) -> Progress {
        self.switches.offline = on;
        self.facts_stale = true;
        if on {
            let plain = |account: Account| !account.is_privileged();
            let cut: Vec<u64> =
                self.sessions.values().filter(|s| s.id != own && plain(s.account)).map(|s| s.id).collect();
            cut.into_iter().for_each(|id| self.kill_session(id, "The server is currently in offline mode"));
            let dumps: Vec<u64> = self.dumps.iter().map(|dump| dump.stream).collect();
            self.effects.extend(dumps.into_iter().map(super::server::Effect::CloseDump));
        }
        ok()
    }

    /// Sets or removes a persisted variable.
    pub(super) fn persist(&mut self, name: &str, value: Option<&str>, is_applied: bool) -> Progress {
        match value {
            Some(value) => self.persisted.insert(name.to_owned(), value.to_owned()),
            None => self.persisted.remove(name),
        };
        match (is_applied, name) {
            (true, "rpl_semi_sync_replica_enabled") => {
                self.set_semi_sync(&Statement::SemiSyncReplica(value == Some("ON")))
            }
            // The only other variable that the model has is `read_only`, which is persisted on a read-only server.
            _ => ok(),
        }
    }

    /// Sets a semi-sync variable.
    pub(super) fn set_semi_sync(&mut self, statement: &Statement) -> Progress {
        if !self.spec.has_semi_sync() {
            return fail(code::UNKNOWN_VARIABLE, "Unknown system variable");
        }
        self.facts_stale = true;
        match statement {
            Statement::SemiSyncSource(on) if *on && self.semi.source_enabled => {}
            Statement::SemiSyncSource(on) => self.switch_semi_sync_source(*on),
            Statement::SemiSyncTimeout(ms) => self.semi.source.timeout_ms = *ms,
            Statement::SemiSyncWaitNoReplica(on) => {
                self.semi.source.wait_no_replica = *on;
                self.fall_back_if_too_few();
            }
            Statement::SemiSyncWaitFor(_) if self.flavor() == Flavor::MariaDb => {
                return fail(code::UNKNOWN_VARIABLE, "Unknown system variable");
            }
            Statement::SemiSyncWaitFor(acks) => self.semi.source.wait_for = *acks,
            Statement::SemiSyncReplica(on) => {
                self.semi.replica_enabled = *on;
                self.semi.replica_on &= *on;
            }
            _ => {}
        }
        ok()
    }
}
