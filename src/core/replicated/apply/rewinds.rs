//! Applies what only rewinds have: the evidence for an automatic one, and their start, stage and ending.

use std::collections::BTreeSet;

use super::{Applied, Context, members::unknown};
use crate::{
    refusal::Refusal,
    replicated::{
        EventKind, State,
        reseed::{Reseed, ReseedEnding, ReseedStage, StartReseed},
    },
    structure::{
        MemberState,
        history_losses::HistoryLoss,
        rejoin_tasks::{DueRewind, RejoinTaskStage},
    },
};
use quorate_model::{
    address::Address,
    rewind::Tail,
    server::{Flavor, ServerId},
};

fn reseed_instead(address: &Address) -> String {
    format!("run `quorate reseed {address}`")
}

impl State {
    pub(super) fn record_due_rewind(&mut self, due: &DueRewind) -> Result<Applied, Refusal> {
        let task = self.rejoin_tasks.get(&due.task).cloned();
        let task = task.ok_or_else(|| unknown("standing order", &due.task.to_string()))?;
        let open: Vec<u64> = self.rejoin_tasks_of(&task.cluster).map(|task| task.id).collect();
        let recorded = &mut self.cluster_mut(&task.cluster)?.due_rewinds;
        recorded.retain(|_, earlier| open.contains(&earlier.task));
        recorded.insert(task.target.server, due.clone());
        Ok(Applied::default())
    }

    pub(super) fn decline_rewind(
        &mut self,
        context: &mut Context<'_>,
        id: u64,
        why: &str,
    ) -> Result<Applied, Refusal> {
        let task = self.rejoin_tasks.get(&id).filter(|task| self.due_rewind(task).is_some()).cloned();
        let task = task.ok_or_else(|| unknown("rewind of the standing order", &id.to_string()))?;
        let (server, address) = (&task.target.server, &task.target.address);
        let text = format!("is not rewound, because {why}; {}", reseed_instead(address));
        let cluster = self.cluster_mut(&task.cluster)?;
        cluster.due_rewinds.remove(server);
        cluster.generation += 1;
        if let Some(MemberState::Quarantined { why, .. }) =
            cluster.members.get_mut(server).map(|member| &mut member.state)
        {
            *why = format!("{why}. It {text}");
        }
        self.update_rejoin_tasks(&task.cluster, |task| {
            if let (true, RejoinTaskStage::Quarantined { why, .. }) = (task.id == id, &mut task.stage) {
                *why = format!("{why}. It {text}");
            }
        });
        let text = format!("{address} {text}");
        self.audit(
            context,
            EventKind::Quarantined,
            Some(&task.cluster),
            Some(address.to_string()),
            task.recovery_id(),
            text,
        );
        Ok(Applied::default())
    }

    /// Checks the start of a rewind, and returns the text of its alert if it needs one.
    pub(super) fn check_rewind_start(&self, start: &StartReseed) -> Result<Option<String>, Refusal> {
        let (Some(rewind), address) = (&start.rewind, &start.member.address) else { return Ok(None) };
        let known =
            self.clusters.get(&start.cluster).and_then(|cluster| cluster.members.get(&start.member.server));
        if known.is_none_or(|known| known.identity != start.member.identity)
            || self.reseed_holding(&start.member.server).is_some()
            || start.options.discard_unsaved
        {
            return Err(Refusal::Invalid(format!(
                "{address} cannot be rewound; {}",
                reseed_instead(address)
            )));
        }
        if !rewind.is_automatic {
            return Ok(None);
        }
        let due = self.rejoin_task_of(&start.member.server).and_then(|task| self.rewind_to_start(task));
        let due = due.filter(|due| due.errant.contains(&start.errant));
        let due =
            due.ok_or_else(|| Refusal::Invalid(format!("{address} is not due for an automatic rewind")))?;
        Ok(due.released.as_ref().map(|evidence| {
            format!(
                "clients that were connected directly to {address} may have seen {} commit ({evidence}). These transactions \
                 are saved, and then undone",
                start.errant
            )
        }))
    }

    /// Enters the stage `Rewinding`, and returns the text of its event.
    pub(super) fn begin_rewind(
        &mut self,
        context: &Context<'_>,
        reseed: &mut Reseed,
        tail: &Tail,
        holders: &BTreeSet<ServerId>,
    ) -> String {
        (reseed.stage, reseed.is_incomplete) = (ReseedStage::Rewinding, true);
        reseed
            .rewind
            .iter_mut()
            .for_each(|rewind| (*rewind.tail, rewind.holders) = (tail.clone(), holders.clone()));
        self.confirmed.insert(reseed.server.clone(), context.index);
        format!("undoing {} transaction(s) on {}", tail.transactions, reseed.address)
    }

    /// Records that the tail is undone, and returns the text of its event.
    pub(super) fn finish_rewinding(&mut self, context: &Context<'_>, reseed: &mut Reseed) -> String {
        (reseed.stage, reseed.is_incomplete) = (ReseedStage::Checking, false);
        // The rewind has reset its binlogs, which must not pass for a restore if it is compared again.
        self.baselines.remove(&reseed.server);
        self.confirmed.insert(reseed.server.clone(), context.index);
        if let (Some(cluster), Some(rewind)) = (self.clusters.get_mut(&reseed.cluster), &reseed.rewind) {
            let holders = rewind
                .holders
                .iter()
                .filter(|holder| cluster.members.contains_key(holder))
                .cloned()
                .collect();
            let undone = HistoryLoss {
                lost: rewind.tail.errant.clone(),
                kept: rewind.tail.kept.clone(),
                holders,
                is_accepted: true,
            };
            cluster.record_undone(&reseed.server, undone);
            cluster.adopt_primary_history(&reseed.server);
            cluster.unconfirmed.remove(&reseed.server);
        }
        let reader = match reseed.donor.identity.flavor {
            Flavor::MySql => "mysqlbinlog",
            Flavor::MariaDb => "mariadb-binlog",
        };
        let file = reseed.files().find(|(_, file)| file.transactions > 0);
        let how = file.map(|(node, file)| {
            format!("; read what was undone with `{reader} -vv {}` on node {node}", file.path)
        });
        format!("{} is rewound{}", reseed.address, how.unwrap_or_default())
    }

    /// Handles a rewind that has not succeeded and has left whole data, and returns what becomes of the server.
    pub(super) fn abandon_rewind(&mut self, context: &Context<'_>, reseed: &Reseed, why: &str) -> String {
        let (id, address) = (reseed.id, &reseed.address);
        if reseed.stage > ReseedStage::Rewinding {
            self.create_rejoin_task_after(context, reseed);
            return format!("{address} is rewound, and will be compared with the primary again");
        }
        let why = match reseed.ending {
            Some(ReseedEnding::Cancelled) => {
                format!("rewind {id} was cancelled; run `quorate rewind {address}` again")
            }
            _ => format!("rewind {id} has left it untouched, because {why}; {}", reseed_instead(address)),
        };
        let errant = reseed.rewind.as_ref().map(|rewind| rewind.tail.errant.to_string());
        self.quarantine_recipient(context, reseed, errant.unwrap_or_default(), why);
        format!("{address} keeps its data and stays out of service; {}", reseed_instead(address))
    }
}
