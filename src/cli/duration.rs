//! Durations on the command line, such as `250ms`, `30s`, `5m`, `2h` or `1d`. The unit is required.

use std::time::Duration;

use crate::model::duration::{self, DurationError};

/// A duration given on the command line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Span(pub Duration);

impl Span {
    /// Returns the duration in whole milliseconds.
    pub fn ms(self) -> u64 {
        u64::try_from(self.0.as_millis()).unwrap_or(u64::MAX)
    }
}

/// Parses a duration that may be zero.
pub fn span_or_none(text: &str) -> Result<Span, DurationError> {
    duration::parse_or_zero(text).map(Span)
}

/// Parses a positive duration.
pub fn span(text: &str) -> Result<Span, DurationError> {
    duration::parse(text).map(Span)
}

/// Formats a duration with its two largest units.
pub fn spoken(ms: u64) -> String {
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
        assert_eq!(span("250ms").unwrap().ms(), 250);
        assert_eq!(span("2h").unwrap().ms(), 7_200_000);
        assert_eq!(["0", "0s", "5s"].map(|text| span_or_none(text).unwrap().ms()), [0, 0, 5_000]);
        assert_eq!(["5min", "5m", "1d"].map(|text| span(text).unwrap().ms()), [300_000, 300_000, 86_400_000]);
        assert!(matches!(span("30"), Err(DurationError::MissingUnit(_))));
        assert!(matches!(span("0s"), Err(DurationError::OutOfRange(_))));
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
            assert_eq!(spoken(ms), text);
        }
    }
}
