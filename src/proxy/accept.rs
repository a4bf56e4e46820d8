//! The listening sockets. On a reload, a socket that is still configured stays open and keeps its backlog.

use std::{
    collections::HashMap,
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
use rustix::net::{
    AddressFamily, SendFlags, SocketFlags, accept_with, listen, send,
    sockopt::{set_tcp_nodelay, socket_domain},
};
use tokio::{
    io::Interest,
    net::lookup_host,
    task::JoinHandle,
    time::{Instant, sleep, timeout_at},
};

use super::{
    connection::serve_client,
    files::FilePermit,
    keepalive,
    listener::{Listener, SharedResources},
    packet,
    session::{
        ids::Ids,
        settings::{Sessions, Settings},
    },
    socket_activation,
    spec::{ListenAddress, ListenerSpec, Verify},
    state::ProxyState,
    workers::Workers,
};

/// The maximum number of connections that wait in the kernel to be accepted.
const BACKLOG: i32 = 4_096;
/// The delay after an `accept` error that is likely to persist, such as too many open files.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// A listening TCP or Unix socket. tokio's listener types would register accepted connections with this
/// thread's runtime instead of a worker's, so the socket is wrapped as a stream, which is only used to wait
/// for readiness.
type Socket = tokio::net::TcpStream;

/// The set of active listeners and the state needed to start more.
pub struct ListenerSet {
    state: Arc<ProxyState>,
    workers: Arc<Workers>,
    shared: Arc<SharedResources>,
    open: Vec<BoundListener>,
    /// The ids of movable sessions by cluster. A `KILL` may arrive through another listener than its target.
    ids: HashMap<String, Arc<Ids>>,
}

struct BoundListener {
    spec: ListenerSpec,
    sessions: Option<Arc<Sessions>>,
    socket: Arc<Socket>,
    accept_task: JoinHandle<()>,
}

impl Drop for BoundListener {
    fn drop(&mut self) {
        self.accept_task.abort();
    }
}

impl ListenerSet {
    pub fn new(state: Arc<ProxyState>, workers: Workers, shared: Arc<SharedResources>) -> Self {
        Self { state, workers: Arc::new(workers), shared, open: Vec::new(), ids: HashMap::new() }
    }

    /// Starts the given listeners and closes all others. If any file cannot be read or any socket cannot
    /// be bound, nothing changes.
    pub async fn configure(&mut self, specs: Vec<ListenerSpec>) -> anyhow::Result<()> {
        let load = |spec: &ListenerSpec| spec.sessions.as_ref().map(Settings::load).transpose();
        let settings = specs.iter().map(load).collect::<anyhow::Result<Vec<_>>>()?;
        let mut sockets = Vec::new();
        for spec in &specs {
            let old = self.open.iter().find(|bound| bound.spec.address == spec.address);
            anyhow::ensure!(
                old.is_none_or(|bound| bound.spec.verify == spec.verify),
                "the open connections on {} cannot change their `verify` option; restart the proxy instead",
                spec.address
            );
            sockets.push(match old {
                Some(bound) => bound.socket.clone(),
                None => {
                    let socket = bind(&spec.address)
                        .await
                        .with_context(|| format!("cannot listen on {}", spec.address))?;
                    Arc::new(Socket::from_std(socket.into())?)
                }
            });
        }
        let mut previous = std::mem::take(&mut self.open);
        for ((spec, socket), settings) in specs.into_iter().zip(sockets).zip(settings) {
            let bound = match previous.iter().position(|bound| bound.spec == spec) {
                Some(index) => {
                    let unchanged = previous.swap_remove(index);
                    if let Some((sessions, settings)) = unchanged.sessions.as_ref().zip(settings) {
                        sessions.replace_settings(settings);
                    }
                    unchanged
                }
                None => self.start_listener(spec, socket, settings),
            };
            self.open.push(bound);
        }
        for removed in
            previous.iter().filter(|old| self.open.iter().all(|bound| bound.spec.address != old.spec.address))
        {
            remove_file(&removed.spec.address);
        }
        self.state.set_verified(self.open.iter().map(|bound| &bound.spec));
        Ok(())
    }

    fn start_listener(
        &mut self,
        spec: ListenerSpec,
        socket: Arc<Socket>,
        settings: Option<Settings>,
    ) -> BoundListener {
        tracing::info!(at = %spec.address, cluster = spec.cluster, to = %spec.target, "listening");
        let sessions = settings.map(|settings| {
            Arc::new(Sessions::new(settings, self.ids.entry(spec.cluster.clone()).or_default().clone()))
        });
        let gates = (spec.verify != Verify::Off).then(|| self.state.gates_for(&spec));
        let listener = Arc::new(Listener::new(spec.clone(), self.shared.clone(), sessions.clone(), gates));
        self.state.register(&listener);
        let accept_task = tokio::spawn(accept(socket.clone(), listener, self.workers.clone()));
        BoundListener { spec, sessions, socket, accept_task }
    }

    /// Closes all listeners and removes their Unix socket files.
    pub fn close(self) {
        self.open.iter().for_each(|bound| remove_file(&bound.spec.address));
    }
}

fn remove_file(address: &ListenAddress) {
    if let ListenAddress::Unix(path) = address {
        let _ = fs::remove_file(path);
    }
}

/// Accepts clients. While the proxy is at its limit of open files, further clients wait in the kernel's
/// backlog.
async fn accept(socket: Arc<Socket>, listener: Arc<Listener>, workers: Arc<Workers>) {
    let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
    let is_unix = socket_domain(&*socket) == Ok(AddressFamily::UNIX);
    // The time at which clients in the backlog are refused, unless a permit becomes free first.
    let mut deadline = None;
    loop {
        let accepted = socket.async_io(Interest::READABLE, || {
            Ok(accept_with(&*socket, flags).inspect_err(|_| deadline = None)?)
        });
        let client = match accepted.await {
            Ok(client) => client,
            // The client disconnected before it was accepted.
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => continue,
            Err(error) => {
                tracing::warn!(at = %listener.spec.address, "cannot accept a connection: {error}");
                sleep(ACCEPT_BACKOFF).await;
                continue;
            }
        };
        let until = *deadline.get_or_insert_with(|| Instant::now() + listener.shared.hold);
        let Ok(permit) = timeout_at(until, listener.shared.files.acquire()).await else {
            refuse(&client, &listener);
            continue;
        };
        deadline = None;
        // A client may have connected to systemd's socket before that had the options.
        if !is_unix && matches!(listener.spec.address, ListenAddress::Systemd(_)) {
            let _ = set_options(&client);
        }
        match is_unix {
            true => workers.spawn(serve_unix(client, listener.clone(), permit)),
            false => workers.spawn(serve_tcp(client, listener.clone(), permit)),
        }
    }
}

fn refuse(client: &OwnedFd, listener: &Listener) {
    listener.counts.refused.fetch_add(1, Relaxed);
    let text =
        "quorate proxy: too many connections for its limit of open files; raise the limit (LimitNOFILE)";
    let _ = send(client, &packet::error(packet::ER_CON_COUNT_ERROR, text), SendFlags::NOSIGNAL);
}

/// Serves a TCP client. This runs on the worker thread, because a socket is registered with the runtime that
/// creates it.
async fn serve_tcp(client: OwnedFd, listener: Arc<Listener>, permit: FilePermit) {
    if let Ok(client) = tokio::net::TcpStream::from_std(client.into()) {
        serve_client(client, listener, permit).await;
    }
}

async fn serve_unix(client: OwnedFd, listener: Arc<Listener>, permit: FilePermit) {
    if let Ok(client) = tokio::net::UnixStream::from_std(client.into()) {
        serve_client(client, listener, permit).await;
    }
}

async fn bind(at: &ListenAddress) -> anyhow::Result<OwnedFd> {
    let socket: OwnedFd = match at {
        ListenAddress::Tcp(address) => {
            let found: Vec<_> = lookup_host((address.host.as_str(), address.port)).await?.collect();
            TcpListener::bind(&found[..])?.into()
        }
        ListenAddress::Unix(path) => bind_unix(path)?.into(),
        ListenAddress::Systemd(name) => socket_activation::socket(name)?,
    };
    rustix::io::ioctl_fionbio(&socket, true)?;
    // Accepted connections inherit these options.
    if socket_domain(&socket)? != AddressFamily::UNIX {
        set_options(&socket)?;
    }
    listen(&socket, BACKLOG)?;
    Ok(socket)
}

fn set_options(socket: &OwnedFd) -> io::Result<()> {
    keepalive::enable(socket)?;
    Ok(set_tcp_nodelay(socket, true)?)
}

/// Binds a Unix socket, replacing a stale socket file. The file is world-writable, because the servers
/// authenticate clients.
fn bind_unix(path: &Path) -> io::Result<UnixListener> {
    let is_stale =
        || UnixStream::connect(path).is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused);
    let listener = match UnixListener::bind(path) {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse && is_stale() => {
            fs::remove_file(path)?;
            UnixListener::bind(path)?
        }
        bound => bound?,
    };
    fs::set_permissions(path, fs::Permissions::from_mode(0o777))?;
    Ok(listener)
}

#[cfg(test)]
mod tests {
    use quorate_model::address::Address;
    use rustix::net::sockopt::{socket_keepalive, tcp_keepidle, tcp_nodelay};

    use super::*;

    #[tokio::test]
    async fn an_accepted_connection_has_keepalive_and_no_delay() {
        let socket = bind(&ListenAddress::Tcp(Address::new("127.0.0.1", 0))).await.unwrap();
        let listener = tokio::net::TcpListener::from_std(socket.into()).unwrap();
        let _client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (accepted, _) = listener.accept().await.unwrap();
        assert!(socket_keepalive(&accepted).unwrap() && tcp_nodelay(&accepted).unwrap());
        assert_eq!(tcp_keepidle(&accepted).unwrap().as_secs(), 30);
    }
}
