//! One connection's side of the verification.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    task::{Context, Poll, ready},
    time::Instant,
};

use super::{
    gate::{Gate, Slot},
    ledger::{Answer, Verdict},
};
use crate::{listener::Listener, spec::Target};

/// The answer must not reach the client. Closing the connection tells it the truth: the outcome is unknown.
#[derive(Debug, thiserror::Error)]
#[error("an answer could not be verified")]
pub struct Unverified;

/// Holds back what a server sends to one client. The default passes everything.
#[derive(Default)]
pub struct Checkpoint(Option<Active>);

struct Active {
    gate: Arc<Gate>,
    listener: Arc<Listener>,
    slot: Arc<Slot>,
    /// [`Answer::first_asked`] and [`Answer::asked`]. `None` until the client has sent something.
    asked: Option<(Instant, Instant)>,
    /// The server has sent bytes since `asked`.
    is_answered: bool,
    verdict: Verdict,
    is_counted: bool,
}

impl Checkpoint {
    pub fn new(listener: &Arc<Listener>, gate: Option<Arc<Gate>>) -> Self {
        Self(gate.map(|gate| Active {
            gate,
            listener: listener.clone(),
            slot: Arc::default(),
            asked: None,
            is_answered: true,
            verdict: Verdict::Pass,
            is_counted: false,
        }))
    }

    /// Notes that bytes are about to be sent to the server.
    pub fn on_request(&mut self) {
        if let Some(active) = self.0.as_mut().filter(|active| active.is_answered) {
            let now = Instant::now();
            (active.asked, active.is_answered) =
                (Some((active.asked.map_or(now, |(first, _)| first), now)), false);
        }
    }

    /// Notes that a command is about to be sent, and that all earlier ones have been answered.
    pub fn on_command(&mut self) {
        if let Some(active) = &mut self.0 {
            (active.asked, active.is_answered) = (None, true);
        }
        self.on_request();
    }

    /// Returns whether even a read could show a commit that a failover loses.
    pub fn has_release(&self) -> bool {
        self.0.as_ref().is_some_and(|active| active.gate.has_release())
    }

    /// Notes that bytes have arrived which may confirm a commit. Returns whether they may be sent at once.
    pub fn on_answer(&mut self) -> bool {
        let Some(active) = &mut self.0 else { return true };
        let Some((first_asked, asked)) = active.asked else { return true };
        active.is_answered = true;
        match active.verdict {
            Verdict::Close => return false,
            // The verdict on the earlier bytes says nothing about these.
            Verdict::Wait => active.slot = Arc::default(),
            Verdict::Pass => {}
        }
        let spec = &active.listener.spec;
        let answer = Answer { first_asked, asked, arrived: Instant::now(), mode: spec.verify };
        active.verdict = active.gate.submit(answer, spec.target != Target::Primary, &active.slot);
        active.verdict == Verdict::Pass
    }

    /// Waits for the verdict on everything that has arrived.
    pub fn poll(&mut self, context: &Context<'_>) -> Poll<Result<(), Unverified>> {
        let Some(active) = &mut self.0 else { return Poll::Ready(Ok(())) };
        if active.verdict == Verdict::Wait {
            active.verdict = if ready!(active.slot.poll(context)) { Verdict::Pass } else { Verdict::Close };
        }
        if active.verdict == Verdict::Pass {
            return Poll::Ready(Ok(()));
        }
        if !std::mem::replace(&mut active.is_counted, true) {
            active.listener.counts.unverified.fetch_add(1, Relaxed);
            let server = &active.gate.address;
            tracing::warn!(%server, "closed a connection whose commit may lack a semi-sync acknowledgement");
        }
        Poll::Ready(Err(Unverified))
    }
}
