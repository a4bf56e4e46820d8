//! Connects to the nodes and tries them in turn until one responds.

use std::{future::Future, net::IpAddr, time::Duration};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use futures::{StreamExt as _, stream::FuturesUnordered};
use tokio::time::{Instant, timeout};
use tonic::{
    Request, Response, Status,
    metadata::{Ascii, MetadataValue},
    transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity},
};

use super::{
    args::Connect,
    error::{
        CliError, EXIT_FAILED, EXIT_NO_LEADER, EXIT_UNREACHABLE, error_info, is_transport, transport_text,
    },
    retry::{self, ApiRequest, RetrySafety, is_outcome_unknown, is_timeout},
};
use quorate_proto::{
    REQUEST_BYTES_MAX,
    v1::{self as pb, operations_client::OperationsClient},
};
use quorate_wire::{
    certificates,
    dial::{self, ConnectTimeouts},
    pem,
};

/// Timeout for opening one connection.
const DIAL_TIMEOUT: Duration = Duration::from_secs(3);
/// The silence after which the next endpoint is tried too.
const NEXT_ENDPOINT_AFTER: Duration = Duration::from_millis(300);
/// Longest silence during a call before the client sends an HTTP/2 keep-alive ping.
const KEEP_ALIVE_INTERVAL_MAX: Duration = Duration::from_secs(10);

/// A client's channels to the nodes, with the options that apply to every request.
#[derive(Clone)]
pub struct Session {
    endpoints: Vec<(String, Channel)>,
    current: usize,
    /// Whether the endpoint for the first call has been chosen.
    has_chosen: bool,
    timeout: Duration,
    /// Reads may be served from a node's local state, without a leader.
    pub stale: bool,
    /// The caller's name for the audit log.
    pub by: String,
    /// The idempotency key of this command's change, if it makes one.
    pub request_id: String,
    has_given_request_id: bool,
    /// The value of the HTTP `authorization` header.
    login: Option<MetadataValue<Ascii>>,
    /// The header of the plan in the last response.
    pub shown_plan: Option<MetadataValue<Ascii>>,
}

impl Session {
    /// Creates a channel for each endpoint. Channels connect on first use.
    pub fn new(connect: &Connect) -> Result<Self, CliError> {
        let tls = tls_config(connect)?;
        let login = login(connect)?;
        let mut ways = Vec::new();
        // Each endpoint gets a share of the timeout, so that a node that hangs leaves time to try the others.
        let share = connect.timeout.0 / u32::try_from(connect.endpoints.len() + 1).unwrap_or(u32::MAX);
        for text in &connect.endpoints {
            ways.push((text.clone(), create_channel(text, tls.as_ref(), share)?));
        }
        if ways.is_empty() {
            return Err(CliError::usage(
                "no endpoint was given; pass --endpoint HOST:PORT or set QUORATE_ENDPOINTS",
            ));
        }
        Ok(Self {
            endpoints: ways,
            current: 0,
            has_chosen: false,
            timeout: connect.timeout.0,
            stale: connect.stale,
            by: connect.by.clone().unwrap_or_else(whoami),
            request_id: connect.request_id.clone().unwrap_or_else(|| uuid::Uuid::new_v4().to_string()),
            has_given_request_id: connect.request_id.is_some(),
            login,
            shown_plan: None,
        })
    }

    /// Wraps a message in a request that carries the caller's credentials.
    pub fn request<I>(&self, input: I) -> Request<I> {
        let mut request = Request::new(input);
        if let Some(login) = &self.login {
            request.metadata_mut().insert("authorization", login.clone());
        }
        request
    }

    /// Returns the number of endpoints.
    pub(crate) fn endpoint_count(&self) -> usize {
        self.endpoints.len()
    }

    /// Moves on to the next endpoint.
    pub(crate) fn next_endpoint(&mut self) {
        self.current = (self.current + 1) % self.endpoints.len();
    }

    /// Returns the name and channel of the current endpoint.
    pub fn channel(&self) -> (String, Channel) {
        self.endpoints[self.current].clone()
    }

    /// Sends a request to each node in turn until one responds.
    ///
    /// An idempotent write carries its request id, so it is safe to resend after a broken connection. Any
    /// other write is sent only once, to a node that has just responded to a ping.
    pub async fn call<I, O, F>(
        &mut self,
        input: I,
        call: impl Fn(Channel, Request<I>) -> F,
    ) -> Result<O, CliError>
    where
        I: ApiRequest,
        F: Future<Output = Result<Response<O>, Status>>,
    {
        self.check_flags(I::FATE)?;
        if input.size() > REQUEST_BYTES_MAX {
            let (size, most) = (input.size().div_ceil(1 << 10), REQUEST_BYTES_MAX >> 10);
            let text =
                format!("the request has {size} KiB, and nodes accept at most {most} KiB; nothing was sent");
            return Err(CliError::new(EXIT_FAILED, "INVALID_ARGUMENT", text));
        }
        let time_limit = self.timeout;
        let (mut unreachable, mut timed_out) = (Vec::new(), Vec::new());
        let mut leaderless: Option<CliError> = None;
        let until = Instant::now() + time_limit;
        if !std::mem::replace(&mut self.has_chosen, true) && self.endpoints.len() > 1 {
            self.current = self.first_to_respond().await.unwrap_or(self.current);
        }
        for _ in 0..self.endpoints.len() {
            let (name, channel) = self.channel();
            let mut request = self.request(input.clone());
            let left = until.saturating_duration_since(Instant::now());
            request.set_timeout(left);
            if I::FATE == RetrySafety::NonIdempotentWrite
                && let Err(status) = ping(&channel, left).await
            {
                unreachable.push(format!("{name}: {}", transport_text(&status)));
                self.next_endpoint();
                continue;
            }
            // tonic's own timeout only starts once the connection is open.
            let response = timeout(left, call(channel, request)).await;
            match response.unwrap_or_else(|_| Err(Status::deadline_exceeded("no response in time"))) {
                Ok(response) => {
                    self.shown_plan = response.metadata().get(quorate_proto::PLAN_HEADER).cloned();
                    return Ok(response.into_inner());
                }
                Err(status) if is_timeout(&status) && I::FATE == RetrySafety::Read => timed_out.push(name),
                Err(status) if error_info(&status).is_none() && is_outcome_unknown(&status, I::FATE) => {
                    let cause = match is_timeout(&status) {
                        true => format!("no response within {} ms", time_limit.as_millis()),
                        false => transport_text(&status),
                    };
                    return Err(retry::unknown_outcome_error(I::FATE, &name, &cause, &self.request_id));
                }
                Err(status) if is_transport(&status) => {
                    unreachable.push(format!("{name}: {}", transport_text(&status)));
                }
                Err(status) => {
                    let mut error = CliError::from_status(&status);
                    if error.reason == "FATE_UNKNOWN" && I::FATE == RetrySafety::IdempotentWrite {
                        error.text.push_str(&format!(" (--request-id {})", self.request_id));
                    }
                    if error.exit != EXIT_NO_LEADER {
                        return Err(error);
                    }
                    leaderless = Some(error);
                }
            }
            self.next_endpoint();
        }
        Err(leaderless.unwrap_or_else(|| match timed_out.is_empty() {
            true => none_reachable(&unreachable),
            false => timeout_error(&timed_out, time_limit),
        }))
    }

    /// Pings the endpoints in order, each as soon as the one before has failed or has been silent for a moment.
    async fn first_to_respond(&self) -> Option<usize> {
        let (count, mut pings) = (self.endpoints.len(), FuturesUnordered::new());
        for index in (self.current..count).chain(0..self.current) {
            let channel = &self.endpoints[index].1;
            pings.push(async move { ping(channel, self.timeout).await.ok().map(|()| index) });
            if let Ok(Some(Some(index))) =
                timeout(NEXT_ENDPOINT_AFTER.min(self.timeout / 20), pings.next()).await
            {
                return Some(index);
            }
        }
        None
    }

    /// Refuses the flags that a request of this kind cannot honour.
    fn check_flags(&self, fate: RetrySafety) -> Result<(), CliError> {
        if self.stale && fate != RetrySafety::Read {
            return Err(CliError::usage("--stale is for reads; this command needs the leader"));
        }
        if self.has_given_request_id && fate == RetrySafety::NonIdempotentWrite {
            return Err(CliError::usage(
                "--request-id cannot make this command safe to repeat; check `quorate nodes status` \
                 before you repeat it",
            ));
        }
        Ok(())
    }

    /// Converts the status that ended a stream into an error. Returns `None` for a transport failure, after
    /// which another node may continue the stream.
    pub fn stream_error(&self, status: &Status) -> Option<CliError> {
        if is_transport(status) { None } else { Some(CliError::from_status(status)) }
    }
}

/// Returns the name and channel of every endpoint, for callers that watch all nodes at once.
pub fn channels(connect: &Connect) -> Result<Vec<(String, Channel)>, CliError> {
    Session::new(connect).map(|session| session.endpoints)
}

/// Checks that a node responds, using a read that needs no leader.
async fn ping(channel: &Channel, time_limit: Duration) -> Result<(), Status> {
    let call = async {
        OperationsClient::new(channel.clone()).get_settings(pb::GetSettingsRequest { stale: true }).await
    };
    let timed_out = |_| Err(Status::deadline_exceeded("no response in time"));
    match timeout(time_limit, call).await.unwrap_or_else(timed_out) {
        Err(status) if is_transport(&status) || is_timeout(&status) => Err(status),
        _ => Ok(()),
    }
}

/// Returns the error for a read that timed out on every node that was reachable.
fn timeout_error(nodes: &[String], time_limit: Duration) -> CliError {
    let (nodes, ms) = (nodes.join(", "), time_limit.as_millis());
    let text = format!(
        "no response from {nodes} within {ms} ms; nothing was changed. Retry, or pass a longer \
         --timeout"
    );
    CliError::new(EXIT_UNREACHABLE, "UNREACHABLE", text)
}

/// Returns the error for a request that reached no node. `failures` has one description per endpoint.
pub(crate) fn none_reachable(failures: &[String]) -> CliError {
    // h2 reports this when a plain-text client talks to a TLS port.
    let other_protocol = failures.iter().any(|why| why.contains("frame with invalid size"));
    let hint = match other_protocol {
        true => {
            "the endpoint does not speak plain gRPC. If the node uses TLS, pass --tls-ca, --tls-cert \
             and --tls-key"
        }
        false => "check that `quorate serve` is running there, or pass another --endpoint",
    };
    CliError::new(
        EXIT_UNREACHABLE,
        "UNREACHABLE",
        format!("no node can be reached ({}); {hint}", failures.join("; ")),
    )
}

/// Creates the channel for one endpoint. A dead node is detected within `share`, both while connecting and
/// during a call.
fn create_channel(text: &str, tls: Option<&ClientTlsConfig>, share: Duration) -> Result<Channel, CliError> {
    let bad = |why: String| CliError::usage(format!("endpoint `{text}`: {why}"));
    let bare = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://")).unwrap_or(text);
    let address: quorate_model::address::Address =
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
        .http2_keep_alive_interval((share * 2 / 3).min(KEEP_ALIVE_INTERVAL_MAX))
        .keep_alive_timeout((share / 3).min(KEEP_ALIVE_INTERVAL_MAX / 2));
    let bounds = ConnectTimeouts::each(share.min(DIAL_TIMEOUT));
    if let Some(tls) = tls {
        let tls = tls.clone().timeout(bounds.handshake);
        endpoint = endpoint.tls_config(tls).map_err(|e| bad(e.to_string()))?;
    }
    Ok(dial::lazy_channel(&endpoint, bounds))
}

fn tls_config(connect: &Connect) -> Result<Option<ClientTlsConfig>, CliError> {
    let read = |path: &std::path::Path| match pem::read(path) {
        Ok(text) if !pem::is_empty(&text) => Ok(text.into_bytes()),
        Ok(_) => Err(CliError::usage(format!("{} contains no PEM certificate or key", path.display()))),
        Err(e) => Err(CliError::usage(format!("{} cannot be read: {e}", path.display()))),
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

/// Returns the `authorization` header for `--login-file`. Without TLS, the password is only sent to loopback
/// addresses.
pub fn login(connect: &Connect) -> Result<Option<MetadataValue<Ascii>>, CliError> {
    let Some(file) = &connect.login_file else { return Ok(None) };
    let line = quorate_wire::text_file::read_secret(file)
        .map_err(|e| CliError::usage(format!("{} cannot be read: {e}", file.display())))?;
    if !line.contains(':') {
        return Err(CliError::usage(format!("{}: its first line must be NAME:PASSWORD", file.display())));
    }
    let is_loopback = |text: &String| {
        let bare = text.trim_start_matches("http://").trim_end_matches('/');
        let host = bare.parse::<quorate_model::address::Address>().map(|address| address.host);
        host.is_ok_and(|host| host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback()))
    };
    if connect.tls_ca.is_none() && !connect.endpoints.iter().all(is_loopback) {
        return Err(CliError::usage(
            "--login-file needs --tls-ca; without TLS the password would cross the network in plain \
             text",
        ));
    }
    let encoded = BASE64_STANDARD.encode(line);
    Ok(Some(format!("Basic {encoded}").parse().expect("base64 is valid in a header")))
}

/// Returns the name of this process's account, or else its id. `id` also knows accounts from LDAP and the like.
fn system_login() -> String {
    let output = std::process::Command::new("/usr/bin/id")
        .arg("-un")
        .output()
        .ok()
        .filter(|output| output.status.success());
    match output {
        Some(output) => String::from_utf8_lossy(&output.stdout).trim().to_owned(),
        None => format!("uid-{}", rustix::process::getuid().as_raw()),
    }
}

/// Returns `login@host` of the current user.
pub(crate) fn whoami() -> String {
    let login = ["SUDO_USER", "USER", "LOGNAME"]
        .into_iter()
        .find_map(|name| std::env::var(name).ok().filter(|login| !login.is_empty()));
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let name = format!("{}@{host}", login.unwrap_or_else(system_login));
    name.chars().take(64).filter(|c| !c.is_control()).collect()
}
