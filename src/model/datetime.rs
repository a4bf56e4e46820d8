//! Formats and parses UTC dates and times.

use std::time::Duration;

use jiff::civil::{DateTime, date};

const UNIX_EPOCH: DateTime = date(1970, 1, 1).at(0, 0, 0, 0);

/// Formats Unix milliseconds as `2026-01-31 12:34:56.789` in UTC. Zero means "never" and gives `-`.
/// Times after the year 9999 are shown as the end of that year.
pub fn format_utc(unix_ms: u64) -> String {
    if unix_ms == 0 {
        return "-".into();
    }
    UNIX_EPOCH.saturating_add(Duration::from_millis(unix_ms)).strftime("%Y-%m-%d %H:%M:%S.%3f").to_string()
}

/// Parses a date or a time that a user has written into Unix milliseconds. Without an offset, it is in UTC.
pub fn parse_utc_ms(text: &str) -> Option<u64> {
    let since_epoch = match text.parse::<jiff::Timestamp>() {
        Ok(instant) => instant.as_duration(),
        Err(_) => text.parse::<DateTime>().ok()?.duration_since(UNIX_EPOCH),
    };
    u64::try_from(since_epoch.as_millis()).ok()
}

/// Parses a UTC time such as `2026-01-31 12:34:56` into Unix seconds. Any text after the seconds is ignored.
pub fn parse_unix_seconds(text: &str) -> Option<u64> {
    let time: DateTime = text.get(.."2026-01-31 12:34:56".len())?.parse().ok()?;
    u64::try_from(time.duration_since(UNIX_EPOCH).as_secs()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_dates_are_refused() {
        for text in [
            "",
            "2026-13-01 00:00:00",
            "2026-02-30 00:00:00",
            "0000-00-00 00:00:00",
            "1969-12-31 23:59:59",
            "2026-12-23",
            "yesterday at ten, or so",
        ] {
            assert_eq!(parse_unix_seconds(text), None, "{text}");
        }
    }

    #[test]
    fn times_are_formatted_and_parsed_in_utc() {
        for (ms, text) in [
            (1, "1970-01-01 00:00:00.001"),
            (951_782_400_000, "2000-02-29 00:00:00.000"),
            (1_795_305_599_999, "2026-11-21 23:59:59.999"),
            (4_107_542_400_000, "2100-03-01 00:00:00.000"),
            (253_402_300_799_000, "9999-12-31 23:59:59.000"),
        ] {
            assert_eq!(format_utc(ms), text);
            assert_eq!(parse_unix_seconds(text), Some(ms / 1_000));
        }
    }

    #[test]
    fn extreme_times_and_rfc_3339_are_handled() {
        assert_eq!([format_utc(0), format_utc(u64::MAX)], ["-", "9999-12-31 23:59:59.999"]);
        assert_eq!(parse_unix_seconds("2026-12-23T04:00:00Z"), Some(1_797_998_400));
    }
}
