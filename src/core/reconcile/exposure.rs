//! Keeps in the log that a primary may have confirmed commits which no acker has, because a failover must know that
//! even after all nodes have restarted.

use super::{context::Context, intent::Task, rules::Finding};
use crate::{
    analysis::exposure::{Exposure, LastReading},
    migrate::OLDEST_LEVEL,
    replicated::Change,
    structure::Durability,
};
use quorate_model::gtid::GtidSet;

/// Finds that the record lacks what the leader has seen, or is no longer needed.
pub(super) fn record(cx: &Context<'_>) -> Vec<Finding> {
    let recorded = cx.state.recorded_exposure(cx.cluster);
    let change = |exposure: Option<Exposure>| {
        let version = exposure.as_ref().map(|it| (it.last, it.released.to_string()));
        let change = Change::RecordExposure { cluster: cx.cluster.id.clone(), exposure };
        Finding::new(Task::Propose(change)).version(version)
    };
    let is_news = |due: &Option<Exposure>| {
        due.as_ref().map(|it| (it.last, &it.released)) != recorded.map(|it| (it.last, &it.released))
    };
    due(cx, recorded).filter(is_news).map(change).into_iter().collect()
}

/// Returns what the record should be, or `None` if the leader cannot tell.
fn due(cx: &Context<'_>, recorded: Option<&Exposure>) -> Option<Option<Exposure>> {
    if !matches!(cx.cluster.durability, Durability::SemiSync { .. }) || cx.state.feature_level <= OLDEST_LEVEL
    {
        return Some(None);
    }
    let mut seen = cx.view.watermarks.get(cx.cluster.primary.as_ref()?)?.exposure.clone()?;
    let is_current = cx.primary().is_some();
    match (seen.last, recorded) {
        // The record of the durability takes care of that.
        (LastReading::Weakened, _) => return None,
        (LastReading::Sound, Some(recorded)) if is_current => match recorded.last {
            // This leader may have missed how the wait has ended.
            LastReading::Waiting => seen.released = seen.written.clone(),
            _ => seen.released.merge(&recorded.released.intersection(&seen.written)),
        },
        (_, Some(recorded)) => seen.merge(recorded.clone()),
        (_, None) => {}
    }
    if is_on_an_acker(cx, &seen.released) {
        seen.released = GtidSet::empty(cx.cluster.flavor);
    }
    Some(Some(seen).filter(|it| it.last == LastReading::Waiting || !it.released.is_empty()))
}

/// Returns whether enough ackers have received `set`, or had when they were last read.
fn is_on_an_acker(cx: &Context<'_>, set: &GtidSet) -> bool {
    let Durability::SemiSync { acks, ackers } = &cx.cluster.durability else { return true };
    let held = ackers.iter().filter_map(|acker| cx.view.watermarks.get(acker));
    held.filter(|watermark| watermark.held.contains(&set.position())).count() >= *acks as usize
}
