//! What policy's sinks are on this node, by its own file.

use std::collections::BTreeMap;

use futures::future::{self, BoxFuture, FutureExt as _};

use super::Tell;
use crate::{
    config::{self, Config},
    core::publish::{Next, orchestrator::Names},
    model::sinks::{Destination, Primary, Sink},
    publish::{
        command::{self, Program},
        store::{Kind, Store},
        webhook::{self, Message},
    },
    server::ports::Said,
};

/// Whom this node can tell.
#[derive(Default)]
pub struct Outlets {
    commands: BTreeMap<String, Vec<String>>,
    webhooks: BTreeMap<String, config::Webhook>,
    stores: BTreeMap<String, Store>,
    /// This node, as hooks of orchestrator call it.
    host: String,
}

impl Outlets {
    /// As the file says.
    pub fn of(config: &Config) -> Self {
        let stores = config.stores.iter().map(|(name, store)| (name.clone(), known(store))).collect();
        let (commands, webhooks) = (config.commands.clone(), config.webhooks.clone());
        Self { commands, webhooks, stores, host: config.listen.client_advertised().host.clone() }
    }

    fn lacks(&self, section: &str, name: &str) -> String {
        format!("`[{section}]` in the file of the node that leads, {}, has no `{name}`", self.host)
    }

    fn program(&self, name: &str, mut next: Next) -> Result<Program, String> {
        let Some([path, arguments @ ..]) = self.commands.get(name).map(Vec::as_slice) else {
            return Err(self.lacks("commands", name));
        };
        next.names.on(&self.host);
        let plain = |value: &str| value.to_owned();
        let Next { event, names, .. } = &next;
        Ok(Program {
            path: path.into(),
            arguments: arguments.iter().map(|argument| names.fill(argument, plain)).collect(),
            environment: environment(names),
            input: serde_json::to_vec(event).map_err(|error| error.to_string())?,
        })
    }

    /// Asks a program, whose exit status is its answer.
    pub fn ask(&self, name: &str, question: Next) -> BoxFuture<'static, Said> {
        let program = match self.program(name, question) {
            Ok(program) => program,
            Err(why) => return future::ready(Said::Nothing(why)).boxed(),
        };
        let said = |ended| match ended {
            Ok(Ok(())) => Said::Yes,
            Ok(Err(why)) => Said::No(why),
            Err(why) => Said::Nothing(why),
        };
        command::ask(program).map(said).boxed()
    }

    fn message(&self, name: &str, mut next: Next) -> Result<Message, String> {
        let hook = self.webhooks.get(name).ok_or_else(|| self.lacks("webhooks", name))?;
        next.names.on(&self.host);
        let body = match &hook.body {
            Some(body) => next.names.fill(body, inside_quotes).into_bytes(),
            None => serde_json::to_vec(&next.event).map_err(|error| error.to_string())?,
        };
        let (url, secret, ca) = (hook.url.clone(), hook.secret_file.clone(), hook.ca.clone());
        Ok(Message { url, key: next.event.key, body, secret, ca })
    }

    fn shown(&self, name: &str, primaries: Vec<Primary>) -> BoxFuture<'static, Result<(), String>> {
        let Some(store) = self.stores.get(name).cloned() else {
            return future::ready(Err(self.lacks("stores", name))).boxed();
        };
        async move {
            for primary in primaries {
                if store.keep(&primary).await? {
                    tracing::info!(cluster = primary.cluster, primary = %primary.address, "a store shows the primary");
                }
            }
            Ok(())
        }
        .boxed()
    }
}

fn known(store: &config::Store) -> Store {
    let (kind, urls) = match store.etcd.is_empty() {
        false => (Kind::Etcd, store.etcd.clone()),
        true => (Kind::Consul, store.consul.clone()),
    };
    Store { kind, urls, prefix: store.prefix.clone(), login: store.login_file.clone(), ca: store.ca.clone() }
}

/// A value between the quotes of a JSON text.
fn inside_quotes(value: &str) -> String {
    let quoted = serde_json::Value::from(value).to_string();
    quoted[1..quoted.len() - 1].to_owned()
}

fn environment(names: &Names) -> Vec<(String, String)> {
    names.environment().map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

impl Tell for Outlets {
    fn tell(&self, sink: &Sink, next: Next) -> BoxFuture<'static, Result<(), String>> {
        let no = |why| future::ready(Err(why)).boxed();
        match &sink.to {
            Destination::Command(name) => match self.program(name, next) {
                Ok(program) => command::run(program).boxed(),
                Err(why) => no(why),
            },
            Destination::Webhook(name) => match self.message(name, next) {
                Ok(message) => webhook::post(message).boxed(),
                Err(why) => no(why),
            },
            Destination::Store(name) => self.shown(name, next.primary.into_iter().collect()),
            Destination::Hooks(_) => no("a hook list is run one command at a time".to_owned()),
        }
    }

    fn keep(&self, sink: &Sink, primaries: Vec<Primary>) -> BoxFuture<'static, Result<(), String>> {
        self.shown(sink.to.name(), primaries)
    }
}
