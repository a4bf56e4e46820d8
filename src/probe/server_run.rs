//! Tells a restart of a server from a step of its clock.
//!
//! `Uptime` is the server's clock minus the time that it noted at its start, so it falls when the clock is set back. Two
//! things do not depend on the clock: a connection does not outlive its server's process, and connection ids only grow
//! within one run. The prober uses them to report an uptime that falls only at a restart.

use quorate_model::facts::{RESTART_DETECTABLE_UPTIME_S, ServerFacts, is_same_start};

/// The connection over which a server was read.
#[derive(Debug, Clone, Copy)]
pub(super) enum Connection {
    /// The server had been read over it before.
    Unbroken,
    New {
        id: Option<u32>,
        /// [`ServerRun::highest_connection`] when the attempt began.
        earlier: Option<u32>,
    },
}

/// What the prober knows about the current run of its server.
#[derive(Debug, Default)]
pub(super) struct ServerRun {
    started_at_s: Option<u64>,
    /// The highest uptime that the server has reported.
    uptime_s: Option<u64>,
    highest_connection: Option<u32>,
}

impl ServerRun {
    pub(super) fn highest_connection(&self) -> Option<u32> {
        self.highest_connection
    }

    /// Takes note of a reading, and raises its uptime to that of earlier readings of the same run.
    pub(super) fn follow(&mut self, facts: &mut ServerFacts, connection: Connection) {
        if !self.includes(facts, connection) {
            *self = Self { started_at_s: facts.started_at_s, ..Self::default() };
        }
        if let Connection::New { id, .. } = connection {
            self.highest_connection = self.highest_connection.max(id);
        }
        self.uptime_s = self.uptime_s.max(facts.uptime_s);
        facts.uptime_s = self.uptime_s;
    }

    fn includes(&self, facts: &ServerFacts, connection: Connection) -> bool {
        let has_same_start =
            self.started_at_s.zip(facts.started_at_s).is_some_and(|(one, other)| is_same_start(one, other));
        let Connection::New { id, earlier } = connection else { return has_same_start };
        // Two starts within seconds have the same start time, and the second run may soon have had more connections.
        let may_be_quick_restart =
            self.uptime_s < Some(RESTART_DETECTABLE_UPTIME_S) && facts.uptime_s < self.uptime_s;
        has_same_start && id > earlier && !may_be_quick_restart
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::samples;
    use quorate_model::server::Flavor;

    #[test]
    fn the_uptime_falls_at_a_restart_and_not_with_the_clock() {
        let new = |id| Connection::New { id: Some(id), earlier: Some(50) };
        // The first uptime, and the second reading: its connection, start time and uptime. Then the uptime to report.
        for (first_s, connection, started_at_s, uptime_s, expected_s) in [
            (100, Connection::Unbroken, 1_000, Some(97), 100),
            (100, Connection::Unbroken, 1_000, None, 100),
            (2, Connection::Unbroken, 1_000, Some(0), 2),
            (100, new(51), 1_000, Some(40), 100),
            (100, new(51), 1_000, Some(101), 101),
            (100, new(51), 1_101, Some(1), 1),
            (100, new(9), 1_000, Some(1), 1),
            (2, new(51), 1_002, Some(0), 0),
        ] {
            let mut run = ServerRun::default();
            let mut facts = ServerFacts {
                started_at_s: Some(1_000),
                uptime_s: Some(first_s),
                ..samples::facts(Flavor::MySql, 1)
            };
            run.follow(&mut facts, Connection::New { id: Some(50), earlier: None });
            (facts.started_at_s, facts.uptime_s) = (Some(started_at_s), uptime_s);
            run.follow(&mut facts, connection);
            assert_eq!(
                facts.uptime_s,
                Some(expected_s),
                "{first_s} {connection:?} {started_at_s} {uptime_s:?}"
            );
        }
    }
}
