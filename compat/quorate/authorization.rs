//! The released items of `quorate_authorization`.

#[doc(no_inline)]
pub use quorate_authorization::{
    ActiveRules, ClusterNames, Grant, Port, Principal, Role, Rules, SharedRules,
};
#[doc(hidden)]
#[deprecated = "renamed"]
pub use quorate_authorization::{ClusterNames as Named, Principal as Name};

pub mod accounts {
    #[doc(hidden)]
    #[deprecated = "renamed"]
    pub use quorate_authorization::accounts::login_name as behind;
    #[doc(no_inline)]
    pub use quorate_authorization::accounts::{Account, find, login_name};
}

pub mod users {
    #[doc(no_inline)]
    pub use quorate_authorization::users::{Users, read};
}
