//! The released names of methods of `quorate_api`. Only that crate can define them, so it compiles this file.

use crate::{BoundedListener, Connections};
use tonic::service::Routes;

#[doc(hidden)]
impl BoundedListener {
    #[deprecated = "renamed to `connections`"]
    pub fn guests(&self) -> Connections {
        self.connections()
    }

    #[deprecated = "renamed to `track_requests`"]
    pub fn noting(&self, routes: Routes) -> Routes {
        self.track_requests(routes)
    }
}
