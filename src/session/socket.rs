//! The TCP socket of a session. One task reads and writes it, and any task can wait for it to close, or close
//! it.

use std::{
    io,
    pin::Pin,
    sync::{Arc, OnceLock, Weak},
    task::{Context, Poll, ready},
};

use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    net::{RecvFlags, Shutdown, recv, shutdown},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, Interest, ReadBuf},
    net::TcpStream,
};

use super::resources::CountedFiles;

/// How a connection has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum End {
    ByThisNode,
    /// The server's host has closed it in order, with a FIN instead of a reset.
    HungUp,
    Failed(String),
}

impl End {
    /// The description of [`End::HungUp`].
    pub(super) const HUNG_UP: &str = "end of stream";

    fn reason(&self) -> Option<String> {
        match self {
            Self::ByThisNode => None,
            Self::HungUp => Some(Self::HUNG_UP.to_owned()),
            Self::Failed(why) => Some(why.clone()),
        }
    }
}

/// A connected socket. Dropping it closes the connection.
pub(super) struct Socket {
    file: Arc<SocketFile>,
    handle: TransportHandle,
}

#[derive(Debug)]
struct SocketFile {
    tcp: TcpStream,
    _counted: CountedFiles,
}

/// A handle with which tasks can wait for a connection to close, or close it.
#[derive(Debug, Clone)]
pub struct TransportHandle {
    file: Weak<SocketFile>,
    end: Arc<OnceLock<End>>,
}

impl Socket {
    pub(super) fn new(tcp: TcpStream) -> Self {
        let file = Arc::new(SocketFile { tcp, _counted: CountedFiles::new(1) });
        Self { handle: TransportHandle { file: Arc::downgrade(&file), end: Arc::default() }, file }
    }

    pub(super) fn handle(&self) -> TransportHandle {
        self.handle.clone()
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        // A task that waits for the end keeps the file open until this wakes it.
        self.handle.abort();
    }
}

impl SocketFile {
    /// Returns whether the kernel reports one of `events`, an error or a hang-up. Unlike the runtime's
    /// readiness, this is current even if the thread has not polled for events since a stall.
    fn has(&self, events: PollFlags) -> bool {
        poll(&mut [PollFd::new(&self.tcp, events)], Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
    }

    fn end(&self) -> End {
        // A reader may have taken the error already. After a reset, the socket has no peer either.
        let error = self.tcp.take_error().ok().flatten().or_else(|| self.tcp.peer_addr().err());
        error.map_or(End::HungUp, |error| End::Failed(error.to_string()))
    }
}

impl TransportHandle {
    /// Closes the connection at once. A running statement may continue on the server.
    pub fn abort(&self) {
        self.close(End::ByThisNode);
    }

    /// Closes the connection. Only the first `end` is kept.
    pub(super) fn close(&self, end: End) {
        let _ = self.end.set(end);
        if let Some(file) = self.file.upgrade() {
            // This fails only if the connection has already ended.
            let _ = shutdown(&file.tcp, Shutdown::Both);
        }
    }

    /// Returns why the connection was closed, or `None` if the server has not closed it.
    pub fn close_reason(&self) -> Option<String> {
        self.is_closed().then(|| self.end.get()?.reason()).flatten()
    }

    /// Returns whether the server's host has closed the connection in order. A firewall can reset and refuse connections,
    /// but does not do that.
    pub fn has_hung_up(&self) -> bool {
        self.is_closed() && self.end.get() == Some(&End::HungUp)
    }

    /// Returns whether either side has closed the connection.
    pub(super) fn is_closed(&self) -> bool {
        if self.end.get().is_none()
            && let Some(file) = self.file.upgrade().filter(|file| file.has(PollFlags::RDHUP))
        {
            let _ = self.end.set(file.end());
        }
        self.end.get().is_some()
    }

    /// Returns whether the server has sent something that this node has not read yet.
    pub(crate) fn has_unread_data(&self) -> bool {
        self.file.upgrade().is_some_and(|file| file.has(PollFlags::IN))
    }

    /// Resolves with the reason when the connection is closed.
    pub async fn ended(&mut self) -> String {
        if let Some(file) = self.file.upgrade().filter(|_| self.end.get().is_none()) {
            // The socket is not registered for priority data, so only the end of the stream satisfies this
            // interest. Ordinary data does not.
            let _ = file.tcp.ready(Interest::PRIORITY).await;
            self.end.get_or_init(|| file.end());
        }
        self.end.get().and_then(End::reason).unwrap_or_else(|| "closed by this node".to_owned())
    }
}

impl AsyncRead for Socket {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let tcp = &self.file.tcp;
        loop {
            ready!(tcp.poll_read_ready(cx))?;
            let (room, mut received) = (buf.initialize_unfilled(), None);
            let result = tcp.try_io(Interest::READABLE, || {
                let (count, _) = recv(tcp, &mut *room, RecvFlags::empty())?;
                received = Some(count);
                // A short read has emptied the socket. Saying so saves the system call that would find out.
                if 0 < count && count < room.len() { Err(io::ErrorKind::WouldBlock.into()) } else { Ok(()) }
            });
            match (received, result) {
                (Some(count), _) => {
                    buf.advance(count);
                    return Poll::Ready(Ok(()));
                }
                (None, Err(error)) if error.kind() != io::ErrorKind::WouldBlock => {
                    return Poll::Ready(Err(error));
                }
                (None, _) => {}
            }
        }
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        loop {
            ready!(self.file.tcp.poll_write_ready(cx))?;
            match self.file.tcp.try_write(bytes) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                result => return Poll::Ready(result),
            }
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(shutdown(&self.file.tcp, Shutdown::Write)?))
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use tokio::{io::AsyncWriteExt as _, net::TcpListener};

    use super::*;

    async fn pair() -> (Socket, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        (Socket::new(client), listener.accept().await.unwrap().0)
    }

    #[tokio::test]
    async fn unread_data_neither_ends_a_connection_nor_hides_its_end() {
        let (socket, mut server) = pair().await;
        let mut handle = socket.handle();
        assert!(!handle.has_unread_data());
        server.write_all(b"goodbye").await.unwrap();
        socket.file.tcp.readable().await.unwrap();
        assert!(handle.has_unread_data() && !handle.is_closed());
        assert_eq!(handle.ended().now_or_never(), None);
        drop(server);
        assert_eq!(handle.ended().await, End::HUNG_UP);
        assert!(handle.has_hung_up());
    }

    #[tokio::test]
    async fn dropping_a_socket_wakes_its_waiter_and_frees_the_file() {
        let (socket, _server) = pair().await;
        let (mut waiter, handle) = (socket.handle(), socket.handle());
        let mut ended = Box::pin(waiter.ended());
        assert_eq!((&mut ended).now_or_never(), None);
        drop(socket);
        assert_eq!(ended.await, "closed by this node");
        assert!(handle.file.upgrade().is_none() && handle.close_reason().is_none());
    }
}
