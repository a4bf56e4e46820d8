//! The released items of `quorate_web`.

#[doc(no_inline)]
pub use quorate_web::Port;

pub mod metrics {
    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use quorate_web::metrics::ScrapeCache as Last;
    #[doc(no_inline)]
    pub use quorate_web::metrics::{Gauge, Gauges, Phases, ScrapeCache, follow};
}
