//! P21: in the recommended setup, writes are back soon after every host is, without an operator. This check reads only
//! the servers and the clients, and has no excuses.

use super::Check;
use crate::{trace::Event, world::World};

const BOUND_MS: u64 = 20_000;

#[derive(Default)]
pub struct Returns {
    /// When a host was last seen down, or a write was last acknowledged.
    last_ms: u64,
}

impl Returns {
    fn check(&mut self, at: u64, world: &World) -> Result<(), String> {
        let is_all_up = world.fleet.servers().iter().all(|server| server.runs())
            && world.nodes.keys().all(|node| world.runs(*node));
        let is_late = is_all_up && at > self.last_ms + BOUND_MS;
        if is_late || !is_all_up {
            self.last_ms = at;
        }
        match is_late {
            true => Err(format!("every host is up, but no write was acknowledged for {BOUND_MS} ms")),
            false => Ok(()),
        }
    }
}

impl Check for Returns {
    fn id(&self) -> &'static str {
        "P21 writes are back when the hosts are"
    }

    fn on_event(&mut self, at: u64, event: &Event, world: &World) -> Result<(), String> {
        let result = self.check(at, world);
        if matches!(event, Event::Acknowledged { .. }) {
            self.last_ms = at;
        }
        result
    }

    fn end(&mut self, world: &World) -> Result<(), String> {
        self.check(world.now, world)?;
        match world.fleet.servers().iter().position(|it| it.max_connections() != it.spec.max_connections) {
            Some(no) => Err(format!("max_connections of server {no} was not restored")),
            None => Ok(()),
        }
    }
}
