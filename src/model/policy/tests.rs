//! Tests of the policy's limits and overrides.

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
fn policy_changes_are_described_per_key() {
    let before = Policy::default();
    let datacenters = BTreeMap::from([("db1".to_owned(), "dc1".to_owned())]);
    let after = Policy { lag_s: 30, datacenters, ..Policy::default() };
    assert_eq!(before.changes(&after), [r#"datacenters {} -> {"db1":"dc1"}"#, "lag_s 10 -> 30"]);
    assert!(before.changes(&before).is_empty());
}

#[test]
fn an_override_changes_one_key_or_is_refused_by_its_name() {
    let overrides = |key: &str, value: &str| Overrides::from([(key.to_owned(), value.to_owned())]);
    let group = Policy { lag_s: 7, ..Policy::default() };
    assert_eq!(Policy::from_keys(group.keys()).unwrap(), group);
    let own = group.with_overrides(&overrides("end_sessions_after_ms", "40")).unwrap();
    assert_eq!(group.changes(&own), ["end_sessions_after_ms 3000 -> 40"]);
    for (key, value) in [
        ("unprotected_silence_ms", "18446744073709551615"),
        ("silence_ms", "499"),
        ("spared_accounts", r#"["a\nb"]"#),
        ("spared_accounts", "["),
        ("datacenter_pattern", r#""(dc.)""#),
        ("nonsense", "1"),
    ] {
        assert!(group.with_overrides(&overrides(key, value)).unwrap_err().contains(key), "{key}={value}");
    }
}
