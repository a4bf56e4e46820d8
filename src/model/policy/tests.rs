//! Tests of the policy's bounds and encoding.

use super::*;

#[test]
fn every_number_has_an_upper_bound() {
    let defaults = Policy::default().keys();
    for (key, _) in defaults.iter().filter(|(_, value)| value.is_u64()) {
        for huge in [u64::MAX, u64::MAX / 2, 1 << 63, u64::from(u32::MAX)] {
            let mut wrong = defaults.clone();
            wrong.insert(key.clone(), huge.into());
            let Ok(policy) = serde_json::from_value::<Policy>(wrong.into()) else { continue };
            match policy.check() {
                Err(why) => assert!(why.contains(&format!("`{key}`")) || huge < 1 << 40, "{key}: {why}"),
                // `u32::MAX` milliseconds are only 50 days.
                Ok(()) => assert!(huge == u64::from(u32::MAX) && key.ends_with("_ms"), "{key} = {huge}"),
            }
        }
    }
}

#[test]
fn added_keys_are_serialized_only_when_set() {
    let written = serde_json::to_value(Policy::default()).unwrap();
    assert_eq!(written.as_object().unwrap().len(), 35, "a new key must be listed in OPTIONAL_KEYS");
    for (key, default, level) in OPTIONAL_KEYS {
        assert!(written.get(key).is_none(), "{key}");
        let one = Map::from_iter([((*key).to_owned(), serde_json::from_str(default).unwrap())]);
        assert_eq!(serde_json::from_value::<Policy>(one.into()).unwrap(), Policy::default(), "{key}");
        assert!(*level > 1, "{key}");
    }
    assert_eq!(Policy::default().level(), 1);
    let changed = Policy { on_writable_replica: OnWritableReplica::Tell, ..Policy::default() };
    assert_eq!(changed.level(), 2);
    assert_eq!(Policy::default().changes(&changed), [r#"on_writable_replica "close" -> "tell""#]);
}

#[test]
fn a_sink_needs_the_level_that_added_its_event() {
    for (event, level) in [("published", 3), ("failure_detected", 8)] {
        let sinks = serde_json::json!({"sinks": {"pager": {"to": {"command": "page"}, "events": [event]}}});
        assert_eq!(serde_json::from_value::<Policy>(sinks).unwrap().level(), level, "{event}");
    }
}

#[test]
fn policy_changes_are_described_per_key() {
    let before = Policy::default();
    let datacenters = BTreeMap::from([("db1".to_owned(), "dc1".to_owned())]);
    let after = Policy { lag_s: 30, datacenters, ..Policy::default() };
    assert_eq!(before.changes(&after), [r#"datacenters {} -> {"db1":"dc1"}"#, "lag_s 10 -> 30"]);
    assert!(before.changes(&before).is_empty());
}
