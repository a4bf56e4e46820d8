//! The released names of methods of `quorate_publish`. Only that crate can define them, so it compiles this file.

use crate::store::Store;
use quorate_model::sinks::Primary;

#[doc(hidden)]
impl Store {
    #[deprecated = "renamed to `publish`"]
    pub async fn keep(&self, primary: &Primary) -> Result<bool, String> {
        self.publish(primary).await
    }
}
