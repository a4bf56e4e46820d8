//! The released names of methods of `quorate_web`. Only that crate can define them, so it compiles this file.

use crate::metrics::Phases;
use quorate_core::replicated::{AuditEntry, State};
use quorate_wire::metrics::Scrape;

#[doc(hidden)]
impl Phases {
    #[deprecated = "renamed to `record_event`"]
    pub fn hear(&mut self, state: &State, event: &AuditEntry) {
        self.record_event(state, event)
    }

    #[deprecated = "renamed to `write_metrics`"]
    pub fn tell(&self, scrape: &mut Scrape) {
        self.write_metrics(scrape)
    }
}
