//! The heartbeats of a replication stream, and the timeout of a replica that receives none.

use super::*;

impl Fleet {
    /// Sends a heartbeat as a real packet when heartbeats cannot be computed on demand.
    pub(super) fn beat(&mut self, id: u64, net: &mut dyn Net) {
        let now = self.now_ms;
        let Some((source, quiet)) =
            self.stream_mut(id).map(|stream| (stream.source, stream.dump_open && stream.down.is_empty()))
        else {
            return;
        };
        let source_runs = self.servers[source.0].runs();
        let Some(flow) = self.flow_mut(id) else { return };
        if flow.on || !quiet || !source_runs {
            return;
        }
        let next = flow.next_ms;
        match next <= now {
            true => self.send_down(id, Down::Heartbeat, net),
            false => self.wake(next, Item::Stream(id)),
        }
    }

    pub(super) fn flow_mut(&mut self, id: u64) -> Option<&mut Heartbeats> {
        let replica = self.streams.iter().find(|stream| stream.id == id)?.replica;
        let running = |receiver: Receiver| matches!(receiver, Receiver::Running(stream) if stream == id);
        let channels = &mut self.servers[replica.0].channels;
        channels.iter_mut().find(|channel| running(channel.receiver)).map(|channel| &mut channel.heartbeats)
    }

    /// Reconnects a receiver that has received nothing, or has been connecting, for `replica_net_timeout`.
    pub(super) fn check_net_timeout(&mut self, id: u64, net: &mut dyn Net) {
        let now = self.now_ms;
        let Some(replica) = self.stream_mut(id).filter(|s| s.receiver_open).map(|s| s.replica) else {
            return;
        };
        let server = &self.servers[replica.0];
        if !server.runs() {
            return;
        }
        let Some(at) = server.channels.iter().position(|c| c.receiver.stream() == Some(id)) else { return };
        let channel = &server.channels[at];
        let (deadline, dialling) = match channel.receiver {
            Receiver::Dialling(_, deadline) => (deadline, true),
            _ if channel.heartbeats.on => return,
            _ => (channel.heartbeats.last_received_ms + server.spec.net_timeout_ms, false),
        };
        let retry_ms = channel.options.connect_retry_s * 1000;
        if now < deadline {
            return self.wake(deadline, Item::Stream(id));
        }
        self.close_receiver(id, net);
        match dialling {
            true => {
                self.receiver_fails(replica, at, code::CANNOT_CONNECT, "no answer in time", now + retry_ms)
            }
            false => self.receiver_waits(replica, at, now),
        }
    }

    /// Recomputes on which streams heartbeats get through.
    pub(in crate::fleet) fn update_heartbeats(&mut self, net: &mut dyn Net) {
        self.heartbeats_stale = false;
        let now = self.now_ms;
        for at in 0..self.streams.len() {
            let Stream { id, source, replica, dump_open, .. } = self.streams[at];
            let clear = self.streams[at].down.is_clear();
            let alive = self.servers[source.0].runs() && !self.servers[replica.0].machine_off;
            let path = net.path(source, replica);
            let Some(flow) = self.flow_mut(id) else { continue };
            let on = dump_open && clear && alive && path.is_some();
            flow.settle(now);
            if on && !flow.on && flow.next_ms < now {
                // The heartbeat became due while the source could not send it.
                flow.next_ms = now + path.unwrap_or(0);
            }
            flow.on = on;
            if !on {
                self.due(Item::Stream(id));
            }
        }
    }
}
