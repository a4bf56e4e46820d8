//! What the API knows of a request before it answers it: whether it must go to the leader, whether it may be tried
//! again, who asks.

pub mod entry;
mod reach;

use tonic::{Request, Status, metadata::MetadataMap};

use self::entry::{Admitted, denied};
use super::status::bad_field;
use crate::{
    core::replicated::State,
    proto::{Effect, Rpc, v1 as pb},
    rights::Name,
};

/// Longest `request_id` and `by`.
const NAME_MAX: usize = 64;
/// Longest `by` once somebody known was added.
const CERTIFIED_MAX: usize = 160;

/// Who answers a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Route {
    /// The leader, after a majority confirmed it.
    Leader,
    /// The leader if there is one, else whoever was asked.
    Preferred,
    /// Whoever was asked.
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
            (Effect::Read, Some(false)) if Self::PATH == pb::StatusRequest::PATH => Route::Preferred,
            // Checks and waits have no field `stale`. They need no leader, and a change of the leader does not end a wait.
            (Effect::Read, Some(true) | None) => Route::Here,
            _ => Route::Leader,
        }
    }

    /// Returns whether a second delivery does no harm.
    fn repeatable(&self) -> bool {
        Self::EFFECT != Effect::Write
    }

    /// Returns the request as bytes that do not depend on the caller or the attempt, or `None` if it has no request id.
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

    /// Fills in what the client left out and the entry node knows, and checks the lengths.
    fn complete(&mut self, caller: &Caller) -> Result<(), Status> {
        self.by_mut().map_or(Ok(()), |by| complete_by(by, caller))?;
        self.request_id_mut().map_or(Ok(()), complete_request_id)
    }
}

impl<R: Rpc> Input for R {}

/// Who asks, as the audit trail will say it: what the client says is kept, and who it is known to be is added.
fn complete_by(by: &mut String, caller: &Caller) -> Result<(), Status> {
    if caller.port == Port::Nodes {
        // Completed by the node it came through, which the gate has let in.
        return check_length("by", by, CERTIFIED_MAX);
    }
    check_length("by", by, NAME_MAX)?;
    match caller.known() {
        Some(name) if by.is_empty() => *by = name.text(),
        Some(name) if *by != name.text() => *by = format!("{by} ({})", name.vouched()),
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

fn check_length(field: &str, text: &str, most: usize) -> Result<(), Status> {
    let plain = text.len() <= most && !text.chars().any(char::is_control);
    match plain {
        true => Ok(()),
        false => {
            Err(bad_field(field, format!("at most {most} characters, none of them a control character")))
        }
    }
}

/// The port a request came in by. What a caller may say of itself depends on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Port {
    /// Anybody; with mutual TLS, whoever has a certificate of the clients' authority.
    Clients,
    /// Members of the group, which pass their clients' calls on; the gate has checked each.
    Nodes,
}

/// Where a request came from, besides its message.
#[derive(Debug, Clone)]
pub struct Caller {
    /// Through which port.
    pub port: Port,
    /// The client's address in words, for `by`.
    pub name: String,
    /// What the client may do, and who it is; members of the group bring none.
    pub admitted: Option<Admitted>,
    /// The client's own bound, if it named one.
    pub timeout: Option<std::time::Duration>,
}

impl Caller {
    /// Reads it from a request.
    pub fn of<T>(request: &Request<T>, port: Port) -> Self {
        let name = match request.remote_addr() {
            Some(address) => format!("client at {address}"),
            None => "a local client".to_owned(),
        };
        let admitted = request.extensions().get::<Admitted>().filter(|_| port == Port::Clients).cloned();
        Self { port, name, admitted, timeout: grpc_timeout(request.metadata()) }
    }

    /// Checks that the caller may act on the clusters that the request names. For an operator of some clusters only, it replaces
    /// the names in the request by ids, so that the handler acts on exactly what was authorized.
    pub fn authorize(&self, request: &mut impl Rpc, state: &State) -> Result<(), Status> {
        match &self.admitted {
            Some(admitted) => reach::resolve_and_authorize(&admitted.grant, request, state),
            None => Ok(()),
        }
    }

    fn known(&self) -> Option<&Name> {
        self.admitted.as_ref()?.grant.name.as_ref()
    }

    /// Whether another node passed it on: it is answered here or not at all. Nobody else's word is taken for that.
    pub fn forwarded(&self) -> bool {
        self.port == Port::Nodes
    }
}

/// The value of `grpc-timeout`: up to eight digits and a unit.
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
    use crate::rights::Rules;

    #[test]
    fn the_clients_bound_is_read() {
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
            admitted: certified.map(|name| Admitted {
                grant: Rules::default()
                    .grant(crate::rights::Port::Client, Some(Name::Certificate(name.to_owned()))),
            }),
            timeout: None,
        }
    }

    #[test]
    fn a_certificate_has_the_last_word_on_who_asks() {
        let by = |said: &str, certified, port| {
            let mut by = said.to_owned();
            complete_by(&mut by, &caller(certified, port)).map(|()| by).map_err(|s| s.message().to_owned())
        };
        let ok = |text: &str| Ok(text.to_owned());
        assert_eq!(by("", Some("anna"), Port::Clients), ok("anna"));
        assert_eq!(by("anna", Some("anna"), Port::Clients), ok("anna"));
        assert_eq!(by("bert@db1", Some("anna"), Port::Clients), ok("bert@db1 (certificate of anna)"));
        assert_eq!(by("bert@db1", None, Port::Clients), ok("bert@db1"));
        // What another node completed stays as it is, longer than a client may say it.
        let completed = format!("{} (certificate of {})", "b".repeat(64), "a".repeat(64));
        assert_eq!(by(&completed, None, Port::Nodes), ok(&completed));
        assert!(by(&completed, Some("anna"), Port::Clients).is_err());
    }
}
