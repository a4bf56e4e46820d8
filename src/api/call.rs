//! What the API needs to know before it handles a request: whether it must go to the leader, whether it may
//! be retried, and who the caller is.

pub mod authentication;
mod cluster_scope;

use tonic::{Request, Status, metadata::MetadataMap};

use self::authentication::{Admitted, denied};
use super::status::bad_field;
use quorate_authorization::Principal;
use quorate_core::replicated::State;
use quorate_proto::{Effect, Rpc, v1 as pb};

/// The maximum length of `request_id` and `by`.
const NAME_MAX: usize = 64;
/// The maximum length of `by` after the authenticated name has been appended.
const AUTHENTICATED_BY_MAX: usize = 160;

/// The node that handles a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Route {
    /// The leader, after a majority has confirmed its leadership.
    Leader,
    /// The leader if there is one, otherwise the node that received the request.
    Preferred,
    /// The node that received the request.
    Here,
}

/// How the API treats a request. All of it follows from the option of the method and the fields of the request.
pub trait Input: Rpc {
    /// Returns which node answers the request.
    fn route(&self) -> Route {
        match (Self::EFFECT, self.stale()) {
            // There is no leader before the first membership.
            _ if Self::PATH == pb::InitRequest::PATH => Route::Here,
            _ if Self::PATH == pb::BackupRequest::PATH => Route::Leader,
            // The nodes cannot elect a leader while they lack each other's new addresses.
            _ if Self::PATH == pb::ReplaceNodeRequest::PATH => Route::Preferred,
            (Effect::Read, Some(false)) if Self::PATH == pb::StatusRequest::PATH => Route::Preferred,
            // Checks and waits have no field `stale`. They need no leader, and a change of the leader does
            // not end a wait.
            (Effect::Read, Some(true) | None) => Route::Here,
            _ => Route::Leader,
        }
    }

    /// Returns whether the request can safely be delivered twice.
    fn repeatable(&self) -> bool {
        Self::EFFECT != Effect::Write
    }

    /// Returns the request as bytes that do not depend on the caller or the attempt, or `None` if it has no
    /// request id.
    fn asked(&self) -> Option<Vec<u8>> {
        if Self::EFFECT != Effect::IdempotentWrite {
            return None;
        }
        let mut bare = self.clone();
        bare.request_id_mut().map(std::mem::take);
        bare.by_mut().map(std::mem::take);
        bare.validate_only_mut().map(std::mem::take);
        Some([Self::NAME.as_bytes(), &bare.encode_to_vec()].concat())
    }

    /// Fills in `by` and `request_id` where the client left them empty, and checks their lengths.
    fn complete(&mut self, caller: &Caller) -> Result<(), Status> {
        self.by_mut().map_or(Ok(()), |by| complete_by(by, caller))?;
        self.request_id_mut().map_or(Ok(()), complete_request_id)
    }
}

impl<R: Rpc> Input for R {}

/// Completes the caller's name for the audit log. The name that the client gave is kept, and the
/// authenticated name is appended.
fn complete_by(by: &mut String, caller: &Caller) -> Result<(), Status> {
    if caller.port == Port::Nodes {
        // The forwarding node, which is an authenticated member of the group, has already completed the name.
        return check_length("by", by, AUTHENTICATED_BY_MAX);
    }
    check_length("by", by, NAME_MAX)?;
    match caller.authenticated_name() {
        Some(name) if by.is_empty() => *by = name.text(),
        Some(name) if *by != name.text() => *by = format!("{by} ({})", name.audit_label()),
        Some(_) => {}
        None if by.is_empty() => caller.name.clone_into(by),
        None => {}
    }
    Ok(())
}

fn complete_request_id(id: &mut String) -> Result<(), Status> {
    if id.is_empty() {
        *id = uuid::Uuid::new_v4().to_string();
    }
    check_length("request_id", id, NAME_MAX)
}

fn check_length(field: &str, text: &str, max: usize) -> Result<(), Status> {
    let is_valid = text.len() <= max && !text.chars().any(char::is_control);
    match is_valid {
        true => Ok(()),
        false => {
            Err(bad_field(field, format!("must have at most {max} characters and no control characters")))
        }
    }
}

/// The port on which a request arrived. It determines what the caller may claim about itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Port {
    /// The client port. With mutual TLS, callers need a certificate from the client CA.
    Clients,
    /// The node port, to which authenticated members of the group forward their clients' calls.
    Nodes,
}

/// The origin of a request.
#[derive(Debug, Clone)]
pub struct Caller {
    pub port: Port,
    /// The client's address in human-readable form, which is the default for `by`.
    pub name: String,
    /// The client's identity and permissions. `None` for calls that other nodes forward.
    pub admitted: Option<Admitted>,
    /// The client's deadline, if it set one.
    pub timeout: Option<std::time::Duration>,
    /// The plan that the client has confirmed, if any.
    pub plan: Option<String>,
}

impl Caller {
    /// Reads the caller from a request.
    pub(crate) fn from_request<T>(request: &Request<T>, port: Port) -> Self {
        let name = match request.remote_addr() {
            Some(address) => format!("client at {address}"),
            None => "a local client".to_owned(),
        };
        let admitted = request.extensions().get::<Admitted>().filter(|_| port == Port::Clients).cloned();
        // A header that is no text matches no plan.
        let plan = request
            .metadata()
            .get(quorate_proto::PLAN_HEADER)
            .map(|it| it.to_str().unwrap_or("?").to_owned());
        Self { port, name, admitted, plan, timeout: grpc_timeout(request.metadata()) }
    }

    /// Checks that the caller may act on the clusters that the request names. For an operator of some
    /// clusters only, it replaces the names in the request by ids, so that the handler acts on exactly what
    /// was authorized.
    pub fn authorize(&self, request: &mut impl Rpc, state: &State) -> Result<(), Status> {
        match &self.admitted {
            Some(admitted) => cluster_scope::resolve_and_authorize(&admitted.grant, request, state),
            None => Ok(()),
        }
    }

    fn authenticated_name(&self) -> Option<&Principal> {
        self.admitted.as_ref()?.grant.name.as_ref()
    }

    /// Returns whether another node forwarded the call, in which case it is never forwarded again. Only the
    /// port decides this, so a client cannot claim it.
    pub fn forwarded(&self) -> bool {
        self.port == Port::Nodes
    }
}

/// Parses the `grpc-timeout` header: up to eight digits and a unit.
fn grpc_timeout(metadata: &MetadataMap) -> Option<std::time::Duration> {
    let text = metadata.get("grpc-timeout")?.to_str().ok()?;
    let unit = text.chars().last()?;
    let number: u64 = text.strip_suffix(unit)?.parse().ok()?;
    let nanos_each: u64 = match unit {
        'H' => 3_600_000_000_000,
        'M' => 60_000_000_000,
        'S' => 1_000_000_000,
        'm' => 1_000_000,
        'u' => 1_000,
        'n' => 1,
        _ => return None,
    };
    Some(std::time::Duration::from_nanos(number.saturating_mul(nanos_each)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_authorization::Rules;

    #[test]
    fn the_grpc_timeout_header_is_parsed() {
        let read = |text: &str| {
            let mut map = MetadataMap::new();
            map.insert("grpc-timeout", text.parse().unwrap());
            grpc_timeout(&map).map(|d| d.as_millis())
        };
        assert_eq!(read("5S"), Some(5_000));
        assert_eq!(read("250m"), Some(250));
        assert_eq!(read("99999999H"), Some(u64::MAX as u128 / 1_000_000));
        assert_eq!(read("5"), None);
        assert_eq!(read("xS"), None);
    }

    #[test]
    fn an_empty_request_id_is_filled_and_a_long_one_is_refused() {
        let mut request = pb::SetAliasRequest::default();
        request.complete(&caller(None, Port::Clients)).unwrap();
        assert_eq!(request.request_id.len(), 36);
        assert_eq!(request.by, "client at 10.0.0.1:5");
        request.request_id = "x".repeat(65);
        let status = request.complete(&caller(None, Port::Clients)).unwrap_err();
        assert!(status.message().contains("`request_id`"), "{status}");
    }

    fn caller(certified: Option<&str>, port: Port) -> Caller {
        Caller {
            port,
            name: "client at 10.0.0.1:5".into(),
            plan: None,
            admitted: certified.map(|name| Admitted {
                can_log_in: false,
                grant: Rules::default().grant(
                    quorate_authorization::Port::Client,
                    Some(Principal::Certificate(name.to_owned())),
                ),
            }),
            timeout: None,
        }
    }

    #[test]
    fn the_authenticated_name_is_appended_to_by() {
        let by = |claimed: &str, certified, port| {
            let mut by = claimed.to_owned();
            complete_by(&mut by, &caller(certified, port)).map(|()| by).map_err(|s| s.message().to_owned())
        };
        let ok = |text: &str| Ok(text.to_owned());
        assert_eq!(by("", Some("anna"), Port::Clients), ok("anna"));
        assert_eq!(by("anna", Some("anna"), Port::Clients), ok("anna"));
        assert_eq!(by("bert@db1", Some("anna"), Port::Clients), ok("bert@db1 (certificate of anna)"));
        assert_eq!(by("bert@db1", None, Port::Clients), ok("bert@db1"));
        // A name that another node has completed is kept, although it is longer than a client may send.
        let completed = format!("{} (certificate of {})", "b".repeat(64), "a".repeat(64));
        assert_eq!(by(&completed, None, Port::Nodes), ok(&completed));
        assert!(by(&completed, Some("anna"), Port::Clients).is_err());
    }
}
