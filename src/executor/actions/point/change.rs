//! Builds the CHANGE statement for a channel: chooses its options, credentials and TLS settings, and the fallback if
//! the source rejects them. An existing channel keeps every option that the statement does not name.

use std::{sync::Arc, time::Duration};

use super::tls;
use crate::{ExecutorContext, actions::filters::filter_statement, batch::StepRun};
use quorate_core::step::{SourceOptions, StepEnd};
use quorate_model::{
    channel_setup::{
        ASSIGN_GTIDS, BIND, CONNECT_RETRY, ChannelSetup, GET_PUBLIC_KEY, GTID_ONLY, RETRY_COUNT, Syntax,
    },
    facts::Channel,
    policy::Policy,
    replication_tls::{NoTls, ReplicationTls, TlsChoice, TlsOptions, VERIFY_NAME},
    server::Flavor,
};
use quorate_session::{
    Profile,
    channel_setups::{account_literals, from_status},
    keyring::Credentials,
    literal,
};

/// How many times a receiver with the policy's interval tries to reconnect: for one day, at one attempt per second.
const RETRIES: &str = "86400";
/// The number of retries with which MySQL 8.1 and later create a channel.
const STOCK_RETRIES: &str = "10";
/// The source accepts only encrypted connections.
const TLS_DEMANDED: u32 = 3159;
/// The source offers no TLS, or none that the replica accepts.
const TLS_FAILED: u32 = 2026;
/// The account or password is wrong, or the host is not allowed. 1698 and 4151 are MariaDB's. 1524 means
/// that the account's plugin is not loaded; MySQL 8.4 also reports it for some accounts that do not exist.
pub(in crate::actions) const DENIED: [u32; 6] = [1045, 1130, 1524, 1698, 4151, 3118];

/// The source, credentials and TLS settings that a channel is given.
pub(in crate::actions) struct ChannelSettings {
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
    /// Why the channel must not get this source.
    refusal: Option<NoTls>,
    /// Whether an unencrypted channel may switch to TLS if the source rejects it.
    may_encrypt: bool,
    /// The options that an existing channel has, or that a new one gets.
    setup: Option<ChannelSetup>,
    is_new: bool,
    /// The `SOURCE_BIND` of a sibling on the same host, and whether it is in use because the source rejected the host.
    bind: Option<(String, bool)>,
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
    pub(in crate::actions) async fn choose(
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
        let address = &run.target().address.clone();
        let mut setup = executor.about_channels(address, |known, member| match before {
            Some(_) => known.own(member),
            None => known.for_new_channel(member),
        });
        // The channel may be newer than the last inspection. Its options must not be mistaken for the defaults.
        if let (None, Some(channel)) = (&setup, before) {
            setup = read_setup(run, &channel.name).await?;
        }
        let tls = tls::choose(run, &source.source, offered, (before, setup.as_ref())).await?;
        let refusal = tls.as_ref().err().copied();
        let tls = tls.unwrap_or(TlsChoice { on: true, ..TlsChoice::default() });
        let bind = executor.about_channels(address, |known, member| {
            known.bind_on_same_host(member).filter(|_| before.is_none())
        });
        let proven =
            source_access.is_some_and(|source_access| source_access.replication.allows_replication());
        Ok(Self {
            sets_credentials: before.is_none(),
            account_is_verified: proven,
            account_fallback_tried: false,
            may_encrypt: !tls.on && tls_mode == ReplicationTls::Preferred && offered == Some(true),
            tls,
            setup,
            is_new: before.is_none(),
            bind: bind.map(|address| (address, false)),
            tls_mode,
            refusal,
            source: source.clone(),
            executor,
            credentials,
        })
    }

    /// Returns a reason to refuse if the channel needs TLS and the source has none. MariaDB's receiver might
    /// silently connect in clear text.
    pub(in crate::actions) fn refusal_reason(&self) -> Option<String> {
        self.refusal.map(|why| why.to_string())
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
        let is_denied = DENIED.contains(&error);
        if let Some((_, is_used @ false)) = self.bind.as_mut().filter(|_| is_denied) {
            *is_used = true;
            return Some(
                "the source rejected its address, so it now has the SOURCE_BIND of a sibling on its host",
            );
        }
        if is_denied && !self.sets_credentials && !self.account_fallback_tried {
            self.account_fallback_tried = true;
            // If the source rejects the configured account too, the channel keeps retrying with its own.
            self.sets_credentials =
                self.account_is_verified || self.executor.accepts_replica(&self.source.source).await;
            if self.sets_credentials {
                return Some(
                    "the source rejected its replication account, so it now uses the configured one",
                );
            }
        }
        if (is_denied || error == TLS_DEMANDED) && std::mem::take(&mut self.may_encrypt) {
            self.tls = TlsChoice::on_trial();
            return Some("the source rejected its unencrypted connection, so it now uses TLS");
        }
        self.tls = *self.tls.fallback.take_if(|_| error == TLS_FAILED)?;
        Some(match self.tls.on {
            true => "it does not verify its source, as before, because that failed with the CA in its ssl_ca",
            false => "it replicates unencrypted, as it did before, because TLS with the source failed",
        })
    }

    /// Returns the TLS and credential options. The password comes last, so that an error message that quotes
    /// the start of the statement cannot reveal it.
    fn security_options(&self, profile: &Profile) -> Vec<String> {
        let prefix = option_prefix(profile);
        let account = &self.credentials.replication;
        let mut parts = vec![format!("{prefix}_SSL={}", u8::from(self.tls.on))];
        parts.extend(tls_options(profile, &self.tls.options));
        // Without TLS `caching_sha2_password` needs the source's RSA key.
        let needs_key = !self.tls.on || self.is_new && self.option(GET_PUBLIC_KEY).is_some();
        if needs_key && has_rsa_keys(profile) {
            parts.push(format!("GET_{prefix}_PUBLIC_KEY=1"));
        }
        if let Some((address, true)) = &self.bind {
            parts.push(format!("{}={}", BIND.replace("SOURCE", prefix), literal(address)));
        }
        if self.sets_credentials {
            parts.push(format!("{prefix}_USER={}", literal(&account.user)));
            parts.push(format!("{prefix}_PASSWORD={}", literal(&account.password.expose())));
        }
        parts
    }

    fn option(&self, keyword: &str) -> Option<&str> {
        self.setup.as_ref()?.option(keyword)
    }

    /// Returns the options for the source's address, the heartbeat and reconnecting, and all others of a new channel.
    fn connection_options(&self, profile: &Profile, by_gtid: bool) -> Vec<String> {
        let (options, prefix) = (&self.source, option_prefix(profile));
        let seconds = options.heartbeat_ms as f64 / 1000.0;
        let mut parts = vec![
            format!("{prefix}_HOST={}", literal(&options.source.host)),
            format!("{prefix}_PORT={}", options.source.port),
            format!("{prefix}_HEARTBEAT_PERIOD={seconds:.3}"),
        ];
        let blank = ChannelSetup::new("", options.source.clone(), "");
        let mut named = self.setup.clone().filter(|_| self.is_new).unwrap_or(blank);
        named.options.remove(GET_PUBLIC_KEY);
        // The policy's default replaces only the servers' default interval, which is a minute.
        if self.option(CONNECT_RETRY).is_none()
            || options.connect_retry_s != Policy::default().connect_retry_s
        {
            named.options.insert(CONNECT_RETRY.to_owned(), options.connect_retry_s.to_string());
            // MariaDB uses `--master-retry-count`.
            if profile.flavor == Flavor::MySql
                && self.option(RETRY_COUNT).is_none_or(|count| count == STOCK_RETRIES)
            {
                named.options.insert(RETRY_COUNT.to_owned(), RETRIES.to_owned());
            }
        }
        parts.extend(setup_options(profile, &named, by_gtid));
        parts
    }

    /// Returns the complete statement for replicating from binlog coordinates.
    pub(in crate::actions) fn change_by_position(
        &self,
        profile: &Profile,
        name: &str,
        (file, position): (&str, u64),
    ) -> String {
        let prefix = option_prefix(profile);
        let mut parts = self.connection_options(profile, false);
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
    pub(in crate::actions) fn change_by_gtid(
        &self,
        profile: &Profile,
        name: &str,
        keep_applier: bool,
    ) -> String {
        let prefix = option_prefix(profile);
        let mut parts = self.connection_options(profile, true);
        match profile.flavor {
            Flavor::MySql if keep_applier => {}
            Flavor::MySql => parts.push(format!("{prefix}_AUTO_POSITION=1")),
            Flavor::MariaDb => parts.push("MASTER_USE_GTID=slave_pos".to_owned()),
        }
        parts.extend(self.security_options(profile));
        statement(profile, name, &parts)
    }

    /// Returns the statement that gives a new channel the filters which MySQL removed with the earlier one.
    pub(super) fn restore_filters(&self, profile: &Profile, name: &str) -> Option<String> {
        let has_channel_filters = profile.flavor == Flavor::MySql && !profile.is_before_mysql_8();
        filter_statement(
            self.setup.as_ref().filter(|it| self.is_new && has_channel_filters && it.name == name)?,
        )
    }

    /// Returns the statement that changes only the TLS and credential options of an existing channel.
    pub(super) fn change_security_options(&self, profile: &Profile, name: &str) -> String {
        partial_statement(profile, name, self.security_options(profile), Some(self.source.heartbeat_ms))
    }
}

/// Reads the options that a channel's status shows.
pub(in crate::actions) async fn read_setup(
    run: &mut StepRun<'_>,
    name: &str,
) -> Result<Option<ChannelSetup>, StepEnd> {
    let status = run.query(&run.syntax()?.status(name)).await?;
    Ok(status.first().and_then(|set| from_status(&set.first()?)))
}

fn has_rsa_keys(profile: &Profile) -> bool {
    profile.flavor == Flavor::MySql && !profile.is_before_mysql_8()
}

/// Returns the TLS options as they are written in a statement. During an upgrade, they may come from a newer server.
pub(in crate::actions) fn tls_options(profile: &Profile, options: &TlsOptions) -> Vec<String> {
    let prefix = option_prefix(profile);
    let known = options.iter().filter(|(name, _)| has_rsa_keys(profile) || *name != "PUBLIC_KEY_PATH");
    let written = known.map(|(name, value)| match name.as_str() {
        VERIFY_NAME => format!("{prefix}_{name}={}", u8::from(value == "1")),
        _ => format!("{prefix}_{name}={}", literal(value)),
    });
    written.collect()
}

/// Returns the other options of a channel as they are written in a statement, as far as the server's version and the way of
/// positioning allow them.
pub(in crate::actions) fn setup_options(
    profile: &Profile,
    setup: &ChannelSetup,
    by_gtid: bool,
) -> Vec<String> {
    let allowed = setup.set_options().filter(|(option, _)| match (option.keyword, profile.flavor) {
        (RETRY_COUNT, Flavor::MariaDb) => profile.version.at_least((12, 0, 0)),
        (keyword, _) => {
            keyword != if by_gtid { ASSIGN_GTIDS } else { GTID_ONLY }
                && profile.version.at_least(option.since)
        }
    });
    let written = allowed.map(|(option, value)| {
        let is_all = |is_allowed: fn(char) -> bool| value.chars().all(is_allowed);
        let value = match option.syntax {
            Syntax::Word | Syntax::Switch if is_all(|c| c.is_ascii_alphanumeric()) => value.to_owned(),
            Syntax::Numbers if is_all(|c| c.is_ascii_digit() || ", ".contains(c)) => format!("({value})"),
            Syntax::Account => <[String; 2]>::from(account_literals(value)).join("@"),
            Syntax::Text if option.keyword == ASSIGN_GTIDS && value == "LOCAL" => value.to_owned(),
            _ => literal(value),
        };
        format!("{}={value}", option.keyword.replace("SOURCE", option_prefix(profile)))
    });
    written.collect()
}

fn has_source_keywords(profile: &Profile) -> bool {
    profile.flavor == Flavor::MySql && profile.version.at_least((8, 0, 23))
}

/// Returns the prefix of the channel options: `SOURCE` or `MASTER`.
pub(in crate::actions) fn option_prefix(profile: &Profile) -> &'static str {
    if has_source_keywords(profile) { "SOURCE" } else { "MASTER" }
}

/// Returns the statement that changes some options of a channel. On MariaDB it also names the heartbeat period,
/// which would otherwise return to its default.
pub(in crate::actions) fn partial_statement(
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
pub(in crate::actions) fn statement(profile: &Profile, name: &str, parts: &[String]) -> String {
    let (list, name) = (parts.join(", "), literal(name));
    match profile.flavor {
        Flavor::MySql if has_source_keywords(profile) => {
            format!("CHANGE REPLICATION SOURCE TO {list} FOR CHANNEL {name}")
        }
        Flavor::MySql => format!("CHANGE MASTER TO {list} FOR CHANNEL {name}"),
        Flavor::MariaDb => format!("CHANGE MASTER {name} TO {list}"),
    }
}
