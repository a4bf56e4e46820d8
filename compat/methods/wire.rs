//! The released names of methods of `quorate_wire`. Only that crate can define them, so it compiles this file.

use crate::{Pems, http::HttpResponse};
use std::time::SystemTime;

#[doc(hidden)]
impl HttpResponse {
    #[deprecated = "renamed to `into_success_body`"]
    pub fn taken(self) -> Result<Vec<u8>, String> {
        self.into_success_body()
    }

    #[deprecated = "renamed to `error_message`"]
    pub fn no(&self) -> String {
        self.error_message()
    }
}

#[doc(hidden)]
impl Pems {
    #[deprecated = "renamed to `expiry`"]
    pub fn end(&self) -> Option<SystemTime> {
        self.expiry()
    }
}
