//! What replicas are given when they are pointed, and what points them besides Quorate.

use crate::{
    core::analysis::{checks::Found, members::server::Server},
    model::{
        access::{Access, Login},
        server::Flavor,
    },
};

/// The replication account by a login of this node. Replicas come from other hosts: a pattern that lets those in and not this
/// one is no fault, and cannot be told from a wrong password.
pub(super) fn account(access: &Access) -> Found {
    match &access.replication {
        Login::Works { account, may_replicate: Some(false), .. } => vec![(
            format!("{account}, which replicas are given, may not replicate"),
            format!("GRANT REPLICATION SLAVE ON *.* TO {account}"),
        )],
        Login::Works { .. } | Login::Unknown { .. } => Vec::new(),
        Login::Refused { user, why, .. } => vec![(
            format!("the account that replicas are given is refused: {why}"),
            format!(
                "correct `[replication]` in the nodes' files, or ALTER USER '{user}'@'%' IDENTIFIED BY '(the password of that file)'"
            ),
        )],
    }
}

/// A channel in clear text from a source that offers TLS; one over TLS whose source's successor has none.
pub(super) fn tls(server: &Server<'_>) -> Found {
    let encrypts = |on: bool| server.channel.is_some_and(|channel| channel.tls == on);
    let Some(access) = server.access else { return Vec::new() };
    if encrypts(true) && !access.offers_tls && !server.member.is_binlog_server() {
        let mend = "set ssl_cert, ssl_key and ssl_ca in its file and restart it".to_owned();
        let what = "it replicates over TLS and offers none itself: as primary it would send everything in clear text";
        return vec![(what.to_owned(), mend)];
    }
    if encrypts(false) && server.source_offers_tls {
        let name = server.channel.map(|channel| channel.name.as_str()).unwrap_or_default();
        let mend = match access.flavor {
            Flavor::MySql => format!(
                "STOP REPLICA IO_THREAD FOR CHANNEL '{name}'; CHANGE REPLICATION SOURCE TO SOURCE_SSL=1 FOR CHANNEL '{name}'; \
                 START REPLICA IO_THREAD FOR CHANNEL '{name}'"
            ),
            Flavor::MariaDb => {
                format!("STOP SLAVE '{name}'; CHANGE MASTER '{name}' TO MASTER_SSL=1; START SLAVE '{name}'")
            }
        };
        return vec![("it replicates in clear text, though its source offers TLS".to_owned(), mend)];
    }
    Vec::new()
}

pub(super) fn movers(server: &Server<'_>) -> Found {
    let movers = server.access.map(|access| access.movers.as_slice()).unwrap_or_default();
    movers.iter().map(|mover| (mover.what.clone(), mover.mend.clone())).collect()
}
