//! In-flight steps: how a step is sent to its server and takes effect, and which faults can happen to it.

use quorate::core::{replicated::State, step::Action};

use crate::{
    memo::Input,
    servers::{self, Ended, Life},
    world::{Flight, NODES, Origin, PAUSE_MS, Place, World},
};

/// What can happen to an in-flight step. All but the first two are faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum How {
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

impl How {
    pub const FAULTS: [Self; 4] = [Self::Refused, Self::Late, Self::HeardLate, Self::Twice];
}

impl World {
    /// Returns whether the in-flight step at index `at` can make progress now.
    pub fn may_move(&self, at: usize) -> bool {
        let flight = &self.flights[at];
        // A node has one session per server, and its steps use that session one at a time.
        let before = |(nth, other): (usize, &Flight)| {
            let waits = other.place == Place::Permitted && nth < at;
            let holds = !other.heard && matches!(other.place, Place::Sent | Place::Landed);
            other.node == flight.node && other.server == flight.server && (waits || holds)
        };
        let busy = self.flights.iter().enumerate().any(before);
        let sent = matches!(flight.place, Place::Sent | Place::Landed);
        let reaches = flight.place != Place::Asked || !self.nodes[flight.node].cut_off;
        sent || reaches && !busy
    }

    /// Advances the in-flight step at index `at`.
    pub fn move_flight(&mut self, at: usize, outcome: How) {
        let flight = self.flights.remove(at);
        if flight.place == Place::Landed {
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
    fn send(&mut self, mut flight: Flight) -> Result<Flight, (Flight, Ended)> {
        if flight.place == Place::Asked {
            let Some(asked) = self.receive(&flight) else {
                return Err((flight, Ended::Refused("the delegation is not valid")));
            };
            flight = asked;
        }
        if flight.place == Place::Sent {
            return Ok(flight);
        }
        if !flight.permitted(self.now_ms) {
            return Err((flight, Ended::Refused("the permit has expired")));
        }
        if flight.cleared {
            return Err((flight, Ended::Refused("the session is younger than the permit")));
        }
        let (node, server) = (flight.node, flight.server);
        match self.servers[server].life {
            Life::Dead => return Err((flight, Ended::Refused("connection refused"))),
            // The node's only session is blocked by an earlier statement, and a frozen server accepts no new
            // login.
            Life::Frozen
                if self
                    .flights
                    .iter()
                    .any(|f| f.node == node && f.server == server && f.place == Place::Sent) =>
            {
                return Err((flight, Ended::Refused("no session in time")));
            }
            _ => {}
        }
        if self.servers[server].up() && flight.step.action.changes() {
            // The node kills its own earlier session before it changes anything over the new one.
            self.flights
                .retain(|f| !(f.node == node && f.server == server && f.place == Place::Sent && f.heard));
        }
        flight.place = Place::Sent;
        Ok(flight)
    }

    /// Validates a delegated fence on the receiving node, as `daemon::peer` does, and starts its deadline.
    fn receive(&mut self, asked: &Flight) -> Option<Flight> {
        if !delegated(&self.state.value, asked) {
            return None;
        }
        let expires_ms = self.now_ms + self.state.value.policy.revoke_deadline_ms;
        Some(Flight { place: Place::Permitted, expires_ms, ..asked.clone() })
    }

    fn on_server(&mut self, flight: Flight, outcome: How) {
        if self.servers[flight.server].life == Life::Frozen {
            return match outcome {
                How::Refused => self.report(&flight, Ended::Refused("no session in time")),
                _ => self.left_behind(flight),
            };
        }
        match outcome {
            How::Ends => {
                let end = self.land(&flight);
                self.report(&flight, end);
            }
            How::LandsLate => drop(self.land(&flight)),
            How::Refused => self.report(&flight, Ended::Refused("the server returned an error")),
            How::Late => self.left_behind(flight),
            How::HeardLate => {
                let end = Some(self.land(&flight));
                self.flights.push(Flight { place: Place::Landed, end, ..flight });
            }
            How::Twice => {
                let end = self.land(&flight);
                self.flights.push(Flight { heard: true, ..flight.clone() });
                self.drop_harmless();
                self.report(&flight, end);
            }
        }
    }

    /// Reports a step's outcome as unknown, while its statement stays in transit or queued on the server.
    fn left_behind(&mut self, flight: Flight) {
        self.flights.push(Flight { heard: true, place: Place::Sent, ..flight.clone() });
        self.drop_harmless();
        self.report(&flight, Ended::Unknown("no answer"));
    }

    /// Forgets abandoned steps that have no lasting effect.
    pub fn drop_harmless(&mut self) {
        self.flights.retain(|f| !f.heard || servers::lasts(&f.step.action));
    }

    fn land(&mut self, flight: &Flight) -> Ended {
        self.check_landing(flight);
        match &flight.step.action {
            Action::KillPredecessors => self.clear(flight.node, flight.server, u64::MAX),
            // Stopping an IO thread first kills stale sessions, but only those of earlier terms, so that
            // fences delegated in this term survive. If the sender is gone, only the stop statement itself
            // takes effect.
            Action::StopReceiver { .. } if !flight.heard => {
                self.clear(flight.node, flight.server, flight.term)
            }
            _ => {}
        }
        let end = servers::carry_out(&mut self.servers, flight.server, &flight.step.action);
        self.check_servers();
        end
    }

    /// Kills the other nodes' sessions on a server, which cancels their steps that were permitted in terms
    /// before `term`.
    pub fn clear(&mut self, node: usize, server: usize, term: u64) {
        let (killed, rest): (Vec<Flight>, Vec<Flight>) = std::mem::take(&mut self.flights)
            .into_iter()
            .partition(|f| f.server == server && f.node != node && f.term < term && f.place == Place::Sent);
        self.flights = rest;
        for flight in &mut self.flights {
            flight.cleared |= flight.server == server
                && flight.node != node
                && flight.term < term
                && flight.place == Place::Permitted;
        }
        for flight in killed {
            self.report(&flight, Ended::Unknown("its session was killed"));
        }
    }

    /// Advances time past every deadline. A partitioned node may also be stalled, so its unsent steps are
    /// kept: only the expiry of their permits stops them.
    pub fn pause(&mut self) {
        self.now_ms += PAUSE_MS;
        let kept =
            |world: &Self, f: &Flight| f.heard || f.place == Place::Permitted && world.nodes[f.node].cut_off;
        let all = std::mem::take(&mut self.flights);
        let (kept, bounded): (Vec<Flight>, Vec<Flight>) = all.into_iter().partition(|f| kept(self, f));
        self.flights = kept;
        let goes_on = bounded.iter().filter(|f| matches!(f.place, Place::Asked | Place::Sent));
        self.flights.extend(goes_on.map(|f| Flight { heard: true, ..f.clone() }));
        self.drop_harmless();
        for flight in bounded {
            let end = match flight.place {
                Place::Permitted => Ended::Refused("not begun in time"),
                _ => Ended::Unknown("no answer in time"),
            };
            self.report(&flight, end);
        }
        for node in 0..NODES {
            self.tell(node, Input::Tick, 0);
        }
    }

    /// Returns whether no step can finish right now, so that time can pass without a slowness fault.
    pub fn at_rest(&self) -> bool {
        let moves = |(at, flight): (usize, &Flight)| {
            let stuck = flight.place == Place::Sent && self.servers[flight.server].life == Life::Frozen;
            let node = &self.nodes[flight.node];
            !flight.heard && !stuck && !node.cut_off && self.may_move(at)
        };
        !self.flights.iter().enumerate().any(moves)
    }

    /// Kills a server's process, and with it all sessions on that server.
    pub fn die(&mut self, server: usize) {
        self.servers[server].life = Life::Dead;
        self.memory.died = true;
        let (gone, rest): (Vec<Flight>, Vec<Flight>) = std::mem::take(&mut self.flights)
            .into_iter()
            .partition(|f| f.server == server && f.place == Place::Sent);
        self.flights = rest;
        for flight in gone {
            self.report(&flight, Ended::Unknown("the connection ended"));
        }
    }
}

/// Mirrors the check of a delegated fence in `daemon::peer`: its recovery is running, is not being rolled
/// back, and is owned in the same term.
fn delegated(state: &State, asked: &Flight) -> bool {
    let Origin::Fence { .. } = asked.origin else { return false };
    let recovery = state.recoveries.get(&asked.under);
    recovery.is_some_and(|r| r.running() && !r.undoing() && r.owner.1 == asked.term)
}
