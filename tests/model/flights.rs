//! In-flight steps: how a step is sent to its server and takes effect, and which faults can happen to it.

use quorate_core::{replicated::State, step::Action};

use crate::{
    memo::Input,
    servers::{self, ProcessState, StepResult},
    world::{InFlightStep, NODES, Origin, PAUSE_MS, Progress, World},
};

/// What can happen to an in-flight step. All but the first two are faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StepOutcome {
    /// The step is sent, takes effect and is reported, unless a normal check refuses it.
    Ends,
    /// The step takes effect after its sender has stopped waiting.
    LandsLate,
    /// The server returns an error.
    Refused,
    /// The sender times out. The step may take effect at any later time, or never.
    Late,
    /// The step takes effect, but its result arrives later.
    HeardLate,
    /// The step takes effect and is reported, and may later take effect a second time.
    Twice,
}

impl StepOutcome {
    pub const FAULTS: [Self; 4] = [Self::Refused, Self::Late, Self::HeardLate, Self::Twice];
}

impl World {
    /// Returns whether the in-flight step at index `at` can make progress now.
    pub fn may_move(&self, at: usize) -> bool {
        let flight = &self.flights[at];
        // A node has one session per server, and its steps use that session one at a time.
        let before = |(nth, other): (usize, &InFlightStep)| {
            let waits = other.progress == Progress::Permitted && nth < at;
            let holds = !other.abandoned && matches!(other.progress, Progress::Sent | Progress::Landed);
            other.node == flight.node && other.server == flight.server && (waits || holds)
        };
        let busy = self.flights.iter().enumerate().any(before);
        let sent = matches!(flight.progress, Progress::Sent | Progress::Landed);
        let reaches = flight.progress != Progress::Asked || !self.nodes[flight.node].cut_off;
        sent || reaches && !busy
    }

    /// Advances the in-flight step at index `at`.
    pub fn move_flight(&mut self, at: usize, outcome: StepOutcome) {
        let flight = self.flights.remove(at);
        if flight.progress == Progress::Landed {
            let end = flight.end.expect("a step that took effect has a result");
            return self.report(&flight, end);
        }
        match self.send(flight) {
            Ok(sent) => self.on_server(sent, outcome),
            Err((flight, end)) => self.report(&flight, end),
        }
    }

    /// Sends a step to its server after checking delegation, permit and session. Returns the refusal if a
    /// check fails.
    fn send(&mut self, mut flight: InFlightStep) -> Result<InFlightStep, (InFlightStep, StepResult)> {
        if flight.progress == Progress::Asked {
            let Some(asked) = self.receive(&flight) else {
                return Err((flight, StepResult::Refused("the delegation is not valid")));
            };
            flight = asked;
        }
        if flight.progress == Progress::Sent {
            return Ok(flight);
        }
        if !flight.permitted(self.now_ms) {
            return Err((flight, StepResult::Refused("the permit has expired")));
        }
        if flight.cleared {
            return Err((flight, StepResult::Refused("the session is younger than the permit")));
        }
        let (node, server) = (flight.node, flight.server);
        match self.servers[server].life {
            ProcessState::Dead => return Err((flight, StepResult::Refused("connection refused"))),
            // The node's only session is blocked by an earlier statement, and a frozen server accepts no new
            // login.
            ProcessState::Frozen
                if self
                    .flights
                    .iter()
                    .any(|f| f.node == node && f.server == server && f.progress == Progress::Sent) =>
            {
                return Err((flight, StepResult::Refused("no session in time")));
            }
            _ => {}
        }
        if self.servers[server].up() && flight.step.action.changes() {
            // The node kills its own earlier session before it changes anything over the new one.
            self.flights.retain(|f| {
                !(f.node == node && f.server == server && f.progress == Progress::Sent && f.abandoned)
            });
        }
        flight.progress = Progress::Sent;
        Ok(flight)
    }

    /// Validates a delegated fence on the receiving node, as `daemon::peer` does, and starts its deadline.
    fn receive(&mut self, asked: &InFlightStep) -> Option<InFlightStep> {
        if !delegated(&self.state.value, asked) {
            return None;
        }
        let expires_ms = self.now_ms + self.state.value.policy.revoke_deadline_ms;
        Some(InFlightStep { progress: Progress::Permitted, expires_ms, ..asked.clone() })
    }

    fn on_server(&mut self, flight: InFlightStep, outcome: StepOutcome) {
        if self.servers[flight.server].life == ProcessState::Frozen {
            return match outcome {
                StepOutcome::Refused => self.report(&flight, StepResult::Refused("no session in time")),
                _ => self.abandon(flight),
            };
        }
        match outcome {
            StepOutcome::Ends => {
                let end = self.land(&flight);
                self.report(&flight, end);
            }
            StepOutcome::LandsLate => drop(self.land(&flight)),
            StepOutcome::Refused => self.report(&flight, StepResult::Refused("the server returned an error")),
            StepOutcome::Late => self.abandon(flight),
            StepOutcome::HeardLate => {
                let end = Some(self.land(&flight));
                self.flights.push(InFlightStep { progress: Progress::Landed, end, ..flight });
            }
            StepOutcome::Twice => {
                let end = self.land(&flight);
                self.flights.push(InFlightStep { abandoned: true, ..flight.clone() });
                self.drop_harmless();
                self.report(&flight, end);
            }
        }
    }

    /// Reports a step's outcome as unknown, while its statement stays in transit or queued on the server.
    fn abandon(&mut self, flight: InFlightStep) {
        self.flights.push(InFlightStep { abandoned: true, progress: Progress::Sent, ..flight.clone() });
        self.drop_harmless();
        self.report(&flight, StepResult::Unknown("no answer"));
    }

    /// Forgets abandoned steps that have no lasting effect.
    pub fn drop_harmless(&mut self) {
        self.flights.retain(|f| !f.abandoned || servers::has_lasting_effect(&f.step.action));
    }

    fn land(&mut self, flight: &InFlightStep) -> StepResult {
        self.check_landing(flight);
        match &flight.step.action {
            Action::KillPredecessors => self.kill_stale_sessions(flight.node, flight.server, u64::MAX),
            // Stopping an IO thread first kills stale sessions, but only those of earlier terms, so that
            // fences delegated in this term survive. If the sender is gone, only the stop statement itself
            // takes effect.
            Action::StopReceiver { .. } if !flight.abandoned => {
                self.kill_stale_sessions(flight.node, flight.server, flight.term)
            }
            _ => {}
        }
        let end = servers::carry_out(&mut self.servers, flight.server, &flight.step);
        self.check_servers();
        end
    }

    /// Kills the other nodes' sessions on a server, which cancels their steps that were permitted in terms
    /// before `term`.
    pub fn kill_stale_sessions(&mut self, node: usize, server: usize, term: u64) {
        let (killed, rest): (Vec<InFlightStep>, Vec<InFlightStep>) =
            std::mem::take(&mut self.flights).into_iter().partition(|f| {
                f.server == server && f.node != node && f.term < term && f.progress == Progress::Sent
            });
        self.flights = rest;
        for flight in &mut self.flights {
            flight.cleared |= flight.server == server
                && flight.node != node
                && flight.term < term
                && flight.progress == Progress::Permitted;
        }
        for flight in killed {
            self.report(&flight, StepResult::Unknown("its session was killed"));
        }
    }

    /// Advances time past every deadline. A partitioned node may also be stalled, so its unsent steps are
    /// kept: only the expiry of their permits stops them.
    pub fn expire_deadlines(&mut self) {
        self.now_ms += PAUSE_MS;
        let kept = |world: &Self, f: &InFlightStep| {
            f.abandoned || f.progress == Progress::Permitted && world.nodes[f.node].cut_off
        };
        let all = std::mem::take(&mut self.flights);
        let (kept, bounded): (Vec<InFlightStep>, Vec<InFlightStep>) =
            all.into_iter().partition(|f| kept(self, f));
        self.flights = kept;
        let goes_on = bounded.iter().filter(|f| matches!(f.progress, Progress::Asked | Progress::Sent));
        self.flights.extend(goes_on.map(|f| InFlightStep { abandoned: true, ..f.clone() }));
        self.drop_harmless();
        for flight in bounded {
            let end = match flight.progress {
                Progress::Permitted => StepResult::Refused("not begun in time"),
                _ => StepResult::Unknown("no answer in time"),
            };
            self.report(&flight, end);
        }
        for node in 0..NODES {
            self.deliver(node, Input::Tick, 0);
        }
    }

    /// Returns whether no step can finish right now, so that time can pass without a slowness fault.
    pub fn at_rest(&self) -> bool {
        let moves = |(at, flight): (usize, &InFlightStep)| {
            let stuck =
                flight.progress == Progress::Sent && self.servers[flight.server].life == ProcessState::Frozen;
            let node = &self.nodes[flight.node];
            !flight.abandoned && !stuck && !node.cut_off && self.may_move(at)
        };
        !self.flights.iter().enumerate().any(moves)
    }

    /// Kills a server's process, and with it all sessions on that server.
    pub fn die(&mut self, server: usize) {
        self.servers[server].life = ProcessState::Dead;
        self.history.died = true;
        let (gone, rest): (Vec<InFlightStep>, Vec<InFlightStep>) = std::mem::take(&mut self.flights)
            .into_iter()
            .partition(|f| f.server == server && f.progress == Progress::Sent);
        self.flights = rest;
        for flight in gone {
            self.report(&flight, StepResult::Unknown("the connection ended"));
        }
    }
}

/// Mirrors the check of a delegated fence in `daemon::peer`: its recovery is running, is not being rolled
/// back, and is owned in the same term.
fn delegated(state: &State, asked: &InFlightStep) -> bool {
    let Origin::Fence { .. } = asked.origin else { return false };
    let recovery = state.recoveries.get(&asked.permitted_by);
    recovery.is_some_and(|r| r.running() && !r.is_rolling_back() && r.owner.1 == asked.term)
}
