//! A node's file: who it is, where it listens, where its data lives, its certificates, how it logs in to servers.
//! Everything else is policy, which is replicated and set through the API. Each wrong value has an error that names
//! file, line and key; no error, log or dump ever shows a password.

mod certificates;
mod check;
mod error;
mod outlets;
mod place;
mod secret;

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
};

use serde::Deserialize;

pub use self::outlets::{Store, Webhook};
use self::place::Place;
pub use self::{certificates::ends as certificate_ends, error::ConfigError, secret::Secret};
use crate::{
    model::{
        address::Address,
        replication_tls::{ReplicationTls, TlsOptions},
    },
    wire::pem,
};

/// The file. Relative paths in it are relative to its folder. deploy/quorate.toml explains each key to people;
/// docs/configuration.md lists them from here, with what the comments say of the default.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// This node's number in the group, from 1; never reused.
    pub node_id: u64,
    /// Name of the group: 1 to 40 of `a-z`, `0-9`, `-`. Nodes of another group are refused.
    pub group: String,
    /// Where this node's state lives: one node, one directory.
    pub data_dir: PathBuf,
    /// Timings of the group, the same on all nodes. Default lan.
    #[serde(default)]
    pub profile: Profile,
    /// Where this node stands, for display.
    #[serde(default)]
    pub datacenter: Option<String>,
    /// Ports.
    pub listen: Listen,
    /// Certificates of both ports.
    #[serde(default)]
    pub tls: Tls,
    /// How this node logs in to every server.
    pub servers: Servers,
    /// What replicas are given when Quorate points them at a source.
    pub replication: Replication,
    /// How many clients there may be at once.
    #[serde(default)]
    pub limits: Limits,
    /// Who may do what through the client port and the HTTP port.
    #[serde(default)]
    pub rights: Rights,
    /// Programs that policy may have run when something happens (docs/publishing.md), by name: each its path and its arguments.
    /// The same on all nodes. Default none.
    #[serde(default)]
    pub commands: BTreeMap<String, Vec<String>>,
    /// Whether commands inherit the node's working directory and its whole environment, except for `password_env` variables.
    /// Default false.
    #[serde(default)]
    pub commands_inherit: bool,
    /// Addresses that policy may have told by HTTP (docs/publishing.md), by name. The same on all nodes. Default none.
    #[serde(default)]
    pub webhooks: BTreeMap<String, Webhook>,
    /// etcd and Consul, where policy may have the primaries shown (docs/publishing.md), by name. The same on all nodes. Default none.
    #[serde(default)]
    pub stores: BTreeMap<String, Store>,
    /// The file that this was loaded from, which is read again on SIGHUP.
    #[serde(skip)]
    pub file: Option<PathBuf>,
}

/// Who may do what. Without a name in the first four keys everybody may do everything at the client port, and whoever has a name
/// at the HTTP port.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Rights {
    /// Names that may do everything. A name is the first one in a certificate, a user's, or `local:ACCOUNT` for an account of
    /// this host that connects over loopback; `*` is everybody. Default none.
    pub admins: Vec<String>,
    /// Names that may act on all clusters, and change neither the group, nor its policy, nor which clusters it has. Default none.
    pub operators: Vec<String>,
    /// Names that may only look. Default none.
    pub viewers: Vec<String>,
    /// Names that may act on some clusters, and look at all: `"shop-*" = ["deploy"]`, by alias or id. Default none.
    pub operators_of: BTreeMap<String, Vec<String>>,
    /// File with a line `NAME:HASH` for each user, hashed by `openssl passwd -6`; read again when it changes. Default none.
    pub users_file: Option<PathBuf>,
    /// Header in which a proxy says whom it let in, such as `X-Remote-User`. Default none.
    pub proxy_header: Option<String>,
    /// Proxies whose word is taken for it: IP addresses, or names of certificates. Default none.
    pub proxies: Vec<String>,
}

/// Timings of a group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Profile {
    /// Round trips below some 10 ms.
    #[default]
    Lan,
    /// Round trips up to some 100 ms.
    Wan,
}

/// How many clients there may be at once.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Limits {
    /// Connections to the client port, and as many to the HTTP port. One more gets the place of one that has brought no request
    /// for a second or longer, or is closed at once. At most half of what the system lets the process open (`ulimit -n`), of
    /// both ports together. Default 1024.
    pub client_connections: usize,
    /// Open event streams (some 7 KB each), and waits for the end of a recovery, of all clients together; one more is refused
    /// with `OVERLOADED`. Default 16384.
    pub client_streams: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { client_connections: 1_024, client_streams: 16_384 }
    }
}

/// Ports.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Listen {
    /// HOST:PORT for other nodes.
    pub node: Address,
    /// HOST:PORT for gRPC clients and the command line.
    pub client: Address,
    /// What other nodes dial; needed when `node` is 0.0.0.0 or [::]. Names are resolved anew on each dial. Default `node`.
    #[serde(default)]
    pub advertise_node: Option<Address>,
    /// What clients are told to dial. Default `client`.
    #[serde(default)]
    pub advertise_client: Option<Address>,
    /// HOST:PORT for browsers, load balancers and monitors, with the certificates of the client port. Default none: the port is
    /// not opened.
    #[serde(default)]
    pub http: Option<Address>,
    /// Names that browsers call the HTTP port by, besides its addresses, `localhost` and the names in this section: that of a
    /// proxy before it. Default none.
    #[serde(default)]
    pub http_names: Vec<String>,
    /// What `/primary` and `/replica` answer on a node that knows no leader: by what it knew last, or 503 to all. Default last.
    #[serde(default)]
    pub http_without_leader: WithoutLeader,
    /// Whether orchestrator's words at `/api` may change something (docs/coming-from.md). They do so by GET, for callers with a
    /// name and never through a browser. Default true.
    #[serde(default = "yes")]
    pub http_changes_by_get: bool,
}

fn yes() -> bool {
    true
}

/// What checks answer without a leader.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum WithoutLeader {
    /// By the last epoch known: applications go on while the group is away.
    #[default]
    Last,
    /// Nothing is the primary: applications stop rather than write to one that was replaced.
    Nothing,
}

impl Listen {
    /// What other nodes dial.
    pub fn node_advertised(&self) -> &Address {
        self.advertise_node.as_ref().unwrap_or(&self.node)
    }

    /// What clients dial.
    pub fn client_advertised(&self) -> &Address {
        self.advertise_client.as_ref().unwrap_or(&self.client)
    }

    /// What the HTTP port may be called.
    pub fn names(&self) -> Vec<String> {
        let own = [self.http.as_ref(), Some(self.node_advertised()), Some(self.client_advertised())];
        let own = own.into_iter().flatten().map(|address| address.host.clone());
        own.chain(self.http_names.iter().cloned()).collect()
    }
}

/// Certificates. A port without them needs `plaintext = true`.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Tls {
    /// Allow ports without certificates; beyond loopback the node warns loudly at every start. Default false.
    #[serde(default)]
    pub plaintext: bool,
    /// Node port: authority that the certificates of all nodes come from.
    #[serde(default)]
    pub node_ca: Option<PathBuf>,
    /// Node port: this node's certificate; it bears the name `node-ID.GROUP.quorate` and serves both ends of a connection.
    #[serde(default)]
    pub node_cert: Option<PathBuf>,
    /// Node port: its private key.
    #[serde(default)]
    pub node_key: Option<PathBuf>,
    /// Client port: authority that clients' certificates must come from.
    #[serde(default)]
    pub client_ca: Option<PathBuf>,
    /// Client port: what this node shows to clients.
    #[serde(default)]
    pub client_cert: Option<PathBuf>,
    /// Client port: its private key.
    #[serde(default)]
    pub client_key: Option<PathBuf>,
}

/// Three PEM files that belong together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PemFiles {
    /// Authority.
    pub ca: PathBuf,
    /// Own certificate.
    pub cert: PathBuf,
    /// Its private key.
    pub key: PathBuf,
}

impl Tls {
    /// Certificates of the node port; `None` is plain text.
    pub fn node(&self) -> Option<PemFiles> {
        Some(PemFiles {
            ca: self.node_ca.clone()?,
            cert: self.node_cert.clone()?,
            key: self.node_key.clone()?,
        })
    }

    /// Certificates of the client port; `None` is plain text.
    pub fn client(&self) -> Option<PemFiles> {
        let (ca, cert, key) = (self.client_ca.clone()?, self.client_cert.clone()?, self.client_key.clone()?);
        Some(PemFiles { ca, cert, key })
    }
}

/// How this node logs in to every mysqld and mariadbd.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Servers {
    /// Account; README.md lists its grants.
    pub user: String,
    /// File whose first line is the password. Default this or `password_env`.
    #[serde(default)]
    pub password_file: Option<PathBuf>,
    /// Environment variable that holds the password. Default this or `password_file`.
    #[serde(default)]
    pub password_env: Option<String>,
    /// The password, once loaded.
    #[serde(skip)]
    pub password: Secret,
    /// Whether connections to servers are encrypted. Default off.
    #[serde(default)]
    pub tls: ServerTls,
    /// Authority that the servers' certificates must come from; needed with `required`.
    #[serde(default)]
    pub tls_ca: Option<PathBuf>,
    /// Whether a server's certificate must bear the name or address that was dialled: needed where its authority issues for
    /// others, too. The certificates that MySQL makes for itself bear none. Default false.
    #[serde(default)]
    pub tls_check_names: bool,
    /// This node's certificate for servers that want one.
    #[serde(default)]
    pub tls_cert: Option<PathBuf>,
    /// Its private key.
    #[serde(default)]
    pub tls_key: Option<PathBuf>,
}

/// Whether connections to servers are encrypted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ServerTls {
    /// Plain text.
    #[default]
    Off,
    /// TLS, checked against `tls_ca`, or no connection.
    Required,
}

/// The account that replicas use.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Replication {
    /// Account.
    pub user: String,
    /// File whose first line is the password. Default this or `password_env`.
    #[serde(default)]
    pub password_file: Option<PathBuf>,
    /// Environment variable that holds the password. Default this or `password_file`.
    #[serde(default)]
    pub password_env: Option<String>,
    /// The password, once loaded.
    #[serde(skip)]
    pub password: Secret,
    /// Whether the channels that Quorate points are encrypted; policy key `replication_tls` says so for single clusters.
    /// Default preferred.
    #[serde(default)]
    pub tls: ReplicationTls,
    /// Authority that a replica checks its source by: a path on the database servers. Default what its channel had.
    #[serde(default)]
    pub tls_ca: Option<String>,
    /// Certificate that a replica shows its source: a path on the database servers.
    #[serde(default)]
    pub tls_cert: Option<String>,
    /// Its private key, likewise.
    #[serde(default)]
    pub tls_key: Option<String>,
    /// Whether a replica checks the name in its source's certificate, too. Default false.
    #[serde(default)]
    pub tls_verify: bool,
}

impl Replication {
    /// What a channel is given besides being encrypted.
    pub fn tls_options(&self) -> TlsOptions {
        let paths = [("SSL_CA", &self.tls_ca), ("SSL_CERT", &self.tls_cert), ("SSL_KEY", &self.tls_key)];
        let given = paths.into_iter().filter_map(|(name, path)| Some((name.to_owned(), path.clone()?)));
        let verify = self.tls_verify.then(|| ("SSL_VERIFY_SERVER_CERT".to_owned(), "1".to_owned()));
        given.chain(verify).collect()
    }
}

impl Config {
    /// Reads and checks the file and everything it names: certificates and passwords. Opens no socket.
    pub fn load(file: &Path) -> Result<Self, ConfigError> {
        let unread = |source| ConfigError::Read { file: file.to_owned(), source };
        let text = String::from_utf8(pem::read(file).map_err(unread)?)
            .map_err(|error| unread(io::Error::new(io::ErrorKind::InvalidData, error.utf8_error())))?;
        let mut config = Self::parse(file, &text)?;
        config.anchor(file.parent().unwrap_or(Path::new("")));
        certificates::check(&config, &Place { file, text: &text })?;
        config.load_passwords(&Place { file, text: &text })?;
        config.check_users(&Place { file, text: &text })?;
        for (key, path) in outlets::files(&mut config.webhooks, &mut config.stores) {
            Place { file, text: &text }.read(&key, path)?;
        }
        outlets::check_files(&config, &Place { file, text: &text })?;
        config.file = Some(file.to_owned());
        Ok(config)
    }

    /// Reads the text and checks its values against each other; opens nothing.
    pub fn parse(file: &Path, text: &str) -> Result<Self, ConfigError> {
        let place = Place { file, text };
        let config: Self = toml::from_str(text).map_err(|error| place.explain(&error))?;
        check::check(&config, &place)?;
        Ok(config)
    }

    /// Paths in the file are relative to its folder.
    fn anchor(&mut self, folder: &Path) {
        let of_sinks = outlets::files(&mut self.webhooks, &mut self.stores);
        of_sinks.for_each(|(_, path)| *path = folder.join(&*path));
        let named = [
            &mut self.tls.node_ca,
            &mut self.tls.node_cert,
            &mut self.tls.node_key,
            &mut self.tls.client_ca,
            &mut self.tls.client_cert,
            &mut self.tls.client_key,
            &mut self.servers.password_file,
            &mut self.servers.tls_ca,
            &mut self.servers.tls_cert,
            &mut self.servers.tls_key,
            &mut self.replication.password_file,
            &mut self.rights.users_file,
        ];
        for path in named.into_iter().flatten().chain([&mut self.data_dir]) {
            *path = folder.join(&*path);
        }
    }

    /// Later on the file is read again whenever somebody asks.
    fn check_users(&self, place: &Place<'_>) -> Result<(), ConfigError> {
        let Some(users) = &self.rights.users_file else { return Ok(()) };
        let useless = |error| {
            place.wrong("rights.users_file", format!("names {}, of no use: {error}", users.display()))
        };
        crate::rights::users::read(users).map(|_| ()).map_err(useless)
    }

    fn load_passwords(&mut self, place: &Place<'_>) -> Result<(), ConfigError> {
        let (file, variable) = (&self.servers.password_file, &self.servers.password_env);
        self.servers.password = secret::load(place, "servers", file, variable)?;
        let (file, variable) = (&self.replication.password_file, &self.replication.password_env);
        self.replication.password = secret::load(place, "replication", file, variable)?;
        Ok(())
    }
}
