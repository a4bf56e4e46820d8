//! The statement that points a channel: which credentials and which encryption it is given, and what is tried next where the source
//! refuses them.

use std::sync::Arc;

use crate::{
    core::{step::SourceOptions, structure::Target},
    executor::ExecutorOptions,
    model::{
        facts::Channel,
        replication_tls::{self, Choice, Known, ReplicationTls},
        server::Flavor,
    },
    session::{Profile, access, literal},
};

/// A receiver tries to reconnect this often before it gives up for good (a day at one second).
const RETRY_COUNT: u64 = 86_400;
/// The source offers no TLS, or none that the replica accepts.
const TLS_FAILED: u32 = 2026;
/// Account or password is wrong, or the host is not let in (1698, 4151: MariaDB).
const DENIED: [u32; 5] = [1045, 1130, 1698, 4151, 3118];

/// What a channel is given, beside the address of its source.
pub(super) struct Given {
    executor: Arc<ExecutorOptions>,
    source: SourceOptions,
    /// Whether it gets the account of this node's file; else it keeps its own.
    credentials: bool,
    /// Whether that account was seen to be let in by the source.
    proven: bool,
    /// Whether it was looked for another account already.
    tried: bool,
    tls: Choice,
    wish: ReplicationTls,
    /// Whether the source is known to offer no TLS.
    bare: bool,
}

impl Given {
    /// A replica keeps the credentials it has, which worked: only where the source refuses them is it given others. So none that
    /// is wrong ever stops a replica that could go on. A server without a channel has none to keep.
    pub(super) async fn choose(
        executor: Arc<ExecutorOptions>,
        target: &Target,
        source: &SourceOptions,
        before: Option<&Channel>,
    ) -> Self {
        let channels = &executor.channels;
        let of_source = channels.known.of(&source.source);
        let offered = match &of_source {
            Some(of_source) => Some(of_source.offers_tls),
            None => access::offers_tls(&source.source, &executor.account, executor.node).await,
        };
        let wish = channels.wish_for(&target.server);
        let options_before = channels.known.tls_options(&target.address, &source.source);
        let known = Known { offered, in_use: before.map(|channel| channel.tls), before: options_before };
        let proven = of_source.is_some_and(|of_source| of_source.replication.serves());
        Self {
            credentials: before.is_none(),
            proven,
            tried: false,
            tls: replication_tls::choose(wish, &known, &channels.options),
            wish,
            bare: offered == Some(false),
            source: source.clone(),
            executor,
        }
    }

    /// Why it may not be pointed there at all. MariaDB's receiver would go on in clear text, though it is told to use TLS.
    pub(super) fn forbidden(&self) -> Option<&'static str> {
        let forbidden = self.bare && self.wish == ReplicationTls::Required;
        forbidden
            .then_some("replication is to be encrypted (`replication_tls`), and the source offers no TLS")
    }

    /// Whether a channel that runs is encrypted as is demanded.
    pub(super) fn suits(&self, channel: &Channel) -> bool {
        self.wish != ReplicationTls::Required || channel.tls
    }

    /// It gets the account of this node's file, if the source lets that in now.
    pub(super) async fn renew(&mut self) -> bool {
        let (account, node) = (self.executor.as_replicas(), self.executor.node);
        self.credentials = access::lets_in(&self.source.source, &account, node).await;
        self.credentials
    }

    /// What is given instead after the receiver's `error`, once; with a note on it.
    pub(super) async fn instead(&mut self, error: u32) -> Option<&'static str> {
        if DENIED.contains(&error) && !self.credentials && !self.tried {
            self.tried = true;
            let (account, node) = (self.executor.as_replicas(), self.executor.node);
            // Where it is not let in either, the channel goes on trying with its own.
            self.credentials = self.proven || access::lets_in(&self.source.source, &account, node).await;
            return self
                .credentials
                .then_some("the source refused the account it had: it was given the one of the node's file");
        }
        let encrypted = self.tls.on != Some(false);
        if error != TLS_FAILED || !encrypted || self.wish != ReplicationTls::Preferred {
            return None;
        }
        // What is known of the source may be older than its last start.
        let (account, node) = (&self.executor.account, self.executor.node);
        let gone = access::offers_tls(&self.source.source, account, node).await == Some(false);
        if !gone && !self.tls.may_fall_back {
            return None;
        }
        self.tls = Choice { on: Some(false), ..Choice::default() };
        Some(match gone {
            true => "it replicates in clear text: the source offers no TLS",
            false => "it replicates in clear text, as before: TLS with the source failed",
        })
    }

    /// The options of the statement, those of the source's address left out. The password is in them and nowhere else, last, so that no
    /// error message that repeats the beginning reaches it.
    fn parts(&self, flavor: Flavor, noun: &str) -> Vec<String> {
        let account = &self.executor.replication;
        let mut parts = Vec::new();
        if let Some(on) = self.tls.on {
            parts.push(format!("{noun}_SSL={}", u8::from(on)));
        }
        for (name, value) in &self.tls.options {
            parts.push(match name.as_str() {
                "SSL_VERIFY_SERVER_CERT" => format!("{noun}_{name}={}", u8::from(value == "1")),
                _ => format!("{noun}_{name}={}", literal(value)),
            });
        }
        if flavor == Flavor::MySql {
            // Without TLS `caching_sha2_password` needs the source's RSA key.
            parts.push(format!("GET_{noun}_PUBLIC_KEY=1"));
        }
        if self.credentials {
            parts.push(format!("{noun}_USER={}", literal(&account.user)));
            parts.push(format!("{noun}_PASSWORD={}", literal(&account.password.expose())));
        }
        parts
    }

    /// Where the source is, and how it is kept.
    fn source(&self, noun: &str) -> Vec<String> {
        let options = &self.source;
        let seconds = options.heartbeat_ms as f64 / 1000.0;
        vec![
            format!("{noun}_HOST={}", literal(&options.source.host)),
            format!("{noun}_PORT={}", options.source.port),
            format!("{noun}_HEARTBEAT_PERIOD={seconds:.3}"),
            format!("{noun}_CONNECT_RETRY={}", options.connect_retry_s),
        ]
    }

    /// The whole of the channel's options, from a place in the source's binlogs on.
    pub(super) fn change_to(&self, profile: &Profile, name: &str, (file, position): (&str, u64)) -> String {
        let noun = noun(profile);
        let mut parts = self.source(noun);
        parts.extend([format!("{noun}_LOG_FILE={}", literal(file)), format!("{noun}_LOG_POS={position}")]);
        parts.push(match profile.flavor {
            Flavor::MySql => format!("{noun}_AUTO_POSITION=0"),
            Flavor::MariaDb => "MASTER_USE_GTID=no".to_owned(),
        });
        parts.extend(self.parts(profile.flavor, noun));
        statement(profile, name, &parts)
    }

    /// The whole of the channel's options.
    pub(super) fn change(&self, profile: &Profile, name: &str, keep_applier: bool) -> String {
        let noun = noun(profile);
        let mut parts = self.source(noun);
        match profile.flavor {
            Flavor::MySql => {
                parts.push(format!("{noun}_RETRY_COUNT={RETRY_COUNT}"));
                if !keep_applier {
                    parts.push(format!("{noun}_AUTO_POSITION=1"));
                }
            }
            // MariaDB's receiver retries `--master-retry-count` times; no option of CHANGE MASTER before 12.
            Flavor::MariaDb => parts.push("MASTER_USE_GTID=slave_pos".to_owned()),
        }
        parts.extend(self.parts(profile.flavor, noun));
        statement(profile, name, &parts)
    }

    /// Of a channel that is pointed already: what it is given, and nothing of its source.
    pub(super) fn correct(&self, profile: &Profile, name: &str) -> String {
        statement(profile, name, &self.parts(profile.flavor, noun(profile)))
    }
}

fn is_new(profile: &Profile) -> bool {
    profile.flavor == Flavor::MySql && profile.version.at_least((8, 0, 23))
}

/// Returns the word for a source in the options of a channel.
pub(in crate::executor::actions) fn noun(profile: &Profile) -> &'static str {
    if is_new(profile) { "SOURCE" } else { "MASTER" }
}

/// Returns the statement that changes a channel.
pub(in crate::executor::actions) fn statement(profile: &Profile, name: &str, parts: &[String]) -> String {
    let (list, name) = (parts.join(", "), literal(name));
    match profile.flavor {
        Flavor::MySql if is_new(profile) => format!("CHANGE REPLICATION SOURCE TO {list} FOR CHANNEL {name}"),
        Flavor::MySql => format!("CHANGE MASTER TO {list} FOR CHANNEL {name}"),
        Flavor::MariaDb => format!("CHANGE MASTER {name} TO {list}"),
    }
}
