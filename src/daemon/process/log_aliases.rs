//! Adds the alias to each JSON log line that names a cluster by its id.

use std::{
    collections::BTreeMap,
    sync::{PoisonError, RwLock},
    time::Duration,
};

use crate::base::context::NodeContext;

const INTERVAL: Duration = Duration::from_millis(250);
/// A quote inside a JSON string is escaped, so no message can contain this.
const KEY: &str = ",\"cluster\":\"";

/// The aliases by cluster id. It is global, as the log is, and the log's thread must not wait for the replicated state.
static ALIASES: RwLock<BTreeMap<String, String>> = RwLock::new(BTreeMap::new());

/// Keeps the aliases current. Never returns.
pub(super) async fn follow(context: NodeContext) {
    let mut seen = None;
    loop {
        context.read(|state| {
            let changed = seen.replace(state.last_change_index()).map(|index| state.changed_since(index));
            let mut aliases = ALIASES.write().unwrap_or_else(PoisonError::into_inner);
            let ids = match &changed {
                Some(quorate_core::replicated::Changed::Clusters(ids)) => ids.iter().collect::<Vec<_>>(),
                _ => state.clusters.keys().collect(),
            };
            for id in ids {
                match state.clusters.get(id).and_then(|cluster| cluster.alias.clone()) {
                    Some(alias) => aliases.insert(id.0.clone(), alias),
                    None => aliases.remove(&id.0),
                };
            }
        });
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Returns the line with the field `alias` after `cluster`, if that names a cluster which has one.
pub(super) fn with_alias(line: &[u8]) -> Option<String> {
    let line =
        str::from_utf8(line).ok().filter(|line| line.starts_with('{') && !line.contains(",\"alias\":"))?;
    let (before, rest) = line.split_once(KEY)?;
    let (id, after) = rest.split_once('"')?;
    let alias =
        serde_json::to_string(ALIASES.read().unwrap_or_else(PoisonError::into_inner).get(id)?).ok()?;
    Some(format!("{before}{KEY}{id}\",\"alias\":{alias}{after}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_field_of_a_known_cluster_gets_an_alias() {
        ALIASES.write().unwrap().insert("c1".into(), "orders".into());
        let line = with_alias(br#"{"message":"a,\"cluster\":\"x","cluster":"c1","node":1}"#).unwrap();
        assert_eq!(line, r#"{"message":"a,\"cluster\":\"x","cluster":"c1","alias":"orders","node":1}"#);
        assert_eq!(with_alias(br#"{"level":"INFO","cluster":"c2"}"#), None);
    }
}
