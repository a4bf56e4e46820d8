//! The arguments of `init` and `certificate`.

use std::path::PathBuf;

use clap::{ArgMatches, Args, Subcommand, ValueEnum, parser::ValueSource};

/// Arguments of `quorate init`.
#[derive(Debug, Clone, Args)]
#[group(skip)]
pub struct InitArgs {
    /// Host name or IP address of a node, and its datacenter; repeat it for each node. Ids start at 1.
    #[arg(long = "node", value_name = "HOST[=DATACENTER]")]
    pub nodes: Vec<String>,
    /// Directory to write into (default: quorate-setup).
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// Name of the group (default: main).
    #[arg(long, value_name = "NAME")]
    pub group: Option<String>,
    /// Additional host name or IP address under which clients reach every node; may be repeated.
    #[arg(long = "name", value_name = "HOST")]
    pub names: Vec<String>,
    /// Whether the nodes connect to the database servers over TLS (default: required).
    #[arg(long, value_enum, value_name = "MODE")]
    pub servers_tls: Option<ServersTls>,
    /// PEM file with the CAs of the database servers (default: the new CA).
    #[arg(long, value_name = "FILE")]
    pub servers_ca: Option<PathBuf>,
    /// Name of the replication account.
    #[arg(long, value_name = "USER", default_value = "repl")]
    pub replication_user: String,
    /// Use Raft timings for round trips of 10 to 100 ms between the nodes.
    #[arg(long)]
    pub wan: bool,
    /// Port for traffic between nodes.
    #[arg(long, value_name = "PORT", default_value_t = 7101, value_parser = clap::value_parser!(u16).range(1..))]
    pub node_port: u16,
    /// Port for the command line and other gRPC clients.
    #[arg(long, value_name = "PORT", default_value_t = 7201, value_parser = clap::value_parser!(u16).range(1..))]
    pub client_port: u16,
    /// Port for the web UI, metrics and health checks.
    #[arg(long, value_name = "PORT", default_value_t = 7301, value_parser = clap::value_parser!(u16).range(1..))]
    pub http_port: u16,
    /// Write only the SQL, the passwords and the configuration of a further set of credentials, for the accounts
    /// `quorate_NAME` and `repl_NAME`.
    #[arg(
        long,
        value_name = "NAME",
        conflicts_with_all = ["nodes", "group", "names", "wan", "node_port", "client_port", "http_port"]
    )]
    pub credentials: Option<String>,
}

impl InitArgs {
    /// Derives the default of `--replication-user` from `--credentials`. `matches` are those of `init`.
    pub(crate) fn default_replication_user(&mut self, matches: &ArgMatches) {
        if let Some(name) = &self.credentials
            && matches.value_source("replication_user") != Some(ValueSource::CommandLine)
        {
            self.replication_user = format!("repl_{name}");
        }
    }
}

/// Whether the nodes connect to the database servers over TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ServersTls {
    /// Connect without TLS.
    Off,
    /// Connect only over TLS, and verify each server.
    Required,
}

/// Issue a certificate from the CA that `init` created.
#[derive(Debug, Subcommand)]
pub enum CertificateCommand {
    /// Issue a certificate for a new node, or renew a node's.
    Node {
        /// Id of the node.
        #[arg(value_parser = clap::value_parser!(u64).range(1..))]
        id: u64,
        /// Host names and IP addresses under which clients reach the node.
        #[arg(required = true, value_name = "HOST")]
        hosts: Vec<String>,
        #[command(flatten)]
        dirs: CertificateDirs,
    },
    /// Issue a certificate for a person or a program.
    Client {
        /// Name to which `[rights]` assigns a role.
        name: String,
        #[command(flatten)]
        dirs: CertificateDirs,
    },
    /// Issue a certificate for a database server.
    Server {
        /// Host names and IP addresses under which the nodes reach the server.
        #[arg(required = true, value_name = "HOST")]
        hosts: Vec<String>,
        #[command(flatten)]
        dirs: CertificateDirs,
    },
}

/// The directories that `quorate certificate` reads and writes.
#[derive(Debug, Args)]
#[group(skip)]
pub struct CertificateDirs {
    /// Directory that contains ca.pem and ca.key.
    #[arg(long, value_name = "DIR", default_value = "quorate-setup")]
    pub dir: PathBuf,
    /// Directory for the new files (default: node-ID/tls, NAME or server-HOST below --dir).
    #[arg(long, value_name = "DIR")]
    pub out: Option<PathBuf>,
}
