//! The released items of `quorate_orchestrator`.

#[doc(no_inline)]
pub use quorate_orchestrator::{
    ApiError, ApiRequest, ApiResponse, Group, RawCodec, answer, canonical_endpoint, complete, decode,
    is_no_op_or_unsupported, is_read_only, is_unsupported, respond,
};
#[doc(hidden)]
#[deprecated = "renamed"]
pub use quorate_orchestrator::{
    ApiError as Failed, ApiRequest as Asked, ApiResponse as Answer, RawCodec as Raw,
    is_no_op_or_unsupported as is_word, is_read_only as reads,
};
