//! Keeps account of the acknowledged writes, and applies the scenarios' checks to a shop.

use super::{Run, faults::CLOCK_STEP_S, observe::held_writes};
use crate::{
    check,
    client::Ack,
    gather,
    shops::{
        check::Violation,
        snapshot::{Ledger, ServerState},
    },
    wall,
};
use anyhow::Result;

impl Run<'_> {
    /// Returns every write that a client has seen succeed.
    pub(super) fn acknowledged(&self) -> Vec<Ack> {
        let Some(client) = &self.env.client else { return Vec::new() };
        client.acks().into_iter().chain(client.transactions().into_iter().filter_map(|it| it.ack)).collect()
    }

    /// Looks for acknowledged writes that a new primary lacks, and charges each to the recovery that replaced the
    /// server which had acknowledged it.
    pub(super) async fn count_losses(&mut self) {
        let (now, primary) = (&self.latest, self.env.primary());
        let elsewhere = |ack: &Ack| ack.server != primary.number && !self.lost.contains(&ack.id);
        let acks: Vec<Ack> = self.acknowledged().into_iter().filter(elsewhere).collect();
        let newest = acks.iter().map(|ack| ack.at).max();
        if !now.writes_flow || newest.is_none() || self.counted == Some((primary.number, newest)) {
            return;
        }
        let Ok(held) = held_writes(&mut self.sessions[primary.number - 1]).await else { return };
        self.counted = Some((primary.number, newest));
        let is_published =
            |id: &u64| now.events.iter().any(|it| it.kind == "published" && it.recovery == Some(*id));
        for ack in acks.iter().filter(|ack| !held.contains(&ack.id)) {
            self.lost.insert(ack.id);
            self.ledger.protected_losses +=
                usize::from(self.ledger.was_protected(ack.server, wall::unix_ms(ack.sent)));
            let starts = now.events_about(now.server(ack.server), "recovery_started");
            if let Some(recovery) = starts.filter_map(|event| event.recovery).filter(is_published).last() {
                *self.ledger.losses.entry(recovery).or_default() += 1;
            }
        }
    }

    /// Looks for the rows that the proxy's clients saw commit on the server that takes the writes.
    pub(super) async fn count_proxy_losses(&mut self) {
        let Some(clients) = self.proxy_clients.as_ref().filter(|_| self.latest.writes_flow) else { return };
        if let Ok(counts) = clients.count(&mut self.sessions[self.env.primary - 1]).await {
            (self.ledger.proxy_writes, self.ledger.proxy_losses) = counts;
        }
    }

    /// Stops the clients, and runs the checks of the scenarios. Returns their violations, and the checks that
    /// could not run.
    pub(super) async fn apply_scenario_checks(&mut self) -> Result<(Vec<Violation>, Vec<String>)> {
        (self.applications, self.proxy_clients) = (None, None);
        let Ledger { proxy_writes, proxy_losses, .. } = self.ledger;
        self.note(format!(
            "the proxy's clients saw {proxy_writes} commits, of which {proxy_losses} are lost"
        ));
        let (acks, transactions) = self.env.take_client()?.stop().await;
        let mut evidence = gather::evidence(&self.env, &acks, &transactions).await?;
        let (injected, now) = (self.injected.borrow(), &self.latest);
        let failed = self.ledger.failed_writers(self.env.primary);
        let was_protected = self.ledger.is_guaranteed()
            && !failed.is_empty()
            && failed.iter().all(|writer| writer.is_on)
            && self.ledger.protected_losses == self.lost.len();
        // Quorate's records can add a promise to those of the ledger, but cannot take one away.
        let recoveries = || evidence.recoveries.iter().flatten();
        let failovers = || recoveries().filter(|it| it["kind"] != "switchover" && it["state"] == "succeeded");
        let claims_protection = |it: &serde_json::Value| {
            it["semi_sync_acks"].is_u64()
                && it["loss_doubt"].is_null()
                && it["unread_retired"] == serde_json::json!([])
        };
        let is_promised = self.ledger.is_guaranteed() && !self.ledger.accepts_loss();
        let lossless = is_promised || failed.is_empty() || failovers().count() == 0;
        let semi_sync = was_protected || failovers().count() > 0 && failovers().all(claims_protection);
        (evidence.lossless, evidence.semi_sync) = (lossless, semi_sync);
        evidence.may_overlap =
            injected.outages.iter().any(|it| it.is_pause) || !injected.clock_steps.is_empty();
        let cannot_donate = |server: &&ServerState| {
            let number = server.number;
            !server.is_full_copy()
                || self.ledger.last_outage(number).is_some()
                || self.ledger.primaries.contains(&number)
                || self.ledger.stopped_in_promotion.contains(&number)
                || self.ledger.changed_locally.contains(&number)
                || self.ledger.would_send_own_writes(number)
                || self.ledger.inheritances.heirs.contains(&number)
        };
        evidence.cut_off = now.servers.iter().filter(cannot_donate).map(|server| server.number).collect();
        for statement in evidence.statements.iter_mut().flatten() {
            let steps = injected.clock_steps.iter().filter(|(server, _)| *server == statement.server);
            for (_, at_ms) in steps {
                let step_ms = CLOCK_STEP_S as f64 * 1_000.0;
                statement.to_ms += if statement.to_ms + step_ms >= *at_ms { step_ms } else { 0.0 };
            }
        }
        let (mut violations, mut unchecked) = (Vec::new(), Vec::new());
        // Such a primary is no reference for the writes, and the operator has yet to choose one.
        let is_held = now.primary().is_some_and(|primary| self.ledger.is_held_for_lost_redo(primary));
        for finding in check::all(&evidence).into_iter().filter(|it| !is_held || it.check != "lost-writes") {
            violations.extend(finding.violations.first().map(|text| Violation::new(finding.check, text)));
            unchecked.extend(finding.unread.map(|why| format!("{}: {why}", finding.check)));
        }
        Ok((violations, unchecked))
    }
}
