//! Keeps the node's keyring equal to its configuration and to the files with user names and passwords.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tokio::{sync::watch, task::spawn_blocking};

use crate::actors::Actors;
use quorate_config::{self as config, Config};
use quorate_core::{replicated::State, structure::Cluster};
use quorate_model::{address::Address, server::ClusterId};
use quorate_raft::Raft;
use quorate_session::{
    Account, Secret, Tls,
    keyring::{Credentials, DEFAULT_SET, Keyring},
};

/// It is short because an operator who has changed a password is waiting.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) fn keyring(config: &Config, raft: &Raft) -> Arc<Keyring> {
    let raft = raft.clone();
    let set_of_member =
        move |address: &Address| raft.read(|state| Some(set_of(state.member_at(address)?.0).to_owned()));
    Keyring::new(sets(config), Box::new(set_of_member))
}

fn set_of(cluster: &Cluster) -> &str {
    cluster.credentials.as_deref().unwrap_or(DEFAULT_SET)
}

fn sets(config: &Config) -> BTreeMap<String, Arc<Credentials>> {
    let listed = |name: &str| config.credentials.get(name).map_or(&config.discover, |set| &set.discover);
    let convert = |(name, servers, replication): (&str, &config::Servers, &config::Replication)| {
        let tls = match (servers.tls, &servers.tls_ca) {
            (Some(config::ServerTls::Off), _) => Tls::Off,
            (None, None) => Tls::Preferred,
            _ => Tls::Required {
                ca: servers.tls_ca.clone(),
                identity: servers.tls_cert.clone().zip(servers.tls_key.clone()),
                host_name: None,
                check_name: servers.tls_check_names,
            },
        };
        let credentials = Credentials {
            account: Account {
                user: servers.user.clone(),
                password: Secret::new(servers.password.reveal()),
                tls,
            },
            replication: Account::plain(&replication.user, replication.password.reveal()),
            channel_tls: replication.tls,
            channel_options: replication.tls_options(),
            listed: listed(name).iter().map(|entry| entry.server.clone()).collect(),
        };
        (name.to_owned(), Arc::new(credentials))
    };
    config.accounts().map(convert).collect()
}

/// Follows the configuration, the files and the clusters' choices. A server whose credentials have changed is read
/// at once, because logins that it has rejected would otherwise keep backing off.
pub(super) async fn follow(keyring: Arc<Keyring>, mut configs: watch::Receiver<Config>, actors: Actors) {
    let (mut config, mut last_errors) = (configs.borrow_and_update().clone(), Vec::new());
    let mut choices = actors.context.read(named_choices);
    loop {
        tokio::select! {
            () = tokio::time::sleep(POLL_INTERVAL) => {}
            Ok(()) = configs.changed() => config = configs.borrow_and_update().clone(),
        }
        let Ok((errors, reloaded)) = spawn_blocking(move || (config.reload_accounts(), config)).await else {
            return;
        };
        let errors: Vec<String> = errors.iter().map(ToString::to_string).collect();
        for why in errors.iter().filter(|why| !last_errors.contains(*why)) {
            tracing::warn!(why, "the passwords changed but cannot be used; the previous ones stay in use");
        }
        (config, last_errors) = (reloaded, errors);
        let (old, new) = (keyring.sets(), sets(&config));
        let old_choices = std::mem::replace(&mut choices, actors.context.read(named_choices));
        if old != new {
            keyring.replace(new.clone());
            tracing::info!("the passwords were reloaded");
        } else if old_choices == choices {
            continue;
        }
        let has_changed = |cluster: &&Cluster| {
            old.get(old_choices.get(&cluster.id).map_or(DEFAULT_SET, String::as_str))
                != new.get(set_of(cluster))
        };
        let servers = actors.context.read(|state| {
            state
                .clusters
                .values()
                .filter(has_changed)
                .flat_map(|cluster| cluster.members.keys().cloned())
                .collect()
        });
        actors.observer.inventory(servers).await;
    }
}

fn named_choices(state: &State) -> BTreeMap<ClusterId, String> {
    let choice = |cluster: &Cluster| cluster.credentials.clone().map(|name| (cluster.id.clone(), name));
    state.clusters.values().filter_map(choice).collect()
}
