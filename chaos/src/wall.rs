//! Wall-clock time, on which events of servers, nodes and clients are compared. All of them run on this
//! machine.

use std::sync::LazyLock;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

/// One moment on both the monotonic and the wall clock.
static ORIGIN: LazyLock<(Instant, f64)> = LazyLock::new(|| {
    let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    (Instant::now(), wall.as_secs_f64() * 1000.0)
});

/// Converts an instant to Unix milliseconds. Steps of the wall clock while the harness runs are ignored.
pub fn unix_ms(at: Instant) -> f64 {
    let (origin, wall_ms) = *ORIGIN;
    match at.checked_duration_since(origin) {
        Some(since) => wall_ms + since.as_secs_f64() * 1000.0,
        None => wall_ms - (origin - at).as_secs_f64() * 1000.0,
    }
}

/// Returns the current time in Unix milliseconds.
pub fn now() -> f64 {
    unix_ms(Instant::now())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn instants_before_and_after_the_origin_are_converted() {
        let at = Instant::now();
        let apart = unix_ms(at + Duration::from_secs(3)) - unix_ms(at - Duration::from_millis(500));
        assert!((apart - 3500.0).abs() < 0.01, "{apart}");
        let real = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs_f64() * 1000.0;
        assert!((now() - real).abs() < 1000.0);
    }
}
