//! Names the hidden items that earlier releases exported. `tests/released/266a121b/api.rs` pins all their other paths.
//! Remove none.
#![allow(deprecated, unused_imports)]

macro_rules! released {
    ($($($module:ident)::+ : $($name:ident)+;)+) => {
        $(const _: () = { use $($module)::+::{$($name),+}; };)+
    };
}

released! {
    quorate::core::analysis::commit_stall: FENCE_WAS_BLOCKED;
    quorate::core::replicated::recovery: Considered;
    quorate::daemon::leader::verdicts: RESTART_GAP;
    quorate::proxy::protocol: HEADER Malformed PAYLOAD_MAX Reason command header put_error put_header put_packet;
    quorate::proxy::protocol::effects: Analyzer Effects Kill Results VARIABLES_MAX;
    quorate::proxy::protocol::handshake: Greeting Login asks_for_tls tls_request;
    quorate::proxy::protocol::relay: Admission Buffers HEAD_MAX Relay Step;
    quorate::proxy::protocol::response: Format OkPacket Response Shape Summary error_text;
    quorate::proxy::protocol::snapshot: AFFECT_ONE_ROW Context Dialect ENABLE_TRACKER FOUND_ROWS_MAX Question
        RELEASE_LOCKS Request Snapshot parse_row restore_context select_rows;
    quorate::proxy::protocol::state: Checks SessionState;
    quorate::proxy::protocol::statements: Statement Statements TEXT_MAX;
    quorate::server::leader::gather: RESTART_GAP;
    quorate::session: parse_recorded;
}
