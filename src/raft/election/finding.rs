//! What this follower has found out about the leader's port.

use std::future::pending;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use super::rank::Standing;
use crate::types::{LogId, Vote};

/// Time after the first refusal in which a message from the leader may have been sent before its process ended.
const IN_TRANSIT: Duration = Duration::from_millis(25);

#[derive(Debug, Clone, Copy)]
enum Port {
    /// The port accepted the last connection, or did not respond.
    NotRefusing,
    Refusing {
        leader: Vote,
        since: Instant,
        standing: Standing,
    },
    /// No message has arrived from the leader for a long time.
    Silent {
        leader: Vote,
        standing: Standing,
    },
    /// The port refused this node although the leader went on sending, as happens behind a firewall. Refusals mean
    /// nothing until a call succeeds or the leader falls silent.
    Filtered {
        last_message: Instant,
    },
}

/// The finding, shared by the task that watches the leader and by the service that responds to polls.
pub struct LeaderFinding {
    port: watch::Sender<Port>,
    electable: AtomicBool,
    /// Whether a message has arrived since the last look.
    has_message: AtomicBool,
    /// Time without a message after which a refusal counts again.
    silence: Duration,
}

impl LeaderFinding {
    pub fn new(heartbeat_interval: Duration) -> Self {
        let port = watch::channel(Port::NotRefusing).0;
        LeaderFinding {
            port,
            electable: true.into(),
            has_message: false.into(),
            silence: heartbeat_interval * 3,
        }
    }

    /// Records whether this node's disk allows it to lead.
    pub(crate) fn set_electable(&self, electable: bool) {
        self.electable.store(electable, Ordering::Relaxed);
    }

    /// Forgets the finding, because the leader has responded or has changed.
    pub fn clear(&self) {
        self.port.send_replace(Port::NotRefusing);
    }

    /// Records that the leader's port refused a connection, and where this node's log ends.
    pub fn record_refusal(&self, leader: Vote, last_log: Option<LogId>) {
        let standing = self.standing(last_log);
        let refusing = Port::Refusing { leader, since: Instant::now(), standing };
        self.replace_if(refusing, |port| match port {
            Port::NotRefusing => true,
            Port::Refusing { .. } | Port::Silent { .. } => false,
            Port::Filtered { last_message } => last_message.elapsed() > self.silence,
        });
    }

    /// Records that the leader has been silent for too long, and where this node's log ends.
    pub(crate) fn record_silence(&self, leader: Vote, last_log: Option<LogId>) {
        let silent = Port::Silent { leader, standing: self.standing(last_log) };
        self.replace_if(silent, |port| port.standing_against(leader).is_none());
    }

    /// Returns whether a message has arrived since the last call.
    pub(crate) fn take_message(&self) -> bool {
        self.has_message.swap(false, Ordering::Relaxed)
    }

    fn standing(&self, last_log: Option<LogId>) -> Standing {
        let last_log = last_log.map_or((0, 0), |id| (id.committed_leader_id().term, id.index()));
        Standing { last_log, electable: self.electable.load(Ordering::Relaxed) }
    }

    /// Records a failure that does not show whether the leader's process is alive.
    pub(crate) fn record_other_failure(&self) {
        self.replace_if(Port::NotRefusing, |port| matches!(port, Port::Refusing { .. }));
    }

    /// Records that an append or a heartbeat has arrived from the leader of `vote`.
    pub(crate) fn record_message(&self, vote: Vote) {
        self.has_message.store(true, Ordering::Relaxed);
        self.replace_if(Port::NotRefusing, |port| matches!(port, Port::Silent { .. }));
        let contradicts = |port: &Port| matches!(port, Port::Refusing { leader, since, .. } if *leader == vote && since.elapsed() > IN_TRANSIT);
        let filtered = Port::Filtered { last_message: Instant::now() };
        self.replace_if(filtered, |port| matches!(port, Port::Filtered { .. }));
        if self.replace_if(filtered, contradicts) {
            tracing::warn!(
                leader = vote.leader_id.voted_for,
                "the leader is running, but its port refuses connections from this node; check the firewall"
            );
        }
    }

    /// Returns whether the leader of `vote` refuses this node or is silent.
    pub(crate) fn has_lost(&self, vote: Vote) -> bool {
        self.port.borrow().standing_against(vote).is_some()
    }

    /// Waits until the leader of `vote` refuses this node or is silent.
    pub(crate) async fn wait_for_loss(&self, vote: Vote) -> Standing {
        let mut port = self.port.subscribe();
        loop {
            let standing = port.borrow_and_update().standing_against(vote);
            if let Some(standing) = standing {
                return standing;
            }
            if port.changed().await.is_err() {
                return pending().await;
            }
        }
    }

    fn replace_if(&self, new: Port, condition: impl FnOnce(&Port) -> bool) -> bool {
        self.port.send_if_modified(|port| {
            let replace = condition(port);
            if replace {
                *port = new;
            }
            replace
        })
    }
}

impl Port {
    fn standing_against(&self, vote: Vote) -> Option<Standing> {
        match self {
            Port::Refusing { leader, standing, .. } | Port::Silent { leader, standing }
                if *leader == vote =>
            {
                Some(*standing)
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn refusals_by_a_leader_that_keeps_sending_do_not_count() {
        let (finding, leader) = (LeaderFinding::new(IN_TRANSIT * 4), Vote::new_committed(3, 1));
        finding.record_refusal(leader, None);
        finding.record_message(leader);
        assert!(finding.has_lost(leader), "the message may have been in transit");
        assert!(!finding.has_lost(Vote::new_committed(4, 1)), "the refusal concerns one term");

        tokio::time::advance(IN_TRANSIT * 2).await;
        finding.record_message(leader);
        finding.record_other_failure();
        finding.record_refusal(leader, None);
        assert!(!finding.has_lost(leader));

        tokio::time::advance(IN_TRANSIT * 13).await;
        finding.record_refusal(leader, None);
        assert!(finding.has_lost(leader));
        finding.record_other_failure();
        assert!(!finding.has_lost(leader), "one timeout proves nothing");

        finding.record_silence(leader, None);
        finding.record_other_failure();
        assert!(finding.has_lost(leader));
        finding.record_message(leader);
        assert!(!finding.has_lost(leader));
    }
}
