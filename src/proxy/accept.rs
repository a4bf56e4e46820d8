//! The sockets that applications connect to. On a reload one that is still wished for stays open, with whoever waits there.

use std::{
    fs, io,
    net::TcpListener,
    os::{
        fd::OwnedFd,
        unix::{
            fs::PermissionsExt as _,
            net::{UnixListener, UnixStream},
        },
    },
    path::Path,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use anyhow::Context;
use rustix::net::{AddressFamily, SendFlags, SocketFlags, accept_with, listen, send, sockopt::socket_domain};
use tokio::{
    io::Interest,
    net::lookup_host,
    task::JoinHandle,
    time::{Instant, sleep, timeout_at},
};

use super::{
    board::Board,
    files::FilePermit,
    given, keepalive,
    lead::lead,
    listener::{Listener, Terms},
    packet,
    wish::{At, Wish},
    workers::Workers,
};

/// Connections that the kernel keeps for us.
const BACKLOG: i32 = 4_096;
/// After an error that will not pass at once: too many open files.
const PAUSE: Duration = Duration::from_millis(100);

/// A listening socket of either kind. tokio's own listeners would bind what they accept to the loop of this thread; as a stream
/// it can be waited for just as well.
type Socket = tokio::net::TcpStream;

/// All sockets, and what makes listeners of them.
pub struct Doors {
    board: Arc<Board>,
    workers: Arc<Workers>,
    terms: Arc<Terms>,
    open: Vec<Door>,
}

struct Door {
    wish: Wish,
    socket: Arc<Socket>,
    accepting: JoinHandle<()>,
}

impl Drop for Door {
    fn drop(&mut self) {
        self.accepting.abort();
    }
}

impl Doors {
    /// None yet.
    pub fn new(board: Arc<Board>, workers: Workers, terms: Arc<Terms>) -> Self {
        Self { board, workers: Arc::new(workers), terms, open: Vec::new() }
    }

    /// Opens these, and closes all others. Where one cannot be opened everything stays as it was.
    pub async fn open(&mut self, wishes: Vec<Wish>) -> anyhow::Result<()> {
        let mut sockets = Vec::new();
        for wish in &wishes {
            let old = self.open.iter().find(|door| door.wish.at == wish.at);
            sockets.push(match old {
                Some(door) => door.socket.clone(),
                None => {
                    let socket =
                        bind(&wish.at).await.with_context(|| format!("cannot listen at {}", wish.at))?;
                    Arc::new(Socket::from_std(socket.into())?)
                }
            });
        }
        let mut before = std::mem::take(&mut self.open);
        for (wish, socket) in wishes.into_iter().zip(sockets) {
            let same = before.iter().position(|door| door.wish == wish);
            let door = same.map(|place| before.swap_remove(place)).unwrap_or_else(|| self.door(wish, socket));
            self.open.push(door);
        }
        for gone in before.iter().filter(|old| self.open.iter().all(|door| door.wish.at != old.wish.at)) {
            remove_file(&gone.wish.at);
        }
        Ok(())
    }

    fn door(&self, wish: Wish, socket: Arc<Socket>) -> Door {
        tracing::info!(at = %wish.at, cluster = wish.cluster, to = %wish.to, "listening");
        let listener = Arc::new(Listener::new(wish.clone(), self.terms.clone()));
        self.board.admit(&listener);
        let accepting = tokio::spawn(accept(socket.clone(), listener, self.workers.clone()));
        Door { wish, socket, accepting }
    }

    /// Closes all.
    pub fn close(self) {
        self.open.iter().for_each(|door| remove_file(&door.wish.at));
    }
}

fn remove_file(at: &At) {
    if let At::Unix(path) = at {
        let _ = fs::remove_file(path);
    }
}

/// Accepts clients. While the proxy is at its limit of open files, further clients wait in the kernel's backlog.
async fn accept(socket: Arc<Socket>, listener: Arc<Listener>, workers: Arc<Workers>) {
    let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
    let is_file = socket_domain(&*socket) == Ok(AddressFamily::UNIX);
    // When the clients in the backlog are refused, unless a permit becomes free before.
    let mut deadline = None;
    loop {
        let accepted = socket.async_io(Interest::READABLE, || {
            Ok(accept_with(&*socket, flags).inspect_err(|_| deadline = None)?)
        });
        let client = match accepted.await {
            Ok(client) => client,
            // It went away before it was taken.
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => continue,
            Err(error) => {
                tracing::warn!(at = %listener.wish.at, "no connection can be taken: {error}");
                sleep(PAUSE).await;
                continue;
            }
        };
        let until = *deadline.get_or_insert_with(|| Instant::now() + listener.terms.hold);
        let Ok(permit) = timeout_at(until, listener.terms.files.acquire()).await else {
            refuse(&client, &listener);
            continue;
        };
        deadline = None;
        match is_file {
            true => workers.spawn(serve_file(client, listener.clone(), permit)),
            false => workers.spawn(serve_port(client, listener.clone(), permit)),
        }
    }
}

fn refuse(client: &OwnedFd, listener: &Listener) {
    listener.counts.refused.fetch_add(1, Relaxed);
    let text =
        "quorate proxy: too many connections for its limit of open files; raise the limit (LimitNOFILE)";
    let _ = send(client, &packet::error(packet::TOO_MANY, text), SendFlags::NOSIGNAL);
}

/// Sockets belong to the loop of the thread that they are made on.
async fn serve_port(client: OwnedFd, listener: Arc<Listener>, permit: FilePermit) {
    let _ = keepalive::enable(&client);
    if let Ok(client) = tokio::net::TcpStream::from_std(client.into()) {
        let _ = client.set_nodelay(true);
        lead(client, listener, permit).await;
    }
}

async fn serve_file(client: OwnedFd, listener: Arc<Listener>, permit: FilePermit) {
    if let Ok(client) = tokio::net::UnixStream::from_std(client.into()) {
        lead(client, listener, permit).await;
    }
}

async fn bind(at: &At) -> anyhow::Result<OwnedFd> {
    let socket: OwnedFd = match at {
        At::Tcp(address) => {
            let found: Vec<_> = lookup_host((address.host.as_str(), address.port)).await?.collect();
            TcpListener::bind(&found[..])?.into()
        }
        At::Unix(path) => bind_file(path)?.into(),
        At::Systemd(name) => given::socket(name)?,
    };
    rustix::io::ioctl_fionbio(&socket, true)?;
    listen(&socket, BACKLOG)?;
    Ok(socket)
}

/// Whoever reaches the file may connect: servers ask for passwords. One that nobody listens at any more is replaced.
fn bind_file(path: &Path) -> io::Result<UnixListener> {
    let is_left =
        || UnixStream::connect(path).is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused);
    let listener = match UnixListener::bind(path) {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse && is_left() => {
            fs::remove_file(path)?;
            UnixListener::bind(path)?
        }
        bound => bound?,
    };
    fs::set_permissions(path, fs::Permissions::from_mode(0o777))?;
    Ok(listener)
}
