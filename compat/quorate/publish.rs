//! The released items of `quorate_publish`.

#[doc(no_inline)]
pub use quorate_publish::DeliveryError;

pub mod command {
    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use quorate_publish::command::run_for_status as ask;
    #[doc(no_inline)]
    pub use quorate_publish::command::{
        Inheritance, Program, run, run_for_status, run_for_status_inheriting,
    };

    pub mod supervised {
        #[doc(no_inline)]
        pub use quorate_publish::command::supervised::run;
    }
}

pub mod store {
    #[doc(no_inline)]
    pub use quorate_publish::store::{ENDPOINT_TIMEOUT, Kind, Store, StoreClient};
}

pub mod webhook {
    #[doc(no_inline)]
    pub use quorate_publish::webhook::{Message, WebhookClient, post};
}
