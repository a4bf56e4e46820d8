//! The options that a shop has given a replication channel. A promotion removes the channel, so they are read in advance.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{address::Address, replication_tls::TlsOptions};

/// One channel's configuration, without its password and its progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChannelSetup {
    pub name: String,
    pub source: Address,
    pub user: String,
    /// Whether it is positioned by GTID, and not by file and offset. `None` if that is open.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by_gtid: Option<bool>,
    /// `None` if the channel is not encrypted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<TlsOptions>,
    /// The values of those [`OPTIONS`] that differ from their defaults, by keyword.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub options: BTreeMap<String, String>,
    /// The filters that come from the server's variables, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub filters: BTreeMap<String, String>,
    #[serde(default)]
    pub applier: ApplierRights,
}

/// Whether a channel's applier may change the schema `quorate`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ApplierRights {
    #[default]
    Sufficient,
    /// The channel's `PRIVILEGE_CHECKS_USER` lacks a privilege.
    Lacking,
    /// Quorate's account cannot read the privileges of its `PRIVILEGE_CHECKS_USER`.
    Hidden,
    /// Quorate's account cannot read the channel's options in `performance_schema`.
    Unread,
}

/// The way in which an option's value is written in a statement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Syntax {
    Text,
    /// A number or a keyword.
    Word,
    /// `1` or `0`.
    Switch,
    /// `'user'@'host'`.
    Account,
    /// Numbers in parentheses.
    Numbers,
}

/// The new channels that get an option.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reach {
    /// Those of the same server, and of a sibling that never had a channel.
    Siblings,
    /// Only those of the same server.
    Server,
    /// Those of the same server. The option names something on its host.
    Host,
    /// None. The text says why.
    Nowhere(&'static str),
}

/// An option of `CHANGE REPLICATION SOURCE` or `CHANGE MASTER`.
#[derive(Debug, Clone, Copy)]
pub struct ChannelOption {
    /// The keyword. Older versions and MariaDB write `MASTER` for `SOURCE`.
    pub keyword: &'static str,
    /// The column that shows the value, in the channel's status or in `performance_schema`.
    pub column: &'static str,
    /// The value that needs no record.
    pub default: Option<&'static str>,
    pub syntax: Syntax,
    pub reach: Reach,
    /// The first MySQL release that has the option.
    pub since: (u16, u16, u16),
}

pub const BIND: &str = "SOURCE_BIND";
pub const CONNECT_RETRY: &str = "SOURCE_CONNECT_RETRY";
pub const RETRY_COUNT: &str = "SOURCE_RETRY_COUNT";
pub(crate) const DELAY: &str = "SOURCE_DELAY";
pub const GET_PUBLIC_KEY: &str = "GET_SOURCE_PUBLIC_KEY";
pub const PRIVILEGE_CHECKS_USER: &str = "PRIVILEGE_CHECKS_USER";
pub const REQUIRE_ROW_FORMAT: &str = "REQUIRE_ROW_FORMAT";
pub const GTID_ONLY: &str = "GTID_ONLY";
pub const ASSIGN_GTIDS: &str = "ASSIGN_GTIDS_TO_ANONYMOUS_TRANSACTIONS";

const fn option(
    keyword: &'static str,
    column: &'static str,
    default: &'static str,
    syntax: Syntax,
) -> ChannelOption {
    ChannelOption {
        keyword,
        column,
        default: Some(default),
        syntax,
        reach: Reach::Siblings,
        since: (0, 0, 0),
    }
}

impl ChannelOption {
    const fn since(self, patch_of_8_0: u16) -> Self {
        Self { since: (8, 0, patch_of_8_0), ..self }
    }

    const fn reach(self, reach: Reach) -> Self {
        Self { reach, ..self }
    }
}

/// Every option but the source, the position, the account, the heartbeat period and those in [`TlsOptions`].
pub const OPTIONS: [ChannelOption; 18] = [
    option(BIND, "source_bind", "", Syntax::Text).reach(Reach::Host),
    option("NETWORK_NAMESPACE", "network_namespace", "", Syntax::Text).since(22).reach(Reach::Host),
    option(CONNECT_RETRY, "connect_retry", "60", Syntax::Word),
    // Its default depends on the version.
    option(RETRY_COUNT, "source_retry_count", "", Syntax::Word),
    option(GET_PUBLIC_KEY, "get_source_public_key", "0", Syntax::Switch).since(4),
    option("SOURCE_COMPRESSION_ALGORITHMS", "compression_algorithm", "uncompressed", Syntax::Text).since(18),
    option("SOURCE_ZSTD_COMPRESSION_LEVEL", "zstd_compression_level", "3", Syntax::Word).since(18),
    // The empty list allows no cipher suite. The default is NULL.
    ChannelOption {
        default: None,
        ..option("SOURCE_TLS_CIPHERSUITES", "tls_ciphersuites", "", Syntax::Text).since(19)
    },
    option(PRIVILEGE_CHECKS_USER, "privilege_checks_user", "", Syntax::Account).since(18),
    option(REQUIRE_ROW_FORMAT, "require_row_format", "0", Syntax::Switch).since(19),
    option("REQUIRE_TABLE_PRIMARY_KEY_CHECK", "require_table_primary_key_check", "STREAM", Syntax::Word)
        .since(20),
    option(GTID_ONLY, "gtid_only", "0", Syntax::Switch).since(27),
    option(ASSIGN_GTIDS, "assign_gtids_to_anonymous_transactions_value", "", Syntax::Text)
        .since(23)
        .reach(Reach::Server),
    option("IGNORE_SERVER_IDS", "replicate_ignore_server_ids", "", Syntax::Numbers).reach(Reach::Server),
    option("DO_DOMAIN_IDS", "replicate_do_domain_ids", "", Syntax::Numbers).reach(Reach::Server),
    option("IGNORE_DOMAIN_IDS", "replicate_ignore_domain_ids", "", Syntax::Numbers).reach(Reach::Server),
    option(DELAY, "sql_delay", "0", Syntax::Word).reach(Reach::Nowhere("it could not catch up with it")),
    option("SOURCE_CONNECTION_AUTO_FAILOVER", "source_connection_auto_failover", "0", Syntax::Switch)
        .reach(Reach::Nowhere("Quorate chooses its source")),
];

impl ChannelSetup {
    /// Returns an unencrypted channel with default options.
    pub fn new(name: &str, source: Address, user: &str) -> Self {
        let (name, user) = (name.to_owned(), user.to_owned());
        let (options, filters, applier) = Default::default();
        Self { name, source, user, by_gtid: None, tls: None, options, filters, applier }
    }

    pub fn option(&self, keyword: &str) -> Option<&str> {
        self.options.get(keyword).map(String::as_str)
    }

    /// Returns the options that differ from their defaults, each with its value.
    pub fn set_options(&self) -> impl Iterator<Item = (&'static ChannelOption, &str)> {
        OPTIONS.iter().filter_map(|option| Some((option, self.option(option.keyword)?)))
    }

    /// Returns the channel without the options that belong to its host.
    pub fn for_another_host(&self) -> Self {
        let mut moved = self.clone();
        OPTIONS
            .iter()
            .filter(|it| it.reach == Reach::Host)
            .for_each(|it| drop(moved.options.remove(it.keyword)));
        moved
    }

    /// Returns whether the two differ in more than their source.
    pub fn differs_from(&self, other: &Self) -> bool {
        *self != Self { source: self.source.clone(), ..other.clone() }
    }
}
