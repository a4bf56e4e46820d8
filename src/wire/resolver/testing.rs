//! A name server for tests, which gives all names the same response.

use std::{
    io,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use futures::FutureExt as _;
use tokio::sync::watch;

use super::{RENEW_AFTER, Resolver};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reply {
    /// The address 127.0.0.N.
    Loopback(u8),
    Error,
    /// The name does not exist.
    Deleted,
    /// Lookups wait until the reply changes.
    Silence,
}

pub struct NameServer {
    pub resolver: Resolver,
    reply: watch::Sender<Reply>,
    lookups: Arc<AtomicUsize>,
}

impl NameServer {
    pub fn new(reply: Reply) -> Self {
        let (reply, replies) = watch::channel(reply);
        let lookups = Arc::new(AtomicUsize::new(0));
        let count = lookups.clone();
        let resolver = Resolver::new(Arc::new(move |_| {
            count.fetch_add(1, Ordering::Relaxed);
            let mut replies = replies.clone();
            async move {
                match replies.wait_for(|reply| *reply != Reply::Silence).await.map(|reply| *reply) {
                    Ok(Reply::Loopback(n)) => Ok(vec![SocketAddr::from(([127, 0, 0, n], 0))]),
                    Ok(Reply::Deleted) => Err(io::ErrorKind::NotFound.into()),
                    _ => Err(io::Error::other("no name server answers")),
                }
            }
            .boxed()
        }));
        Self { resolver, reply, lookups }
    }

    /// Returns a name server whose resolver has just learned that `host` is 127.0.0.1.
    pub async fn knowing(host: &str) -> Self {
        let server = Self::new(Reply::Loopback(1));
        server.resolver.resolve(host, 0).await.expect("the name server replies");
        server
    }

    pub fn set(&self, reply: Reply) {
        self.reply.send_replace(reply);
    }

    pub fn lookups(&self) -> usize {
        self.lookups.load(Ordering::Relaxed)
    }

    /// Lets the running lookups end, and makes all results old.
    pub async fn age(&self) {
        let running: Vec<_> =
            self.resolver.lock().values().filter_map(|entry| entry.running.clone()).collect();
        for lookup in running {
            drop(lookup.result.await);
        }
        for (at, _) in self.resolver.lock().values_mut().filter_map(|entry| entry.known.as_mut()) {
            *at -= RENEW_AFTER;
        }
    }
}
