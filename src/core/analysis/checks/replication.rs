//! Checks the replication account, replication TLS, and other mechanisms that can change a replica's source.

use super::advice::Advice;
use crate::analysis::{checks::Issues, members::server::ServerView};
use quorate_model::{
    access::{Access, Login, LoginTls, PASSWORD_TOO_LONG},
    replication_tls::verifies,
    server::Flavor,
};

const CORRECT_FILES: &str = "correct `[replication]` in the nodes' configuration files, or";

/// Checks the replication account by logging in from this node. Replicas connect from other hosts, so the
/// result can be a false alarm: a host pattern that excludes only this node looks like a wrong password.
pub(super) fn account(access: &Access) -> Issues {
    match &access.replication {
        Login::Works { account, may_replicate: Some(false), .. } => vec![(
            format!("the replication account {account} lacks REPLICATION SLAVE"),
            format!("GRANT REPLICATION SLAVE ON *.* TO {account}"),
        )],
        Login::Works { .. } | Login::Unknown { .. } => Vec::new(),
        Login::Refused { user, why, code: PASSWORD_TOO_LONG, .. } => vec![(
            format!("the replication password is too long: {why}"),
            format!("give the account {user} a shorter password, on the primary and on every node"),
        )],
        Login::Refused { user, why, .. } => vec![(
            format!("the server rejects the replication account: {why}"),
            match access.flavor {
                Flavor::MySql => format!(
                    "{CORRECT_FILES} ALTER USER '{user}'@'%' IDENTIFIED BY '<password from that file>'"
                ),
                // ALTER USER would write the password into the binlog.
                Flavor::MariaDb => {
                    format!(
                        "{CORRECT_FILES} SET PASSWORD FOR '{user}'@'%' = PASSWORD('<password from that file>')"
                    )
                }
            },
        )],
    }
}

/// Finds a replica that uses TLS but could not offer it as a primary, or that uses no TLS although its source
/// offers it.
pub(super) fn tls(server: &ServerView<'_>) -> Issues {
    let Some(access) = server.access else { return Vec::new() };
    if server.channel.is_some_and(|channel| channel.needs_tls)
        && !access.offers_tls
        && !server.member.is_binlog_server()
    {
        let fix = "set ssl_cert, ssl_key and ssl_ca in my.cnf and restart the server".to_owned();
        let what = "it replicates over TLS but does not offer TLS, so if it were promoted, no replica with an \
             encrypted channel could replicate from it";
        return vec![(what.to_owned(), fix)];
    }
    // MariaDB then connects in clear text without a word.
    if server.channel.is_some_and(|channel| channel.tls) && access.offers_tls && server.source_lacks_tls {
        let fix =
            "set ssl_cert, ssl_key and ssl_ca in its source's my.cnf and restart that server".to_owned();
        return vec![("its channel is set to use TLS, but its source offers none".to_owned(), fix)];
    }
    if server.channel.is_some_and(|channel| !channel.tls) && server.source_offers_tls {
        let name = server.channel.map(|channel| channel.name.as_str()).unwrap_or_default();
        let fix = Advice::of(server).change_receiver(name, "SSL=1");
        return vec![("it replicates unencrypted although its source offers TLS".to_owned(), fix)];
    }
    Vec::new()
}

/// Finds an encrypted channel that would give its password to any server, although the nodes have a CA to verify with.
pub(super) fn unverified(server: &ServerView<'_>) -> Option<(String, String)> {
    let (access, channel) = server.access.zip(server.channel)?;
    let options = access.channel_setups().iter().find(|setup| setup.name == channel.name)?.tls.as_ref()?;
    (matches!(access.login_tls, LoginTls::Verified { .. }) && !verifies(options)).then(|| {
        let change = Advice::of(server).change_receiver(&channel.name, "SSL_CA='<file on this server>'");
        let fix = format!("{change}; and for new channels, set `tls_ca` under [replication] on every node");
        ("its channel is encrypted, but does not verify its source".to_owned(), fix)
    })
}

/// Finds mechanisms outside Quorate that can repoint the server to another source.
pub(super) fn external_failovers(server: &ServerView<'_>) -> Issues {
    let movers = server.access.map(|access| access.movers.as_slice()).unwrap_or_default();
    movers.iter().map(|mover| (mover.what.clone(), mover.mend.clone())).collect()
}
