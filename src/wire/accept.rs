//! The server side of TLS. Each connection gets the certificates that are current when it arrives, and
//! handshakes run concurrently.

use std::{
    io,
    pin::Pin,
    sync::{Arc, Mutex, PoisonError},
    task::{Context, Poll, ready},
    time::Duration,
};

use futures::Stream;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    task::JoinSet,
    time::timeout,
};
use tokio_rustls::{TlsAcceptor, rustls::ServerConfig, server::TlsStream};

use super::{CertificateFiles, Pems};

/// Interval between checks of the certificate files for changes.
pub const RELOAD_INTERVAL: Duration = Duration::from_secs(10);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// A listener's TLS configuration, which can be replaced while the listener runs.
#[derive(Clone)]
pub struct ReloadableTls(Arc<Mutex<Arc<ServerConfig>>>);

impl ReloadableTls {
    pub fn new(config: Arc<ServerConfig>) -> Self {
        Self(Arc::new(Mutex::new(config)))
    }

    /// Replaces the configuration for new connections.
    pub fn replace(&self, config: Arc<ServerConfig>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = config;
    }

    fn acceptor(&self) -> TlsAcceptor {
        TlsAcceptor::from(self.0.lock().unwrap_or_else(PoisonError::into_inner).clone())
    }
}

/// Reloads `current` whenever the files change. `pems` is their initial content. If the new files cannot be
/// used, for example because only one has been replaced so far, the error is logged once and the old
/// certificates stay in use.
pub async fn reload_on_change(
    files: CertificateFiles,
    mut pems: Pems,
    current: ReloadableTls,
    port: &'static str,
) {
    let mut last_error = None;
    loop {
        tokio::time::sleep(RELOAD_INTERVAL).await;
        let paths = files.clone();
        let Ok(read) = tokio::task::spawn_blocking(move || paths.read()).await else { return };
        if read.as_ref().is_ok_and(|read| *read == pems) {
            last_error = None;
            continue;
        }
        let usable = read.map_err(|error| error.to_string()).and_then(|read| Ok((read.listener()?, read)));
        match usable {
            Ok((config, read)) => {
                current.replace(config);
                (pems, last_error) = (read, None);
                tracing::info!("reloaded the certificates of {port}");
            }
            Err(why) if last_error.as_ref() == Some(&why) => {}
            Err(why) => {
                tracing::warn!(
                    why,
                    "the new certificates of {port} cannot be used; the previous ones stay in use"
                );
                last_error = Some(why);
            }
        }
    }
}

/// A stream of accepted connections that have completed their TLS handshake.
pub struct TlsIncoming<S, C> {
    incoming: Option<S>,
    certificates: ReloadableTls,
    handshakes: JoinSet<io::Result<TlsStream<C>>>,
}

impl<S, C: 'static> TlsIncoming<S, C> {
    pub fn new(incoming: S, certificates: ReloadableTls) -> Self {
        Self { incoming: Some(incoming), certificates, handshakes: JoinSet::new() }
    }
}

impl<S, C> Stream for TlsIncoming<S, C>
where
    S: Stream<Item = io::Result<C>> + Unpin,
    C: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    type Item = io::Result<TlsStream<C>>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        while let Some(incoming) = &mut self.incoming
            && let Poll::Ready(next) = Pin::new(incoming).poll_next(context)
        {
            match next {
                Some(Ok(connection)) => {
                    let handshake = self.certificates.acceptor().accept(connection);
                    self.handshakes.spawn(async move {
                        timeout(HANDSHAKE_TIMEOUT, handshake)
                            .await
                            .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
                    });
                }
                Some(Err(error)) => return Poll::Ready(Some(Err(error))),
                None => self.incoming = None,
            }
        }
        loop {
            match ready!(self.handshakes.poll_join_next(context)) {
                Some(Ok(Ok(connection))) => return Poll::Ready(Some(Ok(connection))),
                Some(Ok(Err(error))) => tracing::debug!(%error, "TLS handshake failed"),
                Some(Err(error)) => tracing::debug!(%error, "TLS handshake task panicked or was cancelled"),
                None if self.incoming.is_none() => return Poll::Ready(None),
                // `incoming` wakes this task when the next connection arrives.
                None => return Poll::Pending,
            }
        }
    }
}
