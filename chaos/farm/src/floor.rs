//! The floor: the least CPU time that probing the simulated servers can cost. One epoll loop sends Quorate's
//! probe over one open connection to each server, at Quorate's default intervals, and reads only the packet
//! headers of each response.

use crate::{
    layout::{Layout, MEMBERS},
    packets::{COM_QUERY, Output, Packet},
};
use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};
use rustix::time::{ClockId, clock_gettime};
use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// The statements of a probe of MySQL 9.7.
const PROBE: &str = "SELECT @@server_uuid AS server_uuid, @@server_id AS server_id, @@version AS version, \
    @@hostname AS hostname, @@port AS port, @@report_host AS report_host, @@report_port AS report_port, \
    @@read_only AS read_only, @@super_read_only AS super_read_only, @@offline_mode AS offline_mode, \
    @@gtid_mode AS gtid_mode, @@gtid_executed AS gtid_executed, @@gtid_purged AS gtid_purged, \
    @@log_bin AS log_bin, @@global.binlog_format AS binlog_format, @@max_connections AS max_connections, \
    @@log_replica_updates AS log_replica_updates, UNIX_TIMESTAMP() AS now_s; \
    SELECT VARIABLE_NAME AS name, VARIABLE_VALUE AS value FROM performance_schema.global_status \
    WHERE VARIABLE_NAME IN ('Uptime','Threads_connected'); \
    SHOW REPLICA STATUS; \
    SELECT s.CHANNEL_NAME AS channel_name, s.COUNT_RECEIVED_HEARTBEATS AS heartbeats, \
    TIMESTAMPDIFF(MICROSECOND, s.LAST_HEARTBEAT_TIMESTAMP, NOW(6)) AS age_us, \
    c.HEARTBEAT_INTERVAL AS period_s FROM performance_schema.replication_connection_status s \
    JOIN performance_schema.replication_connection_configuration c ON c.CHANNEL_NAME = s.CHANNEL_NAME";

/// The probes that are due are sent together at this interval.
const TICK_MS: usize = 10;
/// Four probes of the primary and one of each replica.
const PROBES_PER_CLUSTER_AND_SECOND: usize = 8;

/// Probes all servers for `duration`, and returns the calling thread's CPU time per probe. The caller must be
/// allowed one open file for each server.
pub fn measure(layout: Layout, clusters: usize, duration: Duration) -> io::Result<Duration> {
    let (mut poll, mut events) = (Poll::new()?, Events::with_capacity(1024));
    let mut buffer = vec![0; 64 * 1024];
    let mut streams = Vec::new();
    for server in 0..clusters * MEMBERS {
        let mut stream = log_in(layout.address(server / MEMBERS, server % MEMBERS), &mut buffer)?;
        poll.registry().register(&mut stream, Token(server), Interest::READABLE)?;
        streams.push(stream);
    }
    let mut query = Output::default();
    query.packet(|to| to.extend([COM_QUERY].into_iter().chain(PROBE.bytes())));
    let mut is_waiting = vec![false; streams.len()];
    let (started, cpu_before) = (Instant::now(), thread_cpu_time());
    let (mut turn, mut completed) = (0, 0);
    while started.elapsed() < duration {
        let now_ms = started.elapsed().as_millis() as usize;
        while turn < now_ms / TICK_MS * TICK_MS * clusters * PROBES_PER_CLUSTER_AND_SECOND / 1000 {
            let server = server_of_turn(turn, clusters);
            if !std::mem::replace(&mut is_waiting[server], true) {
                streams[server].write_all(&query.bytes)?;
            }
            turn += 1;
        }
        poll.poll(&mut events, Some(Duration::from_millis((TICK_MS - now_ms % TICK_MS) as u64)))?;
        for Token(server) in events.iter().map(|event| event.token()) {
            let length = streams[server].read(&mut buffer)?;
            let mut unread = &buffer[..length];
            let last = std::iter::from_fn(|| Packet::take(&mut unread)).last();
            if !last.is_some_and(|packet| packet.ends_results()) {
                return Err(io::Error::other("a simulated server sent an incomplete response"));
            }
            is_waiting[server] = false;
            completed += 1;
        }
    }
    let per_probe = (thread_cpu_time() - cpu_before).checked_div(completed);
    per_probe.ok_or_else(|| io::Error::other("no simulated server responded"))
}

/// Returns the server to probe. Primaries and replicas take turns.
fn server_of_turn(turn: usize, clusters: usize) -> usize {
    const REPLICAS: usize = MEMBERS - 1;
    let place = turn / 2 % (clusters * REPLICAS);
    match turn % 2 {
        0 => place % clusters * MEMBERS,
        _ => place / REPLICAS * MEMBERS + 1 + place % REPLICAS,
    }
}

/// Opens a connection. A simulated server accepts any packet as a login.
fn log_in(address: SocketAddr, buffer: &mut [u8]) -> io::Result<TcpStream> {
    let mut stream = std::net::TcpStream::connect(address)?;
    stream.set_nodelay(true)?;
    let greeting = stream.read(buffer)?;
    stream.write_all(&[1, 0, 0, 1, 0])?;
    if greeting == 0 || stream.read(buffer)? == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    stream.set_nonblocking(true)?;
    Ok(TcpStream::from_std(stream))
}

fn thread_cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_second_probes_each_primary_four_times_and_each_replica_once() {
        let mut probes = [0; 3 * MEMBERS];
        (0..3 * PROBES_PER_CLUSTER_AND_SECOND).for_each(|turn| probes[server_of_turn(turn, 3)] += 1);
        assert_eq!(probes[..], [4, 1, 1, 1, 1].repeat(3));
    }
}
