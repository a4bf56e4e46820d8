//! Reloads the node's configuration files on SIGHUP, and applies their accounts, commands, webhooks, stores, roles and
//! servers to discover.

use std::sync::Arc;

use tokio::{signal::unix::Signal, sync::watch, task::spawn_blocking};

use crate::act::publisher::SinkEndpoints;
use quorate_authorization::SharedRules;
use quorate_config::{Config, CredentialSet};

/// Reloads at each signal. A file with an error changes nothing.
pub(crate) async fn on_hangup(
    mut hangups: Signal,
    started_with: Config,
    sink_endpoints: Arc<SinkEndpoints>,
    rules: SharedRules,
    configs: watch::Sender<Config>,
) {
    while hangups.recv().await.is_some() {
        let Some(file) = started_with.file.clone() else { continue };
        let loaded = spawn_blocking(move || Config::load(&file).map_err(anyhow::Error::from)).await;
        let config = match loaded.map_err(anyhow::Error::from).flatten() {
            Ok(config) => config,
            Err(error) => {
                tracing::error!(
                    "the configuration was not reloaded, and the previous one stays in effect: \
                     {error:#}"
                );
                continue;
            }
        };
        sink_endpoints.reload(&Config {
            listen: started_with.listen.clone(),
            ..with_earlier_accounts(&config, &started_with)
        });
        rules.replace(super::settings::authorization_rules(&config));
        configs.send_replace(config.clone());
        config.warnings().iter().for_each(|warning| tracing::warn!("{warning}"));
        let ignored = needs_restart(&started_with, &config);
        if !ignored.is_empty() {
            tracing::warn!("changes of {} take effect only after a restart", ignored.join(", "));
        }
        tracing::info!(
            "the configuration was reloaded: commands, webhooks, stores, roles, accounts and `discover`"
        );
    }
}

/// Adds the accounts with which the node started. Their passwords are still in its environment, and must stay hidden
/// from commands.
fn with_earlier_accounts(config: &Config, earlier: &Config) -> Config {
    let mut config = config.clone();
    config.credentials.extend(earlier.accounts().map(|(name, servers, replication)| {
        (format!("earlier {name}"), CredentialSet::new(servers.clone(), replication.clone()))
    }));
    config
}

/// Returns the keys and sections that differ and cannot be reloaded.
fn needs_restart(old: &Config, new: &Config) -> Vec<&'static str> {
    let fixed = |config: &Config| {
        [
            ("`node_id`", format!("{:?}", config.node_id)),
            ("`group`", format!("{:?}", config.group)),
            ("`data_dir`", format!("{:?}", config.data_dir)),
            ("`profile`", format!("{:?}", config.profile)),
            ("`datacenter`", format!("{:?}", config.datacenter)),
            ("`peers`", format!("{:?}", config.peers)),
            ("`hold_upgrade`", format!("{:?}", config.hold_upgrade)),
            ("`[listen]`", format!("{:?}", config.listen)),
            ("`[tls]`", format!("{:?}", config.tls)),
            ("`[limits]`", format!("{:?}", config.limits)),
            ("`[reseed]`", format!("{:?}", config.reseed)),
        ]
    };
    fixed(old).into_iter().zip(fixed(new)).filter(|(old, new)| old != new).map(|((key, _), _)| key).collect()
}
