//! The released items of `quorate_proxy`.

#[doc(hidden)]
#[deprecated = "renamed"]
pub use quorate_proxy::Endpoint as Way;
#[doc(no_inline)]
pub use quorate_proxy::{Endpoint, Nodes, Options, run, run_with};

pub mod protocol {
    #[doc(no_inline)]
    pub use quorate_proxy::protocol::{
        HEADER, Malformed, PAYLOAD_MAX, Reason, command, header, put_error, put_header, put_packet,
    };

    pub mod effects {
        #[doc(no_inline)]
        pub use quorate_proxy::protocol::effects::{Analyzer, Effects, Kill, Results, VARIABLES_MAX};
    }

    pub mod handshake {
        #[doc(no_inline)]
        pub use quorate_proxy::protocol::handshake::{Greeting, Login, asks_for_tls, tls_request};
    }

    pub mod relay {
        #[doc(no_inline)]
        pub use quorate_proxy::protocol::relay::{Admission, Buffers, HEAD_MAX, Relay, Step};
    }

    pub mod response {
        #[doc(no_inline)]
        pub use quorate_proxy::protocol::response::{Format, OkPacket, Response, Shape, Summary, error_text};
    }

    pub mod snapshot {
        #[doc(hidden)]
        #[deprecated = "the proxy does not use the state tracker"]
        pub const ENABLE_TRACKER: &str = "SET SESSION session_track_state_change=ON";
        #[doc(hidden)]
        #[deprecated = "it does not keep `FOUND_ROWS()`"]
        pub const AFFECT_ONE_ROW: &str = "SELECT NULL INTO @quorate_proxy FROM DUAL LIMIT 1";

        #[doc(no_inline)]
        pub use quorate_proxy::protocol::snapshot::{
            Context, Dialect, FOUND_ROWS_MAX, Question, RELEASE_LOCKS, Request, Snapshot, parse_row,
            restore_context, select_rows,
        };
    }

    pub mod state {
        #[doc(no_inline)]
        pub use quorate_proxy::protocol::state::{Checks, SessionState};
    }

    pub mod statements {
        #[doc(no_inline)]
        pub use quorate_proxy::protocol::statements::{Statement, Statements, TEXT_MAX};
    }
}
