//! The released names of methods of `quorate_session`. Only that crate can define them, so it compiles this file.

use crate::{Row, Session, SessionError, TransportHandle, access::AccessCache};
use quorate_model::{access::Access, address::Address, binlog_transaction::BinlogTransaction, gtid::GtidSet};
use std::{sync::Arc, time::Duration};

#[doc(hidden)]
impl AccessCache {
    #[deprecated = "renamed to `get`"]
    pub fn of(&self, address: &Address) -> Option<Arc<Access>> {
        self.get(address)
    }

    #[deprecated = "renamed to `record`"]
    pub fn note(&self, address: &Address, access: Access, tried: bool) -> Arc<Access> {
        self.record(address, access, tried)
    }
}

#[doc(hidden)]
impl Session {
    #[deprecated = "renamed to `transport`"]
    pub fn line(&self) -> TransportHandle {
        self.transport()
    }

    #[deprecated = "renamed to `read_transactions`"]
    pub async fn trail(
        self,
        executed: &GtidSet,
        wanted: &GtidSet,
        timeout: Duration,
    ) -> Result<Vec<BinlogTransaction>, SessionError> {
        self.read_transactions(executed, wanted, timeout).await
    }
}

#[doc(hidden)]
impl TransportHandle {
    #[deprecated = "renamed to `abort`"]
    pub fn cut(&self) {
        self.abort()
    }

    #[deprecated = "renamed to `close_reason`"]
    pub fn why(&self) -> Option<String> {
        self.close_reason()
    }
}

#[doc(hidden)]
impl<'a> Row<'a> {
    #[deprecated = "renamed to `non_empty`"]
    pub fn filled(&self, name: &str) -> Option<&'a str> {
        self.non_empty(name)
    }

    #[deprecated = "renamed to `sanitized`"]
    pub fn words(&self, name: &str, max_chars: usize) -> String {
        self.sanitized(name, max_chars)
    }
}
