//! The released names of methods of `quorate_orchestrator`. Only that crate can define them, so it compiles this file.

use crate::{ApiError, ApiRequest};

#[doc(hidden)]
impl ApiRequest {
    #[deprecated = "renamed to `parse`"]
    pub fn read(path: &str, query: Vec<(String, String)>) -> Result<Self, ApiError> {
        Self::parse(path, query)
    }

    #[deprecated = "renamed to `parameter`"]
    pub fn said(&self, name: &str) -> &str {
        self.parameter(name)
    }
}
