//! The released names of methods of `quorate_model`. Only that crate can define them, so it compiles this file.

use crate::{
    access::{Access, Login},
    address::Address,
    facts::ServerFacts,
    gtid::{GtidSet, MariaDbGtids, MySqlGtids},
    lag::LagBy,
    ownership::OwnershipMarker,
    server::Identity,
};

#[doc(hidden)]
impl Access {
    #[deprecated = "renamed to `rejects_replicas`"]
    pub fn turns_replicas_away(&self) -> bool {
        self.rejects_replicas()
    }
}

#[doc(hidden)]
impl Address {
    #[deprecated = "renamed to `from_reported`"]
    pub fn told(host: &str, port: u16) -> Option<Self> {
        Self::from_reported(host, port)
    }
}

#[doc(hidden)]
impl GtidSet {
    #[deprecated = "renamed to `count_missing`"]
    pub fn lacks(&self, other: &Self) -> u64 {
        self.count_missing(other)
    }

    #[deprecated = "renamed to `intersection`"]
    pub fn meet(&self, other: &Self) -> Self {
        self.intersection(other)
    }

    #[deprecated = "renamed to `missing_own_writes`"]
    pub fn lost_of_its_own(&self, identity: &Identity, source: &Self) -> Self {
        self.missing_own_writes(identity, source)
    }

    #[deprecated = "renamed to `at_or_before`"]
    pub fn passed_at(&self, position: &Self) -> Self {
        self.at_or_before(position)
    }
}

#[doc(hidden)]
impl Identity {
    #[deprecated = "renamed to `matches_ignoring_uid`"]
    pub fn is_alike(&self, observed: &Identity) -> bool {
        self.matches_ignoring_uid(observed)
    }
}

#[doc(hidden)]
impl LagBy {
    #[deprecated = "renamed to `fallback_reason`"]
    pub fn why(&self) -> &str {
        self.fallback_reason()
    }

    #[deprecated = "renamed to `is_default`"]
    pub fn is_usual(&self) -> bool {
        self.is_default()
    }
}

#[doc(hidden)]
impl Login {
    #[deprecated = "renamed to `allows_replication`"]
    pub fn serves(&self) -> bool {
        self.allows_replication()
    }
}

#[doc(hidden)]
impl MariaDbGtids {
    #[deprecated = "renamed to `count_missing`"]
    pub fn lacks(&self, other: &Self) -> u64 {
        self.count_missing(other)
    }

    #[deprecated = "renamed to `intersection`"]
    pub fn meet(&self, other: &Self) -> Self {
        self.intersection(other)
    }

    #[deprecated = "renamed to `written_by`"]
    pub fn of_server(&self, server_id: u32) -> Self {
        self.written_by(server_id)
    }

    #[deprecated = "renamed to `restricted_to_pairs_of`"]
    pub fn of_pairs_in(&self, other: &Self) -> Self {
        self.restricted_to_pairs_of(other)
    }

    #[deprecated = "renamed to `at_or_before`"]
    pub fn passed_at(&self, position: &Self) -> Self {
        self.at_or_before(position)
    }
}

#[doc(hidden)]
impl MySqlGtids {
    #[deprecated = "renamed to `written_by`"]
    pub fn of_source(&self, uuid: &str) -> Self {
        self.written_by(uuid)
    }
}

#[doc(hidden)]
impl OwnershipMarker {
    #[deprecated = "renamed to `is_table`"]
    pub fn is_mark(&self) -> bool {
        self.is_table()
    }

    #[deprecated = "renamed to `from_table`"]
    pub fn read(table: &str, comment: &str) -> Option<Self> {
        Self::from_table(table, comment)
    }

    #[deprecated = "renamed to `has_same_owner`"]
    pub fn is(&self, other: &Self) -> bool {
        self.has_same_owner(other)
    }
}

#[doc(hidden)]
impl ServerFacts {
    #[deprecated = "renamed to `executed_or_received`"]
    pub fn in_hand(&self) -> GtidSet {
        self.executed_or_received()
    }
}
