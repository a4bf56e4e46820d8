//! Asks nodes in turn until one answers.

use std::{future::Future, net::IpAddr, time::Duration};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use tokio::time::{Instant, timeout};
use tonic::{
    Request, Response, Status,
    metadata::{Ascii, MetadataValue},
    transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity},
};

use super::{
    args::Connect,
    error::{CliError, EXIT_NO_LEADER, EXIT_UNREACHABLE, error_info, is_transport, transport_text},
    fate::{self, Asked, Fate, is_late, is_unknown},
};
use crate::{
    proto::v1::{self as pb, nodes_client::NodesClient},
    wire::{
        certificates,
        dial::{self, Bounds},
        pem,
    },
};

/// How long one dial may take.
const DIAL_MAX: Duration = Duration::from_secs(3);
/// After so long a silence a node that has a call in hand is asked whether it lives.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Open ways to the group.
pub struct Session {
    ways: Vec<(String, Channel)>,
    first: usize,
    timeout: Duration,
    /// Read without a leader.
    pub stale: bool,
    /// Who asks.
    pub by: String,
    /// Id of the change that is made, if one is.
    pub request_id: String,
    has_given_request_id: bool,
    /// Name and password, as HTTP carries them.
    login: Option<MetadataValue<Ascii>>,
}

impl Session {
    /// Prepares the ways; nothing is dialled yet.
    pub fn new(connect: &Connect) -> Result<Self, CliError> {
        let tls = tls_of(connect)?;
        let login = login(connect)?;
        let mut ways = Vec::new();
        // So that a node that hangs leaves time for all the others.
        let share = connect.timeout.0 / u32::try_from(connect.endpoints.len() + 1).unwrap_or(u32::MAX);
        for text in &connect.endpoints {
            ways.push((text.clone(), way(text, tls.as_ref(), share)?));
        }
        if ways.is_empty() {
            return Err(CliError::usage("no endpoint; give --endpoint HOST:PORT or set QUORATE_ENDPOINTS"));
        }
        Ok(Self {
            ways,
            first: 0,
            timeout: connect.timeout.0,
            stale: connect.stale,
            by: connect.by.clone().unwrap_or_else(whoami),
            request_id: connect.request_id.clone().unwrap_or_else(|| uuid::Uuid::new_v4().to_string()),
            has_given_request_id: connect.request_id.is_some(),
            login,
        })
    }

    /// What is asked, with who asks.
    pub fn request<I>(&self, input: I) -> Request<I> {
        let mut request = Request::new(input);
        if let Some(login) = &self.login {
            request.metadata_mut().insert("authorization", login.clone());
        }
        request
    }

    /// How many ways there are.
    pub fn ways(&self) -> usize {
        self.ways.len()
    }

    /// Starts with the next way from now on.
    pub fn turn(&mut self) {
        self.first = (self.first + 1) % self.ways.len();
    }

    /// The way that answered last.
    pub fn channel(&self) -> (String, Channel) {
        self.ways[self.first].clone()
    }

    /// Asks each node in turn. A change carries its request id, so asking another node after a broken connection is no
    /// second change; one without such an id goes to one node that answers, and once.
    pub async fn ask<I, O, F>(
        &mut self,
        input: I,
        call: impl Fn(Channel, Request<I>) -> F,
    ) -> Result<O, CliError>
    where
        I: Asked,
        F: Future<Output = Result<Response<O>, Status>>,
    {
        self.check_flags(I::FATE)?;
        let bound = self.timeout;
        let (mut unreachable, mut late) = (Vec::new(), Vec::new());
        let mut leaderless: Option<CliError> = None;
        let until = Instant::now() + bound;
        for _ in 0..self.ways.len() {
            let (name, channel) = self.channel();
            let mut request = self.request(input.clone());
            let left = until.saturating_duration_since(Instant::now());
            request.set_timeout(left);
            if I::FATE == Fate::ChangesAgain
                && let Err(status) = answers(&channel, left).await
            {
                unreachable.push(format!("{name}: {}", transport_text(&status)));
                self.turn();
                continue;
            }
            // The transport counts from when it is connected.
            let answer = timeout(left, call(channel, request)).await;
            match answer.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer in time"))) {
                Ok(answer) => return Ok(answer.into_inner()),
                Err(status) if is_late(&status) && I::FATE == Fate::Reads => late.push(name),
                Err(status) if error_info(&status).is_none() && is_unknown(&status, I::FATE) => {
                    let why = match is_late(&status) {
                        true => format!("no answer within {} ms", bound.as_millis()),
                        false => transport_text(&status),
                    };
                    return Err(fate::unknown(I::FATE, &name, &why, &self.request_id));
                }
                Err(status) if is_transport(&status) => {
                    unreachable.push(format!("{name}: {}", transport_text(&status)));
                }
                Err(status) => {
                    let mut error = CliError::from_status(&status);
                    if error.reason == "FATE_UNKNOWN" && I::FATE == Fate::ChangesOnce {
                        error.text.push_str(&format!(" (--request-id {})", self.request_id));
                    }
                    if error.exit != EXIT_NO_LEADER {
                        return Err(error);
                    }
                    leaderless = Some(error);
                }
            }
            self.turn();
        }
        Err(leaderless.unwrap_or_else(|| match late.is_empty() {
            true => none_reachable(&unreachable),
            false => too_late(&late, bound),
        }))
    }

    /// Refuses the flags that a request of this kind cannot honour.
    fn check_flags(&self, fate: Fate) -> Result<(), CliError> {
        if self.stale && fate != Fate::Reads {
            return Err(CliError::usage("--stale is for reads; this command needs the leader"));
        }
        if self.has_given_request_id && fate == Fate::ChangesAgain {
            return Err(CliError::usage(
                "--request-id cannot make this command safe to repeat; look at `quorate nodes status` before you repeat it",
            ));
        }
        Ok(())
    }

    /// Turns a stream's end into an error, or `None` when another way may do.
    pub fn stream_error(&self, status: &Status) -> Option<CliError> {
        if is_transport(status) { None } else { Some(CliError::from_status(status)) }
    }
}

/// The ways to all nodes, by name, for who watches them all at once.
pub fn ways(connect: &Connect) -> Result<Vec<(String, Channel)>, CliError> {
    Session::new(connect).map(|session| session.ways)
}

/// Whether a node is there at all: a harmless question.
async fn answers(channel: &Channel, within: Duration) -> Result<(), Status> {
    let ask = async {
        let mut nodes = NodesClient::new(channel.clone());
        nodes.status(pb::StatusRequest { stale: true }).await
    };
    let late = |_| Err(Status::deadline_exceeded("no answer in time"));
    match timeout(within, ask).await.unwrap_or_else(late) {
        Err(status) if is_transport(&status) || is_late(&status) => Err(status),
        _ => Ok(()),
    }
}

/// Somebody was there, and nobody answered in time.
fn too_late(nodes: &[String], bound: Duration) -> CliError {
    let (nodes, ms) = (nodes.join(", "), bound.as_millis());
    let text = format!(
        "no answer within {ms} ms from {nodes}; nothing was changed: ask again, or give a longer --timeout"
    );
    CliError::new(EXIT_UNREACHABLE, "UNREACHABLE", text)
}

/// No way led anywhere.
pub fn none_reachable(each: &[String]) -> CliError {
    // How the transport puts it when a port that wants TLS is spoken to in plain text.
    let other_protocol = each.iter().any(|why| why.contains("frame with invalid size"));
    let hint = match other_protocol {
        true => {
            "what answers there does not speak plain gRPC: a node with certificates? Give --tls-ca, --tls-cert and --tls-key"
        }
        false => "is `quorate serve` running there? --endpoint names others",
    };
    CliError::new(
        EXIT_UNREACHABLE,
        "UNREACHABLE",
        format!("no node can be reached ({}); {hint}", each.join("; ")),
    )
}

/// Within `share` its node is found dead or alive, whether it is dialled or has a call in hand.
fn way(text: &str, tls: Option<&ClientTlsConfig>, share: Duration) -> Result<Channel, CliError> {
    let bad = |why: String| CliError::usage(format!("endpoint `{text}`: {why}"));
    let bare = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://")).unwrap_or(text);
    let address: crate::model::address::Address =
        bare.trim_end_matches('/').parse().map_err(|e| bad(format!("{e}")))?;
    if text.starts_with("https://") && tls.is_none() {
        return Err(bad("https needs --tls-ca".into()));
    }
    if text.starts_with("http://") && tls.is_some() {
        return Err(bad("http:// contradicts --tls-ca; write https:// or no scheme".into()));
    }
    let scheme = if tls.is_some() { "https" } else { "http" };
    let mut endpoint = Endpoint::from_shared(format!("{scheme}://{address}"))
        .map_err(|e| bad(e.to_string()))?
        .http2_keep_alive_interval((share * 2 / 3).min(SILENCE_MAX))
        .keep_alive_timeout((share / 3).min(SILENCE_MAX / 2));
    let bounds = Bounds::each(share.min(DIAL_MAX));
    if let Some(tls) = tls {
        let tls = tls.clone().timeout(bounds.handshake);
        endpoint = endpoint.tls_config(tls).map_err(|e| bad(e.to_string()))?;
    }
    Ok(dial::lazily(&endpoint, bounds))
}

fn tls_of(connect: &Connect) -> Result<Option<ClientTlsConfig>, CliError> {
    let read = |path: &std::path::Path| {
        pem::read(path).map_err(|e| CliError::usage(format!("{} cannot be read: {e}", path.display())))
    };
    let Some(ca) = &connect.tls_ca else {
        return match connect.tls_cert.is_some() || connect.tls_name.is_some() {
            true => Err(CliError::usage("--tls-cert, --tls-key and --tls-name need --tls-ca")),
            false => Ok(None),
        };
    };
    let mut config = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(read(ca)?));
    if let (Some(cert), Some(key)) = (&connect.tls_cert, &connect.tls_key) {
        config = config.identity(Identity::from_pem(certificates::ordered(read(cert)?), read(key)?));
    }
    if let Some(name) = &connect.tls_name {
        config = config.domain_name(name);
    }
    Ok(Some(config))
}

/// Returns the `authorization` header for `--login-file`. A password goes to this host, or over TLS.
pub fn login(connect: &Connect) -> Result<Option<MetadataValue<Ascii>>, CliError> {
    let Some(file) = &connect.login_file else { return Ok(None) };
    let read =
        pem::read(file).map_err(|e| CliError::usage(format!("{} cannot be read: {e}", file.display())))?;
    let read =
        String::from_utf8(read).map_err(|_| CliError::usage(format!("{} is not UTF-8", file.display())))?;
    let line = read.lines().next().unwrap_or_default().trim();
    if !line.contains(':') {
        return Err(CliError::usage(format!("{}: its first line must be NAME:PASSWORD", file.display())));
    }
    let here = |text: &String| {
        let bare = text.trim_start_matches("http://").trim_end_matches('/');
        let host = bare.parse::<crate::model::address::Address>().map(|address| address.host);
        host.is_ok_and(|host| host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback()))
    };
    if connect.tls_ca.is_none() && !connect.endpoints.iter().all(here) {
        return Err(CliError::usage(
            "--login-file needs --tls-ca: others could read the password on its way",
        ));
    }
    let coded = BASE64_STANDARD.encode(line);
    Ok(Some(format!("Basic {coded}").parse().expect("letters and digits")))
}

/// Login and host, as far as the environment knows them.
pub fn whoami() -> String {
    let login = ["SUDO_USER", "USER", "LOGNAME"].into_iter().find_map(|name| std::env::var(name).ok());
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let name = format!("{}@{host}", login.unwrap_or_else(|| "somebody".into()));
    name.chars().take(64).filter(|c| !c.is_control()).collect()
}
