//! Resolves the sinks that the policy names to the commands, webhooks and stores in this node's configuration
//! file.

use std::{
    collections::BTreeMap,
    sync::{Arc, PoisonError, RwLock},
    time::Duration,
};

use futures::future::{BoxFuture, FutureExt as _};

use crate::base::ports::HookResult;
use quorate_config::{self as config, Config};
use quorate_core::publish::Notification;
use quorate_model::{
    shell,
    sinks::{Destination, Primary, Sink},
};
use quorate_publish::{
    DeliveryError,
    command::{self, Inheritance, Program},
    store::{Confirm, ENDPOINT_TIMEOUT, Kind, Store, StoreClient},
    webhook::{Message, WebhookClient},
};

/// The transport that delivers events to sinks. Dropping a returned future cancels the delivery.
pub trait SinkTransport: Send + Sync + 'static {
    /// Makes one attempt to deliver an event to a sink. An error says whether and when a retry can succeed.
    fn deliver(
        &self,
        sink: &Sink,
        notification: Notification,
    ) -> BoxFuture<'static, Result<(), DeliveryError>>;
    /// Corrects a store's entries for a primary, even if another program changed them. It writes only if
    /// `confirm` succeeds.
    fn keep(&self, sink: &Sink, primary: Primary, confirm: Confirm) -> BoxFuture<'_, Result<(), String>>;
}

/// The commands, webhooks and stores of this node's configuration file.
#[derive(Default)]
pub struct SinkEndpoints(RwLock<Arc<Endpoints>>);

/// The result of one reading of the file. An attempt that is running keeps the definitions that it started
/// with.
#[derive(Default)]
struct Endpoints {
    commands: BTreeMap<String, Vec<String>>,
    inheritance: Inheritance,
    webhooks: BTreeMap<String, (config::Webhook, WebhookClient)>,
    stores: BTreeMap<String, StoreClient>,
    /// This node's host name, as passed to orchestrator-style hooks.
    host: String,
}

impl SinkEndpoints {
    pub fn from_config(config: &Config) -> Self {
        Self(RwLock::new(Arc::new(Endpoints::from_config(config))))
    }

    /// Replaces all definitions with those of a file that was read again.
    pub fn reload(&self, config: &Config) {
        let endpoints = Arc::new(Endpoints::from_config(config));
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = endpoints;
    }

    fn current(&self) -> Arc<Endpoints> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns whether the file defines everything that a destination names.
    pub fn defines(&self, destination: &Destination) -> bool {
        let endpoints = self.current();
        match destination {
            Destination::Command(name) => endpoints.commands.contains_key(name),
            Destination::Webhook(name) => endpoints.webhooks.contains_key(name),
            Destination::Store(name) => endpoints.stores.contains_key(name),
            Destination::Hooks(hooks) => {
                hooks.iter().all(|hook| endpoints.commands.contains_key(&hook.command))
            }
        }
    }

    /// Runs a command as a hook. Its exit status decides the result.
    pub fn run_hook(&self, name: &str, event: Notification) -> BoxFuture<'static, HookResult> {
        let (endpoints, name) = (self.current(), name.to_owned());
        async move {
            match endpoints.run(&name, event).await {
                Ok(Ok(())) => HookResult::Yes,
                Ok(Err(why)) => HookResult::No(why),
                Err(why) => HookResult::Nothing(why),
            }
        }
        .boxed()
    }
}

impl Endpoints {
    fn from_config(config: &Config) -> Self {
        let stores = config.stores.iter().map(|(name, store)| (name.clone(), store_client(store)));
        let webhooks = config.webhooks.iter().map(|(name, hook)| {
            let headers = hook.headers.clone().into_iter().collect();
            let client = WebhookClient::new(headers, hook.headers_file.clone(), hook.login_file.clone());
            (name.clone(), (hook.clone(), client))
        });
        let passwords = config.accounts().flat_map(|(_, servers, replication)| {
            servers.password_env.iter().chain(&replication.password_env)
        });
        let inheritance = match config.commands_inherit {
            true => Inheritance::All { except: passwords.cloned().collect() },
            false => Inheritance::Minimal,
        };
        Self {
            commands: config.commands.clone(),
            inheritance,
            webhooks: webhooks.collect(),
            stores: stores.collect(),
            host: config.listen.client_advertised().host.clone(),
        }
    }

    fn undefined_error(&self, section: &str, name: &str) -> String {
        format!("`[{section}]` in the configuration file of the node on {} has no `{name}`", self.host)
    }

    /// Runs a command. The outer error means that it has no exit status.
    async fn run(&self, name: &str, notification: Notification) -> Result<Result<(), String>, String> {
        command::run_for_status(self.program(name, notification)?, self.inheritance.clone()).await
    }

    fn program(&self, name: &str, mut notification: Notification) -> Result<Program, String> {
        let Some(argv @ [path, ..]) = self.commands.get(name).map(Vec::as_slice) else {
            return Err(self.undefined_error("commands", name));
        };
        notification.names.set_node_host(&self.host);
        let Notification { event, names, .. } = &notification;
        let mut environment: Vec<(String, String)> =
            names.environment().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let (script, is_forwarded) = (shell::script_index(argv), shell::forwards_to_shell(argv));
        let mut arguments = Vec::new();
        for (index, argument) in argv.iter().enumerate().skip(1) {
            if is_forwarded {
                arguments.push(names.fill(argument, shell::sanitize));
            } else if script == Some(index) {
                // A shell would execute a value that is pasted into its script, so the script refers to
                // variables instead.
                let bound = shell::bind(argument, |name| names.value(name).map(str::to_owned));
                arguments.push(if shell::is_shell(path) {
                    bound.script.clone()
                } else {
                    bound.self_contained()
                });
                environment.extend(bound.variables);
            } else {
                arguments.push(names.fill(argument, str::to_owned));
            }
        }
        let input = serde_json::to_vec(event).map_err(|error| error.to_string())?;
        Ok(Program { path: path.into(), arguments, environment, input })
    }

    async fn post(&self, name: &str, mut notification: Notification) -> Result<(), DeliveryError> {
        let (hook, client) = self.webhooks.get(name).ok_or_else(|| self.undefined_error("webhooks", name))?;
        notification.names.set_node_host(&self.host);
        let body = match &hook.body {
            Some(body) => notification.names.fill(body, escape_json).into_bytes(),
            None => serde_json::to_vec(&notification.event).map_err(|error| error.to_string())?,
        };
        let (url, secret, ca) = (hook.url.clone(), hook.secret_file.clone(), hook.ca.clone());
        client.post(Message { url, key: notification.event.key, body, secret, ca }).await
    }

    async fn publish(
        &self,
        name: &str,
        primary: Option<Primary>,
        confirm: Option<&Confirm>,
    ) -> Result<(), String> {
        let store = self.stores.get(name).ok_or_else(|| self.undefined_error("stores", name))?;
        if let Some(primary) = primary
            && store.publish_confirmed(&primary, confirm).await?
        {
            tracing::info!(cluster = primary.cluster, primary = %primary.address, "wrote the cluster's primary to the store");
        }
        Ok(())
    }
}

fn store_client(store: &config::Store) -> StoreClient {
    let (kind, urls) = match store.etcd.is_empty() {
        false => (Kind::Etcd, store.etcd.clone()),
        true => (Kind::Consul, store.consul.clone()),
    };
    let (prefix, login, ca) = (store.prefix.clone(), store.login_file.clone(), store.ca.clone());
    let timeout = store.endpoint_timeout_ms.map_or(ENDPOINT_TIMEOUT, Duration::from_millis);
    StoreClient::new(Store { kind, urls, prefix, login, ca }, store.certificate(), timeout)
}

/// Escapes a value for use inside a JSON string.
fn escape_json(value: &str) -> String {
    let quoted = serde_json::Value::from(value).to_string();
    quoted[1..quoted.len() - 1].to_owned()
}

impl SinkTransport for SinkEndpoints {
    fn deliver(
        &self,
        sink: &Sink,
        notification: Notification,
    ) -> BoxFuture<'static, Result<(), DeliveryError>> {
        let (endpoints, to) = (self.current(), sink.to.clone());
        async move {
            match &to {
                Destination::Command(name) => Ok(endpoints.run(name, notification).await??),
                Destination::Webhook(name) => endpoints.post(name, notification).await,
                Destination::Store(name) => Ok(endpoints.publish(name, notification.primary, None).await?),
                Destination::Hooks(_) => {
                    Err("a hook list is delivered one command at a time".to_owned().into())
                }
            }
        }
        .boxed()
    }

    /// Calls `confirm` only if the entries are wrong, so a sweep of a correct store costs the other nodes nothing.
    fn keep(&self, sink: &Sink, primary: Primary, confirm: Confirm) -> BoxFuture<'_, Result<(), String>> {
        let (endpoints, name) = (self.current(), sink.to.name().to_owned());
        async move { endpoints.publish(&name, Some(primary), Some(&confirm)).await }.boxed()
    }
}
