//! Builds the CHANGE statement for a channel: chooses its credentials and TLS settings, and the fallback if
//! the source rejects them.

use std::{sync::Arc, time::Duration};

use crate::{
    core::step::{SourceOptions, StepEnd},
    executor::{ExecutorContext, batch::StepRun},
    model::{
        facts::Channel,
        replication_tls::{self, ReplicationTls, TlsChoice, TlsContext},
        server::Flavor,
    },
    session::{Profile, keyring::Credentials, literal},
};

/// How many times a receiver tries to reconnect before it gives up: one day, at one attempt per second.
const RETRY_COUNT: u64 = 86_400;
/// The source offers no TLS, or none that the replica accepts.
const TLS_FAILED: u32 = 2026;
/// The account or password is wrong, or the host is not allowed. 1698 and 4151 are MariaDB's. 1524 means
/// that the account's plugin is not loaded; MySQL 8.4 also reports it for some accounts that do not exist.
const DENIED: [u32; 6] = [1045, 1130, 1524, 1698, 4151, 3118];

/// The source, credentials and TLS settings that a channel is given.
pub(in crate::executor::actions) struct ChannelSettings {
    executor: Arc<ExecutorContext>,
    credentials: Arc<Credentials>,
    source: SourceOptions,
    /// Whether the channel gets the account from this node's configuration file instead of keeping its own.
    sets_credentials: bool,
    /// Whether the source is known to accept that account.
    account_is_verified: bool,
    /// Whether falling back to that account has already been considered.
    account_fallback_tried: bool,
    tls: TlsChoice,
    tls_mode: ReplicationTls,
    /// Whether the source is known to offer no TLS.
    source_lacks_tls: bool,
}

impl ChannelSettings {
    /// Returns how long a receiver may go on failing to reach its source, which is time for two more attempts. A longer
    /// wait would keep a failover from replacing a candidate that has died.
    pub(super) fn reconnect_wait(&self) -> Duration {
        Duration::from_secs(self.source.connect_retry_s.saturating_mul(2).min(60))
            + Duration::from_millis(500)
    }

    /// Chooses the settings. A replica keeps its existing credentials unless the source rejects them, so that
    /// a wrong account in the configuration file never breaks working replication. A server without a channel
    /// gets the configured account.
    pub(in crate::executor::actions) async fn choose(
        run: &mut StepRun<'_>,
        source: &SourceOptions,
        before: Option<&Channel>,
    ) -> Result<Self, StepEnd> {
        let (executor, credentials, tls_mode) = (run.options.clone(), run.credentials()?, run.tls_mode()?);
        let channels = &executor.channels;
        let source_access = channels.known.get(&source.source);
        let offered = match &source_access {
            Some(source_access) => Some(source_access.offers_tls),
            None => executor.offers_tls(&source.source).await,
        };
        let options_before = channels.known.tls_options(&run.target().address, &source.source);
        let known = TlsContext { offered, in_use: before.map(|channel| channel.tls), before: options_before };
        let proven =
            source_access.is_some_and(|source_access| source_access.replication.allows_replication());
        Ok(Self {
            sets_credentials: before.is_none(),
            account_is_verified: proven,
            account_fallback_tried: false,
            tls: replication_tls::choose(tls_mode, &known, &credentials.channel_options),
            tls_mode,
            source_lacks_tls: offered == Some(false),
            source: source.clone(),
            executor,
            credentials,
        })
    }

    /// Returns a reason to refuse if TLS is required and the source has none. MariaDB's receiver would
    /// silently connect in clear text.
    pub(in crate::executor::actions) fn refusal_reason(&self) -> Option<&'static str> {
        let forbidden = self.source_lacks_tls && self.tls_mode == ReplicationTls::Required;
        forbidden.then_some("replication_tls requires encryption, but the source does not offer TLS")
    }

    /// Returns whether a running channel meets the TLS requirement.
    pub(super) fn tls_is_satisfied_by(&self, channel: &Channel) -> bool {
        self.tls_mode != ReplicationTls::Required || channel.tls
    }

    /// Switches to the configured account if the source accepts it now, and returns whether it does.
    pub(super) async fn renew(&mut self) -> bool {
        self.sets_credentials = self.executor.accepts_replica(&self.source.source).await;
        self.sets_credentials
    }

    /// Switches to a fallback for the receiver's `error`, if there is an unused one, and returns a note about
    /// it.
    pub(super) async fn fall_back(&mut self, error: u32) -> Option<&'static str> {
        if DENIED.contains(&error) && !self.sets_credentials && !self.account_fallback_tried {
            self.account_fallback_tried = true;
            // If the source rejects the configured account too, the channel keeps retrying with its own.
            self.sets_credentials =
                self.account_is_verified || self.executor.accepts_replica(&self.source.source).await;
            return self
                .sets_credentials
                .then_some("the source rejected its replication account, so it now uses the configured one");
        }
        let encrypted = self.tls.on != Some(false);
        if error != TLS_FAILED || !encrypted || self.tls_mode != ReplicationTls::Preferred {
            return None;
        }
        // The cached information may predate the source's last restart.
        let tls_is_gone = self.executor.offers_tls(&self.source.source).await == Some(false);
        if !tls_is_gone && !self.tls.may_fall_back {
            return None;
        }
        self.tls = TlsChoice { on: Some(false), ..TlsChoice::default() };
        Some(match tls_is_gone {
            true => "it replicates unencrypted, because the source does not offer TLS",
            false => "it replicates unencrypted, as it did before, because TLS with the source failed",
        })
    }

    /// Returns the TLS and credential options. The password comes last, so that an error message that quotes
    /// the start of the statement cannot reveal it.
    fn security_options(&self, profile: &Profile) -> Vec<String> {
        let prefix = option_prefix(profile);
        let has_rsa_keys = profile.flavor == Flavor::MySql && !profile.is_before_mysql_8();
        let account = &self.credentials.replication;
        let mut parts = Vec::new();
        if let Some(on) = self.tls.on {
            parts.push(format!("{prefix}_SSL={}", u8::from(on)));
        }
        // During an upgrade, the options may have been copied from a newer server.
        for (name, value) in
            self.tls.options.iter().filter(|(name, _)| has_rsa_keys || *name != "PUBLIC_KEY_PATH")
        {
            parts.push(match name.as_str() {
                "SSL_VERIFY_SERVER_CERT" => format!("{prefix}_{name}={}", u8::from(value == "1")),
                _ => format!("{prefix}_{name}={}", literal(value)),
            });
        }
        if has_rsa_keys {
            // Without TLS `caching_sha2_password` needs the source's RSA key.
            parts.push(format!("GET_{prefix}_PUBLIC_KEY=1"));
        }
        if self.sets_credentials {
            parts.push(format!("{prefix}_USER={}", literal(&account.user)));
            parts.push(format!("{prefix}_PASSWORD={}", literal(&account.password.expose())));
        }
        parts
    }

    /// Returns the options for the source's address, the heartbeat and reconnecting.
    fn connection_options(&self, profile: &Profile) -> Vec<String> {
        let (options, prefix) = (&self.source, option_prefix(profile));
        let seconds = options.heartbeat_ms as f64 / 1000.0;
        let mut parts = vec![
            format!("{prefix}_HOST={}", literal(&options.source.host)),
            format!("{prefix}_PORT={}", options.source.port),
            format!("{prefix}_HEARTBEAT_PERIOD={seconds:.3}"),
            format!("{prefix}_CONNECT_RETRY={}", options.connect_retry_s),
        ];
        // MariaDB uses `--master-retry-count`. CHANGE MASTER has no such option before version 12.
        parts
            .extend((profile.flavor == Flavor::MySql).then(|| format!("{prefix}_RETRY_COUNT={RETRY_COUNT}")));
        parts
    }

    /// Returns the complete statement for replicating from binlog coordinates.
    pub(in crate::executor::actions) fn change_by_position(
        &self,
        profile: &Profile,
        name: &str,
        (file, position): (&str, u64),
    ) -> String {
        let prefix = option_prefix(profile);
        let mut parts = self.connection_options(profile);
        parts
            .extend([format!("{prefix}_LOG_FILE={}", literal(file)), format!("{prefix}_LOG_POS={position}")]);
        parts.push(match profile.flavor {
            Flavor::MySql => format!("{prefix}_AUTO_POSITION=0"),
            Flavor::MariaDb => "MASTER_USE_GTID=no".to_owned(),
        });
        parts.extend(self.security_options(profile));
        statement(profile, name, &parts)
    }

    /// Returns the complete statement for replicating by GTID.
    pub(super) fn change_by_gtid(&self, profile: &Profile, name: &str, keep_applier: bool) -> String {
        let prefix = option_prefix(profile);
        let mut parts = self.connection_options(profile);
        match profile.flavor {
            Flavor::MySql if keep_applier => {}
            Flavor::MySql => parts.push(format!("{prefix}_AUTO_POSITION=1")),
            Flavor::MariaDb => parts.push("MASTER_USE_GTID=slave_pos".to_owned()),
        }
        parts.extend(self.security_options(profile));
        statement(profile, name, &parts)
    }

    /// Returns the statement that changes only the TLS and credential options of an existing channel.
    pub(super) fn change_security_options(&self, profile: &Profile, name: &str) -> String {
        partial_statement(profile, name, self.security_options(profile), Some(self.source.heartbeat_ms))
    }
}

fn has_source_keywords(profile: &Profile) -> bool {
    profile.flavor == Flavor::MySql && profile.version.at_least((8, 0, 23))
}

/// Returns the prefix of the channel options: `SOURCE` or `MASTER`.
pub(in crate::executor::actions) fn option_prefix(profile: &Profile) -> &'static str {
    if has_source_keywords(profile) { "SOURCE" } else { "MASTER" }
}

/// Returns the statement that changes some options of a channel. On MariaDB it also names the heartbeat period,
/// which would otherwise return to its default.
pub(in crate::executor::actions) fn partial_statement(
    profile: &Profile,
    name: &str,
    mut parts: Vec<String>,
    heartbeat_ms: Option<u64>,
) -> String {
    let heartbeat_ms = heartbeat_ms.filter(|_| profile.flavor == Flavor::MariaDb);
    parts.extend(heartbeat_ms.map(|ms| format!("MASTER_HEARTBEAT_PERIOD={:.3}", ms as f64 / 1000.0)));
    statement(profile, name, &parts)
}

/// Returns the statement that changes a channel.
pub(in crate::executor::actions) fn statement(profile: &Profile, name: &str, parts: &[String]) -> String {
    let (list, name) = (parts.join(", "), literal(name));
    match profile.flavor {
        Flavor::MySql if has_source_keywords(profile) => {
            format!("CHANGE REPLICATION SOURCE TO {list} FOR CHANNEL {name}")
        }
        Flavor::MySql => format!("CHANGE MASTER TO {list} FOR CHANNEL {name}"),
        Flavor::MariaDb => format!("CHANGE MASTER {name} TO {list}"),
    }
}
