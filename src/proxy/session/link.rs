//! One side of a session: a socket, with or without TLS, and its buffers.

use std::{
    cell::RefCell,
    future::poll_fn,
    io,
    pin::Pin,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    task::{Context, Poll, Waker, ready},
    time::Duration,
};

use bytes::{Buf as _, BytesMut};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf},
    time::timeout,
};

use crate::protocol::{
    HEADER, Malformed, command,
    compression::Frames,
    header, put_packet,
    relay::{Buffers, HEAD_MAX},
};

/// The maximum size of one read.
const READ_SIZE: usize = 64 << 10;
/// An idle session frees buffers that have grown beyond this size.
const IDLE_BUFFER_MAX: usize = 4 << 10;
/// The longest packet of a login. Connection attributes take up to 64 KiB.
const LOGIN_PACKET_MAX: usize = 128 << 10;

thread_local! {
    static READ_BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; READ_SIZE]);
}

pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send + Sync {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send + Sync> Stream for S {}

impl From<Malformed> for io::Error {
    fn from(error: Malformed) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

/// A packet of a login.
pub struct Packet {
    pub sequence: u8,
    pub payload: Vec<u8>,
}

pub struct Link {
    stream: Box<dyn Stream>,
    pub buffers: Buffers,
    /// How much of the outbox has been written.
    written: usize,
    /// How much of the outbox is already in frames.
    framed: usize,
    /// `None` without compression.
    frames: Option<Box<Frames>>,
    has_large_inbox: bool,
    /// The peer has closed the connection, or reading from it has failed.
    pub has_ended: bool,
}

impl Link {
    pub fn new(stream: impl Stream + 'static) -> Self {
        let buffers = Buffers::default();
        Self {
            stream: Box::new(stream),
            buffers,
            written: 0,
            framed: 0,
            frames: None,
            has_large_inbox: false,
            has_ended: false,
        }
    }

    /// Returns the stream, to start TLS on it or to finish its handshake.
    pub(crate) fn into_stream(self) -> Box<dyn Stream> {
        self.stream
    }

    pub(crate) fn start_compression(&mut self) {
        self.frames.insert(Box::default()).received = std::mem::take(&mut self.buffers.inbox);
    }

    /// Notes that what is sent from now on responds to a new command.
    pub(crate) fn begin_response(&mut self) {
        self.frames.iter_mut().for_each(|frames| frames.begin_response());
    }

    /// Reads once into the inbox. Returns the number of bytes, which is 0 once the link has ended.
    pub(crate) fn poll_receive(&mut self, context: &mut Context<'_>) -> Poll<usize> {
        while !self.has_ended {
            let Some(frames) = &mut self.frames else { return self.poll_read(context) };
            match frames.decode(&mut self.buffers.inbox) {
                Ok(Some(bytes)) => {
                    self.has_large_inbox |= self.buffers.inbox.len() > IDLE_BUFFER_MAX;
                    return Poll::Ready(bytes);
                }
                Ok(None) => _ = ready!(self.poll_read(context)),
                Err(_) => self.has_ended = true,
            }
        }
        Poll::Ready(0)
    }

    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<usize> {
        READ_BUFFER.with_borrow_mut(|buffer| {
            let mut read = ReadBuf::new(buffer);
            let result = ready!(Pin::new(&mut self.stream).poll_read(context, &mut read));
            self.has_ended = result.is_err() || read.filled().is_empty();
            let received =
                self.frames.as_mut().map_or(&mut self.buffers.inbox, |frames| &mut frames.received);
            received.extend_from_slice(read.filled());
            self.has_large_inbox |= self.buffers.inbox.len() > IDLE_BUFFER_MAX;
            Poll::Ready(read.filled().len())
        })
    }

    /// Returns whether the inbox of a client may take more.
    pub fn has_room(&self) -> bool {
        !self.has_ended && self.buffers.inbox.len() < HEADER + HEAD_MAX
    }

    /// Writes the outbox, and empties it once TLS has passed on the last byte.
    pub(crate) fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let outbox = &mut self.buffers.outbox;
        if outbox.is_empty() {
            return Poll::Ready(Ok(()));
        }
        if let Some(frames) = &mut self.frames {
            frames.encode(&outbox.split_off(self.framed), outbox);
            self.framed = outbox.len();
        }
        while self.written < outbox.len() {
            match ready!(Pin::new(&mut self.stream).poll_write(context, &outbox[self.written..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.written += written,
            }
        }
        ready!(Pin::new(&mut self.stream).poll_flush(context))?;
        outbox.clear();
        (self.written, self.framed) = (0, 0);
        Poll::Ready(Ok(()))
    }

    /// Tells the peer that nothing more will be sent.
    pub fn poll_shutdown(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }

    /// Serves a waiting client: sends its last response and collects its next commands. Returns when it leaves.
    pub(crate) fn poll_disconnect(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let has_failed = matches!(self.poll_send(context), Poll::Ready(Err(_)));
        while self.has_room() && self.poll_receive(context).is_ready() {}
        if has_failed || self.has_ended { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Copies this link's input to another link, and counts it. Returns when either link fails or ends, or
    /// `may_send` says no. Its argument tells whether there are new bytes.
    pub(crate) fn poll_forward(
        &mut self,
        context: &mut Context<'_>,
        to: &mut Self,
        bytes: &AtomicU64,
        mut may_send: impl FnMut(&Context<'_>, bool) -> Poll<bool>,
    ) -> Poll<()> {
        loop {
            let is_new = !self.buffers.inbox.is_empty();
            to.buffers.outbox.extend_from_slice(&self.buffers.inbox);
            self.buffers.inbox.clear();
            if !ready!(may_send(context, is_new)) || ready!(to.poll_send(context)).is_err() || self.has_ended
            {
                return Poll::Ready(());
            }
            bytes.fetch_add(ready!(self.poll_receive(context)) as u64, Relaxed);
        }
    }

    /// Frees the memory that a large command or result has left.
    pub(crate) fn shrink(&mut self) {
        if self.buffers.inbox.is_empty() && std::mem::take(&mut self.has_large_inbox) {
            self.buffers.inbox = BytesMut::new();
        }
        if self.buffers.outbox.is_empty() && self.buffers.outbox.capacity() > IDLE_BUFFER_MAX {
            self.buffers.outbox = Vec::new();
        }
    }

    pub async fn flush(&mut self) -> io::Result<()> {
        poll_fn(|context| self.poll_send(context)).await
    }

    pub async fn send_packet(&mut self, sequence: u8, payload: &[u8]) -> io::Result<()> {
        put_packet(&mut self.buffers.outbox, sequence, &[payload]);
        self.flush().await
    }

    /// Waits until the inbox starts with a whole packet of a login, and returns its sequence number.
    pub(crate) async fn peek_packet(&mut self) -> io::Result<u8> {
        loop {
            if let Some((length, sequence)) = header(&self.buffers.inbox)
                && self.buffers.inbox.len() >= HEADER + checked_length(length)?
            {
                return Ok(sequence);
            }
            if poll_fn(|context| self.poll_receive(context)).await == 0 {
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the connection was closed"));
            }
        }
    }

    /// Reads a packet of a login. Nothing is lost if the future is dropped.
    pub(crate) async fn read_packet(&mut self) -> io::Result<Packet> {
        let sequence = self.peek_packet().await?;
        let inbox = &mut self.buffers.inbox;
        let length = header(inbox).map_or(0, |(length, _)| length);
        let payload = inbox[HEADER..][..length].to_vec();
        inbox.advance(HEADER + length);
        Ok(Packet { sequence, payload })
    }

    /// Reads a client's first packet and no further, because a TLS handshake may follow it.
    pub(crate) async fn read_first_packet(&mut self) -> io::Result<Packet> {
        let mut start = [0; HEADER];
        self.stream.read_exact(&mut start).await?;
        let (length, sequence) = header(&start).unwrap_or_default();
        let mut payload = vec![0; checked_length(length)?];
        self.stream.read_exact(&mut payload).await?;
        Ok(Packet { sequence, payload })
    }

    /// Closes a link to a server. Between commands it says goodbye, or the server would log an aborted
    /// connection.
    pub fn quit(mut self, is_busy: bool) {
        if !is_busy && self.buffers.outbox.is_empty() {
            put_packet(&mut self.buffers.outbox, 0, &[&[command::QUIT]]);
            let _ = self.poll_send(&mut Context::from_waker(Waker::noop()));
        }
    }

    /// Sends what is left in the outbox, and closes the connection.
    pub async fn close(&mut self, limit: Duration) {
        let closing = async {
            self.flush().await?;
            self.stream.shutdown().await
        };
        let _ = timeout(limit, closing).await;
        *self = Self::new(tokio::io::empty());
    }
}

fn checked_length(length: usize) -> Result<usize, Malformed> {
    (length <= LOGIN_PACKET_MAX).then_some(length).ok_or(Malformed("a login packet of more than 128 KiB"))
}
