//! Learns beforehand what a match by marker needs: recent positions from which a server's logs can be read, and
//! whether markers reach the server. A checkpoint only saves time. Without one, a search starts at the beginning of
//! a file.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::ControlFlow,
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::time::Instant;

use super::{
    FIRST_EVENT, LogError, LogKind,
    reader::{Reader, previous_name},
};
use crate::{Executor, ExecutorContext, NOT_POISONED};
use quorate_core::step::{Coordinates, position::order};
use quorate_model::{address::Address, gtid::GtidSet, server::ServerId};

/// The number of newest checkpoints that are all kept. Of older ones, two are kept for each doubling of the age.
const RECENT: u64 = 4;
/// The number of transactions that one sample searches for a marker.
const SEARCHED_MAX: usize = 5_000;

/// Returns whether a server's cluster uses Pseudo-GTID markers.
pub type MarkerPolicyLookup = Arc<dyn Fn(&ServerId) -> bool + Send + Sync>;

/// A position between two transactions.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Checkpoint {
    pub at: Coordinates,
    /// MariaDB's binlog state, read just after the position.
    pub state: Option<GtidSet>,
}

impl Checkpoint {
    /// Returns whether `later` can be a continuation of the same log.
    pub(super) fn precedes(&self, later: &Self) -> bool {
        let states = self.state.as_ref().zip(later.state.as_ref());
        order(&self.at) <= order(&later.at) && states.is_none_or(|(earlier, later)| later.contains(earlier))
    }
}

/// The checkpoints of one log, each with its serial number, oldest first.
#[derive(Debug, Default)]
struct Series(VecDeque<(u64, Checkpoint)>);

impl Series {
    /// Adds the present end of the log, and returns whether the log has continued, rather than been reset.
    fn push(&mut self, end: Checkpoint) -> bool {
        let is_continued = self.0.back().is_none_or(|(_, last)| last.precedes(&end));
        if !is_continued {
            self.0.clear();
        }
        if self.0.back().is_none_or(|(_, last)| last.at != end.at) {
            let newest = self.0.back().map_or(1, |(serial, _)| serial + 1);
            self.0.retain(|(serial, _)| newest - serial < RECENT << serial.trailing_zeros());
            self.0.push_back((newest, end));
        }
        is_continued
    }
}

/// How far the log that shows what a replica has applied was searched for a marker.
#[derive(Debug, Clone, Default)]
struct MarkerSearch {
    searched_until: Option<Coordinates>,
    /// The file with the last marker that was found.
    found_in: Option<String>,
}

#[derive(Debug, Default)]
struct ServerCheckpoints {
    binlog: Series,
    relay_log: Series,
    markers: MarkerSearch,
}

/// The checkpoints of all servers.
#[derive(Clone, Default)]
pub(crate) struct Checkpoints {
    by_server: Arc<Mutex<BTreeMap<Address, ServerCheckpoints>>>,
    is_wanted: Option<MarkerPolicyLookup>,
}

impl Checkpoints {
    fn with<T>(&self, work: impl FnOnce(&mut BTreeMap<Address, ServerCheckpoints>) -> T) -> T {
        work(&mut self.by_server.lock().expect(NOT_POISONED))
    }

    pub(super) fn of(&self, address: &Address, kind: &LogKind) -> Vec<Checkpoint> {
        self.with(|all| {
            let series = all.get(address).map(|known| match kind {
                LogKind::Relay(_) => &known.relay_log,
                _ => &known.binlog,
            });
            series.iter().flat_map(|series| &series.0).map(|(_, checkpoint)| checkpoint.clone()).collect()
        })
    }

    /// Returns whether a marker was found in a log that the server still has.
    pub fn has_marker(&self, address: &Address) -> bool {
        self.with(|all| all.get(address).is_some_and(|known| known.markers.found_in.is_some()))
    }

    /// Forgets a server's checkpoints, and returns whether there were any.
    pub fn forget(&self, address: &Address) -> bool {
        self.with(|all| all.remove(address).is_some())
    }
}

impl Executor {
    /// Lets the executor take checkpoints on the servers for which `is_wanted` is true.
    pub fn with_marker_policy(self, is_wanted: MarkerPolicyLookup) -> Self {
        let checkpoints = Checkpoints { is_wanted: Some(is_wanted), ..Checkpoints::default() };
        let options = ExecutorContext { checkpoints, ..ExecutorContext::clone(&self.options()) };
        Self { options: Mutex::new(Arc::new(options)), ..self }
    }

    pub fn wants_checkpoints(&self, server: &ServerId) -> bool {
        self.options().checkpoints.is_wanted.as_ref().is_some_and(|is_wanted| is_wanted(server))
    }

    pub fn forget_checkpoints(&self, address: &Address) {
        self.options().checkpoints.forget(address);
    }

    /// Takes a checkpoint on a server and searches it for a marker. Returns whether that changes the result of an
    /// inspection.
    pub async fn take_checkpoint(&self, address: &Address, within: Duration) -> bool {
        let context = self.options();
        let had_marker = context.checkpoints.has_marker(address);
        if let Err(error) = sample(&context, address, Instant::now() + within).await {
            tracing::debug!(%address, %error, "no binlog checkpoint was taken");
        }
        context.checkpoints.has_marker(address) != had_marker
    }
}

async fn sample(context: &ExecutorContext, address: &Address, until: Instant) -> Result<(), LogError> {
    let mut reader = Reader::open(context, address, until).await?;
    let kind = reader.applied_log().await?;
    let binlog = if reader.facts.log_bin { Some(reader.binlog_end().await?) } else { None };
    let relay_log = match &kind {
        LogKind::Relay(channel) => Some(reader.relay_log_position(channel).await?),
        _ => None,
    };
    let end = relay_log.as_ref().or(binlog.as_ref()).map(|end| end.at.clone());
    let before = context.checkpoints.with(|all| {
        let known = all.entry(address.clone()).or_default();
        let are_continued = [
            binlog.is_none_or(|end| known.binlog.push(end)),
            relay_log.is_none_or(|end| known.relay_log.push(end)),
        ];
        if are_continued.contains(&false) {
            known.markers = MarkerSearch::default();
        }
        // A relay log is deleted once it is applied. A marker in the previous file only bridges the next search.
        let previous = end.as_ref().and_then(|(file, _)| previous_name(file));
        let is_recent =
            |file: &mut String| previous.as_ref() == Some(file) || end.iter().any(|end| end.0 == *file);
        known.markers.found_in.take_if(|file| !is_recent(file));
        let before = known.markers.clone();
        // A search that fails is not repeated, because its stretch would only grow.
        known.markers.searched_until = end.clone();
        before
    });
    let is_by_position = reader.facts.channels.iter().any(|channel| !channel.by_gtid);
    if let Some(end) = end.filter(|end| is_by_position && before.found_in.as_ref() != Some(&end.0)) {
        let from =
            before.searched_until.filter(|from| from.0 == end.0).unwrap_or((end.0.clone(), FIRST_EVENT));
        if has_marker(&mut reader, kind, (&from, &end)).await? {
            context
                .checkpoints
                .with(|all| all.entry(address.clone()).or_default().markers.found_in = Some(end.0));
        }
    }
    reader.close().await;
    Ok(())
}

async fn has_marker(
    reader: &mut Reader<'_>,
    kind: LogKind,
    range: (&Coordinates, &Coordinates),
) -> Result<bool, LogError> {
    // Each dump would leave a line in the server's error log.
    let kind = if kind == LogKind::Binlog { LogKind::ListedBinlog } else { kind };
    let (mut is_found, mut searched) = (false, 0);
    super::listing::read(reader, &kind, range, &mut |transaction| {
        (is_found, searched) = (transaction.marker.is_some(), searched + 1);
        if is_found || searched == SEARCHED_MAX { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })
    .await?;
    Ok(is_found)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(position: u64) -> Checkpoint {
        Checkpoint { at: ("binlog.000001".into(), position), state: None }
    }

    #[test]
    fn the_distance_between_checkpoints_grows_with_their_age() {
        let mut series = Series::default();
        assert!((1..=100_000).all(|position| series.push(at(position))));
        let ages: Vec<u64> = series.0.iter().rev().map(|(_, checkpoint)| 100_000 - checkpoint.at.1).collect();
        assert!(ages.len() < 40 && ages[..4] == [0, 1, 2, 3], "{ages:?}");
        assert!(ages[1..].windows(2).all(|pair| pair[1] <= 2 * pair[0]), "{ages:?}");
    }

    #[test]
    fn a_reset_log_loses_its_checkpoints() {
        let mut series = Series::default();
        assert!(series.push(at(900)) && series.push(at(900)) && !series.push(at(200)));
        assert_eq!(series.0, [(1, at(200))]);
    }
}
