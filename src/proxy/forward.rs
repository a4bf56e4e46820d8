//! Bytes from a client to its server and back, as they are, until both have said all.
//!
//! All connections of a thread share one buffer: what was read is written at once, and only what the other side does not
//! take is kept for it. An idle connection so costs its two sockets, and the buffer stays in the processor's cache.

use std::{
    cell::RefCell,
    future::poll_fn,
    io,
    pin::Pin,
    sync::atomic::Ordering::Relaxed,
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::live::Traffic;

/// Read at once, at most.
const BUFFER: usize = 64 << 10;
/// The time within which a server starts to run a request. Setting `read_only` waits for statements that are running.
pub const REQUEST_STARTS_WITHIN: Duration = Duration::from_millis(100);

thread_local! {
    static BUFFER_OF_THREAD: RefCell<Vec<u8>> = RefCell::new(vec![0; BUFFER]);
}

/// One direction.
#[derive(Debug, Default)]
struct Flow {
    /// What the receiver has not taken yet, from `taken` on.
    kept: Vec<u8>,
    taken: usize,
    /// The sender has said all.
    ended: bool,
    /// So far.
    bytes: u64,
}

/// The reason why forwarding ended without an error.
#[derive(Debug, PartialEq, Eq)]
pub enum End {
    /// The client or the server closed the connection.
    Closed,
    /// The connection was drained for a switchover.
    Drained,
}

/// Forwards until one side breaks, or the server has said all, or the client has and then the server.
///
/// If the client leaves without having sent anything, the server's connection stays open for the caller to finish the handshake.
///
/// A draining connection forwards no new request, and ends once the last request is answered. It is not just paused, because
/// the locks of its open transaction could block another client's statement, for which the fence would then wait.
pub async fn forward<C, S>(client: &mut C, server: &mut S, traffic: &Traffic) -> io::Result<End>
where
    C: AsyncRead + AsyncWrite + Unpin,
    S: AsyncRead + AsyncWrite + Unpin,
{
    let (mut up, mut down) = (Flow::default(), Flow::default());
    // When the client sent its last bytes, if the server has sent none since.
    let mut unanswered_since: Option<Instant> = None;
    poll_fn(|context| {
        let draining = traffic.drain.is_requested(context);
        let (up_before, down_before) = (up.bytes, down.bytes);
        let asked = if draining { up.poll_kept(context, server) } else { up.poll(context, client, server) };
        let answered = down.poll(context, server, client);
        traffic.up.store(up.bytes, Relaxed);
        traffic.down.store(down.bytes, Relaxed);
        if down.bytes > down_before {
            unanswered_since = None;
        } else if up.bytes > up_before {
            unanswered_since = Some(Instant::now());
        }
        if let Poll::Ready(Err(error)) = asked {
            return Poll::Ready(Err(error));
        }
        // A server that has said all reads no more. One whose client has may still work, and answer.
        if answered?.is_ready() || up.ended && up.bytes == 0 {
            return Poll::Ready(Ok(End::Closed));
        }
        if draining {
            let is_answered = unanswered_since.is_none() && down.kept.is_empty();
            // Some requests have no response, such as closing a prepared statement. The next request shows that.
            if is_answered || !up.ended && has_input(context, client) {
                return Poll::Ready(Ok(End::Drained));
            }
            if unanswered_since.is_none_or(|since| since.elapsed() >= REQUEST_STARTS_WITHIN) {
                traffic.drain.set_quiet();
            }
        }
        Poll::Pending
    })
    .await
}

/// Returns whether the client has sent something or has left. What it sent is lost.
fn has_input(context: &mut Context<'_>, client: &mut (impl AsyncRead + Unpin)) -> bool {
    Pin::new(client).poll_read(context, &mut ReadBuf::new(&mut [0])).is_ready()
}

impl Flow {
    /// Until the sender has said all, and the receiver knows it.
    fn poll(
        &mut self,
        context: &mut Context<'_>,
        from: &mut (impl AsyncRead + Unpin),
        to: &mut (impl AsyncWrite + Unpin),
    ) -> Poll<io::Result<()>> {
        loop {
            ready!(self.poll_kept(context, to))?;
            if self.ended && self.bytes == 0 {
                return Poll::Ready(Ok(()));
            }
            if self.ended {
                return Pin::new(to).poll_shutdown(context);
            }
            ready!(BUFFER_OF_THREAD.with_borrow_mut(|buffer| self.poll_fresh(context, buffer, from, to)))?;
        }
    }

    fn poll_kept(
        &mut self,
        context: &mut Context<'_>,
        to: &mut (impl AsyncWrite + Unpin),
    ) -> Poll<io::Result<()>> {
        while self.taken < self.kept.len() {
            self.taken += ready!(write(context, to, &self.kept[self.taken..]))?;
        }
        (self.kept, self.taken) = (Vec::new(), 0);
        Poll::Ready(Ok(()))
    }

    /// Reads once, and writes what came.
    fn poll_fresh(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut [u8],
        from: &mut (impl AsyncRead + Unpin),
        to: &mut (impl AsyncWrite + Unpin),
    ) -> Poll<io::Result<()>> {
        let mut read = ReadBuf::new(buffer);
        ready!(Pin::new(from).poll_read(context, &mut read))?;
        let mut rest = read.filled();
        self.ended = rest.is_empty();
        self.bytes += rest.len() as u64;
        while !rest.is_empty() {
            match write(context, to, rest) {
                Poll::Ready(taken) => rest = &rest[taken?..],
                Poll::Pending => {
                    self.kept = rest.to_vec();
                    return Poll::Pending;
                }
            }
        }
        Poll::Ready(Ok(()))
    }
}

fn write(
    context: &mut Context<'_>,
    to: &mut (impl AsyncWrite + Unpin),
    bytes: &[u8],
) -> Poll<io::Result<usize>> {
    match ready!(Pin::new(to).poll_write(context, bytes))? {
        0 => Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
        taken => Poll::Ready(Ok(taken)),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use super::*;

    /// More than both buffers hold, both ways at once, through a pipe that takes little at a time.
    #[tokio::test]
    async fn every_byte_passes_in_order_and_both_ends_hear_of_the_end() {
        let (mut client, mut near) = duplex(1_000);
        let (mut far, mut server) = duplex(777);
        let question: Vec<u8> = (0..300_000u32).map(|n| (n % 251) as u8).collect();
        let answer: Vec<u8> = question.iter().rev().copied().collect();
        let traffic = Traffic::default();
        let passing = forward(&mut near, &mut far, &traffic);
        let (asked, answered) = (question.clone(), answer.clone());
        let ask = async {
            let (mut read, mut write) = tokio::io::split(&mut client);
            let mut heard = Vec::new();
            let say = async {
                write.write_all(&asked).await.unwrap();
                write.shutdown().await.unwrap();
            };
            let (_, read) = tokio::join!(say, read.read_to_end(&mut heard));
            read.unwrap();
            heard
        };
        let serve = async {
            let (mut read, mut write) = tokio::io::split(&mut server);
            let mut heard = Vec::new();
            let (said, read) = tokio::join!(write.write_all(&answered), read.read_to_end(&mut heard));
            said.unwrap();
            read.unwrap();
            write.shutdown().await.unwrap();
            heard
        };
        let (passed, heard_back, heard) = tokio::join!(passing, ask, serve);
        passed.unwrap();
        assert!(heard == question && heard_back == answer);
        assert_eq!(traffic.read(), (300_000, 300_000));
    }
}
