//! Who is told of what happens, and does not take it. Shown at the primary: whoever follows it may not know who it is.

use super::MemberRow;
use crate::{
    core::analysis::{Class, Code, Repair, Severity},
    model::sinks::EventId,
};

pub(super) const ROWS: &[MemberRow] = &[MemberRow {
    code: Code::FailingSink,
    class: Class::None,
    severity: Severity::Warning,
    repair: Repair::Nothing,
    describes: "a sink does not take what happened",
    applies: |s| s.is_primary && !s.cluster.untold.is_empty(),
    says: |s| {
        let each = s.cluster.untold.iter().map(|(sink, untold)| {
            // A store fails to hold the primary, which is not the delivery of one event.
            match untold.event == EventId::after(untold.event.index) {
                true => format!("sink `{sink}` cannot publish the primary: {}", untold.why),
                false => format!("sink `{sink}` does not take event {}: {}", untold.event, untold.why),
            }
        });
        each.collect::<Vec<_>>().join("; ")
    },
}];
