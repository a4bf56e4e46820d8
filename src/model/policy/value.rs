//! Reads the value of one policy key.

/// Converts the VALUE of `KEY=VALUE` to JSON. Valid JSON is kept. For a key that ends in `_ms` or `_s`, a duration such as `3s`
/// becomes a number in that unit. Any other word becomes a string.
pub fn parse_value(key: &str, text: &str) -> Result<serde_json::Value, String> {
    let text = text.trim();
    let ms = || {
        crate::duration::parse_or_zero(text)
            .map(|it| it.as_millis() as u64)
            .map_err(|error| error.to_string())
    };
    match (serde_json::from_str(text), key.rsplit('_').next()) {
        (Ok(json), _) => Ok(json),
        (Err(error), _) if text.starts_with(['[', '{', '"']) => {
            Err(format!("`{text}` is not valid JSON: {error}"))
        }
        (_, Some("ms")) => Ok(ms()?.into()),
        (_, Some("s")) if ms()? % 1_000 == 0 => Ok((ms()? / 1_000).into()),
        (_, Some("s")) => Err(format!("it takes whole seconds, not `{text}`")),
        _ => Ok(text.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::parse_value;
    use serde_json::json;

    #[test]
    fn values_are_read_as_people_type_them() {
        let cases = [
            ("silence_ms", " 3s ", json!(3_000)),
            ("lag_s", "1h30m", json!(5_400)),
            ("lag_s", "20", json!(20)),
            ("on_writable_replica", "refuse", json!("refuse")),
            ("allow_known_loss", "false", json!(false)),
        ];
        for (key, text, value) in cases {
            assert_eq!(parse_value(key, text), Ok(value));
        }
        for (key, text) in [("lag_s", "1500ms"), ("silence_ms", "soon"), ("datacenters", "{a: 1}")] {
            assert!(parse_value(key, text).is_err(), "{key}={text}");
        }
    }
}
