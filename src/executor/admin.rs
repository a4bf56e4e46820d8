//! MySQL's administrative port, which accepts connections even when `max_connections` is reached (MySQL 8.4
//! manual, 7.1.12.1). The executor uses it if the server has one and the account has
//! SERVICE_CONNECTION_ADMIN, and the normal port otherwise.
//!
//! MariaDB's `extra_port` is not used. Its few connections (`extra_max_connections`, 1 by default) are left
//! for operators.

use std::{net::IpAddr, time::Duration};

use crate::ExecutorContext;
use quorate_model::{address::Address, server::Flavor};
use quorate_session::{Account, Link, SessionOptions};

/// Timeout of each query in this module.
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the address of the server's administrative port and a session on it, if it is usable.
pub(super) async fn find(
    ordinary: &mut (dyn Link + 'static),
    address: &Address,
    context: &ExecutorContext,
    account: &Account,
    options: &SessionOptions,
) -> Option<(Address, Box<dyn Link>)> {
    if ordinary.flavor() != Flavor::MySql {
        return None;
    }
    let sets =
        ordinary.run("SELECT @@admin_address AS host, @@admin_port AS port", QUERY_TIMEOUT).await.ok()?;
    let row = sets.first()?.first()?;
    let admin = admin_address(row.non_empty("host")?, row.number("port")?, address)?;
    let opened = context.environment.connect(&admin, account, options).await;
    let mut session = opened
        .map_err(|error| tracing::debug!(%admin, %error, "cannot connect to the administrative port"))
        .ok()?;
    // From this node, a private address may lead to a different server.
    let (expected, found) = (identity(ordinary).await?, identity(&mut *session).await?);
    (expected == found).then_some((admin, session))
}

async fn identity(session: &mut (dyn Link + 'static)) -> Option<String> {
    let sets = session.run("SELECT @@server_uuid AS uuid", QUERY_TIMEOUT).await.ok()?;
    sets.first()?.first()?.non_empty("uuid").map(str::to_owned)
}

/// Returns the address to connect to, or `None` if the port listens on loopback and the server is remote.
fn admin_address(host: &str, port: u16, address: &Address) -> Option<Address> {
    let loopback = |host: &str| host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    Address::from_reported(host, port).filter(|_| !loopback(host) || loopback(&address.host))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_admin_address_is_used_only_for_a_local_server() {
        let (remote, local) = (Address::new("db1", 3306), Address::new("127.0.0.1", 3306));
        assert_eq!(admin_address("127.0.0.1", 33062, &remote), None);
        assert_eq!(admin_address("::1", 33062, &remote), None);
        assert_eq!(admin_address("127.0.0.1", 33062, &local), Some(Address::new("127.0.0.1", 33062)));
        assert_eq!(admin_address("10.9.0.4", 33062, &remote), Some(Address::new("10.9.0.4", 33062)));
    }
}
