//! The simulated `Peers` port. Requests travel over the simulated network and are handled by the real actors
//! in the other node's process.

use std::{future::ready, time::Duration};

use futures::{FutureExt as _, future::BoxFuture};
use quorate_core::{
    analysis::{Verdict, repairable::RepairableProblems},
    plan::watermarks::Watermarks,
    replicated::{Change, Outcome},
    step::StepEnd,
};
use quorate_daemon::{
    act::driver::proxies::{Hold, hold_local_proxies},
    base::ports::{BatchReceipt, Delegation, PeerError, Peers, VerdictBatch},
    exchange::peer::PeerHandler,
};
use quorate_model::server::ClusterId;
use tokio::{sync::oneshot, time::Instant};

use super::{
    net::Endpoint,
    world::{Sim, World},
};

/// Timeout for a call to a peer.
const CALL_MS: u64 = 2_000;

/// [`Peers`] of one process.
pub struct SimPeers {
    pub sim: Sim,
    /// The calling node.
    pub node: u64,
    pub boot: u64,
}

type Response<T> = BoxFuture<'static, Result<T, PeerError>>;

impl SimPeers {
    fn call<T: Send + 'static>(
        &self,
        to: u64,
        timeout_ms: u64,
        answer: impl FnOnce(PeerHandler) -> Response<T> + Send + 'static,
    ) -> Response<T> {
        let (node, boot) = (self.node, self.boot);
        let (tx, rx) = oneshot::channel();
        self.sim.with(|world| world.call(node, boot, to, answer, tx));
        let clock = self.sim.clock().clone();
        let until = Instant::now() + Duration::from_millis(timeout_ms);
        async move {
            match clock.timeout_at(until, rx).await {
                Some(Ok(answer)) => answer,
                Some(Err(_)) => Err(PeerError::NoAnswer("the connection was lost".into())),
                None => Err(PeerError::NoAnswer("no response from the peer".into())),
            }
        }
        .boxed()
    }
}

impl Peers for SimPeers {
    fn report_batch(&self, node: u64, batch: VerdictBatch) -> Response<BatchReceipt> {
        let sender = self.node;
        let incarnation = self.sim.with(|world| world.nodes[&sender].incarnation.clone());
        self.call(node, CALL_MS, move |handler| {
            async move { Ok(handler.report_batch(sender, &incarnation, batch).await) }.boxed()
        })
    }

    fn urgent(&self, node: u64, cluster: ClusterId, bound_ms: u64) -> Response<Verdict> {
        self.call(node, CALL_MS + bound_ms, move |handler| {
            async move {
                let verdict = handler.urgent(cluster, bound_ms).await;
                verdict.ok_or_else(unwatched)
            }
            .boxed()
        })
    }

    fn delegate(&self, node: u64, delegation: Delegation) -> Response<StepEnd> {
        let limit = CALL_MS + delegation.within.as_millis() as u64;
        self.call(node, limit, move |handler| async move { Ok(handler.delegate(delegation).await) }.boxed())
    }

    fn watermarks(&self, node: u64, cluster: ClusterId) -> Response<Watermarks> {
        self.call(node, CALL_MS, move |handler| {
            async move {
                let watermarks = handler.watermarks(cluster).await;
                watermarks.ok_or_else(unwatched)
            }
            .boxed()
        })
    }

    fn repairable_problems(&self, node: u64, cluster: ClusterId) -> Response<RepairableProblems> {
        self.call(node, CALL_MS, move |handler| {
            async move {
                let problems = handler.repairable_problems(cluster).await;
                problems.ok_or_else(unwatched)
            }
            .boxed()
        })
    }

    fn release(&self, node: u64) -> Response<quorate_model::upgrade::Release> {
        // A held group was created while its other nodes ran the previous release.
        let is_previous =
            self.sim.try_with(|world| world.holds_upgrade && !world.group.state.is_operational());
        self.call(node, CALL_MS, move |handler| {
            let mut release = handler.release();
            if is_previous == Some(true) {
                release.level = quorate_core::migrate::OLDEST_LEVEL;
            }
            ready(Ok(release)).boxed()
        })
    }

    fn submit(
        &self,
        node: u64,
        change: Change,
        by: String,
        request_id: Option<String>,
    ) -> Response<(u64, Outcome)> {
        self.call(node, 5 * CALL_MS, move |handler| {
            async move {
                handler
                    .submit(change, &by, request_id)
                    .await
                    .map_err(|error| PeerError::Failed(error.to_string()))
            }
            .boxed()
        })
    }

    /// No simulated node has a proxy, so only the request and its wait are simulated.
    fn hold_clients(
        &self,
        node: u64,
        cluster: ClusterId,
        recovery: u64,
        expires_in_ms: u64,
    ) -> Response<bool> {
        let hold = Hold { cluster, recovery, expires_in_ms };
        self.call(node, CALL_MS, move |handler| {
            async move { Ok(hold_local_proxies(&handler.context, &hold).await) }.boxed()
        })
    }
}

fn unwatched() -> PeerError {
    PeerError::Failed("this node does not watch that cluster".into())
}

impl World {
    fn call<T: Send + 'static>(
        &mut self,
        from: u64,
        boot: u64,
        to: u64,
        answer: impl FnOnce(PeerHandler) -> Response<T> + Send + 'static,
        reply: oneshot::Sender<Result<T, PeerError>>,
    ) {
        let incarnation = self.nodes.get(&from).map(|n| n.incarnation.clone());
        self.send_packet(Endpoint::Node(from), Endpoint::Node(to), move |world| {
            // Like the product's gate, accept only members with the incarnation that the log records.
            if !incarnation.is_some_and(|incarnation| world.admits(to, from, &incarnation)) {
                return;
            }
            let Some(entry) = world.nodes.get(&to) else { return };
            let Some(process) = &entry.process else { return };
            let (receiver_boot, Some(actors)) = (process.boot, process.actors.clone()) else { return };
            let sim = world.handle.clone();
            world.as_process(to, receiver_boot, move |_| {
                let work = answer(actors.peer_handler.clone());
                actors.context.start(async move {
                    let answer = work.await;
                    sim.with(|world| {
                        world.send_packet(Endpoint::Node(to), Endpoint::Node(from), move |world| {
                            world.as_process(from, boot, move |_| {
                                let _ = reply.send(answer);
                            });
                        });
                    });
                });
            });
        });
    }
}
