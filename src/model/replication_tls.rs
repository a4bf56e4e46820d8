//! Chooses the TLS settings of a replication channel when it is pointed at another source.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Whether Quorate enables TLS on the channels that it configures.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplicationTls {
    /// Keep an unencrypted channel so unless the source demands TLS. Otherwise use TLS if the source offers it.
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

/// The known TLS state of a replica and its new source.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct TlsContext {
    /// Whether the source offers TLS, or `None` if that has not been observed yet.
    pub offered: Option<bool>,
    /// Whether the channel uses TLS now, or `None` if there is no channel yet. An existing channel keeps any
    /// option that is not set.
    pub in_use: Option<bool>,
    /// The options for a new channel: those that this server used before it became a primary, or else those
    /// of the other replicas.
    pub before: Option<TlsOptions>,
}

/// The TLS settings to send when a channel is re-pointed.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct TlsChoice {
    /// Whether to enable TLS. `None` leaves the setting unchanged.
    pub on: Option<bool>,
    /// The options to set. All others keep their values.
    pub options: TlsOptions,
    /// Whether the channel may fall back to plain text if TLS fails. This is allowed only if TLS was neither
    /// requested nor used before.
    pub may_fall_back: bool,
}

/// Chooses the TLS settings. An existing channel keeps its CA and its certificate verification; only a new
/// channel inherits them from `known.before`.
pub fn choose(mode: ReplicationTls, known: &TlsContext, configured: &TlsOptions) -> TlsChoice {
    let was_on = known.in_use == Some(true) || known.in_use.is_none() && known.before.is_some();
    let on = match mode {
        ReplicationTls::Required => Some(true),
        ReplicationTls::Off => Some(false),
        // Requesting TLS from a source without it fails with error 2026, even if the channel used TLS with
        // its previous source.
        ReplicationTls::Preferred => known.offered.or(known.in_use.is_none().then_some(was_on)),
    };
    let options = match (on, known.in_use) {
        (Some(false), _) | (None, _) => TlsOptions::new(),
        // An existing channel keeps its own options. Those from the node's configuration apply to every
        // channel.
        (Some(true), Some(_)) => configured.clone(),
        (Some(true), None) => {
            let mut options = known.before.clone().unwrap_or_default();
            options.extend(configured.clone());
            options
        }
    };
    let may_fall_back =
        on == Some(true) && mode == ReplicationTls::Preferred && !was_on && configured.is_empty();
    TlsChoice { on, options, may_fall_back }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(list: &[(&str, &str)]) -> TlsOptions {
        list.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn preferred_tls_follows_what_the_source_offers() {
        let none = TlsOptions::new();
        for in_use in [None, Some(false), Some(true)] {
            for offered in [true, false] {
                let known = TlsContext { offered: Some(offered), in_use, before: None };
                assert_eq!(choose(ReplicationTls::Preferred, &known, &none).on, Some(offered));
                assert_eq!(choose(ReplicationTls::Required, &known, &none).on, Some(true));
                assert_eq!(choose(ReplicationTls::Off, &known, &none).on, Some(false));
            }
        }
    }

    #[test]
    fn an_unobserved_source_leaves_the_channel_unchanged() {
        let known = |in_use, before| TlsContext { offered: None, in_use, before };
        let choice = |known| choose(ReplicationTls::Preferred, &known, &TlsOptions::new());
        assert_eq!(choice(known(Some(true), None)), TlsChoice::default());
        assert_eq!(choice(known(None, None)).on, Some(false));
        let before = options(&[("SSL_CA", "/etc/ca.pem")]);
        let again = choice(known(None, Some(before.clone())));
        assert_eq!((again.on, again.options), (Some(true), before));
    }

    #[test]
    fn a_new_channel_inherits_the_ca_and_does_not_fall_back() {
        let before = options(&[("SSL_CA", "/etc/ca.pem"), ("SSL_VERIFY_SERVER_CERT", "1")]);
        let known = TlsContext { offered: Some(true), in_use: None, before: Some(before.clone()) };
        let choice = choose(ReplicationTls::Preferred, &known, &TlsOptions::new());
        assert_eq!((choice.options, choice.may_fall_back), (before, false));
        let file = options(&[("SSL_CA", "/etc/new.pem")]);
        let choice = choose(ReplicationTls::Preferred, &known, &file);
        assert_eq!(choice.options["SSL_CA"], "/etc/new.pem");
        assert_eq!(choice.options["SSL_VERIFY_SERVER_CERT"], "1");
        let plain_before = TlsContext { offered: Some(true), in_use: Some(false), before: None };
        assert!(choose(ReplicationTls::Preferred, &plain_before, &TlsOptions::new()).may_fall_back);
    }
}
