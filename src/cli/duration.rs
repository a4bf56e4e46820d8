//! Durations on the command line, such as `250ms`, `30s`, `5m`, `2h` or `1d`. The unit is required.

use std::time::Duration;

use quorate_model::duration::{self, DurationError};

/// A duration given on the command line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DurationArg(pub Duration);

impl DurationArg {
    /// Returns the duration in whole milliseconds.
    pub fn ms(self) -> u64 {
        u64::try_from(self.0.as_millis()).unwrap_or(u64::MAX)
    }
}

/// Parses a duration that may be zero.
pub(crate) fn parse_duration_or_zero(text: &str) -> Result<DurationArg, DurationError> {
    duration::parse_or_zero(text).map(DurationArg)
}

/// Parses a positive duration.
pub(crate) fn parse_duration(text: &str) -> Result<DurationArg, DurationError> {
    duration::parse(text).map(DurationArg)
}

/// Formats a duration with its two largest units.
pub fn format_duration(ms: u64) -> String {
    let (s, rest_ms) = (ms / 1_000, ms % 1_000);
    match s {
        0 => format!("{rest_ms} ms"),
        1..=9 => format!("{s}.{:01} s", rest_ms / 100),
        10..=119 => format!("{s} s"),
        120..=3_599 => format!("{}m {}s", s / 60, s % 60),
        3_600..=172_799 => format!("{}h {}m", s / 3_600, s % 3_600 / 60),
        _ => format!("{}d {}h", s / 86_400, s % 86_400 / 3_600),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_need_a_unit() {
        assert_eq!(parse_duration("250ms").unwrap().ms(), 250);
        assert_eq!(parse_duration("2h").unwrap().ms(), 7_200_000);
        assert_eq!(["0", "0s", "5s"].map(|text| parse_duration_or_zero(text).unwrap().ms()), [0, 0, 5_000]);
        assert_eq!(
            ["5min", "5m", "1d"].map(|text| parse_duration(text).unwrap().ms()),
            [300_000, 300_000, 86_400_000]
        );
        assert!(matches!(parse_duration("30"), Err(DurationError::MissingUnit(_))));
        assert!(matches!(parse_duration("0s"), Err(DurationError::OutOfRange(_))));
    }

    #[test]
    fn formatted_durations_have_at_most_two_units() {
        for (ms, text) in [
            (0, "0 ms"),
            (950, "950 ms"),
            (1_250, "1.2 s"),
            (65_000, "65 s"),
            (200_000, "3m 20s"),
            (7_500_000, "2h 5m"),
            (200_000_000, "2d 7h"),
        ] {
            assert_eq!(format_duration(ms), text);
        }
    }
}
