//! The released items of `quorate_import`.

#[doc(hidden)]
#[deprecated = "renamed"]
pub use quorate_import::Migration as Fate;
#[doc(no_inline)]
pub use quorate_import::{Cluster, Downtime, Migration, Source, State, read};

pub mod config {
    #[doc(no_inline)]
    pub use quorate_import::config::{Config, Line};
}
