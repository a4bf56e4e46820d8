//! The released items of `quorate_web`.

pub use crate::twins::backend::Port;

pub mod metrics {
    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use quorate_web::metrics::ScrapeCache as Last;
    #[doc(no_inline)]
    pub use quorate_web::metrics::{Gauge, Gauges, Phases, ScrapeCache};

    pub use crate::twins::backend::follow;
}
