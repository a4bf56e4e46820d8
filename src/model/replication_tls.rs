//! Chooses the TLS settings of a replication channel when it is pointed at another source.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Whether Quorate enables TLS on the channels that it configures.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplicationTls {
    /// Keep an unencrypted channel so unless the source demands TLS. Keep an encrypted one so.
    #[default]
    Preferred,
    /// Always use TLS. A replica cannot replicate from a source that lacks it.
    Required,
    /// Never use TLS.
    Off,
}

/// A channel's TLS options other than `SOURCE_SSL` itself. The keys are those of `CHANGE REPLICATION SOURCE
/// TO` without the first word, such as `SSL_CA`. Paths refer to the replica's host.
pub type TlsOptions = BTreeMap<String, String>;

pub const SSL_CA: &str = "SSL_CA";
pub const VERIFY_NAME: &str = "SSL_VERIFY_SERVER_CERT";

/// Returns whether a channel with these options verifies its source in any way.
pub fn verifies(options: &TlsOptions) -> bool {
    options.contains_key(SSL_CA)
        || options.contains_key("SSL_CAPATH")
        || options.get(VERIFY_NAME).is_some_and(|value| value == "1")
}

/// The known TLS state of a replica and its new source.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct TlsContext {
    /// Whether the source offers TLS, or `None` if that has not been observed yet.
    pub offered: Option<bool>,
    /// Whether the source accepts only TLS.
    pub is_demanded: bool,
    /// Whether the replica has no channel yet. An existing channel keeps any option that is not set.
    pub is_new: bool,
    /// The TLS of the channel. For a new one, it is that which this server used before it became a primary, or else that of
    /// the other replicas.
    pub before: ChannelTls,
    /// The options with which the replica could verify the source.
    pub to_verify: TlsOptions,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub enum ChannelTls {
    #[default]
    Unknown,
    Off,
    On {
        options: TlsOptions,
        /// See `Channel::needs_tls`.
        is_needed: bool,
    },
}

/// The TLS settings to send when a channel is re-pointed.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct TlsChoice {
    pub on: bool,
    /// The options to set. All others keep their values.
    pub options: TlsOptions,
    /// The settings to use if the handshake fails. They are never weaker than those that the channel had.
    pub fallback: Option<Box<Self>>,
}

impl TlsChoice {
    /// Returns TLS for a channel that has had none.
    pub fn on_trial() -> Self {
        Self { on: true, options: TlsOptions::new(), fallback: Some(Box::default()) }
    }
}

/// The reason why a channel is not pointed at a source.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NoTls {
    #[error("replication_tls requires encryption, but the source does not offer TLS")]
    Required,
    #[error("the source does not offer TLS, and an encrypted channel is never changed to clear text")]
    InUse,
}

/// Chooses the TLS settings. Only the mode `off` weakens a channel. An existing channel keeps its CA and its certificate
/// verification, and a new one inherits them. The options from the node's configuration apply to every channel.
pub fn choose(mode: ReplicationTls, known: &TlsContext, configured: &TlsOptions) -> Result<TlsChoice, NoTls> {
    let (lacks_tls, none) = (known.offered == Some(false), TlsOptions::new());
    let is_optional = mode == ReplicationTls::Preferred && configured.is_empty();
    let before = match (mode, &known.before) {
        (ReplicationTls::Off, _) => return Ok(TlsChoice::default()),
        (ReplicationTls::Required, _) if lacks_tls => return Err(NoTls::Required),
        (_, ChannelTls::On { is_needed: true, .. }) if lacks_tls => return Err(NoTls::InUse),
        (_, ChannelTls::On { options, .. }) => options,
        (ReplicationTls::Preferred, _) if known.offered != Some(true) => return Ok(TlsChoice::default()),
        (_, ChannelTls::Off) if is_optional && !known.is_demanded => return Ok(TlsChoice::default()),
        _ => &none,
    };
    let mut options = if known.is_new { before.clone() } else { TlsOptions::new() };
    options.extend(configured.clone().into_iter().filter(|_| !lacks_tls));
    let is_on_trial = is_optional && !matches!(known.before, ChannelTls::On { .. });
    let choice = TlsChoice { on: true, options, fallback: is_on_trial.then(Box::default) };
    if known.to_verify.is_empty() || verifies(before) || verifies(configured) {
        return Ok(choice);
    }
    // The server's `ssl_ca` may be for its clients only, and a failover must not strand the replica over that.
    let mut unverified = choice.clone();
    unverified.options.extend(known.to_verify.keys().map(|name| (name.clone(), String::new())));
    let options = choice.options.into_iter().chain(known.to_verify.clone()).collect();
    Ok(TlsChoice { on: true, options, fallback: Some(Box::new(unverified)) })
}

#[cfg(test)]
mod tests {
    use super::{ReplicationTls::*, *};

    fn options(list: &[(&str, &str)]) -> TlsOptions {
        list.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    fn on(list: &[(&str, &str)], is_needed: bool) -> ChannelTls {
        ChannelTls::On { options: options(list), is_needed }
    }

    fn is_on(mode: ReplicationTls, offered: Option<bool>, before: ChannelTls) -> Result<bool, NoTls> {
        choose(mode, &TlsContext { offered, before, ..TlsContext::default() }, &TlsOptions::new())
            .map(|it| it.on)
    }

    #[test]
    fn only_the_mode_off_turns_tls_off() {
        for offered in [None, Some(true)] {
            assert_eq!(is_on(Preferred, offered, on(&[], true)), Ok(true));
        }
        assert_eq!(is_on(Preferred, Some(false), on(&[], true)), Err(NoTls::InUse));
        assert_eq!(is_on(Preferred, Some(false), on(&[], false)), Ok(true));
        assert_eq!(is_on(Required, Some(false), ChannelTls::Off), Err(NoTls::Required));
        assert_eq!(is_on(Off, Some(false), on(&[], true)), Ok(false));
    }

    #[test]
    fn a_channel_without_tls_gets_it_if_it_is_new_or_must() {
        assert_eq!(is_on(Preferred, Some(true), ChannelTls::Unknown), Ok(true));
        assert_eq!(is_on(Preferred, None, ChannelTls::Unknown), Ok(false));
        assert_eq!(is_on(Preferred, Some(true), ChannelTls::Off), Ok(false));
        assert_eq!(is_on(Required, Some(true), ChannelTls::Off), Ok(true));
        let known = TlsContext {
            offered: Some(true),
            is_demanded: true,
            before: ChannelTls::Off,
            ..Default::default()
        };
        assert_eq!(choose(Preferred, &known, &TlsOptions::new()), Ok(TlsChoice::on_trial()));
    }

    #[test]
    fn a_new_channel_inherits_the_ca_and_does_not_fall_back() {
        let before = [(SSL_CA, "/etc/ca.pem"), (VERIFY_NAME, "1")];
        let to_verify = options(&[(SSL_CA, "/own.pem")]);
        let known = TlsContext {
            offered: Some(true),
            is_new: true,
            before: on(&before, true),
            to_verify,
            is_demanded: false,
        };
        let choice = choose(Preferred, &known, &TlsOptions::new()).unwrap();
        assert_eq!((choice.options, choice.fallback), (options(&before), None));
        let choice = choose(Preferred, &known, &options(&[(SSL_CA, "/etc/new.pem")])).unwrap();
        assert_eq!(choice.options, options(&[(SSL_CA, "/etc/new.pem"), (VERIFY_NAME, "1")]));
    }

    #[test]
    fn a_channel_that_verifies_nothing_gets_the_ca_of_its_server() {
        let to_verify = options(&[(SSL_CA, "/own.pem"), (VERIFY_NAME, "1")]);
        let known =
            TlsContext { offered: Some(true), before: on(&[], true), to_verify, ..Default::default() };
        let choice = choose(Required, &known, &TlsOptions::new()).unwrap();
        assert_eq!(choice.options, known.to_verify);
        let as_before =
            TlsChoice { on: true, options: options(&[(SSL_CA, ""), (VERIFY_NAME, "")]), fallback: None };
        assert_eq!(choice.fallback.as_deref(), Some(&as_before));
    }
}
