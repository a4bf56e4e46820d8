//! The byte stream between a session and its server: one socket, with or without TLS. It has no task and no
//! buffer of its own.

use std::{
    cell::RefCell,
    future::poll_fn,
    io,
    pin::Pin,
    task::{Poll, ready},
};

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, ReadBuf};

use super::{SessionError, TransportHandle, socket::End};

thread_local! {
    /// The buffer into which all of a thread's sessions read.
    static BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; 64 * 1024]);
}

pub(super) trait Stream: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> Stream for T {}

/// The stream to a server. Any error closes it.
pub(super) struct Transport {
    stream: Box<dyn Stream>,
    handle: TransportHandle,
}

impl Transport {
    /// Creates a transport. `handle` belongs to the socket under `stream`.
    pub(super) fn new(stream: impl Stream + 'static, handle: TransportHandle) -> Self {
        Self { stream: Box::new(stream), handle }
    }

    pub(super) async fn send(&mut self, bytes: &[u8]) -> Result<(), SessionError> {
        let sent = match self.stream.write_all(bytes).await {
            Ok(()) => self.stream.flush().await,
            failed => failed,
        };
        sent.map_err(|error| self.fail(self.classify(&error)))
    }

    /// Waits for bytes from the server and passes them to `consume`. This is cancel-safe.
    pub(super) async fn receive<T>(
        &mut self,
        mut consume: impl FnMut(&[u8]) -> Result<T, SessionError>,
    ) -> Result<T, SessionError> {
        let received = poll_fn(|cx| {
            BUFFER.with_borrow_mut(|buffer| {
                let mut buffer = ReadBuf::new(buffer);
                Poll::Ready(match ready!(Pin::new(&mut self.stream).poll_read(cx, &mut buffer)) {
                    Ok(()) if buffer.filled().is_empty() => {
                        Err(self.classify(&io::ErrorKind::UnexpectedEof.into()))
                    }
                    Ok(()) => consume(buffer.filled()),
                    Err(error) => Err(self.classify(&error)),
                })
            })
        });
        received.await.map_err(|error| self.fail(error))
    }

    /// Tells the server that the session ends, so that it does not count an aborted connection.
    pub(super) async fn quit(&mut self) {
        const COM_QUIT: [u8; 5] = [1, 0, 0, 0, 1];
        if self.send(&COM_QUIT).await.is_ok() {
            let _ = self.stream.shutdown().await;
        }
    }

    fn fail(&self, error: SessionError) -> SessionError {
        self.handle.close(End::Failed(match &error {
            SessionError::Closed(why) => why.clone(),
            other => other.to_string(),
        }));
        error
    }

    /// Classifies an error of the stream, and records an orderly close in the handle.
    fn classify(&self, error: &io::Error) -> SessionError {
        if error.kind() == io::ErrorKind::UnexpectedEof {
            self.handle.close(End::HungUp);
        }
        stream_error(error)
    }
}

/// Classifies an error of an established stream.
pub(super) fn stream_error(error: &io::Error) -> SessionError {
    match error.kind() {
        // rustls reports a failed handshake or an invalid record as invalid data.
        io::ErrorKind::InvalidData => SessionError::Tls(describe_tls_error(error)),
        // Many servers close the socket without ending TLS first.
        io::ErrorKind::UnexpectedEof => SessionError::Closed(End::HUNG_UP.to_owned()),
        _ => SessionError::from_open_socket(error),
    }
}

/// Describes a failed handshake. A certificate from another CA has a bad signature if the two CAs have the same name.
fn describe_tls_error(error: &io::Error) -> String {
    use tokio_rustls::rustls::{
        self,
        CertificateError::{BadSignature, UnknownIssuer},
    };
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(rustls::Error::InvalidCertificate(BadSignature | UnknownIssuer)) => {
            format!(
                "the server's certificate was not issued by a CA in `tls_ca`; add its CA to that file ({error})"
            )
        }
        _ => error.to_string(),
    }
}
