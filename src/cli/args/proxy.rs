//! Arguments of `quorate proxy`.

use std::{num::NonZeroUsize, path::PathBuf};

use clap::Args;

use crate::duration::{DurationArg, parse_duration};
use quorate_model::{access::PROXY_USER, address::Address};

const LISTENER_HELP: &str = "\
A listener is written ADDRESS=CLUSTER[:replicas][,OPTION...]
  ADDRESS          HOST:PORT, a Unix socket path, or systemd:NAME for a
                   socket unit
  max-lag=TIME     use only replicas that lag at most this much (default:
                   the policy's limit)
  datacenter=NAME  prefer usable replicas in this datacenter
  or-primary       fall back to the primary if no replica is usable
  proxy-protocol   send the client's address to the server (PROXY protocol)
  verify=MODE      how to make sure that a replica has acknowledged a commit
                   before its client sees it succeed: each (default) reads
                   the primary's counters for every answer, lease trusts a
                   reading for 0.1 s, off reads nothing
  move-sessions    keep sessions open when the primary changes, by moving
                   them between transactions; takes these options:
    passwords=FILE      USER:PASSWORD lines for the accounts that may move
    tls-cert=FILE       certificate that clients see (default: self-signed)
    tls-key=FILE        private key of that certificate
    server-ca=FILE      CA of the servers' certificates
    server-verify=MODE  identity (default with TLS), ca or none
    any-version         also move sessions on untested server versions";

/// Arguments of `quorate proxy`.
#[derive(Debug, Clone, Args)]
#[command(after_help = LISTENER_HELP)]
pub struct ProxyArgs {
    /// Address to listen on and cluster to route to; may be repeated.
    #[arg(long = "listen", value_name = "ADDRESS=CLUSTER")]
    pub listen: Vec<String>,
    /// File with more listeners, one per line; SIGHUP reloads it without closing connections.
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Database account that verifies commits; it needs no privileges.
    #[arg(long, value_name = "NAME", default_value = PROXY_USER, env = "QUORATE_PROXY_USER", hide_env_values = true)]
    pub user: String,
    /// File with that account's password; required for a cluster with semi-sync.
    #[arg(long, value_name = "FILE", env = "QUORATE_PROXY_PASSWORD_FILE", hide_env_values = true)]
    pub password_file: Option<PathBuf>,
    /// CA that must have issued the certificates of the servers to which that account logs in.
    #[arg(long, value_name = "FILE", env = "QUORATE_PROXY_SERVER_CA", hide_env_values = true)]
    pub server_ca: Option<PathBuf>,
    /// How long a new connection waits for a server, and an answer for its verification.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_duration)]
    pub hold: DurationArg,
    /// Maximum number of connections that wait for a server.
    #[arg(long, value_name = "N", default_value_t = 10_000)]
    pub held_max: usize,
    /// Number of forwarding threads (default: one per CPU).
    #[arg(long, value_name = "N")]
    pub threads: Option<NonZeroUsize>,
    /// Address on which to serve /health/live, /health/ready and /metrics.
    #[arg(long, value_name = "HOST:PORT")]
    pub http: Option<Address>,
    /// Format of the log; `json` writes one object per line.
    #[arg(long, value_enum, default_value_t, value_name = "FORMAT", env = "QUORATE_LOG_FORMAT")]
    pub log_format: super::LogFormat,
}
