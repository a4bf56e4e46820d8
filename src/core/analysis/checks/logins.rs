//! Finds the logins of a node that are not encrypted although they could be.

use crate::analysis::problem::View;
use quorate_model::access::{Access, LoginTls};

/// Returns one warning for the whole cluster, and its fix.
pub fn warning(view: &View<'_>) -> Option<(String, String)> {
    let with = |is_affected: fn(&Access) -> bool| {
        let inspected = view.cluster.members.values().filter(|member| {
            view.observations
                .get(&member.server)
                .and_then(|seen| seen.access.as_deref())
                .is_some_and(is_affected)
        });
        let addresses: Vec<String> = inspected.map(|member| member.address.to_string()).collect();
        (!addresses.is_empty()).then(|| addresses.join(", "))
    };
    let is_off = with(|access| access.login_tls == LoginTls::Off).map(|_| {
        (
            "`tls = \"off\"` under [servers] sends passwords and statements without TLS, also to any replica that reports \
             an address"
                .to_owned(),
            "remove that key on every node, or set it to \"required\"".to_owned(),
        )
    });
    is_off.or_else(|| {
        let servers = with(|access| {
            access.offers_tls && access.login_tls == LoginTls::Unverified { is_encrypted: false }
        })?;
        let what = format!("the node connects to {servers} without TLS, because the handshake fails");
        Some((what, "let the servers offer TLS 1.2 or later, with ECDHE ciphers".to_owned()))
    })
}
