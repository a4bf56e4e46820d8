//! The result of a delegated step, as release 0.5.0 sends and reads it.
//!
//! That release has `committed_before_fence` in the field `incomplete_transaction`. The flavor tells the two apart: only
//! MariaDB has the first, and only MySQL the second. The report's other differences never cross the network, because only
//! a fence and its removal are delegated, and those have no finding, blocker or inventory.

use crate::step::StepEnd;
use quorate_model::server::Flavor;

/// Returns the result in a form that both this release and 0.5.0 understand.
pub fn for_peer(mut end: StepEnd) -> StepEnd {
    if let StepEnd::Done(report) = &mut end
        && report.committed_before_fence.is_some()
    {
        report.incomplete_transaction.clone_from(&report.committed_before_fence);
    }
    end
}

/// Converts a result that a node of either release has sent.
pub fn from_peer(mut end: StepEnd) -> StepEnd {
    if let StepEnd::Done(report) = &mut end
        && let Some(committed) = report.incomplete_transaction.take_if(|set| set.flavor() == Flavor::MariaDb)
    {
        report.committed_before_fence = Some(committed);
    }
    end
}

#[cfg(test)]
mod tests {
    use serde::{Deserialize, Serialize};

    use super::*;
    use crate::step::{FenceFindings, StepReport};
    use quorate_model::gtid::GtidSet;

    /// What release 0.5.0 declares, without the fields that a fence leaves out.
    #[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
    struct OldReport {
        facts: Option<()>,
        blockers: Vec<()>,
        killed: u32,
        note: String,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        incomplete_transaction: Option<Box<GtidSet>>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        fence: Option<FenceFindings>,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    enum OldEnd {
        Done(OldReport),
    }

    #[test]
    fn a_fence_has_the_same_meaning_for_release_0_5_0() {
        let set = |flavor, text| Some(Box::new(GtidSet::parse(flavor, text).unwrap()));
        let fence = FenceFindings { was_blocked: true, has_prepared_xa: false };
        for (committed_before_fence, incomplete_transaction) in [
            (set(Flavor::MariaDb, "0-1-50"), None),
            (set(Flavor::MariaDb, ""), None),
            (None, set(Flavor::MySql, "3e11fa47-71ca-11e1-9e33-c80aa9429562:11")),
            (None, None),
        ] {
            let old = OldEnd::Done(OldReport {
                incomplete_transaction: committed_before_fence.clone().or(incomplete_transaction.clone()),
                fence: Some(fence),
                ..OldReport::default()
            });
            let report =
                StepReport { committed_before_fence, incomplete_transaction, fence, ..StepReport::default() };
            let end = StepEnd::Done(report);
            let sent = rmp_serde::to_vec_named(&for_peer(end.clone())).unwrap();
            assert_eq!(rmp_serde::from_slice::<OldEnd>(&sent).unwrap(), old);
            for bytes in [sent, rmp_serde::to_vec_named(&old).unwrap()] {
                assert_eq!(from_peer(rmp_serde::from_slice(&bytes).unwrap()), end);
            }
        }
    }
}
