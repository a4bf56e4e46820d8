//! Reads the output of a failed test program or scenario, and decides whether it may run a second time.
//!
//! A retry needs both of these: every failure is a missed deadline, marked by the tests' shared wait helpers or by the
//! harness, and the machine was overloaded. Anything else fails the gate, including output that is not understood.

/// The machine is overloaded when the one-minute load average reaches this many tasks per core.
const OVERLOAD_PER_CORE: f64 = 2.0;
const MISSED_DEADLINE: &str = "DEADLINE MISSED: ";
/// Marks the result of a shop, which its violations follow.
const FAILED_SHOP: &str = "): FAILED in ";

pub fn may_retry(output: &str, peak_load: f64, cores: usize) -> bool {
    peak_load >= OVERLOAD_PER_CORE * cores as f64 && has_only_missed_deadlines(output)
}

/// Exit code 2 means that a scenario was skipped, or that the harness itself failed.
pub fn was_skipped(code: Option<i32>, output: &str) -> bool {
    code == Some(2)
        && output.contains(": skipped")
        && !output.contains("rig-failed")
        && !output.contains("rig failure")
}

fn is_other_failure(line: &str) -> bool {
    line.starts_with("error")
        || line.starts_with("RUN FAILED: ")
        || ["rig failure", "VIOLATION", "NOT CHECKED"].iter().any(|marker| line.contains(marker))
}

fn has_only_missed_deadlines(output: &str) -> bool {
    let (mut late_tests, mut late_runs, mut failed_tests, mut is_in_section) = (0, 0, 0, false);
    let mut lines = output.lines();
    while let Some(line) = lines.next() {
        // libtest prints one section for each failed test, and the message of a panic on the line after its location.
        if line.contains("panicked at ") {
            if !lines.next().is_some_and(|message| message.starts_with(MISSED_DEADLINE)) {
                return false;
            }
            late_tests += u32::from(std::mem::take(&mut is_in_section));
        } else if line.starts_with("test result: FAILED") {
            failed_tests +=
                line.split(' ').nth(5).and_then(|count| count.parse().ok()).unwrap_or(u32::MAX / 2);
        } else if is_other_failure(line) {
            return false;
        }
        is_in_section |= line.starts_with("---- ") && line.ends_with(" stdout ----");
        late_runs += u32::from(line.starts_with(MISSED_DEADLINE));
    }
    late_tests + late_runs > 0 && late_tests == failed_tests
}

/// Returns the lines that explain a failure.
pub fn causes(output: &str) -> String {
    let (mut shown, mut following) = (Vec::new(), 0);
    for line in output.lines() {
        let is_result = line.contains(" nodes=") && line.contains(" run=");
        if line.contains("panicked at ") || line.contains(FAILED_SHOP) {
            following = 6;
        } else if is_other_failure(line) || line.starts_with(MISSED_DEADLINE) || is_result {
            following = following.max(2);
        }
        if following > 0 {
            following -= 1;
            shown.push(format!("  {}", line.chars().take(900).collect::<String>()));
        }
    }
    shown[shown.len().saturating_sub(30)..].join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_causes_of_a_failed_shop_are_its_violations() {
        let output =
            "a (mysql): passed in 9 s\nb (mariadb): FAILED in 41 s\n  step 1: liveness/no-primary: why\n";
        assert_eq!(causes(output), "  b (mariadb): FAILED in 41 s\n    step 1: liveness/no-primary: why");
    }

    fn panic(message: &str) -> String {
        format!("thread 'a' (12) panicked at tests/a.rs:1:1:\n{message}\n")
    }

    fn section(text: &str) -> String {
        format!("---- a stdout ----\n\n{text}\n")
    }

    fn report(failed: u32, sections: &[&str]) -> String {
        format!("{}test result: FAILED. 7 passed; {failed} failed; 0 ignored\n", sections.concat())
    }

    #[test]
    fn only_missed_deadlines_under_overload_are_retried() {
        let late = section(&panic("DEADLINE MISSED: a leader is elected"));
        let lost = section(&panic("assertion failed: the entry is in the log"));
        let late_run = "kill-primary mysql nodes=3 run=1: failed\nDEADLINE MISSED: kill-primary on mysql\n";
        for output in [report(1, &[&late]), report(2, &[&late, &late]), late_run.to_owned()] {
            assert!(may_retry(&output, 4.0, 2), "{output}");
            assert!(!may_retry(&output, 3.99, 2), "{output}");
        }
        for output in [
            report(1, &[&lost]),
            report(2, &[&late, &lost]),
            report(1, &[&late, &panic("a secret is shown")]),
            report(2, &[&late, &panic("DEADLINE MISSED: again"), &section("Error: lost")]),
            report(1, &[&section(&panic("log: DEADLINE MISSED: x"))]),
            // The program crashed before its report.
            late.clone(),
            String::new(),
            format!("{late_run}  VIOLATION: lost-writes: 1 acknowledged writes are missing"),
            format!("{late_run}  NOT CHECKED: lost-writes"),
            format!("{late_run}RUN FAILED: kill-primary on mysql"),
        ] {
            assert!(!may_retry(&output, 9.0, 2), "{output}");
        }
    }
}
