//! Parses listener specifications, `ADDRESS=CLUSTER[:replicas][,OPTION...]`, from the command line and from a
//! file.

use std::{
    collections::BTreeMap,
    fmt,
    path::{Path, PathBuf},
    str::FromStr,
};

use anyhow::{Context, anyhow, bail};

use quorate_model::address::Address;
use quorate_wire::text_file;

/// The address that applications connect to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum ListenAddress {
    Tcp(Address),
    /// The path of a Unix socket.
    Unix(PathBuf),
    /// A socket that systemd opened, by its `FileDescriptorName`.
    Systemd(String),
}

/// The servers that a listener routes to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target {
    Primary,
    Replicas {
        /// The maximum lag in seconds. `None` means the policy's limit.
        max_lag_s: Option<u64>,
        /// The preferred datacenter. Others are used only if it has no eligible replica.
        datacenter: Option<String>,
        /// Whether to fall back to the primary if no replica is eligible.
        or_primary: bool,
    },
}

/// How a listener makes sure that a replica has acknowledged a commit before its client sees it succeed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verify {
    /// Each answer waits for a reading of the primary's counters.
    Each,
    /// A good reading also covers the answers of the next moment.
    Lease,
    Off,
}

/// The configuration of one listener.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListenerSpec {
    pub address: ListenAddress,
    /// The cluster's id or alias, or the `HOST:PORT` of a member.
    pub cluster: String,
    pub target: Target,
    /// Whether to send servers a PROXY protocol header with the client's address.
    pub proxy_protocol: bool,
    pub verify: Verify,
    /// The options of `move-sessions`. `None` means that bytes are forwarded unchanged.
    pub sessions: Option<SessionSpec>,
}

/// The files of a listener that moves sessions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionSpec {
    pub passwords: PathBuf,
    pub tls: TlsSpec,
    /// Sessions also move between server versions that the manual's table of session state does not cover.
    pub allows_any_version: bool,
}

/// The certificate that clients see, and how the certificates of servers are verified.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsSpec {
    /// The files of the certificate and its key. `None` means a self-signed certificate.
    pub certificate: Option<(PathBuf, PathBuf)>,
    pub server: ServerVerification,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ServerVerification {
    None,
    Ca { file: PathBuf, check_name: bool },
}

/// The options that belong to `move-sessions`.
const SESSION_OPTIONS: [&str; 5] = ["passwords", "tls-cert", "tls-key", "server-ca", "server-verify"];

impl SessionSpec {
    fn from_options(options: &BTreeMap<&str, &str>) -> Result<Self, &'static str> {
        let [passwords, cert, key, ca, verify] = SESSION_OPTIONS.map(|name| options.get(name).copied());
        let passwords = passwords.ok_or("`move-sessions` requires passwords=FILE")?.into();
        let certificate = match (cert, key) {
            (None, None) => None,
            (Some(cert), Some(key)) => Some((cert.into(), key.into())),
            _ => return Err("TLS requires both tls-cert=FILE and tls-key=FILE"),
        };
        // A client that accepts a self-signed certificate would not have verified the server either.
        let default = if cert.or(ca).is_some() { "identity" } else { "none" };
        let server = match (verify.unwrap_or(default), ca) {
            ("none", None) => ServerVerification::None,
            ("none", Some(_)) => return Err("`server-verify=none` would ignore `server-ca`"),
            (mode @ ("identity" | "ca"), Some(file)) => {
                ServerVerification::Ca { file: file.into(), check_name: mode == "identity" }
            }
            ("identity" | "ca", None) => return Err("TLS requires server-ca=FILE, or server-verify=none"),
            _ => return Err("`server-verify` must be identity, ca or none"),
        };
        Ok(Self {
            passwords,
            tls: TlsSpec { certificate, server },
            allows_any_version: options.contains_key("any-version"),
        })
    }
}

/// Returns the listeners from the command line and from the file. Fails if two have the same address.
pub fn load(arguments: &[String], file: Option<&Path>) -> anyhow::Result<Vec<ListenerSpec>> {
    let mut specs: Vec<ListenerSpec> = arguments.iter().map(|text| text.parse()).collect::<Result<_, _>>()?;
    if let Some(file) = file {
        let text = text_file::read(file).with_context(|| format!("cannot read {}", file.display()))?;
        for (number, line) in text.lines().enumerate() {
            let line = line.split('#').next().unwrap_or_default().trim();
            if !line.is_empty() {
                let spec = line.parse().with_context(|| format!("{}:{}", file.display(), number + 1))?;
                specs.push(spec);
            }
        }
    }
    let mut addresses: Vec<&ListenAddress> = specs.iter().map(|spec| &spec.address).collect();
    addresses.sort();
    if let Some(pair) = addresses.windows(2).find(|pair| pair[0] == pair[1]) {
        bail!("there are two listeners at {}", pair[0]);
    }
    Ok(specs)
}

impl FromStr for ListenerSpec {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let invalid = |reason: &str| {
            anyhow!(
                "invalid listener `{text}`: {reason} (expected ADDRESS=CLUSTER or ADDRESS=CLUSTER:replicas)"
            )
        };
        let (at, rest) = text.split_once('=').ok_or_else(|| invalid("`=` is missing"))?;
        let mut items = rest.split(',').map(str::trim);
        let target = items.next().unwrap_or_default();
        let (cluster, replicas) = match target.strip_suffix(":replicas") {
            Some(cluster) => (cluster, true),
            None => (target.strip_suffix(":primary").unwrap_or(target), false),
        };
        if cluster.is_empty() {
            return Err(invalid("the cluster is missing"));
        }
        let (mut max_lag_s, mut datacenter, mut or_primary, mut proxy_protocol) = (None, None, false, false);
        let (mut moves_sessions, mut session_options) = (false, BTreeMap::new());
        let mut verify = None;
        for option in items {
            match option.split_once('=').unwrap_or((option, "")) {
                ("proxy-protocol", "") => proxy_protocol = true,
                ("move-sessions", "") if replicas => {
                    return Err(invalid("`move-sessions` is only for a primary"));
                }
                ("move-sessions", "") => moves_sessions = true,
                ("verify", "each") if verify.is_none() => verify = Some(Verify::Each),
                ("verify", "lease") if verify.is_none() => verify = Some(Verify::Lease),
                ("verify", "off") if verify.is_none() => verify = Some(Verify::Off),
                ("verify", _) => return Err(invalid("`verify` needs exactly one value: each, lease or off")),
                ("any-version", "") => _ = session_options.insert(option, ""),
                (name, value) if SESSION_OPTIONS.contains(&name) => {
                    if value.is_empty() || session_options.insert(name, value).is_some() {
                        return Err(invalid(&format!("`{name}` needs exactly one value")));
                    }
                }
                ("or-primary", "") if replicas => or_primary = true,
                ("datacenter", name) if replicas && !name.is_empty() => datacenter = Some(name.to_owned()),
                ("max-lag", lag) if replicas => {
                    let seconds = lag.strip_suffix('s').and_then(|number| number.parse().ok());
                    max_lag_s = Some(
                        seconds
                            .ok_or_else(|| invalid("`max-lag` must be whole seconds, such as max-lag=5s"))?,
                    );
                }
                ("or-primary" | "datacenter" | "max-lag", _) => {
                    return Err(invalid(&format!("`{option}` requires :replicas")));
                }
                _ => {
                    return Err(invalid(&format!(
                        "unknown option `{option}`; valid options are max-lag=TIME, datacenter=NAME, \
                         or-primary, proxy-protocol, verify=MODE, move-sessions, passwords=FILE, tls-cert=FILE, \
                         tls-key=FILE, server-ca=FILE, server-verify=MODE and any-version"
                    )));
                }
            }
        }
        let sessions = match (moves_sessions, session_options.keys().next()) {
            (true, _) => Some(SessionSpec::from_options(&session_options).map_err(invalid)?),
            (false, Some(name)) => return Err(invalid(&format!("`{name}` requires move-sessions"))),
            (false, None) => None,
        };
        let verify = match (verify, !replicas || or_primary) {
            (verify, true) => verify.unwrap_or(Verify::Each),
            (None | Some(Verify::Off), false) => Verify::Off,
            (Some(_), false) => return Err(invalid("`verify` is only for a primary, or with or-primary")),
        };
        let to = match replicas {
            true => Target::Replicas { max_lag_s, datacenter, or_primary },
            false => Target::Primary,
        };
        Ok(Self {
            address: at.trim().parse().map_err(|reason: anyhow::Error| invalid(&reason.to_string()))?,
            cluster: cluster.to_owned(),
            target: to,
            proxy_protocol,
            verify,
            sessions,
        })
    }
}

impl FromStr for ListenAddress {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        Ok(match text.strip_prefix("systemd:") {
            Some("") => bail!("`systemd:` needs a name"),
            Some(name) => Self::Systemd(name.to_owned()),
            None if text.starts_with('/') => Self::Unix(text.into()),
            None => Self::Tcp(text.parse()?),
        })
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Primary => "primary",
            Self::Replicas { .. } => "replica",
        })
    }
}

impl fmt::Display for ListenAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(address) => address.fmt(f),
            Self::Unix(path) => path.display().fmt(f),
            Self::Systemd(name) => write!(f, "systemd:{name}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> ListenerSpec {
        text.parse().unwrap()
    }

    #[test]
    fn parses_addresses_targets_and_options() {
        let plain = read("127.0.0.1:3306=orders");
        assert_eq!(
            (plain.cluster.as_str(), plain.target, plain.proxy_protocol),
            ("orders", Target::Primary, false)
        );
        assert_eq!(read("/run/orders.sock=db1.example:3306").cluster, "db1.example:3306");
        assert_eq!(read("[::1]:3306=db1.example:3306:replicas").cluster, "db1.example:3306");
        assert_eq!(read("systemd:orders=orders").address, ListenAddress::Systemd("orders".into()));
        let rich = read("127.0.0.1:3307=orders:replicas,max-lag=5s,datacenter=dc1,or-primary,proxy-protocol");
        let to = Target::Replicas { max_lag_s: Some(5), datacenter: Some("dc1".into()), or_primary: true };
        assert_eq!((rich.target, rich.proxy_protocol), (to, true));
        let modes = ["", ",verify=lease", ",verify=off", ":replicas", ":replicas,or-primary"]
            .map(|options| read(&format!("127.0.0.1:1=orders{options}")).verify);
        assert_eq!(modes, [Verify::Each, Verify::Lease, Verify::Off, Verify::Off, Verify::Each]);
    }

    #[test]
    fn invalid_listeners_are_rejected_with_a_reason() {
        for (text, why) in [
            ("orders", "`=` is missing"),
            ("127.0.0.1:3306=", "the cluster is missing"),
            ("127.0.0.1:3306=:replicas", "the cluster is missing"),
            ("127.0.0.1=orders", "port"),
            ("systemd:=orders", "needs a name"),
            ("127.0.0.1:1=orders,max-lag=5s", "requires :replicas"),
            ("127.0.0.1:1=orders:replicas,max-lag=5", "whole seconds"),
            ("127.0.0.1:1=orders,verify=on", "each, lease or off"),
            ("127.0.0.1:1=orders:replicas,verify=each", "only for a primary"),
            ("127.0.0.1:1=orders,fast", "unknown option `fast`"),
            ("127.0.0.1:1=orders,move-sessions", "requires passwords=FILE"),
            ("127.0.0.1:1=orders,passwords=p", "requires move-sessions"),
            ("127.0.0.1:1=orders:replicas,move-sessions", "only for a primary"),
            ("127.0.0.1:1=orders,move-sessions,passwords=p,tls-cert=c", "both tls-cert"),
            ("127.0.0.1:1=orders,move-sessions,passwords=p,tls-cert=c,tls-key=k", "requires server-ca"),
        ] {
            let error = text.parse::<ListenerSpec>().unwrap_err().to_string();
            assert!(error.contains(why), "{text}: {error}");
        }
    }

    #[test]
    fn loads_one_listener_per_line() {
        let file = std::env::temp_dir().join(format!("quorate-listeners-{}", std::process::id()));
        std::fs::write(&file, "# all\n127.0.0.1:1=orders # main\n\n127.0.0.1:2=orders:replicas\n").unwrap();
        assert_eq!(load(&["127.0.0.1:3=users".into()], Some(&file)).unwrap().len(), 3);
        let twice = load(&["127.0.0.1:1=users".into()], Some(&file)).unwrap_err().to_string();
        assert!(twice.contains("two listeners at 127.0.0.1:1"), "{twice}");
        std::fs::write(&file, "\nnonsense\n").unwrap();
        let wrong = format!("{:#}", load(&[], Some(&file)).unwrap_err());
        assert!(wrong.contains(":2: invalid listener `nonsense`"), "{wrong}");
        std::fs::remove_file(&file).unwrap();
    }
}
