//! The released names of methods of `quorate_config`. Only that crate can define them, so it compiles this file.

use crate::{Config, ConfigError, Secret};

#[doc(hidden)]
impl Config {
    #[deprecated = "renamed to `reload_passwords`"]
    pub fn passwords_now(&self) -> Result<(Secret, Secret), ConfigError> {
        self.reload_passwords()
    }
}
