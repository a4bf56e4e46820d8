//! Converts the commands of earlier releases.

use super::sentences::type_steps;
use crate::replicated::Change;

/// Returns the change that a stored one stands for. A node must stop at one that it cannot read (ADR 0004).
pub fn decode(stored: Change) -> Result<Change, serde_json::Error> {
    let mut change = match stored {
        // Feature level 12 has its own commands as JSON inside a `SetAlias` for the empty cluster id.
        Change::SetAlias { cluster, alias: Some(json) } if cluster.0.is_empty() && json.starts_with('{') => {
            let renamed =
                json.strip_prefix(r#"{"set_policy":"#).map(|rest| format!(r#"{{"set_whole_policy":{rest}"#));
            serde_json::from_str(&renamed.unwrap_or(json))?
        }
        other => other,
    };
    if let Change::RecordSteps { steps, .. }
    | Change::AdvanceOperation { steps, .. }
    | Change::UndoOperation { steps, .. }
    | Change::FinishOperation { steps, .. } = &mut change
    {
        type_steps(steps);
    }
    Ok(change)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_model::server::ClusterId;

    fn wrapped(json: &str) -> Change {
        Change::SetAlias { cluster: ClusterId(String::new()), alias: Some(json.into()) }
    }

    #[test]
    fn a_wrapped_command_is_read_or_is_an_error_but_never_an_alias() {
        let known = decode(wrapped(r#"{"record_problems":{"changes":[]}}"#));
        assert_eq!(known.unwrap(), Change::RecordProblems { changes: Vec::new() });
        assert!(decode(wrapped(r#"{"record_the_future":{}}"#)).is_err());
    }
}
