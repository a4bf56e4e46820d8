//! Copies bytes unchanged between a client and its server until the connection closes.
//!
//! All connections of a thread share one buffer. Data is written as soon as it is read, and only what the
//! receiver cannot take yet is copied aside. An idle connection therefore costs only its two sockets, and the
//! buffer stays in the CPU cache. An answer that waits for its verification is copied aside too.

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

use super::{connection_table::Traffic, verify::Checkpoint};

/// The maximum size of one read.
const BUFFER_SIZE: usize = 64 << 10;
/// How much of a long result is collected for one verification.
const HELD_MAX: usize = 512 << 10;
/// A connection keeps a buffer of up to this size for its next answer.
const KEPT_MAX: usize = 1 << 10;
/// The time within which a server starts to run a request. Setting `read_only` waits for statements that are
/// running.
pub(crate) const REQUEST_STARTS_WITHIN: Duration = Duration::from_millis(100);

thread_local! {
    static BUFFER_OF_THREAD: RefCell<Vec<u8>> = RefCell::new(vec![0; BUFFER_SIZE]);
}

/// The state of one direction of a connection.
#[derive(Debug, Default)]
struct Flow {
    /// Bytes that the receiver could not take yet. The first `written` of them have been sent since.
    pending: Vec<u8>,
    written: usize,
    /// The sender has closed its side.
    ended: bool,
    /// The total number of bytes read from the sender.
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

/// Forwards until an I/O error occurs or the server closes. If the client closes first, the server may still
/// respond.
///
/// If the client leaves without having sent anything, the server's connection stays open for the caller to
/// finish the handshake.
///
/// A draining connection forwards no new request, and ends once the last request is answered. It is not just
/// paused, because the locks of its open transaction could block another client's statement, for which the
/// fence would then wait.
pub async fn forward<C, S>(
    client: &mut C,
    server: &mut S,
    traffic: &Traffic,
    mut checkpoint: Checkpoint,
) -> io::Result<End>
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
        let is_unfit = traffic.drain.is_unfit();
        let upstream = if draining || is_unfit {
            up.poll_pending(context, server)
        } else {
            up.poll_requests(context, client, server, &mut checkpoint)
        };
        let downstream = down.poll_answers(context, server, client, &mut checkpoint);
        traffic.up.store(up.bytes, Relaxed);
        traffic.down.store(down.bytes, Relaxed);
        if down.bytes > down_before {
            unanswered_since = None;
        } else if up.bytes > up_before {
            unanswered_since = Some(Instant::now());
        }
        if let Poll::Ready(Err(error)) = upstream {
            return Poll::Ready(Err(error));
        }
        // EOF from the server ends the connection. After EOF from the client, the server may still send a
        // response.
        if downstream?.is_ready() || up.ended && up.bytes == 0 {
            return Poll::Ready(Ok(End::Closed));
        }
        // A long result may still be on its way, so only the client's next request shows that it is complete.
        if is_unfit && !draining && !up.ended && has_input(context, client) {
            return Poll::Ready(Ok(End::Drained));
        }
        if draining {
            let is_answered = unanswered_since.is_none() && down.pending.is_empty();
            // Some requests have no response, such as closing a prepared statement. A further request from
            // the client shows that the last one is complete.
            let is_held = checkpoint.poll(context).is_pending();
            if is_answered || !is_held && !up.ended && has_input(context, client) {
                return Poll::Ready(Ok(End::Drained));
            }
            if !is_held && unanswered_since.is_none_or(|since| since.elapsed() >= REQUEST_STARTS_WITHIN) {
                traffic.drain.set_quiet();
            }
        }
        Poll::Pending
    })
    .await
}

/// Returns whether the client has sent data or disconnected. The byte that is read is discarded.
fn has_input(context: &mut Context<'_>, client: &mut (impl AsyncRead + Unpin)) -> bool {
    Pin::new(client).poll_read(context, &mut ReadBuf::new(&mut [0])).is_ready()
}

impl Flow {
    /// Copies a client's data until it closes.
    fn poll_requests(
        &mut self,
        context: &mut Context<'_>,
        from: &mut (impl AsyncRead + Unpin),
        to: &mut (impl AsyncWrite + Unpin),
        checkpoint: &mut Checkpoint,
    ) -> Poll<io::Result<()>> {
        loop {
            ready!(self.poll_pending(context, to))?;
            if self.ended {
                return self.poll_end(context, to);
            }
            ready!(BUFFER_OF_THREAD.with_borrow_mut(|buffer| {
                let bytes = ready!(self.poll_read(context, buffer, from))?;
                checkpoint.on_request();
                self.poll_write(context, bytes, to)
            }))?;
        }
    }

    /// Copies a server's data until it closes. Each part is sent once the checkpoint has cleared it.
    fn poll_answers(
        &mut self,
        context: &mut Context<'_>,
        from: &mut (impl AsyncRead + Unpin),
        to: &mut (impl AsyncWrite + Unpin),
        checkpoint: &mut Checkpoint,
    ) -> Poll<io::Result<()>> {
        loop {
            ready!(checkpoint.poll(context)).map_err(io::Error::other)?;
            ready!(self.poll_pending(context, to))?;
            if self.ended {
                return self.poll_end(context, to);
            }
            ready!(BUFFER_OF_THREAD.with_borrow_mut(|buffer| {
                let bytes = ready!(self.poll_read(context, buffer, from))?;
                if bytes.is_empty() || checkpoint.on_answer() {
                    return self.poll_write(context, bytes, to);
                }
                self.pending.extend_from_slice(bytes);
                if bytes.len() == BUFFER_SIZE {
                    while self.pending.len() < HELD_MAX
                        && let Poll::Ready(Ok(more @ [_, ..])) = self.poll_read(context, buffer, from)
                    {
                        self.pending.extend_from_slice(more);
                    }
                    checkpoint.on_answer();
                }
                Poll::Ready(Ok(()))
            }))?;
        }
    }

    /// Shuts down the receiver's side, unless nothing was ever sent.
    fn poll_end(
        &self,
        context: &mut Context<'_>,
        to: &mut (impl AsyncWrite + Unpin),
    ) -> Poll<io::Result<()>> {
        if self.bytes == 0 { Poll::Ready(Ok(())) } else { Pin::new(to).poll_shutdown(context) }
    }

    fn poll_pending(
        &mut self,
        context: &mut Context<'_>,
        to: &mut (impl AsyncWrite + Unpin),
    ) -> Poll<io::Result<()>> {
        while self.written < self.pending.len() {
            self.written += ready!(write(context, to, &self.pending[self.written..]))?;
        }
        self.written = 0;
        self.pending.clear();
        if self.pending.capacity() > KEPT_MAX {
            self.pending = Vec::new();
        }
        Poll::Ready(Ok(()))
    }

    fn poll_read<'a>(
        &mut self,
        context: &mut Context<'_>,
        buffer: &'a mut [u8],
        from: &mut (impl AsyncRead + Unpin),
    ) -> Poll<io::Result<&'a [u8]>> {
        let mut read = ReadBuf::new(buffer);
        ready!(Pin::new(from).poll_read(context, &mut read))?;
        let length = read.filled().len();
        self.ended = length == 0;
        self.bytes += length as u64;
        Poll::Ready(Ok(&buffer[..length]))
    }

    /// Writes the data, and keeps whatever the receiver cannot take yet.
    fn poll_write(
        &mut self,
        context: &mut Context<'_>,
        mut rest: &[u8],
        to: &mut (impl AsyncWrite + Unpin),
    ) -> Poll<io::Result<()>> {
        while !rest.is_empty() {
            match write(context, to, rest) {
                Poll::Ready(written) => rest = &rest[written?..],
                Poll::Pending => {
                    self.pending = rest.to_vec();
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
        written => Poll::Ready(Ok(written)),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_unfit_replica_finishes_its_result_and_gets_no_further_statement() {
        let ((mut client, mut client_side), (mut server_side, mut server)) = (duplex(64), duplex(64));
        let traffic = Traffic::default();
        let talk = async {
            client.write_all(b"1").await.unwrap();
            server.read_u8().await.unwrap();
            traffic.drain.set_unfit(true);
            for row in *b"ab" {
                tokio::time::sleep(Duration::from_secs(3)).await;
                server.write_u8(row).await.unwrap();
                assert_eq!(client.read_u8().await.unwrap(), row);
            }
            client.write_all(b"2").await.unwrap();
        };
        let (end, ()) =
            tokio::join!(forward(&mut client_side, &mut server_side, &traffic, Checkpoint::default()), talk);
        assert!(matches!(end, Ok(End::Drained)));
        assert_eq!(traffic.read(), (1, 2));
    }

    /// Sends more than the buffers hold, in both directions at once, through pipes with a small capacity.
    #[tokio::test]
    async fn forwards_all_bytes_in_order_and_propagates_eof() {
        let (mut client, mut client_side) = duplex(1_000);
        let (mut server_side, mut server) = duplex(777);
        let request: Vec<u8> = (0..300_000u32).map(|n| (n % 251) as u8).collect();
        let response: Vec<u8> = request.iter().rev().copied().collect();
        let traffic = Traffic::default();
        let forwarding = forward(&mut client_side, &mut server_side, &traffic, Checkpoint::default());
        let (request_copy, response_copy) = (request.clone(), response.clone());
        let run_client = async {
            let (mut read, mut write) = tokio::io::split(&mut client);
            let mut received = Vec::new();
            let send = async {
                write.write_all(&request_copy).await.unwrap();
                write.shutdown().await.unwrap();
            };
            let (_, read) = tokio::join!(send, read.read_to_end(&mut received));
            read.unwrap();
            received
        };
        let run_server = async {
            let (mut read, mut write) = tokio::io::split(&mut server);
            let mut received = Vec::new();
            let (written, read) =
                tokio::join!(write.write_all(&response_copy), read.read_to_end(&mut received));
            written.unwrap();
            read.unwrap();
            write.shutdown().await.unwrap();
            received
        };
        let (forwarded, client_received, received) = tokio::join!(forwarding, run_client, run_server);
        forwarded.unwrap();
        assert!(received == request && client_received == response);
        assert_eq!(traffic.read(), (300_000, 300_000));
    }
}
