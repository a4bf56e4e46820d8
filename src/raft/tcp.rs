//! Connections to other nodes over TCP, with HTTP/2 and optional TLS.

use std::sync::Arc;
use std::time::Duration;

use tonic::transport::Endpoint;

use super::options::Profile;
use super::ports::{Net, PeerConnection};
use super::tls::Tls;
use quorate_wire::dial::{self, ConnectTimeouts};

/// Timeout for resolving a peer's host name. Calls that wait for the connection time out sooner.
const DNS_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for connecting to a peer. The kernel would repeat its first packet after that time.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(2);

/// The real network.
pub struct Tcp {
    group: String,
    profile: Profile,
    tls: Option<Tls>,
}

impl Tcp {
    pub fn network(group: &str, profile: Profile, tls: Option<Tls>) -> Arc<dyn Net> {
        Arc::new(Tcp { group: group.to_owned(), profile, tls })
    }

    fn keep_alive(&self) -> Duration {
        self.profile.election_timeout_max().max(Duration::from_millis(500))
    }
}

impl Net for Tcp {
    fn dial_lazily(&self, node_id: u64, address: &str) -> Result<PeerConnection, String> {
        let bounds = ConnectTimeouts {
            name: DNS_TIMEOUT,
            connection: CONNECT_TIMEOUT,
            handshake: self.profile.response_timeout(),
        };
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        let mut endpoint = Endpoint::from_shared(format!("{scheme}://{address}"))
            .map_err(|error| error.to_string())?
            .tcp_nodelay(true)
            // This detects a peer that disappears silently, and spares one that is only short of CPU time.
            .http2_keep_alive_interval(self.keep_alive())
            .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
            .keep_alive_while_idle(true);
        if endpoint.uri().port().is_none() {
            return Err("the address must have the form HOST:PORT".to_owned());
        }
        if let Some(tls) = &self.tls {
            let tls = tls.client(node_id, &self.group).timeout(bounds.handshake);
            endpoint = endpoint.tls_config(tls).map_err(|error| error.to_string())?;
        }
        Ok(PeerConnection::Tcp(dial::lazy_channel(&endpoint, bounds)))
    }
}
