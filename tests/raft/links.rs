//! The links between the nodes of a test group. A test can cut them, hold back responses and count calls.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::future::{Future, pending};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll};
use std::time::Duration;

use quorate_raft::GrpcService;
use tokio::sync::watch;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::server::NamedService;

#[derive(Clone, Default)]
pub struct Links {
    rules: Arc<Mutex<Rules>>,
    responses_held: watch::Sender<bool>,
}

#[derive(Default)]
struct Rules {
    /// The links that are cut, as (from, to) pairs. Calls over them never get a response.
    cut: BTreeSet<(u64, u64)>,
    /// The methods that never get a response, on one link or on all.
    blocked: BTreeSet<(Option<(u64, u64)>, String)>,
    /// The time that each direction takes.
    delay: Duration,
    /// The number of calls, by label and caller.
    calls: BTreeMap<(String, u64), usize>,
}

impl Links {
    /// Cuts both directions between `node` and each of `others`.
    pub fn isolate(&self, node: u64, others: impl IntoIterator<Item = u64>) {
        self.rules().cut.extend(others.into_iter().flat_map(|other| [(node, other), (other, node)]));
    }

    pub fn delay(&self, each_way: Duration) {
        self.rules().delay = each_way;
    }

    pub fn heal(&self) {
        self.rules().cut.clear();
    }

    pub fn block(&self, method: &str) {
        self.rules().blocked.insert((None, method.to_owned()));
    }

    pub fn block_between(&self, from: u64, to: u64, method: &str) {
        self.rules().blocked.insert((Some((from, to)), method.to_owned()));
    }

    /// Holds back or releases all responses. The calls are still handled.
    pub fn hold_responses(&self, held: bool) {
        self.responses_held.send_replace(held);
    }

    /// Returns the number of calls with a label: `METHOD`, `METHOD ended` or `pipelined`.
    pub fn calls(&self, label: &str) -> usize {
        self.rules().calls.iter().filter(|((known, _), _)| known == label).map(|(_, count)| count).sum()
    }

    pub fn has_called(&self, from: u64, method: &str) -> bool {
        self.rules().calls.contains_key(&(method.to_owned(), from))
    }

    fn count(&self, label: &str, from: u64) {
        *self.rules().calls.entry((label.to_owned(), from)).or_default() += 1;
    }

    fn is_cut(&self, from: u64, to: u64) -> bool {
        self.rules().cut.contains(&(from, to))
    }

    fn is_blocked(&self, from: u64, to: u64, method: &str) -> bool {
        [None, Some((from, to))]
            .into_iter()
            .any(|link| self.rules().blocked.contains(&(link, method.to_owned())))
    }

    fn rules(&self) -> MutexGuard<'_, Rules> {
        self.rules.lock().expect("links")
    }
}

/// A node's service behind the links.
#[derive(Clone)]
pub struct LinkedService {
    pub inner: GrpcService,
    pub to: u64,
    pub links: Links,
}

impl NamedService for LinkedService {
    const NAME: &'static str = GrpcService::NAME;
}

impl Service<http::Request<Body>> for LinkedService {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Infallible>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Service::<http::Request<Body>>::poll_ready(&mut self.inner, context)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        // Node ids start at 1, so 0 stands for a caller that does not name itself.
        let from = request.headers().get("quorate-from").and_then(|from| from.to_str().ok()?.parse().ok());
        let (links, from, to) = (self.links.clone(), from.unwrap_or(0), self.to);
        let method = request.uri().path().rsplit('/').next().unwrap_or_default().to_owned();
        links.count(&method, from);
        if request.headers().contains_key("quorate-pipelined") {
            links.count("pipelined", from);
        }
        let response = self.inner.call(request);
        Box::pin(async move {
            if links.is_cut(from, to) || links.is_blocked(from, to, &method) {
                return pending().await;
            }
            let delay = links.rules().delay;
            travel(delay).await;
            let response = response.await?;
            travel(delay).await;
            links.responses_held.subscribe().wait_for(|held| !held).await.expect("`links` holds the sender");
            if links.is_cut(to, from) {
                return pending().await;
            }
            links.count(&format!("{method} ended"), from);
            Ok(response)
        })
    }
}

async fn travel(delay: Duration) {
    if !delay.is_zero() {
        tokio::time::sleep(delay).await;
    }
}
