//! Reads the configuration of a server's replication channels, as part of the access check.

use std::time::Duration;

use super::{ResultSet, Row, Session, SessionError, lacks_privilege, literal};
use quorate_model::{
    address::Address,
    channel_setup::{ASSIGN_GTIDS, ApplierRights, ChannelSetup, OPTIONS, PRIVILEGE_CHECKS_USER, Syntax},
    grants::Grants,
    replication_tls::TlsOptions,
    server::Flavor,
    text::is_printable,
};

/// The longest account name or channel name that is kept.
const NAME_MAX: usize = 255;
/// The longest path or cipher list that is kept (MySQL stores 511 characters of a path).
const VALUE_MAX: usize = 1_024;
/// The longest list of a filter that is kept whole.
pub const FILTER_MAX: usize = 16_384;

/// The TLS columns of a channel's status, each with the option that sets it on a new channel (both flavors).
const TLS_OPTIONS: [(&str, &str); 10] = [
    ("source_ssl_ca_file", "SSL_CA"),
    ("source_ssl_ca_path", "SSL_CAPATH"),
    ("source_ssl_cert", "SSL_CERT"),
    ("source_ssl_key", "SSL_KEY"),
    ("source_ssl_cipher", "SSL_CIPHER"),
    ("source_ssl_verify_server_cert", "SSL_VERIFY_SERVER_CERT"),
    ("source_ssl_crl", "SSL_CRL"),
    ("source_ssl_crlpath", "SSL_CRLPATH"),
    ("source_tls_version", "TLS_VERSION"),
    ("source_public_key_path", "PUBLIC_KEY_PATH"),
];
const FILTERS: [&str; 7] = [
    "replicate_do_db",
    "replicate_ignore_db",
    "replicate_do_table",
    "replicate_ignore_table",
    "replicate_wild_do_table",
    "replicate_wild_ignore_table",
    "replicate_rewrite_db",
];
/// The query for the options that MySQL does not show in a channel's status.
const MORE_OPTIONS: &str = "SELECT * FROM performance_schema.replication_connection_configuration \
    JOIN performance_schema.replication_applier_configuration USING (CHANNEL_NAME)";
/// The privileges on the schema `quorate` that Quorate's own writes need on an applier.
const APPLIER_PRIVILEGES: [&str; 4] = ["CREATE", "DROP", "INSERT", "UPDATE"];

pub(super) struct Channels {
    pub setups: Vec<ChannelSetup>,
    /// Whether a channel has received nothing since its relay log was last discarded.
    pub has_unused_relay_log: bool,
}

/// Returns the configuration of every channel.
pub(super) async fn read(session: &mut Session, timeout: Duration) -> Result<Channels, SessionError> {
    let sql = match session.flavor() {
        Flavor::MySql if session.version().at_least((8, 0, 22)) => "SHOW REPLICA STATUS",
        Flavor::MySql => "SHOW SLAVE STATUS",
        Flavor::MariaDb => "SHOW ALL SLAVES STATUS",
    };
    let status = query(session, sql, timeout).await?.unwrap_or_default();
    let mut setups: Vec<ChannelSetup> = status.rows().filter_map(|row| from_status(&row)).collect();
    let has_unused_relay_log = status.rows().any(|row| is_relay_log_unused(&row));
    if setups.is_empty() || session.flavor() != Flavor::MySql || !session.version().at_least((8, 0, 18)) {
        return Ok(Channels { setups, has_unused_relay_log });
    }
    let more = query(session, MORE_OPTIONS, timeout).await?;
    for setup in &mut setups {
        match &more {
            Ok(more) => {
                let row = more.rows().find(|row| row.get("channel_name") == Some(&setup.name));
                row.into_iter().for_each(|row| add_options(setup, &row));
            }
            Err(error) if lacks_privilege(error) => setup.applier = ApplierRights::Unread,
            Err(_) => {}
        }
        if let Some(account) = setup.option(PRIVILEGE_CHECKS_USER) {
            setup.applier = applier_rights(session, account, timeout).await?;
        }
    }
    Ok(Channels { setups, has_unused_relay_log })
}

/// When the relay log is discarded, MySQL empties its set of received GTIDs. MariaDB starts again at the first file, and
/// leaves that one as soon as it connects.
fn is_relay_log_unused(row: &Row<'_>) -> bool {
    match row.get("retrieved_gtid_set") {
        Some(received) => received.is_empty(),
        None => row.get("relay_log_file").is_some_and(|file| file.ends_with(".000001")),
    }
}

/// Returns the result of one query, or the server's error. The outer error is that of a broken session.
async fn query(
    session: &mut Session,
    sql: &str,
    timeout: Duration,
) -> Result<Result<ResultSet, SessionError>, SessionError> {
    match session.run(sql, timeout).await {
        Ok(sets) => Ok(Ok(sets.into_iter().next().unwrap_or_default())),
        Err(error) if error.keeps_session() => Ok(Err(error)),
        Err(error) => Err(error),
    }
}

/// Parses a row of `SHOW REPLICA STATUS`.
pub fn from_status(row: &Row<'_>) -> Option<ChannelSetup> {
    let source = Address::from_reported(row.non_empty("source_host")?, row.number("source_port")?)?;
    let name = if row.get("channel_name").is_some() { "channel_name" } else { "connection_name" };
    let mut setup =
        ChannelSetup::new(&row.sanitized(name, NAME_MAX), source, &row.sanitized("source_user", NAME_MAX));
    setup.by_gtid = Some(uses_gtids(row));
    setup.tls = (row.switch("source_ssl_allowed") == Some(true)).then(|| tls_options(row));
    let filters = FILTERS.into_iter().filter(|name| row.non_empty(name).is_some());
    setup.filters =
        filters.map(|name| (name.to_owned(), filter_list(&row.sanitized(name, FILTER_MAX)))).collect();
    add_options(&mut setup, row);
    Some(setup)
}

/// Returns whether the channel in a row of the replication status is positioned by GTID.
pub(super) fn uses_gtids(row: &Row<'_>) -> bool {
    match row.get("using_gtid") {
        Some(using) => !using.eq_ignore_ascii_case("no"),
        None => row.switch("auto_position") == Some(true),
    }
}

/// Sorts the entries of a filter, which two servers may list in different orders.
fn filter_list(list: &str) -> String {
    let mut entries: Vec<&str> =
        list.split_inclusive(if list.starts_with('(') { ')' } else { ',' }).collect();
    entries.iter_mut().for_each(|entry| *entry = entry.trim_matches(','));
    entries.sort_unstable();
    entries.join(",")
}

fn is_usable(value: &str) -> bool {
    value.chars().count() <= VALUE_MAX && value.chars().all(is_printable)
}

fn add_options(setup: &mut ChannelSetup, row: &Row<'_>) {
    for option in OPTIONS {
        let value = match option.syntax {
            Syntax::Switch => row.switch(option.column).map(|on| if on { "1" } else { "0" }),
            _ if option.keyword == ASSIGN_GTIDS
                && row.get("assign_gtids_to_anonymous_transactions_type") == Some("LOCAL") =>
            {
                Some("LOCAL")
            }
            _ => row.get(option.column),
        };
        if let Some(value) = value.filter(|value| Some(*value) != option.default && is_usable(value)) {
            setup.options.insert(option.keyword.to_owned(), value.to_owned());
        }
    }
}

pub(super) fn tls_options(row: &Row<'_>) -> TlsOptions {
    let options = TLS_OPTIONS.iter().filter_map(|(column, option)| {
        let value = match *option {
            "SSL_VERIFY_SERVER_CERT" => u8::from(row.switch(column)?).to_string(),
            _ => row.non_empty(column)?.to_owned(),
        };
        is_usable(&value).then(|| ((*option).to_owned(), value))
    });
    options.collect()
}

/// Returns the user and the host of an account as `performance_schema` shows it, each as an SQL literal.
pub fn account_literals(account: &str) -> (String, String) {
    let inner = account.strip_prefix('\'').and_then(|rest| rest.strip_suffix('\'')).unwrap_or(account);
    let (user, host) = inner.rsplit_once("'@'").unwrap_or((inner, "%"));
    let unescaped = |text: &str| {
        let (mut plain, mut characters) = (String::new(), text.chars());
        while let Some(character) = characters.next() {
            plain.extend(if character == '\\' { characters.next() } else { Some(character) });
        }
        literal(&plain)
    };
    (unescaped(user), unescaped(host))
}

/// Reads what an applier's account may do in the schema `quorate`. `SHOW GRANTS` needs access to the password hashes, so
/// `mysql.db` will do.
async fn applier_rights(
    session: &mut Session,
    account: &str,
    timeout: Duration,
) -> Result<ApplierRights, SessionError> {
    let (user, host) = account_literals(account);
    if let Ok(lines) = query(session, &format!("SHOW GRANTS FOR {user}@{host}"), timeout).await? {
        let grants = Grants::parse(lines.rows().filter_map(|row| row.only()));
        let has_all = APPLIER_PRIVILEGES.iter().all(|privilege| grants.has_on("quorate", privilege));
        return Ok(if has_all { ApplierRights::Sufficient } else { ApplierRights::Lacking });
    }
    let granted = APPLIER_PRIVILEGES.map(|privilege| format!("{privilege}_priv='Y'")).join(" AND ");
    let sql =
        format!("SELECT Db FROM mysql.db WHERE User={user} AND Host={host} AND Db='quorate' AND {granted}");
    Ok(match query(session, &sql, timeout).await? {
        Ok(rows) if rows.first().is_some() => ApplierRights::Sufficient,
        Ok(_) => ApplierRights::Lacking,
        Err(_) => ApplierRights::Hidden,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_account_from_a_server_stays_text() {
        assert_eq!(account_literals("'applier'@'localhost'"), (literal("applier"), literal("localhost")));
        assert_eq!(account_literals(r"'o\'; DROP'@'%'"), (literal("o'; DROP"), literal("%")));
        assert_eq!(account_literals("<INVALID>"), (literal("<INVALID>"), literal("%")));
    }

    #[test]
    fn the_order_of_a_filter_does_not_matter() {
        assert_eq!(filter_list("b.%,a.%"), "a.%,b.%");
        assert_eq!(filter_list("(c,a),(b,d)"), "(b,d),(c,a)");
    }
}
