//! Mutants: plausible bugs that can be injected on purpose, to prove that the simulation or a test catches
//! each of them. `cargo chaos mutants` enables them one at a time and prints what caught each.
//!
//! A build with the feature `planted-mistakes` contains all mutants, and enables the one that
//! `QUORATE_MISTAKE` names. Without the feature, [`is_injected`] is the constant `false`. A release build with
//! the feature does not compile.

mod table;

use std::fmt;

pub use self::table::{Mutant, TABLE};
use quorate_model::suggest::similar_names;

#[cfg(all(feature = "planted-mistakes", not(debug_assertions)))]
compile_error!("the feature `planted-mistakes` injects bugs and is not allowed in a release build");

/// The environment variable that selects the mutant.
pub const VARIABLE: &str = "QUORATE_MISTAKE";

/// Whether this build contains the mutants.
pub const COMPILED_IN: bool = cfg!(feature = "planted-mistakes");

/// Returns whether this mutant is enabled.
#[cfg(not(feature = "planted-mistakes"))]
#[inline(always)]
pub const fn is_injected(_: Mutant) -> bool {
    false
}

/// Returns whether this mutant is enabled.
#[cfg(feature = "planted-mistakes")]
pub fn is_injected(mutant: Mutant) -> bool {
    static CHOSEN: std::sync::OnceLock<Option<Mutant>> = std::sync::OnceLock::new();
    *CHOSEN.get_or_init(|| chosen().unwrap_or_else(|unknown| panic!("{unknown}"))) == Some(mutant)
}

/// Returns `None`, because a build without mutants ignores the environment variable.
#[cfg(not(feature = "planted-mistakes"))]
pub const fn chosen() -> Result<Option<Mutant>, UnknownMutant> {
    Ok(None)
}

/// Returns the mutant that the environment variable selects.
#[cfg(feature = "planted-mistakes")]
pub fn chosen() -> Result<Option<Mutant>, UnknownMutant> {
    let name = std::env::var_os(VARIABLE);
    name.map(|name| Mutant::named(&name.to_string_lossy())).transpose()
}

/// The description of one mutant.
#[derive(Debug, Clone, Copy)]
pub struct Row {
    pub mutant: Mutant,
    /// The value of `QUORATE_MISTAKE` that selects it.
    pub name: &'static str,
    /// The promise that it breaks (docs/ARCHITECTURE.md).
    pub promise: &'static str,
    /// The files under `src/` that contain the injected bug.
    pub places: &'static [&'static str],
    /// A description of the bug.
    pub wrong: &'static str,
}

impl Mutant {
    /// Looks up a mutant by name.
    pub fn named(name: &str) -> Result<Self, UnknownMutant> {
        let found = TABLE.iter().find(|row| row.name == name);
        found.map(|row| row.mutant).ok_or_else(|| UnknownMutant {
            name: name.to_owned(),
            near: similar_names(name, TABLE.iter().map(|row| row.name.to_owned())),
        })
    }
}

/// The error for an unknown mutant name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnknownMutant {
    pub name: String,
    /// Similar names to suggest.
    pub near: Vec<String>,
}

impl std::error::Error for UnknownMutant {}

impl fmt::Display for UnknownMutant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "unknown mutant `{}`", self.name)?;
        match self.near.is_empty() {
            true => Ok(()),
            false => write!(f, "; did you mean {}?", self.near.join(", ")),
        }
    }
}

/// Returns the wall clock in Unix milliseconds. It exists for [`Mutant::BlockFromLocalClock`], because
/// `core` cannot read a clock.
pub fn local_clock_ms() -> u64 {
    let since = std::time::SystemTime::UNIX_EPOCH.elapsed();
    since.map_or(0, |since| since.as_millis() as u64)
}

#[cfg(test)]
mod tests {
    use std::{
        collections::BTreeSet,
        fs,
        path::{Path, PathBuf},
    };

    use super::*;

    fn root() -> PathBuf {
        PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../..")
    }

    fn read(path: &Path) -> String {
        fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
    }

    fn sources(folder: &Path, found: &mut Vec<PathBuf>) {
        for path in fs::read_dir(folder).expect("a folder").map(|entry| entry.expect("an entry").path()) {
            match path.is_dir() {
                true => sources(&path, found),
                false => found.push(path),
            }
        }
    }

    /// A mutant proves nothing unless it is injected somewhere and the chaos harness knows how to catch it.
    #[test]
    fn each_mutant_is_injected_where_listed_and_has_a_detector() {
        let src = root().join("src");
        let mut files = Vec::new();
        sources(&src, &mut files);
        files.retain(|file| *file != src.join("core/mutant.rs"));
        let files: Vec<(String, String)> = files
            .into_iter()
            .map(|file| {
                (file.strip_prefix(&src).expect("a path under src").display().to_string(), read(&file))
            })
            .collect();
        let detectors = read(&root().join("chaos/src/mutants/detectors.rs"));
        for row in TABLE {
            let is_injected = format!("is_injected(Mutant::{:?})", row.mutant);
            let found: Vec<&str> = files
                .iter()
                .flat_map(|(file, text)| text.matches(&is_injected).map(|_| file.as_str()))
                .collect();
            assert_eq!(found.len(), row.places.len(), "{}: injected in {found:?}", row.name);
            let found: BTreeSet<&str> = found.into_iter().collect();
            assert_eq!(found, row.places.iter().copied().collect(), "{}", row.name);
            assert_eq!(
                detectors.matches(&format!("\"{}\"", row.name)).count(),
                1,
                "{} needs exactly one entry in the chaos harness",
                row.name
            );
        }
        let named = detectors.matches("entry(").count() - 1;
        assert_eq!(named, TABLE.len(), "the chaos harness lists mutants that do not exist");
    }

    #[test]
    fn each_mutant_is_named_after_its_variant_and_cites_a_promise() {
        for row in TABLE {
            let mut name = String::new();
            for letter in format!("{:?}", row.mutant).chars() {
                if letter.is_uppercase() && !name.is_empty() {
                    name.push('-');
                }
                name.extend(letter.to_lowercase());
            }
            assert_eq!(row.name, name);
            let promise = row.promise.strip_prefix('P').and_then(|number| number.parse().ok());
            assert!(promise.is_some_and(|number: u32| (1..=22).contains(&number)), "{name}: {}", row.promise);
            assert_eq!(Mutant::named(&name), Ok(row.mutant));
        }
    }

    #[test]
    fn an_unknown_name_gets_suggestions() {
        let unknown = Mutant::named("drain-skiped").expect_err("the name is misspelled");
        assert_eq!(unknown.to_string(), "unknown mutant `drain-skiped`; did you mean drain-skipped?");
        let unknown = Mutant::named("block").expect_err("the name is incomplete");
        assert!(unknown.near.contains(&"block-too-short".to_owned()), "{unknown}");
    }
}
