//! The released names of methods of `quorate_raft`. Only that crate can define them, so it compiles this file.

use crate::{Profile, Raft, SnapshotImage, ports::Batch};
use quorate_core::replicated::State;
use std::{collections::BTreeMap, time::Duration};

#[doc(hidden)]
impl Batch {
    #[deprecated = "renamed to `single`"]
    pub fn of(key: &[u8], value: Vec<u8>) -> Self {
        Self::single(key, value)
    }
}

#[doc(hidden)]
impl Profile {
    #[deprecated = "renamed to `response_timeout`"]
    pub fn answer_timeout(self) -> Duration {
        self.response_timeout()
    }
}

#[doc(hidden)]
impl Raft {
    #[deprecated = "renamed to `is_responsive`"]
    pub async fn answers(&self) -> bool {
        self.is_responsive().await
    }
}

#[doc(hidden)]
impl SnapshotImage {
    #[deprecated = "renamed to `from_state`"]
    pub fn of(state: State, members_ever: BTreeMap<u64, String>) -> Self {
        Self::from_state(state, members_ever)
    }
}
