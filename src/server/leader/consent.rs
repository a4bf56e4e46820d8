//! Whoever policy has asked before an automatic failover begins. It is the one thing that somebody may put on its path: bounded,
//! and with an answer of its own for silence.

use std::{collections::BTreeMap, time::Duration};

use super::{Leader, Message};
use crate::{
    core::{
        analysis::Code,
        publish,
        refusal::Refusal,
        replicated::{Change, EventKind},
        structure::Cluster,
    },
    model::{
        server::ClusterId,
        sinks::{AskFirst, Unanswered},
    },
    server::ports::Said,
};

/// For how long an answer holds; then it is asked for again.
const HOLDS_MS: u64 = 10_000;

/// What was said of each cluster.
#[derive(Debug, Default)]
pub(super) struct Consents(BTreeMap<ClusterId, Consent>);

#[derive(Debug)]
struct Consent {
    epoch: u64,
    /// When it came; `None`: it is waited for.
    answer: Option<(u64, Result<(), String>)>,
}

impl Leader {
    /// Whether nobody has to be asked, or whoever was has said yes. Else they are, and what they say goes on from there.
    pub(super) fn has_consent(&mut self, cluster: &Cluster, code: Code) -> bool {
        let Some(first) = self.asked_first(&cluster.id) else { return true };
        let now = self.tools.now_ms();
        let known = self.consents.0.get(&cluster.id).filter(|consent| consent.epoch == cluster.epoch);
        match known.map(|consent| &consent.answer) {
            Some(None) => false,
            Some(Some((at, answer))) if now.saturating_sub(*at) < HOLDS_MS => match answer.clone() {
                Ok(()) => true,
                Err(why) => {
                    self.tell_refusal(&cluster.id, &Refusal::Vetoed { by: first.command, why });
                    false
                }
            },
            _ => {
                self.ask_for_consent(cluster, first, code);
                false
            }
        }
    }

    fn asked_first(&self, id: &ClusterId) -> Option<AskFirst> {
        self.tools.read(|state| {
            let first = state.policy_of(id).ask_first.as_ref()?;
            state.is_among(&first.clusters, Some(id)).then(|| first.clone())
        })
    }

    fn ask_for_consent(&mut self, cluster: &Cluster, first: AskFirst, code: Code) {
        let (id, epoch) = (cluster.id.clone(), cluster.epoch);
        self.consents.0.insert(id.clone(), Consent { epoch, answer: None });
        let host = &self.tools.ports.host;
        let question = self.tools.read(|state| publish::question(state, cluster, code, host.wall_ms()));
        let asked = host.ask(&first.command, question);
        let (tools, inbox) = (self.tools.clone(), self.inbox.clone());
        self.work.spawn(self.tools.task(async move {
            let said = tools.within(Duration::from_millis(first.timeout_ms), asked).await;
            let late = || Said::Nothing(format!("no answer within {} ms", first.timeout_ms));
            let said = said.unwrap_or_else(late);
            let _ = inbox.send(Message::Consent { cluster: id, epoch, said }).await;
        }));
    }

    pub(super) fn hear_consent(&mut self, id: &ClusterId, epoch: u64, said: Said) {
        let Some(first) = self.asked_first(id).filter(|_| self.leadership.is_leader) else { return };
        let answer = match said {
            Said::Yes => Ok(()),
            Said::No(why) => Err(why),
            Said::Nothing(why) if first.unanswered == Unanswered::Refuse => {
                Err(format!("{why}, and policy says to refuse then"))
            }
            Said::Nothing(why) => {
                let text = format!(
                    "command `{}` was asked before a failover, and did not answer: {why}; it goes on, as policy says",
                    first.command
                );
                tracing::warn!(cluster = %id, "{text}");
                let cluster = Some(id.clone());
                self.commit_aside(Change::Note { kind: EventKind::Alert, cluster, server: None, text });
                Ok(())
            }
        };
        self.consents.0.insert(id.clone(), Consent { epoch, answer: Some((self.tools.now_ms(), answer)) });
        self.start_if_agreed(id);
    }

    /// In another term everybody is asked anew.
    pub(super) fn forget_consents(&mut self) {
        self.consents.0.clear();
    }
}
