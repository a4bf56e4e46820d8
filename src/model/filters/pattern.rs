//! The regular expressions of filters. Each is compiled when it is first matched, and once for the whole process: every
//! change of the policy carries all of them through the log again.
//!
//! Host names and aliases are ASCII. Compiled for all of Unicode, each `\w` would take 50 kB.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak},
};

use regex::bytes::{Regex, RegexBuilder};

use super::Capitals;

/// The longest pattern, in bytes.
const LENGTH_MAX: usize = 1_000;
/// The largest compiled size of a new pattern: a base, and more for each of its bytes. So the size of a request bounds its cost.
const NEW_SIZE_BASE: usize = 16 << 10;
const NEW_SIZE_PER_BYTE: usize = 96;
/// The largest compiled size of a pattern that any release has stored.
const STORED_SIZE_MAX: usize = 1 << 20;

/// A pattern. One that is invalid matches nothing.
pub(super) struct Pattern {
    text: String,
    as_written: OnceLock<Option<Regex>>,
    any_case: OnceLock<Option<Regex>>,
}

fn in_use() -> MutexGuard<'static, BTreeMap<String, Weak<Pattern>>> {
    static IN_USE: Mutex<BTreeMap<String, Weak<Pattern>>> = Mutex::new(BTreeMap::new());
    IN_USE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Compiles a pattern that a request brings. The error completes a sentence about it.
pub fn compile_new(text: &str) -> Result<Regex, &'static str> {
    if text.len() > LENGTH_MAX {
        return Err("is longer than 1000 bytes");
    }
    let size_max = NEW_SIZE_BASE + NEW_SIZE_PER_BYTE * text.len();
    RegexBuilder::new(text).unicode(false).size_limit(size_max).build().map_err(|error| match error {
        regex::Error::CompiledTooBig(_) => "repeats too much; use + or * in place of large counts",
        _ => "is not a valid regular expression for ASCII names",
    })
}

impl Pattern {
    pub(super) fn shared(text: &str) -> Arc<Self> {
        let mut in_use = in_use();
        in_use.get(text).and_then(Weak::upgrade).unwrap_or_else(|| {
            let new = Arc::new(Self {
                text: text.to_owned(),
                as_written: OnceLock::new(),
                any_case: OnceLock::new(),
            });
            in_use.insert(text.to_owned(), Arc::downgrade(&new));
            new
        })
    }

    pub(super) fn text(&self) -> &str {
        &self.text
    }

    fn compile(&self, unicode: bool, ignores_case: bool) -> Option<Regex> {
        let mut builder = RegexBuilder::new(&self.text);
        builder.unicode(unicode).case_insensitive(ignores_case).size_limit(STORED_SIZE_MAX);
        (1..=LENGTH_MAX).contains(&self.text.len()).then(|| builder.build().ok())?
    }

    pub(super) fn fits_with_unicode(&self) -> bool {
        regex::RegexBuilder::new(&self.text).size_limit(STORED_SIZE_MAX).build().is_ok()
    }

    fn variants(&self, capitals: Capitals) -> impl Iterator<Item = &Regex> {
        // Names are in lower case, so only a pattern with capitals matches more in any case.
        let has_capitals =
            self.text.contains(|c: char| c.is_ascii_uppercase()) || self.text.contains(":upper:");
        let any_case = (capitals == Capitals::Ignored && has_capitals).then_some((&self.any_case, true));
        [(&self.as_written, false)].into_iter().chain(any_case).filter_map(|(compiled, ignores_case)| {
            // Earlier releases accepted Unicode classes.
            compiled
                .get_or_init(|| {
                    self.compile(false, ignores_case).or_else(|| self.compile(true, ignores_case))
                })
                .as_ref()
        })
    }

    pub(super) fn is_match(&self, name: &str, capitals: Capitals) -> bool {
        self.variants(capitals).any(|pattern| pattern.is_match(name.as_bytes()))
    }

    pub(super) fn capture<'a>(&self, name: &'a str, capitals: Capitals) -> Option<&'a str> {
        let captures = self.variants(capitals).find_map(|pattern| pattern.captures(name.as_bytes()))?;
        name.get(captures.get(1)?.range())
    }
}

impl Drop for Pattern {
    fn drop(&mut self) {
        let mut in_use = in_use();
        if in_use.get(&self.text).is_some_and(|known| known.strong_count() == 0) {
            in_use.remove(&self.text);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::policy::Policy;

    #[test]
    fn a_policy_is_read_and_checked_without_compiling_and_shares_what_is_compiled() {
        const TEXT: &str = r"^only-here-\w+";
        let read = || serde_json::from_value::<Policy>(serde_json::json!({"never_promote": [TEXT]})).unwrap();
        let first = read();
        assert_eq!(first.check(), Ok(()));
        assert!(Pattern::shared(TEXT).as_written.get().is_none());
        assert!(first.never_promote[0].matches_server(&"only-here-1:3306".parse().unwrap()));
        let second = read();
        drop(first);
        assert!(Pattern::shared(TEXT).as_written.get().is_some());
        drop(second);
        assert!(!in_use().contains_key(TEXT));
    }

    #[test]
    fn a_stored_pattern_with_a_unicode_class_still_matches() {
        assert!(Pattern::shared(r"^\p{L}+\d$").is_match("db1", Capitals::Ignored));
    }
}
