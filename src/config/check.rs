//! Validation of the configuration's values and their combinations, before any socket or directory is opened.

use std::collections::BTreeSet;

use super::{
    Config, ConfigError, ConfigSource, Replication, ServerTls, Servers, WithoutLeader,
    credentials::key_prefix, sinks,
};
use quorate_authorization::GROUP_PREFIX;
use quorate_model::access::DEFAULT_SET;
use quorate_model::{address::Address, replication_tls::ReplicationTls};

type Checked = Result<(), ConfigError>;

/// Allowed range of the client limits. The minimum leaves room for the CLI, an event watcher and a monitor. A
/// value above the maximum would not limit anything.
const LIMITS: std::ops::RangeInclusive<usize> = 8..=1_000_000;

/// Maximum number of voters in a new group, as for `nodes init`.
const PEERS_MAX: usize = 7;

/// Runs all checks.
pub fn check(config: &Config, source: &ConfigSource<'_>) -> Checked {
    check_names(config, source)?;
    check_peers(config, source)?;
    check_discover(config, source)?;
    check_listen(config, source)?;
    check_tls(config, source)?;
    check_accounts(config, source)?;
    check_limits(config, source)?;
    check_rights(config, source)?;
    check_rights_can_match(config, source)?;
    check_commands(config, source)?;
    sinks::check(config, source)
}

impl Config {
    /// Returns warnings about access: missing roles, keys of an HTTP port that is not opened, and accounts without TLS.
    pub fn access_warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.rights.admins.is_empty() {
            let clients = match self.tls.client() {
                Some(_) => "every certificate from `tls.client_ca`, including those of servers and proxies,",
                None => "every client that reaches `listen.client`",
            };
            warnings.push(format!("no roles are set, so {clients} is an admin: set `rights.admins`"));
        }
        let listen = &self.listen;
        for (key, is_set) in [
            ("http_without_leader", listen.http_without_leader != WithoutLeader::default()),
            ("http_changes_by_get", !listen.http_changes_by_get),
        ] {
            if is_set && listen.http.is_none() {
                warnings.push(format!("`listen.{key}` has no effect, because `listen.http` is not set"));
            }
        }
        warnings.extend(self.plaintext_sets());
        warnings
    }
}

/// Refuses the entries of `[rights]` that could never match.
fn check_rights_can_match(config: &Config, source: &ConfigSource<'_>) -> Checked {
    let rights = &config.rights;
    let roles = [("admins", &rights.admins), ("operators", &rights.operators), ("viewers", &rights.viewers)];
    for (key, names) in
        roles.into_iter().chain(rights.operators_of.values().map(|names| ("operators_of", names)))
    {
        let is_unusable = |name: &&String| {
            name.starts_with(GROUP_PREFIX) && (rights.proxy_groups_header.is_none() || name.contains(','))
        };
        if let Some(name) = names.iter().find(is_unusable) {
            let what = format!(
                "has {name:?}; a group needs `rights.proxy_groups_header`, and a name without commas"
            );
            return Err(source.invalid(&format!("rights.{key}"), what));
        }
        // `*.example` is kept: it is the name of a wildcard certificate.
        let is_pattern = |name: &&String| *name != "*" && name.trim_start_matches("*.").contains('*');
        if let Some(name) = names.iter().find(is_pattern) {
            let what =
                format!("has {name:?}; names are matched exactly, and only \"*\" alone stands for everybody");
            return Err(source.invalid(&format!("rights.{key}"), what));
        }
    }
    let has_inner_star = |pattern: &&String| pattern.strip_suffix('*').unwrap_or(pattern).contains('*');
    if let Some(pattern) = rights.operators_of.keys().find(has_inner_star) {
        let what = format!("has the pattern {pattern:?}; `*` is only allowed at the end");
        return Err(source.invalid("rights.operators_of", what));
    }
    for proxy in &rights.proxies {
        let what = match proxy.parse::<std::net::IpAddr>().map(|ip| ip.to_canonical().to_string()) {
            Ok(canonical) if canonical != *proxy => {
                format!("has {proxy:?}; write that address as {canonical:?}")
            }
            Err(_) if proxy.contains(['/', ':']) => {
                format!("has {proxy:?}; list single IP addresses without ports, or names of certificates")
            }
            _ => continue,
        };
        return Err(source.invalid("rights.proxies", what));
    }
    let is_header =
        |name: &String| !name.is_empty() && name.chars().all(|c| c.is_ascii_graphic() && c != ':');
    for (key, header) in
        [("proxy_header", &rights.proxy_header), ("proxy_groups_header", &rights.proxy_groups_header)]
    {
        if !header.as_ref().is_none_or(is_header) {
            return Err(source.invalid(&format!("rights.{key}"), "is not the name of an HTTP header"));
        }
    }
    Ok(())
}

fn check_rights(config: &Config, source: &ConfigSource<'_>) -> Checked {
    let rights = &config.rights;
    let lists = [&rights.admins, &rights.operators, &rights.viewers];
    let has_roles = lists.iter().any(|names| !names.is_empty()) || !rights.operators_of.is_empty();
    if has_roles && rights.admins.is_empty() {
        let what = "is empty, but other roles are assigned, so nobody could change the group or its policy";
        return Err(source.invalid("rights.admins", what));
    }
    if rights.users_file.is_some() && !has_roles {
        return Err(
            source.invalid("rights.users_file", "is set, but no roles are assigned: set `rights.admins`")
        );
    }
    match (&rights.proxy_header, rights.proxies.is_empty()) {
        (None, _) if rights.proxy_groups_header.is_some() => {
            Err(source.invalid("rights.proxy_header", "is missing; `rights.proxy_groups_header` needs it"))
        }
        (Some(_), true) => Err(source.invalid("rights.proxies", "is empty; `rights.proxy_header` needs it")),
        (None, false) => Err(source.invalid("rights.proxy_header", "is missing; `rights.proxies` needs it")),
        _ => Ok(()),
    }
}

fn check_commands(config: &Config, source: &ConfigSource<'_>) -> Checked {
    let is_path = |argv: &Vec<String>| argv.first().is_some_and(|path| path.starts_with('/'));
    let hooks = config.commands.iter().map(|(name, argv)| (format!("commands.{name}"), argv));
    let copy =
        Some(("reseed.command".to_owned(), &config.reseed.command)).filter(|(_, argv)| !argv.is_empty());
    match hooks.chain(copy).find(|(_, argv)| !is_path(argv)) {
        Some((key, _)) => {
            Err(source.invalid(&key, "must be a list that starts with the absolute path of a program"))
        }
        None => Ok(()),
    }
}

fn check_limits(config: &Config, source: &ConfigSource<'_>) -> Checked {
    let limits = &config.limits;
    for (key, value) in
        [("client_connections", limits.client_connections), ("client_streams", limits.client_streams)]
    {
        if !LIMITS.contains(&value) {
            let what = format!("is {value}; it must be {} to {}", LIMITS.start(), LIMITS.end());
            return Err(source.invalid(&format!("limits.{key}"), what));
        }
    }
    Ok(())
}

fn check_names(config: &Config, source: &ConfigSource<'_>) -> Checked {
    if config.node_id == 0 {
        return Err(source.invalid("node_id", "is 0; nodes are numbered from 1"));
    }
    let group = config.group.as_str();
    let plain = group.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-');
    if group.is_empty() || group.len() > 40 || !plain || group.starts_with('-') || group.ends_with('-') {
        let what = "must be 1 to 40 characters from a-z, 0-9 and `-`, and must not begin or end with `-`";
        return Err(source.invalid("group", what));
    }
    if config.data_dir.as_os_str().is_empty() {
        return Err(source.invalid("data_dir", "is empty"));
    }
    Ok(())
}

fn check_peers(config: &Config, source: &ConfigSource<'_>) -> Checked {
    let peers = &config.peers;
    if peers.len() > PEERS_MAX {
        let what =
            format!("has {} nodes; the limit is {PEERS_MAX}, and three or five are usual", peers.len());
        return Err(source.invalid("peers", what));
    }
    for (position, peer) in peers.iter().enumerate() {
        let earlier = &peers[..position];
        let what = if earlier.iter().any(|other| other.id == peer.id) {
            format!("lists node {} twice", peer.id)
        } else if earlier.iter().any(|other| other.address == peer.address) {
            format!("lists the address {} twice", peer.address)
        } else if any_interface(&peer.address) {
            format!("has {}, a wildcard address that others cannot connect to", peer.address)
        } else {
            continue;
        };
        return Err(source.invalid("peers", what));
    }
    Ok(())
}

fn check_discover(config: &Config, source: &ConfigSource<'_>) -> Checked {
    let mut servers = BTreeSet::new();
    match config.listed_servers().into_iter().find(|(listed, _)| !servers.insert(listed.server.clone())) {
        Some((listed, _)) => Err(source.invalid("discover", format!("lists {} twice", listed.server))),
        None => Ok(()),
    }
}

fn check_listen(config: &Config, source: &ConfigSource<'_>) -> Checked {
    let listen = &config.listen;
    if listen.node == listen.client {
        return Err(source.invalid(
            "listen.client",
            format!("is {}, the same as `listen.node`; each port needs its own address", listen.client),
        ));
    }
    if let Some(http) = &listen.http
        && let Some((other, _)) = [("node", &listen.node), ("client", &listen.client)]
            .into_iter()
            .find(|(_, address)| *address == http)
    {
        return Err(source.invalid(
            "listen.http",
            format!("is {http}, the same as `listen.{other}`; each port needs its own address"),
        ));
    }
    if listen.http.is_none() && !listen.http_names.is_empty() {
        return Err(source.invalid("listen.http_names", "is given, but `listen.http` is not"));
    }
    let has_more_than_host =
        |name: &&String| name.contains(['/', '*']) || name.contains(':') && !name.ends_with(']');
    if let Some(name) = listen.http_names.iter().find(has_more_than_host) {
        let what = format!("has {name:?}; write a host name without scheme, port or wildcard");
        return Err(source.invalid("listen.http_names", what));
    }
    for (key, address, advertised) in
        [("node", &listen.node, &listen.advertise_node), ("client", &listen.client, &listen.advertise_client)]
    {
        if any_interface(address) && advertised.is_none() {
            let what = format!(
                "is {address}, a wildcard address that others cannot connect to: set `listen.advertise_{key}`"
            );
            return Err(source.invalid(&format!("listen.{key}"), what));
        }
        if advertised.as_ref().is_some_and(any_interface) {
            return Err(source.invalid(
                &format!("listen.advertise_{key}"),
                "is a wildcard address that others cannot connect to",
            ));
        }
    }
    Ok(())
}

/// Returns whether the address is a wildcard, which stands for all interfaces.
pub fn any_interface(address: &Address) -> bool {
    matches!(address.host.as_str(), "0.0.0.0" | "::" | "0")
}

fn check_tls(config: &Config, source: &ConfigSource<'_>) -> Checked {
    let tls = &config.tls;
    let mut plain = Vec::new();
    for (port, files) in [
        ("node", [("ca", &tls.node_ca), ("cert", &tls.node_cert), ("key", &tls.node_key)]),
        ("client", [("ca", &tls.client_ca), ("cert", &tls.client_cert), ("key", &tls.client_key)]),
    ] {
        let given = files.iter().filter(|(_, file)| file.is_some()).count();
        if let (1 | 2, Some((name, _))) = (given, files.iter().find(|(_, file)| file.is_none())) {
            let what = format!(
                "is missing; the {port} port needs `{port}_ca`, `{port}_cert` and `{port}_key`, or none"
            );
            return Err(source.invalid(&format!("tls.{port}_{name}"), what));
        }
        if given == 0 {
            plain.push(port);
        }
    }
    match (tls.plaintext, plain.as_slice()) {
        (true, []) => Err(source
            .invalid("tls.plaintext", "is true, but both ports have certificates; remove one or the other")),
        (false, [port, ..]) => {
            let what =
                format!("is missing: the {port} port has no certificates, and `tls.plaintext` is not true");
            Err(source.invalid(&format!("tls.{port}_cert"), what))
        }
        _ => Ok(()),
    }
}

fn check_accounts(config: &Config, source: &ConfigSource<'_>) -> Checked {
    let is_name = |name: &str| {
        (1..=64).contains(&name.len()) && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
    };
    if let Some(name) = config.credentials.keys().find(|name| !is_name(name) || *name == DEFAULT_SET) {
        let what =
            format!("has the set {name:?}; use 1 to 64 letters, digits, `-` or `_`, but not `{DEFAULT_SET}`");
        return Err(source.invalid("credentials", what));
    }
    for (name, servers, replication) in config.accounts() {
        let prefix = key_prefix(name);
        for (section, user, file) in [
            ("servers", &servers.user, &servers.user_file),
            ("replication", &replication.user, &replication.user_file),
        ] {
            let what = match (user.is_empty(), file) {
                (true, None) => "is empty or missing; set it or `user_file`",
                (false, Some(_)) => "and `user_file` are both set; set only one of them",
                _ => continue,
            };
            return Err(source.invalid(&format!("{prefix}{section}.user"), what));
        }
        check_servers(servers, &prefix, source)?;
        check_replication(replication, &prefix, source)?;
    }
    Ok(())
}

fn check_servers(servers: &Servers, prefix: &str, source: &ConfigSource<'_>) -> Checked {
    let invalid = |key: &str, what: &str| source.invalid(&format!("{prefix}servers.{key}"), what);
    let needs_ca = [
        (servers.tls == Some(ServerTls::Required), "tls = \"required\""),
        (servers.tls_check_names, "tls_check_names"),
        (servers.tls_cert.is_some(), "tls_cert"),
    ];
    let unused = [
        ("tls_ca", servers.tls_ca.is_some(), "given"),
        ("tls_check_names", servers.tls_check_names, "true"),
        ("tls_cert", servers.tls_cert.is_some(), "given"),
    ];
    if let Some((key, _, state)) =
        unused.into_iter().find(|(_, is_set, _)| *is_set && servers.tls == Some(ServerTls::Off))
    {
        return Err(invalid(key, &format!("is {state}, but `servers.tls` is off; set it to \"required\"")));
    }
    if let Some((_, key)) = needs_ca.into_iter().find(|(is_set, _)| *is_set && servers.tls_ca.is_none()) {
        return Err(invalid("tls_ca", &format!("is missing; `servers.{key}` needs it")));
    }
    match (&servers.tls_cert, &servers.tls_key) {
        (Some(_), None) => Err(invalid("tls_key", "is missing; `servers.tls_cert` needs it")),
        (None, Some(_)) => Err(invalid("tls_cert", "is missing; `servers.tls_key` needs it")),
        _ => Ok(()),
    }
}

fn check_replication(replication: &Replication, prefix: &str, source: &ConfigSource<'_>) -> Checked {
    let given = [&replication.tls_ca, &replication.tls_cert, &replication.tls_key];
    let invalid = |key: &str, what: &str| Err(source.invalid(&format!("{prefix}replication.{key}"), what));
    if replication.tls == ReplicationTls::Off && given.iter().any(|path| path.is_some()) {
        return invalid("tls", "is off, but certificate paths are set; remove one or the other");
    }
    if given.iter().any(|path| path.as_ref().is_some_and(|path| !path.starts_with('/'))) {
        return invalid(
            "tls",
            "has a certificate path that is not absolute; these are paths on the database servers",
        );
    }
    match (&replication.tls_cert, &replication.tls_key) {
        (Some(_), None) => invalid("tls_key", "is missing; `replication.tls_cert` needs it"),
        (None, Some(_)) => invalid("tls_cert", "is missing; `replication.tls_key` needs it"),
        _ if replication.tls_verify && replication.tls_ca.is_none() => {
            invalid("tls_ca", "is missing; `replication.tls_verify` needs it")
        }
        _ => Ok(()),
    }
}
