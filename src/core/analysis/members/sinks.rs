//! Reports failed deliveries to sinks. They are shown on the primary, because whatever relies on the sink may
//! not know which server that is.

use super::MemberRow;
use crate::analysis::{Class, Code, Repair, Severity};
use quorate_model::sinks::EventId;

pub(super) const ROWS: &[MemberRow] = &[MemberRow {
    code: Code::FailingSink,
    class: Class::None,
    severity: Severity::Warning,
    repair: Repair::Nothing,
    describes: "events cannot be delivered to a hook, webhook or store",
    applies: |s| s.is_primary && !s.cluster.delivery_failures.is_empty(),
    says: |s| {
        let each = s.cluster.delivery_failures.iter().map(|(sink, failure)| {
            // Such a failure carries the id that follows all events of a log entry.
            // A store's failure concerns the current primary, not one event.
            match failure.event == EventId::after(failure.event.index) {
                true => format!("sink `{sink}` cannot publish the primary: {}", failure.why),
                false => {
                    format!("delivery of event {} to sink `{sink}` failed: {}", failure.event, failure.why)
                }
            }
        });
        each.collect::<Vec<_>>().join("; ")
    },
}];
