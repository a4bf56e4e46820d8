//! Gathers what is known about the TLS of a channel and of its new source, for `replication_tls::choose`.

use super::change::read_setup;
use crate::batch::StepRun;
use quorate_core::step::StepEnd;
use quorate_model::{
    address::Address,
    channel_setup::ChannelSetup,
    facts::Channel,
    replication_tls::{self, ChannelTls, NoTls, SSL_CA, TlsChoice, TlsContext},
    server::Flavor,
};

/// Chooses the TLS settings for `source`. `before` is the channel if it exists, and `setup` the options that it has or gets.
pub(super) async fn choose(
    run: &mut StepRun<'_>,
    source: &Address,
    offered: Option<bool>,
    (before, setup): (Option<&Channel>, Option<&ChannelSetup>),
) -> Result<Result<TlsChoice, NoTls>, StepEnd> {
    let (executor, credentials, tls_mode) = (run.options.clone(), run.credentials()?, run.tls_mode()?);
    let (channels, address) = (&executor.channels, &run.target().address.clone());
    let source_access = channels.known.get(source);
    let model = setup.cloned().or_else(|| channels.known.similar_channel(address, source));
    let mut options = model.as_ref().and_then(|model| model.tls.clone());
    let both = channels.known.get(address).zip(source_access.clone());
    let to_verify = both.map(|(own, source)| own.options_to_verify(&source)).unwrap_or_default();
    // A sibling's path need not exist on this host.
    if let Some((inherited, own)) =
        options.as_mut().and_then(|it| it.get_mut(SSL_CA)).zip(to_verify.get(SSL_CA))
        && before.is_none()
        && executor.about_channels(address, |known, member| known.own(member)).is_none()
    {
        inherited.clone_from(own);
    }
    let tls_before = match (before, &model, options) {
        (Some(channel), _, options) if channel.tls => {
            ChannelTls::On { options: options.unwrap_or_default(), is_needed: channel.needs_tls }
        }
        (None, Some(model), Some(options)) => {
            let is_needed = run.flavor() == Flavor::MySql
                || replication_tls::verifies(&options)
                || channels.known.offers_tls(&model.source);
            ChannelTls::On { options, is_needed }
        }
        (None, ..) if setup.is_none() => ChannelTls::Unknown,
        _ => ChannelTls::Off,
    };
    let mut known = TlsContext {
        offered,
        is_demanded: source_access.as_ref().is_some_and(|access| access.demands_tls),
        is_new: before.is_none(),
        before: tls_before,
        to_verify,
    };
    let mut tls = replication_tls::choose(tls_mode, &known, &credentials.channel_options);
    // The inspection may predate the restart that gave the source a certificate.
    if tls.is_err() && executor.offers_tls(source).await == Some(true) {
        known.offered = Some(true);
        tls = replication_tls::choose(tls_mode, &known, &credentials.channel_options);
    }
    // An operator may have changed the options since the last inspection, and none of them may be replaced.
    if let Some(channel) = before.filter(|_| tls.as_ref().is_ok_and(|tls| tls.options.contains_key(SSL_CA)))
        && credentials.channel_options.is_empty()
        && read_setup(run, &channel.name)
            .await?
            .and_then(|it| it.tls)
            .is_some_and(|it| replication_tls::verifies(&it))
    {
        tls = Ok(TlsChoice { on: true, ..TlsChoice::default() });
    }
    Ok(tls)
}
