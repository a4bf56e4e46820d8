//! The named sets of credentials, and the reading of all user names and passwords from their files.

use std::path::PathBuf;

use serde::Deserialize;

use super::{Config, ConfigError, ConfigSource, ListedServer, Replication, Servers, secret};
use quorate_model::access::DEFAULT_SET;

/// The accounts of some clusters. A cluster gets them with `quorate discover --credentials NAME`.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CredentialSet {
    /// Replaces the top-level `[servers]`, and has the same keys.
    pub servers: Servers,
    /// Replaces the top-level `[replication]`, and has the same keys.
    pub replication: Replication,
    /// Like the top-level `discover`, for clusters that get these accounts. Default none.
    #[serde(default)]
    pub discover: Vec<ListedServer>,
}

impl CredentialSet {
    /// Returns a set that discovers nothing by itself.
    pub fn new(servers: Servers, replication: Replication) -> Self {
        Self { servers, replication, discover: Vec::new() }
    }
}

/// Returns the text with which the keys of a set begin.
pub(super) fn key_prefix(name: &str) -> String {
    match name {
        DEFAULT_SET => String::new(),
        _ => format!("credentials.{name}."),
    }
}

impl Config {
    /// Returns the name and the two sections of every set, including the default one.
    pub fn accounts(&self) -> impl Iterator<Item = (&str, &Servers, &Replication)> {
        let named =
            self.credentials.iter().map(|(name, set)| (name.as_str(), &set.servers, &set.replication));
        std::iter::once((DEFAULT_SET, &self.servers, &self.replication)).chain(named)
    }

    pub(super) fn accounts_mut(&mut self) -> impl Iterator<Item = (&str, &mut Servers, &mut Replication)> {
        let named = self.credentials.iter_mut();
        let named = named.map(|(name, set)| (name.as_str(), &mut set.servers, &mut set.replication));
        std::iter::once((DEFAULT_SET, &mut self.servers, &mut self.replication)).chain(named)
    }

    /// Returns a warning for each set that verifies no server although `[servers]` does.
    pub(super) fn plaintext_sets(&self) -> impl Iterator<Item = String> {
        let plain = self
            .credentials
            .iter()
            .filter(|(_, set)| set.servers.tls_ca.is_none() && self.servers.tls_ca.is_some());
        plain.map(|(name, _)| {
            format!(
                "`[credentials.{name}.servers]` does not verify its servers, because a set inherits nothing from `[servers]`: \
                 add `tls = \"required\"` and `tls_ca` to it"
            )
        })
    }

    /// Returns the entries of all `discover` lists, each with the name of its set.
    pub fn listed_servers(&self) -> Vec<(ListedServer, Option<String>)> {
        let named = self.credentials.iter().map(|(name, set)| (&set.discover, Some(name)));
        let lists = std::iter::once((&self.discover, None)).chain(named);
        lists
            .flat_map(|(list, name)| list.iter().map(move |listed| (listed.clone(), name.cloned())))
            .collect()
    }

    /// Reads all user names and passwords again. Returns the error of each set that keeps its previous ones.
    pub fn reload_accounts(&mut self) -> Vec<ConfigError> {
        self.load_accounts(&ConfigSource::default())
    }

    pub(super) fn load_accounts(&mut self, source: &ConfigSource<'_>) -> Vec<ConfigError> {
        let load = |(name, own, replica): (&str, &mut Servers, &mut Replication)| {
            let [servers, replication] = ["servers", "replication"].map(|section| key_prefix(name) + section);
            let user = |section: &str, file: &Option<PathBuf>, user: &String| match file {
                Some(file) => secret::first_line(source, &format!("{section}.user_file"), file, "user name"),
                None => Ok(user.clone()),
            };
            (own.user, own.password, replica.user, replica.password) = (
                user(&servers, &own.user_file, &own.user)?,
                secret::load(source, &servers, &own.password_file, &own.password_env)?,
                user(&replication, &replica.user_file, &replica.user)?,
                secret::load(source, &replication, &replica.password_file, &replica.password_env)?,
            );
            Ok(())
        };
        self.accounts_mut().map(load).filter_map(Result::err).collect()
    }
}
