//! The query parameters of each endpoint. Any other parameter is refused, because the caller expects it to
//! have an effect.

use super::{group::ApiError, request::ApiRequest};

/// jQuery appends this parameter to defeat caches. Responses are never cached, so it is always honoured.
const CACHE_BUSTER: &str = "_";
/// Parameters whose value is `true` or `false`.
const SWITCHES: [&str; 3] = ["unacknowledged", "skipProcesses", "force"];

fn accepted(endpoint: &str, parts: &[&str]) -> Option<&'static str> {
    let name = match (endpoint, parts) {
        (
            "relocate-replicas" | "move-replicas-gtid" | "match-replicas" | "move-up-replicas"
            | "match-up-replicas" | "repoint-replicas" | "find",
            _,
        ) => "pattern",
        ("search", []) => "s",
        ("tag" | "untag" | "tag-value", [_, _]) | ("untag-all" | "tagged", []) => "tag",
        ("submit-pool-instances", _) => "instances",
        ("set-cluster-alias", _) => "alias",
        ("ack-recovery" | "ack-all-recoveries", _) => "comment",
        ("audit-recovery" | "audit-failure-detection", _) => "unacknowledged",
        ("begin-maintenance", _) => "duration",
        ("recover", _) => "skipProcesses",
        ("purge-binary-logs", _) => "force",
        _ => return None,
    };
    Some(name)
}

/// Refuses a parameter that the endpoint would not honour.
pub fn check(request: &ApiRequest) -> Result<(), ApiError> {
    let (endpoint, parts) = request.route();
    let accepted = accepted(endpoint, &parts);
    for (name, value) in request.parameters().filter(|(name, _)| *name != CACHE_BUSTER) {
        let message = match accepted {
            None => format!("{endpoint} takes no parameters here, but `{name}` was given"),
            Some(only) if only != name => {
                format!("{endpoint} takes only the parameter `{only}`, not `{name}`")
            }
            _ if value != request.parameter(name) => {
                format!("the parameter `{name}` has two different values")
            }
            _ if SWITCHES.contains(&name) && !matches!(value, "true" | "false" | "") => {
                format!("the parameter `{name}` must be true or false, not `{value}`")
            }
            _ if (name, value) == ("force", "true") => {
                "force=true is not supported: Quorate never purges a binlog that a replica still needs"
                    .to_owned()
            }
            _ => continue,
        };
        return Err(ApiError::invalid(message));
    }
    Ok(())
}
