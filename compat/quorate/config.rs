//! The released items of `quorate_config`.

#[doc(no_inline)]
pub use quorate_config::{
    Config, ConfigError, CredentialSet, Limits, ListedServer, Listen, PeerAddress, PemFiles, Profile,
    Replication, Reseed, Rights, Secret, ServerTls, Servers, Store, Tls, Webhook, WithoutLeader,
    certificate_ends,
};
