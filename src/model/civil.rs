//! Formats and parses UTC dates and times.

/// Formats Unix milliseconds as `2026-01-31 12:34:56.789` in UTC. Zero means "never" and gives `-`.
pub fn time(unix_ms: u64) -> String {
    if unix_ms == 0 {
        return "-".into();
    }
    let (days, rest) = ((unix_ms / 86_400_000) as i64, unix_ms % 86_400_000);
    // Days to a civil date, after Howard Hinnant's `civil_from_days`.
    let z = days + 719_468;
    let era = z.div_euclid(146_097);
    let doe = z.rem_euclid(146_097);
    let yoe = (doe - doe / 1_460 + doe / 36_524 - doe / 146_096) / 365;
    let doy = doe - (365 * yoe + yoe / 4 - yoe / 100);
    let mp = (5 * doy + 2) / 153;
    let (day, month) = (doy - (153 * mp + 2) / 5 + 1, if mp < 10 { mp + 3 } else { mp - 9 });
    let year = yoe + era * 400 + i64::from(month <= 2);
    let (h, m, s, ms) = (rest / 3_600_000, rest / 60_000 % 60, rest / 1_000 % 60, rest % 1_000);
    format!("{year:04}-{month:02}-{day:02} {h:02}:{m:02}:{s:02}.{ms:03}")
}

/// Parses a UTC time such as `2026-01-31 12:34:56` into Unix seconds. Any text after the seconds is ignored.
pub fn seconds(text: &str) -> Option<u64> {
    let number = |from: usize, to: usize| text.get(from..to)?.parse::<i64>().ok();
    let (year, month, day) = (number(0, 4)?, number(5, 7)?, number(8, 10)?);
    let (hour, minute, second) = (number(11, 13)?, number(14, 16)?, number(17, 19)?);
    let valid =
        (1..=12).contains(&month) && (1..=31).contains(&day) && hour < 24 && minute < 60 && second < 61;
    // A civil date to days, after Howard Hinnant's `days_from_civil`.
    let year = year - i64::from(month <= 2);
    let era = year.div_euclid(400);
    let yoe = year.rem_euclid(400);
    let doy = (153 * ((month + 9) % 12) + 2) / 5 + day - 1;
    let days = era * 146_097 + yoe * 365 + yoe / 4 - yoe / 100 + doy - 719_468;
    u64::try_from(days * 86_400 + hour * 3_600 + minute * 60 + second).ok().filter(|_| valid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_dates_are_refused() {
        for text in ["", "2026-13-01 00:00:00", "2026-12-23", "yesterday at ten, or so"] {
            assert_eq!(seconds(text), None, "{text}");
        }
    }

    #[test]
    fn times_are_formatted_and_parsed_in_utc() {
        for (ms, text) in [
            (1, "1970-01-01 00:00:00.001"),
            (951_782_400_000, "2000-02-29 00:00:00.000"),
            (1_795_305_599_999, "2026-11-21 23:59:59.999"),
            (4_107_542_400_000, "2100-03-01 00:00:00.000"),
        ] {
            assert_eq!(time(ms), text);
            assert_eq!(seconds(text), Some(ms / 1_000));
        }
    }
}
