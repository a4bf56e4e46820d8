//! The life of one connection: it waits for a server that takes it, then its bytes pass until one side ends it, or the server
//! is replaced.

use std::{
    future::Future,
    io,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use futures::future::{AbortRegistration, Abortable};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, Interest, Ready},
    net::{TcpStream, UnixStream},
    sync::watch,
    time::{sleep, timeout},
};

use super::{
    dial::{Dial, Greeted},
    files::FilePermit,
    forward::{End, forward},
    handshake,
    listener::{Entered, Listener},
    packet,
    route::Route,
    wish::To,
};
use crate::model::address::Address;

/// A client that has waited longer is one of those that wait.
const AT_ONCE: Duration = Duration::from_millis(50);
/// After this servers that took no connection are tried again, at first; many clients may wait for one that is down.
const AGAIN_AFTER: Duration = Duration::from_millis(50);
const AGAIN_AFTER_MAX: Duration = Duration::from_secs(1);
/// After this another replica is tried.
const OTHERWISE_AFTER: Duration = Duration::from_secs(1);
/// How long a connection to the candidate is kept ready. A server closes it after `connect_timeout`, which is at least 2 s.
const STANDBY_MAX: Duration = Duration::from_millis(1_500);

/// A client's connection.
pub trait Caller: AsyncRead + AsyncWrite + Unpin + Send + Sync {
    /// Waits until something can be read, or never will.
    fn ready(&self, interest: Interest) -> impl Future<Output = io::Result<Ready>> + Send;
    /// Who it is, for servers that want to know.
    fn introduction(&self) -> String;
}

impl Caller for TcpStream {
    fn ready(&self, interest: Interest) -> impl Future<Output = io::Result<Ready>> + Send {
        self.ready(interest)
    }

    fn introduction(&self) -> String {
        packet::introduction(self.peer_addr().ok().zip(self.local_addr().ok()))
    }
}

impl Caller for UnixStream {
    fn ready(&self, interest: Interest) -> impl Future<Output = io::Result<Ready>> + Send {
        self.ready(interest)
    }

    fn introduction(&self) -> String {
        packet::introduction(None)
    }
}

/// Where a client was led.
struct Led {
    server: TcpStream,
    entered: Entered,
    registration: AbortRegistration,
}

/// Why it was not.
enum Refused {
    /// Too many wait.
    TooMany,
    /// Nobody took it in time.
    Late,
    /// It went away.
    Gone,
}

/// Serves a client to its end.
pub async fn lead<C: Caller>(mut client: C, listener: Arc<Listener>, permit: FilePermit) {
    let (mut trouble, permit) = (String::new(), Arc::new(permit));
    match reach(&client, &listener, &permit, &mut trouble).await {
        Ok(Led { mut server, entered, registration }) => {
            listener.counts.led.fetch_add(1, Relaxed);
            let passing = forward(&mut client, &mut server, &entered.traffic);
            if matches!(Abortable::new(passing, registration).await, Err(_) | Ok(Ok(End::Drained))) {
                listener.counts.ended.fetch_add(1, Relaxed);
            }
            let (bytes_from_client, _) = entered.traffic.read();
            drop((client, entered));
            if bytes_from_client == 0 {
                handshake::finish(server).await;
            }
        }
        Err(Refused::Gone) => {}
        Err(refused) => {
            listener.counts.refused.fetch_add(1, Relaxed);
            let (code, text) = words(&refused, &listener, &trouble);
            let _ = client.write_all(&packet::error(code, &text)).await;
            let _ = client.shutdown().await;
        }
    }
}

fn words(refused: &Refused, listener: &Listener, trouble: &str) -> (u16, String) {
    let (whom, cluster) = (&listener.wish.to, &listener.wish.cluster);
    match refused {
        Refused::TooMany => {
            (packet::TOO_MANY, format!("quorate proxy: too many connections wait for a {whom} of {cluster}"))
        }
        _ => {
            let hold = listener.terms.hold;
            (
                packet::NOBODY,
                format!(
                    "quorate proxy: no {whom} of {cluster} took the connection within {hold:?}: {trouble}"
                ),
            )
        }
    }
}

/// Waits as long as one may for a server that takes the client.
async fn reach(
    client: &impl Caller,
    listener: &Arc<Listener>,
    permit: &Arc<FilePermit>,
    trouble: &mut String,
) -> Result<Led, Refused> {
    let introduction = match listener.wish.proxy_protocol {
        true => client.introduction(),
        false => String::new(),
    };
    tokio::select! {
        biased;
        led = search(listener, &introduction, permit, trouble) => Ok(led),
        () = gone(client) => Err(Refused::Gone),
        refused = hold(listener) => Err(refused),
    }
}

/// A client is led at once, as a rule. One that is not takes a place among those that wait, and gives it back in time.
async fn hold(listener: &Listener) -> Refused {
    sleep(AT_ONCE.min(listener.terms.hold)).await;
    let Some(_place) = listener.hold() else { return Refused::TooMany };
    sleep(listener.terms.hold.saturating_sub(AT_ONCE)).await;
    Refused::Late
}

/// Until the client has hung up. One that speaks before the server does is no trouble: its words wait.
async fn gone(client: &impl Caller) {
    match client.ready(Interest::READABLE).await {
        Ok(ready) if !ready.is_read_closed() => std::future::pending().await,
        _ => {}
    }
}

/// Tries servers until one takes the client, and begins anew whenever there is another way.
async fn search(
    listener: &Arc<Listener>,
    introduction: &str,
    permit: &Arc<FilePermit>,
    trouble: &mut String,
) -> Led {
    let dial = |server: &Address| Dial::start(&listener.terms, server, introduction, permit);
    let mut route = listener.route();
    let mut pause = AGAIN_AFTER;
    let mut last_candidate = None;
    loop {
        let mut failed = Vec::new();
        while let Some(server) = { listener.choose(&route.borrow_and_update(), &failed) } {
            let dialled = tokio::select! {
                biased;
                () = replaced(&mut route, &server) => continue,
                dialled = greeted(listener, &server, dial(&server)) => dialled,
            };
            match dialled {
                Ok(stream) => {
                    if let Some(led) = enter(listener, server, stream) {
                        return led;
                    }
                }
                Err(error) => {
                    *trouble = format!("{server}: {error}");
                    failed.push(server);
                }
            }
        }
        if failed.is_empty() {
            "none is known to be fit just now".clone_into(trouble);
        }
        let candidate = route.borrow().candidate.clone();
        if let Some(candidate) = candidate.filter(|candidate| last_candidate.as_ref() != Some(candidate)) {
            last_candidate = Some(candidate.clone());
            let stream = stand_by(&mut route, &candidate, dial(&candidate)).await;
            match stream.and_then(|stream| enter(listener, candidate, stream)) {
                Some(led) => return led,
                None => continue,
            }
        }
        tokio::select! {
            _ = route.changed() => pause = AGAIN_AFTER,
            () = sleep(pause) => pause = (pause * 2).min(AGAIN_AFTER_MAX),
        }
    }
}

/// Registers the connection, unless the route has changed since the server was chosen.
fn enter(listener: &Arc<Listener>, server: Address, stream: TcpStream) -> Option<Led> {
    let Some((entered, registration)) = listener.enter(server) else {
        tokio::spawn(handshake::finish(stream));
        return None;
    };
    Some(Led { server: stream, entered, registration })
}

/// Keeps a connection to the candidate ready, and returns it once the candidate is the primary. The client sees nothing before.
async fn stand_by(route: &mut watch::Receiver<Route>, candidate: &Address, dial: Dial) -> Option<TcpStream> {
    let resolved =
        async { route.wait_for(|route| route.candidate.as_ref() != Some(candidate)).await.is_ok() };
    timeout(STANDBY_MAX, resolved).await.ok()?;
    let Greeted { stream, refusal } = tokio::select! {
        biased;
        () = replaced(route, candidate) => return None,
        greeted = dial.finish() => greeted.ok()?,
    };
    let is_open = stream.ready(Interest::READABLE).await.is_ok_and(|ready| !ready.is_read_closed());
    (is_open && refusal.is_none()).then_some(stream)
}

/// Until new connections may not go there any more.
async fn replaced(route: &mut watch::Receiver<Route>, server: &Address) {
    if route.wait_for(|route| !route.leads_to(server)).await.is_err() {
        std::future::pending().await
    }
}

/// Waits for the server's greeting. A primary's refusal is passed on to the client, and a replica's is an error.
async fn greeted(listener: &Listener, server: &Address, dial: Dial) -> io::Result<TcpStream> {
    if listener.wish.to == To::Primary {
        return Ok(dial.finish().await?.stream);
    }
    let error = match timeout(OTHERWISE_AFTER, dial.finish()).await {
        Ok(Ok(Greeted { stream, refusal: None })) => return Ok(stream),
        Ok(Ok(Greeted { refusal: Some(refusal), .. })) => io::Error::other(refusal),
        Ok(Err(error)) => error,
        Err(_) => io::Error::new(io::ErrorKind::TimedOut, "it does not answer"),
    };
    listener.terms.failing.insert(server);
    Err(error)
}
