//! The interface of an open session, which a real [`Session`] and a simulated one both implement.

use std::{fmt, time::Duration};

use futures::{FutureExt as _, future::BoxFuture};

use super::{BatchResult, ResultSet, Session, SessionError};
use quorate_model::server::{Flavor, Version};

/// A function that drops a connection, even while another task uses it.
pub type Disconnect = Box<dyn FnOnce() + Send>;

/// An authenticated connection. The methods of [`Session`] with the same names describe what each must do.
pub trait Link: Send + Sync {
    fn flavor(&self) -> Flavor;
    fn version(&self) -> &Version;
    fn offers_tls(&self) -> bool;
    fn is_open(&self) -> bool;
    fn run_all<'a>(
        &'a mut self,
        sql: &'a str,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<BatchResult, SessionError>>;
    fn ended(&self) -> BoxFuture<'static, ()>;
    fn disconnector(&self) -> Disconnect;
    fn ping(&mut self, timeout: Duration) -> BoxFuture<'_, Result<(), SessionError>>;
    fn attach_driver(&mut self) -> BoxFuture<'_, Result<(), SessionError>>;
    fn release_driver(&mut self);
    fn close(self: Box<Self>) -> BoxFuture<'static, ()>;

    /// Returns the real session, which can also dump binlogs.
    fn as_session(&mut self) -> Option<&mut Session>;
}

impl dyn Link {
    /// Runs `;`-separated statements in one round trip. Returns their result sets, or the first error.
    pub async fn run(&mut self, sql: &str, timeout: Duration) -> Result<Vec<ResultSet>, SessionError> {
        let BatchResult { sets, error } = self.run_all(sql, timeout).await?;
        error.map_or(Ok(sets), Err)
    }

    /// Returns the error that names the server's version, if that is unsupported.
    pub(super) fn unsupported(&self) -> Option<SessionError> {
        self.flavor().unsupported(self.version()).map(SessionError::Unsupported)
    }
}

impl fmt::Debug for dyn Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Link({} {})", self.flavor(), self.version())
    }
}

impl Link for Session {
    fn flavor(&self) -> Flavor {
        self.flavor()
    }

    fn version(&self) -> &Version {
        self.version()
    }

    fn offers_tls(&self) -> bool {
        self.offers_tls()
    }

    fn is_open(&self) -> bool {
        self.is_open()
    }

    fn run_all<'a>(
        &'a mut self,
        sql: &'a str,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<BatchResult, SessionError>> {
        self.run_all(sql, timeout).boxed()
    }

    fn ended(&self) -> BoxFuture<'static, ()> {
        self.ended().map(drop).boxed()
    }

    fn disconnector(&self) -> Disconnect {
        let transport = self.transport();
        Box::new(move || transport.abort())
    }

    fn ping(&mut self, timeout: Duration) -> BoxFuture<'_, Result<(), SessionError>> {
        self.ping(timeout).boxed()
    }

    fn attach_driver(&mut self) -> BoxFuture<'_, Result<(), SessionError>> {
        self.attach_driver().boxed()
    }

    fn release_driver(&mut self) {
        self.release_driver();
    }

    fn close(self: Box<Self>) -> BoxFuture<'static, ()> {
        Session::close(*self).boxed()
    }

    fn as_session(&mut self) -> Option<&mut Session> {
        Some(self)
    }
}
