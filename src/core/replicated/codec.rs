//! The form in which a command is stored and sent to another node.
//!
//! Release 0.4.0 knows the commands of feature level 12 only as JSON inside a `SetAlias` for the empty cluster id. That
//! form is read for ever, and written while a voter may run that release. No other code sees it.

use std::borrow::Cow;

use super::{Change, state::RETURN_LEVEL};
use quorate_model::server::ClusterId;

/// The start of [`Change::SetWholePolicy`] as JSON, and its start in the old form.
const WHOLE_POLICY: (&str, &str) = (r#"{"set_whole_policy":"#, r#"{"set_policy":"#);

/// A command that cannot be stored or read.
#[derive(Debug, thiserror::Error)]
pub enum CodecError {
    #[error("no cluster has the empty id")]
    EmptyClusterId,
    #[error(transparent)]
    Unreadable(#[from] serde_json::Error),
}

/// Returns the form of a change that every voter of a group at `feature_level` can read.
pub fn encode(change: &Change, feature_level: u32) -> Result<Cow<'_, Change>, CodecError> {
    match change {
        _ if wrapped(change).is_some() => Err(CodecError::EmptyClusterId),
        Change::SetWholePolicy { .. }
        | Change::DeclarePrimary { .. }
        | Change::SettleSessions { .. }
        | Change::RecordProblems { .. }
        | Change::RecordFence { .. }
        | Change::RecordComparison { .. }
        | Change::RecordChannels { .. }
        | Change::RecordGap { .. }
        | Change::RecordOutside { .. }
            if feature_level < RETURN_LEVEL =>
        {
            Ok(Cow::Owned(wrap(change)))
        }
        _ => Ok(Cow::Borrowed(change)),
    }
}

/// Returns the change that a stored one stands for. A node must stop at one that it cannot read (ADR 0004).
pub fn decode(stored: Change) -> Result<Change, CodecError> {
    let Some(json) = wrapped(&stored) else { return Ok(stored) };
    let renamed = json.strip_prefix(WHOLE_POLICY.1).map(|rest| format!("{}{rest}", WHOLE_POLICY.0));
    Ok(serde_json::from_str(renamed.as_deref().unwrap_or(json))?)
}

pub(crate) fn wrap(change: &Change) -> Change {
    let json = serde_json::to_string(change).expect("a command is serializable");
    let renamed = json.strip_prefix(WHOLE_POLICY.0).map(|rest| format!("{}{rest}", WHOLE_POLICY.1));
    Change::SetAlias { cluster: ClusterId(String::new()), alias: Some(renamed.unwrap_or(json)) }
}

fn wrapped(change: &Change) -> Option<&str> {
    match change {
        Change::SetAlias { cluster, alias: Some(json) } if cluster.0.is_empty() && json.starts_with('{') => {
            Some(json)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replicated::state::RESUME_LEVEL;

    fn stored(json: &str) -> Change {
        Change::SetAlias { cluster: ClusterId(String::new()), alias: Some(json.into()) }
    }

    #[test]
    fn the_old_form_is_written_only_below_level_13() {
        let change = Change::RecordProblems { changes: Vec::new() };
        let old = stored(r#"{"record_problems":{"changes":[]}}"#);
        assert_eq!(*encode(&change, RESUME_LEVEL).unwrap(), old);
        assert_eq!(*encode(&change, RETURN_LEVEL).unwrap(), change);
        assert_eq!(decode(old).unwrap(), change);
    }

    #[test]
    fn a_command_that_cannot_be_read_is_neither_an_alias_nor_stored() {
        let unknown = stored(r#"{"record_the_future":{}}"#);
        assert!(matches!(encode(&unknown, RETURN_LEVEL), Err(CodecError::EmptyClusterId)));
        assert!(matches!(decode(unknown), Err(CodecError::Unreadable(_))));
    }
}
