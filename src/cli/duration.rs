//! Durations on the command line, such as `250ms`, `30s`, `5m`, `2h` or `1d`. The unit is required.

use std::time::Duration;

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
pub fn span_or_none(text: &str) -> Result<Span, String> {
    let is_none =
        text.strip_prefix('0').is_some_and(|unit| ["", "ms", "s", "m", "min", "h", "d"].contains(&unit));
    if is_none { Ok(Span(Duration::ZERO)) } else { span(text) }
}

/// Parses a positive duration.
pub fn span(text: &str) -> Result<Span, String> {
    let digits = text.chars().take_while(char::is_ascii_digit).count();
    let (number, unit) = text.split_at(digits);
    let number: u64 = number.parse().map_err(|_| format!("`{text}` is no time; {UNITS}"))?;
    let each_ms: u64 = match unit {
        "ms" => 1,
        "s" => 1_000,
        "m" | "min" => 60_000,
        "h" => 3_600_000,
        "d" => 86_400_000,
        "" => return Err(format!("`{text}` has no unit; {UNITS}")),
        other => return Err(format!("`{other}` is no unit of time; {UNITS}")),
    };
    match number.checked_mul(each_ms) {
        Some(ms) if ms > 0 => Ok(Span(Duration::from_millis(ms))),
        _ => Err(format!("`{text}` is out of range; {UNITS}")),
    }
}

const UNITS: &str = "write a whole number and ms, s, m, h or d, such as 90s or 2h";

/// Formats a duration with its two largest units.
pub fn spoken(ms: u64) -> String {
    let (s, rest_ms) = (ms / 1_000, ms % 1_000);
    match s {
        0 => format!("{rest_ms} ms"),
        1..=9 => format!("{s}.{:01} s", rest_ms / 100),
        10..=119 => format!("{s} s"),
        120..=7_199 => format!("{} min {} s", s / 60, s % 60),
        7_200..=172_799 => format!("{} h {} min", s / 3_600, s % 3_600 / 60),
        _ => format!("{} d {} h", s / 86_400, s % 86_400 / 3_600),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_need_their_unit() {
        assert_eq!(span("250ms").unwrap().ms(), 250);
        assert_eq!(span("2h").unwrap().ms(), 7_200_000);
        assert_eq!(["0", "0s", "5s"].map(|text| span_or_none(text).unwrap().ms()), [0, 0, 5_000]);
        for (text, why) in [
            ("30", "no unit"),
            ("30x", "no unit of time"),
            ("s", "is no time"),
            ("0s", "out of range"),
            ("99999999999999999d", "out of range"),
        ] {
            assert!(span(text).unwrap_err().contains(why), "{text}: {}", span(text).unwrap_err());
        }
    }

    #[test]
    fn spoken_times_have_two_units() {
        for (ms, text) in [
            (0, "0 ms"),
            (950, "950 ms"),
            (1_250, "1.2 s"),
            (65_000, "65 s"),
            (200_000, "3 min 20 s"),
            (7_500_000, "2 h 5 min"),
            (200_000_000, "2 d 7 h"),
        ] {
            assert_eq!(spoken(ms), text);
        }
    }
}
