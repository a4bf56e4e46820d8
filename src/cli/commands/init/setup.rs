//! Validates the arguments of `quorate init`, and derives each node's addresses from them. Does no I/O.

use std::{collections::BTreeSet, net::IpAddr, path::PathBuf};

use rustls_pki_types::DnsName;

use crate::args::{InitArgs, ServersTls};
use quorate_model::{address::Address, text::is_printable};

pub(crate) const DEFAULT_DIR: &str = "quorate-setup";
pub(crate) const DEFAULT_GROUP: &str = "main";
const GROUP_MAX: usize = 40;
/// The most nodes that `peers` may list.
const NODES_MAX: usize = 7;
/// The longest user name on MySQL.
pub(crate) const USER_MAX: usize = 32;
/// Quorate's account in the default credentials.
pub const USER: &str = "quorate";

/// The CAs against which the nodes verify the database servers.
#[derive(Debug, PartialEq, Eq)]
pub enum ServerTrust {
    /// The nodes connect without TLS.
    Off,
    GroupCa,
    CaFile(PathBuf),
}

impl ServerTrust {
    pub fn new(args: &InitArgs) -> Result<Self, String> {
        match (args.servers_tls, &args.servers_ca) {
            (Some(ServersTls::Off), Some(_)) => {
                Err("--servers-ca cannot be used with --servers-tls off".into())
            }
            (Some(ServersTls::Off), None) => Ok(Self::Off),
            (_, Some(file)) => Ok(Self::CaFile(file.clone())),
            (_, None) => Ok(Self::GroupCa),
        }
    }
}

/// A node, with the addresses at which others reach its three ports.
#[derive(Debug)]
pub struct Node {
    pub id: u64,
    pub datacenter: Option<String>,
    pub peer: Address,
    pub client: Address,
    pub http: Address,
}

/// The group to generate files for.
#[derive(Debug)]
pub struct Setup {
    pub dir: PathBuf,
    pub group: String,
    pub nodes: Vec<Node>,
    /// Additional names in every node's certificate.
    names: Vec<String>,
    pub server_trust: ServerTrust,
    pub replication_user: String,
    pub wan: bool,
    /// All nodes are on loopback addresses, and run from the generated directories.
    pub is_trial: bool,
}

impl Setup {
    pub fn new(args: &InitArgs) -> Result<Self, String> {
        let group = parse_group(args.group.as_deref().unwrap_or(DEFAULT_GROUP))?;
        let nodes = parse_nodes(args, &group)?;
        let server_trust = ServerTrust::new(args)?;
        check_replication_user(&args.replication_user, USER)?;
        Ok(Self {
            dir: args.dir.clone().unwrap_or_else(|| DEFAULT_DIR.into()),
            names: parse_names(&args.names, &group)?,
            is_trial: nodes.iter().all(|node| is_loopback(&node.peer.host)),
            group,
            nodes,
            server_trust,
            replication_user: args.replication_user.clone(),
            wan: args.wan,
        })
    }

    /// Returns the `ID=HOST:PORT` of each node.
    pub fn peers(&self) -> Vec<String> {
        self.nodes.iter().map(|node| format!("{}={}", node.id, node.peer)).collect()
    }

    pub fn endpoints(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.client.to_string()).collect()
    }

    /// Returns the host names and IP addresses under which clients reach a node.
    pub(crate) fn hosts_of(&self, node: &Node) -> Vec<String> {
        let own = &node.peer.host;
        std::iter::once(own).chain(self.names.iter().filter(|name| *name != own)).cloned().collect()
    }

    pub fn warnings(&self) -> Vec<String> {
        let count = self.nodes.len();
        let mut warnings = Vec::new();
        if count < 3 {
            warnings.push("with fewer than 3 nodes, the loss of one node stops all failovers".to_owned());
        } else if count.is_multiple_of(2) {
            warnings.push(format!("{count} nodes tolerate no more failures than {} do", count - 1));
        }
        warnings
    }
}

/// Parses the nodes. Nodes that share a loopback address get consecutive ports.
pub(crate) fn parse_nodes(args: &InitArgs, group: &str) -> Result<Vec<Node>, String> {
    let mut nodes: Vec<Node> = Vec::new();
    let mut taken = BTreeSet::new();
    for (text, id) in args.nodes.iter().zip(1..) {
        let (host, datacenter) = match text.split_once('=') {
            Some((host, datacenter)) => (host, Some(datacenter.trim().to_owned())),
            None => (text.as_str(), None),
        };
        if datacenter
            .as_ref()
            .is_some_and(|name| name.is_empty() || name.contains('=') || !name.chars().all(is_printable))
        {
            return Err(format!("`{text}` is not HOST=DATACENTER; give each node its own --node"));
        }
        let host = parse_host(host, group)?;
        let earlier = nodes.iter().filter(|node| node.peer.host == host).count();
        if earlier > 0 && !is_loopback(&host) {
            return Err(format!("{host} is listed twice; each node needs its own host"));
        }
        if nodes.first().is_some_and(|first| is_loopback(&first.peer.host) != is_loopback(&host)) {
            return Err("nodes on other hosts cannot reach a node on a loopback address".into());
        }
        let mut address = |first_port: u16| {
            let port = u16::try_from(usize::from(first_port) + earlier).ok();
            let address = port.map(|port| Address::new(host.as_str(), port));
            // `localhost` is another name for 127.0.0.1.
            let socket = (host.replace("localhost", "127.0.0.1"), port);
            address.filter(|_| taken.insert(socket)).ok_or_else(|| {
                format!("the ports on {host} overlap or exceed 65535; see --node-port, --client-port and --http-port")
            })
        };
        let (peer, client, http) =
            (address(args.node_port)?, address(args.client_port)?, address(args.http_port)?);
        nodes.push(Node { id, datacenter, peer, client, http });
    }
    match nodes.len() {
        0 => Err("name each node with --node HOST[=DATACENTER]; a group has three or five".into()),
        1..=NODES_MAX => Ok(nodes),
        _ => Err(format!("a group has at most {NODES_MAX} nodes, and usually three or five")),
    }
}

/// Checks that the name of the replication account needs no escaping, and is not that of Quorate's account, `own_user`.
pub(crate) fn check_replication_user(user: &str, own_user: &str) -> Result<(), String> {
    let is_plain = user.chars().all(|c| c.is_ascii_alphanumeric() || "_-.".contains(c));
    match is_plain && (1..=USER_MAX).contains(&user.len()) && user != own_user {
        true => Ok(()),
        false => Err(format!(
            "--replication-user takes 1 to {USER_MAX} letters, digits, `_`, `-` and `.`, other than `{own_user}`"
        )),
    }
}

pub(crate) fn parse_group(name: &str) -> Result<String, String> {
    let is_plain = name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-');
    match is_plain && (1..=GROUP_MAX).contains(&name.len()) && name.trim_matches('-') == name {
        true => Ok(name.to_owned()),
        false => {
            Err(format!("a group's name has 1 to {GROUP_MAX} characters from a-z, 0-9 and, inside, `-`"))
        }
    }
}

/// Parses names for a certificate: IP addresses, and host names that may start with `*.`.
pub(crate) fn parse_names(names: &[String], group: &str) -> Result<Vec<String>, String> {
    let parse = |name: &String| match name.strip_prefix("*.") {
        Some(domain) => Ok(parse_dns_name(&format!("node-1.{domain}"), group)
            .map_err(|_| format!("`{name}` is not a wildcard name that a certificate may have"))?
            .replacen("node-1", "*", 1)),
        None => parse_host(name, group),
    };
    names.iter().map(parse).collect()
}

/// Parses the name of a person or a program. `[rights]` compares it exactly, so it is not normalized.
pub(crate) fn parse_client_name(name: &str, group: &str) -> Result<String, String> {
    parse_dns_name(name, group).ok().filter(|parsed| parsed == name).ok_or_else(|| {
        format!("`{name}` cannot name a client: use a-z, 0-9, `-`, `_` and `.`, and not a node's name")
    })
}

/// Returns the canonical form of a host name or an IP address.
fn parse_host(text: &str, group: &str) -> Result<String, String> {
    let text = text.trim();
    let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    match bare.parse::<IpAddr>() {
        Ok(ip) if ip.is_unspecified() => Err(format!("{ip} is not an address that others can connect to")),
        Ok(ip) => Ok(ip.to_string()),
        Err(_) if text.parse::<Address>().is_ok() => Err(format!("`{text}` has a port; give only the host")),
        Err(_) => parse_dns_name(text, group),
    }
}

fn parse_dns_name(text: &str, group: &str) -> Result<String, String> {
    let name = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
    if DnsName::try_from(name.as_str()).is_err() {
        return Err(format!("`{text}` is not a host name or an IP address"));
    }
    // The holder of a certificate with such a name could act as that node.
    let label = name.strip_suffix(&format!(".{group}.quorate"));
    if label.and_then(|label| label.strip_prefix("node-")).is_some_and(|id| id.parse::<u64>().is_ok()) {
        return Err(format!("`{text}` is reserved: it identifies a node to the other nodes"));
    }
    Ok(name)
}

pub fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}
