//! Forwards the observer's events: verdicts to the leader, and responses of servers that may need a fence to
//! the fencer.
//!
//! The newest verdict on each cluster is kept and sent until the leader acknowledges it, and again to each new
//! leader. Verdicts travel in batches. While nothing changes, one renewal per second keeps all healthy
//! verdicts fresh.

mod clocks;
mod outbox;

use std::time::Duration;

use futures::{
    StreamExt as _,
    future::{BoxFuture, FutureExt as _},
    stream::FuturesUnordered,
};
use tokio::sync::mpsc;

use self::{
    clocks::PeerClocks,
    outbox::{Outbox, Parcel},
};
use crate::{
    act::fencer::Fencer,
    base::{
        context::NodeContext,
        ports::{BatchReceipt, LeaderTimestamp, PeerError, VerdictBatch},
    },
    lead::leader::{LeaderHandle, Message, verdicts::Renewal},
    observe::observer::ObserverEvent,
};
use quorate_model::server::ClusterId;
use quorate_raft::Leadership;

/// Timeout of one message.
const REPORT_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of messages in flight. While that many are, further verdicts collect into larger batches.
const MAX_IN_FLIGHT: usize = 16;
/// Delay before verdicts are sent again after a failure.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// How long delivery may fail before that is logged. An election takes less.
const WARN_AFTER_MS: u64 = 5_000;
/// Interval at which a timestamp is fetched from each voter that is not the leader.
const CLOCK_INTERVAL_MS: u64 = 5_000;

/// Starts the reporter.
pub fn report(
    context: NodeContext,
    leader: LeaderHandle,
    fencer: Fencer,
    events: mpsc::Receiver<ObserverEvent>,
) {
    let reporter = Reporter {
        context: context.clone(),
        leader,
        fencer,
        leadership: Leadership::default(),
        outbox: Outbox::default(),
        clocks: PeerClocks::default(),
        work: FuturesUnordered::new(),
        in_flight: 0,
        is_backing_off: false,
        failures: None,
        fetch_clocks_at_ms: 0,
    };
    context.start(reporter.run(events));
}

struct Reporter {
    context: NodeContext,
    leader: LeaderHandle,
    fencer: Fencer,
    leadership: Leadership,
    outbox: Outbox,
    clocks: PeerClocks,
    work: FuturesUnordered<BoxFuture<'static, Finished>>,
    /// The number of messages to the leader in `work`.
    in_flight: usize,
    is_backing_off: bool,
    /// The failures since the last delivery.
    failures: Option<Failures>,
    fetch_clocks_at_ms: u64,
}

struct Failures {
    since_ms: u64,
    count: u64,
    is_logged: bool,
}

/// The end of one of the reporter's futures.
enum Finished {
    /// A message to the leader, with the cluster and sequence number of each verdict in it.
    Report {
        verdicts: Vec<(ClusterId, u64)>,
        result: Result<Delivery, String>,
    },
    /// A request for a node's time.
    Clock {
        node: u64,
        stamp: Option<LeaderTimestamp>,
    },
    Backoff,
}

enum Delivery {
    /// This node is the leader.
    Local,
    /// `node` has responded to a batch that was dated with `dated_by`.
    Remote { node: u64, dated_by: Option<LeaderTimestamp>, receipt: BatchReceipt },
}

impl Reporter {
    async fn run(mut self, mut events: mpsc::Receiver<ObserverEvent>) {
        let mut leadership = self.context.ports.log.leadership();
        loop {
            tokio::select! {
                biased;
                Ok(()) = leadership.changed() => {}
                Some(finished) = self.work.next() => self.on_finished(finished),
                event = events.recv() => match event {
                    Some(event) => self.on_event(event),
                    None => return,
                },
            }
            for _ in 0..events.len() {
                events.try_recv().into_iter().for_each(|event| self.on_event(event));
            }
            let current = *leadership.borrow_and_update();
            self.follow_leadership(current);
            self.send_due();
        }
    }

    fn on_event(&mut self, event: ObserverEvent) {
        match event {
            ObserverEvent::Verdict { verdict, judged_ms } => self.outbox.put(verdict, judged_ms),
            ObserverEvent::Answered { server, facts } => self.fencer.on_probe_response(&server, &facts),
            ObserverEvent::Forgotten(cluster) => self.outbox.forget(&cluster),
            ObserverEvent::StillHealthy { sequences, judged_ms } => {
                self.outbox.renew(sequences, judged_ms);
                self.fetch_clocks();
            }
        }
    }

    /// Starts over when the leadership has changed, because a leader begins its term without verdicts.
    fn follow_leadership(&mut self, leadership: Leadership) {
        if std::mem::replace(&mut self.leadership, leadership) == leadership {
            return;
        }
        self.work.clear();
        (self.in_flight, self.is_backing_off) = (0, false);
        self.outbox.queue_all(self.context.boottime_ms());
    }

    fn send_due(&mut self) {
        let Some(leader) = self.leadership.leader.filter(|_| !self.is_backing_off) else { return };
        while self.in_flight < MAX_IN_FLIGHT
            && let Some(parcel) = self.outbox.take(self.in_flight == 0)
        {
            let sent = parcel.verdicts.iter().map(|(verdict, _)| (verdict.cluster.clone(), verdict.sequence));
            let verdicts = sent.collect();
            let delivery =
                if self.leadership.is_leader { self.hand_over(parcel) } else { self.send_to(leader, parcel) };
            self.work.push(delivery.map(|result| Finished::Report { verdicts, result }).boxed());
            self.in_flight += 1;
        }
    }

    /// Passes verdicts to this node's own leader task.
    fn hand_over(&self, parcel: Parcel) -> BoxFuture<'static, Result<Delivery, String>> {
        let (leader, log) = (self.leader.clone(), &self.context.ports.log);
        let renewal = parcel.renewal.map(|(sequences, judged_ms)| Renewal {
            node: log.node_id(),
            incarnation: log.incarnation().to_owned(),
            sequences,
            judged_ms,
        });
        Box::pin(async move {
            for (verdict, judged_ms) in parcel.verdicts {
                leader.verdict(verdict, Some(judged_ms)).await;
            }
            if let Some(renewal) = renewal {
                leader.send(Message::Renewal(renewal)).await;
            }
            Ok(Delivery::Local)
        })
    }

    fn send_to(&self, node: u64, parcel: Parcel) -> BoxFuture<'static, Result<Delivery, String>> {
        let clock = self.clocks.get(node, self.context.boottime_ms());
        let time = |judged_ms| clock.map(|clock| clock.verdict_time(judged_ms));
        let batch = VerdictBatch {
            verdicts: parcel.verdicts.into_iter().map(|(verdict, at_ms)| (verdict, time(at_ms))).collect(),
            renewal: parcel.renewal.and_then(|(sequences, at_ms)| Some((sequences, time(at_ms)?))),
        };
        let dated_by = clock.map(|clock| clock.stamp);
        self.request(node, batch)
            .map(move |receipt| {
                Ok(Delivery::Remote { node, dated_by, receipt: receipt.map_err(|error| error.to_string())? })
            })
            .boxed()
    }

    fn request(&self, node: u64, batch: VerdictBatch) -> BoxFuture<'static, Result<BatchReceipt, PeerError>> {
        let context = self.context.clone();
        let response = context.ports.peers.report_batch(node, batch);
        Box::pin(async move {
            context.within(REPORT_TIMEOUT, response).await.unwrap_or_else(|| Err(PeerError::timed_out()))
        })
    }

    /// Fetches a timestamp from each voter that could become the leader, so that it can count this node's
    /// first report.
    fn fetch_clocks(&mut self) {
        let now_ms = self.context.boottime_ms();
        if now_ms < self.fetch_clocks_at_ms {
            return;
        }
        self.fetch_clocks_at_ms = now_ms + CLOCK_INTERVAL_MS;
        for node in self.context.ports.log.membership().voters {
            if node != self.context.node_id() && Some(node) != self.leadership.leader {
                let stamp = self.request(node, VerdictBatch::default()).map(|receipt| receipt.ok()?.stamp);
                self.work.push(stamp.map(move |stamp| Finished::Clock { node, stamp }).boxed());
            }
        }
    }

    fn on_finished(&mut self, finished: Finished) {
        match finished {
            Finished::Backoff => self.is_backing_off = false,
            Finished::Clock { node, stamp } => self.note_clock(node, stamp),
            Finished::Report { verdicts, result } => {
                self.in_flight -= 1;
                let result = result.and_then(|delivery| self.on_delivery(delivery));
                self.outbox.settle(verdicts, result == Ok(true));
                match result {
                    Ok(_) => self.on_success(),
                    Err(why) => self.on_failure(&why),
                }
            }
        }
    }

    fn note_clock(&mut self, node: u64, stamp: Option<LeaderTimestamp>) {
        if let Some(stamp) = stamp {
            self.clocks.update(node, stamp, self.context.boottime_ms());
        }
    }

    /// Returns whether the leader could date the verdicts. If not, they are sent again at once with the
    /// timestamp from this response.
    fn on_delivery(&mut self, delivery: Delivery) -> Result<bool, String> {
        let Delivery::Remote { node, dated_by, receipt } = delivery else { return Ok(true) };
        self.note_clock(node, receipt.stamp);
        match receipt.stamp.filter(|_| receipt.is_accepted) {
            Some(stamp) => Ok(dated_by.is_some_and(|dated_by| dated_by.term == stamp.term)),
            None => Err(format!("node {node} is not the leader")),
        }
    }

    fn on_success(&mut self) {
        if let Some(failures) = self.failures.take().filter(|failures| failures.is_logged) {
            tracing::info!(failed_reports = failures.count, "verdicts are reaching the leader again");
        }
    }

    fn on_failure(&mut self, why: &str) {
        let now_ms = self.context.now_ms();
        let failures = self.failures.get_or_insert(Failures { since_ms: now_ms, count: 0, is_logged: false });
        failures.count += 1;
        if now_ms - failures.since_ms >= WARN_AFTER_MS && !std::mem::replace(&mut failures.is_logged, true) {
            tracing::warn!(
                leader = self.leadership.leader,
                waiting = self.outbox.waiting(),
                failed_reports = failures.count,
                why,
                "cannot deliver verdicts to the leader; the newest of each cluster is kept and sent again"
            );
        }
        if !std::mem::replace(&mut self.is_backing_off, true) {
            self.work.push(self.context.sleep(RETRY_INTERVAL).map(|()| Finished::Backoff).boxed());
        }
    }
}
