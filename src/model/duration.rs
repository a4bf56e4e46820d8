//! Parses the durations that users type, such as `250ms`, `90s`, `2h`, `4w` or `1h30m`.
//!
//! The syntax is jiff's "friendly" format. A day is always 24 hours and a week 7 days. Months and years are
//! refused because their length varies. Every result is a whole number of milliseconds.

use std::time::Duration;

use jiff::SpanRelativeTo;
use jiff::fmt::friendly::SpanParser;

const HINT: &str = "write a whole number and ms, s, m, h, d or w, such as 90s or 2h";

/// The reason why a text was not accepted as a duration. Each variant holds the text.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DurationError {
    #[error("`{0}` is not a duration; {HINT}")]
    Malformed(String),
    #[error("`{0}` has no unit; {HINT}")]
    MissingUnit(String),
    #[error("`{0}` has an unsupported unit; {HINT}")]
    UnknownUnit(String),
    /// The duration is too long, is not a whole number of milliseconds, or is zero where zero is not allowed.
    #[error("`{0}` is out of range; {HINT}")]
    OutOfRange(String),
}

/// Parses a duration greater than zero whose milliseconds fit into a `u64`. The unit is required.
pub fn parse(text: &str) -> Result<Duration, DurationError> {
    match parse_or_zero(text)? {
        Duration::ZERO => Err(DurationError::OutOfRange(text.to_owned())),
        duration => Ok(duration),
    }
}

/// Parses a duration like [`parse`], but also accepts zero, with or without a unit.
pub fn parse_or_zero(text: &str) -> Result<Duration, DurationError> {
    let ms = if text == "0" { 0 } else { parse_ms(text, None)? };
    u64::try_from(ms).map(Duration::from_millis).map_err(|_| DurationError::OutOfRange(text.to_owned()))
}

/// Parses a duration in whole seconds. Zero is accepted, and a number without a unit means seconds.
pub fn parse_seconds(text: &str) -> Result<u64, DurationError> {
    let ms = parse_ms(text, Some("s"))?;
    let seconds = u64::try_from(ms / 1_000).ok().filter(|_| ms % 1_000 == 0);
    seconds.ok_or_else(|| DurationError::OutOfRange(text.to_owned()))
}

fn parse_ms(text: &str, default_unit: Option<&str>) -> Result<u128, DurationError> {
    let unsigned = text.strip_prefix('+').unwrap_or(text);
    let (digits, unit) = unsigned.split_at(unsigned.bytes().take_while(u8::is_ascii_digit).count());
    let out_of_range = || DurationError::OutOfRange(text.to_owned());
    let nanos = if !digits.is_empty() && unit.chars().all(char::is_alphabetic) {
        // A single number is multiplied here, because jiff's spans end at 20,000 years and `9999999d` is a
        // common way to write "forever".
        let unit = if unit.is_empty() { default_unit } else { Some(unit) };
        let unit = unit.ok_or_else(|| DurationError::MissingUnit(text.to_owned()))?;
        let unit_nanos =
            parse_nanos(&format!("1{unit}")).ok_or_else(|| DurationError::UnknownUnit(text.to_owned()))?;
        let count: u128 = digits.parse().map_err(|_| out_of_range())?;
        count.checked_mul(unit_nanos).ok_or_else(out_of_range)?
    } else {
        parse_nanos(text).ok_or_else(|| DurationError::Malformed(text.to_owned()))?
    };
    if nanos % 1_000_000 == 0 { Ok(nanos / 1_000_000) } else { Err(out_of_range()) }
}

/// Returns `None` if jiff rejects the text, or if the span is negative or has months or years.
fn parse_nanos(text: &str) -> Option<u128> {
    let span = SpanParser::new().parse_span(text).ok()?;
    let duration = span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?;
    u128::try_from(duration.as_nanos()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_unit_is_accepted() {
        for (text, ms) in [
            ("250ms", 250),
            ("59s", 59_000),
            ("+59s", 59_000),
            ("007s", 7_000),
            ("5m", 300_000),
            ("5min", 300_000),
            ("2h", 7_200_000),
            ("1d", 86_400_000),
            ("4w", 2_419_200_000),
            ("1h30m", 5_400_000),
            ("9999999d", 9_999_999 * 86_400_000),
            ("18446744073709551615ms", u64::MAX),
        ] {
            assert_eq!(parse(text), Ok(Duration::from_millis(ms)), "{text}");
        }
    }

    #[test]
    fn invalid_durations_are_refused_with_their_cause() {
        use DurationError::*;
        let check = |texts: &[&str], error: fn(String) -> DurationError| {
            for text in texts {
                assert_eq!(parse(text), Err(error((*text).to_owned())));
            }
        };
        check(&["", "s", "-5s", "5s ago", "soon"], Malformed);
        check(&["30", "+30"], MissingUnit);
        check(&["30x", "5ä", "1mo", "1y", "2parsec"], UnknownUnit);
        check(&["0", "0s", "5us", "99999999999999999d", "99999999999999999999h"], OutOfRange);
    }

    #[test]
    fn zero_is_accepted_on_request() {
        for text in ["0", "0ms", "0s", "0m", "0min", "0h", "0d"] {
            assert_eq!(parse_or_zero(text), Ok(Duration::ZERO), "{text}");
        }
        assert_eq!(parse_or_zero("5"), Err(DurationError::MissingUnit("5".into())));
    }

    #[test]
    fn a_bare_number_can_mean_seconds() {
        for (text, seconds) in
            [("0", 0), ("5", 5), ("+5", 5), ("5s", 5), ("2m", 120), ("18446744073709551615", u64::MAX)]
        {
            assert_eq!(parse_seconds(text), Ok(seconds), "{text}");
        }
        for text in ["", "-1", "500ms", "1.5s", "soon"] {
            assert!(parse_seconds(text).is_err(), "{text}");
        }
    }
}
