//! The released names of methods of `quorate_authorization`. Only that crate can define them, so it compiles this file.

use crate::{Principal, users::Users};
use std::io;

#[doc(hidden)]
impl Principal {
    #[deprecated = "renamed to `audit_label`"]
    pub fn vouched(&self) -> String {
        self.audit_label()
    }
}

#[doc(hidden)]
impl Users {
    #[deprecated = "renamed to `verify_cached`"]
    pub fn remembers(&self, name: &str, password: &str) -> io::Result<Option<bool>> {
        self.verify_cached(name, password)
    }

    #[deprecated = "renamed to `verify`"]
    pub fn compare(&self, name: &str, password: &str) -> io::Result<bool> {
        self.verify(name, password)
    }
}
