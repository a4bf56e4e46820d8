//! The configuration file that `quorate init` writes for a node.

use std::net::IpAddr;

use super::setup::{Node, ServerTrust, Setup, is_loopback};
use quorate_model::address::Address;

/// Returns the text of a node's `quorate.toml`.
pub fn render(setup: &Setup, node: &Node) -> String {
    let (id, group) = (node.id, quoted(&setup.group));
    let data_dir = quoted(if setup.is_trial { "data" } else { "/var/lib/quorate" });
    let profile = quoted(if setup.wan { "wan" } else { "lan" });
    let datacenter = node.datacenter.as_ref().map(|name| format!("datacenter = {}\n", quoted(name)));
    let datacenter = datacenter.unwrap_or_default();
    let peers: String = setup.peers().iter().map(|peer| format!("  {},\n", quoted(peer))).collect();
    let listen = listen(setup, node);
    let server_tls = server_tls(&setup.server_trust, "tls/servers-ca.pem");
    let replication_tls = replication_tls(&setup.server_trust);
    let replication_user = quoted(&setup.replication_user);
    format!(
        r#"# Configuration of a Quorate node, written by `quorate init`. The manual's page
# "Configuration" lists all keys. Relative paths start at this file's directory.

# Never reuse an id: give a replacement node a new one.
node_id = {id}
group = {group}
data_dir = {data_dir}
profile = {profile}
{datacenter}
# These nodes form the group when all of them have started for the first time.
peers = [
{peers}]

[listen]
{listen}
[tls]
node_ca = "tls/ca.pem"
node_cert = "tls/node.pem"
node_key = "tls/node.key"
client_ca = "tls/ca.pem"
client_cert = "tls/node.pem"
client_key = "tls/node.key"

[servers]
user = "quorate"
password_file = "servers.password"
{server_tls}

[replication]
user = {replication_user}
password_file = "replication.password"
{replication_tls}
# Only MariaDB needs this, for `quorate reseed`.
[reseed]
command = ["/usr/share/quorate/reseed/copy-mariadb"]

# Roles, by the name in a client's certificate. Other clients have no access.
[rights]
admins = ["admin", "local:root"]
operators = []
viewers = ["proxy"]
"#
    )
}

/// Returns the TLS keys of a `[servers]` section. `ca_file` is the nodes' copy of `--servers-ca`.
pub fn server_tls(trust: &ServerTrust, ca_file: &str) -> String {
    match trust {
        ServerTrust::Off => "tls = \"off\"".to_owned(),
        // This CA also signs for other hosts, so a server's name must be checked.
        ServerTrust::GroupCa => {
            "tls = \"required\"\ntls_ca = \"tls/ca.pem\"\ntls_check_names = true".to_owned()
        }
        ServerTrust::CaFile(_) => format!(
            "tls = \"required\"\ntls_ca = \"{ca_file}\"\n\
             # Enable this if the servers' certificates contain their host names.\n#tls_check_names = true"
        ),
    }
}

/// Returns the TLS keys of a `[replication]` section, as whole lines.
pub fn replication_tls(trust: &ServerTrust) -> &'static str {
    match trust {
        ServerTrust::Off => "",
        ServerTrust::GroupCa | ServerTrust::CaFile(_) => {
            "tls = \"required\"\n\
             # Replicas verify their source with their own ssl_ca if that has issued its\n\
             # certificate. Otherwise copy the servers' CAs to each server, and name the file.\n\
             #tls_ca = \"/etc/mysql/servers-ca.pem\"\n"
        }
    }
}

/// Returns the keys of `[listen]`.
fn listen(setup: &Setup, node: &Node) -> String {
    let line = |key: &str, address: &Address| format!("{key} = {}\n", quoted(&address.to_string()));
    let is_name = |host: &str| host.parse::<IpAddr>().is_err();
    let ports = [("node", &node.peer), ("client", &node.client), ("http", &node.http)];
    let host = node.peer.host.as_str();
    // On many systems a host's own name resolves to a loopback address, which the other nodes cannot reach.
    let mut text: String = if is_name(host) && !is_loopback(host) {
        let any = ports.map(|(key, address)| line(key, &Address::new("0.0.0.0", address.port))).concat();
        let advertised =
            [line("advertise_node", &node.peer), line("advertise_client", &node.client)].concat();
        format!(
            "# If the host's name resolves to an IPv6 address, write [::] for 0.0.0.0.\n{any}{advertised}"
        )
    } else {
        ports.map(|(key, address)| line(key, address)).concat()
    };
    let mut names = setup.hosts_of(node);
    names.retain(|name| is_name(name) && !name.starts_with('*'));
    if !names.is_empty() {
        text += &format!("http_names = {}\n", toml::Value::from(names));
    }
    text
}

fn quoted(text: &str) -> String {
    toml::Value::from(text).to_string()
}
