//! Checks that tests run at the feature level that ships, unless they name another. The sources are read as text.

use std::{
    fs,
    path::{Path, PathBuf},
};

use quorate_core::{replicated::state::FEATURE_LEVEL, samples};

/// The files that may begin with the state before the first log entry, which has feature level 1.
const BEGIN_AT_FIRST_LEVEL: &[&str] = &[
    // It defines the fixture.
    "src/core/samples.rs",
    // It tests the snapshot's format at each level.
    "src/raft/machine.rs",
    // These need a new group, or one of the first release.
    "src/core/migrate/levels.rs",
    "src/core/migrate/sentences.rs",
    "src/core/replicated/apply/levels.rs",
    "src/daemon/observe/observer/record.rs",
    // These replay whole logs, which raise the level themselves.
    "tests/fuzz/log.rs",
    "tests/logic/released_log.rs",
    "tests/logic/state_properties.rs",
    "tests/sim/raft.rs",
    "tests/support/commands.rs",
    // It needs no cluster.
    "tests/interfaces/outlets/definitions.rs",
];

/// Returns the Rust files below `directory`.
fn rust_files(directory: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory).expect("a directory").map(|entry| entry.expect("an entry").path());
    let below = |path: PathBuf| match path.file_name().and_then(|name| name.to_str()) {
        Some("node_modules" | "released" | "target" | "fixture_levels.rs") => Vec::new(),
        _ if path.is_dir() => rust_files(&path),
        Some(name) if name.ends_with(".rs") => vec![path],
        _ => Vec::new(),
    };
    paths.flat_map(below).collect()
}

/// Returns whether a line takes a replicated state at feature level 1.
fn takes_first_level(line: &str) -> bool {
    let is_whole_name = |at: usize| !line[..at].ends_with(|c: char| c.is_alphanumeric());
    line.match_indices("State::default()").any(|(at, _)| is_whole_name(at))
}

/// Returns whether a line sets a state's level to a number or to a feature's constant. Neither follows
/// `FEATURE_LEVEL`.
fn pins_level(line: &str) -> bool {
    let values = ["feature_level: ", "feature_level = "].map(|before| line.split(before).skip(1));
    values.into_iter().flatten().any(|value| {
        let path = value.split([',', ';', ' ', '(']).next().unwrap_or_default();
        let name = path.rsplit("::").next().unwrap_or_default();
        name.starts_with(|c: char| c.is_ascii_digit()) || name.ends_with("_LEVEL") && name != "FEATURE_LEVEL"
    })
}

#[test]
fn fixtures_have_the_level_that_ships() {
    assert_eq!(samples::state().feature_level, FEATURE_LEVEL);
    let (root, mut behind) = (Path::new(env!("CARGO_MANIFEST_DIR")), Vec::new());
    for path in ["src", "tests"].into_iter().flat_map(|directory| rust_files(&root.join(directory))) {
        let name = path.strip_prefix(root).expect("a path in the repository").to_string_lossy();
        let is_all_tests = name.contains("tests") || name.contains("fixture");
        // These set the field of the same name in messages. `cli_daemon` lowers the level of a real group.
        let sets_other_levels = name.starts_with("tests/interfaces") || name.starts_with("tests/cli_daemon");
        let code = fs::read_to_string(&path).expect("a source file");
        let begins_tests = |line: &str| line.contains("mod tests {");
        let lines = (1..).zip(code.lines()).skip_while(|(_, line)| !is_all_tests && !begins_tests(line));
        for (number, line) in lines {
            if takes_first_level(line) && !BEGIN_AT_FIRST_LEVEL.contains(&&*name)
                || pins_level(line) && !sets_other_levels
            {
                behind.push(format!("{name}:{number}: {}", line.trim()));
            }
        }
    }
    assert!(
        behind.is_empty(),
        "use `samples::state()`, and `samples::older_level` in a test about an older level:\n{}",
        behind.join("\n")
    );
}

#[test]
fn fixtures_that_would_fall_behind_are_recognized() {
    for (line, is_behind) in [
        ("State { voters, ..State::default() }", true),
        ("world.state.feature_level = 2;", true),
        ("State { feature_level: state::READINESS_LEVEL, ..samples::state() }", true),
        ("DrainState::default()", false),
        ("state.feature_level = samples::older_level(FLEET_LEVEL - 1);", false),
        ("State { feature_level: FEATURE_LEVEL, ..state }", false),
    ] {
        assert_eq!(takes_first_level(line) || pins_level(line), is_behind, "{line}");
    }
}
