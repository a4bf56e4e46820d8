//! MySQL GTID sets: `uuid:1-5:7, uuid:tag:1-3` (tags since 8.3).

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use uuid::Uuid;

use super::GtidError;
use crate::{
    server::Flavor,
    text::{is_uuid, sanitize_text},
};

/// Inclusive intervals of transaction numbers. Nearly every source has only one.
type Intervals = SmallVec<(u64, u64), 1>;

/// The origin of a series of transactions. Sources sort like their text.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Source {
    uuid: Uuid,
    /// The tag, in lower case.
    tag: Option<Box<str>>,
}

/// A MySQL GTID set. Each source's intervals are normalized: sorted, disjoint and not adjacent.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MySqlGtids {
    /// The sources in ascending order. Every probe parses and compares several sets, so a usual set is one
    /// small allocation.
    sources: Vec<(Source, Intervals)>,
}

impl MySqlGtids {
    pub fn is_empty(&self) -> bool {
        self.sources.is_empty()
    }

    fn intervals_of(&self, source: &Source) -> &[(u64, u64)] {
        position(&self.sources, source).map_or(&[], |at| &self.sources[at].1)
    }

    /// Returns whether every transaction of `other` is in this set.
    pub fn contains(&self, other: &Self) -> bool {
        other.sources.iter().all(|(source, theirs)| covers(self.intervals_of(source), theirs))
    }

    /// Returns the transactions that are in this set but not in `other`.
    pub fn subtract(&self, other: &Self) -> Self {
        let rest = self.sources.iter().filter_map(|(source, mine)| {
            let left = subtract(mine, other.intervals_of(source));
            (!left.is_empty()).then(|| (source.clone(), left))
        });
        let rest = Self { sources: rest.collect() };
        debug_assert!(rest.is_normalized() && self.contains(&rest), "{self} without {other} is not {rest:?}");
        rest
    }

    /// Returns whether the set has the only form that its transactions may have. Equality depends on that.
    fn is_normalized(&self) -> bool {
        let is_normalized = |intervals: &[(u64, u64)]| {
            !intervals.is_empty()
                && intervals.iter().all(|(a, b)| (1..=*b).contains(a))
                && intervals.is_sorted_by(|(_, b), (c, _)| b.saturating_add(1) < *c)
        };
        self.sources.is_sorted_by(|(one, _), (next, _)| one < next)
            && self.sources.iter().all(|(_, intervals)| is_normalized(intervals))
    }

    /// Adds every transaction of `other`.
    pub fn merge(&mut self, other: &Self) {
        let known = self.sources.len();
        for (source, theirs) in &other.sources {
            match position(&self.sources[..known], source) {
                Some(at) => join(&mut self.sources[at].1, theirs),
                None => self.sources.push((source.clone(), theirs.clone())),
            }
        }
        if self.sources.len() > known {
            self.sources.sort_by(|(one, _), (other, _)| one.cmp(other));
        }
        debug_assert!(self.is_normalized() && self.contains(other), "merging {other} gave {self:?}");
    }

    /// Returns the number of transactions.
    pub fn count(&self) -> u64 {
        let intervals = self.sources.iter().flat_map(|(_, intervals)| intervals);
        intervals.fold(0, |sum, (a, b)| sum.saturating_add(b - a).saturating_add(1))
    }

    /// Returns the transactions that originated on one server, with any tag.
    pub fn written_by(&self, uuid: &str) -> Self {
        let uuid = parse_uuid(uuid);
        Self {
            sources: self.sources.iter().filter(|(source, _)| Some(source.uuid) == uuid).cloned().collect(),
        }
    }

    /// Returns the transactions whose source also occurs in `other`.
    pub(super) fn of_sources_in(&self, other: &Self) -> Self {
        let is_shared = |source: &Source| other.sources.iter().any(|(known, _)| known.uuid == source.uuid);
        Self { sources: self.sources.iter().filter(|(source, _)| is_shared(source)).cloned().collect() }
    }
}

fn position(sorted: &[(Source, Intervals)], source: &Source) -> Option<usize> {
    sorted.binary_search_by(|(known, _)| known.cmp(source)).ok()
}

/// Parses a UUID in the only form that servers use: with hyphens and without braces.
fn parse_uuid(text: &str) -> Option<Uuid> {
    Uuid::try_parse(text).ok().filter(|_| is_uuid(text))
}

/// Returns whether `mine` contains all of `theirs`, in linear time. Both must be normalized.
fn covers(mine: &[(u64, u64)], theirs: &[(u64, u64)]) -> bool {
    let mut mine = mine.iter().peekable();
    theirs.iter().all(|&(c, d)| {
        // An interval that ends before this one also ends before all later ones, so it can be skipped.
        while mine.next_if(|(_, b)| *b < c).is_some() {}
        mine.peek().is_some_and(|(a, b)| *a <= c && d <= *b)
    })
}

/// Adds `theirs` to `mine`. Both must be normalized. The common case, one interval that extends the last one,
/// takes constant time.
fn join(mine: &mut Intervals, theirs: &[(u64, u64)]) {
    if let ([(c, d)], Some((a, b))) = (theirs, mine.last_mut())
        && *a <= *c
        && *c <= b.saturating_add(1)
    {
        *b = (*b).max(*d);
        return;
    }
    mine.extend(theirs);
    normalise(mine);
}

/// Sorts and joins overlapping or adjacent intervals.
fn normalise(intervals: &mut Intervals) {
    intervals.sort_unstable();
    let mut joined = Intervals::with_capacity(intervals.len());
    for &(a, b) in intervals.iter() {
        match joined.last_mut() {
            Some(last) if a <= last.1.saturating_add(1) => last.1 = last.1.max(b),
            _ => joined.push((a, b)),
        }
    }
    *intervals = joined;
}

/// Returns `mine` without `theirs`. Both must be normalized. This takes linear time, because a set may have a
/// million intervals.
fn subtract(mine: &[(u64, u64)], theirs: &[(u64, u64)]) -> Intervals {
    let mut remaining = Intervals::new();
    let mut first = 0;
    for &(mut a, b) in mine {
        let mut is_covered = false;
        // An interval that ends before this one also ends before all later ones, so it can be skipped.
        first += theirs[first..].iter().take_while(|(_, d)| *d < a).count();
        for &(c, d) in &theirs[first..] {
            if c > b {
                break;
            }
            if c > a {
                remaining.push((a, c - 1));
            }
            if d >= b {
                is_covered = true;
                break;
            }
            a = d + 1;
        }
        if !is_covered {
            remaining.push((a, b));
        }
    }
    remaining
}

fn parse_error(text: &str, why: &str) -> GtidError {
    GtidError { flavor: Flavor::MySql, text: sanitize_text(text, 80), why: why.to_owned() }
}

/// Returns whether the text is a GTID tag: a letter or `_`, followed by letters, digits or `_`, at most 32
/// characters in all (MySQL 8.4 manual, 19.1.3.1).
fn is_tag(text: &str) -> bool {
    text.len() <= 32
        && text.chars().next().is_some_and(|c| c.is_ascii_alphabetic() || c == '_')
        && text.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

fn interval(text: &str) -> Result<(u64, u64), GtidError> {
    let number =
        |part: &str| part.trim().parse::<u64>().map_err(|_| parse_error(text, "not a transaction number"));
    let (a, b) = match text.split_once('-') {
        Some((a, b)) => (number(a)?, number(b)?),
        None => (number(text)?, number(text)?),
    };
    match a >= 1 && a <= b && b < i64::MAX as u64 {
        true => Ok((a, b)),
        false => Err(parse_error(text, "an interval must ascend, from 1 or more to below 2^63-1")),
    }
}

impl FromStr for MySqlGtids {
    type Err = GtidError;

    fn from_str(text: &str) -> Result<Self, GtidError> {
        let mut sources: Vec<(Source, Intervals)> = Vec::new();
        for item in text.split(',').map(str::trim).filter(|item| !item.is_empty()) {
            let mut parts = item.split(':').map(str::trim);
            let Some(uuid) = parts.next().and_then(parse_uuid) else {
                return Err(parse_error(item, "it does not begin with a server uuid"));
            };
            let mut source = Source { uuid, tag: None };
            let mut any = false;
            for part in parts {
                if is_tag(part) {
                    source.tag = Some(part.to_ascii_lowercase().into());
                    continue;
                }
                let interval = interval(part)?;
                match sources.last_mut() {
                    Some((last, intervals)) if *last == source => intervals.push(interval),
                    _ => {
                        // The first allocation of a vector would have room for four sources.
                        sources.reserve_exact(usize::from(sources.is_empty()));
                        sources.push((source.clone(), Intervals::from([interval])));
                    }
                }
                any = true;
            }
            if !any {
                return Err(parse_error(item, "no transaction numbers after the uuid"));
            }
        }
        sources.sort_by(|(one, _), (other, _)| one.cmp(other));
        sources.dedup_by(|(source, repeated), (kept_source, kept)| {
            let is_repeated = source == kept_source;
            if is_repeated {
                kept.append(repeated);
            }
            is_repeated
        });
        sources.iter_mut().for_each(|(_, intervals)| normalise(intervals));
        let set = Self { sources };
        debug_assert!(set.is_normalized(), "parsing gave {set:?}");
        Ok(set)
    }
}

impl fmt::Display for MySqlGtids {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, (Source { uuid, tag }, intervals)) in self.sources.iter().enumerate() {
            write!(f, "{}{uuid}", if i == 0 { "" } else { "," })?;
            tag.iter().try_for_each(|tag| write!(f, ":{tag}"))?;
            for (a, b) in intervals {
                if a == b { write!(f, ":{a}")? } else { write!(f, ":{a}-{b}")? }
            }
        }
        Ok(())
    }
}

impl Serialize for MySqlGtids {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for MySqlGtids {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}
