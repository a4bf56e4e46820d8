//! The released items of `quorate_core::mutant`.

#[doc(no_inline)]
pub use quorate_core::mutant::{
    COMPILED_IN, Mutant, Row, TABLE, UnknownMutant, VARIABLE, chosen, is_injected, local_clock_ms,
};
#[doc(hidden)]
#[deprecated = "renamed"]
pub use quorate_core::mutant::{UnknownMutant as UnknownMistake, is_injected as planted};
