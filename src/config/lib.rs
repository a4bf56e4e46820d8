//! A node's configuration file: its identity, ports, data directory, certificates and database credentials.
//!
//! The files in `conf.d` and some environment variables override it (`layers`, `environment`). All other
//! settings are policy, which is replicated and set through the API. Each error names the file, the
//! line and the key. No error, log line or debug output ever shows a password.

mod certificates;
mod check;
mod credentials;
mod environment;
mod error;
mod layers;
mod lists;
mod secret;
mod sinks;
mod source;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    ffi::OsString,
    path::{Path, PathBuf},
};

use serde::Deserialize;

pub use self::credentials::CredentialSet;
pub use self::lists::{ListedServer, PeerAddress};
pub use self::sinks::{Store, Webhook};
pub use self::{certificates::expiry as certificate_ends, error::ConfigError, secret::Secret};
use self::{
    layers::{Layer, Origin},
    source::ConfigSource,
};
use quorate_model::{
    address::Address,
    replication_tls::{ReplicationTls, TlsOptions},
};

/// The placeholder for the node's id in `data_dir` and in the paths of `[tls]`.
const NODE_ID_PLACEHOLDER: &str = "{node_id}";

/// The configuration file. Relative paths in it are relative to its directory. deploy/quorate.toml is a
/// commented example. The tables in docs/reference/configuration.md are generated from the field comments here,
/// including the default at the end of each.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// This node's id in the group, starting at 1. Ids are never reused.
    pub node_id: u64,
    /// Name of the group: 1 to 40 characters from `a-z`, `0-9` and `-`. Nodes of another group are rejected.
    pub group: String,
    /// Directory for this node's state. Each node needs its own.
    pub data_dir: PathBuf,
    /// Raft timing profile; must be the same on all nodes. Default lan.
    #[serde(default)]
    pub profile: Profile,
    /// This node's datacenter. Readiness uses it to tell whether a quorum would survive that datacenter's loss.
    #[serde(default)]
    pub datacenter: Option<String>,
    /// The nodes that form the group by themselves, each as `ID=HOST:PORT` of its node port. Must be the same
    /// on all nodes. Default none: the group is created with `nodes init`.
    #[serde(default)]
    pub peers: Vec<PeerAddress>,
    /// Servers whose clusters the leader adopts, each as `"HOST:PORT"` or
    /// `{ server = "HOST:PORT", alias = "NAME" }`. Should be the same on all nodes. Default none.
    #[serde(default)]
    pub discover: Vec<ListedServer>,
    /// Whether this node keeps the group at its current feature level after an upgrade, so that the nodes can
    /// still be rolled back (docs/operate/nodes.md). A change needs a restart. Default false.
    #[serde(default)]
    pub hold_upgrade: bool,
    /// Listen addresses.
    pub listen: Listen,
    /// Certificates of the node port and the client port.
    #[serde(default)]
    pub tls: Tls,
    /// How this node logs in to the database servers.
    pub servers: Servers,
    /// The account and TLS settings that Quorate configures when it points a replica at a source.
    pub replication: Replication,
    /// Further accounts, by name, for clusters that do not use the two sections above. Every node needs every set.
    /// Default none.
    #[serde(default)]
    pub credentials: BTreeMap<String, CredentialSet>,
    /// Limits on concurrent clients.
    #[serde(default)]
    pub limits: Limits,
    /// Roles for the client port and the HTTP port.
    #[serde(default)]
    pub rights: Rights,
    /// How the data of a MariaDB server is replaced.
    #[serde(default)]
    pub reseed: Reseed,
    /// Hook programs that policy can refer to by name (docs/reference/sinks.md), each as a list of its path
    /// and arguments. Must be the same on all nodes. Default none.
    #[serde(default)]
    pub commands: BTreeMap<String, Vec<String>>,
    /// Whether commands inherit the node's working directory and its whole environment, except for
    /// `password_env` variables. Default false.
    #[serde(default)]
    pub commands_inherit: bool,
    /// Webhooks that policy can refer to by name (docs/reference/sinks.md). Must be the same on all nodes.
    /// Default none.
    #[serde(default)]
    pub webhooks: BTreeMap<String, Webhook>,
    /// etcd and Consul stores in which policy can publish the primaries, by name (docs/reference/sinks.md).
    /// All nodes need the same names, but each may give the addresses of its own datacenter. Default none.
    #[serde(default)]
    pub stores: BTreeMap<String, Store>,
    /// The file that this was loaded from, which is read again on SIGHUP.
    #[serde(skip)]
    pub file: Option<PathBuf>,
    /// All files that were merged, in order: `file`, and then those in `conf.d`.
    #[serde(skip)]
    pub files: Vec<PathBuf>,
    /// The names of the environment variables that were applied.
    #[serde(skip)]
    pub variables: Vec<String>,
}

/// Roles and authentication. If the four role lists are empty, every client of the client port and every
/// authenticated user of the HTTP port is an admin.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Rights {
    /// Names that may do everything. A name is the first name in a client certificate, a user name, or
    /// `local:ACCOUNT` for an account on this host that connects over loopback; `*` matches everybody.
    /// Default none.
    pub admins: Vec<String>,
    /// Names that may operate on all clusters, but not change the group's nodes or policy, or add or forget
    /// clusters. Default none.
    pub operators: Vec<String>,
    /// Names that may only read. Default none.
    pub viewers: Vec<String>,
    /// Names that may operate on some clusters, given by alias or id, and read all: `"shop-*" = ["deploy"]`.
    /// Default none.
    pub operators_of: BTreeMap<String, Vec<String>>,
    /// File with one `NAME:HASH` line per user, hashed with `openssl passwd -6`; reloaded when it changes.
    /// Default none.
    pub users_file: Option<PathBuf>,
    /// Header in which an authenticating reverse proxy passes the user name, such as `X-Remote-User`. Default
    /// none.
    pub proxy_header: Option<String>,
    /// Header in which that proxy passes the user's groups, separated by commas, such as `X-Forwarded-Groups`. The
    /// role lists may then have entries `group:NAME`. Default none.
    pub proxy_groups_header: Option<String>,
    /// Reverse proxies that are trusted to set `proxy_header`, as IP addresses or certificate names. Default
    /// none.
    pub proxies: Vec<String>,
}

/// How the data of a MariaDB server is replaced.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Reseed {
    /// The program that copies a MariaDB server's data to another server (docs/reference/reseed.md), as a list of
    /// its path and arguments. Must be the same on all nodes. A change needs a restart. Default none: MariaDB
    /// servers cannot be reseeded.
    pub command: Vec<String>,
}

/// Raft timing profile.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Profile {
    /// For round trips between nodes below about 10 ms.
    #[default]
    Lan,
    /// For round trips between nodes up to about 100 ms.
    Wan,
}

/// Limits on concurrent clients.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Limits {
    /// Maximum number of connections to the client port, and separately to the HTTP port. At the limit, a new
    /// connection replaces one that has sent no request for at least a second, or is closed at once. Both
    /// ports together use at most half of the open-file limit (`ulimit -n`). Default 1024.
    pub client_connections: usize,
    /// Maximum number of open event streams (about 7 KB each) and waits for a recovery to finish, across all
    /// clients; further ones are refused with `OVERLOADED`. Default 16384.
    pub client_streams: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { client_connections: 1_024, client_streams: 16_384 }
    }
}

/// Listen addresses.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
#[allow(rustdoc::broken_intra_doc_links)] // the comment is shown to users
pub struct Listen {
    /// HOST:PORT for other nodes.
    pub node: Address,
    /// HOST:PORT for gRPC clients and the command line.
    pub client: Address,
    /// Address to which other nodes connect; a host name is looked up again for new connections. Required
    /// when `node` is 0.0.0.0 or [::], unless this node has an entry in `peers`. Default `node`.
    #[serde(default)]
    pub advertise_node: Option<Address>,
    /// Address that is advertised to clients. When `client` is 0.0.0.0 or [::], the host of this node's entry
    /// in `peers` is used if there is one. Default `client`.
    #[serde(default)]
    pub advertise_client: Option<Address>,
    /// HOST:PORT for browsers, load balancers and monitoring; uses the certificates of the client port.
    /// Default none: the port is not opened.
    #[serde(default)]
    pub http: Option<Address>,
    /// Additional host names under which browsers reach the HTTP port, such as that of a reverse proxy. IP
    /// addresses, `localhost` and the hosts in this section are always accepted. Default none.
    #[serde(default)]
    pub http_names: Vec<String>,
    /// How `/primary` and `/replica` respond on a node that knows no leader: from the last known state
    /// (`last`), or always with 503 (`nothing`). Default last.
    #[serde(default)]
    pub http_without_leader: WithoutLeader,
    /// Whether the orchestrator-compatible endpoints under `/api` may make changes
    /// (docs/deploy/coming-from.md). They do so by GET, only for authenticated callers and never from a
    /// browser. Default true.
    #[serde(default = "yes")]
    pub http_changes_by_get: bool,
}

fn yes() -> bool {
    true
}

/// The behaviour of the `/primary` and `/replica` health checks while there is no leader.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum WithoutLeader {
    /// Respond from the last known state, so that applications keep running while the group has no leader.
    #[default]
    Last,
    /// Report no primary, so that applications stop rather than write to a server that may have been
    /// replaced.
    Nothing,
}

impl Listen {
    /// Returns the address to which other nodes connect.
    pub fn node_advertised(&self) -> &Address {
        self.advertise_node.as_ref().unwrap_or(&self.node)
    }

    /// Returns the address to which clients connect.
    pub fn client_advertised(&self) -> &Address {
        self.advertise_client.as_ref().unwrap_or(&self.client)
    }

    /// Returns the host names that the HTTP port accepts.
    pub fn names(&self) -> Vec<String> {
        let own = [self.http.as_ref(), Some(self.node_advertised()), Some(self.client_advertised())];
        let own = own.into_iter().flatten().map(|address| address.host.clone());
        own.chain(self.http_names.iter().cloned()).collect()
    }
}

/// Certificates. A port without them requires `plaintext = true`.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Tls {
    /// Allows ports without TLS. If such a port is not on loopback, the node warns at every start. Default
    /// false.
    #[serde(default)]
    pub plaintext: bool,
    /// Node port: the CA that issues the certificates of all nodes.
    #[serde(default)]
    pub node_ca: Option<PathBuf>,
    /// Node port: this node's certificate. It must have the DNS name `node-ID.GROUP.quorate` and be valid as
    /// both server and client.
    #[serde(default)]
    pub node_cert: Option<PathBuf>,
    /// Node port: the private key of `node_cert`.
    #[serde(default)]
    pub node_key: Option<PathBuf>,
    /// Client port: the CA that must have issued the clients' certificates.
    #[serde(default)]
    pub client_ca: Option<PathBuf>,
    /// Client port: the certificate that this node presents to clients.
    #[serde(default)]
    pub client_cert: Option<PathBuf>,
    /// Client port: the private key of `client_cert`.
    #[serde(default)]
    pub client_key: Option<PathBuf>,
}

/// The PEM files of one port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PemFiles {
    /// The CA certificates.
    pub ca: PathBuf,
    /// The port's own certificate.
    pub cert: PathBuf,
    /// The certificate's private key.
    pub key: PathBuf,
}

impl Tls {
    /// Returns the node port's files, or `None` if it does not use TLS.
    pub fn node(&self) -> Option<PemFiles> {
        Some(PemFiles {
            ca: self.node_ca.clone()?,
            cert: self.node_cert.clone()?,
            key: self.node_key.clone()?,
        })
    }

    /// Returns the client port's files, or `None` if it does not use TLS.
    pub fn client(&self) -> Option<PemFiles> {
        let (ca, cert, key) = (self.client_ca.clone()?, self.client_cert.clone()?, self.client_key.clone()?);
        Some(PemFiles { ca, cert, key })
    }
}

/// How this node logs in to every mysqld and mariadbd.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Servers {
    /// The account's user name; docs/deploy/security.md lists the grants that it needs. Default this or `user_file`.
    #[serde(default)]
    pub user: String,
    /// File whose first line is the user name; read again when it changes. Default this or `user`.
    #[serde(default)]
    pub user_file: Option<PathBuf>,
    /// File whose first line is the password. Default this or `password_env`.
    #[serde(default)]
    pub password_file: Option<PathBuf>,
    /// Environment variable that holds the password. Default this or `password_file`.
    #[serde(default)]
    pub password_env: Option<String>,
    /// The password, once loaded.
    #[serde(skip)]
    pub password: Secret,
    /// `required` verifies every server. `off` connects without TLS, also to any replica that reports an address. Default
    /// `required` if there is a `tls_ca`; otherwise TLS wherever it is offered, and logins only to servers that an
    /// operator has named.
    #[serde(default)]
    pub tls: Option<ServerTls>,
    /// The CA that must have issued the servers' certificates; needed with `required`.
    #[serde(default)]
    pub tls_ca: Option<PathBuf>,
    /// Whether a server's certificate must match the host name or address used to connect. Set it if the CA
    /// also issues certificates for other purposes. MySQL's auto-generated certificates contain no such name.
    /// Default false.
    #[serde(default)]
    pub tls_check_names: bool,
    /// This node's client certificate, for servers that require one.
    #[serde(default)]
    pub tls_cert: Option<PathBuf>,
    /// The private key of `tls_cert`.
    #[serde(default)]
    pub tls_key: Option<PathBuf>,
}

/// Whether connections to servers are encrypted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ServerTls {
    /// No TLS.
    Off,
    /// TLS is required, and the server's certificate is verified against `tls_ca`.
    Required,
}

/// The account and TLS settings with which replicas connect to their sources.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Replication {
    /// The replication account's user name. Default this or `user_file`.
    #[serde(default)]
    pub user: String,
    /// File whose first line is the user name; read again when it changes. Default this or `user`.
    #[serde(default)]
    pub user_file: Option<PathBuf>,
    /// File whose first line is the password. Default this or `password_env`.
    #[serde(default)]
    pub password_file: Option<PathBuf>,
    /// Environment variable that holds the password. Default this or `password_file`.
    #[serde(default)]
    pub password_env: Option<String>,
    /// The password, once loaded.
    #[serde(skip)]
    pub password: Secret,
    /// Whether the replication channels that Quorate configures use TLS; the policy key `replication_tls`
    /// overrides this per cluster. Default preferred.
    #[serde(default)]
    pub tls: ReplicationTls,
    /// The CA with which a replica verifies its source, as a path on the database servers; also for CLONE. Default the
    /// channel's existing setting, or else the server's `ssl_ca` if the node has seen that it fits.
    #[serde(default)]
    pub tls_ca: Option<String>,
    /// The client certificate that a replica presents to its source, as a path on the database servers.
    #[serde(default)]
    pub tls_cert: Option<String>,
    /// The private key of `tls_cert`, as a path on the database servers.
    #[serde(default)]
    pub tls_key: Option<String>,
    /// Whether a replica also verifies the host name in its source's certificate. Default false.
    #[serde(default)]
    pub tls_verify: bool,
}

impl Replication {
    /// Returns the TLS options for a replication channel, other than the one that enables TLS.
    pub fn tls_options(&self) -> TlsOptions {
        let paths = [("SSL_CA", &self.tls_ca), ("SSL_CERT", &self.tls_cert), ("SSL_KEY", &self.tls_key)];
        let given = paths.into_iter().filter_map(|(name, path)| Some((name.to_owned(), path.clone()?)));
        let verify = self.tls_verify.then(|| ("SSL_VERIFY_SERVER_CERT".to_owned(), "1".to_owned()));
        given.chain(verify).collect()
    }
}

impl Config {
    /// Reads and validates the file, the files in `conf.d` beside it, the environment variables, and the files
    /// that they refer to, such as certificates and passwords. Opens no socket.
    pub fn load(file: &Path) -> Result<Self, ConfigError> {
        Self::load_with(file, |name| std::env::var_os(name))
    }

    /// Loads the configuration with the environment variables that `lookup` returns.
    fn load_with(file: &Path, lookup: impl Fn(&str) -> Option<OsString>) -> Result<Self, ConfigError> {
        let mut layers = layers::read_files(file)?;
        let overrides = environment::read(lookup)?;
        layers.extend(overrides.layers);
        let source = ConfigSource { layers: &layers };
        let mut config = Self::from_source(&source, overrides.pod.as_deref())?;
        config.resolve_paths(file.parent().unwrap_or(Path::new("")));
        certificates::check(&config, &source)?;
        config.load_accounts(&source).into_iter().next().map_or(Ok(()), Err)?;
        config.check_users(&source)?;
        for (key, path) in sinks::files(&mut config.webhooks, &mut config.stores) {
            source.read(&key, path, quorate_wire::text_file::read)?;
        }
        sinks::check_files(&config, &source)?;
        config.file = Some(file.to_owned());
        for layer in layers {
            match layer.origin {
                Origin::File(file) => config.files.push(file),
                Origin::Variable(name) => config.variables.push(name.to_owned()),
            }
        }
        Ok(config)
    }

    /// Describes the configuration. Passwords, webhooks and stores hide their own secrets.
    pub fn without_secrets(mut self) -> String {
        self.commands.values_mut().chain([&mut self.reseed.command]).for_each(|command| command.truncate(1));
        format!("{self:#?}\n")
    }

    /// Parses and validates the text alone, without `conf.d` and the environment. Opens no file or socket.
    pub fn parse(file: &Path, text: &str) -> Result<Self, ConfigError> {
        let layers = [Layer { origin: Origin::File(file.to_owned()), text: text.to_owned() }];
        Self::from_source(&ConfigSource { layers: &layers }, None)
    }

    fn from_source(source: &ConfigSource<'_>, pod: Option<&str>) -> Result<Self, ConfigError> {
        let mut config = source.deserialize()?;
        config.apply_own_peer_entry(pod);
        check::check(&config, source)?;
        Ok(config)
    }

    /// Takes the id of a StatefulSet's pod, and the addresses that a wildcard listener advertises, from this
    /// node's entry in `peers`. A pod that lost its volume keeps its name, and gets its new id in this way.
    fn apply_own_peer_entry(&mut self, pod: Option<&str>) {
        if let Some(own) = self.peers.iter().find(|peer| peer.address.host.split('.').next() == pod) {
            self.node_id = own.id;
        }
        let Some(own) = self.peers.iter().find(|peer| peer.id == self.node_id) else { return };
        let listen = &mut self.listen;
        if check::any_interface(&listen.node) {
            listen.advertise_node.get_or_insert_with(|| own.address.clone());
        }
        if check::any_interface(&listen.client) {
            listen.advertise_client.get_or_insert(Address::new(&own.address.host, listen.client.port));
        }
    }

    /// Resolves relative paths against `folder`, the directory of the main file, and fills in the node's id.
    fn resolve_paths(&mut self, folder: &Path) {
        let sink_files = sinks::files(&mut self.webhooks, &mut self.stores);
        sink_files.for_each(|(_, path)| *path = folder.join(&*path));
        let per_node = [
            &mut self.tls.node_ca,
            &mut self.tls.node_cert,
            &mut self.tls.node_key,
            &mut self.tls.client_ca,
            &mut self.tls.client_cert,
            &mut self.tls.client_key,
        ];
        for path in per_node.into_iter().flatten().chain([&mut self.data_dir]) {
            *path =
                folder.join(path.to_string_lossy().replace(NODE_ID_PLACEHOLDER, &self.node_id.to_string()));
        }
        self.rights.users_file.iter_mut().for_each(|path| *path = folder.join(&*path));
        for (_, servers, replication) in self.accounts_mut() {
            let paths = [
                &mut servers.user_file,
                &mut servers.password_file,
                &mut servers.tls_ca,
                &mut servers.tls_cert,
                &mut servers.tls_key,
                &mut replication.user_file,
                &mut replication.password_file,
            ];
            paths.into_iter().flatten().for_each(|path| *path = folder.join(&*path));
        }
    }

    /// Checks that the users file can be read. While the node runs, the file is reloaded whenever it changes.
    fn check_users(&self, source: &ConfigSource<'_>) -> Result<(), ConfigError> {
        let Some(users) = &self.rights.users_file else { return Ok(()) };
        let unusable = |error| {
            source.invalid(
                "rights.users_file",
                format!("names {}, which cannot be used: {error}", users.display()),
            )
        };
        quorate_authorization::users::read(users).map(|_| ()).map_err(unusable)
    }
}
