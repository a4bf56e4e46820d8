//! Keeps a part of a port's connections free of event streams. A stream holds its connection for as long as
//! its client likes, and load balancers take a database out of service when their health checks cannot
//! connect.

use std::sync::atomic::Ordering;

use tonic::{Status, codegen::http::Extensions};

use super::{Connections, remote};
use crate::limit::overloaded;

/// One in this many connections is kept for other requests.
const RESERVED_ONE_IN: usize = 4;

/// An open event stream. Dropping the permit releases its connection for other streams.
pub struct StreamPermit {
    connections: Connections,
    connection: u64,
}

impl Connections {
    /// Registers an event stream on the connection of a request, or refuses it with `OVERLOADED`. A client
    /// may keep the connection of a refused stream open, so that connection is closed as soon as a new one
    /// needs the room.
    pub fn open_stream(&self, request: &Extensions) -> Result<Option<StreamPermit>, Status> {
        let mut table = self.lock();
        let Some(connection) = remote(request).and_then(|from| table.connections.get(&from).cloned()) else {
            return Ok(None);
        };
        let max = self.0.max_connections - self.0.max_connections / RESERVED_ONE_IN;
        if table.streams.len() >= max && !table.streams.contains_key(&connection.number) {
            connection.stream_refused.store(true, Ordering::Relaxed);
            connection.has_request.store(false, Ordering::Relaxed);
            table.idle.insert(connection.number, connection);
            return Err(overloaded(max, "connections with event streams", "on this port"));
        }
        *table.streams.entry(connection.number).or_default() += 1;
        Ok(Some(StreamPermit { connections: self.clone(), connection: connection.number }))
    }
}

impl Drop for StreamPermit {
    fn drop(&mut self) {
        let mut table = self.connections.lock();
        if let Some(count) = table.streams.get_mut(&self.connection) {
            *count -= 1;
            if *count == 0 {
                table.streams.remove(&self.connection);
            }
        }
    }
}
